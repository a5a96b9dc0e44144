//! Who leads, for how long that may be believed, and who may vote and campaign. Asks no peer itself: openraft does. May
//! use `log` and what that uses.

mod backoff;
mod corrupt_snapshot;
mod extended_promise;
mod freshness;
mod latency;
mod leader_lag;
mod leadership;
mod liveness;
mod preference;
mod priorities;
mod restored;
mod set_back;
mod succession;
mod transfer;
mod vote_withholding;

pub(crate) use backoff::{ElectionBackoff, VOTE_TIMEOUT};
pub(crate) use corrupt_snapshot::CorruptSnapshot;
pub(crate) use extended_promise::ExtendedPromise;
pub(crate) use latency::Latency;
pub(crate) use leader_lag::{LAG_ROUND, LeaderLag};
pub use leadership::{LeaderInfo, Role, Stamp};
pub(crate) use leadership::{Leadership, Monitor, Promises, publish_new};
pub(crate) use liveness::{UnresponsiveMembers, lag, responsive_members};
pub(crate) use preference::{Candidate, Ineligible, Preference, Requirements, STALLED_DISK};
pub(crate) use priorities::{MANUAL_TRANSFER_HOLD, Priorities, Ranking};
pub(crate) use restored::{RESTORED_POSITION, may_predate_restore, read_restore_time, term_of_restore};
pub(crate) use set_back::SetBack;
pub(crate) use succession::Succession;
pub(crate) use transfer::Transfer;
pub use transfer::TransferError;
pub(crate) use vote_withholding::VoteWithholding;
