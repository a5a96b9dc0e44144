//! Lets the updates of one key take turns within a client, in the order of their requests. Otherwise all but one of them
//! would send a write that fails, in every round.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The queues of the keys that are being updated. A queue exists only while an update holds or awaits its turn.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns(Arc<Mutex<BTreeMap<Bytes, Queue>>>);

#[derive(Debug, Default)]
struct Queue {
    head: Arc<AsyncMutex<()>>,
    length: usize,
}

/// A place in the queue of a key. Dropping it lets the next update proceed.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Turns,
    key: Bytes,
    head: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    /// Waits for the turn of a key, given with its namespace. Dropping the future leaves the queue.
    pub(crate) async fn take(&self, key: Bytes) -> Turn {
        let head = {
            let mut queues = self.0.lock();
            let queue = queues.entry(key.clone()).or_default();
            queue.length += 1;
            Arc::clone(&queue.head)
        };
        let mut turn = Turn { turns: self.clone(), key, head: None };
        turn.head = Some(head.lock_owned().await);
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.turns.0.lock();
        let Some(queue) = queues.get_mut(&self.key) else { return };
        queue.length -= 1;
        if queue.length == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn turns_are_taken_in_order_and_leave_nothing_behind() {
        let turns = Turns::default();
        let take = |key: &'static str| Box::pin(turns.take(key.into()));
        let first = take("a").now_or_never().unwrap();
        assert!(take("b").now_or_never().is_some());
        let [mut cancelled, mut second, mut third] = ["a"; 3].map(take);
        assert!([&mut cancelled, &mut second, &mut third].into_iter().all(|turn| turn.now_or_never().is_none()));
        drop((cancelled, first));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.now_or_never().is_some());
        assert!(third.now_or_never().is_some());
        assert!(turns.0.lock().is_empty());
    }
}
