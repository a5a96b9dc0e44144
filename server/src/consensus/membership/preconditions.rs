//! The conditions under which a leader may change the membership.

use std::collections::BTreeSet;

use d_engine_common::quorum::Quorum;
use d_engine_common::{guard, reached};
use d_engine_proto::NodeId;

use super::request::ChangeError;
use crate::consensus::cluster::ClusterView;
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

/// Fails unless a quorum of `voters` is live, or the change is forced.
pub(super) fn check_quorum(view: &ClusterView, voters: &BTreeSet<u32>, force: bool) -> Result<(), ChangeError> {
    let live = voters.iter().filter(|id| view.is_live(**id)).count();
    let needed = Quorum::of(voters.len()).size();
    if live >= needed || force {
        return Ok(());
    }
    reached!("membership/quorum-at-risk");
    Err(ChangeError::QuorumAtRisk { voters: voters.len(), live, needed })
}

pub(super) fn check_no_change_in_progress(view: &ClusterView, has_unrecorded_move: bool) -> Result<(), ChangeError> {
    let is_complete = !view.is_membership_changing() && may_change_voters(has_unrecorded_move);
    if is_complete { Ok(()) } else { Err(ChangeError::InProgress) }
}

/// A leader that has moved must not change the voters until its new address is committed. Otherwise, if a clone runs at
/// the recorded address, the new voters could commit entries with this process, and also elect the clone.
pub(super) fn may_change_voters(has_unrecorded_move: bool) -> bool {
    guard!("own-address", !has_unrecorded_move)
}

pub(super) fn check_caught_up(view: &ClusterView, id: u32) -> Result<(), ChangeError> {
    match view.lags.get(&id).copied() {
        Some(behind) if behind <= LEARNER_LAG_ENTRIES_MAX => Ok(()),
        behind => Err(ChangeError::NotCaughtUp { id: NodeId(id), behind }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_complete_only_once_its_final_configuration_is_committed() {
        let is_complete = |(sets, is_membership_committed)| {
            let voter_sets = vec![[1].into(); sets];
            let view = ClusterView { voter_sets, is_membership_committed, ..ClusterView::of_leader(1) };
            check_no_change_in_progress(&view, false).is_ok()
        };
        assert_eq!([(2, false), (2, true), (1, false), (1, true)].map(is_complete), [false, false, false, true]);
    }

    #[test]
    fn unrecorded_leader_address_change_blocks_membership_changes() {
        assert_eq!(check_no_change_in_progress(&ClusterView::of_leader(1), true), Err(ChangeError::InProgress));
    }
}
