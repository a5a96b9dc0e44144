//! The Raft layer, behind a facade: proposes batches of opaque commands, confirms reads, and publishes leadership.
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
//! election               elections, the leader lease and leadership transfer
//! peers                  connections and outgoing requests to the other members
//! requests               proposals, ReadIndex and forwarding to the leader
//! membership             bootstrap and membership changes
//! handle                 the facade
//! disk_space             more of the facade: reclaiming disk space
//! state_check            more of the facade: the consistency check of an application's state machine
//! joining                more of the facade: whether a new member has the cluster's data
//! roles                  more of the facade: which members are reported as voters
//! cluster_time           more of the facade: the median of the voters' wall clocks
//! inspection             more of the facade, only in the simulation: the state that its invariants check
//! peer_service  start    the gRPC service for the peers, and startup
//! offline                work on the data directory of a stopped node
//! ```

mod cluster_time;
mod disk_space;
mod election;
mod failure;
mod handle;
#[cfg(simulation)]
mod inspection;
#[doc(hidden)]
pub mod instruction_guard;
mod joining;
mod log;
mod membership;
mod offline;
mod peer_service;
mod peers;
mod requests;
mod roles;
mod snapshots;
mod start;
mod state_check;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use crate::feature_level::FeatureLevel;
#[doc(hidden)]
pub use election::Stamp;
pub(crate) use election::publish_new;
pub use election::{LeaderInfo, Role, TransferError};
pub(crate) use election::{RESTORED_POSITION, term_of_restore};
#[doc(hidden)]
pub use failure::Poison;
pub use failure::{MembershipRefused, StartError};
pub(crate) use failure::{StopReason, StopRecord};
pub(crate) use handle::Unsupported;
pub use handle::{Consensus, RaftProgress};
pub use log::SnapshotError;
#[doc(hidden)]
pub use log::SnapshotPolicy;
pub use membership::{ChangeError, MemberChange};
pub(crate) use membership::{FormerCluster, remember_survivor};
#[doc(hidden)]
pub use offline::{Beginning, ReplayError, begin_alone, replay};
pub(crate) use offline::{begin_cluster, begin_with_snapshot, latest_membership, replay_onto_snapshot};
#[doc(hidden)]
pub use peer_service::Server as PeerServer;
pub(crate) use peers::{AddressBook, DiscoveryClient};
#[doc(hidden)]
pub use peers::{ForwardError, StateHash};
#[doc(hidden)]
pub use requests::{Answer, ForwardHandler, Gathering, ProposeError, ReadIndexError, Ticket};
pub(crate) use requests::{EntryNeeds, Flow, Load, Proposed};
pub(crate) use roles::{ReportedMember, ReportedMembers};
pub(crate) use snapshots::{newest_intact, was_restored};
#[doc(hidden)]
pub use start::ConsensusConfig;
pub(crate) use start::ExtraConfig;
pub use types::{Member, Membership};

#[doc(hidden)]
pub use crate::config::consensus::{Persistence, Timings};
