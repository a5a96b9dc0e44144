//! The Raft layer, behind the handle [`Consensus`]: proposes batches of opaque commands, confirms reads, and publishes
//! leadership.
//!
//! This is the only module that uses openraft. It knows nothing of keys and values: commands are bytes for a
//! [`StateMachine`](crate::state_machine::StateMachine), and log entries are bytes for a
//! [`StorageEngine`](crate::storage::StorageEngine).
//!
//! ```text
//!  propose ──► proposer ──► openraft ──► log ──────► StorageEngine     (group commit, one fsync)
//!              (batches)       │  ▲       └► network ──► peers ──► their log
//!                              │  └──────────────────────┘ acknowledgements
//!                              └► applier ──► StateMachine ──► answers straight to the callers
//!                                                  └► snapshots ──► peers that need entries the log no longer has
//! ```
//!
//! The modules are layered, and each uses only those above it in this list:
//!
//! ```text
//! failure                fatal errors of a node
//! types                  entries and members, as Raft sees them
//! snapshots              snapshots of the state machine, on disk
//! log                    the Raft log: writing, applying and purging entries
//! cluster                what this node knows about the other members
//! election               elections, the leader lease and leadership transfer
//! peers                  connections and outgoing requests to the other members
//! supervisor             watches the health of this node and its peers, and moves leadership
//! requests               proposals, ReadIndex and forwarding to the leader
//! membership             bootstrap and membership changes
//! handle                 `Consensus`, the interface to the rest of the server
//! peer_service  start    the gRPC service for the peers, and startup
//! offline                work on the data directory of a stopped node
//! ```
//!
//! These terms are used throughout, and defined once:
//!
//! ```text
//! vote                            types::raft        incarnation, process, clone     peers::identity
//! promise, extension              election::promise  confined                        peers::confinement
//! leader timeout, silent leader   election::failover move, empty node                membership
//! slow link                       cluster::latency   successor                       membership::replacement
//! ```

mod cluster;
mod election;
mod failure;
mod handle;
// The entry points of a benchmark that counts CPU instructions.
#[doc(hidden)]
pub mod instruction_guard;
mod log;
mod membership;
mod offline;
mod peer_service;
mod peers;
mod requests;
mod snapshots;
mod start;
mod supervisor;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use crate::feature_level::FeatureLevel;
pub use election::{LeaderInfo, Role, TransferError};
pub(crate) use election::{RESTORED_POSITION, TermTime, publish_if_changed, restore_term_from_clock};
#[doc(hidden)]
pub use failure::FatalError;
pub use failure::{MembershipRefused, StartError};
pub(crate) use failure::{StopReason, StopRecord};
pub use handle::{Consensus, RaftProgress};
pub use log::SnapshotError;
pub(crate) use log::SnapshotPolicy;
pub use membership::{ChangeError, MemberChange};
pub(crate) use membership::{FormerCluster, ReportedMember, ReportedMembers, record_recovery_source};
#[doc(hidden)]
pub use offline::{InitialState, ReplayError, begin_alone};
pub(crate) use offline::{
    begin_single_node_cluster_with_snapshot, initial_state_of_new_cluster, latest_membership, replay,
    replay_onto_snapshot,
};
pub(crate) use peer_service::Server as PeerServer;
pub(crate) use peers::{AddressBook, DiscoveryClient, FeatureLevelError, ForwardError, StateHash};
#[doc(hidden)]
pub use requests::ReadIndexError;
pub(crate) use requests::{
    Answer, CompletionQueue, EntryRequirements, ForwardHandler, OperationTag, PendingProposal, ProposalFlow,
    ProposalLoad, ProposeError,
};
pub(crate) use snapshots::{has_interrupted_snapshot_installation, newest_intact_snapshot};
pub(crate) use start::ConsensusConfig;
pub use types::{Member, Membership};
