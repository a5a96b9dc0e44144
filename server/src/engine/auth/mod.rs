//! Authentication and authorization.

pub(super) mod audit;
mod authorization;
pub(super) mod caller;
pub(super) mod jwt;
pub(super) mod login;
mod session_owner;
mod staleness;
