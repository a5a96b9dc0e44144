//! `d-engine register`: keeps a key present until a signal or while a command runs, and while a health check passes.
//!
//! Unlike the command of a lock, this one does not depend on the cluster: it starts at once, and runs through outages.

mod instance;
mod service;

use std::ffi::OsString;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::health::{self, CheckArguments, Health, PaceArguments};
use d_engine_cli_common::signals::relay::{Received, SignalName, Signals};
use d_engine_cli_common::signals::{EndSignals, has_terminal};
use d_engine_common::text::parse_duration;
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::args::ClientArgs;
use crate::failure::Failure;
use instance::Instance;
use service::Service;

const EXIT_CODES: &str = "\
Exit codes:
  the exit code of COMMAND, or 128 + n if signal n terminated it
  0         without COMMAND: after Ctrl-C or SIGTERM
  126, 127  COMMAND could not be run, or was not found
If the cluster rejects the first registration, COMMAND gets SIGTERM, and the exit code is one that `d-engine --help` \
lists.";

/// The default timeout of a check, as in Consul. Deregistering a busy server would only overload the others.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_TIMEOUT_HELP: &str = "Timeout of each health check [default: 10s, or the interval if that is longer]";
/// How long a stop signal waits for the deletion of the key, unless --timeout is given. It outlasts a failover, and
/// leaves the command most of the 10 seconds of `docker stop`.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
#[command(mut_args(|arg| if arg.get_id() == "check_timeout" { arg.help(CHECK_TIMEOUT_HELP) } else { arg }))]
pub(crate) struct RegisterArgs {
    /// Key of this instance, such as services/api/node1; an existing key is taken over
    key: String,
    /// Its value, such as the instance's address
    value: String,
    /// TTL of the key's lease: the key is deleted if the lease is not renewed for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    ttl: Duration,
    /// Continue on a cluster that is restored in place of this one
    #[arg(long)]
    follow_restore: bool,
    #[command(flatten)]
    check: CheckArguments,
    #[command(flatten)]
    pace: PaceArguments,
    /// Signals that stop COMMAND: the key is deleted before they are passed on
    #[arg(long, value_name = "SIGNAL,...", value_delimiter = ',', ignore_case = true, default_value = "TERM,INT,QUIT")]
    #[arg(requires = "command")]
    stop_signals: Vec<SignalName>,
    /// Kill COMMAND and its descendants this long after a stop signal [default: wait until it exits]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    grace: Option<Duration>,
    /// Command to run and its arguments, after `--`; signals are passed on to it unchanged
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn run(register: RegisterArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let RegisterArgs { key, value, ttl, follow_restore, check, pace, stop_signals, grace, command } = register;
    crate::guarded::reject_missing_command(&command)?;
    let client = args.builder()?.follow_restore(follow_restore).build()?;
    let request = client.register(args.encoding.decode(&key)?, args.encoding.decode_value(&value)?).ttl(ttl);
    let mut instance = Instance::new(request, command.is_empty().then_some(args.output));
    let health = health::follow("d-engine", check, pace.with_default_timeout(CHECK_TIMEOUT));
    let result = if let Some((program, arguments)) = command.split_first() {
        let at_terminal = has_terminal();
        let signals = Signals::listen(&stop_signals, at_terminal)?;
        let service = Service::start(program, arguments, grace, at_terminal)?;
        signals.include_ignored()?;
        serve(&mut instance, health, service, signals, args.timeout.unwrap_or(DEREGISTER_TIMEOUT)).await
    } else {
        let mut signals = EndSignals::listen()?;
        tokio::select! {
            error = instance.follow(health) => Err(error.into()),
            _ = signals.next() => Ok(0),
        }
    };
    instance.deregister().await;
    result.map(ExitCode::from)
}

/// Passes signals on until the command exits, and returns its exit code. The instance is registered until a stop signal.
async fn serve(
    instance: &mut Instance,
    health: watch::Receiver<Health>,
    mut service: Service,
    mut signals: Signals,
    deregister_timeout: Duration,
) -> Result<u8, Failure> {
    let (stop, rejection) = {
        let mut rejected = pin!(instance.follow(health));
        loop {
            tokio::select! {
                code = service.exited() => return code,
                Some(received) = signals.next() => match received.stops {
                    true => break (received, None),
                    false => service.forward(received),
                },
                error = &mut rejected => {
                    tracing::warn!("stopping the command, because the cluster has rejected the registration");
                    break (Received { signal: Signal::TERM, stops: true, is_delivered: false }, Some(error));
                }
            }
        }
    };
    // After the timeout, the deletion continues while the command shuts down.
    let _ = timeout(deregister_timeout, instance.deregister()).await;
    service.forward(stop);
    loop {
        tokio::select! {
            code = service.exited() => return rejection.map_or(code, |error| Err(error.into())),
            Some(received) = signals.next() => service.forward(received),
        }
    }
}
