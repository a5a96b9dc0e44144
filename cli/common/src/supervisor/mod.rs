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

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::parse_duration;
use futures_util::stream::{self, BoxStream, StreamExt};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getppid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use crate::signals::{StopRequest, forwarded_signals, is_ignored};
use crate::units::format_duration;
use deadline::CLOCK_CHECK_INTERVAL;
use descendants::descendants;

/// The exit code if the command had to end before it started: that of a command which SIGTERM ended.
const TERMINATED: u8 = 128 + 15;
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
pub enum SuperviseError {
    /// The command did not start.
    #[error("cannot run {program}: {source}")]
    Command {
        /// The name of the executable.
        program: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another operation of the operating system failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl SuperviseError {
    fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

/// For the holder: this binary, called `name`, as the supervisor of the command `words`. With an `overtime`, the
/// command is exclusive.
///
/// The binary must pass its subcommand `supervise` to [`run`]. Set the standard input from [`deadline::Sender::open`],
/// and start it on a thread that outlives it: Linux reports the end of that thread as the end of the holder.
///
/// # Errors
/// If the path of this binary is unknown.
pub fn command(
    name: &str,
    grace: Duration,
    overtime: Option<Duration>,
    words: &[impl AsRef<OsStr>],
) -> io::Result<Command> {
    command_with(name, grace, overtime.map(|overtime| format!("--overtime={}", format_duration(overtime))), words)
}

/// As [`command`] without an overtime, but the supervisor passes the [`forwarded_signals`] on to the command.
///
/// # Errors
/// If the path of this binary is unknown.
pub fn forwarding_command(name: &str, grace: Duration, words: &[impl AsRef<OsStr>]) -> io::Result<Command> {
    command_with(name, grace, Some("--forward-signals".to_owned()), words)
}

fn command_with(
    name: &str,
    grace: Duration,
    option: Option<String>,
    words: &[impl AsRef<OsStr>],
) -> io::Result<Command> {
    let mut command = own_binary(name)?;
    command
        .args(["supervise", "--holder", &std::process::id().to_string()])
        .args(["--grace", &format_duration(grace.max(Duration::from_millis(1)))])
        .args(option)
        .arg("--")
        .args(words);
    Ok(command)
}

/// A command that runs this binary, called `name`.
///
/// # Errors
/// If the path of this binary is unknown.
pub fn own_binary(name: &str) -> io::Result<Command> {
    // On Linux this path stays valid if the binary is replaced while it runs.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut command = Command::new(program);
    command.arg0(name);
    Ok(command)
}

/// For the holder: asks the supervisor to end the command; asked again, it does so at once. It must not have been
/// reaped yet, so that its process id is still its own.
pub fn end(supervisor: &Child) {
    // It may have been stopped.
    for signal in [Signal::TERM, Signal::CONT] {
        let _ = kill_process(Pid::from_child(supervisor), signal);
    }
}

/// Runs the command, and ends with its exit code.
///
/// # Errors
/// If the command cannot be started, or could not be supervised.
pub async fn run(args: SuperviseArgs) -> Result<ExitCode, SuperviseError> {
    let Signals { mut terminate, mut changes, mut forwarded } =
        Signals::listen(args.forward_signals).map_err(SuperviseError::io("cannot listen for signals"))?;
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
    // Only now, so that the command inherits these signals as they were. The handlers outlast the streams.
    for stop in [Signal::TSTP, Signal::TTIN, Signal::TTOU] {
        if let Err(error) = signal(SignalKind::from_raw(stop.as_raw())) {
            kill_descendants().await?;
            return Err(SuperviseError::io("cannot listen for signals")(error));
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
            (Some(status), None) if status.exited() && !is_exclusive => return Ok(ExitCode::from(exit_code(status))),
            (Some(status), None) if status.exited() && !remaining.is_zero() => {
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

struct Signals {
    terminate: tokio::signal::unix::Signal,
    changes: tokio::signal::unix::Signal,
    forwarded: BoxStream<'static, Signal>,
}

impl Signals {
    /// From here on only SIGTERM ends this process: what Ctrl-C means is decided by the command and the holder.
    fn listen(forwards: bool) -> io::Result<Self> {
        for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()] {
            if !is_ignored(kind) {
                drop(signal(kind)?);
            }
        }
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            changes: signal(SignalKind::child())?,
            forwarded: if forwards { forwarded_signals()? } else { stream::pending().boxed() },
        })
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
pub fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Ends everything below this process at once, and waits until it is gone.
///
/// # Errors
/// If this process cannot listen for signals.
pub async fn kill_descendants() -> Result<(), SuperviseError> {
    let mut changes = signal(SignalKind::child()).map_err(SuperviseError::io("cannot listen for signals"))?;
    while !reap(|_, _| {}) {
        signal_descendants(Signal::KILL, None);
        // A process that was started meanwhile may be missing from the list.
        let _ = tokio::time::timeout(POLL_INTERVAL, changes.recv()).await;
    }
    Ok(())
}

/// Reaps the children that have ended. Returns true if no child is left, and so no descendant.
fn reap(mut each: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((process, status))) => each(process, status),
            Ok(None) => return false,
            Err(Errno::INTR) => {}
            Err(_) => return true,
        }
    }
}

/// Sends a signal to all descendants of this process, parents first, so that none goes on with its next step. Where
/// the system does not list them, sends it to the command, if it runs.
pub fn signal_descendants(signal: Signal, command: Option<Pid>) {
    for process in descendants().unwrap_or_else(|| command.into_iter().collect()) {
        // An error means that it has ended, or belongs to another user.
        let _ = kill_process(process, signal);
    }
}

/// On Linux, makes this process the parent of all orphans among its descendants.
///
/// # Errors
/// If the kernel rejects that.
pub fn adopt_orphans() -> Result<(), SuperviseError> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| SuperviseError::io("cannot become the parent of orphaned processes")(error.into()))?;
    Ok(())
}

/// Has the kernel send SIGTERM to this process when its parent is gone.
#[cfg(target_os = "linux")]
fn end_with_parent() -> Result<(), SuperviseError> {
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| SuperviseError::io("cannot ask for a signal at the end of the parent process")(error.into()))
}

/// Sends SIGTERM to this process when its parent is gone.
#[cfg(not(target_os = "linux"))]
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
