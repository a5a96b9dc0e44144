//! The basic types of consensus. Within `consensus`, this module may depend only on the module `failure`.
//!
//! - `entry`: the encoding of a log entry's payload. A `CommandBatch` holds the commands of one entry, each with a
//!   length prefix of `COMMAND_OVERHEAD_BYTES`.
//! - `joint_consensus`: `change_membership`, which makes every change of the voters pass through joint consensus.
//! - `member`: the members of the cluster, as the replicated membership records them.
//! - `raft`: openraft's type configuration (`TypeConfig`), aliases of its generic types, and conversions to and from
//!   the log positions and votes of `storage`. `BatchResponses` holds the state machine's responses to the commands of
//!   one entry, and a `ProposalCallback` receives them for the proposer. `NO_NODE_ID` is an ID that no node has: a vote
//!   for it only raises the term.
//! - `runtime`: Tokio as openraft's runtime, with a clock (`RaftInstant`) that keeps running while the host is
//!   suspended.
//! - `server_state`: a channel that wakes its watchers only when the node's vote, role, leader or membership changes.

pub(crate) mod entry;
mod joint_consensus;
mod member;
mod raft;
mod runtime;
mod server_state;

pub(crate) use entry::{COMMAND_OVERHEAD_BYTES, CommandBatch};
pub(crate) use joint_consensus::change_membership;
pub use member::{Member, Membership};
pub(crate) use raft::{
    BatchResponses, Entry, LogId, NO_NODE_ID, Payload, ProposalCallback, RaftMembership, RaftVote, SnapshotMeta,
    StoredMembership, TypeConfig, WriteResult, from_storage_vote, to_log_id, to_log_position, to_storage_vote,
};
pub(crate) use runtime::RaftInstant;
pub(crate) use server_state::watch_server_state;
