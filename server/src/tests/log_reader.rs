//! Captures the server's log, for tests that read it as an operator does.

use tokio::sync::watch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

/// Gathers a line for each event.
struct LogReader(watch::Sender<String>);

/// Captures the log of everything that runs on this thread until the guard is dropped.
pub(crate) fn read_log() -> (watch::Receiver<String>, DefaultGuard) {
    let (log, logged) = watch::channel(String::new());
    // While tracing knows only one subscriber, a test on another thread can disable a callsite for all threads.
    let _second = Dispatch::new(NoSubscriber::new());
    (logged, tracing::subscriber::set_default(LogReader(log)))
}

impl Subscriber for LogReader {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO && metadata.target().starts_with("d_engine_server")
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let line = format!("{event:?}\n");
        self.0.send_modify(|log| *log += &line);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
