//! The hidden command `d-engine supervise`: the parent of a command that runs under a lock.
//!
//! ```text
//! d-engine lock ── d-engine supervise ── the command ── what it starts
//! ```
//!
//! It gets SIGTERM from `lock` when the command must end, and also when `lock` is gone, whatever ended it. Then this
//! process ends all its descendants: by SIGTERM, and by SIGKILL once the grace period is over. On Linux, orphans of the
//! command become children of this process, so none escapes, and if this process is killed, `lock` takes its place.
//!
//! A `lock` that is stopped sends no signal. So this process also ends the command when the lock's
//! [deadline](crate::lock_deadline) passes, and job control does not stop it.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::parse_duration;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getppid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use crate::descendants::descendants;
use crate::failure::Failure;
use crate::lock_deadline::{self, CLOCK_CHECK_INTERVAL};
use crate::signals::{EndSignals, StopRequest, TERMINATE};

/// How often to look again at what no signal reports, such as a process that was started while others were killed.
const PACE: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub(crate) struct SuperviseArgs {
    /// The process that holds what the command needs
    #[arg(long)]
    holder: i32,
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_parser = parse_duration)]
    grace: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs the command, and ends with its exit code.
pub(crate) async fn run(args: SuperviseArgs) -> Result<ExitCode, Failure> {
    // From here on only SIGTERM ends this process: what Ctrl-C means is decided by the command and `lock`.
    EndSignals::listen()?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::io("cannot listen for signals"))?;
    let mut changes = signal(SignalKind::child()).map_err(Failure::io("cannot listen for signals"))?;
    adopt_orphans()?;
    end_with_parent()?;
    let is_orphan = || getppid() != Pid::from_raw(args.holder);
    if is_orphan() {
        return Err(Failure::Interrupted { signal: TERMINATE });
    }
    let (mut deadline, input) =
        lock_deadline::Receiver::open().map_err(Failure::io("cannot receive the lock's deadline"))?;
    if deadline.remaining().is_zero() {
        return Err(Failure::Interrupted { signal: TERMINATE });
    }
    let command = start(&args.command, input)?;
    // Only now, so that the command inherits these signals as they were. The handlers outlast the streams.
    for stop in [Signal::TSTP, Signal::TTIN, Signal::TTOU] {
        if let Err(error) = signal(SignalKind::from_raw(stop.as_raw())) {
            kill_descendants().await?;
            return Err(Failure::io("cannot listen for signals")(error));
        }
    }
    // Nobody renews the lock of an orphan, whose command must be gone before another client can have it.
    let grace = |remaining: Duration| if is_orphan() { args.grace.min(remaining * 3 / 4) } else { args.grace };
    let (mut ended, mut kill_at, mut has_expired) = (None, None, false);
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
            (Some(status), None) if status.exited() => return Ok(ExitCode::from(exit_code(status))),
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
        let pause = if kill_at.is_none() { remaining.min(CLOCK_CHECK_INTERVAL) } else { CLOCK_CHECK_INTERVAL };
        tokio::select! {
            _ = changes.recv() => {}
            () = sleep(pause) => {}
            _ = terminate.recv() => {
                let now = Instant::now();
                let patience = if stop_request.is_repeated(now) { Duration::ZERO } else { grace(deadline.remaining()) };
                // The holder reports the same loss, and many programs take a second SIGTERM for "exit at once".
                if !has_expired {
                    signal_descendants(Signal::TERM, running);
                }
                // The holder may be gone since then, which shortens the grace period.
                kill_at = Some(kill_at.map_or(now + patience, |at: Instant| at.min(now + patience)));
            }
            () = sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                signal_descendants(Signal::KILL, running);
                kill_at = Some(Instant::now() + PACE);
            }
        }
    }
}

fn start(words: &[OsString], input: OwnedFd) -> Result<Pid, Failure> {
    let (program, arguments) =
        words.split_first().ok_or_else(|| Failure::Usage("a command is missing after --".to_owned()))?;
    let started = Command::new(program).args(arguments).stdin(input).spawn();
    let child =
        started.map_err(|source| Failure::Command { program: program.to_string_lossy().into_owned(), source })?;
    Ok(Pid::from_child(&child))
}

/// The exit code that a shell gives to this status.
fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Ends everything below this process at once, and waits until it is gone.
pub(crate) async fn kill_descendants() -> Result<(), Failure> {
    let mut changes = signal(SignalKind::child()).map_err(Failure::io("cannot listen for signals"))?;
    while !reap(|_, _| {}) {
        signal_descendants(Signal::KILL, None);
        // A process that was started meanwhile may be missing from the list.
        let _ = tokio::time::timeout(PACE, changes.recv()).await;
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
fn signal_descendants(signal: Signal, command: Option<Pid>) {
    for process in descendants().unwrap_or_else(|| command.into_iter().collect()) {
        // An error means that it has ended, or belongs to another user.
        let _ = kill_process(process, signal);
    }
}

/// On Linux, makes this process the parent of all orphans among its descendants.
pub(crate) fn adopt_orphans() -> Result<(), Failure> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| Failure::io("cannot become the parent of orphaned processes")(error.into()))?;
    Ok(())
}

/// Has the kernel send SIGTERM to this process when its parent is gone.
#[cfg(target_os = "linux")]
fn end_with_parent() -> Result<(), Failure> {
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| Failure::io("cannot ask for a signal at the end of the parent process")(error.into()))
}

/// Sends SIGTERM to this process when its parent is gone.
#[cfg(not(target_os = "linux"))]
fn end_with_parent() -> Result<(), Failure> {
    let parent = getppid();
    tokio::spawn(async move {
        while getppid() == parent {
            tokio::time::sleep(PACE).await;
        }
        kill_process(rustix::process::getpid(), Signal::TERM)
    });
    Ok(())
}
