//! Leases: the [`requests`] and keep-alive [`streams`] of clients, renewals in the leader's memory ([`keeper`]) or
//! through the log ([`renewals`]), a new leader's [`grace`] period, the [`holders`] of locks, the [`denials`] on a
//! stream, and the [`expiry`] of leases and sessions.

mod denials;
pub(super) mod expiry;
mod grace;
pub(super) mod holders;
pub(super) mod keeper;
pub(super) mod renewals;
mod requests;
pub(super) mod streams;
