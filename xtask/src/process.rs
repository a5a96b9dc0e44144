//! What xshell lacks for running commands: `exec`, background processes, and cleaning up after an interrupt.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{fmt, io, panic, thread};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal};
use signal_hook::consts::{SIGINT, SIGTERM};
use xshell::Cmd;

/// How long a server may take to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);

static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// A failure that the task has already described to the user.
#[derive(Debug)]
pub struct Reported;

impl fmt::Display for Reported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("see above")
    }
}

impl std::error::Error for Reported {}

/// Makes the first Ctrl-C or SIGTERM end the task before its next command, so that it stops its servers and deletes
/// its temporary files. A second signal ends it at once.
pub fn catch_interrupts() -> Result<()> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, INTERRUPTED.clone())?;
        signal_hook::flag::register(signal, INTERRUPTED.clone())?;
    }
    Ok(())
}

/// Makes the first Ctrl-C or SIGTERM end this process, without waiting for its command. This suits the first process of
/// a PID namespace, with which all others end.
pub fn exit_on_interrupt() -> Result<()> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::new(true.into()))?;
    }
    Ok(())
}

/// Unwinds after an interrupt. An error would not do: some tasks go on after a command has failed.
pub fn stop_if_interrupted() {
    if INTERRUPTED.load(Ordering::SeqCst) {
        panic::resume_unwind(Box::new("interrupted"));
    }
}

/// The pause of a polling loop.
pub fn pause() {
    thread::sleep(Duration::from_millis(100));
    stop_if_interrupted();
}

/// Polls until `attempt` returns a value or an error.
pub fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        ensure!(started.elapsed() < START_TIMEOUT, "timed out after {} s waiting for {what}", START_TIMEOUT.as_secs());
        pause();
    }
}

/// A part of a task, with the name by which its failure is reported.
pub type Step<'a> = (&'a str, &'a dyn Fn() -> Result<()>);

/// Runs every step, so that one that fails does not hide the results of the later ones.
pub fn run_all(steps: &[Step]) -> Result<()> {
    let failures: Vec<String> =
        steps.iter().filter_map(|(name, step)| step().err().map(|error| format!("{name}: {error:#}"))).collect();
    ensure!(failures.is_empty(), "{} of {} steps failed:\n{}", failures.len(), steps.len(), failures.join("\n"));
    Ok(())
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// The last lines of a text.
pub fn tail(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// More ways to run a command.
pub trait CmdExt {
    /// Replaces this process, so that the command gets its terminal, its signals and the last word on the exit code.
    fn exec(self) -> Result<()>;
    /// Whether it starts and succeeds. Its output is discarded.
    fn succeeds(self) -> bool;
    /// Runs it with all output on stderr, for tasks that print a result.
    fn run_to_stderr(self) -> Result<()>;
    /// Fails unless it succeeds and prints `expected`.
    fn prints(self, expected: &str) -> Result<()>;
    /// Starts it, appending its output to a file.
    fn background(self, log: &Path) -> Result<Background>;
}

impl CmdExt for Cmd<'_> {
    fn exec(self) -> Result<()> {
        let shown = self.to_string();
        Err(Command::from(self).exec()).with_context(|| format!("cannot run `{shown}`"))
    }

    fn succeeds(self) -> bool {
        self.ignore_stdout().ignore_stderr().run().is_ok()
    }

    fn run_to_stderr(self) -> Result<()> {
        let shown = self.to_string();
        let status = Command::from(self).stdin(Stdio::null()).stdout(io::stderr()).status();
        let status = status.with_context(|| format!("cannot run `{shown}`"))?;
        ensure!(status.success(), "`{shown}` failed with {status}");
        Ok(())
    }

    fn prints(self, expected: &str) -> Result<()> {
        let printed = self.read()?;
        ensure!(printed.trim_end() == expected.trim_end(), "`{self}` printed:\n{printed}\ninstead of:\n{expected}");
        Ok(())
    }

    fn background(self, log: &Path) -> Result<Background> {
        let (shown, log) = (self.to_string(), File::options().create(true).append(true).open(log)?);
        let child = Command::from(self).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        Ok(Background(child.with_context(|| format!("cannot run `{shown}`"))?))
    }
}

/// A process that is terminated when this is dropped.
pub struct Background(Child);

impl Background {
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = rustix::process::kill_process(Pid::from_child(&self.0), Signal::TERM);
        }
        let terminated = Instant::now();
        while self.is_running() && terminated.elapsed() < Duration::from_secs(30) {
            thread::sleep(Duration::from_millis(20));
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    #[test]
    fn failed_step_hides_no_later_one() {
        let result = super::run_all(&[("a", &|| bail!("first")), ("b", &|| Ok(())), ("c", &|| bail!("last"))]);
        assert_eq!(result.unwrap_err().to_string(), "2 of 3 steps failed:\na: first\nc: last");
    }
}
