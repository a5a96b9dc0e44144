//! Elections, the leader lease and leadership transfer. This module sends no requests itself: openraft does. Within
//! `consensus`, this module may use `log` and the modules that `log` uses. `docs/internals/leadership.md` describes the
//! design.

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
mod rolled_back;
mod transfer;
mod transfer_backoff;

pub(crate) use backoff::VOTE_TIMEOUT;
pub(crate) use eligibility::{Ineligible, Obstacle, PrioritySelector, SuccessorCandidate, SuccessorRequirements};
pub(crate) use failover::Failover;
pub(crate) use latency::{Latency, TIMEOUT_GROWTH_MAX};
pub(crate) use leader_lag::{LAG_SAMPLE_INTERVAL, LeaderLag};
pub use leadership::{LeaderInfo, Role, Stamp};
pub(crate) use leadership::{Leadership, LeadershipMonitor, PromiseDurations, publish_if_changed};
pub(crate) use liveness::{UnresponsiveMembers, describe_lag, responsive_members};
pub(crate) use priorities::{MANUAL_TRANSFER_HOLD, Priorities};
pub(crate) use promise::VotePromise;
pub(crate) use restored::{RESTORED_POSITION, may_predate_restore, read_restore_time, restore_term_from_clock};
pub(crate) use rolled_back::RollbackTracker;
pub(crate) use transfer::LeadershipTransfer;
pub use transfer::TransferError;
pub(crate) use transfer_backoff::{TransferBackoff, TransferReason};
