//! State hashes for the consistency check. Members exchange hashes of their state machines after a given log entry, and
//! the leader tells a member if its hash is wrong. `engine::admin::check` decides what is hashed, and which hash is
//! correct.

use std::time::Duration;

use d_engine_proto::LogIndex;
use tokio::sync::watch;

use crate::state_machine::StateDigest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateHash {
    pub(crate) index: LogIndex,
    /// Identifies the hash function, including its version. Hashes from different functions are not comparable.
    pub(crate) kind: u32,
    pub(crate) hash: u64,
}

impl StateHash {
    pub(crate) fn contradicts(self, other: Self) -> bool {
        (self.index, self.kind) == (other.index, other.kind) && self.hash != other.hash
    }
}

#[derive(Debug, Default)]
pub(crate) struct StateHashes {
    pub(crate) local_hash: watch::Sender<Option<StateHash>>,
    /// The correct hash, once the consistency check has reported that this node's hash is wrong.
    pub(crate) mismatch: watch::Sender<Option<StateHash>>,
    /// The latest hash that an application's own state machine has computed, and the entry after which it did so.
    pub(crate) digests: watch::Sender<Option<(LogIndex, StateDigest)>>,
}

impl StateHashes {
    /// Publishes each of `digests` as this node's hash, so that the leader can fetch it. Never returns.
    pub(crate) async fn publish_digests(&self) {
        let mut digests = self.digests.subscribe();
        // A digest that was computed before this subscription is published too.
        digests.mark_changed();
        while digests.changed().await.is_ok() {
            if let Some((index, StateDigest { version, hash })) = *digests.borrow_and_update() {
                self.local_hash.send_replace(Some(StateHash { index, kind: version, hash }));
            }
        }
    }

    /// Waits for this node's hash after the entry at `index`. `None` if there is none within `timeout`, or if this node
    /// already has the hash for a later entry: only the latest hash is kept.
    pub(crate) async fn wait_for_hash_at(&self, index: LogIndex, timeout: Duration) -> Option<StateHash> {
        let mut local_hash = self.local_hash.subscribe();
        let reached = local_hash.wait_for(|own| own.is_some_and(|own| own.index >= index));
        let own = *tokio::time::timeout(timeout, reached).await.ok()?.ok()?;
        own.filter(|own| own.index == index)
    }

    /// Returns whether `expected` shows that this node's hash is wrong. If so, publishes `expected` to `mismatch`.
    pub(crate) fn report_mismatch(&self, expected: StateHash) -> bool {
        let own = *self.local_hash.borrow();
        let is_wrong = own.is_some_and(|own| own.contradicts(expected));
        if is_wrong {
            self.mismatch.send_replace(Some(expected));
        }
        is_wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hashes_are_compared_only_at_same_index_and_kind() {
        let state_hashes = StateHashes::default();
        let own = StateHash { index: LogIndex(5), kind: 1, hash: 7 };
        let timeout = Duration::from_secs(60);
        assert!(!state_hashes.report_mismatch(StateHash { hash: 8, ..own }), "nothing is known yet");
        state_hashes.local_hash.send_replace(Some(own));
        assert_eq!(state_hashes.wait_for_hash_at(LogIndex(5), timeout).await, Some(own));
        assert_eq!(state_hashes.wait_for_hash_at(LogIndex(4), timeout).await, None, "gone by");
        for other in [own, StateHash { index: LogIndex(4), hash: 8, ..own }, StateHash { kind: 2, hash: 8, ..own }] {
            assert!(!state_hashes.report_mismatch(other), "{other:?}");
        }
        assert!(state_hashes.mismatch.borrow().is_none());
        assert!(state_hashes.report_mismatch(StateHash { hash: 8, ..own }));
        assert!(state_hashes.mismatch.borrow().is_some());
    }
}
