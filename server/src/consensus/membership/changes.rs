//! The leader's steps for one membership change.
//!
//! Removing a voter takes three log entries: two for its demotion by joint consensus, and one that removes the learner.
//! If the leader fails in between, the learner remains, and a retry of the request removes it.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_common::{guard, reached};
use d_engine_proto::{NodeId, v1};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition};

use super::announcement::member_with_addresses;
use super::manager::MembershipTask;
use super::preconditions::{check_caught_up, check_no_change_in_progress, check_quorum};
use super::request::{ChangeError, ChangeRequest, MemberChange};
use crate::clock::Moment;
use crate::consensus::cluster::ClusterView;
use crate::consensus::peers::{TOO_OLD, is_too_old};
use crate::consensus::types::{LogId, Member, TypeConfig, change_membership};
use crate::state_machine::are_state_machines_compatible;

impl MembershipTask {
    /// As [`change_now`](Self::change_now), but retries while too few voters respond, or while the learner to promote
    /// does not respond (its lag, `behind`, is unknown). A newly elected leader has not heard from any member yet.
    pub(super) async fn change_with_retry(&self, change: &ChangeRequest, force: bool) -> Result<(), ChangeError> {
        let timings = self.transfer.timings;
        let deadline = Moment::now() + timings.liveness_timeout();
        loop {
            match self.change_now(change.clone(), force).await {
                Err(ChangeError::QuorumAtRisk { .. } | ChangeError::NotCaughtUp { behind: None, .. })
                    if Moment::now() < deadline => {}
                result => return result,
            }
            tokio::time::sleep(timings.heartbeat).await;
        }
    }

    async fn change_now(&self, request: ChangeRequest, force: bool) -> Result<(), ChangeError> {
        let view = self.leader_view().await.ok_or(ChangeError::NotLeader)?;
        // The leader lease is suspended during a leadership transfer. openraft would then reject the change in a way
        // that leaves its outcome unknown.
        if self.leadership.is_lease_suspended(view.term) {
            return Err(ChangeError::NotLeader);
        }
        // Every result below depends on the latest membership, including "nothing to do" and "no such member", which a
        // caller that retries a change treats as success.
        if guard!("change-complete") {
            check_no_change_in_progress(&view, self.unrecorded_own_move(&view).is_some())?;
        }
        // Without a valid leader lease, another node may have been elected and have changed the membership.
        if !guard!("change-lease", self.leadership.lease_is_valid()) {
            reached!("membership/change-without-lease");
            return Err(ChangeError::NotLeader);
        }
        let change = match request {
            ChangeRequest::Change(change) => change,
            ChangeRequest::AddOrMove(placement) => return self.add_or_move_member(&view, placement).await,
        };
        match change {
            MemberChange::Add { peer_address, promotable } => {
                let any_node_id = 0;
                let hello = self
                    .bootstrap
                    .hello(&self.peers, any_node_id, &peer_address)
                    .await
                    .map_err(|reason| ChangeError::Unreachable { address: peer_address.clone(), reason })?;
                let id = hello.node_id;
                let addresses = v1::Addresses {
                    peer: peer_address,
                    client: hello.client_address.clone(),
                    application: hello.application_address.clone(),
                };
                match view.members.get(&id) {
                    Some(member) if member.incarnation == hello.incarnation => return Ok(()),
                    Some(_) => return Err(ChangeError::IdTaken { id: NodeId(id) }),
                    None => self.check_compatibility(&addresses.peer, &hello)?,
                }
                self.check_may_grow(&addresses.peer)?;
                let member = Member { incarnation: hello.incarnation, promotable, ..Member::default() };
                self.add_learner(id, member_with_addresses(&member, addresses)).await
            }
            MemberChange::Promote(NodeId(id)) => self.promote(&view, id, force).await,
            MemberChange::Demote(NodeId(id)) => self.demote(&view, id, force).await,
            MemberChange::Remove(NodeId(id)) => {
                self.demote(&view, id, force).await?;
                tracing::info!(node = id, "removing a member");
                self.commit_change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
            }
        }
    }

    /// Rejects the second member of a cluster whose first node would bootstrap again without its data:
    /// ```text
    /// Node 1 lists only itself. Nodes 2 and 3 join. Node 1 restarts while its volume is not mounted.
    /// It has no node to ask, forms a new cluster, and serves an empty store beside that of nodes 2 and 3.
    /// ```
    /// A cluster that has several members already must be able to replace them, whichever member leads.
    pub(super) fn check_may_grow(&self, address: &str) -> Result<(), ChangeError> {
        if !self.bootstraps_alone || self.raft.metrics().borrow_watched().membership_config.nodes().count() > 1 {
            return Ok(());
        }
        let id = self.bootstrap.local.node_id;
        let reason = format!(
            "node {id} lists only itself as an initial member and has the state `new`, so it would start a second, \
             empty cluster if it lost its data: restart node {id} with cluster.initial_cluster_state = \
             \"existing\" (--initial-cluster-state existing), which keeps its data"
        );
        Err(ChangeError::Unfit { address: address.to_owned(), reason })
    }

    /// Checks that a node can join this cluster. It needs the same peer protocol, a compatible state machine, and at
    /// least the cluster's feature level and state machine version. It must have no data, or this cluster's data: a
    /// leader that was adding the node may have failed before the addition was committed.
    pub(super) fn check_compatibility(&self, address: &str, hello: &v1::HelloResponse) -> Result<(), ChangeError> {
        let agreed = self.state_machine.machine_versions().agreed;
        let reason = match self.bootstrap.local.cluster_id() {
            _ if hello.protocol_version != d_engine_proto::PEER_PROTOCOL_VERSION => {
                format!(
                    "it uses peer protocol {}, but this node uses {}: upgrade the older node",
                    hello.protocol_version,
                    d_engine_proto::PEER_PROTOCOL_VERSION
                )
            }
            _ if is_too_old(hello) => TOO_OLD.to_owned(),
            _ if !are_state_machines_compatible(self.bootstrap.local.state_machine_name, &hello.state_machine) => {
                format!(
                    "it runs the state machine {:?}, but this cluster runs {:?}: run the same application on every member",
                    hello.state_machine, self.bootstrap.local.state_machine_name
                )
            }
            _ if hello.feature_level < self.forwarding.cluster_feature_level().number() => {
                "it runs an older version that cannot apply this cluster's log: upgrade it first".to_owned()
            }
            _ if hello.machine_version < agreed => format!(
                "the cluster has agreed on version {agreed} of the machine, but it runs version {}: upgrade it first",
                hello.machine_version
            ),
            Some(ours) if hello.cluster_id == 0 || hello.cluster_id == ours => return Ok(()),
            _ => format!(
                "its data belongs to cluster {:016x}: move its data directory aside, and list a member of this cluster \
                 in its cluster.initial_cluster so that it does not form its own cluster again",
                hello.cluster_id
            ),
        };
        Err(ChangeError::Unfit { address: address.to_owned(), reason })
    }

    /// Records the new address of a voter, and demotes the voter to a learner until it has caught up. The process at
    /// the new address may run on a copy of the voter's data directory, so it must not vote at once.
    pub(super) async fn move_voter(&self, view: &ClusterView, id: u32, member: Member) -> Result<(), ChangeError> {
        let other_voters = view.voters().iter().copied().filter(|voter| *voter != id).collect();
        let force = false;
        check_quorum(view, &other_voters, force)?;
        reached!("membership/voter-moved");
        tracing::info!(
            node = id,
            peer = member.peer_address,
            "a voter has a new address, and will vote again once it has caught up"
        );
        self.commit_change(demotion(id, Member { promotable: true, ..member })).await
    }

    pub(super) async fn add_learner(&self, id: u32, member: Member) -> Result<(), ChangeError> {
        tracing::info!(node = id, address = member.peer_address, promotable = member.promotable, "adding a learner");
        self.commit_change(ChangeMembers::AddNodes(BTreeMap::from([(id, member)]))).await
    }

    pub(super) async fn promote(&self, view: &ClusterView, id: u32, force: bool) -> Result<(), ChangeError> {
        if !view.members.contains_key(&id) {
            return Err(ChangeError::NoMember { id: NodeId(id) });
        }
        if view.voters().contains(&id) {
            return Ok(());
        }
        check_caught_up(view, id)?;
        // The match index may stem from an earlier process with this ID, so a hello to the learner has to confirm it.
        if !self.runs_at_recorded_address(view, id).await {
            return Err(ChangeError::NotCaughtUp { id: NodeId(id), behind: None });
        }
        let voters = view.voters().iter().copied().chain([id]).collect();
        check_quorum(view, &voters, force)?;
        // This node may use a move that it has accepted alone only while there are two voters. With a third, it would
        // forget the address and lose the quorum, so the promotion is rejected until the log records the move.
        if !self.peers.addresses.current().accepted_moves_stay_valid_under(std::slice::from_ref(&voters)) {
            return Err(ChangeError::InProgress);
        }
        tracing::info!(node = id, "promoting a learner");
        self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await
    }

    /// Makes a voter a learner that is not promotable. If that voter is this node, transfers leadership instead and
    /// returns `NotLeader`.
    async fn demote(&self, view: &ClusterView, id: u32, force: bool) -> Result<(), ChangeError> {
        let member = view.members.get(&id).ok_or(ChangeError::NoMember { id: NodeId(id) })?;
        let learner = Member { promotable: false, ..member.clone() };
        if !view.voters().contains(&id) {
            return match member.promotable {
                true => self.commit_change(set_member(id, learner)).await,
                false => Ok(()),
            };
        }
        let voters: BTreeSet<u32> = view.voters().iter().copied().filter(|voter| *voter != id).collect();
        if voters.is_empty() {
            return Err(ChangeError::LastVoter { id: NodeId(id) });
        }
        check_quorum(view, &voters, force)?;
        if id == self.bootstrap.local.node_id {
            reached!("membership/leader-demoted");
            let any_successor = None;
            self.transfer.run(any_successor).await.map_err(ChangeError::HandOver)?;
            return Err(ChangeError::NotLeader);
        }
        tracing::info!(node = id, "demoting a voter to a learner");
        self.commit_change(demotion(id, learner)).await
    }

    /// Returns once the change is committed and visible in this node's membership.
    pub(super) async fn commit_change(&self, change: ChangeMembers<u32, Member>) -> Result<(), ChangeError> {
        let precondition = None;
        self.commit_change_if(change, precondition).await.map(drop)
    }

    /// As [`commit_change`](Self::commit_change), if the precondition holds. Returns the new membership's position.
    pub(super) async fn commit_change_if(
        &self,
        change: ChangeMembers<u32, Member>,
        precondition: Option<Precondition<TypeConfig>>,
    ) -> Result<LogId, ChangeError> {
        let interrupted = |reason: String| ChangeError::Interrupted { reason };
        let timeout = self.transfer.timings.liveness_timeout();
        let membership_log_id = *self.raft.metrics().borrow_watched().membership_config.log_id();
        // A sole voter's leader lease never expires. This change may add a voter, so the lease needs an expiry first.
        self.leadership.limit_sole_voter_lease(membership_log_id.map(|id| id.index()));
        let position = match change_membership(&self.raft, change, precondition, timeout).await {
            Ok(response) => response.log_id,
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ))) => {
                reached!("membership/change-in-progress");
                return Err(ChangeError::InProgress);
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                reached!("membership/change-interrupted");
                return Err(interrupted("leadership was lost".to_owned()));
            }
            Err(error) => return Err(interrupted(error.to_string())),
        };
        let mut metrics = self.raft.metrics();
        loop {
            if *metrics.borrow_watched().committed_membership_config.log_id() >= Some(position) {
                return Ok(position);
            }
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                return Err(interrupted("the node is shutting down".to_owned()));
            }
        }
    }
}

pub(super) fn set_member(id: u32, member: Member) -> ChangeMembers<u32, Member> {
    ChangeMembers::SetNodes(BTreeMap::from([(id, member)]))
}

/// Makes a voter a learner with this record.
pub(super) fn demotion(id: u32, member: Member) -> ChangeMembers<u32, Member> {
    ChangeMembers::Batch(vec![set_member(id, member), ChangeMembers::RemoveVoters(BTreeSet::from([id]))])
}
