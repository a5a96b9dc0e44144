//! Members exchange hashes of their states after a given log entry, and tell a member that its hash is wrong. What is
//! hashed, and who is right, is decided in `engine::admin::check`.

use std::time::Duration;

use d_engine_proto::LogIndex;
use tokio::sync::watch;

use crate::state_machine::StateDigest;

/// The hash of a node's state after a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The entry.
    pub index: LogIndex,
    /// How it was computed; hashes of two kinds say nothing about each other.
    pub kind: u32,
    /// The hash.
    pub hash: u64,
}

impl StateHash {
    /// Whether the two cannot both be right: they are comparable, and differ.
    pub(crate) fn contradicts(self, other: Self) -> bool {
        (self.index, self.kind) == (other.index, other.kind) && self.hash != other.hash
    }
}

/// The last hash of this node's state, and what it should have been.
#[derive(Debug, Default)]
pub(crate) struct StateHashes {
    pub(crate) own: watch::Sender<Option<StateHash>>,
    /// What the hash should have been, once another member has said that it is wrong.
    pub(crate) accused: watch::Sender<Option<StateHash>>,
    /// What the applier has got from an application's state machine: see `state_check`.
    pub(crate) digests: watch::Sender<Option<(LogIndex, StateDigest)>>,
}

impl StateHashes {
    /// The hash after this entry, once there is one; `None` if there never will be, or not within `patience`.
    pub(crate) async fn after(&self, index: LogIndex, patience: Duration) -> Option<StateHash> {
        let mut own = self.own.subscribe();
        let reached = own.wait_for(|own| own.is_some_and(|own| own.index >= index));
        let own = *tokio::time::timeout(patience, reached).await.ok()?.ok()?;
        own.filter(|own| own.index == index)
    }

    /// Whether `right` shows that this node's hash is wrong. If so, publishes it to `accused`.
    pub(crate) fn accuse(&self, right: StateHash) -> bool {
        let own = *self.own.borrow();
        let is_wrong = own.is_some_and(|own| own.contradicts(right));
        if is_wrong {
            self.accused.send_replace(Some(right));
        }
        is_wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_hash_of_the_same_moment_and_kind_is_compared() {
        let state_hashes = StateHashes::default();
        let own = StateHash { index: LogIndex(5), kind: 1, hash: 7 };
        let patience = Duration::from_secs(60);
        assert!(!state_hashes.accuse(StateHash { hash: 8, ..own }), "nothing is known yet");
        state_hashes.own.send_replace(Some(own));
        assert_eq!(state_hashes.after(LogIndex(5), patience).await, Some(own));
        assert_eq!(state_hashes.after(LogIndex(4), patience).await, None, "gone by");
        for other in [own, StateHash { index: LogIndex(4), hash: 8, ..own }, StateHash { kind: 2, hash: 8, ..own }] {
            assert!(!state_hashes.accuse(other), "{other:?}");
        }
        assert!(state_hashes.accused.borrow().is_none());
        assert!(state_hashes.accuse(StateHash { hash: 8, ..own }));
        assert!(state_hashes.accused.borrow().is_some());
    }
}
