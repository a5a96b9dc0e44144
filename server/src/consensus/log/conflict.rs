//! Detects a leader whose log conflicts with what is committed here.
//!
//! Committed entries never change, so openraft assumes that it already has every entry that a leader sends up to the
//! commit index. But a leader can lack committed entries, if it was elected by nodes that lost them to a disk rollback,
//! or to a power failure under `MemFirst`. Below, each entry is (term,index):
//!
//! ```text
//! committed here      (3,12) (3,13) (3,14)
//! the leader's log    (3,12) (5,13) (5,14) (5,15)
//! without this check  (5,13) and (5,14) are skipped, and (5,15) is applied to a state that no other member has
//! ```
//!
//! A node that detects a conflict stops. It must stay stopped even if a supervisor restarts it, because it may not
//! detect the conflict again: once the leader has purged (5,14), it sends a snapshot instead. The snapshot shows no
//! conflict, and would replace the only copy of the lost entries.

use std::cmp::Ordering;

use crate::storage::{LogPosition, StorageError};

/// Whether `entry` cannot be in the same log as `committed`.
pub(crate) fn conflicts(committed: LogPosition, entry: LogPosition) -> bool {
    match entry.index.cmp(&committed.index) {
        Ordering::Equal => entry.term != committed.term,
        // Terms never decrease along a log.
        Ordering::Less => entry.term > committed.term,
        Ordering::Greater => entry.term < committed.term,
    }
}

pub(crate) fn find_conflicting_entry(
    committed: LogPosition,
    mut leader_entries: impl Iterator<Item = LogPosition>,
) -> Option<StorageError> {
    let leaders = leader_entries.find(|entry| conflicts(committed, *entry))?;
    Some(StorageError::LostByOthers { committed, leaders })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_conflicts_if_term_is_inconsistent_with_committed_entry() {
        let at = |term: u64, index: u64| LogPosition { term: term.into(), index: index.into() };
        for entry in [at(1, 2), at(3, 13), at(3, 14), at(3, 15), at(5, 15)] {
            assert!(!conflicts(at(3, 14), entry), "{entry:?}");
        }
        for entry in [at(5, 13), at(2, 14), at(5, 14), at(2, 15)] {
            assert!(conflicts(at(3, 14), entry), "{entry:?}");
        }
    }
}
