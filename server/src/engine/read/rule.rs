//! The visibility rule for reads, which is the same for every API: a read must not show keys whose lease has expired, a
//! revision older than the client's `min_revision`, or the empty store of a node that has applied nothing.
//!
//! The rule applies once a read has passed its barrier. This file only decides the next action, and each API does its
//! own waiting.

use d_engine_proto::{Revision, v1};

use crate::engine::lease::expiry::is_due;
use crate::state_machine::StoreTime;
use crate::state_machine::kv::Store;

/// The store time of a read: it must not show anything that had expired by then. `None` for an eventual read, which
/// does not promise that.
pub(in crate::engine) type ReadTime = Option<StoreTime>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum ReadAction {
    /// Serve the read from the store that was checked.
    Serve,
    /// Check the store again once the blocker is gone.
    Wait(ReadBlocker),
    /// Serve the read from the MVCC history, because it asks for a revision other than the current one.
    ReadVersions,
    /// This node has not received the cluster's data yet: its store is empty because it has applied nothing.
    NotJoined,
}

/// The reason why a store cannot serve a read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum ReadBlocker {
    /// The store has not reached this revision, the oldest that the read accepts.
    Revision(Revision),
    /// The store still holds leases or sessions whose deadline has passed at this time, until their expiry is applied.
    Expiry(StoreTime),
}

/// The next action for a read that has passed its barrier. `store` must be the snapshot that is read: a later snapshot
/// may hold another lease or session that is overdue.
#[inline(always)] // Every read passes here, and some options are known when this is compiled.
pub(in crate::engine) fn next_read_action(store: &Store, options: v1::ReadOptions, read_time: ReadTime) -> ReadAction {
    let minimum = Revision(options.min_revision);
    if store.revision() < minimum {
        return ReadAction::Wait(ReadBlocker::Revision(minimum));
    }
    // A `revision` of 0 requests the current revision.
    if options.revision != 0 && Revision(options.revision) != store.revision() {
        return ReadAction::ReadVersions;
    }
    match read_time {
        Some(now) if is_due(store.due(), now) => ReadAction::Wait(ReadBlocker::Expiry(now)),
        None if has_applied_nothing(store) => ReadAction::NotJoined,
        _ => ReadAction::Serve,
    }
}

pub(in crate::engine) fn has_applied_nothing(store: &Store) -> bool {
    store.state().position.is_none()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use d_engine_proto::v1::command::Command;
    use d_engine_proto::{LogIndex, Term};
    use prost::Message;

    use super::*;
    use crate::state_machine::kv::KvStateMachine;
    use crate::state_machine::{CommittedEntry, EntryContent, StateMachine};
    use crate::storage::LogPosition;

    #[test]
    fn read_is_not_served_from_stale_expired_or_empty_state() {
        let directory = tempfile::tempdir().unwrap();
        let kv = KvStateMachine::open(directory.path()).unwrap();
        let at = |milliseconds| StoreTime(Duration::from_millis(milliseconds));
        // A `min_revision` or `revision` of 0 means that the option is not set.
        let next = |min_revision, revision, read_time| {
            let options = v1::ReadOptions { min_revision, revision, ..v1::ReadOptions::default() };
            next_read_action(&kv.current(), options, read_time)
        };
        assert_eq!(next(0, 0, None), ReadAction::NotJoined);

        let put = v1::PutRequest { key: "k".into(), ttl_ms: 1000, ..v1::PutRequest::default() };
        let commands = vec![v1::Command::from(Command::Put(put)).encode_to_vec().into()];
        let content = EntryContent::Commands { store_time: at(0), commands };
        let position = LogPosition { term: Term(1), index: LogIndex(2) };
        kv.apply(&CommittedEntry { position, content }).unwrap();
        assert_eq!(next(0, 0, None), ReadAction::Serve);
        assert_eq!(next(1, 1, Some(at(999))), ReadAction::Serve);
        assert_eq!(next(0, 0, Some(at(1000))), ReadAction::Wait(ReadBlocker::Expiry(at(1000))));
        assert_eq!(next(2, 1, Some(at(1000))), ReadAction::Wait(ReadBlocker::Revision(Revision(2))));
        assert_eq!(next(0, 2, Some(at(1000))), ReadAction::ReadVersions);
    }
}
