//! The queue that passes due renewals from the keeper of each lease to the [control stream](super::control).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_proto::v1;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::hold::Hold;

pub(crate) enum Renewed {
    /// The result of a request that was sent at this moment.
    Answered(Moment, v1::RenewalResult),
    /// The client has no control stream, so the lease needs a request of its own.
    NoStream,
}

/// A renewal whose keeper waits. Clones may be in flight on several streams, and the first result counts.
#[derive(Clone)]
pub(super) struct Renewal {
    pub(super) hold: Arc<Hold>,
    keeper: mpsc::Sender<Renewed>,
}

impl Renewal {
    pub(super) fn finish(self, renewed: Renewed) {
        // The keeper may be gone, or have a result already.
        let _ = self.keeper.try_send(renewed);
    }

    fn is_awaited(&self) -> bool {
        !self.keeper.is_closed()
    }
}

/// The queue of renewals. It has at most one awaited entry for each kept lease.
pub(crate) struct Renewals {
    pub(crate) origin: Moment,
    queue: Mutex<VecDeque<Renewal>>,
    added: Notify,
}

impl Renewals {
    pub(super) fn new() -> Self {
        Self { origin: Moment::now(), queue: Mutex::default(), added: Notify::new() }
    }

    /// Renews a lease, retrying on as many control streams as it takes. Dropping the future withdraws the renewal.
    pub(crate) async fn renew(&self, hold: &Arc<Hold>) -> Renewed {
        let (keeper, mut renewed) = mpsc::channel(1);
        self.queue.lock().push_back(Renewal { hold: Arc::clone(hold), keeper });
        self.added.notify_one();
        renewed.recv().await.unwrap_or(Renewed::NoStream)
    }

    /// Waits for renewals, and takes up to `count_max` of them. Dropping the future loses none.
    pub(super) async fn take(&self, count_max: usize) -> Vec<Renewal> {
        loop {
            let taken: Vec<_> = {
                let mut queue = self.queue.lock();
                std::iter::from_fn(|| queue.pop_front()).filter(Renewal::is_awaited).take(count_max).collect()
            };
            if !taken.is_empty() {
                return taken;
            }
            self.added.notified().await;
            // Other keepers have woken at the same moment.
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn put_back(&self, renewals: impl Iterator<Item = Renewal>) {
        let mut queue = self.queue.lock();
        *queue = renewals.chain(queue.drain(..)).filter(Renewal::is_awaited).collect();
    }

    pub(super) fn shortest_ttl(&self) -> Option<Duration> {
        self.queue.lock().iter().filter(|renewal| renewal.is_awaited()).map(|renewal| renewal.hold.renewal_ttl()).min()
    }
}
