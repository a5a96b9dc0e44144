//! Work on the data directory of a stopped node: starts a new cluster from a restored state, and replays
//! a log without Raft.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use d_engine_common::{guard, reached};
use d_engine_proto::{LogIndex, NodeId};

use super::election::{RESTORED_POSITION, restore_term_from_clock};
use super::snapshots::{SnapshotStore, log_contains};
use super::types::{Member, Membership, Payload, RaftMembership, StoredMembership, entry};
use crate::state_machine::{AppliedState, CommittedEntry, EntryContent, StateMachine};
use crate::storage::owner_file::SnapshotOwner;
use crate::storage::{
    FileIoGate, Identity, LogPosition, StorageEngine, StorageError, StorageOperation, StorageState, Vote, io_error,
};

/// Payload bytes read at once.
const READ_BYTES: usize = 8 << 20;

/// The initial state of a new cluster.
#[derive(Debug)]
pub struct InitialState {
    /// The ID of the new cluster.
    pub cluster_id: u64,
    /// The last entry that the state covers. The log is empty after it.
    pub position: LogPosition,
    /// The encoded membership at that entry, which the state machine stores as opaque bytes.
    pub membership: Bytes,
    /// The writes that initialize an empty log for this node.
    pub operations: Vec<StorageOperation>,
}

/// Begins a new cluster after `position`, with this node as its only voter. `member` has the node's incarnation.
/// `position` is `None` for a state that does not come from a d-engine log, which then gets a fixed position.
#[must_use]
pub fn begin_alone(node_id: NodeId, member: Member, position: Option<LogPosition>) -> InitialState {
    initial_state_of_new_cluster(fastrand::u64(1..), node_id, BTreeMap::from([(node_id, member)]), position)
}

/// As [`begin_alone`], with all of `voters`, which include this node. All voters must begin with the same state.
pub(crate) fn initial_state_of_new_cluster(
    cluster_id: u64,
    node_id: NodeId,
    voters: BTreeMap<NodeId, Member>,
    position: Option<LogPosition>,
) -> InitialState {
    let position = position.unwrap_or(RESTORED_POSITION);
    // See `election::restored` for why voters that are restored separately begin in a term from the clock.
    let needs_new_term = voters.len() > 1 && guard!("restore-term");
    let term = if needs_new_term { position.term.max(restore_term_from_clock()) } else { position.term };
    let incarnation = voters.get(&node_id).map_or(0, |member| member.incarnation);
    let identity = Identity { node_id, incarnation, cluster_id: Some(cluster_id) };
    let voters: BTreeMap<u32, Member> = voters.into_iter().map(|(id, member)| (id.get(), member)).collect();
    let membership = RaftMembership::from(voters);
    InitialState {
        cluster_id,
        position,
        membership: entry::encode_membership(&membership),
        operations: vec![
            StorageOperation::SaveIdentity(identity),
            // The node votes for itself, so that it is not bound to any other leader or candidate.
            StorageOperation::SaveVote(Vote { term, node_id, committed: false }),
            StorageOperation::PurgeTo(position),
            StorageOperation::SaveCommitted(position),
        ],
    }
}

/// As [`begin_alone`], for any state machine that has applied the entries up to `last`. Applies the new membership as
/// the next entry. The new log is empty, so members that join later can get the restored state only from a snapshot.
/// This function builds that snapshot in the directory `snapshots`. Blocks.
pub(crate) fn begin_single_node_cluster_with_snapshot(
    node_id: NodeId,
    member: Member,
    last: LogPosition,
    state_machine: &dyn StateMachine,
    snapshots: &Path,
) -> Result<InitialState, StorageError> {
    let position = LogPosition { index: LogIndex(last.index.get().saturating_add(1)), ..last };
    let machine_name = state_machine.state_machine_name().to_owned();
    let owner = SnapshotOwner { node_id, incarnation: member.incarnation, state_machine: machine_name };
    let initial_state = begin_alone(node_id, member, Some(position));
    state_machine
        .apply(&CommittedEntry { position, content: EntryContent::Membership(initial_state.membership.clone()) })?;
    state_machine.flush()?;
    owner.write(snapshots).map_err(|error| io_error("write to", snapshots, &error))?;
    SnapshotStore::open(snapshots, FileIoGate::default())?.build(state_machine)?;
    Ok(initial_state)
}

/// The last membership in the log, or else in the state, which lags behind the log after a crash. An entry that cannot
/// be decoded is skipped: the node reports it when it starts. Blocks.
pub(crate) fn latest_membership(
    engine: &dyn StorageEngine,
    applied: &AppliedState,
) -> Result<Membership, StorageError> {
    let StorageState { last, purged, .. } = engine.state()?;
    let index_after = |position: Option<LogPosition>| LogIndex(position.map_or(0, |position| position.index.get() + 1));
    let mut latest = applied.membership.as_ref().and_then(|(_, stored)| entry::decode_membership(stored).ok());
    let mut next = index_after(applied.position).max(index_after(purged));
    while next < index_after(last) {
        let records = engine.read(next, index_after(last), READ_BYTES)?;
        next = index_after(records.last().map(|record| record.position).or(last));
        for entry in records.into_iter().flat_map(entry::decode) {
            if let Payload::Membership(membership) = entry.payload {
                latest = Some(membership);
            }
        }
    }
    Ok(latest.map(|latest| Membership::from_stored(&StoredMembership::new(None, latest))).unwrap_or_default())
}

/// Why a log cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The log or the state cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// An entry is missing, or was written by a newer version.
    #[error("entry {index}: {message}")]
    Entry {
        /// The entry's index.
        index: LogIndex,
        /// A description of the problem.
        message: String,
    },
}

/// Applies every entry that the log holds beyond what the state machine has applied, committed or not.
pub(crate) fn replay(engine: &dyn StorageEngine, state_machine: &dyn StateMachine) -> Result<(), ReplayError> {
    let StorageState { last, purged, .. } = engine.state()?;
    let mut applied = state_machine.applied();
    let mut next = applied.position.map_or(LogIndex(0), |position| LogIndex(position.index.get() + 1));
    let begins_at = purged.map_or(LogIndex(0), |purged| LogIndex(purged.index.get() + 1));
    if next < begins_at {
        let message =
            format!("it is missing: the log begins at {begins_at}, and no intact snapshot covers the earlier entries");
        return Err(ReplayError::Entry { index: next, message });
    }
    let Some(last) = last else { return Ok(()) };
    while next <= last.index {
        let records = engine.read(next, LogIndex(last.index.get() + 1), READ_BYTES)?;
        if records.first().map(|record| record.position.index) != Some(next) {
            return Err(ReplayError::Entry { index: next, message: "it is missing".to_owned() });
        }
        for record in records {
            let position = record.position;
            let unreadable = |message| ReplayError::Entry { index: position.index, message };
            let entry = entry::decode(record).map_err(|error| unreadable(error.to_string()))?;
            let (store_time, content) = entry::decode_for_state_machine(&entry.payload, applied.store_time)
                .map_err(|error| unreadable(error.to_string()))?;
            applied.store_time = store_time;
            state_machine.apply(&CommittedEntry { position, content })?;
            next = LogIndex(position.index.get() + 1);
        }
    }
    Ok(())
}

/// As [`replay`], onto a snapshot that was just installed. A log that lacks the snapshot's last entry does not continue
/// the snapshot, and is not replayed: its entries are older, or belong to a history that was overwritten.
pub(crate) fn replay_onto_snapshot(
    engine: &dyn StorageEngine,
    state_machine: &dyn StateMachine,
) -> Result<(), ReplayError> {
    let purged = engine.state()?.purged.map(|purged| purged.index);
    // The state machine is at the snapshot's last entry. A log that is purged up to that entry or beyond cannot be
    // checked for it, and is left to `replay`.
    if let Some(position) = state_machine.applied().position
        && purged < Some(position.index)
        && !log_contains(engine, position)?
    {
        reached!("restore/overruled-log");
        return Ok(());
    }
    replay(engine, state_machine)
}
