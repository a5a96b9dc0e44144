//! The roles of the members, as they are reported to clients.
//!
//! A promotion takes two log entries: one into joint consensus, and one out of it. Until the second is committed, the
//! cluster still needs a quorum of the previous voters. An operator who sees three voters may stop one of them, so the
//! new voter is reported as a learner until then.

use openraft::async_runtime::watch::WatchReceiver;

use super::handle::Consensus;
use super::types::{Membership, StoredMembership};

impl Consensus {
    /// As [`membership`](Self::membership), but a member is a voter only once its promotion is complete.
    pub(crate) fn reported_membership(&self) -> Membership {
        let (latest, committed) = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.membership_config.clone(), metrics.committed_membership_config.clone())
        };
        reported(&latest, &committed)
    }
}

fn reported(latest: &StoredMembership, committed: &StoredMembership) -> Membership {
    let mut membership = Membership::of(latest);
    // In joint consensus, the first set has the previous voters. A new cluster has committed no voters yet.
    if let Some(voters) = committed.membership().get_joint_config().first().filter(|voters| !voters.is_empty()) {
        let newest = latest.membership().get_joint_config().last();
        for (id, (member, votes)) in &mut membership.members {
            // A voter that has moved or lost its data is demoted and then promoted again, which needs the other voters.
            let is_demoted_for_now = member.promotable && newest.is_some_and(|newest| !newest.contains(&id.get()));
            let is_being_promoted = *votes && !voters.contains(&id.get());
            member.promotable |= is_being_promoted;
            *votes &= !is_being_promoted && !is_demoted_for_now;
        }
    }
    membership
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use d_engine_proto::NodeId;

    use super::*;
    use crate::consensus::types::{Member, RaftMembership};

    /// Members 1 to 3, with these sets of voters.
    fn stored(voters: &[&[u32]]) -> StoredMembership {
        let voters = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        let members: BTreeMap<u32, Member> = (1..=3).map(|id| (id, Member::default())).collect();
        StoredMembership::new(None, RaftMembership::new(voters, members).unwrap())
    }

    fn voters(latest: &StoredMembership, committed: &StoredMembership) -> Vec<u32> {
        reported(latest, committed).voters().map(NodeId::get).collect()
    }

    #[test]
    fn a_learner_is_reported_as_a_voter_only_once_its_promotion_is_committed() {
        let (before, joint, after) = (stored(&[&[1, 2]]), stored(&[&[1, 2], &[1, 2, 3]]), stored(&[&[1, 2, 3]]));
        for (latest, committed) in [(&joint, &before), (&joint, &joint), (&after, &joint)] {
            assert_eq!(voters(latest, committed), [1, 2]);
        }
        assert_eq!(voters(&after, &after), [1, 2, 3]);
    }

    #[test]
    fn a_demoted_voter_is_reported_as_a_voter_during_joint_consensus() {
        let (joint, after) = (stored(&[&[1, 2, 3], &[1, 2]]), stored(&[&[1, 2]]));
        assert_eq!(voters(&joint, &joint), [1, 2, 3]);
        assert_eq!(voters(&after, &joint), [1, 2]);
    }

    #[test]
    fn a_voter_that_will_be_promoted_again_is_reported_as_a_learner_at_once() {
        let members = (1..=3).map(|id| (id, Member { promotable: id == 3, ..Member::default() }));
        let joint = RaftMembership::new(vec![[1, 2, 3].into(), [1, 2].into()], members.collect::<BTreeMap<_, _>>());
        let joint = StoredMembership::new(None, joint.unwrap());
        assert_eq!(voters(&joint, &stored(&[&[1, 2, 3]])), [1, 2]);
    }

    #[test]
    fn the_initial_voters_are_reported_before_anything_is_committed() {
        assert_eq!(voters(&stored(&[&[1, 2, 3]]), &StoredMembership::default()), [1, 2, 3]);
    }
}
