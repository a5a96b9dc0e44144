//! Leases: the [`requests`] of clients, renewals in the leader's memory ([`keeper`]) or through the log ([`renewals`]),
//! the [`holders`] of locks, the [`denials`] on a keep-alive stream, and the [`expiry`] of leases and sessions.

pub(super) mod denials;
pub(super) mod expiry;
pub(super) mod holders;
pub(super) mod keeper;
pub(super) mod renewals;
mod requests;
