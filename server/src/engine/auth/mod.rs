//! Authentication and authorization: who sends a request ([`caller`], with a password's token from [`login`] or a
//! [`jwt`]), what that caller may do ([`rights`], [`session_owner`]), how a member that is behind comes to the leader's
//! decision ([`staleness`]), and the [`audit`] log of what the caller did.

pub(super) mod audit;
pub(super) mod caller;
pub(super) mod jwt;
pub(super) mod login;
mod rights;
mod session_owner;
mod staleness;
