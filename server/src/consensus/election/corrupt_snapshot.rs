//! A leader whose snapshot is corrupt transfers leadership, so that another voter sends its own.
//!
//! A snapshot shares its files with the state. If one of those is corrupt, no new snapshot can be built, and a member
//! that needs one would stay behind for as long as this node leads. The node itself keeps serving from memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::liveness::responsive_members;
use super::transfer::{Transfer, TransferError};
use crate::consensus::failure::StartError;
use crate::consensus::snapshots::Snapshots;
use crate::limits::{LEARNER_LAG_ENTRIES_MAX, SNAPSHOT_RETRY_PAUSE};

/// The pause doubles with each transfer, up to this, because the snapshots of all voters may be corrupt.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Watches over the snapshot that a leader sends.
pub(crate) struct CorruptSnapshot {
    pub(crate) transfer: Transfer,
    /// Weak, so that this task keeps no directory locked after the node has stopped.
    pub(crate) snapshots: Weak<Snapshots>,
}

/// A member that responds to this leader and needs its snapshot.
#[derive(Debug, PartialEq)]
struct Need {
    member: u32,
    /// The voters that can take over.
    successors: Vec<u32>,
}

impl Need {
    /// `lags` has how many entries each responsive member lacks. The log has the last `retained` entries.
    fn find(lags: &BTreeMap<u32, u64>, other_voters: &BTreeSet<u32>, retained: u64) -> Option<Self> {
        let member = lags.iter().find(|(_, lag)| **lag > retained).map(|(id, _)| *id)?;
        let has_caught_up = |id: &u32| lags.get(id).is_some_and(|lag| *lag <= retained.min(LEARNER_LAG_ENTRIES_MAX));
        Some(Self { member, successors: other_voters.iter().copied().filter(has_caught_up).collect() })
    }
}

impl CorruptSnapshot {
    /// Runs until `failure` reports the node's failure, or its regular end.
    pub(crate) async fn run(self, mut failure: watch::Receiver<Option<StartError>>) {
        let (mut pause, mut logged) = (SNAPSHOT_RETRY_PAUSE, None);
        while tokio::time::timeout(pause, failure.wait_for(Option::is_some)).await.is_err() {
            if !self.snapshots.upgrade().is_some_and(|snapshots| snapshots.is_current_damaged()) {
                (pause, logged) = (SNAPSHOT_RETRY_PAUSE, None);
                continue;
            }
            let Some(Need { member, successors }) = self.need() else { continue };
            // With a fixed order, two corrupt voters would pass leadership between them and never to a healthy one. The
            // successor applies leader priorities itself.
            if let Some(successor) = fastrand::choice(successors) {
                tracing::warn!(
                    member,
                    "a member needs a snapshot, and this node's snapshot is corrupt; transferring leadership. Check \
                     this node's disk; if the node raises the alarm `corruption`, replace it once that member has \
                     caught up"
                );
                // If it fails, the next round tries again.
                if let Ok(_) | Err(TransferError::NotTaken { .. }) = self.transfer.run(Some(successor)).await {
                    pause = PAUSE_MAX.min(2 * pause);
                }
            } else if logged.replace(member) != Some(member) {
                tracing::error!(
                    member,
                    "a member needs a snapshot, this node's snapshot is corrupt, and no other voter can take over. \
                     Start the voters that are down. If there are none, keep this node running, export the keys with \
                     `d-engine kv export`, and import them into a new cluster"
                );
            }
        }
    }

    /// `None` unless this node leads.
    fn need(&self) -> Option<Need> {
        let metrics = self.transfer.raft.metrics();
        let metrics = metrics.borrow_watched();
        let retained = metrics.last_log_index?.saturating_sub(metrics.purged.as_ref()?.index());
        let lags = responsive_members(&metrics, self.transfer.timings.liveness_timeout())?;
        let mut other_voters = metrics.membership_config.membership().get_joint_config().last()?.clone();
        other_voters.remove(&metrics.id);
        Need::find(&lags, &other_voters, retained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_that_can_catch_up_from_the_log_takes_over() {
        let find = |lags: &[(u32, u64)]| Need::find(&lags.iter().copied().collect(), &[2, 3].into(), 10);
        assert_eq!(find(&[(1, 0), (2, 0), (3, 10)]), None);
        assert_eq!(find(&[(1, 0), (2, 10), (3, 11)]), Some(Need { member: 3, successors: vec![2] }));
        assert_eq!(find(&[(1, 0), (3, 11), (4, 0)]), Some(Need { member: 3, successors: vec![] }));
        assert_eq!(find(&[(1, 0), (2, 0), (3, 0), (4, 11)]), Some(Need { member: 4, successors: vec![2, 3] }));
    }
}
