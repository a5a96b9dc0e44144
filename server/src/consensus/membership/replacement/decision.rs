//! The rules by which the leader grants or rejects a self-replacement. This module is pure.

use d_engine_common::quorum::Quorum;
use d_engine_common::{guard, reached};
use d_engine_proto::v1;

use crate::consensus::cluster::ClusterView;
use crate::consensus::membership::preconditions::check_no_change_in_progress;
use crate::limits::{SELF_REPLACEMENT_WINDOW, SELF_REPLACEMENTS_MAX};

pub(super) struct ReplacementEvidence<'a> {
    pub(super) id: u32,
    pub(super) leader_id: u32,
    pub(super) cluster_id: u64,
    /// The leader's view of the cluster, taken after the responses below had arrived.
    pub(super) view: &'a ClusterView,
    /// Whether the leader runs at other addresses than the membership records.
    pub(super) has_unrecorded_move: bool,
    /// Whether the leader has led for long enough to have heard from every member that runs.
    pub(super) has_waited_for_responses: bool,
    pub(super) successor: &'a v1::HelloResponse,
    /// Whether the successor is at the member's *known address*, at which the leader contacts that member, or at the
    /// address that the leader's configuration lists for the member.
    pub(super) is_at_member_address: bool,
    /// The hello response from the member's known address, where its old process may still run.
    pub(super) hello_at_known_address: Option<&'a v1::HelloResponse>,
    /// The responses of the other voters, without the leader.
    pub(super) voters: &'a [v1::HelloResponse],
    /// The members that have reached the replacement limit, by the leader's own count.
    pub(super) replaced_too_often: &'a [u32],
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the node does not ask to replace the member's current data directory")]
    NotRequested,
    #[error("the leader was just elected, and has not heard from all members yet")]
    NewLeader,
    #[error(
        "the node is not at the member's peer address; start it there, or run `d-engine member replace` with the new \
         address"
    )]
    OtherAddress,
    #[error(
        "the member still responds with its old data directory; if that process keeps running, stop one of the two"
    )]
    StillResponds,
    #[error("the member responded to a recent heartbeat")]
    RecentlyHeard,
    #[error("the leader cannot reach the node at {0}; check that address and the network")]
    Unreachable(String),
    #[error("another membership change is not complete yet")]
    ChangeInProgress,
    #[error("member {0} has to catch up and be promoted first; if it is permanently gone, remove it")]
    OtherLearner(u32),
    #[error(
        "{responding} of the {voters} voters respond, which is no quorum; start the members that are down, and if a \
         majority cannot return, follow docs/operating/disaster-recovery.md"
    )]
    NoQuorum { responding: usize, voters: usize },
    #[error(
        "the member was already replaced {SELF_REPLACEMENTS_MAX} times in the last {} minutes; find out why it loses \
         its data, then wait or run `d-engine member replace`",
        SELF_REPLACEMENT_WINDOW.as_secs() / 60
    )]
    TooOften,
    /// The successor is incompatible with the cluster. This is checked after `decide` has granted the request.
    #[error("{0}")]
    Unfit(String),
}

pub(super) fn decide(evidence: &ReplacementEvidence<'_>) -> Result<(), Rejection> {
    let ReplacementEvidence { id, view, successor, .. } = *evidence;
    // A member that an operator has added, but whose node has never started, has no data to lose.
    let member = view.members.get(&id).filter(|member| member.has_started()).ok_or(Rejection::NotRequested)?;
    // An empty node has cluster ID 0. But the successor already has this cluster's ID if an earlier leader began the
    // replacement, and was deposed before its membership entry was committed.
    let is_of_this_cluster = [0, evidence.cluster_id].contains(&successor.cluster_id);
    let is_successor = successor.node_id == id && ![0, member.incarnation].contains(&successor.incarnation);
    if !is_successor || !is_of_this_cluster || successor.replaces != member.incarnation {
        return Err(Rejection::NotRequested);
    }
    if !guard!("replace-address", evidence.is_at_member_address) {
        reached!("replacement/other-address");
        return Err(Rejection::OtherAddress);
    }
    if !evidence.has_waited_for_responses {
        return Err(Rejection::NewLeader);
    }
    let responds = evidence.hello_at_known_address.is_some_and(|hello| hello.incarnation == member.incarnation);
    if responds && guard!("replace-silent") {
        reached!("replacement/still-responds");
        return Err(Rejection::StillResponds);
    }
    if view.is_live(id) && guard!("replace-silent") {
        return Err(Rejection::RecentlyHeard);
    }
    check_quorum(evidence)?;
    if guard!("replace-one") {
        check_no_change_in_progress(view, evidence.has_unrecorded_move).map_err(|_| Rejection::ChangeInProgress)?;
        check_no_other_learner(id, view)?;
    }
    let voter_reports = evidence.voters.iter().map(|hello| &hello.replaced_too_often[..]);
    let is_at_limit = voter_reports.chain([evidence.replaced_too_often]).any(|at_limit| at_limit.contains(&id));
    if is_at_limit && guard!("replace-limit") {
        reached!("replacement/too-often");
        return Err(Rejection::TooOften);
    }
    Ok(())
}

/// Checks that the other voters that follow this leader are a majority of all voters. They are then also a majority of
/// the remaining voters, so both halves of the joint configuration commit without the member.
fn check_quorum(evidence: &ReplacementEvidence<'_>) -> Result<(), Rejection> {
    let ReplacementEvidence { id, leader_id, view, .. } = *evidence;
    let follows = |voter: u32| {
        let incarnation = view.members.get(&voter).map(|member| member.incarnation);
        let mut responses = evidence.voters.iter();
        view.is_live(voter)
            && responses.any(|hello| {
                (hello.node_id, Some(hello.incarnation), hello.leader_id) == (voter, incarnation, leader_id)
            })
    };
    let responding = view.voters().iter().filter(|voter| **voter != id && (**voter == leader_id || follows(**voter)));
    let (responding, voters) = (responding.count(), view.voters().len());
    if !Quorum::of(voters).is_reached_by(responding) && guard!("replace-quorum") {
        reached!("replacement/no-quorum");
        return Err(Rejection::NoQuorum { responding, voters });
    }
    Ok(())
}

/// A promotable learner is an unfinished replacement, move or addition. If that learner does not respond, it delays
/// only the replacement of voters: two learners that have both lost their data would otherwise wait for each other.
fn check_no_other_learner(id: u32, view: &ClusterView) -> Result<(), Rejection> {
    let learners = view.members.iter().filter(|(other, member)| member.promotable && !view.voters().contains(other));
    let mut others = learners.map(|(other, _)| *other).filter(|other| *other != id);
    let other = others.find(|other| view.voters().contains(&id) || view.is_live(*other));
    other.map_or(Ok(()), |other| Err(Rejection::OtherLearner(other)))
}

#[cfg(test)]
mod tests;
