//! The holder's side: starts a supervisor, ends it, and waits for it.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix;

use super::descendants::kill_descendants;
use super::{SuperviseError, deadline, exit_code};
use crate::signals::listen;
use crate::units::format_duration;

/// How a supervisor treats its command.
#[derive(Clone, Copy, Debug)]
pub enum Mode {
    /// It only ends the command.
    Plain,
    /// It also passes the [forwarded signals](crate::signals::forwarded_signals) on.
    Forwarding,
    /// The command is exclusive, with this overtime.
    Exclusive(Duration),
}

/// This binary, called `name`, as the supervisor of the command `words`. The binary must pass its subcommand
/// `supervise` to [`run`](super::run). Fails if the path of this binary is unknown.
pub fn command(
    name: &str,
    grace: Duration,
    mode: Mode,
    words: &[impl AsRef<OsStr>],
) -> Result<Command, SuperviseError> {
    let option = match mode {
        Mode::Plain => None,
        Mode::Forwarding => Some("--forward-signals".to_owned()),
        Mode::Exclusive(overtime) => Some(format!("--overtime={}", format_duration(overtime))),
    };
    let (holder, grace) = (std::process::id().to_string(), format_duration(grace.max(Duration::from_millis(1))));
    let mut command = own_binary(name)?;
    command.args(["supervise", "--holder", &holder, "--grace", &grace]).args(option).arg("--").args(words);
    Ok(command)
}

pub(super) fn own_binary(name: &str) -> Result<Command, SuperviseError> {
    // On Linux this path stays valid if the binary is replaced while it runs.
    let program = if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() };
    let mut command = Command::new(program.map_err(SuperviseError::io("cannot find the d-engine binary"))?);
    command.arg0(name);
    Ok(command)
}

/// The process of a supervisor.
#[derive(Debug)]
pub struct Supervisor {
    pub(crate) process: Child,
    pub(crate) changes: unix::Signal,
}

impl Supervisor {
    /// Starts a [`command`], which reads `input` and may run for the time that is `remaining`. The calling thread must
    /// outlive it: Linux reports the end of that thread as the end of the holder.
    pub fn start(
        mut command: Command,
        input: impl AsFd,
        remaining: impl Fn() -> Duration,
    ) -> Result<(Self, deadline::Sender), SuperviseError> {
        // Before there is a child, so that none of its changes is missed.
        let changes = listen(Signal::CHILD)?;
        let (deadline, channel) = deadline::Sender::open(input, remaining)
            .map_err(SuperviseError::io("cannot pass the lock's deadline on"))?;
        let process = command.stdin(channel).spawn().map_err(SuperviseError::io("cannot start a process"))?;
        Ok((Self { process, changes }, deadline))
    }

    /// Its process ID, which may be another's once it has [exited](Self::exited).
    pub fn id(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Asks it to end the command; asked again, it does so at once. Must not be called once it has exited.
    pub fn end(&self) {
        // It may have been stopped.
        for signal in [Signal::TERM, Signal::CONT] {
            let _ = kill_process(self.id(), signal);
        }
    }

    /// Waits until it has exited. It is safe to drop the future.
    pub async fn exited(&mut self) -> Result<ExitStatus, SuperviseError> {
        loop {
            if let Some(status) = self.process.try_wait().map_err(SuperviseError::io("cannot wait for the command"))? {
                return Ok(status);
            }
            self.changes.recv().await;
        }
    }

    /// Returns the command's exit code, in a holder that [adopts orphans](super::adopt_orphans). If the supervisor was
    /// killed, the command has become a child of this process, and is killed here.
    pub async fn finish(mut self) -> Result<u8, SuperviseError> {
        let status = self.exited().await?;
        if status.code().is_none() {
            kill_descendants().await?;
        }
        Ok(exit_code(status))
    }
}
