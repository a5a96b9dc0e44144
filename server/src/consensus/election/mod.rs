//! Elections, the leader lease and leadership transfer. This module sends no requests itself: openraft does. The
//! modules of `consensus` are layered: this one may import only `log` and the modules that `log` imports.
//! `docs/internals/leadership.md` describes the design.
//!
//! - `backoff`: gives an election enough time to finish before the node starts the next one.
//! - `eligibility`: chooses the target of a leadership transfer. It defines `HealthProblem`, such as a full disk, which
//!   makes a node a poor leader.
//! - `failover`: decides when followers campaign, and when a leader without a quorum stops sending.
//! - `freshness`: decides whether a member's data is recent enough for the member to be ready and to serve watches.
//! - `latency`: estimates the latency of each peer and of the disk. Timeouts grow with these estimates.
//! - `leader_lag`: detects a leader that keeps applying entries later than its followers do.
//! - `leadership`: tracks and publishes the current leader, the leader lease and the store time.
//! - `liveness`: the leader's view of which members respond, and how far behind their logs are.
//! - `priorities`: leadership moves to the healthy voter with the highest configured priority, except for
//!   `MANUAL_TRANSFER_HOLD` after an operator has chosen a leader.
//! - `promise`: a voter that acknowledges the leader promises not to vote while the leader lease may be valid.
//!   `VotePromise` upholds that across a restart and over a slow link. `VotePromiseDurations` says how long each peer's
//!   promise lasts.
//! - `restored`: in a cluster restored from etcd's data, denies votes to members left over from an earlier restore.
//! - `rolled_back`: keeps a voter whose disk was rolled back from electing a leader that lacks the lost entries.
//! - `transfer`: transfers leadership to another voter.
//! - `transfer_backoff`: spaces out automatic transfers, so that leadership does not flap.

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
pub(crate) use eligibility::{HealthProblem, Ineligible, PrioritySelector, SuccessorCandidate, SuccessorRequirements};
pub(crate) use failover::Failover;
pub(crate) use latency::{LatencyTracker, TIMEOUT_GROWTH_MAX};
pub(crate) use leader_lag::{LAG_SAMPLE_INTERVAL, LeaderLag};
pub use leadership::{LeaderInfo, Role};
pub(crate) use leadership::{Leadership, LeadershipMonitor, TermTime, VotePromiseDurations, publish_if_changed};
pub(crate) use liveness::{UnresponsiveMembers, describe_lag, responsive_members};
pub(crate) use priorities::{LeaderPriorities, MANUAL_TRANSFER_HOLD};
pub(crate) use promise::VotePromise;
pub(crate) use restored::{
    RESTORED_POSITION, candidate_may_predate_restore, read_restore_time, restore_term_from_clock,
};
pub(crate) use rolled_back::DiskRollbackTracker;
pub(crate) use transfer::LeadershipTransfer;
pub use transfer::TransferError;
pub(crate) use transfer_backoff::{TransferBackoff, TransferReason};
