//! Cluster membership: bootstraps the cluster, finds out whether this node is a member, and changes the members. May
//! use `requests` and its dependencies.

mod announcement;
mod bootstrap;
mod changes;
mod cluster_move;
mod forced;
mod handshake;
mod manager;
mod placement;
mod publication;
mod replacement;
mod request;
mod view;

pub(crate) use announcement::{Announcement, MOVE_WITHOUT_QUORUM};
pub(crate) use bootstrap::Bootstrap;
pub(crate) use forced::{FormerCluster, former_incarnations, record_recovery_source};
pub(crate) use manager::{MembershipManager, MembershipTask};
pub(crate) use publication::publish_committed_membership;
pub(crate) use replacement::SelfReplacement;
pub(crate) use request::ChangeRequest;
pub use request::{ChangeError, MemberChange};
