//! Termination signals.
//!
//! A signal that was ignored when the process started, as `nohup` arranges, stays ignored. Without a terminal that
//! could be closed, SIGHUP asks a process to reload its certificates. The client does so for every connection, so there
//! is nothing to do.

use std::io;

use d_engine_cli_common::signals::{has_terminal, is_ignored};
use d_engine_client::CancellationToken;
use tokio::signal::unix::{SignalKind, signal};

/// The termination signals. A closing terminal and Ctrl-\ send some of them.
const KINDS: [SignalKind; 4] =
    [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];

/// Returns a token that is cancelled when one of them arrives. From then on they no longer end the process by
/// themselves. Must be called within a runtime.
pub(crate) fn end() -> io::Result<CancellationToken> {
    let end = CancellationToken::new();
    for kind in KINDS.into_iter().filter(|kind| !is_ignored(*kind)) {
        let (mut arrived, token) = (signal(kind)?, end.clone());
        if kind == SignalKind::hangup() && !has_terminal() {
            continue;
        }
        tokio::spawn(async move {
            arrived.recv().await;
            token.cancel();
        });
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    /// A signal without a handler ends this test.
    #[tokio::test]
    async fn every_signal_that_asks_for_an_end_is_heard() {
        // Those that were ignored when the test began stay so.
        for signal in [Signal::INT, Signal::QUIT, Signal::TERM] {
            if !is_ignored(SignalKind::from_raw(signal.as_raw())) {
                let shutdown = end().unwrap();
                kill_process(getpid(), signal).unwrap();
                shutdown.cancelled().await;
            }
        }
    }

    #[tokio::test]
    async fn a_hangup_asks_for_an_end_only_if_there_is_a_terminal() {
        if is_ignored(SignalKind::hangup()) {
            return;
        }
        let (shutdown, mut hangup) = (end().unwrap(), signal(SignalKind::hangup()).unwrap());
        kill_process(getpid(), Signal::HUP).unwrap();
        hangup.recv().await;
        if has_terminal() {
            shutdown.cancelled().await;
        } else {
            // Every task that waited for the same signal has been woken by now.
            tokio::task::yield_now().await;
            assert!(!shutdown.is_cancelled());
        }
    }
}
