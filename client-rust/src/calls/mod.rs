//! Calls: a call makes as many attempts to send one request as it takes, within one deadline.
//!
//! ```text
//!   Client::call ──▶ fast path: one attempt that can begin at once ──▶ reply
//!                      │ anything else, or a failed attempt
//!                      ▼
//!                    call: in-flight limit ─▶ sequence number ─▶ route ─▶ attempt ─▶ retry? ─▶ backoff ─┐
//!                                               ▲                                                       │
//!                                               └───────────────────────────────────────────────────────┘
//! ```
//!
//! Calls are independent of the request's meaning. Nothing here outlives a call except the state that all calls of a
//! client share (`shared`). That includes the client's leases and locks, because closing the client releases them.
//!
//! Every wait on a `Notify` creates its future before it checks the condition, so that no notification is missed.

mod attempt;
mod call;
mod choose;
mod claims;
mod closing;
mod control;
mod deadline;
mod fast_path;
mod held_work;
mod hold;
mod holder_key;
mod in_flight;
mod late;
mod log;
mod observed;
mod obsolete;
mod outage;
mod refresh;
mod renewals;
mod restore;
mod retry;
mod retry_loop;
mod running_work;
mod scope;
mod session;
mod settings;
mod shared;
mod turns;

pub(crate) use call::CallPolicy;
pub(crate) use choose::NoRoute;
pub(crate) use claims::{CLEANUP_TIMEOUT, ClaimId, Claims, JOINING_MAX};
pub(crate) use closing::CloseDeadlines;
pub(crate) use deadline::{Deadline, WaitError};
pub(crate) use held_work::{cooperative, while_held};
pub(crate) use hold::{CHECK_INTERVAL, Hold, HoldUse};
pub(crate) use holder_key::{HolderKey, KeyState};
pub(crate) use in_flight::CountedRead;
pub(crate) use outage::Dependent;
pub(crate) use renewals::Renewed;
pub(crate) use restore::Generation;
pub use running_work::WorkGuard;
pub(crate) use scope::Scope;
pub(crate) use settings::{Settings, bounded};
pub(crate) use shared::Shared;
pub(crate) use turns::Turn;
