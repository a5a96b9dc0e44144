//! Calls: a call makes as many attempts at one request as it takes, within one deadline.
//!
//! ```text
//!   Client::call ──▶ fast path: one attempt that can begin at once ──▶ reply
//!                      │ anything else, or a failed attempt
//!                      ▼
//!                    call: in-flight limit ─▶ number under the session ─▶ route ─▶ attempt ─▶ judge ─▶ pause ─┐
//!                                               ▲                                                             │
//!                                               └─────────────────────────────────────────────────────────────┘
//! ```
//!
//! `retry` decides whether another attempt may follow; `session` numbers a write so that it is applied only once. Calls
//! know nothing of what a request means. Nothing here outlives a call except the state that all calls of a client share
//! (`shared`). That includes what the client holds (`hold`, `holder_key`, `claims`), because `closing` it releases that.
//! `control` renews it and learns of changes in the cluster; `refresh` asks for them when that is not enough.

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
mod outage;
mod refresh;
mod renewals;
mod restore;
mod retry;
mod running_work;
mod scope;
mod session;
mod settings;
mod shared;
mod spare_leases;

pub(crate) use call::CallPolicy;
pub(crate) use choose::NoRoute;
pub(crate) use claims::{CLEANUP_TIMEOUT, ClaimId, Claims};
pub(crate) use closing::CloseBy;
pub(crate) use deadline::{Deadline, WaitError};
pub(crate) use held_work::{cooperative, while_held};
pub(crate) use hold::{CHECK_INTERVAL, Hold, HoldUse};
pub(crate) use holder_key::{HolderKey, KeyState};
pub(crate) use outage::Dependent;
pub(crate) use renewals::Renewed;
pub(crate) use restore::Generation;
pub use running_work::WorkGuard;
pub(crate) use scope::Scope;
pub(crate) use settings::{Settings, bounded};
pub(crate) use shared::Shared;
pub(crate) use spare_leases::Granted;
