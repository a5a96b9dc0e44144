//! Elections, the leader lease and leadership transfer. This module sends no requests itself: openraft does.
//! `docs/internals/leadership.md` describes the design.

mod backoff;
mod failover;
mod freshness;
mod leadership;
mod manual_transfer;
mod promise;
mod restored;
mod rolled_back;
mod store_clock;
mod transfer;

pub(crate) use backoff::VOTE_TIMEOUT;
pub(crate) use failover::Failover;
pub use leadership::{LeaderInfo, Role};
pub(crate) use leadership::{Leadership, LeadershipMonitor, publish_if_changed};
pub(crate) use manual_transfer::MANUAL_TRANSFER_HOLD;
pub(crate) use promise::{VotePromise, VotePromiseDurations};
pub(crate) use restored::{
    RESTORED_POSITION, candidate_may_predate_restore, read_restore_time, restore_term_from_clock,
};
pub(crate) use rolled_back::DiskRollbackTracker;
pub(crate) use store_clock::TermTime;
pub(crate) use transfer::LeadershipTransfer;
pub use transfer::TransferError;
