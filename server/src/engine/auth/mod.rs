//! Authentication and authorization: who sends a request ([`caller`], with a password's token from [`login`] or a
//! [`jwt`]), the caller's permissions ([`authorization`], [`session_owner`]), how a lagging member reaches the same
//! decision as the leader ([`staleness`]), and the [`audit`] log.

pub(super) mod audit;
mod authorization;
pub(super) mod caller;
pub(super) mod jwt;
pub(super) mod login;
mod session_owner;
mod staleness;
