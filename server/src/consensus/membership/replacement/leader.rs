//! The leader's side of self-replacement, in which an empty node (the *successor*) replaces the member that has its ID
//! and has lost its data.
//!
//! 1. A node sends a hello request with a member's ID and another incarnation, and the leader queues that node. This
//!    hello does not ask for a replacement: it may be late or duplicated, and it names no incarnation to replace.
//! 2. The leader sends its own hellos to that node, to the address at which it contacts the member (the *known
//!    address*), and to the other voters. The responses are the *evidence*. The node asks for the replacement in its
//!    response, by setting `replaces` to the member's incarnation. So the request is current, and comes from the
//!    process that runs at the node's address.
//! 3. `decide` grants the request if the successor is at the member's address, the old process is silent, the other
//!    voters form a quorum, no other change is in progress, and the member was not replaced too often.
//! 4. The successor must also be compatible with the cluster, like any node that joins. It needs the same peer protocol
//!    and a compatible state machine, and at least the cluster's feature level and state machine version.
//! 5. The leader demotes the member if it is a voter, and then records the successor's incarnation.
//!
//! `MembershipTask` makes all membership changes, one at a time. Its `bootstrap` field holds this node's identity
//! (`local`), its configured `initial_cluster`, and its self-replacement setting and state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Precondition, ServerState};

use super::decision::{Rejection, ReplacementEvidence, decide};
use crate::clock::Moment;
use crate::consensus::cluster::ClusterView;
use crate::consensus::membership::announcement::{Announcement, member_with_addresses};
use crate::consensus::membership::manager::MembershipTask;
use crate::consensus::membership::request::ChangeError;
use crate::consensus::types::{Member, RaftVote};
use crate::limits::MEMBER_CHANGES_WAITING_MAX;
use crate::metrics::self_replacement::ReplacementStep;

/// The nodes that have sent a hello with a member's ID and a different data directory.
#[derive(Default)]
pub(crate) struct ReplacementQueue {
    /// The node ID, incarnation and addresses that each node has announced in its hello request, oldest first.
    waiting: VecDeque<Announcement>,
    /// The Raft vote (term and node ID) with which this node leads, and when `pop` was first called with it.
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
    /// Whether to queue `node` (step 1): this node leads with self-replacement enabled, and `node` has a member's ID
    /// but another incarnation. A member that an operator has added and that has never run (`has_started` is false) has
    /// no data to lose, so a hello with its ID is treated as its first start.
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
            // None of these needs an operator's attention: the node does not ask for a replacement, this leader was
            // only just elected, or the old member has responded to a recent heartbeat.
            Err(Rejection::NotRequested | Rejection::NewLeader | Rejection::RecentlyHeard) => return true,
            Err(rejection) => {
                let reason = rejection.to_string();
                // `rejections` has each member's last reason, so a repeated rejection is logged and counted only once.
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

    /// Gathers fresh evidence. If the request is granted, returns the view and the successor's response on which the
    /// decision rests.
    async fn evaluate_request(
        &self,
        before: &ClusterView,
        node: &Announcement,
        led_for: Duration,
    ) -> Result<(ClusterView, v1::HelloResponse), Rejection> {
        // `address` is the peer address that the node has announced. It may differ from the member's known address.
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
            // 0 stands for no cluster ID, as in hello responses.
            cluster_id: self.bootstrap.local.cluster_id().unwrap_or(0),
            view: &view,
            has_unrecorded_move: self.unrecorded_own_move(&view).is_some(),
            // After leading for this long, this node has heard from every member that is running.
            has_waited_for_responses: led_for >= self.transfer.timings.liveness_timeout(),
            successor: &successor,
            is_at_member_address: known_address(id).as_ref() == Some(address)
                || self.bootstrap.initial_cluster_lists(id, address),
            hello_at_known_address: hello_at_known_address.as_ref(),
            voters: &voter_responses.into_iter().flatten().collect::<Vec<_>>(),
            // The IDs of the members that have reached the limit on replacements.
            replaced_too_often: &self.bootstrap.self_replacement.replaced_too_often(),
        })?;
        // Step 4. `Unfit` carries the reason why the successor is incompatible with the cluster.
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
        let set_member = |member: &Member| ChangeMembers::SetNodes(BTreeMap::from([(id, member.clone())]));
        let if_still_at = |last_membership_log_id| Some(Precondition::LastMembershipLogId { last_membership_log_id });
        // The log ID of the latest membership entry.
        let mut last_change = view.membership_log_id;
        if view.voters().contains(&id) && guard!("replace-learner") {
            // The leader promotes a promotable learner automatically once it has caught up.
            member.promotable = true;
            let demotion =
                ChangeMembers::Batch(vec![set_member(&member), ChangeMembers::RemoveVoters(BTreeSet::from([id]))]);
            last_change = Some(self.commit_change_if(demotion, if_still_at(last_change)).await?);
            tracing::warn!(member = id, "self-replacement: demoted a voter that has lost its data");
            metrics.count(ReplacementStep::Demoted);
        }
        let addresses = v1::Addresses {
            peer: address,
            client: successor.client_address,
            application: successor.application_address,
        };
        let learner = Member { incarnation: successor.incarnation, ..member_with_addresses(&member, addresses) };
        self.commit_change_if(set_member(&learner), if_still_at(last_change)).await?;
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
