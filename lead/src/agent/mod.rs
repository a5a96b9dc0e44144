//! Tells a load balancer, or a hook, whether the replica on this machine is the active one.
//!
//! ```text
//!   the application can work ──▶ campaigns ──▶ elected ──▶ hook `primary` ──▶ /primary is 200, the election
//!            ▲                                                                names the replica's address
//!            │                                                                             │
//!            └── resigns ◀── the hook has ended ◀── the election names nobody ◀── hook ◀── /primary is 503
//!                                                                               `replica`
//! ```
//!
//! The replica steps down when the application fails its checks, when the agent is asked to end, and when the lease was
//! not renewed in time. In the last case a third of its time to live is left: `/primary` is 503 and the hook has begun
//! before another replica can be elected, unless the agent itself is suspended. An agent that is asked to end does so
//! once the application knows that it stands by.

mod health;
mod hook;
mod routes;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use d_engine_client::{CancellationToken, Election, ErrorKind, FencingToken, Leadership};
use d_engine_common::text::parse_duration;
use tokio::sync::watch;

use crate::{Failure, client, command, http, port, signals};
use health::{CheckArguments, Health, PaceArguments};
use hook::{Hook, Role};
use routes::{AppState, ReplicaState};

/// Pause after a failed attempt to lead, so that a hook that fails at once does not cause a busy loop.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit of steps that only spare others a wait for the lease to expire.
const COURTESY: Duration = Duration::from_secs(1);
/// Time limit of each later attempt to resign. The client asks the servers all that time, and finds them once they are
/// back.
const RESIGNATION: Duration = Duration::from_secs(5);
/// With less, the third that is left of it would not be enough to end one hook and start another.
const TTL_MIN: Duration = Duration::from_secs(1);
const _: () = assert!(command::GRACE.as_millis() < TTL_MIN.as_millis() / 4);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Name of the election; its keys in the store begin with ELECTION/
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    election: String,
    /// Address that clients use to reach the replica, such as 10.0.0.1:8080; published in the election while it leads
    #[arg(value_parser = NonEmptyStringValueParser::new())]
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
    /// TTL of the lease: another replica can be elected after this long without a renewal; at least 1s
    #[arg(long, value_name = "DURATION", value_parser = ttl, default_value = "5s")]
    ttl: Duration,
    #[command(flatten)]
    cluster: client::Arguments,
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
    let health = health::follow(arguments.check, arguments.pace);
    tokio::spawn(http::serve(listener, AppState { replica_state: replica_state_rx, health: health.clone() }.router()));
    let mut agent = Agent {
        election: client.election(arguments.election.as_bytes().to_vec()).ttl(arguments.ttl).through_outages(),
        address: arguments.address,
        margin: arguments.ttl / 3,
        hook: Hook::new(arguments.hook, arguments.hook_timeout, &arguments.election),
        is_demoted: false,
        last: None,
        former: None,
        replica_state,
        health,
        stop,
    };
    let result = agent.work().await;
    // The client still tries to resign a leadership that could not be resigned before, until it is closed.
    drop(agent);
    client.close_within(COURTESY).await;
    result
}

struct Agent {
    election: Election,
    address: String,
    /// How much of the lease is left when the replica steps down by itself.
    margin: Duration,
    hook: Hook,
    /// Whether the hook has demoted the application since this replica last led. False at first: an earlier agent may
    /// have been killed while the application was active.
    is_demoted: bool,
    /// The token of the last leadership.
    last: Option<FencingToken>,
    /// The last leadership, if it could not be resigned. Servers that come back give its lease the full time again, in
    /// which no other replica could lead.
    former: Option<Arc<Leadership>>,
    replica_state: watch::Sender<ReplicaState>,
    health: watch::Receiver<Health>,
    stop: CancellationToken,
}

impl Agent {
    /// Leads whenever that is possible, until it is asked to end.
    ///
    /// # Errors
    /// When the application may still believe that it leads, or only a new start can help.
    async fn work(&mut self) -> Result<(), Failure> {
        let stop = self.stop.clone();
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
                Ok(leadership) => self.lead(Arc::new(leadership)).await,
                Err(problem) => Err(problem),
            };
            if let Err(problem) = done {
                tracing::warn!("{problem}");
                let _ = tokio::time::timeout(PAUSE, stop.cancelled()).await;
            }
        }
    }

    /// Has the hook demote the application, unless it has done so since the replica last led.
    async fn demote(&mut self) -> Result<(), String> {
        if !self.is_demoted {
            let demoted = self.hook.run(Role::Replica, self.last).await;
            demoted.map_err(|problem| format!("the application may still be active: {problem}"))?;
            self.is_demoted = true;
            self.replica_state.send_replace(ReplicaState::Standby);
        }
        Ok(())
    }

    /// Resigns the last leadership if that is still to be done, then waits until the application can work and the
    /// replica is elected. A candidate whose application fails withdraws. The outer error is one that only a new start
    /// can mend.
    async fn win(&mut self) -> Result<Result<Leadership, String>, Failure> {
        if let Some(former) = &self.former {
            let resigned = former.resign_within(RESIGNATION).await;
            match resigned {
                Ok(()) => self.former = None,
                Err(error) if error.kind() == ErrorKind::WrongCluster => return Err(error.into()),
                Err(error) => {
                    return Ok(Err(format!(
                        "cannot campaign until this replica has resigned its previous leadership: {error}"
                    )));
                }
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
                problem = failed(&mut health) => tracing::warn!("the replica withdraws from the election: {problem}"),
            }
        }
    }

    /// Leads until the replica has to step down. An error is what the replica itself could not do.
    async fn lead(&mut self, leadership: Arc<Leadership>) -> Result<(), String> {
        let token = leadership.token();
        tracing::info!(%token, "the replica was elected");
        self.replica_state.send_replace(ReplicaState::Changing);
        (self.is_demoted, self.last) = (false, Some(token));
        let (mut health, stop, margin) = (self.health.clone(), self.stop.clone(), self.margin);
        let done = tokio::select! {
            Err(problem) = self.serve(&leadership) => Err(problem),
            () = leadership.lost() => Ok("the leadership was lost".to_owned()),
            () = lapse(&leadership, margin) => Ok("the lease was not renewed in time".to_owned()),
            problem = failed(&mut health) => Ok(problem),
            () = stop.cancelled() => Ok("the agent is shutting down".to_owned()),
        };
        let reason = done.as_ref().unwrap_or_else(|problem| problem);
        tracing::info!(%token, reason, "the replica steps down");
        // The order counts: the election goes on naming the replica until `/primary` is 503 and the hook has begun.
        self.replica_state.send_replace(ReplicaState::Changing);
        let begun = self.hook.begin(Role::Replica, Some(token)).await;
        let demoted = async {
            begun?;
            self.hook.ended().await
        };
        let (_, demoted) = tokio::join!(leadership.proclaim_within("", COURTESY), demoted);
        match demoted {
            Ok(()) => self.is_demoted = true,
            // It may still act as the leader: only the fencing token stops it.
            Err(problem) => tracing::error!("the application may still be active: {problem}"),
        }
        let resigned = leadership.resign_within(COURTESY).await;
        if let Err(error) = resigned {
            tracing::debug!(%error, "resigning the leadership failed and will be retried");
            self.former = Some(leadership);
        }
        if self.is_demoted {
            self.replica_state.send_replace(ReplicaState::Standby);
        }
        done.map(drop)
    }

    /// Makes the replica the active one. Returns only if that fails.
    async fn serve(&mut self, leadership: &Arc<Leadership>) -> Result<(), String> {
        self.hook.run(Role::Primary, Some(leadership.token())).await?;
        self.replica_state
            .send_replace(ReplicaState::Leading { leadership: Arc::clone(leadership), margin: self.margin });
        leadership
            .proclaim(self.address.clone())
            .await
            .map_err(|error| format!("cannot publish the replica's address in the election: {error}"))?;
        tracing::info!(token = %leadership.token(), "the replica is active");
        std::future::pending().await
    }
}

/// Waits until the application fails its checks.
async fn failed(health: &mut watch::Receiver<Health>) -> String {
    match health.wait_for(Result::is_err).await {
        Ok(health) => {
            format!("the application fails its health checks: {}", health.as_ref().err().map_or("", String::as_str))
        }
        Err(_) => "the health checks have stopped".to_owned(),
    }
}

/// Waits until no more than `margin` is left of the lease.
async fn lapse(leadership: &Leadership, margin: Duration) {
    loop {
        match leadership.remaining().saturating_sub(margin) {
            Duration::ZERO => return,
            rest => tokio::time::sleep(rest).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::net::TcpListener;
    use std::process::Command;

    use d_engine_client::Client;

    use super::*;

    /// An agent that is asked to end before it campaigns: its cluster never answers.
    fn agent(cluster: &TcpListener, hook: &str) -> Agent {
        let client = Client::builder().endpoints([cluster.local_addr().unwrap().to_string()]).build().unwrap();
        Agent {
            election: client.election("e"),
            address: "10.0.0.1:80".to_owned(),
            margin: Duration::from_secs(1),
            hook: Hook::new(Some(hook.to_owned()), Duration::from_secs(60), "e"),
            is_demoted: false,
            last: None,
            former: None,
            replica_state: watch::channel(ReplicaState::default()).0,
            health: watch::channel(Ok(())).1,
            stop: CancellationToken::new(),
        }
    }

    /// Otherwise the hook would be killed with the agent, and the application might stay active.
    #[tokio::test]
    async fn an_agent_that_is_asked_to_end_waits_for_its_hook() {
        let cluster = TcpListener::bind("127.0.0.1:0").unwrap();
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let mut agent = agent(&cluster, &format!("cat '{}'", pipe.display()));
        let stop = agent.stop.clone();
        let asked = async {
            // The pipe opens once the hook reads from it, and the hook ends when it is closed.
            let open = tokio::task::spawn_blocking(move || File::options().write(true).open(pipe));
            let pipe = open.await.unwrap().unwrap();
            stop.cancel();
            drop(pipe);
        };
        let (ended, ()) = tokio::join!(agent.work(), asked);
        ended.unwrap();
        assert!(agent.is_demoted);
    }

    #[tokio::test]
    async fn nobody_counts_as_standing_by_whose_application_was_not_told() {
        let cluster = TcpListener::bind("127.0.0.1:0").unwrap();
        for (hook, is_demoted) in [("exit 3", false), ("true", true)] {
            let mut agent = agent(&cluster, hook);
            agent.stop.cancel();
            assert_eq!(agent.work().await.is_ok(), is_demoted, "the exit code of the agent");
            assert_eq!(matches!(*agent.replica_state.borrow(), ReplicaState::Standby), is_demoted);
        }
    }
}
