//! The basic types of consensus: log entries, members, and openraft's type configuration. Within `consensus`, this
//! module may use only `failure`.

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
    Answers, Entry, LogId, NO_NODE, Payload, ProposalCallback, RaftMembership, RaftVote, SnapshotMeta,
    StoredMembership, Types, WriteResult, from_position, from_storage_vote, to_position, to_storage_vote,
};
pub(crate) use runtime::RaftInstant;
pub(crate) use server_state::server_state;
