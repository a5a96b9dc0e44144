//! Cluster membership: bootstraps the cluster, finds out whether this node is a member, and changes the members. A
//! member *moves* when it restarts at a new address.
//!
//! ```text
//! bootstrap     forms a new cluster, or finds out whether this node may take part in an existing one
//! handshake     decides what `bootstrap` does after each round of hello responses
//! announcement  verifies a node's claim that it has moved, or its request to join; `MOVE_WITHOUT_QUORUM` is the
//!               advice to the operator when too few voters can confirm a move
//! request       the changes that can be requested, and their errors
//! manager       the task that runs changes (`MembershipTask`), and its handle (`MembershipManager`)
//! changes       the leader's steps to add, promote, demote, move or remove a member
//! placement     adds a member, or changes its address, before a node runs there, as etcd's `MemberAdd` does
//! cluster_move  records all new addresses in one log entry, after the whole cluster has moved
//! replacement   lets a node that has lost its data replace the member with its node ID (`SelfReplacement`)
//! forced        after `--force-new-cluster`, lets the old cluster's members recognize the recovered node, and stop
//! preconditions the conditions under which a leader may make a change
//! publication   publishes the committed membership to the rest of the server
//! ```
//!
//! Within `consensus`, this module may depend only on the module `requests` and on the dependencies of `requests`.

mod announcement;
mod bootstrap;
mod changes;
mod cluster_move;
mod forced;
mod handshake;
mod manager;
mod placement;
mod preconditions;
mod publication;
mod replacement;
mod request;

pub(crate) use announcement::{Announcement, MOVE_WITHOUT_QUORUM};
pub(crate) use bootstrap::Bootstrap;
pub(crate) use forced::{FormerCluster, former_incarnations, record_recovery_source};
pub(crate) use manager::{MembershipManager, MembershipTask};
pub(crate) use publication::publish_committed_membership;
pub(crate) use replacement::SelfReplacement;
pub(crate) use request::ChangeRequest;
pub use request::{ChangeError, MemberChange};
