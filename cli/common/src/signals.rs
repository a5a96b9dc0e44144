//! Signal handling of both binaries.
//!
//! A signal that was ignored when the process started, as `nohup` arranges, stays ignored. Once a process listens for a
//! signal, that signal no longer ends it. Listening needs a runtime, and fails with a [`ListenError`].

pub mod relay;

use std::fs::File;
use std::future::{pending, poll_fn};
use std::io;
use std::process::{Command, Stdio};
use std::task::Poll;
use std::time::Duration;

use d_engine_client::CancellationToken;
use futures_util::stream::{self, BoxStream, StreamExt};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::Instant;

/// The numbers of SIGINT and SIGQUIT, which Ctrl-C and Ctrl-\\ send to all foreground processes of the terminal.
pub const KEYBOARD_SIGNALS: [u8; 2] = [2, 3];
/// The number of SIGTERM.
pub const TERMINATE: u8 = 15;
/// The termination signals, with the numbers that exit codes are made of.
const TERMINATION: [(Signal, u8); 4] = [
    (Signal::HUP, 1),
    (Signal::INT, KEYBOARD_SIGNALS[0]),
    (Signal::QUIT, KEYBOARD_SIGNALS[1]),
    (Signal::TERM, TERMINATE),
];
/// Signals within this time are one request: `timeout` sends one to a process and another to its group, and systemd
/// sends one to each process of a service.
pub const STOP_REQUEST_WINDOW: Duration = Duration::from_millis(500);

/// The operating system has rejected a signal handler.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen for signals: {0}")]
pub struct ListenError(#[from] io::Error);

/// Listens for a signal, even if it is ignored. The handler outlasts the result.
pub fn listen(signal: Signal) -> Result<unix::Signal, ListenError> {
    Ok(unix::signal(SignalKind::from_raw(signal.as_raw()))?)
}

/// Receives the termination signals: SIGHUP, SIGINT, SIGQUIT and SIGTERM.
#[derive(Debug)]
pub struct EndSignals(Vec<(unix::Signal, u8)>);

impl EndSignals {
    /// Starts to listen.
    pub fn listen() -> Result<Self, ListenError> {
        Self::of(&TERMINATION)
    }

    /// As [`listen`](Self::listen), but without SIGHUP where that requests a reload.
    pub fn listen_with_reload() -> Result<(Self, Hangup), ListenError> {
        let hangup = Hangup::listen()?;
        Ok((Self::of(if matches!(hangup, Hangup::Reload(_)) { &TERMINATION[1..] } else { &TERMINATION })?, hangup))
    }

    fn of(signals: &[(Signal, u8)]) -> Result<Self, ListenError> {
        let handled = signals.iter().filter(|(signal, _)| !is_ignored(*signal));
        handled.map(|&(signal, number)| Ok((listen(signal)?, number))).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the number of the next signal. Dropping the future loses none.
    pub async fn next(&mut self) -> u8 {
        poll_fn(|context| {
            let arrived = self.0.iter_mut().find_map(|(signal, number)| {
                // `Ready(None)` means that no signal will come any more.
                matches!(signal.poll_recv(context), Poll::Ready(Some(()))).then_some(*number)
            });
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Returns a token that a termination signal cancels. A SIGHUP that requests a reload does nothing, because the client
/// reads its certificates for every connection.
pub fn end() -> Result<CancellationToken, ListenError> {
    let (mut signals, _) = EndSignals::listen_with_reload()?;
    let end = CancellationToken::new();
    let token = end.clone();
    tokio::spawn(async move {
        signals.next().await;
        token.cancel();
    });
    Ok(end)
}

/// The meaning of SIGHUP for a process that runs for long.
#[derive(Debug)]
pub enum Hangup {
    /// It is ignored.
    Nothing,
    /// The terminal that the process was started from is closed.
    End(unix::Signal),
    /// There is no such terminal: an operator requests that the process reload its files.
    Reload(unix::Signal),
}

impl Hangup {
    /// Starts to listen.
    pub fn listen() -> Result<Self, ListenError> {
        if is_ignored(Signal::HUP) {
            return Ok(Self::Nothing);
        }
        listen(Signal::HUP).map(if has_terminal() { Self::End } else { Self::Reload })
    }

    /// Ready when the terminal is closed.
    pub async fn ends(&mut self) {
        let Self::End(signal) = self else { return pending().await };
        signal.recv().await;
    }

    /// Ready at the next request to reload. Dropping the future loses none.
    pub async fn reloads(&mut self) {
        let Self::Reload(signal) = self else { return pending().await };
        signal.recv().await;
    }
}

/// One request to stop, which may arrive as several signals.
#[derive(Debug, Default)]
pub struct StopRequest {
    first: Option<Instant>,
}

impl StopRequest {
    /// To be called at each signal. Returns true if it is a second request, which means: stop at once.
    pub fn is_repeated(&mut self, now: Instant) -> bool {
        now >= *self.first.get_or_insert(now) + STOP_REQUEST_WINDOW
    }
}

/// Whether this process ignores the signal. It no longer does once it listens for it.
///
/// Where there is no `/proc`, as on macOS, this runs a shell. Without that too, the answer is false.
fn is_ignored(signal: Signal) -> bool {
    let number = signal.as_raw();
    match ignored_mask() {
        Some(mask) => (mask >> (number - 1)) & 1 == 1,
        None => is_ignored_by(Command::new("/bin/sh"), number),
    }
}

/// Whether there is a terminal whose closing would send SIGHUP.
pub fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Receives the signals that ask an application to reload or to reopen its logs, except SIGHUP at a terminal.
pub fn forwarded_signals() -> Result<BoxStream<'static, Signal>, ListenError> {
    let mut streams = Vec::new();
    for forwarded in [Signal::HUP, Signal::USR1, Signal::USR2] {
        if is_ignored(forwarded) || (forwarded == Signal::HUP && has_terminal()) {
            continue;
        }
        let mut received = listen(forwarded)?;
        streams.push(stream::poll_fn(move |context| received.poll_recv(context)).map(move |()| forwarded));
    }
    Ok(stream::select_all(streams).boxed())
}

/// Bit 0 is signal 1.
fn ignored_mask() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// A shell inherits what is ignored, and POSIX does not let it trap that. Asking `sigaction` would need `unsafe`.
fn is_ignored_by(mut shell: Command, signal: i32) -> bool {
    shell.arg("-c").arg(format!("trap 'exit 1' {signal}; kill -{signal} $$; exit 0"));
    shell.stdin(Stdio::null()).output().is_ok_and(|ended| ended.status.success())
}

#[cfg(test)]
mod tests {
    use rustix::process::{getpid, kill_process};

    use super::*;

    /// A signal without a handler ends this test.
    #[tokio::test]
    async fn termination_signals_cancel_the_token_and_a_hangup_only_at_a_terminal() {
        for (signal, _) in TERMINATION.into_iter().filter(|(signal, _)| !is_ignored(*signal)) {
            let (shutdown, mut arrived) = (end().unwrap(), listen(signal).unwrap());
            kill_process(getpid(), signal).unwrap();
            arrived.recv().await;
            if signal != Signal::HUP || has_terminal() {
                shutdown.cancelled().await;
            } else {
                // Every task that waited for the same signal has been woken by now.
                tokio::task::yield_now().await;
                assert!(!shutdown.is_cancelled());
            }
        }
    }

    #[test]
    fn signals_that_come_together_are_one_request() {
        let (mut stop_request, begun) = (StopRequest::default(), Instant::now());
        for (after_ms, is_repeated) in [(0, false), (0, false), (499, false), (500, true), (60_000, true)] {
            assert_eq!(stop_request.is_repeated(begun + Duration::from_millis(after_ms)), is_repeated, "{after_ms} ms");
        }
    }

    #[test]
    fn a_shell_tells_which_signals_are_ignored() {
        for signal in TERMINATION.map(|(signal, _)| signal) {
            let number = signal.as_raw();
            assert_eq!(is_ignored_by(Command::new("/bin/sh"), number), is_ignored(signal), "signal {number}");
            let mut ignoring = Command::new("/bin/sh");
            ignoring.arg("-c").arg(format!("trap '' {number}; exec \"$0\" \"$@\"")).arg("/bin/sh");
            assert!(is_ignored_by(ignoring, number), "signal {number}");
        }
    }
}
