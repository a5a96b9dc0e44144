//! Helpers with which the tests of several modules start nodes and wait for them.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LogIndex, NodeId, v1};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::config::RaftNodeConfig;
use crate::consensus::{ConsensusConfig, SnapshotPolicy};
use crate::engine::{EngineConfig, ReadPolicy};
use crate::services::BoundPort;
use crate::state_machine::kv::KvStateMachine;
use crate::state_machine::{AppliedState, CommittedEntry, StateMachine};
use crate::storage::{FileIoGate, LogPosition, StorageError};

/// How long a test waits for an event that normally comes at once.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("in time")
}

/// Polls a condition for which there is no notification.
pub(crate) async fn until(what: &str, holds: impl Fn() -> bool) {
    until_some(what, || holds().then_some(())).await;
}

/// Polls `find` until it returns a value.
pub(crate) async fn until_some<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(tokio::time::Instant::now() < deadline, "timed out: {what}");
        poll_pause().await;
    }
}

/// The pause between two polls. Spinning would take the CPU from the nodes that the test waits for.
pub(crate) async fn poll_pause() {
    tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(1)).await;
}

/// Waits for the entry that a new cluster proposes by itself, which would otherwise land among those of the test.
pub(crate) async fn until_plans_are_accepted(kv: &KvStateMachine) {
    until("the new cluster accepts plans", || kv.current().state().uses_etcd_commands).await;
}

/// Long timeouts: a busy machine must not depose the leader. Nothing waits for a lease to end: the first election needs
/// none, and a leader that transfers leadership gives its own up.
pub(crate) fn stable_config() -> RaftNodeConfig {
    let mut config = RaftNodeConfig::default();
    config.raft.read_consistency.lease_duration = Duration::from_secs(10);
    config.raft.election.heartbeat_interval = Some(Duration::from_secs(1));
    config.network.call_timeout = TEST_TIMEOUT;
    config
}

/// An engine with watches and leases, and without periodic compactions or checks.
pub(crate) fn engine_config() -> EngineConfig {
    EngineConfig {
        read_policy: ReadPolicy { default: v1::Consistency::Linearizable, allow_client_override: true },
        watches_enabled: true,
        leases_enabled: true,
        version_retention: None,
        check_interval: None,
        data_directories: Vec::new(),
        request_bytes_max: crate::limits::REQUEST_BYTES_MAX,
        retained_revisions: 0,
        token_ttl: Duration::ZERO,
        token_idle_timeout: Duration::ZERO,
    }
}

/// Listens on a free port. On Linux it has a loopback address of its own, so that no other test gets the port of a node
/// that has stopped, and responds in its place.
pub(crate) async fn listen() -> TcpListener {
    let own = Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255));
    let host = if cfg!(target_os = "linux") { own } else { Ipv4Addr::LOCALHOST };
    TcpListener::bind((host, 0)).await.unwrap()
}

/// The ports of a node that listens only here, without TLS.
pub(crate) fn plain_port(listener: TcpListener) -> Vec<BoundPort> {
    vec![BoundPort { listener, tls: None, exposure: crate::tls::Exposure::SameHost }]
}

/// The voter that listens on this port.
pub(crate) fn member(id: u32, listener: &TcpListener) -> v1::InitialMember {
    v1::InitialMember { id, address: listener.local_addr().unwrap().to_string(), learner: false, joining: false }
}

/// A node with the timeouts and limits of `config`. It keeps its snapshots in `directory`, and builds none by itself.
pub(crate) fn consensus_config(
    id: u32,
    members: &[v1::InitialMember],
    config: &RaftNodeConfig,
    directory: &Path,
) -> ConsensusConfig {
    let itself = members.iter().find(|member| member.id == id);
    ConsensusConfig {
        node_id: NodeId(id),
        initial_cluster: members.to_vec(),
        new_cluster_file: None,
        bootstraps_alone: false,
        client_address: itself.map(|member| member.address.clone()).unwrap_or_default(),
        application_address: String::new(),
        timings: config.raft.timings(),
        persistence: config.raft.persistence.durability(),
        pending_bytes_max: config.raft.backpressure.max_pending_bytes,
        snapshot_directory: directory.join("snapshots"),
        snapshot_policy: SnapshotPolicy::OFF,
        self_replacement: false,
        peer_exposure: crate::tls::Exposure::of_peers(config),
        leader_timeout: config.raft.timings().leader_timeout_min(),
        file_io_gate: FileIoGate::default(),
    }
}

/// While it holds a channel, the next entry from that index on is not applied until the channel's sender is dropped.
pub(crate) type ApplyGate = Arc<Mutex<Option<(LogIndex, Receiver<()>)>>>;

/// A store that can be paused. It has no name, and runs beside plain
/// stores.
pub(crate) struct PausableStore {
    kv: Arc<KvStateMachine>,
    gate: ApplyGate,
}

impl PausableStore {
    pub(crate) fn new(kv: Arc<KvStateMachine>, gate: ApplyGate) -> Self {
        Self { kv, gate }
    }
}

impl StateMachine for PausableStore {
    fn applied(&self) -> AppliedState {
        self.kv.applied()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.kv.durable()
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let gate = self.gate.lock().take_if(|(from, _)| entry.position.index >= *from);
        if let Some((_, gate)) = gate {
            // Nothing is ever sent.
            let _ = gate.recv();
        }
        self.kv.apply(entry)
    }

    fn may_block(&self, _entry: &CommittedEntry) -> bool {
        true
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        self.kv.query(query)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.kv.flush()
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        self.kv.save(directory)
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.kv.restore(directory)
    }
}

/// Pauses the store until the result is dropped.
pub(crate) fn pause_apply(gate: &ApplyGate) -> SyncSender<()> {
    pause_apply_from(gate, LogIndex(0))
}

/// As [`pause_apply`], once the store has applied all entries before `index`.
pub(crate) fn pause_apply_from(gate: &ApplyGate, index: LogIndex) -> SyncSender<()> {
    let (release, held) = sync_channel(1);
    *gate.lock() = Some((index, held));
    release
}
