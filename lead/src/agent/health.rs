//! Whether the application beside the agent can work, according to a check that is repeated while the agent runs.

use std::time::Duration;

use axum::http::Uri;
use clap::Args;
use d_engine_common::net;
use d_engine_common::text::parse_duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::command::RunningCommand;
use crate::http::{HttpProbe, url};

/// Whether the application can work, or why it cannot.
pub(super) type Health = Result<(), String>;

/// The check. One kind is needed.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct CheckArguments {
    /// Health check: a GET request to this URL must return 2xx
    #[arg(long, value_name = "URL", value_parser = url)]
    check_http: Option<Uri>,
    /// Health check: this address must accept TCP connections
    #[arg(long, value_name = "HOST:PORT")]
    check_tcp: Option<String>,
    /// Health check: this shell command must exit with 0
    #[arg(long, value_name = "COMMAND")]
    check_command: Option<String>,
}

/// How often the check runs, and how many failures count.
#[derive(Debug, Args)]
pub(super) struct PaceArguments {
    /// Interval between health checks, and the timeout of each check
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "500ms")]
    check_interval: Duration,
    /// Number of consecutive failed checks after which the application is unhealthy
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..), default_value = "3")]
    check_failures: u32,
}

enum Check {
    Http(Box<HttpProbe>),
    Tcp(String),
    Command {
        command: String,
        /// The last run. Invariant: it has ended before a new one begins, or they would pile up while a disk hangs.
        last: Option<RunningCommand>,
    },
}

impl Check {
    async fn ask(&mut self, patience: Duration) -> Health {
        match self {
            Self::Http(probe) => match probe.ask(patience).await? {
                status if status.is_success() => Ok(()),
                status => Err(format!("the response has status {status}")),
            },
            Self::Tcp(address) => match timeout(patience, net::connect(address)).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("the connection timed out after {patience:?}")),
            },
            Self::Command { command, last } => {
                if last.as_mut().is_some_and(|last| !last.has_ended()) {
                    return Err(
                        "an earlier health check was killed and has not exited yet; a disk may be hung".to_owned()
                    );
                }
                let running = last.insert(
                    RunningCommand::start(command, &[])
                        .map_err(|error| format!("cannot run the health check with sh: {error}"))?,
                );
                let ended = timeout(patience, running.ended()).await;
                match ended {
                    Ok(Ok(status)) if status.success() => Ok(()),
                    Ok(Ok(status)) => Err(format!("the health check failed with {status}")),
                    Ok(Err(error)) => Err(error.to_string()),
                    Err(_) => {
                        running.end().await;
                        Err(format!("the health check timed out after {patience:?}"))
                    }
                }
            }
        }
    }
}

/// Repeats the check until the receiver is dropped. Must be called within a runtime.
pub(super) fn follow(check: CheckArguments, pace: PaceArguments) -> watch::Receiver<Health> {
    let (tx, rx) = watch::channel(Err("no health check has completed yet".to_owned()));
    let mut check = match check {
        CheckArguments { check_http: Some(url), .. } => Check::Http(Box::new(HttpProbe::new(url))),
        CheckArguments { check_tcp: Some(address), .. } => Check::Tcp(address.trim().to_owned()),
        CheckArguments { check_command, .. } => {
            Check::Command { command: check_command.unwrap_or_default(), last: None }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = tx.closed() => {}
            () = keep_checking(&mut check, &pace, &tx) => {}
        }
    });
    rx
}

async fn keep_checking(check: &mut Check, pace: &PaceArguments, tx: &watch::Sender<Health>) {
    let mut failures = 0;
    loop {
        let next = Instant::now() + pace.check_interval;
        let health = check.ask(pace.check_interval).await;
        failures = if health.is_ok() { 0 } else { failures + 1 };
        if health.is_ok() || failures >= pace.check_failures {
            tx.send_if_modified(|last| std::mem::replace(last, health.clone()) != health);
            failures = failures.min(pace.check_failures);
        }
        sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_check_begins_beside_one_that_the_system_holds_up() {
        let (running, input) = RunningCommand::held_up();
        let mut check = Check::Command { command: "true".to_owned(), last: Some(running) };
        assert!(check.ask(Duration::from_secs(60)).await.is_err());
        drop(input);
        let Check::Command { last: Some(last), .. } = &mut check else { panic!("it was let go") };
        last.ended().await.unwrap();
        assert_eq!(check.ask(Duration::from_secs(60)).await, Ok(()));
    }
}
