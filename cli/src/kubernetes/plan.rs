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

/// When a hook runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    BeforePodsChange,
    AfterPodsChange,
}

/// The role of a member.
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

/// What a hook does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Promote(u32),
    TransferTo(u32),
    Demote(u32),
    Remove(u32),
    /// With what it waits for.
    Wait(String),
    Done,
}

/// The decisions of one run of a hook.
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
        let is_ready = |id: &u32| seen.pods.get(id) == Some(&PodState::Ready);
        let responds = |id: &u32| seen.pods.get(id).is_some_and(|state| !matches!(state, PodState::Down(_)));

        // Left by a scale-down that was not completed.
        let may_promote = self.may_promote.get_or_insert_with(|| staying.clone().collect());
        may_promote.retain(|id| role(id) == Some(Role::Demoted));
        if let Some(id) = may_promote.iter().copied().find(is_ready) {
            return Step::Promote(id);
        }

        let mut leaving = seen.members.keys().rev().copied().filter(|id| !staying.contains(id));
        if let Some(id) = leaving.clone().find(|id| role(id) != Some(Role::Demoted)) {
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
