//! Makes every change of the voters pass through joint consensus.
//!
//! openraft skips the joint configuration where the old and the new quorums intersect, as when one voter is added or
//! removed. The change would then commit without a quorum of the previous voters: the leader of two voters could demote
//! the other one by itself. The module `membership` assumes that a quorum of the previous voters has
//! accepted every change.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use openraft::errors::{ClientWriteError, MembershipError, RaftError};
use openraft::membership::{RaftMembership as _, RaftMembershipEdit};
use openraft::raft::ClientWriteResponse;
use openraft::storage::RaftStateMachine;
use openraft::{ChangeMembers, Precondition, RaftMetrics, ServerState};

use super::member::Member;
use super::raft::{RaftMembership, TypeConfig, to_log_position};

/// One step of a membership change. If it changes the set of voters, the step ends in the joint configuration.
#[derive(Debug)]
pub(crate) struct JointChange(ChangeMembers<u32, Member>);

impl fmt::Display for JointChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl RaftMembershipEdit<RaftMembership> for JointChange {
    type Error = <ChangeMembers<u32, Member> as RaftMembershipEdit<RaftMembership>>::Error;

    fn apply(
        self,
        current: &RaftMembership,
        retain: bool,
    ) -> Result<RaftMembership, MembershipError<u32, Self::Error>> {
        let goal = self.0.apply(current, retain)?;
        let changes_voters = goal.get_joint_config().iter().any(|voters| !current.get_joint_config().contains(voters));
        Ok(if changes_voters { current.joint_with(&goal) } else { goal })
    }
}

/// Makes a change, if the precondition holds, and then leaves joint consensus. A demoted voter remains as a learner.
///
/// openraft rejects a change until the leader has committed an entry of its own term. `timeout` bounds the wait for
/// that entry.
pub(crate) async fn change_membership(
    raft: &openraft::Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    change: ChangeMembers<u32, Member>,
    precondition: Option<Precondition<TypeConfig>>,
    timeout: Duration,
) -> Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>> {
    let is_ready_or_deposed = |metrics: &RaftMetrics<TypeConfig>| {
        let committed_term = metrics.local_committed.map(|id| to_log_position(&id).term.get());
        metrics.state != ServerState::Leader || committed_term == Some(metrics.current_term)
    };
    // After a timeout, the change itself fails with the reason.
    let _ = raft.wait(Some(timeout)).metrics(is_ready_or_deposed, "the first entry of the term is committed").await;
    let retain_as_learners = true;
    let first_step = raft.change_membership_if(JointChange(change), retain_as_learners, precondition).await?;
    if first_step.membership.as_ref().is_none_or(|membership| membership.get_joint_config().len() == 1) {
        return Ok(first_step);
    }
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: Some(first_step.log_id) };
    // An empty change only leaves joint consensus.
    let leave_joint = JointChange(ChangeMembers::AddVoterIds(BTreeSet::new()));
    raft.change_membership_if(leave_joint, retain_as_learners, [unchanged]).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The voter sets after `change` is applied to `voters`, among members 1 to 3. Two sets are a joint configuration.
    fn after(voters: &[&[u32]], change: ChangeMembers<u32, Member>) -> Vec<Vec<u32>> {
        let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
        let members: BTreeMap<_, _> = (1..=3).map(|id| (id, Member::default())).collect();
        let next = JointChange(change).apply(&RaftMembership::new(voters, members).unwrap(), true).unwrap();
        next.get_joint_config().iter().map(|ids| ids.iter().copied().collect()).collect()
    }

    #[test]
    fn single_voter_change_uses_joint_consensus() {
        assert_eq!(after(&[&[1, 2]], ChangeMembers::RemoveVoters([2].into())), [vec![1, 2], vec![1]]);
        assert_eq!(after(&[&[1, 2]], ChangeMembers::AddVoterIds([3].into())), [vec![1, 2], vec![1, 2, 3]]);
        assert_eq!(after(&[&[1, 2], &[1]], ChangeMembers::AddVoterIds([].into())), [[1]]);
        assert_eq!(after(&[&[1, 2]], ChangeMembers::RemoveNodes([3].into())), [[1, 2]]);
    }
}
