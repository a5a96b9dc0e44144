//! Entries and members, as Raft sees them, and openraft's types as configured here. May use `failure`.

pub(crate) mod entry;
mod joint_consensus;
mod member;
mod raft;
mod runtime;
mod server_state;

pub(crate) use entry::{Batch, COMMAND_OVERHEAD_BYTES};
pub(crate) use joint_consensus::change_membership;
pub use member::{Member, Membership};
pub(crate) use raft::{
    Answers, Callback, Entry, LogId, NO_NODE, Payload, RaftMembership, RaftVote, SnapshotMeta, StoredMembership, Types,
    WriteResult, from_position, from_vote, to_position, to_vote,
};
pub(crate) use runtime::RaftInstant;
pub(crate) use server_state::server_state;
