//! Who belongs to the cluster: forms it, finds out whether this node is a member, and changes the members. May use
//! `requests` and what that uses.

mod bootstrap;
mod handshake;
mod manager;
mod placement;
mod publication;

pub(crate) use bootstrap::Bootstrap;
pub use manager::{ChangeError, MemberChange};
pub(crate) use manager::{Introduction, Job, MembershipManager, MembershipTask};
pub(crate) use publication::publish;
