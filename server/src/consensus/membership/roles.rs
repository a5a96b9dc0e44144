//! The members and their roles, as every API reports them.
//!
//! A change is reported only once it is committed, because until then the next leader may discard it. A change of the
//! voters takes two log entries: one into joint consensus, and one out of it. Until the second is committed, the
//! cluster still needs a quorum of the previous voters. An operator who sees three voters may stop one of them, so the
//! previous voters are reported until then.

use std::collections::BTreeMap;

use d_engine_common::guard;
use d_engine_proto::NodeId;

use crate::consensus::types::{Member, StoredMembership};

/// A member, as clients see it.
#[derive(Clone, Debug)]
pub(crate) struct ReportedMember {
    /// The member's record. Its `promotable` flag covers only automatic promotion by the leader.
    pub(crate) member: Member,
    pub(crate) is_voter: bool,
    /// Whether it is a learner that becomes a voter without a further request: automatically, or because an
    /// operator's promotion is in progress.
    pub(crate) awaits_promotion: bool,
}

pub(crate) type ReportedMembers = BTreeMap<NodeId, ReportedMember>;

pub(crate) fn reported(latest: &StoredMembership, committed: &StoredMembership) -> ReportedMembers {
    // A new cluster has committed no members yet.
    let is_new = committed.nodes().next().is_none();
    let committed = if guard!("committed-members", is_new) { latest } else { committed };
    // In joint consensus, the first set has the previous voters, and the last set the next ones.
    let previous = committed.membership().get_joint_config().first();
    let next = latest.membership().get_joint_config().last();
    let report = |(id, member): (&u32, &Member)| {
        let [was_voter, will_vote] = [previous, next].map(|voters| voters.is_some_and(|voters| voters.contains(id)));
        // A voter that has moved or lost its data is demoted and then promoted again, so it is marked `promotable`.
        // It cannot vote meanwhile, and the change depends on the other voters, so it is reported as a learner at once.
        let is_temporarily_demoted =
            was_voter && !will_vote && latest.membership().get_node(id).is_some_and(|member| member.promotable);
        let is_voter = was_voter && !is_temporarily_demoted;
        let member = Member { promotable: member.promotable || is_temporarily_demoted, ..member.clone() };
        (
            NodeId(*id),
            ReportedMember { is_voter, awaits_promotion: !is_voter && (member.promotable || will_vote), member },
        )
    };
    committed.nodes().map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftMembership;

    /// A membership of nodes 1 to 3 with these sets of voters. Two sets are a joint configuration.
    fn stored(voters: &[&[u32]]) -> StoredMembership {
        stored_with_members(3, voters)
    }

    fn stored_with_members(member_count: u32, voters: &[&[u32]]) -> StoredMembership {
        let voters = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        let members: BTreeMap<u32, Member> = (1..=member_count).map(|id| (id, Member::default())).collect();
        StoredMembership::new(None, RaftMembership::new(voters, members).unwrap())
    }

    fn voters(latest: &StoredMembership, committed: &StoredMembership) -> Vec<u32> {
        reported(latest, committed).iter().filter(|(_, member)| member.is_voter).map(|(id, _)| id.get()).collect()
    }

    #[test]
    fn an_addition_or_a_removal_is_reported_only_once_it_is_committed() {
        let (two, three) = (stored_with_members(2, &[&[1, 2]]), stored_with_members(3, &[&[1, 2]]));
        let steps = [(&three, &two), (&three, &three), (&two, &three), (&two, &two)];
        assert_eq!(steps.map(|(latest, committed)| reported(latest, committed).len()), [2, 3, 3, 2]);
    }

    #[test]
    fn a_learner_is_reported_as_a_voter_only_once_its_promotion_is_committed() {
        let (before, joint, after) = (stored(&[&[1, 2]]), stored(&[&[1, 2], &[1, 2, 3]]), stored(&[&[1, 2, 3]]));
        for (latest, committed) in [(&joint, &before), (&joint, &joint), (&after, &joint)] {
            assert_eq!(voters(latest, committed), [1, 2]);
            let third = &reported(latest, committed)[&NodeId(3)];
            assert!(third.awaits_promotion && !third.member.promotable, "{third:?}");
        }
        assert_eq!(voters(&after, &after), [1, 2, 3]);
    }

    #[test]
    fn a_voter_is_reported_as_a_learner_only_once_its_demotion_is_committed() {
        let (before, joint, after) = (stored(&[&[1, 2, 3]]), stored(&[&[1, 2, 3], &[1, 2]]), stored(&[&[1, 2]]));
        for (latest, committed) in [(&joint, &before), (&joint, &joint), (&after, &joint)] {
            assert_eq!(voters(latest, committed), [1, 2, 3]);
        }
        assert_eq!(voters(&after, &after), [1, 2]);
    }

    #[test]
    fn demotion_of_promotable_voter_is_reported_before_commit() {
        let members = (1..=3).map(|id| (id, Member { promotable: id == 3, ..Member::default() }));
        let joint = RaftMembership::new(vec![[1, 2, 3].into(), [1, 2].into()], members.collect::<BTreeMap<_, _>>());
        let (before, joint) = (stored(&[&[1, 2, 3]]), StoredMembership::new(None, joint.unwrap()));
        assert_eq!(voters(&joint, &before), [1, 2]);
        assert!(reported(&joint, &before)[&NodeId(3)].awaits_promotion);
    }

    #[test]
    fn the_initial_voters_are_reported_before_anything_is_committed() {
        assert_eq!(voters(&stored(&[&[1, 2, 3]]), &StoredMembership::default()), [1, 2, 3]);
    }
}
