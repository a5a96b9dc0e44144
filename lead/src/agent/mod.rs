//! Tells a load balancer, or a hook, whether the replica on this machine is the active one.
//!
//! ```text
//!   the application can work ──▶ campaigns ──▶ elected ──▶ hook `primary` ──▶ /primary is 200, the election
//!            ▲                                                                names the replica's address
//!            │                                                                             │
//!            └── resigns ◀── hook `replica` ◀── proxies notice ◀── /primary is 503, the election has no address
//! ```
//!
//! The replica steps down when the application fails its checks, when an operator requests it, when the agent is asked
//! to end, when the leadership is lost, and when the lease was not renewed in time. In the last two cases the hook does
//! not wait for proxies. In the last case a third of the TTL is left: `/primary` is 503 and the hook has begun before
//! another replica can be elected, unless the agent itself is suspended. An agent that is asked to end does so once the
//! application knows that it stands by.

mod hook;
mod publication;
mod routes;

use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use clap::Args;
use d_engine_cli_common::arguments::{self, not_blank};
use d_engine_cli_common::health::{self, CheckArguments, Health, PaceArguments};
use d_engine_cli_common::{shell_command, signals};
use d_engine_client::{CancellationToken, Election, Error, ErrorKind, HoldState, Leadership, LossReason, Op, Txn};
use d_engine_common::text::parse_duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::{client, http, port};
use hook::Hook;
use publication::Publication;
use routes::{AppState, ReplicaState};

/// The name under which the supervisors of hooks and health checks run.
const BINARY: &str = "d-engine-lead";
/// Pause after a failed attempt to lead, so that a hook that fails at once does not cause a busy loop.
const PAUSE: Duration = Duration::from_secs(1);
/// The timeout of steps that only spare other replicas a wait for the lease to expire.
const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for withdrawing the address, and for each later attempt to resign. The client retries all that time, and
/// finds the servers once they are back.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// With a shorter TTL, its last third would not be enough to end one hook and start another.
const TTL_MIN: Duration = Duration::from_secs(1);
const _: () = assert!(shell_command::GRACE.as_millis() < TTL_MIN.as_millis() / 4);

#[derive(Debug, Args)]
#[command(mut_group(health::CHECK_GROUP, |check| check.required(true)))]
pub(crate) struct Arguments {
    /// Name of the election; its keys in the store begin with ELECTION/
    #[arg(value_parser = not_blank)]
    election: String,
    /// Address that clients use to reach the replica, such as 10.0.0.1:8080; published in the election while it leads
    #[arg(value_parser = address)]
    address: String,
    #[command(flatten)]
    check: CheckArguments,
    #[command(flatten)]
    pace: PaceArguments,
    /// Serve GET /primary, /replica and /health on this address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9281")]
    listen: String,
    /// Shell command to run on each role change, with D_ENGINE_ROLE (primary or replica) and D_ENGINE_FENCING_TOKEN
    #[arg(long, value_name = "COMMAND")]
    hook: Option<String>,
    /// Timeout of the hook; a hook that takes longer is killed and counts as failed
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    hook_timeout: Duration,
    /// Time for load balancers to notice that the replica steps down, before the hook demotes the application
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "300ms")]
    demote_delay: Duration,
    /// TTL of the lease: another replica can be elected after this long without a renewal; at least 1s
    #[arg(long, value_name = "DURATION", value_parser = ttl, default_value = "5s")]
    ttl: Duration,
    #[command(flatten)]
    cluster: client::Arguments,
}

/// The proxy needs `HOST:PORT`, the controller a pod's name, and another observer of the election may want a URL.
fn address(typed: &str) -> Result<String, String> {
    let address = typed.trim();
    let is_url = address.parse::<Uri>().is_ok_and(|url| url.scheme().is_some());
    if is_url || arguments::is_host(address) { Ok(address.to_owned()) } else { arguments::address(address) }
}

fn ttl(typed: &str) -> Result<Duration, String> {
    let ttl = parse_duration(typed).map_err(|error| error.to_string())?;
    if ttl < TTL_MIN {
        Err(format!(
            "the TTL must be at least {TTL_MIN:?}, so that this replica can step down before another one is elected"
        ))
    } else {
        Ok(ttl)
    }
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let stop = signals::end()?;
    let client = arguments.cluster.client()?;
    let listener = port::bind(&arguments.listen).await?;
    let (replica_state, replica_state_rx) = watch::channel(ReplicaState::default());
    let health = health::follow(BINARY, arguments.check, arguments.pace);
    tokio::spawn(http::serve(listener, AppState { replica_state: replica_state_rx, health: health.clone() }.router()));
    let mut agent = Agent {
        election: client.election(arguments.election.as_bytes().to_vec()).ttl(arguments.ttl),
        publication: Publication {
            client: client.clone(),
            election: arguments.election.clone(),
            address: arguments.address,
        },
        demote_delay: arguments.demote_delay,
        margin: arguments.ttl / 3,
        hook: Hook::new(arguments.hook, arguments.hook_timeout, &arguments.election),
        is_demoted: false,
        former: None,
        replica_state,
        health,
        stop,
    };
    let result = agent.work().await;
    // The client still tries to resign a leadership that could not be resigned before, until it is closed.
    drop(agent);
    client.close_within(BEST_EFFORT_TIMEOUT).await;
    result
}

struct Agent {
    election: Election,
    publication: Publication,
    demote_delay: Duration,
    /// How much of the lease is left when the replica steps down by itself.
    margin: Duration,
    hook: Hook,
    /// Whether the hook has demoted the application since this replica last led. False at first: an earlier agent may
    /// have been killed while the application was active.
    is_demoted: bool,
    /// The last leadership, if it could not be resigned. Servers that come back give its lease the full time again, in
    /// which no other replica could lead.
    former: Option<Arc<Leadership>>,
    replica_state: watch::Sender<ReplicaState>,
    health: watch::Receiver<Health>,
    stop: CancellationToken,
}

impl Agent {
    /// Leads whenever that is possible, until it is asked to end. Fails if the application may still believe
    /// that it leads, or only a restart can help.
    async fn work(&mut self) -> Result<(), Failure> {
        let stop = self.stop.clone();
        // An earlier agent may have been killed as the leader. Its lease is running out, which limits the wait.
        let mut withdrawal = tokio::spawn(self.publication.clone().withdraw_stale());
        let _ = timeout(self.margin, drain(&mut withdrawal, self.demote_delay)).await;
        loop {
            // Even when asked to end, and while the application fails its checks: it may still be active, and another
            // replica may lead by now.
            let demoted = self.demote().await;
            if stop.is_cancelled() {
                return demoted.map_err(Failure::from);
            }
            let won = match demoted {
                Ok(()) => tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    won = self.win() => won?,
                },
                Err(problem) => Err(format!("cannot campaign: {problem}")),
            };
            let done = match won {
                Ok(leadership) => {
                    withdrawal.abort();
                    self.lead(Arc::new(leadership)).await
                }
                Err(problem) => Err(problem),
            };
            if let Err(problem) = done {
                tracing::warn!("{problem}");
                let _ = timeout(PAUSE, stop.cancelled()).await;
            }
        }
    }

    /// Runs the hook to demote the application, unless it has done so since the replica last led.
    async fn demote(&mut self) -> Result<(), String> {
        if !self.is_demoted {
            let demoted = self.hook.demote().await;
            demoted.map_err(|problem| format!("the application may still be active: {problem}"))?;
            self.is_demoted = true;
            self.replica_state.send_replace(ReplicaState::Standby);
        }
        Ok(())
    }

    /// Resigns the last leadership if that is still to be done, then waits until the application can work and the
    /// replica is elected. A candidate whose application fails withdraws. The outer error is one that only a restart
    /// can fix.
    async fn win(&mut self) -> Result<Result<Leadership, String>, Failure> {
        match self.resign(RESIGN_TIMEOUT).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::WrongCluster => return Err(error.into()),
            Err(error) => {
                return Ok(Err(format!(
                    "cannot campaign until this replica has resigned its previous leadership: {error}"
                )));
            }
        }
        let mut health = self.health.clone();
        loop {
            // No error: the checks go on while there is a receiver.
            let _ = health.wait_for(Result::is_ok).await;
            tracing::info!("the application is healthy: the replica campaigns");
            tokio::select! {
                // The value is empty until the replica serves, so that no client is sent there.
                won = self.election.campaign("") => return match won {
                    Err(error) if error.kind() == ErrorKind::WrongCluster => Err(error.into()),
                    won => Ok(won.map_err(|error| format!("cannot campaign: {error}"))),
                },
                _ = failed(&mut health) => tracing::info!("the replica withdraws from the election"),
            }
        }
    }

    /// Leads until the replica has to step down. An error is what the replica itself could not do.
    async fn lead(&mut self, leadership: Arc<Leadership>) -> Result<(), String> {
        let token = leadership.token();
        tracing::info!(%token, "the replica was elected");
        self.replica_state.send_replace(ReplicaState::Changing);
        self.is_demoted = false;
        let (mut health, stop, margin) = (self.health.clone(), self.stop.clone(), self.margin);
        let done = tokio::select! {
            // No promotion starts if there is already a reason to step down.
            biased;
            reason = lapse(&leadership, margin) => Ok(reason),
            problem = failed(&mut health) => Ok(problem),
            () = stop.cancelled() => Ok("the agent is shutting down".to_owned()),
            served = self.serve(&leadership) => served.map(|()| "a failover was requested".to_owned()),
        };
        let reason = done.as_ref().unwrap_or_else(|problem| problem);
        tracing::info!(%token, reason, "the replica steps down");
        self.step_down(leadership).await;
        done.map(drop)
    }

    /// Makes the replica the active one, until a failover is requested.
    async fn serve(&mut self, leadership: &Arc<Leadership>) -> Result<(), String> {
        let margin = self.margin;
        self.hook.promote(leadership.token(), || leadership.remaining().saturating_sub(margin)).await?;
        self.replica_state.send_replace(ReplicaState::Leading { leadership: Arc::clone(leadership), margin });
        let published = self.publication.maintain(leadership).await;
        published.map_err(|error| format!("cannot publish the replica's address in the election: {error}"))
    }

    /// Takes the traffic away, demotes the application, and only then lets another replica be elected.
    async fn step_down(&mut self, leadership: Arc<Leadership>) {
        let was_active =
            matches!(self.replica_state.send_replace(ReplicaState::Changing), ReplicaState::Leading { .. });
        // Servers that start from older data may have given the same key and revision to another agent.
        let owns_key = leadership.hold_state() != HoldState::Lost(LossReason::ClusterRestored);
        if was_active && owns_key {
            let withdrawal = tokio::spawn(self.publication.clone().withdraw(Arc::clone(&leadership)));
            tokio::select! {
                () = drain(withdrawal, self.demote_delay) => {}
                reason = lapse(&leadership, self.margin) => {
                    tracing::warn!(reason, "demoting the application without waiting for proxies");
                }
            }
        }
        if let Err(problem) = self.demote().await {
            // It may still act as the leader: only the fencing token stops it.
            tracing::error!("{problem}");
        }
        self.former = owns_key.then_some(leadership);
        if let Err(error) = self.resign(BEST_EFFORT_TIMEOUT).await {
            tracing::debug!(%error, "resigning the leadership failed and will be retried");
        }
    }

    /// Deletes the key of the last leadership, if that is still to be done. [`Leadership::resign`] always fails after a
    /// loss, and so does not tell whether the key is gone.
    async fn resign(&mut self, budget: Duration) -> Result<(), Error> {
        if let Some(former) = &self.former {
            let deletion = Txn::new().when(former.still_leads()).then(Op::delete(former.key()));
            self.publication.client.within(budget).txn(deletion).await?;
            // Dropping it revokes the lease.
            self.former = None;
        }
        Ok(())
    }
}

/// Waits until the address is withdrawn from the election, and proxies have had `delay` to notice.
async fn drain(withdrawal: impl Future, delay: Duration) {
    let _ = timeout(RESIGN_TIMEOUT, withdrawal).await;
    sleep(delay).await;
}

async fn failed(health: &mut watch::Receiver<Health>) -> String {
    match health.wait_for(Result::is_err).await {
        Ok(health) => {
            format!("the application fails its health checks: {}", health.as_ref().err().map_or("", String::as_str))
        }
        Err(_) => "the health checks have stopped".to_owned(),
    }
}

/// Waits until the leadership is lost, or no more than `margin` is left of its lease, and says which.
async fn lapse(leadership: &Leadership, margin: Duration) -> String {
    loop {
        match (leadership.remaining().saturating_sub(margin), leadership.hold_state()) {
            (_, HoldState::Lost(reason)) => return format!("the leadership was lost: {reason}"),
            (Duration::ZERO, _) => return "the lease was not renewed in time".to_owned(),
            (rest, _) => {
                let _ = timeout(rest, leadership.lost()).await;
            }
        }
    }
}
