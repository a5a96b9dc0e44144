//! The leader's side of self-replacement: queues the nodes to check, gathers the evidence, and changes the membership.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Precondition, ServerState};

use super::decision::{Rejection, ReplacementEvidence, decide};
use crate::clock::Moment;
use crate::consensus::cluster::ClusterView;
use crate::consensus::membership::announcement::{Announcement, member_with_addresses};
use crate::consensus::membership::changes::{demotion, set_member};
use crate::consensus::membership::manager::MembershipTask;
use crate::consensus::membership::request::ChangeError;
use crate::consensus::types::{Member, RaftVote};
use crate::limits::MEMBER_CHANGES_WAITING_MAX;
use crate::metrics::self_replacement::ReplacementStep;

#[derive(Default)]
pub(crate) struct ReplacementQueue {
    waiting: VecDeque<Announcement>,
    leading_since: Option<(RaftVote, Moment)>,
}

impl ReplacementQueue {
    /// Queues a node, unless it is already queued or the queue is full. A node that is left out will repeat its hello.
    pub(crate) fn push(&mut self, node: Announcement) {
        let is_new = self.waiting.iter().all(|other| (other.id, &other.addresses) != (node.id, &node.addresses));
        if is_new && self.waiting.len() < MEMBER_CHANGES_WAITING_MAX {
            self.waiting.push_back(node);
        }
    }

    /// Returns the next node to check, and for how long this node has led with `vote`. Call it regularly while this
    /// node leads, because that time is measured from the first call.
    pub(crate) fn pop(&mut self, vote: RaftVote) -> Option<(Announcement, Duration)> {
        let now = Moment::now();
        self.leading_since.take_if(|(known, _)| *known != vote);
        let (_, since) = *self.leading_since.get_or_insert((vote, now));
        Some((self.waiting.pop_front()?, now.since(since)))
    }
}

impl MembershipTask {
    /// Whether to queue `node`. A member that has never run has no data to lose, so a hello with its ID is its first
    /// start.
    pub(crate) fn may_request_replacement(&self, node: &Announcement) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let member = metrics.membership_config.membership().get_node(&node.id);
        self.bootstrap.self_replacement.is_enabled
            && metrics.state == ServerState::Leader
            && member.is_some_and(|member| member.has_started() && member.incarnation != node.incarnation)
    }

    /// Replaces the member with the ID of `node`, if that is safe. `before` is the leader's view from before it gathers
    /// the evidence, and `led_for` is how long it has led. Returns false if the leader should back off before its next
    /// change.
    pub(in crate::consensus::membership) async fn consider_replacement(
        &self,
        before: &ClusterView,
        node: Announcement,
        led_for: Duration,
    ) -> bool {
        let (id, self_replacement) = (node.id, &self.bootstrap.self_replacement);
        let (view, successor) = match self.evaluate_request(before, &node, led_for).await {
            Ok(granted) => granted,
            // None of these needs an operator's attention.
            Err(Rejection::NotRequested | Rejection::NewLeader | Rejection::RecentlyHeard) => return true,
            Err(rejection) => {
                let reason = rejection.to_string();
                if self_replacement.rejections.lock().insert(id, reason.clone()).as_ref() != Some(&reason) {
                    tracing::warn!(member = id, "self-replacement rejected for now: {reason}");
                    self_replacement.metrics.count(ReplacementStep::Rejected);
                }
                return false;
            }
        };
        self_replacement.rejections.lock().remove(&id);
        let replaced = self.replace(&view, node.addresses.peer, successor).await;
        if let Err(error) = &replaced {
            reached!("replacement/interrupted");
            tracing::warn!(member = id, %error, "self-replacement was interrupted; the leader will continue it");
        }
        replaced.is_ok()
    }

    async fn evaluate_request(
        &self,
        before: &ClusterView,
        node: &Announcement,
        led_for: Duration,
    ) -> Result<(ClusterView, v1::HelloResponse), Rejection> {
        let (id, address, leader_id) = (node.id, &node.addresses.peer, self.bootstrap.local.node_id);
        let known_address = |id: u32| before.members.get(&id).map(|member| self.peers.address_of(id, member));
        let hello = async |id: u32, address: Option<String>| self.peers.probe_address(id, &address?).await.ok();
        // Only voters that respond to heartbeats are asked. A silent voter would delay the decision until its hello
        // times out.
        let voters = before.voters().iter().filter(|voter| ![id, leader_id].contains(voter) && before.is_live(**voter));
        let voter_hellos: Vec<_> = voters.map(|voter| hello(*voter, known_address(*voter))).collect();
        let (successor, hello_at_known_address, voter_responses) =
            tokio::join!(hello(id, Some(address.clone())), hello(id, known_address(id)), join_all(voter_hellos));
        let successor = successor.ok_or_else(|| Rejection::Unreachable(address.clone()))?;
        // The evidence counts only if this node still leads in the term in which it sent the hellos.
        let view = self.leader_view().await.filter(|view| view.vote == before.vote).ok_or(Rejection::NewLeader)?;
        decide(&ReplacementEvidence {
            id,
            leader_id,
            cluster_id: self.bootstrap.local.cluster_id().unwrap_or(0),
            view: &view,
            has_unrecorded_move: self.unrecorded_own_move(&view).is_some(),
            has_waited_for_responses: led_for >= self.transfer.timings.liveness_timeout(),
            successor: &successor,
            is_at_member_address: known_address(id).as_ref() == Some(address)
                || self.bootstrap.initial_cluster_lists(id, address),
            hello_at_known_address: hello_at_known_address.as_ref(),
            voters: &voter_responses.into_iter().flatten().collect::<Vec<_>>(),
            replaced_too_often: &self.bootstrap.self_replacement.replaced_too_often(),
        })?;
        self.check_compatibility(address, &successor).map_err(|unfit| Rejection::Unfit(unfit.to_string()))?;
        Ok((view, successor))
    }

    /// Demotes the member and records its successor. The incarnation changes only after the demotion is committed, or
    /// the empty successor would vote in place of a member that has acknowledged entries. Each step requires the
    /// membership that the previous step left, so no other change can come in between.
    async fn replace(
        &self,
        view: &ClusterView,
        address: String,
        successor: v1::HelloResponse,
    ) -> Result<(), ChangeError> {
        let (id, metrics) = (successor.node_id, &self.bootstrap.self_replacement.metrics);
        let mut member = view.members.get(&id).cloned().ok_or(ChangeError::NoMember { id: id.into() })?;
        let if_still_at = |last_membership_log_id| Some(Precondition::LastMembershipLogId { last_membership_log_id });
        let mut last_change = view.membership_log_id;
        if view.voters().contains(&id) && guard!("replace-learner") {
            member.promotable = true;
            last_change = Some(self.commit_change_if(demotion(id, member.clone()), if_still_at(last_change)).await?);
            tracing::warn!(member = id, "self-replacement: demoted a voter that has lost its data");
            metrics.count(ReplacementStep::Demoted);
        }
        let addresses = v1::Addresses {
            peer: address,
            client: successor.client_address,
            application: successor.application_address,
        };
        let learner = Member { incarnation: successor.incarnation, ..member_with_addresses(&member, addresses) };
        self.commit_change_if(set_member(id, learner.clone()), if_still_at(last_change)).await?;
        tracing::warn!(
            member = id,
            lost = format_args!("{:016x}", member.incarnation),
            new = format_args!("{:016x}", learner.incarnation),
            promotable = learner.promotable,
            "self-replacement: replaced a member with its empty successor, which catches up as a learner"
        );
        reached!("replacement/done");
        metrics.count(ReplacementStep::Replaced);
        Ok(())
    }
}
