//! `d-engine register`: keeps a key present until a signal or while a command runs, and while a health check passes.
//!
//! Unlike the command of a lock, this one does not depend on the cluster: it starts at once, and runs through outages.

use std::future::pending;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::health::{self, CheckArguments, Health, PaceArguments};
use d_engine_client::{Error, Register, Registration, RegistrationState};
use d_engine_common::text::parse_duration;
use serde_json::json;
use tokio::sync::watch;

use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::guarded::{End, WorkArgs};
use crate::output;
use crate::signals::EndSignals;

const EXIT_CODES: &str = "\
Exit codes:
  the exit code of COMMAND, or 128 + n if signal n terminated it
  0         without COMMAND: after Ctrl-C or SIGTERM
  126, 127  COMMAND could not be run, or was not found
If the cluster rejects the first registration, COMMAND is terminated, and the exit code is one that `d-engine --help` \
lists.";

/// The pause after the cluster has rejected a later registration.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
#[command(mut_arg("command", |command| command.help("Command to run and its arguments, after `--`")))]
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
    #[command(flatten)]
    work: WorkArgs,
}

pub(crate) async fn run(register: RegisterArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let RegisterArgs { key, value, ttl, follow_restore, check, pace, work } = register;
    let client = args.builder()?.follow_restore(follow_restore).build()?;
    let request = client.register(args.encoding.decode(&key)?, args.encoding.decode(&value)?).ttl(ttl);
    // Each listener gets every signal, so the key is deleted while the command is still shutting down.
    let (mut signals, mut command_signals) = (EndSignals::listen()?, EndSignals::listen()?);
    let health = health::follow("d-engine", check, pace);
    let mut instance = Instance { request, registration: None, output: work.command.is_empty().then_some(args.output) };
    let mut result = Ok(());
    let ended = if work.command.is_empty() {
        result = instance.serve(health, &mut signals).await;
        Ok(End::Finished(0))
    } else {
        let rejected = async {
            result = instance.serve(health, &mut signals).await;
            if result.is_ok() {
                pending::<()>().await;
            }
        };
        work.supervise(&[], || Duration::MAX, rejected, &mut command_signals).await
    };
    instance.deregister().await;
    result?;
    Ok(match ended? {
        End::Finished(code) | End::Interrupted(code) => code.into(),
        End::Lost => ExitCode::FAILURE,
    })
}

struct Instance {
    request: Register,
    /// `None` while the application is unhealthy.
    registration: Option<Registration>,
    /// How to print states. `None` if the standard output is the command's.
    output: Option<OutputFormat>,
}

impl Instance {
    /// Is registered while the application is healthy, until a signal. Fails only if the first registration is rejected.
    async fn serve(&mut self, health: watch::Receiver<Health>, signals: &mut EndSignals) -> Result<(), Error> {
        tokio::select! {
            error = self.follow(health) => return Err(error),
            _ = signals.next() => {}
        }
        self.deregister().await;
        Ok(())
    }

    async fn follow(&mut self, mut health: watch::Receiver<Health>) -> Error {
        let mut was_registered = false;
        loop {
            // No error: the sender lives as long as this receiver.
            let _ = health.wait_for(Result::is_ok).await;
            let rejection = tokio::select! {
                error = self.register() => Some(error),
                _ = health.wait_for(Result::is_err) => None,
            };
            was_registered |= self.registration.is_some();
            match rejection {
                None => self.deregister().await,
                Some(error) if !was_registered => return error,
                Some(error) => {
                    output::message(&format!("d-engine: {error}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Registers, and prints every state. Returns only if the registration is rejected. The client logs later problems.
    async fn register(&mut self) -> Error {
        let registration = match self.request.clone().await {
            Ok(registration) => self.registration.insert(registration),
            Err(error) => return error,
        };
        let mut state = registration.state();
        while state != RegistrationState::Closed {
            print(state, self.output);
            state = registration.next_state(state).await;
        }
        pending().await
    }

    /// If the future is dropped, the next call continues to wait.
    async fn deregister(&mut self) {
        let Some(registration) = &self.registration else { return };
        if let Err(error) = registration.close().await {
            output::message(&format!("d-engine: {}", error.message()));
        }
        self.registration = None;
        print(RegistrationState::Closed, self.output);
    }
}

fn print(state: RegistrationState, format: Option<OutputFormat>) {
    // The instance stays registered if its output is closed.
    let _ = match format {
        Some(OutputFormat::Json) => output::json_line(&json!({ "state": state.name() })),
        Some(OutputFormat::Table) => output::line(state.name()),
        None => Ok(()),
    };
}
