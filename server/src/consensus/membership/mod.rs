//! Cluster membership. `bootstrap` forms a cluster, or finds out whether this node may take part in one, by the rules in
//! `handshake`. `manager` runs the leader's changes, whose steps are in `changes`, `placement` and `replacement`.
//!
//! A member *moves* when it restarts at a new address. A node is *empty* if it belongs to no cluster yet.

mod announcement;
mod bootstrap;
mod changes;
mod cluster_move;
mod forced;
mod handshake;
mod joining;
mod manager;
mod placement;
mod preconditions;
mod publication;
mod replacement;
mod request;
mod roles;

pub(crate) use announcement::{Announcement, MOVE_WITHOUT_QUORUM};
pub(crate) use bootstrap::Bootstrap;
pub(crate) use forced::{FormerCluster, former_incarnations, record_recovery_source};
pub(crate) use joining::JoinIndex;
pub(crate) use manager::{MembershipManager, MembershipTask};
pub(crate) use publication::publish_committed_membership;
pub(crate) use replacement::SelfReplacement;
pub(crate) use request::ChangeRequest;
pub use request::{ChangeError, MemberChange};
pub(crate) use roles::{ReportedMember, ReportedMembers, reported};
