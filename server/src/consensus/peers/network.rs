//! The requests that this node sends to its peers. Each peer has a connection for each `ConnectionClass`. For example,
//! `Data` carries log entries, and `Control` carries heartbeats, votes and other small requests.
//!
//! Every request or stream begins with a [`v1::Route`], which identifies the sender and the incarnation of the intended
//! receiver. A receiver with another incarnation rejects the request.
//!
//! A *clone* is a second process on a copy of a member's data directory. It differs from the member only in its random
//! process ID, and the member is whichever process responds at the member's address.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::v1::peer_client::PeerClient;
use d_engine_proto::{LogIndex, v1};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt, TryFutureExt, TryStreamExt, stream};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use super::acknowledged::{AcknowledgedEntries, FollowerSession};
use super::addresses::Addresses;
use super::appends::{AnnouncedCommit, AppendPipeline, PeerStream, entry_bytes, yield_if_commit_only};
use super::connectivity::Connectivity;
use super::forwarder::{ForwardError, Forwarder};
use super::identity::LocalIdentity;
use super::lease_heartbeats::{LeaseExtensions, LeaseHeartbeats};
use super::levels::PeerFeatureLevels;
use super::links::{ConnectionClass, Link, Links, root_cause_text, with_timeout};
use super::silent_leader::SilentLeaderCheck;
use super::snapshot_sender::send_snapshot;
use super::state_hash::StateHash;
use super::too_old::TooOldNodes;
use super::wire::{
    append_result_from_wire, append_to_wire, log_id_to_wire, unreachable_error, vote_request_to_wire,
    vote_response_from_wire, vote_to_wire,
};
use crate::clock::Moment;
use crate::consensus::cluster::PeerTable;
use crate::consensus::election::{Failover, LeaderInfo, Leadership, VOTE_TIMEOUT, VotePromiseDurations};
use crate::consensus::log::RaftSnapshot;
use crate::consensus::snapshots::{Snapshot, SnapshotCatchUpTracker};
use crate::consensus::types::{LogId, Member, RaftVote, TypeConfig, to_log_position};
use crate::limits::{APPENDS_IN_FLIGHT_MAX, FORWARDED_ANSWER_BYTES_MAX};
use crate::metrics::Metrics;
use crate::state_machine::StoreTime;
use crate::storage::FileIoGate;

/// If the first request of a stream has at least this many bytes of entries, an empty append first checks whether the
/// member already has the entries.
const PROBE_FIRST_BYTES: usize = 64 << 10;

/// A request with at least this many bytes of entries may, with its headers, be lost on a link with a wrong MTU.
const LARGE_PACKET_BYTES: usize = 512;

/// How many reasons for failed snapshot transfers are remembered, so that they are not logged again.
const SNAPSHOT_FAILURES_MAX: usize = 8;

/// The result of a `ReadIndex` round, which a quorum has confirmed to the current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfirmedReadIndex {
    /// The log has to be applied up to this index before the read is served.
    pub(crate) index: LogIndex,
    /// The leader's store time after the confirmation, and so after the arrival of every read that shares the
    /// confirmation.
    pub(crate) store_time: StoreTime,
}

/// Connections to the peers. All copies of this value share them.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(super) local: Arc<LocalIdentity>,
    pub(super) links: Arc<Links>,
    pub(super) leadership: Arc<Leadership>,
    pub(crate) addresses: Arc<Addresses>,
    /// For each member, the address that was last checked, and the ID of the process that responded there.
    processes: Arc<Mutex<HashMap<u32, (String, u64)>>>,
    pub(crate) table: Arc<PeerTable>,
    pub(crate) feature_levels: Arc<PeerFeatureLevels>,
    /// The nodes that this node rejects because of their release.
    pub(crate) too_old: Arc<TooOldNodes>,
    /// The progress of the members that are catching up from a snapshot.
    pub(crate) catch_ups: Arc<SnapshotCatchUpTracker>,
    /// Which members are connected to each other, for the readiness check.
    pub(crate) connectivity: Arc<Connectivity>,
    /// The highest commit index that was sent to any peer. A lease read waits until that index is applied.
    pub(crate) announced_commit: Arc<AnnouncedCommit>,
    /// For how long each peer promises to vote for no other node after it has acknowledged this leader.
    pub(crate) promise_durations: Arc<VotePromiseDurations>,
    /// Until when peers on slow links have extended their promise not to vote, so that the leader can keep its lease.
    pub(crate) lease_extensions: Arc<LeaseExtensions>,
    /// Decides when this node may campaign, grant a pre-vote, and send as a leader.
    pub(crate) failover: Arc<Failover>,
    /// The last entry that each member has acknowledged. Heartbeats carry its log ID to detect a rolled-back member.
    pub(super) acknowledged: Arc<AcknowledgedEntries>,
    /// Up to this index, the log is purged even if a peer still needs it. A peer with a lower match index gets a
    /// snapshot instead.
    pub(crate) force_snapshot_below: Arc<AtomicU64>,
    /// The members to which this node has sent a snapshot, and which would therefore share any corruption of its state.
    /// A member is removed once a comparison of the members' state hashes has confirmed its state.
    pub(crate) snapshot_recipients: Arc<Mutex<BTreeSet<u32>>>,
    pub(super) metrics: Arc<Metrics>,
    /// The permission to use the data directory, which ends when the node stops.
    pub(super) file_io_gate: FileIoGate,
}

impl Peers {
    #[expect(clippy::too_many_arguments, reason = "each is a component of the node")]
    pub(crate) fn new(
        local: Arc<LocalIdentity>,
        addresses: Addresses,
        links: Links,
        table: Arc<PeerTable>,
        failover: Arc<Failover>,
        leadership: Arc<Leadership>,
        metrics: Arc<Metrics>,
        file_io_gate: FileIoGate,
    ) -> Self {
        let addresses = Arc::new(addresses);
        Self {
            connectivity: Arc::new(Connectivity::new(local.node_id, local.process_id, Arc::clone(&table))),
            failover,
            local,
            table,
            lease_extensions: Arc::default(),
            links: Arc::new(links.restricted_to_allowed_addresses(Arc::clone(&addresses))),
            leadership,
            addresses,
            processes: Arc::default(),
            feature_levels: Arc::default(),
            too_old: Arc::default(),
            catch_ups: Arc::default(),
            announced_commit: Arc::default(),
            promise_durations: Arc::default(),
            acknowledged: Arc::default(),
            force_snapshot_below: Arc::default(),
            snapshot_recipients: Arc::default(),
            metrics,
            file_io_gate,
        }
    }

    /// Uses `address` for a member from now on, and closes the connections to its former address. Returns false if
    /// [the move is rejected](super::addresses::KnownAddresses::accept_new_address), because a clone may run there.
    pub(crate) fn accept_new_address(&self, id: u32, member: &Member, address: &str) -> bool {
        let before = self.address_of(id, member);
        let is_accepted = self.addresses.current().accept_new_address(id, member, address);
        if is_accepted && before != address {
            tracing::debug!(peer = id, from = before, to = address, "a peer has a new address");
            self.links.retain(|used| used != before);
        }
        is_accepted
    }

    /// Drops the state for nodes that are not among these members, and the connections to former addresses.
    pub(crate) fn retain_members(&self, members: &BTreeMap<u32, Member>) {
        let used: Vec<String> = members.iter().map(|(id, member)| self.address_of(*id, member)).collect();
        self.links.retain(|address| used.iter().any(|used| used == address));
        self.too_old.retain_addresses(|address| used.iter().any(|used| used == address));
        self.processes.lock().retain(|id, (address, _)| members.contains_key(id) && used.contains(address));
        self.table.retain_members(|id| members.contains_key(&id));
    }

    /// The current address of a member, even if `member` is an outdated record.
    pub(crate) fn address_of(&self, id: u32, member: &Member) -> String {
        self.addresses.current().address_of(id, member).to_owned()
    }

    /// The address that the membership records for this node; empty if it records none.
    fn own_address(&self) -> String {
        self.addresses
            .current()
            .member_record(self.local.node_id)
            .map(|own| own.peer_address.clone())
            .unwrap_or_default()
    }

    /// Whether `process` is the process that responds as this member at `address`. An error says why the member does
    /// not respond there.
    pub(crate) async fn is_process_at(
        &self,
        address: &str,
        id: u32,
        incarnation: u64,
        process: u64,
    ) -> Result<bool, String> {
        if self.processes.lock().get(&id).is_some_and(|(at, found)| at == address && *found == process) {
            return Ok(true);
        }
        let hello = self.probe_address(id, address).await?;
        if (hello.node_id, hello.incarnation) != (id, incarnation) {
            return Err(format!("node {} responds at that address with another data directory", hello.node_id));
        }
        // Cached only for the member's own address, where the periodic hello notices if the process changes.
        if self.address_of_id(id).is_some_and(|known| known == address) {
            self.processes.lock().insert(id, (address.to_owned(), hello.process));
        }
        Ok(hello.process == process)
    }

    /// Invalidates the cache of [`is_process_at`](Self::is_process_at), unless it holds `process`.
    pub(super) fn drop_cached_process_unless(&self, id: u32, process: Option<u64>) {
        self.processes.lock().retain(|member, (_, found)| *member != id || Some(*found) == process);
    }

    pub(crate) fn address_of_id(&self, id: u32) -> Option<String> {
        let addresses = self.addresses.current();
        addresses.member_record(id).map(|member| addresses.address_of(id, member).to_owned())
    }

    /// The reason for the last failed request to a member.
    pub(crate) fn last_failure(&self, id: u32) -> Option<String> {
        let link = self.address_of_id(id).and_then(|address| self.links.get(&address, ConnectionClass::Control).ok());
        let lookup = link.as_ref().and_then(Link::dns_error);
        lookup
            .or_else(|| self.too_old_problem(Some(id)))
            .or_else(|| self.table.get(id, |peer| peer.last_failure.clone()))
    }

    /// Describes member `id` if its release is too old; without an ID, any such node.
    pub(crate) fn too_old_problem(&self, id: Option<u32>) -> Option<String> {
        let any = self.too_old.problem(None)?;
        id.map_or(Some(any), |id| self.too_old.problem(Some(&self.address_of_id(id)?)))
    }

    /// Converts `status` to openraft's `Unreachable` error, and keeps the reason for [`Self::last_failure`].
    pub(super) fn unreachable_error(&self, id: u32, status: Status) -> RPCError<TypeConfig> {
        self.table.update(id, |peer| peer.last_failure = Some(root_cause_text(&status)));
        unreachable_error(status)
    }

    /// How long a small request to a member may go without a response.
    pub(super) fn timeout(&self, id: u32, member: &Member) -> Duration {
        self.links.timeout(&self.address_of(id, member))
    }

    fn client(&self, address: &str, class: ConnectionClass) -> Result<PeerClient<Channel>, Status> {
        self.too_old.check_address(address)?;
        Ok(self.links.get(address, class)?.client())
    }

    /// The header of a request from this process to the member `to`.
    pub(super) fn route(&self, to: u32, to_incarnation: u64) -> v1::Route {
        v1::Route {
            // 0: this node belongs to no cluster yet.
            cluster_id: self.local.cluster_id().unwrap_or(0),
            from: self.local.node_id,
            from_incarnation: self.local.incarnation,
            to,
            to_incarnation,
            from_process: self.local.process_id,
        }
    }

    /// Prepares a stream of this leader's requests to a member. Each request says, at the moment it is sent, whether
    /// the leader has lost its quorum. The stream ends once the member has another address, because the process at the
    /// former address is a clone, whose acknowledgements must not count. It also ends once the member turns out to be
    /// too old.
    pub(super) fn prepare_append_stream<S>(
        &self,
        id: u32,
        member: &Member,
        class: ConnectionClass,
        requests: S,
    ) -> Result<(PeerClient<Channel>, impl Stream<Item = v1::AppendRequest> + use<S>), Status>
    where
        S: Stream<Item = v1::AppendRequest>,
    {
        let address = self.address_of(id, member);
        let client = self.client(&address, class)?;
        let (addresses, leadership, member) =
            (Arc::clone(&self.addresses), Arc::clone(&self.leadership), member.clone());
        let too_old = Arc::clone(&self.too_old);
        let requests = requests
            .take_while(move |_| {
                let is_in_place = guard!("stream-address", addresses.current().address_of(id, &member) == address);
                ready(is_in_place && too_old.check_address(&address).is_ok())
            })
            .map(move |request| v1::AppendRequest { has_lost_quorum: leadership.has_lost_quorum(), ..request });
        Ok((client, requests))
    }

    /// Sends a hello request to the node at `address`, which is expected to have the ID `to`, or any ID if `to` is 0.
    /// `initial_cluster` and `addresses` announce this node's configuration and its own addresses.
    pub(crate) async fn hello(
        &self,
        to: u32,
        address: &str,
        initial_cluster: Vec<v1::InitialMember>,
        addresses: Option<v1::Addresses>,
    ) -> Result<v1::HelloResponse, String> {
        // A node that may be a clone is restricted to the addresses in its own configuration. To any other address, it
        // may send only a hello that omits its own addresses. `get_for_any_address` skips the restriction for that.
        let addresses = addresses.filter(|_| self.addresses.current().may_contact(address));
        let request = v1::HelloRequest { initial_cluster, addresses, ..self.hello_request(to) };
        let link = self
            .links
            .get_for_any_address(address, ConnectionClass::Control)
            .map_err(|status| root_cause_text(&status))?;
        let response = self.links.hello(address, &link, request).await;
        // Callers treat an unexpected node as a configuration error. But while DNS fails, the link uses the host's last
        // known IP address, which may simply have passed to another node.
        let is_ip_reassigned =
            link.uses_unconfirmed_address() && response.as_ref().is_ok_and(|hello| self.is_unexpected_node(to, hello));
        // A node sends a hello to its own ID only to check for a clone, and needs that connection for nothing else.
        if is_ip_reassigned || to == self.local.node_id {
            self.links.close(address, ConnectionClass::Control);
        }
        if is_ip_reassigned {
            return Err("another node responds at its last known IP address, and DNS gives no other".to_owned());
        }
        // The response of a node that is too old is returned too, because it may reveal a clone or an existing cluster.
        response.inspect(|hello| self.too_old.note_hello_response(address, hello))
    }

    /// Whether the response to a hello for node `to` comes from a different node, or from a node of another cluster.
    pub(super) fn is_unexpected_node(&self, to: u32, hello: &v1::HelloResponse) -> bool {
        // A cluster ID of 0 means no cluster yet, and a `to` of 0 accepts any node.
        let is_of_another_cluster = self.local.cluster_id().is_some_and(|own| ![0, own].contains(&hello.cluster_id));
        to != 0 && (hello.node_id != to || is_of_another_cluster)
    }

    /// A hello request that carries only the sender's identity.
    pub(super) fn hello_request(&self, to: u32) -> v1::HelloRequest {
        let any_incarnation = 0;
        v1::HelloRequest {
            protocol_version: d_engine_proto::PEER_PROTOCOL_VERSION,
            route: Some(self.route(to, any_incarnation)),
            ..v1::HelloRequest::default()
        }
    }

    /// Asks the leader for the read index of a linearizable read. `vote` must have been read after that read began.
    pub(crate) async fn read_index(
        &self,
        to: u32,
        member: &Member,
        vote: &RaftVote,
    ) -> Result<ConfirmedReadIndex, Status> {
        let route = Some(self.route(to, member.incarnation));
        let request = v1::ReadIndexRequest { route, vote: Some(vote_to_wire(vote)) };
        let link = self.links.get(&self.address_of(to, member), ConnectionClass::Control)?;
        // The leader may have to ask members that are further away.
        let timeout = link.timeout + self.table.quorum_round_trip();
        // The request ends as soon as a later term has a leader.
        let (mut client, mut leader_changes) = (link.client(), self.leadership.subscribe());
        let is_replaced =
            |leader: &Option<LeaderInfo>| leader.is_some_and(|leader| leader.term > vote.leader_id().term);
        let response = tokio::select! {
            biased;
            response = with_timeout(timeout, client.read_index(request)) => response?.into_inner(),
            true = leader_changes.wait_for(is_replaced).map(|it| it.is_ok()) =>
                return Err(Status::unavailable("it was replaced")),
        };
        let store_time = StoreTime(Duration::from_nanos(response.store_time_ns));
        Ok(ConfirmedReadIndex { index: LogIndex(response.index), store_time })
    }

    /// Sends a heartbeat for each item of `beats`, without waiting for the responses, which arrive in the same order.
    pub(super) async fn open_heartbeat_stream(
        &self,
        to: u32,
        member: &Member,
        vote: RaftVote,
        beats: mpsc::Receiver<()>,
    ) -> Result<Streaming<v1::AppendResponse>, Status> {
        let (route, acknowledged) = (self.route(to, member.incarnation), Arc::clone(&self.acknowledged));
        let follower = FollowerSession { id: to, incarnation: member.incarnation, leader_vote: vote };
        let heartbeat = move |()| {
            let prev_log_id = acknowledged.last_log_id(follower);
            let empty = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            append_to_wire(Some(route), empty)
        };
        let requests = ReceiverStream::new(beats).map(heartbeat);
        let (mut client, requests) = self.prepare_append_stream(to, member, ConnectionClass::Control, requests)?;
        Ok(client.heartbeat(requests).await?.into_inner())
    }

    /// Opens the stream on which requests are forwarded to a leader.
    pub(crate) fn open_forwarder(
        &self,
        to: u32,
        member: &Member,
        leader: watch::Receiver<Option<LeaderInfo>>,
    ) -> Result<Forwarder, ForwardError> {
        let address = self.address_of(to, member);
        // `NotTaken`: the request was certainly not executed.
        let link = |class| {
            self.links.get(&address, class).map_err(|status| ForwardError::NotTaken(status.message().to_owned()))
        };
        let (forwarding, control) = (link(ConnectionClass::Forwarding)?, link(ConnectionClass::Control)?);
        let client = forwarding.client().max_decoding_message_size(FORWARDED_ANSWER_BYTES_MAX);
        let forwarder = Forwarder::start(client, self.route(to, member.incarnation), leader.clone());
        // Keepalive pings on the forwarding connection have a long timeout, so this check detects a silent leader
        // sooner. A simulation needs no check: there, pings have a short timeout on every connection.
        if !cfg!(simulation) {
            let (forwarder, hello, response_timeout) = (forwarder.clone(), self.hello_request(to), control.timeout);
            tokio::spawn(SilentLeaderCheck { forwarder, forwarding, control, hello, response_timeout }.run(leader));
        }
        Ok(forwarder)
    }

    /// Asks a member for the hash of its state after the entry at `index`. `kind` is the version of the hash function.
    pub(crate) async fn fetch_state_hash(
        &self,
        to: u32,
        member: &Member,
        index: LogIndex,
        timeout: Duration,
    ) -> Result<Option<StateHash>, Status> {
        let request = v1::StateHashRequest { route: Some(self.route(to, member.incarnation)), index: index.get() };
        let mut client = self.client(&member.peer_address, ConnectionClass::Control)?;
        let v1::StateHashResponse { hash, kind } =
            with_timeout(timeout, client.state_hash(request)).await?.into_inner();
        Ok(hash.map(|hash| StateHash { index, kind, hash }))
    }

    /// Tells a member that its state has diverged from the cluster's.
    pub(crate) async fn notify_diverged(&self, to: u32, member: &Member, expected: StateHash) -> Result<(), Status> {
        let StateHash { index, kind, hash } = expected;
        let route = Some(self.route(to, member.incarnation));
        let request = v1::DivergedRequest { route, index: index.get(), hash, kind };
        let mut client = self.client(&member.peer_address, ConnectionClass::Control)?;
        with_timeout(self.timeout(to, member), client.diverged(request)).await.map(drop)
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u32, node: &Member) -> RaftClient {
        RaftClient::new(self, target, node, ConnectionClass::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u32, node: &Member) -> RaftClient {
        self.table.update(target, |peer| peer.latency.clear_pending_heartbeats());
        RaftClient::new(self, target, node, ConnectionClass::Control)
    }
}

/// openraft's client for one peer.
pub(crate) struct RaftClient {
    peers: Peers,
    target: u32,
    member: Member,
    class: ConnectionClass,
    heartbeats: LeaseHeartbeats,
    /// The reasons for failed snapshot transfers that have been logged.
    snapshot_failures: Vec<String>,
}

impl RaftClient {
    fn new(peers: &Peers, target: u32, member: &Member, class: ConnectionClass) -> Self {
        Self {
            peers: peers.clone(),
            target,
            member: member.clone(),
            class,
            heartbeats: LeaseHeartbeats::default(),
            snapshot_failures: Vec::new(),
        }
    }

    fn control_client(&self) -> Result<PeerClient<Channel>, RPCError<TypeConfig>> {
        let address = self.peers.address_of(self.target, &self.member);
        self.peers.client(&address, ConnectionClass::Control).map_err(unreachable_error)
    }

    fn route(&self) -> v1::Route {
        self.peers.route(self.target, self.member.incarnation)
    }

    /// The key under which the peer's acknowledged entries are recorded. Another vote or incarnation starts afresh.
    fn follower(&self, leader_vote: RaftVote) -> FollowerSession {
        FollowerSession { id: self.target, incarnation: self.member.incarnation, leader_vote }
    }

    fn timeout(&self) -> Duration {
        self.peers.timeout(self.target, &self.member)
    }

    /// The timeout for appends. It may exceed [`Self::timeout`], because an append also waits for the peer's disk.
    fn append_timeout(&self) -> Duration {
        let link_timeout = self.timeout();
        self.peers.table.get(self.target, |peer| peer.latency.append_timeout(Moment::now(), link_timeout))
    }

    /// Fails while this leader has lost its quorum and stays silent, so that the others can elect a new leader.
    /// openraft tries again soon.
    fn check_may_send(&self) -> Result<(), Unreachable<TypeConfig>> {
        if self.peers.failover.must_stop_sending() {
            Err(Unreachable::from_string("this leader has no quorum"))
        } else {
            Ok(())
        }
    }

    /// Fails while this node must not campaign: for example, it still waits for its leader, or backs off after a failed
    /// election. openraft tries again after its election timeout.
    fn check_may_campaign(&self, request: &VoteRequest<TypeConfig>) -> Result<(), Unreachable<TypeConfig>> {
        if self.peers.failover.must_delay_campaign(request) {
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
        let acknowledged = self.peers.acknowledged.last_log_id(self.follower(request.vote));
        let Some(previous) = request.prev_log_id.filter(|previous| Some(*previous) != acknowledged) else {
            return Ok(None);
        };
        let response = self.probe_entry(request.vote, previous).await?;
        // A match that openraft already knows would make it repeat this request forever.
        let is_new_to_openraft = response.is_err() || Some(previous) > acknowledged;
        Ok(is_new_to_openraft.then_some(response))
    }

    /// Checks whether the member has an entry on its disk, with an empty append after that entry.
    async fn probe_entry(
        &mut self,
        vote: RaftVote,
        entry: LogId,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let empty = AppendEntriesRequest { vote, prev_log_id: Some(entry), entries: Vec::new(), leader_commit: None };
        let requests = stream::iter([append_to_wire(Some(self.route()), empty)]);
        let (mut client, requests) = self
            .peers
            .prepare_append_stream(self.target, &self.member, self.class, requests)
            .map_err(unreachable_error)?;
        let call = with_timeout(self.append_timeout(), async move {
            let response = client.append(requests).await?.into_inner().message().await?;
            response.ok_or_else(|| Status::unavailable("the peer closed the append stream"))
        });
        let response = call.await.map_err(|status| self.peers.unreachable_error(self.target, status))?;
        // Recorded before openraft sees the response, so that the leader lease never outlasts the peer's vote promise.
        self.peers.promise_durations.note_response(self.target, &response);
        self.peers.acknowledged.note_response(self.follower(vote), &response);
        append_result_from_wire(response, self.peers.local.node_id)
    }
}

impl NetBackoff<TypeConfig> for RaftClient {
    /// `None` makes openraft use the backoff from its configuration.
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
        // Only openraft's heartbeat client has the class `Control`. Its requests renew the leader lease.
        if self.class == ConnectionClass::Control {
            let responses = stream::unfold((self, input), move |(this, mut input)| async move {
                let request = input.next().await?;
                let response = this.heartbeats.send(&this.peers, this.target, &this.member, request).await;
                Some((response, (this, input)))
            });
            return Box::pin(async { Ok(responses.boxed()) });
        }
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            // Only new streams are checked. A stream that is already open gets no new entries while there is no quorum.
            self.check_may_send()?;
            let (peer, response_timeout, began) = (self.target, self.append_timeout(), Moment::now());
            let table = Arc::clone(&self.peers.table);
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
            let (mut client, outgoing) = self
                .peers
                .prepare_append_stream(
                    peer,
                    &self.member,
                    self.class,
                    ReceiverStream::new(outgoing).then(yield_if_commit_only),
                )
                .map_err(unreachable_error)?;
            // The stream is opened on the first poll for a response, so that the first request is sent along: a new
            // leader opens one stream after another until it has found where its log and the peer's diverge.
            let opened = async move { client.append(outgoing).await.map(Response::into_inner) };
            let Peers { announced_commit, promise_durations, acknowledged, force_snapshot_below, table, .. } =
                self.peers.clone();
            let follower = self.follower(first.vote);
            let responses = opened
                .try_flatten_stream()
                .inspect_ok(move |response| {
                    // As in `probe_entry`, the vote promise is recorded before openraft sees the response.
                    promise_durations.note_response(peer, response);
                    acknowledged.note_response(follower, response);
                })
                .inspect_err(move |status| table.update(peer, |it| it.last_failure = Some(root_cause_text(status))))
                .boxed();
            let peer_count = self.peers.links.peer_count();
            let peer_stream =
                PeerStream { peer, requests, responses, response_timeout, peer_count, force_snapshot_below };
            // The pipeline feeds `first` and then `input` into `requests`, and yields the peer's responses.
            Ok(AppendPipeline::new(first, input, Some(self.route()), announced_commit, peer_stream)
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
        // This node has promised a leader not to vote for another candidate yet, and that includes itself.
        if self.peers.leadership.vote_promise.forbids_vote(Moment::now(), &rpc) {
            return Err(unreachable_error(Status::failed_precondition("the leader may still hold its lease")));
        }
        // `VOTE_TIMEOUT` is long, because a late vote still counts unless the next election has begun.
        let timeout = if guard!("election-backoff") { VOTE_TIMEOUT.max(self.timeout()) } else { option.soft_ttl() };
        let mut client = self.control_client()?;
        let call = client.vote(vote_request_to_wire(self.route(), &rpc, &self.peers.own_address()));
        let response = with_timeout(timeout, call).await.map_err(unreachable_error)?.into_inner();
        vote_response_from_wire(response, self.peers.local.node_id)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_may_campaign(&rpc)?;
        let mut client = self.control_client()?;
        let call = client.pre_vote(vote_request_to_wire(self.route(), &rpc, &self.peers.own_address()));
        // Twice the timeout: the voter may first send a hello to this node's address, to check that it is no clone.
        let response = with_timeout(2 * self.timeout(), call).await.map_err(unreachable_error)?.into_inner();
        if response.granted {
            // Meanwhile, this node may have heard from its leader, or have deferred to another candidate.
            self.check_may_campaign(&rpc)?;
        }
        vote_response_from_wire(response, self.peers.local.node_id)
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
                .peers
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
        let address = self.peers.address_of(self.target, &self.member);
        self.peers.too_old.check_address(&address).map_err(|status| Unreachable::from_string(status.message()))?;
        // Recorded at the start, because the member may install the snapshot even if its response is lost.
        self.peers.snapshot_recipients.lock().insert(self.target);
        let transfer = SnapshotTransfer { table: &self.peers.table, id: self.target };
        let sent = tokio::select! {
            closed = cancel => Err(closed),
            sent = send_snapshot(&self.peers, self.route(), &address, vote, snapshot.snapshot) => Ok(sent),
        };
        drop(transfer);
        match sent? {
            Ok(vote) => {
                self.snapshot_failures.clear();
                tracing::info!(to = self.target, index, "the member has received the snapshot");
                Ok(SnapshotResponse::new(vote))
            }
            Err(status) => {
                self.peers.table.update(self.target, |peer| peer.replication_failed_at = Some(Moment::now()));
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
