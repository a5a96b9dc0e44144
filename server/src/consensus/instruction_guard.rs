//! Entry points for the benchmark in `bench` that detects regressions by counting CPU instructions. They carry a
//! batch of commands from a leader to a follower's state machine through the same functions that `proposer`, `network`,
//! `peer_service` and `applier` call, and must do nothing else. Not part of the API.

use bytes::Bytes;
use d_engine_proto::{LogIndex, NodeId, Term, v1};
use openraft::raft::AppendEntriesRequest;

use super::peers::wire::{append_from_wire, append_to_wire};
use super::types::{CommandBatch, Entry, Payload, entry, from_storage_vote, to_log_id, to_log_position};
use crate::state_machine::{CommittedEntry, StoreTime};
use crate::storage::{LogPosition, Vote};

/// The append request that the leader of term 1 sends for an entry with these commands.
#[must_use]
pub fn append(index: LogIndex, commands: &[Bytes]) -> v1::AppendRequest {
    let batch = CommandBatch::encode(StoreTime::default(), commands.iter());
    let position = LogPosition { term: Term(1), index };
    let entry = Entry { log_id: to_log_id(position), payload: Payload::Normal(batch) };
    let request = AppendEntriesRequest {
        vote: from_storage_vote(Vote { term: position.term, node_id: NodeId(1), committed: true }),
        prev_log_id: None,
        entries: [entry].into_iter().collect(),
        leader_commit: None,
    };
    append_to_wire(None, request)
}

/// The entries of the request, as a follower gives them to its state machine. `None`: the request is malformed.
#[must_use]
pub fn committed(request: v1::AppendRequest) -> Option<Vec<CommittedEntry>> {
    let entries = append_from_wire(request).ok()?.entries;
    let committed = entries.into_iter().map(|entry| {
        let (_store_time, content) = entry::decode_for_state_machine(&entry.payload, StoreTime::default()).ok()?;
        Some(CommittedEntry { position: to_log_position(&entry.log_id), content })
    });
    committed.collect()
}
