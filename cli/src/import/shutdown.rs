//! When an import ends: once everything was copied, the first SIGINT or SIGTERM lets it finish what is left to copy. Any
//! other signal ends it at once.

use std::cell::Cell;

use d_engine_cli_common::signals::{EndSignals, KEYBOARD_SIGNALS, StopRequest, TERMINATE};
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Shutdown {
    /// Whether everything was copied at least once. From then on a signal lets the import finish, even while it copies
    /// again.
    pub(super) has_copied: Cell<bool>,
    is_requested: Cell<bool>,
    requested: Notify,
}

impl Shutdown {
    pub(super) fn is_requested(&self) -> bool {
        self.is_requested.get()
    }

    pub(super) fn request(&self) {
        self.is_requested.set(true);
        self.requested.notify_one();
    }

    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Returns the number of the signal that ends the import at once. Calls `on_stop` at the signal that lets it
    /// finish.
    pub(super) async fn aborted(&self, signals: &mut EndSignals, on_stop: impl Fn()) -> u8 {
        let (mut stop_request, ends_by_itself) = (StopRequest::default(), self.is_requested());
        loop {
            let signal = signals.next().await;
            let is_gentle = signal == KEYBOARD_SIGNALS[0] || signal == TERMINATE;
            if stop_request.is_repeated(Instant::now()) || ends_by_itself || !(is_gentle && self.has_copied.get()) {
                return signal;
            }
            if !self.is_requested() {
                self.request();
                on_stop();
            }
        }
    }
}
