//! A stage as a process group that never outlives the runner.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{env, io};

use anyhow::Result;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};

use super::report::{self, Outcome};
use super::stages::Stage;
use crate::checkout::Checkout;

/// How long processes get to end after SIGTERM. Nextest gives its own tests ten seconds.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// A stage that has run for this long when the time is up has hung, and is not merely left out.
const HUNG_SUITE: Duration = Duration::from_mins(30);

pub struct Running {
    pub stage: &'static Stage,
    /// Not reaped before the last signal is sent, so that no other process group can get its id.
    child: Option<Child>,
    started: Instant,
    /// When the time of continuous integration is up for it.
    end: Option<Instant>,
    log: PathBuf,
    copier: JoinHandle<io::Result<u64>>,
}

impl Running {
    pub fn start(x: &Checkout, stage: &'static Stage, logs: &Path, end: Option<Instant>) -> Result<Self> {
        let log = logs.join(format!("{}.log", stage.name));
        let mut file = File::create(&log)?;
        // Through a pipe, because a program that opens /dev/stderr would truncate a file.
        let (mut reader, writer) = io::pipe()?;
        let child = Command::from(x.cmd(env::current_exe()?).args(["stage", stage.name]))
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        let copier = thread::spawn(move || io::copy(&mut reader, &mut file));
        Ok(Self { stage, child: Some(child), started: Instant::now(), end, log, copier })
    }

    /// Whether the stage has ended, has missed its deadline, or is out of time.
    pub fn is_over(&self) -> bool {
        self.has_exited() || self.started.elapsed() > self.stage.deadline() || self.is_out_of_time()
    }

    /// The stage's time so far, and its last line of output: the crate being compiled, or the count of finished tests.
    pub fn progress(&self) -> String {
        let (seconds, log) = (self.started.elapsed().as_secs(), self.output());
        let line = log.trim_end().lines().next_back().unwrap_or_default().trim();
        format!("{} {}:{:02}  {line:.160}", self.stage.name, seconds / 60, seconds % 60)
    }

    /// Ends whatever is left of the stage, and returns its outcome and its output.
    pub fn finish(mut self) -> (Outcome, String) {
        let (is_unfinished, seconds) = (!self.has_exited(), self.started.elapsed().as_secs());
        // Before it is terminated, which fails the tests that are running.
        let has_failed_test = report::names_failed_test(&self.output());
        let passed = self.end() && !is_unfinished;
        let is_progress = |line: &str| line.trim_start().starts_with("PASS [");
        let mut output: String = self.output().split_inclusive('\n').filter(|line| !is_progress(line)).collect();
        let is_healthy = seconds < HUNG_SUITE.as_secs() && !has_failed_test;
        if is_unfinished && self.is_out_of_time() && is_healthy {
            return (
                Outcome::left_out(self.stage.name, &format!("the time was up after {seconds} s, so it stays due")),
                output,
            );
        }
        if is_unfinished {
            output += &format!("\nxtask: the stage was terminated at its deadline, after {seconds} s\n");
        }
        (Outcome::new(self.stage.name, seconds, passed, &output), output)
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn is_out_of_time(&self) -> bool {
        self.end.is_some_and(|end| Instant::now() >= end)
    }

    fn has_exited(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Some(child) = &self.child else { return true };
        !matches!(process::waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(None))
    }

    /// Ends the process group, and returns whether the stage succeeded.
    fn end(&mut self) -> bool {
        let Some(group) = self.child.as_ref().map(Pid::from_child) else { return false };
        let _ = process::kill_process_group(group, Signal::TERM);
        let terminated = Instant::now();
        // The pipe closes when the last process that inherited it has ended.
        while !self.copier.is_finished() && terminated.elapsed() < GRACE_PERIOD {
            thread::sleep(Duration::from_millis(20));
        }
        let _ = process::kill_process_group(group, Signal::KILL);
        self.child.take().is_some_and(|mut child| child.wait().is_ok_and(|status| status.success()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.end();
    }
}

/// Makes a stage end its process group when the runner is gone, even by SIGKILL: its standard input then closes.
pub fn end_with_parent() {
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = process::kill_current_process_group(Signal::TERM);
        thread::sleep(GRACE_PERIOD);
        let _ = process::kill_current_process_group(Signal::KILL);
    });
}
