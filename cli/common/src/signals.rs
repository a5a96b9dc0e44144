//! Signal handling: which signals the process inherited as ignored, whether it has a terminal, and which signals count
//! as one stop request.

use std::fs::File;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

/// Signals within this time are one request: `timeout` sends one to a process and another to its group, and systemd
/// sends one to each process of a service.
pub const STOP_REQUEST_WINDOW: Duration = Duration::from_millis(500);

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

/// Whether this process ignores the signal, as `nohup` arranges for SIGHUP. It no longer does once it listens for it.
///
/// Where there is no `/proc`, as on macOS, this runs a shell. Without that too, the answer is false.
pub fn is_ignored(signal: SignalKind) -> bool {
    let number = signal.as_raw_value();
    match ignored_mask() {
        Some(mask) => (mask >> (number - 1)) & 1 == 1,
        None => is_ignored_by(Command::new("/bin/sh"), number),
    }
}

/// Whether there is a terminal whose closing would send SIGHUP.
pub fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Receives the signals that ask an application to reload or to reopen its logs, which from then on no longer end this
/// process. It leaves out those that are ignored, and SIGHUP at a terminal. Must be called within a runtime.
///
/// # Errors
/// If this process cannot listen for signals.
pub fn forwarded_signals() -> std::io::Result<BoxStream<'static, Signal>> {
    let mut streams = Vec::new();
    for forwarded in [Signal::HUP, Signal::USR1, Signal::USR2] {
        let kind = SignalKind::from_raw(forwarded.as_raw());
        if is_ignored(kind) || (forwarded == Signal::HUP && has_terminal()) {
            continue;
        }
        let mut received = signal(kind)?;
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
    use super::*;

    #[test]
    fn signals_that_come_together_are_one_request() {
        let (mut stop_request, begun) = (StopRequest::default(), Instant::now());
        for (after_ms, is_repeated) in [(0, false), (0, false), (499, false), (500, true), (60_000, true)] {
            assert_eq!(stop_request.is_repeated(begun + Duration::from_millis(after_ms)), is_repeated, "{after_ms} ms");
        }
    }

    #[test]
    fn a_shell_tells_which_signals_are_ignored() {
        for signal in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()] {
            let number = signal.as_raw_value();
            assert_eq!(is_ignored_by(Command::new("/bin/sh"), number), is_ignored(signal), "signal {number}");
            let mut ignoring = Command::new("/bin/sh");
            ignoring.arg("-c").arg(format!("trap '' {number}; exec \"$0\" \"$@\"")).arg("/bin/sh");
            assert!(is_ignored_by(ignoring, number), "signal {number}");
        }
    }
}
