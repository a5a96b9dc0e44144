//! The process of the command. It manages its own workers and its own shutdown, so signals go to it alone.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::Pin;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use d_engine_cli_common::signals::listen;
use d_engine_cli_common::signals::relay::Received;
use d_engine_cli_common::supervisor::watchdog::Watchdog;
use d_engine_cli_common::supervisor::{exit_code, signal_descendants};
use futures_util::future::OptionFuture;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpgid, waitpid};
use tokio::signal::unix;
use tokio::time::{Sleep, sleep};

use crate::failure::Failure;

pub(super) struct Service {
    process: Pid,
    at_terminal: bool,
    changes: unix::Signal,
    watchdog: Watchdog,
    /// Taken by the first stop signal, which starts the `kill_timer`.
    grace: Option<Duration>,
    kill_timer: Option<Pin<Box<Sleep>>>,
}

impl Service {
    pub(super) fn start(
        program: &OsStr,
        arguments: &[OsString],
        grace: Option<Duration>,
        at_terminal: bool,
    ) -> Result<Self, Failure> {
        // Before there is a child, so that its exit is not missed.
        let changes = listen(Signal::CHILD)?;
        let mut watchdog = Watchdog::start(grace)?;
        let mut command = Command::new(program);
        // A signal to this process's group would reach the command twice, and before the key is deleted. But only that
        // group may read from a terminal.
        if !at_terminal {
            command.process_group(0);
        }
        let failure = |source| Failure::Command { program: program.to_string_lossy().into_owned(), source };
        let process = Pid::from_child(&command.args(arguments).spawn().map_err(failure)?);
        watchdog.watch(process);
        Ok(Self { process, at_terminal, changes, watchdog, grace, kill_timer: None })
    }

    /// Must not be called after [`exited`](Self::exited), when the process ID may be another's.
    pub(super) fn forward(&mut self, received: Received) {
        if !received.is_delivered
            && let Err(error) = kill_process(self.process, received.signal)
        {
            tracing::warn!("cannot send signal {} to the command: {error}", received.signal.as_raw());
        }
        if let Some(grace) = self.grace.take_if(|_| received.stops) {
            self.kill_timer = Some(Box::pin(sleep(grace)));
        }
    }

    /// Waits for the exit code, and enforces the grace period meanwhile. It is safe to drop the future.
    pub(super) async fn exited(&mut self) -> Result<u8, Failure> {
        loop {
            if let Some(status) = self.reap().map_err(Failure::io("cannot wait for the command"))? {
                self.watchdog.dismiss();
                return Ok(exit_code(ExitStatus::from_raw(status.as_raw())));
            }
            tokio::select! {
                _ = self.changes.recv() => {}
                Some(()) = OptionFuture::from(self.kill_timer.as_mut()) => {
                    self.kill_timer = None;
                    tracing::warn!("killing the command, because it has not exited within --grace");
                    signal_descendants(Signal::KILL, Some(self.process));
                }
            }
        }
    }

    /// As PID 1 of a container, this process inherits the command's orphans. It reaps those by their process group,
    /// because waiting for any child would take the exit status of a health check.
    fn reap(&self) -> std::io::Result<Option<WaitStatus>> {
        let options = WaitOptions::NOHANG;
        let next = || if self.at_terminal { waitpid(None, options) } else { waitpgid(self.process, options) };
        while let Ok(Some((process, status))) = next() {
            if process == self.process {
                return Ok(Some(status));
            }
        }
        // The command may have left that group.
        Ok(waitpid(Some(self.process), options)?.map(|(_, status)| status))
    }
}
