//! The loop of an agent, a few times a second: it reads the state, and brings its PostgreSQL to match it.
//!
//! Safety never depends on a clock, but on the order of two steps:
//!
//! ```text
//! alone:      swap the state to "no standby"           then   acknowledge without the standby
//! in sync:    have every commit wait, until the         then   swap the state to "this standby"
//!             standby has all of the log before that
//! promote:    swap the state to the next term           then   promote
//! ```
//!
//! The swaps exclude each other. Either the primary first records that it goes on alone, and the promotion fails; or
//! the standby is promoted first, and the primary waits for ever for a commit that no standby acknowledges. TTLs and
//! timeouts only decide how soon something happens.

use std::time::{Duration, Instant};

use d_engine::client::{LeaseKeeper, LeaseState};

use crate::Result;
use crate::pair::{Pair, State};
use crate::postgres::Postgres;

/// How long commits wait for a standby that is gone before the primary goes on alone.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a standby tries to follow before it copies the primary anew.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the PostgreSQL of a live agent may fail, as primary, before the agent gives up its lease.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);

/// How the primary acknowledges commits. Not known after a restart of PostgreSQL, which begins with `WithStandby`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commits {
    /// Each commit waits for the standby, and has done so from this point of the log on.
    WithStandby { from: u64 },
    /// No commit waits.
    Alone,
}

/// How the agent of a primary shows that the primary is alive.
struct Liveness {
    term: u64,
    lease: LeaseKeeper,
    /// When PostgreSQL answered last. `None`: not yet, and until then other agents see no sign of life.
    answered: Option<Instant>,
}

/// An agent that keeps a PostgreSQL.
pub(crate) struct Agent {
    id: u32,
    pair: Pair,
    postgres: Postgres,
    /// The other agent that keeps a PostgreSQL, and its address. A removed one stays here until there is another.
    peer: Option<(u32, String)>,
    /// As primary.
    liveness: Option<Liveness>,
    /// As primary: how it acknowledges commits, once that is known.
    commits: Option<Commits>,
    /// Since when the other PostgreSQL has been unreachable, or has not followed.
    apart_since: Option<Instant>,
    /// The last message, which is not repeated.
    reported: String,
}

impl Agent {
    pub(crate) fn new(id: u32, pair: Pair, postgres: Postgres) -> Self {
        Self {
            id,
            pair,
            postgres,
            peer: None,
            liveness: None,
            commits: None,
            apart_since: None,
            reported: String::new(),
        }
    }

    /// Runs until it is asked to stop.
    pub(crate) async fn run(mut self, stopped: impl Future<Output = ()>) {
        let mut stopped = std::pin::pin!(stopped);
        let mut pace = tokio::time::interval(Duration::from_millis(250));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let turn = async {
                pace.tick().await;
                self.turn().await;
            };
            tokio::select! {
                biased;
                () = &mut stopped => break,
                () = turn => {}
            }
        }
        // The server stops first, then the sign of life ends, so that no standby is promoted while the server is
        // stopping.
        self.postgres.stop().await;
        if let Some(liveness) = self.liveness.take() {
            // If this fails, the lease expires by itself.
            let _ = liveness.lease.revoke().await;
        }
    }

    async fn turn(&mut self) {
        let mut liveness = self.liveness.as_ref().map(|liveness| liveness.lease.states());
        let out_of_touch = async {
            match &mut liveness {
                Some(states) => drop(states.wait_for(|state| *state != LeaseState::Alive).await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // A third of the time to live is left: enough to stop before a standby can be promoted.
            () = out_of_touch => self.step_down("out of touch").await,
            done = self.step() => if let Err(error) = done {
                // A failing server must not look alive just because its agent is.
                let answered = self.liveness.as_ref().and_then(|liveness| liveness.answered);
                if answered.is_some_and(|answered| answered.elapsed() > FAILURE_TIMEOUT) {
                    self.step_down(&error.to_string()).await;
                } else {
                    self.report(&format!("waits: {error}"));
                }
            },
        }
    }

    /// As primary: the standby takes over, unless PostgreSQL answers again before the lease has expired.
    async fn step_down(&mut self, reason: &str) {
        self.report(&format!("{reason}: PostgreSQL stops"));
        self.liveness = None;
        self.postgres.kill().await;
    }

    async fn step(&mut self) -> Result<()> {
        // Commits wait for the peer, even a removed one, until the primary goes on alone. Only then may it get another
        // peer.
        if self.liveness.is_none() || self.commits == Some(Commits::Alone) {
            self.peer = self.pair.peer_of(self.id)?.or_else(|| self.peer.take());
        }
        let (peer, address) = self.peer.clone().ok_or("no other member keeps a PostgreSQL")?;
        match self.pair.state().await? {
            None => self.create_pair().await,
            Some(state) if state.primary == self.id => self.run_primary(state, peer, &address).await,
            Some(state) => self.run_standby(state, &address).await,
        }
    }

    /// Creates a database, and proposes it as the pair's first primary.
    async fn create_pair(&mut self) -> Result<()> {
        if self.postgres.term()?.is_none() {
            self.postgres.initialise().await?;
        }
        self.pair.swap(None, &State::first(self.id)).await.map(drop)
    }

    async fn run_primary(&mut self, state: State, peer: u32, address: &str) -> Result<()> {
        match self.postgres.term()? {
            Some(term) if term == state.term || term + 1 == state.term => {}
            found => return Err(format!("the primary of term {} has data of term {found:?}", state.term).into()),
        }
        if self.liveness.as_ref().is_none_or(|liveness| liveness.term != state.term) {
            self.liveness = Some(Liveness { term: state.term, lease: self.pair.keep_lease().await?, answered: None });
        }
        if self.postgres.start(peer, address)? {
            self.commits = None;
            self.apart_since = None;
        }
        let is_standby = self.postgres.is_standby().await?;
        if let Some(liveness) = &mut self.liveness {
            if liveness.answered.is_none() {
                self.pair.show_life(liveness.term, &liveness.lease).await?;
            }
            liveness.answered = Some(Instant::now());
        }
        if is_standby {
            self.report(&format!("is promoted to primary of term {}", state.term));
            return self.postgres.promote().await;
        }
        if self.postgres.term()? != Some(state.term) {
            self.postgres.set_term(state.term)?;
        }
        self.keep_standby(state, peer, address).await
    }

    /// As primary: waits for the standby while it is there, and goes on alone when it is not.
    async fn keep_standby(&mut self, state: State, peer: u32, address: &str) -> Result<()> {
        let commits = match self.commits {
            Some(commits) => commits,
            None => Commits::WithStandby { from: self.postgres.flushed().await? },
        };
        self.commits = Some(commits);
        let standby = self.postgres.standby(peer).await?;
        if !standby.is_near {
            let is_within_timeout = self.apart_since.get_or_insert_with(Instant::now).elapsed() < STANDBY_TIMEOUT;
            if is_within_timeout || commits == Commits::Alone {
                return Ok(());
            }
            // Always a new state, even if it says the same: then a swap in flight that says otherwise fails.
            if self.pair.swap(Some(&state), &state.with_standby(None)).await? {
                self.commits = Some(Commits::Alone);
                if let Err(error) = self.postgres.acknowledge_alone(peer, address).await {
                    // It is not known whether commits wait. After a restart they do.
                    self.postgres.kill().await;
                    return Err(error);
                }
                self.report(&format!("primary of term {}, alone", state.term));
            }
            return Ok(());
        }
        self.apart_since = None;
        match commits {
            Commits::Alone => {
                self.postgres.wait_for_standby(peer, address).await?;
                self.commits = Some(Commits::WithStandby { from: self.postgres.flushed().await? });
            }
            Commits::WithStandby { from } if standby.flushed >= from => {
                if state.standby.is_none() {
                    self.pair.swap(Some(&state), &state.with_standby(Some(peer))).await?;
                }
                self.report(&format!("primary of term {}, agent {peer} in sync", state.term));
            }
            Commits::WithStandby { .. } => {}
        }
        Ok(())
    }

    async fn run_standby(&mut self, state: State, primary: &str) -> Result<()> {
        if self.liveness.take().is_some() {
            self.report("is primary no longer");
        }
        if self.postgres.term()? != Some(state.term) {
            // Commits that only the old primary has were never acknowledged.
            self.postgres.kill().await;
            self.postgres.clone_from(primary, state.term).await?;
        }
        if self.postgres.start(state.primary, primary)? {
            self.apart_since = None;
        }
        self.commits = None;
        if !self.pair.is_alive(state.term).await? {
            if state.standby != Some(self.id) {
                return Err("the primary is gone, and this standby may lack commits".into());
            }
            // A standby that fails could not serve as primary either.
            self.postgres.is_standby().await?;
            self.report(&format!("the primary of term {} is gone", state.term));
            return self.pair.swap(Some(&state), &state.promoted(self.id)).await.map(drop);
        }
        if self.postgres.receives().await? {
            self.apart_since = None;
            self.report(&format!("standby of term {}", state.term));
        } else if self.apart_since.get_or_insert_with(Instant::now).elapsed() > FOLLOW_TIMEOUT
            && state.standby.is_none()
        {
            // Too far behind: the primary no longer keeps the log that the standby needs.
            self.apart_since = None;
            self.postgres.clone_from(primary, state.term).await?;
        }
        Ok(())
    }

    fn report(&mut self, what: &str) {
        if self.reported != what {
            println!("agent {}: {what}", self.id);
            what.clone_into(&mut self.reported);
        }
    }
}
