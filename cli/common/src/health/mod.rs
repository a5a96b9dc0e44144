//! Health checks of an application, for `d-engine register` and `d-engine-lead agent`.

mod probe;

use std::time::Duration;

use clap::Args;
use d_engine_common::net;
use d_engine_common::text::parse_duration;
use http::Uri;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::arguments::{address, not_blank, url};
use crate::shell_command::{GRACE, ShellCommand};
pub use probe::HttpProbe;

/// The ID of the group of [`CheckArguments`], for a command that requires a check.
pub const CHECK_GROUP: &str = "check";

/// Whether the application can work, or why it cannot.
pub type Health = Result<(), String>;

/// The check, of at most one kind.
#[derive(Debug, Args)]
#[group(id = CHECK_GROUP, multiple = false)]
pub struct CheckArguments {
    /// Health check: a GET request to this URL must return 2xx
    #[arg(long, value_name = "URL", value_parser = url)]
    check_http: Option<Uri>,
    /// Health check: this address must accept TCP connections
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    check_tcp: Option<String>,
    /// Health check: this shell command must exit with 0
    #[arg(long, value_name = "COMMAND", value_parser = not_blank)]
    check_command: Option<String>,
}

/// How often the check runs, how long it may take, and how many failures count.
#[derive(Debug, Args)]
pub struct PaceArguments {
    /// Interval between health checks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "500ms", requires = CHECK_GROUP)]
    check_interval: Duration,
    /// Timeout of each health check [default: the interval]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = CHECK_GROUP)]
    check_timeout: Option<Duration>,
    /// Number of consecutive failed checks after which the application is unhealthy
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..), default_value = "3")]
    #[arg(requires = CHECK_GROUP)]
    check_failures: u32,
}

impl PaceArguments {
    /// Gives each check at least this long, unless the user has set a timeout.
    #[must_use]
    pub fn with_default_timeout(mut self, timeout: Duration) -> Self {
        self.check_timeout.get_or_insert(timeout.max(self.check_interval));
        self
    }

    fn timeout(&self) -> Duration {
        self.check_timeout.unwrap_or(self.check_interval)
    }
}

enum Check {
    Http(Box<HttpProbe>),
    Tcp(String),
    Command(ShellCommand),
}

impl Check {
    async fn run_once(&mut self, timeout: Duration) -> Health {
        match self {
            Self::Http(probe) => match probe.get_status(timeout).await.map_err(|error| error.to_string())? {
                status if status.is_success() => Ok(()),
                status => Err(format!("the response has status {status}")),
            },
            Self::Tcp(address) => match tokio::time::timeout(timeout, net::connect(address)).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("the connection timed out after {timeout:?}")),
            },
            Self::Command(command) => {
                command.run(&[], timeout, || Duration::MAX).await.map_err(|error| format!("the health check {error}"))
            }
        }
    }
}

/// Repeats the check until the receiver is dropped. Without a check, the application is always healthy. `binary` is as
/// for [`ShellCommand::new`]. Must be called within a runtime.
pub fn follow(binary: &'static str, check: CheckArguments, pace: PaceArguments) -> watch::Receiver<Health> {
    let check = match check {
        CheckArguments { check_http: Some(url), .. } => Some(Check::Http(Box::new(HttpProbe::new(url)))),
        CheckArguments { check_tcp: Some(address), .. } => Some(Check::Tcp(address)),
        CheckArguments { check_command, .. } => {
            // The grace period of a check that timed out is taken from the time of the next one.
            check_command.map(|text| Check::Command(ShellCommand::new(binary, text, GRACE.min(pace.timeout() / 4))))
        }
    };
    let at_first = if check.is_some() { Err("no health check has completed yet".to_owned()) } else { Ok(()) };
    let (tx, rx) = watch::channel(at_first);
    tokio::spawn(async move {
        let Some(mut check) = check else { return tx.closed().await };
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
        let health = check.run_once(pace.timeout()).await;
        failures = if health.is_ok() { 0 } else { failures + 1 };
        if let Err(problem) = &health
            && failures == pace.check_failures
        {
            tracing::warn!("the application is unhealthy: {problem}");
        }
        if health.is_ok() || failures >= pace.check_failures {
            tx.send_if_modified(|last| std::mem::replace(last, health.clone()) != health);
            failures = failures.min(pace.check_failures);
        }
        sleep_until(next).await;
    }
}
