//! Termination signals, for commands that have something to clean up.
//!
//! A signal that was ignored when the process started, as `nohup` arranges, stays ignored.

use std::task::Poll;

pub(crate) use d_engine_cli_common::signals::{STOP_REQUEST_WINDOW, StopRequest};
use d_engine_cli_common::signals::{has_terminal, is_ignored};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// The numbers of SIGINT and SIGQUIT, which Ctrl-C and Ctrl-\\ send to all foreground processes of the terminal.
pub(crate) const KEYBOARD_SIGNALS: [u8; 2] = [2, 3];
/// The number of SIGHUP.
const HANGUP: u8 = 1;
/// The number of SIGTERM.
pub(crate) const TERMINATE: u8 = 15;

/// The termination signals, with the numbers that exit codes are made of.
const KINDS: [(SignalKind, u8); 4] = [
    (SignalKind::hangup(), HANGUP),
    (SignalKind::interrupt(), KEYBOARD_SIGNALS[0]),
    (SignalKind::quit(), KEYBOARD_SIGNALS[1]),
    (SignalKind::terminate(), TERMINATE),
];

/// Receives the termination signals. From then on they no longer end the process by themselves.
#[derive(Debug)]
pub(crate) struct EndSignals(Vec<(Signal, u8)>);

impl EndSignals {
    /// Starts to listen. Must be called within a runtime.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listened = KINDS.into_iter().filter(|(kind, _)| !is_ignored(*kind));
        let listened = listened.map(|(kind, number)| Ok((signal(kind)?, number)));
        let listened: std::io::Result<Vec<_>> = listened.collect();
        Ok(Self(listened.map_err(Failure::io("cannot listen for signals"))?))
    }

    /// As [`listen`](Self::listen), but without SIGHUP where that requests a reload.
    pub(crate) fn listen_with_reload() -> Result<(Self, Hangup), Failure> {
        let hangup = Hangup::listen().map_err(Failure::io("cannot listen for signals"))?;
        let mut signals = Self::listen()?;
        if matches!(hangup, Hangup::Reload(_)) {
            signals.0.retain(|(_, number)| *number != HANGUP);
        }
        Ok((signals, hangup))
    }

    /// Returns the number of the next signal. Dropping the future loses none.
    pub(crate) async fn next(&mut self) -> u8 {
        std::future::poll_fn(|context| {
            let mut arrived = self.0.iter_mut().filter_map(|(signal, number)| {
                // `Ready(None)` means that no signal will come any more.
                matches!(signal.poll_recv(context), Poll::Ready(Some(()))).then_some(*number)
            });
            arrived.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Runs `work`, unless a termination signal arrives before it is done.
    pub(crate) async fn unless_ended<T, E: Into<Failure>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work => done.map_err(Into::into),
            signal = self.next() => Err(Failure::Interrupted { signal }),
        }
    }
}

/// The meaning of SIGHUP for a server, or another process that runs for long.
#[derive(Debug)]
pub(crate) enum Hangup {
    /// Nothing: it is ignored, as `nohup` arranges.
    Nothing,
    /// The terminal that the server was started from is closed.
    End(Signal),
    /// There is no such terminal: an operator requests that the server reload its files.
    Reload(Signal),
}

impl Hangup {
    /// Starts to listen. From then on SIGHUP no longer ends the process by itself. Must be called within a runtime.
    pub(crate) fn listen() -> std::io::Result<Self> {
        if is_ignored(SignalKind::hangup()) {
            return Ok(Self::Nothing);
        }
        let signal = signal(SignalKind::hangup())?;
        Ok(if has_terminal() { Self::End(signal) } else { Self::Reload(signal) })
    }

    /// Ready when the terminal is closed.
    pub(crate) async fn ends(&mut self) {
        match self {
            Self::End(signal) => {
                signal.recv().await;
            }
            Self::Nothing | Self::Reload(_) => std::future::pending().await,
        }
    }

    /// Ready at the next request to read files again. Dropping the future loses none.
    pub(crate) async fn reloads(&mut self) {
        match self {
            Self::Reload(signal) => {
                signal.recv().await;
            }
            Self::Nothing | Self::End(_) => std::future::pending().await,
        }
    }
}
