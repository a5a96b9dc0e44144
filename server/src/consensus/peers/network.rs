//! The requests that this node sends to its peers. Every request or stream begins with a [`v1::Route`], which
//! identifies the sender and the incarnation of the intended receiver. A receiver with another incarnation rejects it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::v1::peer_client::PeerClient;
use d_engine_proto::{LogIndex, v1};
use futures_util::FutureExt;
use openraft::errors::RPCError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

use super::addresses::Addresses;
use super::forwarder::{ForwardError, Forwarder};
use super::identity::LocalIdentity;
use super::links::{ConnectionClass, Link, Links, root_cause_text, with_timeout};
use super::silent_leader::SilentLeaderCheck;
use super::state_hash::StateHash;
use super::too_old::TooOldNodes;
use super::wire::{unreachable_error, vote_to_wire};
use crate::consensus::cluster::PeerTable;
use crate::consensus::election::LeaderInfo;
use crate::consensus::types::{Member, RaftVote, TypeConfig};
use crate::limits::FORWARDED_ANSWER_BYTES_MAX;
use crate::state_machine::StoreTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfirmedReadIndex {
    /// The log has to be applied up to this index before the read is served.
    pub(crate) index: LogIndex,
    /// The leader's store time after the confirmation, and so after the arrival of every read that shares the
    /// confirmation.
    pub(crate) store_time: StoreTime,
}

/// The transport to the peers. Clones share it.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(super) local: Arc<LocalIdentity>,
    pub(super) links: Arc<Links>,
    pub(crate) addresses: Arc<Addresses>,
    /// For each member, the address that was last checked, and the ID of the process that responded there.
    processes: Arc<Mutex<BTreeMap<u32, (String, u64)>>>,
    pub(crate) too_old: Arc<TooOldNodes>,
    pub(crate) table: Arc<PeerTable>,
}

impl Peers {
    pub(crate) fn new(local: Arc<LocalIdentity>, addresses: Addresses, links: Links, table: Arc<PeerTable>) -> Self {
        let addresses = Arc::new(addresses);
        let links = Arc::new(links.restricted_to_allowed_addresses(Arc::clone(&addresses)));
        Self { local, links, addresses, processes: Arc::default(), too_old: Arc::default(), table }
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
    pub(super) fn own_address(&self) -> String {
        let addresses = self.addresses.current();
        addresses.member_record(self.local.node_id).map(|own| own.peer_address.clone()).unwrap_or_default()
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

    pub(super) fn drop_cached_process_unless(&self, id: u32, process: Option<u64>) {
        self.processes.lock().retain(|member, (_, found)| *member != id || Some(*found) == process);
    }

    pub(crate) fn address_of_id(&self, id: u32) -> Option<String> {
        let addresses = self.addresses.current();
        addresses.member_record(id).map(|member| addresses.address_of(id, member).to_owned())
    }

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

    pub(super) fn unreachable_error(&self, id: u32, status: Status) -> RPCError<TypeConfig> {
        self.table.update(id, |peer| peer.last_failure = Some(root_cause_text(&status)));
        unreachable_error(status)
    }

    pub(super) fn timeout(&self, id: u32, member: &Member) -> Duration {
        self.links.timeout(&self.address_of(id, member))
    }

    pub(super) fn client(&self, address: &str, class: ConnectionClass) -> Result<PeerClient<Channel>, Status> {
        self.too_old.check_address(address)?;
        Ok(self.links.get(address, class)?.client())
    }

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

    /// Sends a hello request to the node at `address`, which is expected to have the ID `to`, or any ID if `to` is 0.
    /// `initial_cluster` and `addresses` announce this node's configuration and its own addresses.
    pub(crate) async fn hello(
        &self,
        to: u32,
        address: &str,
        initial_cluster: Vec<v1::InitialMember>,
        addresses: Option<v1::Addresses>,
    ) -> Result<v1::HelloResponse, String> {
        // To an address that it may not contact, a confined node sends only a hello that omits its own addresses.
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

    /// As [`hello`](Self::hello), but announces nothing: it only asks for the identity and status of the node.
    pub(crate) async fn probe_address(&self, to: u32, address: &str) -> Result<v1::HelloResponse, String> {
        let (initial_cluster, own_addresses) = (Vec::new(), None);
        self.hello(to, address, initial_cluster, own_addresses).await
    }

    /// Sends a hello request to a member. Fails if a different node responds.
    pub(crate) async fn probe_record(&self, id: u32, member: &Member) -> Result<v1::HelloResponse, String> {
        let hello = self.probe_address(id, &self.address_of(id, member)).await?;
        let is_member = (hello.node_id, hello.incarnation) == (id, member.incarnation);
        if is_member { Ok(hello) } else { Err("another node responds at its address".to_owned()) }
    }

    pub(crate) async fn probe_member_within(
        &self,
        id: u32,
        member: &Member,
        timeout: Duration,
    ) -> Result<v1::HelloResponse, String> {
        tokio::time::timeout(timeout, self.probe_record(id, member)).await.map_err(|_| "the request timed out")?
    }

    /// As [`probe_record`](Self::probe_record), by the latest membership.
    pub(crate) async fn probe_member(&self, id: u32) -> Option<v1::HelloResponse> {
        let member = self.addresses.current().member_record(id)?.clone();
        self.probe_record(id, &member).await.ok()
    }

    pub(super) fn is_unexpected_node(&self, to: u32, hello: &v1::HelloResponse) -> bool {
        // A cluster ID of 0 means no cluster yet, and a `to` of 0 accepts any node.
        let is_of_another_cluster = self.local.cluster_id().is_some_and(|own| ![0, own].contains(&hello.cluster_id));
        to != 0 && (hello.node_id != to || is_of_another_cluster)
    }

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
        mut leader_changes: watch::Receiver<Option<LeaderInfo>>,
    ) -> Result<ConfirmedReadIndex, Status> {
        let route = Some(self.route(to, member.incarnation));
        let request = v1::ReadIndexRequest { route, vote: Some(vote_to_wire(vote)) };
        let link = self.links.get(&self.address_of(to, member), ConnectionClass::Control)?;
        // The leader may have to ask members that are further away.
        let timeout = link.timeout + self.table.quorum_round_trip();
        let mut client = link.client();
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

    pub(crate) fn open_forwarder(
        &self,
        to: u32,
        member: &Member,
        leader: watch::Receiver<Option<LeaderInfo>>,
    ) -> Result<Forwarder, ForwardError> {
        let address = self.address_of(to, member);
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

    pub(crate) async fn notify_diverged(&self, to: u32, member: &Member, expected: StateHash) -> Result<(), Status> {
        let StateHash { index, kind, hash } = expected;
        let route = Some(self.route(to, member.incarnation));
        let request = v1::DivergedRequest { route, index: index.get(), hash, kind };
        let mut client = self.client(&member.peer_address, ConnectionClass::Control)?;
        with_timeout(self.timeout(to, member), client.diverged(request)).await.map(drop)
    }
}
