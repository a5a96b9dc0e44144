//! Leases: the [`requests`] and keep-alive [`streams`] of clients, renewals in the leader's memory ([`keeper`]) or
//! through the log ([`renewals`]), a new leader's [`grace`] period, the [`holders`] of locks, the [`denials`] on a
//! stream, and the [`expiry`] of leases and sessions.
//!
//! - `keeper` defines the `Lessor`: the leader's table of renewals, as in etcd.
//! - In its *grace* period, a new leader expires no lease that is being kept alive, so that clients can reconnect.
//! - A *holder* is a client whose renewals also check that it still has its lock.
//! - A *denial* is a renewal that fails for lack of permission.

mod denials;
pub(super) mod expiry;
mod grace;
pub(super) mod holders;
pub(super) mod keeper;
pub(super) mod renewals;
mod requests;
pub(super) mod streams;
