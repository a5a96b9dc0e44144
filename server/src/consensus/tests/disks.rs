//! Disks that hang for a while, or fail an fsync.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Condvar, MutexGuard};

use super::*;
use crate::storage::StorageState;

/// Storage in memory whose writes hang while its gate is closed.
#[derive(Default)]
struct Stalling {
    memory: MemoryStorageEngine,
    gate: Mutex<Gate>,
    moved: Condvar,
}

#[derive(Default)]
struct Gate {
    is_closed: bool,
    /// A write waits.
    is_stuck: bool,
}

impl Stalling {
    fn change(&self, change: impl FnOnce(&mut MutexGuard<'_, Gate>)) {
        change(&mut self.gate.lock());
        self.moved.notify_all();
    }
}

impl StorageEngine for Stalling {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.memory.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.memory.read(start, end, bytes_max)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.memory.sync()
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        let mut gate = self.gate.lock();
        while gate.is_closed {
            gate.is_stuck = true;
            self.moved.wait(&mut gate);
        }
        gate.is_stuck = false;
        drop(gate);
        self.memory.write(operations, durability)
    }
}

/// Opens the gates when the test ends, even if it fails, so that the nodes' writers end.
struct Opened<'a>(&'a [Arc<Stalling>]);

impl Drop for Opened<'_> {
    fn drop(&mut self) {
        for disk in self.0 {
            disk.change(|gate| gate.is_closed = false);
        }
    }
}

/// Starts this many nodes, each on a disk of its own, in the order of their ids.
async fn start(nodes: usize) -> (Cluster, Vec<Arc<Stalling>>) {
    let disks: Vec<Arc<Stalling>> = (0..nodes).map(|_| Arc::default()).collect();
    let nodes = start_on(&disks, &vec![STABLE; nodes], nodes).await;
    (Cluster { nodes, engines: vec![] }.formed().await, disks)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_goes_on_leading_and_confirms_reads_while_the_disks_of_all_others_stand_still() {
    let (cluster, disks) = start(3).await;
    let leader = cluster.leader().await;
    within(leader.consensus.propose(Bytes::from_static(b"before"))).await.unwrap();
    let leader_info = leader.consensus.leader().unwrap();
    let others: Vec<_> =
        disks.iter().zip(1..).filter(|(_, id)| *id != leader_info.leader_id).map(|(disk, _)| disk).collect();

    let opened = Opened(&disks);
    for disk in &others {
        disk.change(|gate| gate.is_closed = true);
    }
    let consensus = leader.consensus.clone();
    let write = tokio::spawn(async move { consensus.propose(Bytes::from_static(b"stuck")).await });
    until("their writes hang", || others.iter().all(|disk| disk.gate.lock().is_stuck)).await;
    // Each takes a round of heartbeats that began after it.
    for _ in 0..20 {
        within(leader.consensus.confirm_read()).await.unwrap();
        assert_eq!(leader.consensus.leader(), Some(leader_info));
    }
    assert_eq!(leader.list.commands(), ["before"], "what no quorum has on its disk is not committed");
    drop(opened);
    within(write).await.unwrap().unwrap();
    assert_eq!(leader.consensus.leader(), Some(leader_info));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_leads_once_the_disk_of_the_leader_hangs() {
    let (cluster, disks) = start(3).await;
    let old = cluster.leader().await;
    within(old.consensus.propose(Bytes::from_static(b"before"))).await.unwrap();
    let leader_info = old.consensus.leader().unwrap();
    let node = |id: u32| &cluster.nodes[id as usize - 1];

    let opened = Opened(&disks);
    disks[leader_info.leader_id as usize - 1].change(|gate| gate.is_closed = true);
    let consensus = old.consensus.clone();
    let stuck = tokio::spawn(async move { consensus.propose(Bytes::from_static(b"stuck")).await });
    let mut leaders = node(leader_info.leader_id % 3 + 1).consensus.leader_changes();
    let is_next = |leader: &Option<LeaderInfo>| leader.is_some_and(|leader| leader.term > leader_info.term);
    let next = within(leaders.wait_for(is_next)).await.unwrap().unwrap();
    assert_ne!(next.leader_id, leader_info.leader_id);
    let new = node(next.leader_id);
    within(new.consensus.leader_changes().wait_for(is_next)).await.unwrap();
    within(new.consensus.propose(Bytes::from_static(b"after"))).await.unwrap();
    assert_eq!(new.list.commands(), ["before", "stuck", "after"], "what was committed is kept");
    // The old leader still answers, although its disk hangs.
    assert_eq!(within(old.consensus.propose(Bytes::from_static(b"refused"))).await, Err(ProposeError::NotLeader));
    within(old.consensus.confirm_read()).await.unwrap_err();

    drop(opened);
    assert_eq!(within(stuck).await.unwrap().unwrap(), "2", "the answer is late, and right");
    within(old.consensus.leader_changes().wait_for(is_next)).await.unwrap();
    within(old.consensus.confirm_read()).await.unwrap();
    assert_eq!(old.list.commands(), ["before", "stuck", "after"]);
}

/// The node still leads, and has committed nothing that its disk lacks, so nothing else says why no client can write.
#[tokio::test]
async fn a_node_reports_its_hung_disk_though_no_member_can_take_over() {
    let (mut logged, _logging) = read_log();
    let (cluster, disks) = start(1).await;
    let leader = cluster.leader().await;
    let opened = Opened(&disks);
    disks[0].change(|gate| gate.is_closed = true);
    let consensus = leader.consensus.clone();
    let stuck = tokio::spawn(async move { consensus.propose(Bytes::from_static(b"stuck")).await });
    within(logged.wait_for(|log| log.contains("the disk of the Raft log is hung"))).await.unwrap();
    assert!(leader.consensus.is_leader());
    drop(opened);
    within(stuck).await.unwrap().unwrap();
}

/// Storage in memory that can fail one fsync. As on Linux, the data stays readable, and the next fsync reports success.
#[derive(Default)]
struct FailingSync {
    memory: MemoryStorageEngine,
    fails_next: AtomicBool,
}

/// The fsync after the entry with this command fails.
const UNSYNCED: &[u8] = b"unsynced";

impl StorageEngine for FailingSync {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.memory.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.memory.read(start, end, bytes_max)
    }

    fn sync(&self) -> Result<(), StorageError> {
        if self.fails_next.swap(false, Ordering::SeqCst) {
            return Err(StorageError::Io { action: "sync", path: "log".into(), message: "I/O error".to_owned() });
        }
        self.memory.sync()
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.memory.write(operations, Durability::OperatingSystem)?;
        for operation in operations {
            if let StorageOperation::Append(record) = operation
                && record.payload.windows(UNSYNCED.len()).any(|bytes| bytes == UNSYNCED)
            {
                self.fails_next.store(true, Ordering::SeqCst);
            }
        }
        if durability == Durability::Fsync { self.sync() } else { Ok(()) }
    }
}

/// Proposes [`UNSYNCED`] to a single voter.
async fn fail_one_fsync(persistence: Persistence) -> (Node, Result<Bytes, ProposeError>) {
    let (disk, listener) = (Disk::new(Arc::new(FailingSync::default())), listen().await);
    let members = [member(1, &listener)];
    let node = Node::start_on(disk, persistence, STABLE, 1, &members, listener).await;
    let mut cluster = Cluster { nodes: vec![node], engines: vec![] };
    cluster.write(&Bytes::from_static(b"before")).await;
    let node = cluster.nodes.remove(0);
    let response = within(node.consensus.propose(Bytes::from_static(UNSYNCED))).await;
    (node, response)
}

async fn assert_stops_with_storage_error(node: &Node) {
    let mut failures = node.consensus.failure();
    let failure = within(failures.wait_for(Option::is_some)).await.unwrap().clone();
    assert!(matches!(failure, Some(StartError::Storage(_))), "{failure:?}");
    within(node.consensus.propose(Bytes::from_static(b"after"))).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_fsync_fails_is_not_acknowledged() {
    let (node, response) = fail_one_fsync(Persistence::DiskFirst).await;
    // The entry may have reached the disk, so the outcome must be unknown.
    assert!(matches!(response, Err(ProposeError::Stopped | ProposeError::LeadershipLost)), "{response:?}");
    assert_stops_with_storage_error(&node).await;
    assert_eq!(node.list.commands(), ["before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_background_fsync_stops_the_node() {
    let (node, _) = fail_one_fsync(Persistence::MemFirst { entries: 1, interval: Duration::from_millis(1) }).await;
    assert_stops_with_storage_error(&node).await;
}
