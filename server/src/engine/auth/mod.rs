//! Authentication and authorization.
//!
//! - [`caller`]: identifies the sender of a request, by a token or a client certificate.
//! - [`login`]: verifies a user's password, and returns a token for later requests.
//! - [`jwt`]: verifies tokens that an identity provider has signed.
//! - [`authorization`]: checks the caller's permissions.
//! - [`session_owner`]: restricts a client session, which deduplicates retries, to the caller that opened it.
//! - [`staleness`]: makes a lagging member, whose users and roles may be stale, decide as the leader would.
//! - [`audit`]: writes the audit log.

pub(super) mod audit;
mod authorization;
pub(super) mod caller;
pub(super) mod jwt;
pub(super) mod login;
mod session_owner;
mod staleness;
