//! A shell command of the operator. It runs under the [`supervisor`], which can end it with all that it has started.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Signal, kill_process_group};

use crate::supervisor::{self, Mode, SuperviseError, Supervisor, deadline};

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
    supervisor: Supervisor,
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
    #[error("cannot be run: {0}")]
    Supervisor(#[from] SuperviseError),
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
    /// while this process is paused. The run fails unless the command exits with 0 in time.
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

    fn start(
        &mut self,
        variables: &[(&str, &str)],
        remaining: impl Fn() -> Duration,
    ) -> Result<deadline::Sender, RunError> {
        let mut command = supervisor::command(self.binary, self.grace, Mode::Plain, &["sh", "-c", &self.text])?;
        // In a process group of its own, Ctrl-C does not interrupt a demotion.
        command.envs(variables.iter().copied()).process_group(0);
        let (supervisor, deadline) = Supervisor::start(command, File::open("/dev/null")?, remaining)?;
        self.running = Some(Run { supervisor, is_stopped: false });
        Ok(deadline)
    }

    fn stop(&mut self) {
        if let Some(run) = &mut self.running
            && !std::mem::replace(&mut run.is_stopped, true)
        {
            run.supervisor.end();
        }
    }

    /// Waits for the end of the last run, if there is one. Dropping the future changes nothing.
    async fn ended(&mut self) -> Result<Option<ExitStatus>, SuperviseError> {
        let Some(run) = &mut self.running else { return Ok(None) };
        let status = run.supervisor.exited().await?;
        if status.code().is_none() {
            // The supervisor itself was killed. Unlike `d-engine lock`, the agent cannot adopt and kill all orphans:
            // one of them may be the application, which an earlier hook has started.
            let _ = kill_process_group(run.supervisor.id(), Signal::KILL);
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
        let changes = crate::signals::listen(Signal::CHILD).unwrap();
        let mut command = ShellCommand::new("test", "true".to_owned(), GRACE);
        // Like a process that is stuck in a system call, until its input is closed.
        let stuck = Command::new("cat").stdin(Stdio::piped()).spawn();
        command.running = Some(Run { supervisor: Supervisor { process: stuck.unwrap(), changes }, is_stopped: true });
        let result = command.run(&[], Duration::from_millis(1), || Duration::MAX).await;
        assert!(matches!(result, Err(RunError::StillRunning)), "{result:?}");
        command.running.as_mut().unwrap().supervisor.process.stdin = None;
        assert!(command.ended().await.unwrap().unwrap().success());
        assert!(command.running.is_none());
    }
}
