//! The table with one record for each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use super::latency::fast_round_trip_max;
use super::peer::Peer;
use super::quorums::Quorums;
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::log::Raft;
use crate::consensus::types::TypeConfig;

/// The peers' records, by node ID. The closures that its methods take run under its lock, and must take no other.
pub(crate) struct PeerTable {
    me: u32,
    pub(crate) timings: Timings,
    own_priority: AtomicU32,
    peers: Mutex<BTreeMap<u32, Peer>>,
    /// Set once openraft runs. Its network, which writes to this table, has to exist before that.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

impl PeerTable {
    pub(crate) fn new(me: u32, timings: Timings) -> Self {
        Self { me, timings, own_priority: AtomicU32::new(0), peers: Mutex::default(), metrics: OnceLock::new() }
    }

    pub(crate) fn attach_raft_metrics(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// Reads openraft's metrics, which blocks openraft's core task meanwhile. `None` until openraft runs.
    pub(crate) fn with_raft_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> Option<T> {
        Some(read(&self.metrics.get()?.borrow_watched()))
    }

    pub(crate) fn update(&self, id: u32, change: impl FnOnce(&mut Peer)) {
        change(self.peers.lock().entry(id).or_default());
    }

    /// Records the round trip of a request that ends now, and that involved no disk.
    pub(crate) fn note_round_trip(&self, id: u32, sent: Moment) {
        self.update(id, |peer| peer.latency.note_round_trip(sent, Moment::now(), fast_round_trip_max(self.timings)));
    }

    pub(crate) fn retain_members(&self, is_member: impl Fn(u32) -> bool) {
        self.peers.lock().retain(|id, _| is_member(*id));
    }

    /// Reads a peer's record, which is empty if nothing is known of the peer.
    pub(crate) fn get<T>(&self, id: u32, read: impl FnOnce(&Peer) -> T) -> T {
        read(self.peers.lock().get(&id).unwrap_or(&Peer::default()))
    }

    pub(crate) fn with_peers<T>(&self, read: impl FnOnce(&BTreeMap<u32, Peer>) -> T) -> T {
        read(&self.peers.lock())
    }

    pub(crate) fn with_quorums<T>(&self, read: impl FnOnce(&Quorums<'_>) -> T) -> T {
        let membership = self.with_raft_metrics(|metrics| Arc::clone(&metrics.membership_config));
        let no_voters = [BTreeSet::new()];
        let voter_sets = membership.as_ref().map_or(&no_voters[..], |membership| &membership.get_joint_config()[..]);
        read(&Quorums { me: self.me, timings: self.timings, voter_sets, peers: &self.peers.lock() })
    }

    /// The round trip within which a quorum responds; zero unless the quorum needs a slow link. Every round of
    /// linearizable reads asks for it, so openraft's metrics are read only if a link is slow.
    pub(crate) fn quorum_round_trip(&self) -> Duration {
        let any_is_slow = self.peers.lock().values().any(|peer| peer.latency.is_slow);
        if any_is_slow { self.with_quorums(|quorums| quorums.round_trip()) } else { Duration::ZERO }
    }

    pub(crate) fn set_own_priority(&self, priority: u32) {
        self.own_priority.store(priority, Ordering::Relaxed);
    }

    pub(crate) fn own_priority(&self) -> u32 {
        self.own_priority.load(Ordering::Relaxed)
    }

    /// The leader priority of a member, which may be this node.
    pub(crate) fn priority_of(&self, id: u32) -> u32 {
        if id == self.me { self.own_priority() } else { self.get(id, Peer::priority) }
    }
}
