//! openraft's types as configured here, and the encoding of entries and members.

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
