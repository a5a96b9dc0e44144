//! openraft's network: its appends, votes, transfers and snapshots to one peer.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::v1;
use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::acknowledged::FollowerSession;
use super::appends::{AppendPipeline, PeerStream, entry_bytes, yield_if_commit_only};
use super::lease_heartbeats::LeaseHeartbeats;
use super::links::{ConnectionClass, root_cause_text, with_timeout};
use super::raft_network::RaftNetwork;
use super::snapshot_sender::send_snapshot;
use super::wire::{
    append_result_from_wire, append_to_wire, log_id_to_wire, unreachable_error, vote_request_to_wire,
    vote_response_from_wire, vote_to_wire,
};
use crate::clock::Moment;
use crate::consensus::cluster::PeerTable;
use crate::consensus::election::VOTE_TIMEOUT;
use crate::consensus::log::RaftSnapshot;
use crate::consensus::snapshots::Snapshot;
use crate::consensus::types::{LogId, Member, RaftVote, TypeConfig, to_log_position};
use crate::limits::APPENDS_IN_FLIGHT_MAX;

/// If the first request of a stream has at least this many bytes of entries, an empty append first checks whether the
/// member already has the entries.
const PROBE_FIRST_BYTES: usize = 64 << 10;

/// A request with at least this many bytes of entries may, with its headers, be lost on a link with a wrong MTU.
const LARGE_PACKET_BYTES: usize = 512;

const SNAPSHOT_FAILURES_MAX: usize = 8;

impl RaftNetworkFactory<TypeConfig> for Arc<RaftNetwork> {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u32, node: &Member) -> RaftClient {
        RaftClient::new(self, target, node, ConnectionClass::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u32, node: &Member) -> RaftClient {
        self.peers.table.update(target, |peer| peer.latency.clear_pending_heartbeats());
        RaftClient::new(self, target, node, ConnectionClass::Control)
    }
}

pub(crate) struct RaftClient {
    network: Arc<RaftNetwork>,
    target: u32,
    member: Member,
    class: ConnectionClass,
    heartbeats: LeaseHeartbeats,
    snapshot_failures: Vec<String>,
}

impl RaftClient {
    fn new(network: &Arc<RaftNetwork>, target: u32, member: &Member, class: ConnectionClass) -> Self {
        Self {
            network: Arc::clone(network),
            target,
            member: member.clone(),
            class,
            heartbeats: LeaseHeartbeats::default(),
            snapshot_failures: Vec::new(),
        }
    }

    fn control_client(&self) -> Result<PeerClient<Channel>, RPCError<TypeConfig>> {
        let address = self.network.peers.address_of(self.target, &self.member);
        self.network.peers.client(&address, ConnectionClass::Control).map_err(unreachable_error)
    }

    fn route(&self) -> v1::Route {
        self.network.peers.route(self.target, self.member.incarnation)
    }

    fn follower(&self, leader_vote: RaftVote) -> FollowerSession {
        FollowerSession { id: self.target, incarnation: self.member.incarnation, leader_vote }
    }

    fn timeout(&self) -> Duration {
        self.network.peers.timeout(self.target, &self.member)
    }

    fn append_timeout(&self) -> Duration {
        let link_timeout = self.timeout();
        self.network.peers.table.get(self.target, |peer| peer.latency.append_timeout(Moment::now(), link_timeout))
    }

    fn check_may_send(&self) -> Result<(), Unreachable<TypeConfig>> {
        if self.network.failover.must_stop_sending() {
            Err(Unreachable::from_string("this leader has no quorum"))
        } else {
            Ok(())
        }
    }

    fn check_may_campaign(&self, request: &VoteRequest<TypeConfig>) -> Result<(), Unreachable<TypeConfig>> {
        if self.network.failover.must_delay_campaign(request) {
            Err(Unreachable::from_string("it is too early to campaign"))
        } else {
            Ok(())
        }
    }

    /// Probes with empty appends before a large first request of a stream is sent. If the member already has some of
    /// the request's entries, or would reject them, returns the probe's response, which stands in for the response to
    /// the request. `None` means that the request has to be sent.
    ///
    /// There are two reasons to probe. A new leader finds where a member's log diverges from its own by opening one
    /// stream after another, each with one request, and that search must succeed even if large packets are lost. Also,
    /// a broken stream may have delivered entries that were never acknowledged, and these need not be sent again.
    ///
    /// openraft accepts a match anywhere from `prev_log_id` to the last entry, and continues from there.
    async fn probe_before_sending(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<Option<AppendResult<TypeConfig>>, RPCError<TypeConfig>> {
        let bytes = entry_bytes(request);
        if bytes < LARGE_PACKET_BYTES {
            return Ok(None);
        }
        // First, probe the latest entry that the member may already have. From another leader, it can have received
        // only entries of earlier terms. If the request has none of those and is very large, probe its last entry.
        let mut latest_first = request.entries.iter().rev().map(|entry| entry.log_id);
        let last_if_very_large = latest_first.clone().next().filter(|_| bytes >= PROBE_FIRST_BYTES);
        let last_of_earlier_term =
            latest_first.find(|id| to_log_position(id).term.get() < request.vote.leader_id().term);
        if let Some(entry) = last_of_earlier_term.or(last_if_very_large) {
            let response = self.probe_entry(request.vote, entry).await?;
            if !matches!(response, Err(AppendError::Conflict { .. })) {
                return Ok(Some(response));
            }
        }
        // Next, probe the entry before the request's entries, unless the member has just acknowledged that entry.
        let acknowledged = self.network.acknowledged.last_log_id(self.follower(request.vote));
        let Some(previous) = request.prev_log_id.filter(|previous| Some(*previous) != acknowledged) else {
            return Ok(None);
        };
        let response = self.probe_entry(request.vote, previous).await?;
        // A match that openraft already knows would make it repeat this request forever.
        let is_new_to_openraft = response.is_err() || Some(previous) > acknowledged;
        Ok(is_new_to_openraft.then_some(response))
    }

    async fn probe_entry(
        &mut self,
        vote: RaftVote,
        entry: LogId,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let empty = AppendEntriesRequest { vote, prev_log_id: Some(entry), entries: Vec::new(), leader_commit: None };
        let requests = stream::iter([append_to_wire(Some(self.route()), empty)]);
        let (mut client, requests) = self
            .network
            .prepare_append_stream(self.target, &self.member, self.class, requests)
            .map_err(unreachable_error)?;
        let call = with_timeout(self.append_timeout(), async move {
            let response = client.append(requests).await?.into_inner().message().await?;
            response.ok_or_else(|| Status::unavailable("the peer closed the append stream"))
        });
        let response = call.await.map_err(|status| self.network.peers.unreachable_error(self.target, status))?;
        // Recorded before openraft sees the response, so that the leader lease never outlasts the peer's vote promise.
        self.network.promise_durations.note_response(self.target, &response);
        self.network.acknowledged.note_response(self.follower(vote), &response);
        append_result_from_wire(response, self.network.peers.local.node_id)
    }
}

impl NetBackoff<TypeConfig> for RaftClient {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for RaftClient {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.class == ConnectionClass::Control {
            let responses = stream::unfold((self, input), move |(this, mut input)| async move {
                let request = input.next().await?;
                let response = this.heartbeats.send(&this.network, this.target, &this.member, request).await;
                Some((response, (this, input)))
            });
            return Box::pin(async { Ok(responses.boxed()) });
        }
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            // Only new streams are checked. A stream that is already open gets no new entries while there is no quorum.
            self.check_may_send()?;
            let (peer, response_timeout, began) = (self.target, self.append_timeout(), Moment::now());
            let table = Arc::clone(&self.network.peers.table);
            let note_failure = move |_: &RPCError<TypeConfig>| {
                table.update(peer, |record| {
                    record.replication_failed_at = Some(Moment::now());
                    record.latency.note_append_failure(Moment::now(), began, response_timeout);
                });
            };
            if let Some(response) = self.probe_before_sending(&first).await.inspect_err(&note_failure)? {
                return Ok(stream::iter([Ok(response)]).boxed());
            }
            let (requests, outgoing) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
            let outgoing = ReceiverStream::new(outgoing).then(yield_if_commit_only);
            let (mut client, outgoing) = self
                .network
                .prepare_append_stream(peer, &self.member, self.class, outgoing)
                .map_err(unreachable_error)?;
            // The stream is opened on the first poll for a response, so that the first request is sent along: a new
            // leader opens one stream after another until it has found where its log and the peer's diverge.
            let opened = async move { client.append(outgoing).await.map(Response::into_inner) };
            let (network, table, follower) =
                (Arc::clone(&self.network), Arc::clone(&self.network.peers.table), self.follower(first.vote));
            let responses = opened
                .try_flatten_stream()
                .inspect_ok(move |response| {
                    // As in `probe_entry`, the vote promise is recorded before openraft sees the response.
                    network.promise_durations.note_response(peer, response);
                    network.acknowledged.note_response(follower, response);
                })
                .inspect_err(move |status| table.update(peer, |it| it.last_failure = Some(root_cause_text(status))))
                .boxed();
            let peer_count = self.network.peers.links.peer_count();
            let force_snapshot_below = Arc::clone(&self.network.force_snapshot_below);
            let peer_stream =
                PeerStream { peer, requests, responses, response_timeout, peer_count, force_snapshot_below };
            Ok(AppendPipeline::new(
                first,
                input,
                Some(self.route()),
                Arc::clone(&self.network.announced_commit),
                peer_stream,
            )
            .inspect_err(note_failure)
            .boxed())
        })
    }
}

impl NetVote<TypeConfig> for RaftClient {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.network.leadership.vote_promise.forbids_vote(Moment::now(), &rpc) {
            return Err(unreachable_error(Status::failed_precondition("the leader may still hold its lease")));
        }
        let timeout = if guard!("election-backoff") { VOTE_TIMEOUT.max(self.timeout()) } else { option.soft_ttl() };
        let mut client = self.control_client()?;
        let call = client.vote(vote_request_to_wire(self.route(), &rpc, &self.network.peers.own_address()));
        let response = with_timeout(timeout, call).await.map_err(unreachable_error)?.into_inner();
        vote_response_from_wire(response, self.network.peers.local.node_id)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_may_campaign(&rpc)?;
        let mut client = self.control_client()?;
        let call = client.pre_vote(vote_request_to_wire(self.route(), &rpc, &self.network.peers.own_address()));
        // Twice the timeout: the voter may first send a hello to this node's address, to check that it is no clone.
        let response = with_timeout(2 * self.timeout(), call).await.map_err(unreachable_error)?.into_inner();
        if response.granted {
            // Meanwhile, this node may have heard from its leader, or have deferred to another candidate.
            self.check_may_campaign(&rpc)?;
        }
        vote_response_from_wire(response, self.network.peers.local.node_id)
    }
}

impl NetTransferLeader<TypeConfig> for RaftClient {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = v1::TransferLeaderRequest {
            route: Some(self.route()),
            from_leader: Some(vote_to_wire(req.from_leader())),
            to: *req.to_node_id(),
            last_log: req.last_log_id().map(log_id_to_wire),
            is_manual: self
                .network
                .leadership
                .manual_transfer
                .is_requested(req.from_leader().leader_id().term, *req.to_node_id()),
        };
        let mut client = self.control_client()?;
        with_timeout(self.timeout(), client.transfer_leader(request)).await.map_err(unreachable_error)?;
        Ok(Ok(()))
    }
}

impl NetSnapshot<TypeConfig> for RaftClient {
    type SnapshotData = Arc<Snapshot>;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.check_may_send()?;
        let index = snapshot.snapshot.position().index.get();
        // Looked up for every attempt, because openraft retries with the member's record from the first attempt.
        let address = self.network.peers.address_of(self.target, &self.member);
        self.network
            .peers
            .too_old
            .check_address(&address)
            .map_err(|status| Unreachable::from_string(status.message()))?;
        // Recorded at the start, because the member may install the snapshot even if its response is lost.
        self.network.snapshot_recipients.lock().insert(self.target);
        let transfer = SnapshotTransfer { table: &self.network.peers.table, id: self.target };
        let sent = tokio::select! {
            closed = cancel => Err(closed),
            sent = send_snapshot(&self.network, self.route(), &address, vote, snapshot.snapshot) => Ok(sent),
        };
        drop(transfer);
        match sent? {
            Ok(vote) => {
                self.snapshot_failures.clear();
                tracing::info!(to = self.target, index, "the member has received the snapshot");
                Ok(SnapshotResponse::new(vote))
            }
            Err(status) => {
                self.network.peers.table.update(self.target, |peer| peer.replication_failed_at = Some(Moment::now()));
                let reason = root_cause_text(&status);
                // Logged once per reason: openraft retries several times a second, and behind a proxy the reasons
                // alternate.
                if !self.snapshot_failures.contains(&reason) {
                    let summary = match status.code() {
                        Code::ResourceExhausted => {
                            "the receiver's disk cannot store the snapshot; the transfer will be retried"
                        }
                        _ => "sending a snapshot was interrupted; it resumes where it stopped",
                    };
                    tracing::warn!(to = self.target, index, reason, "{summary}");
                    self.snapshot_failures.truncate(SNAPSHOT_FAILURES_MAX - 1);
                    self.snapshot_failures.insert(0, reason);
                }
                Err(StreamingError::Unreachable(Unreachable::from_string(status.message())))
            }
        }
    }
}

/// A snapshot transfer in progress. It is a guard because openraft cancels a transfer by dropping its future.
struct SnapshotTransfer<'a> {
    table: &'a PeerTable,
    id: u32,
}

impl Drop for SnapshotTransfer<'_> {
    fn drop(&mut self) {
        self.table.update(self.id, |peer| (peer.is_storing_snapshot, peer.replication_failed_at) = (false, None));
    }
}
