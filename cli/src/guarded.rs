//! Runs a command only while a lock or a leadership is held.
//!
//! The command ends, with everything that it has started, when the lock is lost, when this process is asked to end, and
//! when this process is killed or paused beyond the lock's deadline: see [`supervisor`], which runs it.
//!
//! The lease is longer than --ttl by a *reserve*, so that the command is dead before another client can hold the lock:
//!
//! ```text
//!   last confirmed renewal was sent          SIGTERM                SIGKILL     the lease can end
//!    |----------------- --ttl ------------------|------- reserve ------|-----------|
//!                                                                       KILL_MARGIN
//! ```

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::signals::{EndSignals, KEYBOARD_SIGNALS, listen};
use d_engine_cli_common::supervisor::{self, Mode, Supervisor, adopt_orphans};
use d_engine_client::{Client, FencingToken};
use d_engine_common::text::parse_duration;
use d_engine_proto::limits::LEASE_TTL_MS_MIN;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::signal::unix;
use tokio::time::{sleep, timeout};

use crate::args::ClientArgs;
use crate::failure::Failure;

/// The end of `--help` for commands that run another one.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  the exit code of COMMAND, or 128 + n if signal n terminated it or interrupted the wait
  0         without COMMAND: released after Ctrl-C or SIGTERM
  3         not acquired with --try, or within --wait
  7         the lock or the leadership was lost; COMMAND was terminated
  126, 127  COMMAND could not be run, or was not found
Other failures have the exit codes that `d-engine --help` lists.";

/// The remaining part of the [`release_timeout`] after a signal.
pub(crate) const FINAL_WAIT: Duration = Duration::from_secs(1);
/// How long before the end of the lease SIGKILL is sent at the latest. Finding and killing the processes takes time.
const KILL_MARGIN: Duration = Duration::from_millis(500);
/// How often a command that waits for a renewal before it starts checks for one.
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Rejects a `--` that no command follows, as in `-- "$@"` without arguments. The process would otherwise wait for a
/// signal, and never exit.
pub(crate) fn reject_missing_command(command: &[OsString]) -> Result<(), Failure> {
    if command.is_empty() && std::env::args_os().any(|argument| argument == "--") {
        let problem = "no command follows `--`, so nothing was done: add the command, or omit `--` to run until Ctrl-C";
        return Err(Failure::Usage(problem.to_owned()));
    }
    Ok(())
}

/// How long to wait for the cluster after the command has ended, unless --timeout is given. A cluster that comes back gives
/// a lease its whole TTL again, and only a release spares the next holder that wait.
pub(crate) fn release_timeout(ttl: Duration, args: &ClientArgs) -> Duration {
    args.timeout.unwrap_or(ttl.saturating_mul(3).clamp(Duration::from_secs(5), Duration::from_secs(30)))
}

/// The command to run.
#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    /// Grace period between SIGTERM and SIGKILL when the command must be terminated; the lease is longer than --ttl by this much
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "5s")]
    pub(crate) grace: Duration,
    /// Command to run and its arguments, after `--`; D_ENGINE_FENCING_TOKEN holds the fencing token
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug)]
pub(crate) enum End {
    /// By itself, with this exit code.
    Finished(u8),
    /// After this process was asked to end.
    Interrupted(u8),
    /// It was ended because the lock or the leadership was lost.
    Lost,
}

impl WorkArgs {
    /// Returns a client that renews its leases every third of `ttl`, and the TTL to request for the lease.
    pub(crate) fn client(&self, ttl: Duration, args: &ClientArgs) -> Result<(Client, Duration), Failure> {
        reject_missing_command(&self.command)?;
        let ttl_min = Duration::from_millis(LEASE_TTL_MS_MIN);
        if ttl < ttl_min {
            return Err(Failure::Usage(format!("--ttl must be at least {ttl_min:?}")));
        }
        Ok((args.builder()?.renewal_ttl_max(ttl).build()?, ttl.saturating_add(self.reserve())))
    }

    /// The last part of the lease, which is kept for terminating the command.
    fn reserve(&self) -> Duration {
        if self.command.is_empty() { Duration::ZERO } else { self.grace.max(2 * KILL_MARGIN) }
    }

    /// Runs the command, and ends it once `lost` is ready, or only the reserve is left of the time `until_expiry`.
    /// The command finds the token and the `variables` in its environment.
    pub(crate) async fn run(
        &self,
        ttl: Duration,
        variables: &[(&str, &str)],
        token: FencingToken,
        until_expiry: impl Fn() -> Duration,
        lost: impl Future<Output = ()>,
        signals: &mut EndSignals,
    ) -> Result<End, Failure> {
        let remaining = || until_expiry().saturating_sub(self.reserve());
        let mut lost = pin!(lost);
        // A waiter's turn may come right after an outage, before its next renewal is confirmed.
        let renewed = timeout(ttl, async {
            while remaining() < ttl / 3 {
                sleep(RENEWAL_POLL_INTERVAL).await;
            }
        });
        tokio::select! {
            biased;
            _ = renewed => {}
            () = &mut lost => return Ok(End::Lost),
            signal = signals.next() => return Ok(End::Interrupted(128 + signal)),
        }
        adopt_orphans()?;
        // A command that may read from the terminal must be in the process group of the shell's job, as this process
        // is.
        let shares_group = std::io::stdin().is_terminal();
        // Ctrl-Z stops only that group: a command in another one would go on while the TTL runs out.
        let mut pauses = (!shares_group).then(|| listen(Signal::TSTP)).transpose()?;
        let exclusive = Mode::Exclusive(self.reserve().saturating_sub(KILL_MARGIN));
        let mut command = supervisor::command("d-engine", self.grace, exclusive, &self.command)?;
        command.envs(variables.iter().copied()).env("D_ENGINE_FENCING_TOKEN", token.to_string());
        if !shares_group {
            command.process_group(0);
        }
        let (mut supervisor, mut deadline) = Supervisor::start(command, std::io::stdin(), remaining)?;
        let (mut is_lost, mut is_interrupted) = (false, false);
        loop {
            tokio::select! {
                biased;
                _ = supervisor.exited() => break,
                () = deadline.keep_current(remaining), if !is_lost => {
                    is_lost = true;
                    supervisor.end();
                }
                () = &mut lost, if !is_lost => {
                    is_lost = true;
                    supervisor.end();
                }
                Some(_) = OptionFuture::from(pauses.as_mut().map(unix::Signal::recv)) => pause_with(supervisor.id()),
                signal = signals.next() => {
                    is_interrupted = true;
                    // Ctrl-C has reached the command too, which decides for itself what to do.
                    if !shares_group || !KEYBOARD_SIGNALS.contains(&signal) {
                        supervisor.end();
                    }
                }
            }
        }
        let code = supervisor.finish().await?;
        // The lock may have been lost while this process was stopped, when its timers did not run.
        is_lost |= deadline.has_passed() || remaining().is_zero();
        // systemd signals all processes of a service at once, so the command may have been the first to react.
        is_interrupted |= signals.next().now_or_never().is_some();
        let ended = if is_interrupted { End::Interrupted } else { End::Finished };
        Ok(if is_lost { End::Lost } else { ended(code) })
    }
}

/// Stops the command's process group and this process, and continues the group when this process is continued.
fn pause_with(group: Pid) {
    let _ = kill_process_group(group, Signal::STOP);
    // Descendants in other groups still run, and only the supervisor can end them at the deadline.
    let _ = kill_process(group, Signal::CONT);
    let _ = kill_process(getpid(), Signal::STOP);
    let _ = kill_process_group(group, Signal::CONT);
}
