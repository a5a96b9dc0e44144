//! A shell command of the operator. It runs under the [`supervisor`], which can end it with all that it has started.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, kill_process_group};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::supervisor::{self, deadline};

/// The longest time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_millis(200);

/// Runs one command again and again, but never twice at once.
///
/// If a run ends by itself, what it has left in the background goes on. A run is stopped when this process ends.
#[derive(Debug)]
pub struct ShellCommand {
    binary: &'static str,
    text: String,
    grace: Duration,
    /// The last run, until its supervisor is reaped.
    running: Option<Run>,
}

#[derive(Debug)]
struct Run {
    supervisor: Child,
    changes: Signal,
    is_stopped: bool,
}

/// Why a run did not succeed. The message continues a sentence that names the command.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RunError {
    #[error("failed with {0}")]
    Failed(ExitStatus),
    #[error("timed out after {0:?}")]
    TimedOut(Duration),
    #[error("was stopped, because the lease was not renewed in time")]
    Expired,
    #[error(
        "cannot start until its previous run has exited: a disk may be hung, or a process may belong to another user"
    )]
    StillRunning,
    #[error("cannot be run: {0}")]
    Io(#[from] io::Error),
}

impl ShellCommand {
    /// A command whose supervisor is this process's binary, which is called `binary`.
    pub fn new(binary: &'static str, text: String, grace: Duration) -> Self {
        Self { binary, text, grace, running: None }
    }

    /// Stops the previous run, then runs the command by `sh -c` with these additional environment variables, all
    /// within `timeout`. Dropping the future leaves the run to the next call.
    ///
    /// `remaining` is the time for which the command may certainly run. The supervisor enforces its latest value even
    /// while this process is paused.
    ///
    /// # Errors
    /// Unless the command exits with 0 in time.
    pub async fn run(
        &mut self,
        variables: &[(&str, &str)],
        timeout: Duration,
        remaining: impl Fn() -> Duration,
    ) -> Result<(), RunError> {
        let mut late = RunError::StillRunning;
        let run = async {
            self.stop();
            self.ended().await?;
            late = RunError::TimedOut(timeout);
            let mut deadline = self.start(variables, &remaining)?;
            let status = tokio::select! {
                status = self.ended() => status?,
                () = deadline.keep_current(&remaining) => return Err(RunError::Expired),
            };
            match status {
                // A command that was stopped may still exit with 0.
                _ if deadline.has_passed() => Err(RunError::Expired),
                Some(status) if !status.success() => Err(RunError::Failed(status)),
                _ => Ok(()),
            }
        };
        let result = tokio::time::timeout(timeout, run).await;
        self.stop();
        result.unwrap_or(Err(late))
    }

    /// Stops the last run. Returns whether all its processes have exited within `timeout`.
    pub async fn stop_within(&mut self, timeout: Duration) -> bool {
        self.stop();
        matches!(tokio::time::timeout(timeout, self.ended()).await, Ok(Ok(_)))
    }

    fn start(&mut self, variables: &[(&str, &str)], remaining: impl Fn() -> Duration) -> io::Result<deadline::Sender> {
        // Before there is a child, so that none of its changes is missed.
        let changes = signal(SignalKind::child())?;
        let (deadline, channel) = deadline::Sender::open(File::open("/dev/null")?, remaining)?;
        let mut command = supervisor::command(self.binary, self.grace, None, &["sh", "-c", &self.text])?;
        // In a process group of its own, Ctrl-C does not interrupt a demotion.
        let supervisor = command.envs(variables.iter().copied()).stdin(channel).process_group(0).spawn()?;
        self.running = Some(Run { supervisor, changes, is_stopped: false });
        Ok(deadline)
    }

    fn stop(&mut self) {
        if let Some(run) = &mut self.running
            && !std::mem::replace(&mut run.is_stopped, true)
        {
            supervisor::end(&run.supervisor);
        }
    }

    /// Waits for the end of the last run, if there is one. Dropping the future changes nothing.
    async fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(run) = &mut self.running else { return Ok(None) };
        let status = loop {
            if let Some(status) = run.supervisor.try_wait()? {
                break status;
            }
            run.changes.recv().await;
        };
        if status.code().is_none() {
            // The supervisor itself was killed. Unlike `d-engine lock`, the agent cannot adopt and kill all orphans:
            // one of them may be the application, which an earlier hook has started.
            let _ = kill_process_group(Pid::from_child(&run.supervisor), rustix::process::Signal::KILL);
        }
        self.running = None;
        Ok(Some(status))
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn no_run_starts_beside_one_that_does_not_exit() {
        let changes = signal(SignalKind::child()).unwrap();
        let mut command = ShellCommand::new("test", "true".to_owned(), GRACE);
        // Like a process that is stuck in a system call, until its input is closed.
        let stuck = Command::new("cat").stdin(Stdio::piped()).spawn();
        command.running = Some(Run { supervisor: stuck.unwrap(), changes, is_stopped: true });
        let result = command.run(&[], Duration::from_millis(1), || Duration::MAX).await;
        assert!(matches!(result, Err(RunError::StillRunning)), "{result:?}");
        command.running.as_mut().unwrap().supervisor.stdin = None;
        assert!(command.ended().await.unwrap().unwrap().success());
        assert!(command.running.is_none());
    }
}
