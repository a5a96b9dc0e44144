//! Who leads, for how long that may be believed, and who may vote and campaign. Asks no peer itself: openraft does. May
//! use `log` and what that uses. `docs/internals/leadership.md` describes the design.

mod backoff;
mod eligibility;
mod failover;
mod freshness;
mod latency;
mod leader_lag;
mod leadership;
mod liveness;
mod priorities;
mod promise;
mod restored;
mod set_back;
mod transfer;
mod transfer_backoff;

pub(crate) use backoff::VOTE_TIMEOUT;
pub(crate) use eligibility::{Candidate, Ineligible, Obstacle, Preference, Requirements};
pub(crate) use failover::Failover;
pub(crate) use latency::{GROWTH_MAX, Latency};
pub(crate) use leader_lag::{LAG_ROUND, LeaderLag};
pub use leadership::{LeaderInfo, Role, Stamp};
pub(crate) use leadership::{Leadership, Monitor, Promises, publish_new};
pub(crate) use liveness::{UnresponsiveMembers, lag, responsive_members};
pub(crate) use priorities::{MANUAL_TRANSFER_HOLD, Priorities};
pub(crate) use promise::Promise;
pub(crate) use restored::{RESTORED_POSITION, may_predate_restore, read_restore_time, term_of_restore};
pub(crate) use set_back::SetBack;
pub(crate) use transfer::Transfer;
pub use transfer::TransferError;
pub(crate) use transfer_backoff::{Reason, TransferBackoff};
