//! Decides the next membership change that brings a cluster to the size of its StatefulSet.
//!
//! A member whose pod is to be deleted is demoted first, and removed only after the pod is gone. Removing it at once
//! would stop its node while the StatefulSet still wants the pod:
//!
//! ```text
//! members 2 and 3 are removed ── their containers restart, join and vote again ── their pods are deleted: no quorum
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::{PodState, StatefulSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    BeforePodsChange,
    AfterPodsChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    /// A learner that the leader promotes by itself.
    CatchingUp,
    /// A learner that stays one.
    Demoted,
}

/// A cluster as its leader sees it, and how the pods respond.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    pub(super) leader: u32,
    /// The members that are pods of the StatefulSet. Others are an operator's, and are left alone.
    pub(super) members: BTreeMap<u32, Role>,
    /// A pod that is not listed is down.
    pub(super) pods: BTreeMap<u32, PodState>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Promote(u32),
    TransferTo(u32),
    Demote(u32),
    Remove(u32),
    /// With the condition that the hook waits for.
    Wait(String),
    Done,
}

pub(super) struct Plan<'a> {
    set: &'a StatefulSet,
    phase: Phase,
    /// The members that have been learners ever since this run began. A hook that Helm has stopped waiting for still runs, and
    /// must not undo the demotions of the rollback that follows.
    may_promote: Option<BTreeSet<u32>>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(set: &'a StatefulSet, phase: Phase) -> Self {
        Self { set, phase, may_promote: None }
    }

    pub(super) fn next(&mut self, seen: &Observation) -> Step {
        let (set, staying) = (self.set, 1..=self.set.replicas);
        let role = |id: &u32| seen.members.get(id).copied();
        let is_ready = |id: &u32| matches!(seen.pods.get(id), Some(PodState::Ready(_)));
        let responds = |id: &u32| seen.pods.get(id).is_some_and(|state| !matches!(state, PodState::Down(_)));

        // Left by a scale-down that was not completed.
        let may_promote = self.may_promote.get_or_insert_with(|| staying.clone().collect());
        may_promote.retain(|id| role(id) == Some(Role::Demoted));
        if let Some(id) = may_promote.iter().copied().find(is_ready) {
            return Step::Promote(id);
        }

        let mut leaving = seen.members.keys().rev().copied().filter(|id| !staying.contains(id));
        // A learner has no vote to lose, and it would block the self-replacement of a remaining voter.
        if let Some(id) = leaving.clone().find(|id| role(id) == Some(Role::CatchingUp) && *id != seen.leader) {
            return Step::Demote(id);
        }
        // A voter that is down goes first: demoting a running one could cost the quorum.
        if let Some(id) = leaving.clone().filter(|id| role(id) != Some(Role::Demoted)).min_by_key(is_ready) {
            // The cluster only insists on a quorum, but the smaller cluster should tolerate a failure, too.
            if let Some(unfit) = staying.clone().find(|id| role(id) != Some(Role::Voter) || !is_ready(id)) {
                return Step::Wait(format!("pod {} to be a ready voter, before any member is demoted", set.pod(unfit)));
            }
            return if staying.contains(&seen.leader) { Step::Demote(id) } else { Step::TransferTo(1) };
        }

        if self.phase == Phase::BeforePodsChange {
            let joins = |id: &u32| !staying.contains(id) && role(id).is_none() && responds(id);
            return match seen.pods.keys().copied().find(joins) {
                Some(id) => Step::Wait(format!("pod {} to finish joining, so that it can be demoted", set.pod(id))),
                None => Step::Done,
            };
        }
        if let Some(id) = leaving.clone().find(|id| !responds(id)) {
            return Step::Remove(id);
        }
        if let Some(id) = leaving.next() {
            return Step::Wait(format!("pod {} to be deleted", set.pod(id)));
        }
        match staying.clone().find(|id| role(id) != Some(Role::Voter)) {
            Some(id) => Step::Wait(format!("pod {} to join the cluster and catch up", set.pod(id))),
            None => Step::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stateful_set;
    use super::Phase::{AfterPodsChange as After, BeforePodsChange as Before};
    use super::*;

    /// One letter for each node: `v`oter, `c`atching up, `d`emoted or `n`o member; in upper case if its pod is ready.
    fn observation(nodes: &str, leader: u32) -> Observation {
        let mut seen = Observation { leader, members: BTreeMap::new(), pods: BTreeMap::new() };
        for (id, letter) in (1..).zip(nodes.chars()) {
            let roles = [('v', Role::Voter), ('c', Role::CatchingUp), ('d', Role::Demoted)];
            let role = roles.into_iter().find(|(known, _)| letter.eq_ignore_ascii_case(known));
            seen.members.extend(role.map(|(_, role)| (id, role)));
            seen.pods
                .insert(id, if letter.is_uppercase() { PodState::Ready(7) } else { PodState::Down(String::new()) });
        }
        seen
    }

    fn next(phase: Phase, replicas: u32, nodes: &str, leader: u32) -> Step {
        Plan::new(&stateful_set(replicas), phase).next(&observation(nodes, leader))
    }

    fn waits_for(step: &Step, words: &str) -> bool {
        matches!(step, Step::Wait(reason) if reason.contains(words))
    }

    #[test]
    fn scaling_down_transfers_leadership_then_demotes_and_removes_only_deleted_pods() {
        assert_eq!(next(Before, 3, "VVVVV", 4), Step::TransferTo(1));
        assert_eq!(next(Before, 3, "VVVVV", 1), Step::Demote(5));
        assert_eq!(next(Before, 1, "VvV", 1), Step::Demote(2));
        assert_eq!(next(Before, 3, "VVVcD", 1), Step::Demote(4));
        assert_eq!(next(Before, 3, "VVVdD", 1), Step::Done);
        assert_eq!(next(After, 3, "VVVdD", 1), Step::Remove(4));
        assert!(waits_for(&next(After, 3, "VVVnD", 1), "db-4 to be deleted"));
        assert_eq!(next(After, 3, "VVVnn", 1), Step::Done);
    }

    #[test]
    fn no_member_is_demoted_while_a_remaining_pod_is_unhealthy() {
        for nodes in ["VvVVV", "VCVVV", "VNVVV", "VdVVV"] {
            assert!(waits_for(&next(Before, 3, nodes, 1), "db-1 to be a ready voter"), "{nodes}");
        }
    }

    #[test]
    fn a_failed_scale_up_can_be_rolled_back() {
        assert_eq!(next(Before, 3, "VVnnn", 1), Step::Done);
        assert_eq!(next(Before, 1, "VVn", 1), Step::Demote(2));
        assert_eq!(
            next(Before, 3, "VvVcn", 1),
            Step::Demote(4),
            "member 2 has lost its volume, and waits for member 4"
        );
        assert!(waits_for(&next(Before, 1, "VDN", 1), "db-2 to finish joining"));
    }

    #[test]
    fn scaling_up_waits_for_voters_and_promotes_members_of_an_interrupted_scale_down() {
        assert!(waits_for(&next(After, 3, "VVC", 1), "db-2 to join"));
        assert_eq!(next(After, 5, "VVVdD", 1), Step::Promote(5));
        assert_eq!(next(Before, 3, "VVDDD", 1), Step::Promote(3));
        assert_eq!(next(After, 3, "VVv", 1), Step::Done, "a pod may be down during a rolling upgrade");
    }

    #[test]
    fn a_hook_that_outlives_its_upgrade_does_not_undo_the_rollback() {
        let set = stateful_set(3);
        let mut plan = Plan::new(&set, After);
        for nodes in ["VVn", "VDn"] {
            assert!(waits_for(&plan.next(&observation(nodes, 1)), "to join"), "{nodes}");
        }
    }
}
