//! The state that openraft's network clients share: see `raft_client`.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use d_engine_common::guard;
use d_engine_proto::v1;
use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::acknowledged::{AcknowledgedEntries, FollowerSession};
use super::appends::AnnouncedCommit;
use super::lease_heartbeats::LeaseExtensions;
use super::links::ConnectionClass;
use super::network::Peers;
use super::wire::append_to_wire;
use crate::consensus::election::{Failover, Leadership, VotePromiseDurations};
use crate::consensus::snapshots::SnapshotCatchUpTracker;
use crate::consensus::types::{Member, RaftVote};
use crate::metrics::Metrics;
use crate::storage::FileIoGate;

/// Shared by the clients of all peers. It outlives them, because a membership change replaces the clients.
pub(crate) struct RaftNetwork {
    pub(crate) peers: Peers,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) announced_commit: Arc<AnnouncedCommit>,
    pub(crate) promise_durations: Arc<VotePromiseDurations>,
    pub(crate) lease_extensions: LeaseExtensions,
    pub(super) acknowledged: AcknowledgedEntries,
    pub(crate) catch_ups: Arc<SnapshotCatchUpTracker>,
    /// Up to this index, the log is purged even if a peer still needs it. A peer with a lower match index gets a
    /// snapshot instead.
    pub(crate) force_snapshot_below: Arc<AtomicU64>,
    /// The members to which this node has sent a snapshot, and which would therefore share any corruption of its state.
    /// A member is removed once a comparison of the members' state hashes has confirmed its state.
    pub(crate) snapshot_recipients: Mutex<BTreeSet<u32>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) file_io_gate: FileIoGate,
}

impl RaftNetwork {
    pub(crate) fn new(
        peers: Peers,
        leadership: Arc<Leadership>,
        failover: Arc<Failover>,
        metrics: Arc<Metrics>,
        file_io_gate: FileIoGate,
    ) -> Self {
        Self {
            peers,
            leadership,
            failover,
            announced_commit: Arc::default(),
            promise_durations: Arc::default(),
            lease_extensions: LeaseExtensions::default(),
            acknowledged: AcknowledgedEntries::default(),
            catch_ups: Arc::default(),
            force_snapshot_below: Arc::default(),
            snapshot_recipients: Mutex::default(),
            metrics,
            file_io_gate,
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
        let address = self.peers.address_of(id, member);
        let client = self.peers.client(&address, class)?;
        let (addresses, leadership, member) =
            (Arc::clone(&self.peers.addresses), Arc::clone(&self.leadership), member.clone());
        let too_old = Arc::clone(&self.peers.too_old);
        let requests = requests
            .take_while(move |_| {
                let is_in_place = guard!("stream-address", addresses.current().address_of(id, &member) == address);
                ready(is_in_place && too_old.check_address(&address).is_ok())
            })
            .map(move |request| v1::AppendRequest { has_lost_quorum: leadership.has_lost_quorum(), ..request });
        Ok((client, requests))
    }

    /// Sends a heartbeat for each item of `beats`, without waiting for the responses, which arrive in the same order.
    pub(super) async fn open_heartbeat_stream(
        self: &Arc<Self>,
        to: u32,
        member: &Member,
        vote: RaftVote,
        beats: mpsc::Receiver<()>,
    ) -> Result<Streaming<v1::AppendResponse>, Status> {
        let (route, network) = (self.peers.route(to, member.incarnation), Arc::clone(self));
        let follower = FollowerSession { id: to, incarnation: member.incarnation, leader_vote: vote };
        let heartbeat = move |()| {
            let prev_log_id = network.acknowledged.last_log_id(follower);
            let empty = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
            append_to_wire(Some(route), empty)
        };
        let requests = ReceiverStream::new(beats).map(heartbeat);
        let (mut client, requests) = self.prepare_append_stream(to, member, ConnectionClass::Control, requests)?;
        Ok(client.heartbeat(requests).await?.into_inner())
    }
}
