//! The hidden command `supervise`: the parent of a command that must not outlive a lock or a leadership.
//!
//! ```text
//! the holder: d-engine lock or env, d-engine-lead agent ── supervise ── the command ── what it starts
//! ```
//!
//! It gets SIGTERM from the holder when the command must end, and also when the holder is gone, whatever ended it. Then
//! this process ends all its descendants: by SIGTERM, and by SIGKILL once the grace period is over. On Linux, orphans
//! of the command become children of this process, so none escapes.
//!
//! A holder that is stopped sends no signal. So this process also ends the command when the lock's [`deadline`] passes,
//! and job control does not stop it.
//!
//! An *exclusive* command must never run beside that of the next holder. Its deadline lies before the end of the lease,
//! and it is killed at most an *overtime* after that deadline, however late its grace period began. The processes that it
//! leaves behind are ended too.

pub mod deadline;
mod descendants;
mod holder;
pub mod watchdog;

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::parse_duration;
use futures_util::stream::{self, StreamExt};
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::time::{Instant, sleep, sleep_until};

use crate::signals::{EndSignals, ListenError, StopRequest, TERMINATE, forwarded_signals, listen};
use deadline::CLOCK_CHECK_INTERVAL;
pub use descendants::{adopt_orphans, signal_descendants};
use descendants::{kill_descendants, reap};
pub use holder::{Mode, Supervisor, command};

/// The exit code that a shell gives to a command which SIGTERM has ended.
pub const TERMINATED: u8 = 128 + TERMINATE;
/// How often to look again at what no signal reports, such as a process that was started while others were killed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the processes that an exclusive command leaves behind may take to exit by themselves. A shell does not wait
/// for the `gzip` of `> >(gzip >file)`, which still has to write its last block.
const LEFTOVER_WAIT: Duration = Duration::from_secs(1);

/// The arguments that [`command`] passes.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// The process that holds what the command needs
    #[arg(long)]
    holder: i32,
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_parser = parse_duration)]
    grace: Duration,
    /// Makes the command exclusive: the longest time between the deadline and SIGKILL
    #[arg(long, value_parser = parse_duration)]
    overtime: Option<Duration>,
    /// Pass SIGHUP, SIGUSR1 and SIGUSR2 on to the command
    #[arg(long)]
    forward_signals: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Why a command could not be supervised.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SuperviseError {
    #[error("cannot run {program}: {source}")]
    Command { program: String, source: io::Error },
    #[error("{what}: {source}")]
    Io { what: &'static str, source: io::Error },
    #[error(transparent)]
    Listen(#[from] ListenError),
}

impl SuperviseError {
    fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

/// Runs the command, and ends with its exit code. Fails if the command cannot be started or supervised.
pub async fn run(args: SuperviseArgs) -> Result<ExitCode, SuperviseError> {
    let (mut terminate, mut changes) = (listen(Signal::TERM)?, listen(Signal::CHILD)?);
    // From here on only SIGTERM ends this process: what Ctrl-C means is decided by the command and the holder.
    drop(EndSignals::listen()?);
    let mut forwarded = if args.forward_signals { forwarded_signals()? } else { stream::pending().boxed() };
    adopt_orphans()?;
    end_with_parent()?;
    let is_orphan = || getppid() != Pid::from_raw(args.holder);
    if is_orphan() {
        return Ok(ExitCode::from(TERMINATED));
    }
    let (mut deadline, input) =
        deadline::Receiver::open().map_err(SuperviseError::io("cannot receive the lock's deadline"))?;
    if deadline.remaining().is_zero() {
        return Ok(ExitCode::from(TERMINATED));
    }
    let command = start(&args.command, input)?;
    // Only now, so that the command inherits these signals as they were.
    for stop in [Signal::TSTP, Signal::TTIN, Signal::TTOU] {
        if let Err(error) = listen(stop) {
            kill_descendants().await?;
            return Err(error.into());
        }
    }
    // No process renews the lock once the holder is gone, so the command must end before another client can acquire the
    // lock. The overtime ensures that for an exclusive command.
    let is_exclusive = args.overtime.is_some();
    let grace =
        |remaining: Duration| if is_orphan() && !is_exclusive { args.grace.min(remaining * 3 / 4) } else { args.grace };
    let (mut ended, mut kill_at, mut has_expired) = (None, None, false);
    let (mut overtime, mut leftovers_end_at) = (args.overtime, None);
    let mut stop_request = StopRequest::default();
    loop {
        let is_alone = reap(|process, status| {
            if process == command {
                ended = Some(status);
            }
        });
        let running = ended.is_none().then_some(command);
        let remaining = deadline.remaining();
        match (ended, kill_at) {
            (Some(status), _) if is_alone => return Ok(ExitCode::from(exit_code(status))),
            // It exited by itself: what it leaves behind was meant to go on.
            (Some(status), None) if status.code().is_some() && !is_exclusive => {
                return Ok(ExitCode::from(exit_code(status)));
            }
            (Some(status), None) if status.code().is_some() && !remaining.is_zero() => {
                let now = Instant::now();
                if now >= *leftovers_end_at.get_or_insert(now + LEFTOVER_WAIT) {
                    tracing::warn!(
                        "terminating the processes that the command left behind, which would run without the lock"
                    );
                    signal_descendants(Signal::TERM, running);
                    kill_at = Some(now + grace(remaining));
                }
            }
            // It was killed, perhaps by something that is about to end the holder too, such as a closing terminal.
            (Some(_), None) => {
                signal_descendants(Signal::TERM, running);
                kill_at = Some(Instant::now() + grace(remaining));
            }
            (None, None) if remaining.is_zero() => {
                has_expired = true;
                signal_descendants(Signal::TERM, running);
                // After Ctrl-Z, the command could not use its grace period otherwise.
                signal_descendants(Signal::CONT, running);
                kill_at = Some(Instant::now() + grace(remaining));
            }
            _ => {}
        }
        // Deadlines are read during the grace period too: a holder that can send no more takes its lock for lost.
        let mut pause = CLOCK_CHECK_INTERVAL;
        if kill_at.is_none() {
            pause = pause.min(remaining).min(leftovers_end_at.map_or(pause, |at| at - Instant::now()));
        }
        match overtime.map(|overtime| deadline.remaining_with(overtime)) {
            Some(Duration::ZERO) => (overtime, kill_at) = (None, Some(Instant::now())),
            Some(until_kill) => pause = pause.min(until_kill),
            None => {}
        }
        tokio::select! {
            _ = changes.recv() => {}
            () = sleep(pause) => {}
            Some(signal) = forwarded.next(), if running.is_some() => {
                let _ = kill_process(command, signal);
            }
            _ = terminate.recv() => {
                let now = Instant::now();
                let delay = if stop_request.is_repeated(now) { Duration::ZERO } else { grace(deadline.remaining()) };
                // The holder reports the same loss, and many programs take a second SIGTERM for "exit at once".
                if !has_expired {
                    signal_descendants(Signal::TERM, running);
                }
                // The holder may be gone since then, which shortens the grace period.
                kill_at = Some(kill_at.map_or(now + delay, |at: Instant| at.min(now + delay)));
            }
            () = sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                signal_descendants(Signal::KILL, running);
                kill_at = Some(Instant::now() + POLL_INTERVAL);
            }
        }
    }
}

fn start(words: &[OsString], input: OwnedFd) -> Result<Pid, SuperviseError> {
    let (program, arguments) = words
        .split_first()
        .ok_or_else(|| SuperviseError::io("a command is missing after --")(io::ErrorKind::InvalidInput.into()))?;
    let started = Command::new(program).args(arguments).stdin(input).spawn();
    let child = started
        .map_err(|source| SuperviseError::Command { program: program.to_string_lossy().into_owned(), source })?;
    Ok(Pid::from_child(&child))
}

/// The exit code that a shell gives to this status.
pub fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Has the kernel send SIGTERM to this process when its parent is gone.
#[cfg(target_os = "linux")]
fn end_with_parent() -> Result<(), SuperviseError> {
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| SuperviseError::io("cannot ask for a signal at the end of the parent process")(error.into()))
}

/// Sends SIGTERM to this process when its parent is gone.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "only its own thread sleeps, and no portable event tells of that end")]
fn end_with_parent() -> Result<(), SuperviseError> {
    let parent = getppid();
    // A thread, because the process would wait for a task before it exits.
    let watcher = std::thread::Builder::new().spawn(move || {
        while getppid() == parent {
            std::thread::sleep(POLL_INTERVAL);
        }
        kill_process(rustix::process::getpid(), Signal::TERM)
    });
    watcher.map(drop).map_err(SuperviseError::io("cannot start a thread that watches the parent process"))
}
