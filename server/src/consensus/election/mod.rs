//! Elections, the leader lease and leadership transfer. This module sends no requests itself: openraft does.
//! `docs/internals/leadership.md` describes the design.

mod backoff;
mod eligibility;
mod failover;
mod freshness;
mod leader_lag;
mod leadership;
mod liveness;
mod manual_transfer;
mod promise;
mod restored;
mod rolled_back;
mod transfer;
mod transfer_backoff;

pub(crate) use backoff::VOTE_TIMEOUT;
pub(crate) use eligibility::{Ineligible, PrioritySelector, SuccessorCandidate, SuccessorRequirements};
pub(crate) use failover::Failover;
pub(crate) use leader_lag::{LAG_SAMPLE_INTERVAL, LeaderLag};
pub use leadership::{LeaderInfo, Role};
pub(crate) use leadership::{Leadership, LeadershipMonitor, TermTime, VotePromiseDurations, publish_if_changed};
pub(crate) use liveness::UnresponsiveMembers;
pub(crate) use manual_transfer::MANUAL_TRANSFER_HOLD;
pub(crate) use promise::VotePromise;
pub(crate) use restored::{
    RESTORED_POSITION, candidate_may_predate_restore, read_restore_time, restore_term_from_clock,
};
pub(crate) use rolled_back::DiskRollbackTracker;
pub(crate) use transfer::LeadershipTransfer;
pub use transfer::TransferError;
pub(crate) use transfer_backoff::{TransferBackoff, TransferReason};
