//! Membership changes and leadership transfer for etcd's clients: `etcdserverpb.Cluster` and `Maintenance/MoveLeader`.
//!
//! In etcd, a member is added first and started afterwards, and counts towards the quorum at once. In d-engine, the new
//! member is a learner until it has started and caught up, so a mistyped URL cannot cost the quorum. Such a learner is
//! *promotable*: the leader makes it a voter without a further request. The member list nevertheless shows the role
//! that the client requested. Apart from that, the members and their roles are those of d-engine's own API.
//!
//! Members announce their own addresses, and the leader records them in the membership. After `MemberUpdate`, a member
//! still announces its old peer address until it restarts with the new one. So the leader saves the old address in the
//! member's `EtcdMemberInfo` when it makes the update, and then ignores that address in the member's announcements.

use d_engine_common::quorum::Quorum;
use d_engine_proto::etcd::cluster_server::Cluster;
use d_engine_proto::v1::change_member_request::Change;
use d_engine_proto::{ErrorCode, NodeId, etcd, v1};
use tonic::{Code, Request, Response, Status};

use super::error::{EtcdError, MEMBER_NOT_FOUND, etcd_status, to_status};
use super::{EtcdService, RequestContext, to_etcd_header};
use crate::config::{EtcdMemberInfo, MemberUrl};
use crate::consensus::{ReportedMember, ReportedMembers, Role};
use crate::engine::{Deadline, Engine, EngineError};
use crate::services::RpcResult;
use crate::tls::ConnectionInfo;

const AUDIT_METHOD: &str = "Cluster/ChangeMember";

/// The range of IDs for added members. IDs are random, so that the data directory of a removed member matches no later
/// member, and far above the IDs that operators choose.
const RANDOM_ID_RANGE: std::ops::Range<u32> = 1 << 24..1 << 31;

const BAD_URLS: EtcdError = (Code::InvalidArgument, "given member URLs are invalid");
const URL_EXISTS: EtcdError = (Code::FailedPrecondition, "Peer URLs already exists");
const TOO_FEW_STARTED: EtcdError =
    (Code::FailedPrecondition, "re-configuration failed due to not enough started members");
const UNHEALTHY: EtcdError = (Code::Unavailable, "unhealthy cluster");
const NOT_LEARNER: EtcdError = (Code::FailedPrecondition, "can only promote a learner member");
const LEARNER_NOT_READY: EtcdError =
    (Code::FailedPrecondition, "can only promote a learner member which is in sync with leader");
const NOT_LEADER: EtcdError = (Code::FailedPrecondition, "not leader");
const BAD_TRANSFEREE: EtcdError = (Code::FailedPrecondition, "bad leader transferee");

#[tonic::async_trait]
impl Cluster for EtcdService {
    async fn member_add(&self, request: Request<etcd::MemberAddRequest>) -> RpcResult<etcd::MemberAddResponse> {
        let (RequestContext { engine, deadline }, old_members) = self.authorize_member_change(&request).await?;
        let peer_address = peer_url(&request.get_ref().peer_ur_ls)?.address;
        check_peer_address_unused(&old_members, &peer_address)?;
        self.check_startup_delay(&old_members)?;
        self.check_quorum_after_add(&old_members).await?;
        let (id, promotable) = (fastrand::u32(RANDOM_ID_RANGE), !request.get_ref().is_learner);
        let placement = v1::MemberPlacement { id, peer_address: peer_address.clone(), is_new: true, promotable };
        let added = engine.add_or_update_member_via_leader(placement, deadline).await;
        if let Err(error) = engine.audit_result(AUDIT_METHOD, added) {
            let check = |current: &ReportedMembers| check_peer_address_unused(current, &peer_address);
            return Err(failed_change_status(&engine, error, deadline, check).await);
        }
        let members = self.members_after_change(&request, deadline).await?;
        let member = members.iter().find(|member| member.id == u64::from(id)).cloned();
        Ok(Response::new(etcd::MemberAddResponse { header: self.current_header(), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<etcd::MemberRemoveRequest>,
    ) -> RpcResult<etcd::MemberRemoveResponse> {
        let (RequestContext { engine, deadline }, old_members) = self.authorize_member_change(&request).await?;
        let (id, found) = find_member(&old_members, request.get_ref().id)?;
        if found.is_voter {
            if count_voters(&old_members) == 1 {
                return Err(etcd_status(TOO_FEW_STARTED));
            }
            self.check_startup_delay(&old_members)?;
        }
        if let Err(error) = engine.change_member_via_leader(Change::Remove(v1::RemoveMember { id }), deadline).await {
            let check = |current: &ReportedMembers| find_member(current, id.into()).map(drop);
            return Err(failed_change_status(&engine, error, deadline, check).await);
        }
        // Builds the list from the earlier membership, because this node may be the removed member, which receives no
        // further log entries.
        let mut members = self.etcd_members(&request, &old_members);
        members.retain(|member| member.id != u64::from(id));
        // Any other node waits until it has applied the removal, so that its next member list shows it.
        if engine.consensus().node_id() != NodeId(id) {
            let _ = engine.wait_for_read_barrier(deadline).await;
        }
        Ok(Response::new(etcd::MemberRemoveResponse { header: self.current_header(), members }))
    }

    async fn member_update(
        &self,
        request: Request<etcd::MemberUpdateRequest>,
    ) -> RpcResult<etcd::MemberUpdateResponse> {
        let (RequestContext { engine, deadline }, mut membership) = self.authorize_member_change(&request).await?;
        let MemberUrl { is_tls, address: peer_address } = peer_url(&request.get_ref().peer_ur_ls)?;
        if self.settings.peer_port_has_tls.is_some_and(|has_tls| has_tls != is_tls) {
            // In etcd, this update is the first step of a migration to TLS. Here the membership records no scheme.
            tracing::warn!(
                peer_address,
                "the scheme of a peer URL changes only when all members restart with the new one"
            );
        }
        let (id, ReportedMember { member, .. }) = find_member(&membership, request.get_ref().id)?;
        if member.peer_address != peer_address {
            check_peer_address_unused(&membership, &peer_address)?;
            // Without an `EtcdMemberInfo`, the leader has nowhere to save the old address, so the member's next
            // announcement of that address would undo the update.
            if member.has_started() && EtcdMemberInfo::parse(&member.application_address).is_none() {
                return Err(Status::failed_precondition(
                    "etcdserver: a member without cluster.name reports its own address: restart it with the new address \
                     in cluster.initial_cluster",
                ));
            }
            let placement = v1::MemberPlacement { id, peer_address: peer_address.clone(), ..Default::default() };
            engine
                .audit_result(AUDIT_METHOD, engine.add_or_update_member_via_leader(placement, deadline).await)
                .map_err(change_status)?;
            // Waits until this node has applied the change, unless its own address has changed: the leader no longer
            // reaches it then.
            if engine.consensus().node_id() != NodeId(id) {
                let _ = engine.wait_for_read_barrier(deadline).await;
            }
            membership.entry(NodeId(id)).and_modify(|moved| moved.member.peer_address = peer_address);
        }
        let members = self.etcd_members(&request, &membership);
        Ok(Response::new(etcd::MemberUpdateResponse { header: self.current_header(), members }))
    }

    async fn member_list(&self, request: Request<etcd::MemberListRequest>) -> RpcResult<etcd::MemberListResponse> {
        let engine = self.authenticator.engine_for_caller(&request);
        engine.audit_result("Cluster/Members", engine.authorize_any_user()).map_err(to_status)?;
        let membership = if request.get_ref().linearizable {
            let RequestContext { engine, deadline } = self.request_context(&request).await?;
            engine.linearizable_members(deadline).await.map_err(to_status)?
        } else {
            engine.check_is_member().map_err(to_status)?;
            engine.consensus().reported_members()
        };
        // etcd's responses about members have no revision.
        let header = self.current_header().map(|header| etcd::ResponseHeader { revision: 0, ..header });
        let members = self.etcd_members(&request, &membership);
        Ok(Response::new(etcd::MemberListResponse { header, members }))
    }

    async fn member_promote(
        &self,
        request: Request<etcd::MemberPromoteRequest>,
    ) -> RpcResult<etcd::MemberPromoteResponse> {
        let (RequestContext { engine, deadline }, old_members) = self.authorize_member_change(&request).await?;
        let (id, ReportedMember { member, is_voter, .. }) = find_member(&old_members, request.get_ref().id)?;
        if is_voter {
            return Err(etcd_status(NOT_LEARNER));
        }
        if !member.has_started() {
            return Err(etcd_status(LEARNER_NOT_READY));
        }
        let promoted = engine.change_member_via_leader(Change::Promote(v1::PromoteMember { id }), deadline).await;
        promoted.map_err(|error| {
            if is_forbidden_by_cluster_state(&error) { etcd_status(LEARNER_NOT_READY) } else { to_status(error) }
        })?;
        let members = self.members_after_change(&request, deadline).await?;
        Ok(Response::new(etcd::MemberPromoteResponse { header: self.current_header(), members }))
    }
}

impl EtcdService {
    /// `Maintenance/MoveLeader`, which only the leader serves, as in etcd.
    pub(super) async fn transfer_leadership(
        &self,
        request: &Request<etcd::MoveLeaderRequest>,
    ) -> Result<etcd::MoveLeaderResponse, Status> {
        const TRANSFER_AUDIT_METHOD: &str = "Cluster/TransferLeadership";
        let (engine, deadline) = (self.authenticator.engine_for_caller(request), self.deadlines.for_request(request)?);
        engine
            .audit_if_denied(TRANSFER_AUDIT_METHOD, engine.authorize_admin_linearizably(deadline).await)
            .map_err(to_status)?;
        if engine.consensus().role() != Role::Leader {
            return Err(etcd_status(NOT_LEADER));
        }
        let target = find_member(&engine.consensus().reported_members(), request.get_ref().target_id);
        let Ok((to, ReportedMember { is_voter: true, .. })) = target else {
            return Err(etcd_status(BAD_TRANSFEREE));
        };
        let term = engine.consensus().term();
        let transferred = engine.transfer_leadership(v1::TransferLeadershipRequest { to }, deadline).await;
        match engine.audit_result(TRANSFER_AUDIT_METHOD, transferred) {
            Ok(response) => Ok(etcd::MoveLeaderResponse { header: to_etcd_header(response.header) }),
            // If the term has risen, an election has taken place during the transfer.
            Err(EngineError::MembersForbid { .. }) if engine.consensus().term() > term => {
                Err(etcd_status((Code::Unavailable, "leader changed")))
            }
            Err(EngineError::NotLeader { .. }) => Err(etcd_status(NOT_LEADER)),
            Err(error) => Err(change_status(error)),
        }
    }

    async fn authorize_member_change<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(RequestContext, ReportedMembers), Status> {
        let context = self.request_context(request).await?;
        let engine: &Engine = &context.engine;
        // Checked first, so that a denial is audited and reveals nothing, even if the member does not exist.
        engine
            .audit_if_denied(AUDIT_METHOD, engine.authorize_admin_linearizably(context.deadline).await)
            .map_err(to_status)?;
        let membership = engine.linearizable_members(context.deadline).await.map_err(to_status)?;
        Ok((context, membership))
    }

    /// Rejects a change within `etcd.member_change_delay_ms` of this node's start, unless there is only one voter.
    /// This imitates etcd's `--strict-reconfig-check`, which considers a cluster unhealthy until the member has been
    /// connected to its peers for some time. A member that has just started cannot meet that condition.
    fn check_startup_delay(&self, membership: &ReportedMembers) -> Result<(), Status> {
        let is_early = self.started.elapsed() < self.settings.config.member_change_delay;
        if is_early && count_voters(membership) > 1 { Err(etcd_status(UNHEALTHY)) } else { Ok(()) }
    }

    /// etcd's strict reconfiguration check: the reachable voters must still be a quorum after adding a voter that is
    /// down. A single voter is exempt, because its cluster could never grow. The check has no setting of its own: it is
    /// enabled together with the startup delay, by a nonzero `etcd.member_change_delay_ms`.
    async fn check_quorum_after_add(&self, membership: &ReportedMembers) -> Result<(), Status> {
        let voters = count_voters(membership);
        let is_exempt = voters == 1 || self.settings.config.member_change_delay.is_zero();
        let quorum = Quorum::of(voters + 1);
        let consensus = self.authenticator.engine_without_permission_checks().consensus();
        if is_exempt || quorum.is_reached_by(consensus.count_responding_voters(membership).await) {
            return Ok(());
        }
        Err(etcd_status(UNHEALTHY))
    }

    async fn members_after_change<T>(
        &self,
        request: &Request<T>,
        deadline: Deadline,
    ) -> Result<Vec<etcd::Member>, Status> {
        let engine = self.authenticator.engine_without_permission_checks();
        let membership =
            engine.linearizable_members(deadline).await.map_err(|_| etcd_status(super::error::TIMED_OUT))?;
        Ok(self.etcd_members(request, &membership))
    }

    fn etcd_members<T>(&self, request: &Request<T>, membership: &ReportedMembers) -> Vec<etcd::Member> {
        // The client URLs get the scheme with which the client has connected to this node.
        let uses_tls = request.extensions().get::<ConnectionInfo>().is_some_and(|caller| caller.uses_tls);
        let url = |is_tls, address: &str| match address {
            "" => Vec::new(),
            _ => vec![MemberUrl { is_tls, address: address.to_owned() }.to_string()],
        };
        let is_started_by_etcd_command = self.settings.config.mode.is_some();
        let to_etcd = |(id, ReportedMember { member, is_voter, .. }): (&NodeId, &ReportedMember)| {
            let member_info = EtcdMemberInfo::parse(&member.application_address);
            // etcd's members have these traits: each has a name (`cluster.name`), and is added before it starts.
            let is_named_or_unstarted = member_info.is_some() || !member.has_started();
            let (name, client_ur_ls) = match member_info {
                // Tools recognize a member that has not started by its empty name.
                _ if !member.has_started() => (String::new(), Vec::new()),
                Some(EtcdMemberInfo { name, client_urls, .. }) if !client_urls.is_empty() => {
                    (name.to_owned(), client_urls.into_iter().map(str::to_owned).collect())
                }
                // A restore records the peer address as a placeholder for the client address. A node started with
                // `d-engine etcd` shows no client URL until the member has announced the real one.
                Some(EtcdMemberInfo { name, .. })
                    if is_started_by_etcd_command && member.client_address == member.peer_address =>
                {
                    (name.to_owned(), Vec::new())
                }
                Some(EtcdMemberInfo { name, .. }) => (name.to_owned(), url(uses_tls, &member.client_address)),
                None => (format!("node-{id}"), url(uses_tls, &member.client_address)),
            };
            etcd::Member {
                id: id.get().into(),
                name,
                peer_ur_ls: url(self.settings.peer_port_has_tls.unwrap_or(uses_tls), &member.peer_address),
                client_ur_ls,
                // In etcd, a member that was not added as a learner is a voter at once. So a promotable learner is
                // shown as a voter, unless it runs without `cluster.name`.
                is_learner: !(*is_voter || member.promotable && is_named_or_unstarted),
            }
        };
        membership.iter().map(to_etcd).collect()
    }
}

fn find_member(membership: &ReportedMembers, id: u64) -> Result<(u32, ReportedMember), Status> {
    let id = u32::try_from(id).map_err(|_| etcd_status(MEMBER_NOT_FOUND))?;
    Ok((id, membership.get(&NodeId(id)).ok_or_else(|| etcd_status(MEMBER_NOT_FOUND))?.clone()))
}

fn count_voters(membership: &ReportedMembers) -> usize {
    membership.values().filter(|member| member.is_voter).count()
}

fn check_peer_address_unused(membership: &ReportedMembers, peer_address: &str) -> Result<(), Status> {
    let is_used = membership.values().any(|other| other.member.peer_address == peer_address);
    if is_used { Err(etcd_status(URL_EXISTS)) } else { Ok(()) }
}

/// The status of a failed membership change. The request may be a client's retry, which the leader has rejected because
/// the client's first request made the same change in the meantime. So `check` runs again on the current membership,
/// and returns etcd's error for a change that is already made, which clients such as kubeadm recognize.
async fn failed_change_status(
    engine: &Engine,
    error: EngineError,
    deadline: Deadline,
    check: impl FnOnce(&ReportedMembers) -> Result<(), Status>,
) -> Status {
    if is_forbidden_by_cluster_state(&error)
        && let Ok(membership) = engine.linearizable_members(deadline).await
        && let Err(status) = check(&membership)
    {
        return status;
    }
    change_status(error)
}

/// Picks the URL that sorts first, because a member has only one peer address. Fails if any URL is malformed, or if the
/// picked one has port 0, to which no peer can connect.
fn peer_url(urls: &[String]) -> Result<MemberUrl, Status> {
    let urls: Result<Vec<_>, _> = urls.iter().map(|url| MemberUrl::parse(url.trim())).collect();
    let lowest_url = urls.ok().and_then(|urls| urls.into_iter().min());
    lowest_url.filter(|url| !url.address.ends_with(":0")).ok_or_else(|| etcd_status(BAD_URLS))
}

/// Whether a change was rejected because the state of the cluster does not allow it: by this node (`MembersForbid`), or
/// by the leader to which this node forwarded it (`Rejected`).
fn is_forbidden_by_cluster_state(error: &EngineError) -> bool {
    matches!(
        error,
        EngineError::MembersForbid { .. }
            | EngineError::Rejected { code: ErrorCode::FailedPrecondition, cause: None, .. }
    )
}

/// Converts the error of a membership change, and preserves the leader's reason. [`to_status`] would report any
/// rejection with `FailedPrecondition` as "key not found".
fn change_status(error: EngineError) -> Status {
    match is_forbidden_by_cluster_state(&error) {
        true => Status::failed_precondition(format!("etcdserver: {error}")),
        false => to_status(error),
    }
}
