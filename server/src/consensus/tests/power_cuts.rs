//! A power failure under `MemFirst`: the logs lack their ends, and one node's state machine is ahead of all logs.

use d_engine_proto::v1::peer_client::PeerClient;
use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::consensus::peers::wire::append_to_wire;
use crate::consensus::types::{Entry, LogId, Payload, RaftVote};
use crate::storage::StorageState;

const MEM_FIRST: Persistence = Persistence::MemFirst { entries: u64::MAX, interval: Duration::from_secs(3600) };
/// The number of commands written before the snapshots, before the part that the logs lose, and in total.
const COMMANDS: [usize; 3] = [10, 12, 20];

/// A node's disk, and its port, which stays bound while the node is down.
struct Host {
    disk: Disk,
    port: std::net::TcpListener,
}

impl Host {
    fn lose_log_after(&self, end: LogPosition) {
        let lost = [StorageOperation::TruncateAfter(Some(end.index)), StorageOperation::SaveCommitted(end)];
        self.disk.log.write(&lost, Durability::Fsync).unwrap();
    }
}

/// The machines of three nodes.
struct Machines {
    hosts: Vec<Host>,
    members: Vec<v1::InitialMember>,
    persistence: Persistence,
}

impl Machines {
    fn new(persistence: Persistence) -> Self {
        let host = || Host {
            disk: Disk::new(Arc::new(MemoryStorageEngine::default())),
            port: std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
        };
        let hosts: Vec<_> = (0..3).map(|_| host()).collect();
        let member = |(host, id): (&Host, u32)| {
            let address = host.port.local_addr().unwrap().to_string();
            v1::InitialMember { id, address, learner: false, joining: false }
        };
        let members = hosts.iter().zip(1..).map(member).collect();
        Self { hosts, members, persistence }
    }

    /// After a power cut of all: none of their logs has more than the first 12 commands, all have a snapshot of 10. The
    /// first node's state has all 20.
    async fn after_power_cut() -> Self {
        let machines = Self::new(MEM_FIRST);
        let cluster = machines.start_all().await;
        let [before_snapshot, in_log, all] = COMMANDS;
        cluster.write_until(before_snapshot).await;
        for node in &cluster.nodes {
            within(node.consensus.trigger_snapshot()).await.unwrap();
        }
        cluster.write_until(in_log).await;
        let end = cluster.nodes[0].list.applied().position.unwrap();
        cluster.write_until(all).await;
        futures_util::future::join_all(cluster.nodes.into_iter().map(Node::stop)).await;
        machines.lose_log_after(end)
    }

    fn lose_log_after(mut self, end: LogPosition) -> Self {
        for host in &self.hosts {
            host.lose_log_after(end);
        }
        for host in &mut self.hosts[1..] {
            host.disk.list = Arc::default();
        }
        self
    }

    async fn start_all(&self) -> Cluster {
        let mut cluster = Cluster { nodes: Vec::new(), engines: Vec::new() };
        for index in 0..self.hosts.len() {
            cluster.nodes.push(self.start(index).await);
        }
        cluster
    }

    async fn start(&self, index: usize) -> Node {
        self.start_as(index, self.persistence).await
    }

    async fn start_as(&self, index: usize, persistence: Persistence) -> Node {
        let Host { disk, port } = &self.hosts[index];
        let listener = port.try_clone().unwrap();
        listener.set_nonblocking(true).unwrap();
        // The port stays open between two processes, but no connection outlasts a power cut.
        while listener.accept().is_ok() {}
        let listener = TcpListener::from_std(listener).unwrap();
        let id = self.members[index].id;
        Node::start_on(disk.clone(), persistence, TIMINGS, id, &self.members, listener).await
    }
}

impl Cluster {
    /// Writes commands until every node has applied this many.
    async fn write_until(&self, commands: usize) {
        let written = self.nodes[0].list.commands().len();
        for number in written..commands {
            self.write(&Bytes::from(number.to_string())).await;
        }
        self.settled(commands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_is_ahead_of_all_logs_brings_the_others_to_it() {
    let machines = Machines::after_power_cut().await;
    let remembered = machines.hosts[0].disk.list.commands();
    // Only the first can be elected by these two.
    let mut cluster = Cluster { nodes: vec![machines.start(0).await, machines.start(1).await], engines: Vec::new() };
    cluster.write(&Bytes::from_static(b"after")).await;
    cluster.nodes.push(machines.start(2).await);
    cluster.settled(remembered.len() + 1).await;
    for node in &cluster.nodes {
        let commands = node.list.commands();
        assert_eq!((&commands[..remembered.len()], &commands[remembered.len()][..]), (&remembered[..], &b"after"[..]));
    }
    // The directory can also be started with `DiskFirst`, to lose nothing the next time.
    cluster.nodes.remove(0).stop().await;
    machines.start_as(0, Persistence::DiskFirst).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_remembers_more_than_the_leader_stops_instead_of_following_it() {
    let machines = Machines::after_power_cut().await;
    let remembered = machines.hosts[0].disk.list.commands();
    let cluster = Cluster { nodes: vec![machines.start(1).await, machines.start(2).await], engines: Vec::new() };
    for _ in 0..2 * COMMANDS[2] {
        cluster.write(&Bytes::from_static(b"other")).await;
    }
    let node = machines.start(0).await;
    let mut failure = node.consensus.failure();
    let failure = within(failure.wait_for(Option::is_some)).await.unwrap().clone().unwrap();
    assert!(matches!(failure, StartError::Storage(_)), "{failure}");
    let message = failure.to_string();
    assert!(message.contains("other members lost committed writes"), "{message}");
    assert!(message.contains("keep this data directory") && !message.contains("remove the member"), "{message}");
    assert_eq!(node.list.commands(), remembered, "nothing of another history was applied");

    // It must not start again: by then, the leader may send a snapshot that shows no conflict.
    node.stop().await;
    let Disk { log, list, snapshots } = machines.hosts[0].disk.clone();
    let config = consensus_config(1, &machines.members, &RaftNodeConfig::default(), snapshots.path());
    let config = ConsensusConfig { persistence: MEM_FIRST, ..config };
    let restarted = Consensus::start(config, log, list, Arc::default(), None).await;
    assert_eq!(restarted.err().map(|error| error.to_string()), Some(message));
}

/// The leader has not changed, and knows the follower's former match index.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_log_lost_what_it_had_acknowledged_catches_up() {
    a_follower_catches_up(MEM_FIRST).await;
    // As after the restore of an old image.
    a_follower_catches_up(Persistence::DiskFirst).await;
}

async fn a_follower_catches_up(persistence: Persistence) {
    let mut machines = Machines::new(persistence);
    let mut cluster = machines.start_all().await;
    let [_, in_log, all] = COMMANDS;
    cluster.write_until(in_log).await;
    let end = cluster.nodes[0].list.applied().position.unwrap();
    cluster.write_until(all).await;
    let leader = cluster.leader().await.consensus.node_id();
    let follower = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader).unwrap();
    cluster.nodes.remove(follower).stop().await;
    machines.hosts[follower].lose_log_after(end);
    machines.hosts[follower].disk.list = Arc::default();
    cluster.nodes.push(machines.start(follower).await);
    cluster.write(&Bytes::from_static(b"after")).await;
    // The leader applies it too: it has to cope with a log that is shorter than it was.
    cluster.settled(all + 1).await;
    let commands = cluster.nodes[2].list.commands();
    assert_eq!(commands[..=all], cluster.nodes[0].list.commands()[..=all]);
}

/// Storage in memory that knows what a power cut would leave.
#[derive(Default)]
struct Synced {
    memory: MemoryStorageEngine,
    /// All operations that were written, and how many of them a power cut leaves.
    written: Mutex<(Vec<StorageOperation>, usize)>,
}

impl Synced {
    fn after_power_cut(&self) -> MemoryStorageEngine {
        let (written, synced) = &*self.written.lock();
        let left = MemoryStorageEngine::default();
        left.write(&written[..*synced], Durability::Fsync).unwrap();
        left
    }
}

impl StorageEngine for Synced {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.memory.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.memory.read(start, end, bytes_max)
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.memory.write(operations, durability)?;
        self.written.lock().0.extend_from_slice(operations);
        if durability == Durability::Fsync { self.sync() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), StorageError> {
        let (written, synced) = &mut *self.written.lock();
        *synced = written.len();
        Ok(())
    }
}

/// Starts a node that waits for a leader to tell it that it is a member.
async fn start_waiting(disk: Disk) -> Node {
    let listener = listen().await;
    let own = v1::InitialMember { joining: true, ..member(1, &listener) };
    Node::start_on(disk, MEM_FIRST, TIMINGS, 1, &[own], listener).await
}

fn entry(term: u64, index: u64, payload: Payload) -> Entry {
    Entry { log_id: LogId::new_term_index(term, index), payload }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_syncs_what_the_previous_process_has_only_written() {
    let log = Arc::new(Synced::default());
    start_waiting(Disk::new(log.clone())).await.stop().await;
    let vote = crate::storage::Vote { term: Term(3), node_id: NodeId(2), committed: false };
    log.write(&[StorageOperation::SaveVote(vote)], Durability::OperatingSystem).unwrap();
    let _node = start_waiting(Disk::new(log.clone())).await;
    assert_eq!(log.after_power_cut().state().unwrap().vote, Some(vote));
}

/// There are no real leaders: the test sends their messages.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_although_its_log_had_other_entries_before_a_leader_replaced_them() {
    let log = Arc::new(Synced::default());
    let disk = Disk::new(log.clone());
    let node = start_waiting(disk.clone()).await;
    let to_incarnation = log.state().unwrap().identity.unwrap().incarnation;
    let route = v1::Route { cluster_id: 7, from: 2, from_incarnation: 0, to: 1, to_incarnation, from_process: 0 };
    let append = |term, prev_log_id, entries, leader_commit| {
        let vote = RaftVote::new_committed(term, 2);
        append_to_wire(Some(route), AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
    };
    let membership = entry(3, 0, Payload::Membership(openraft::Membership::new_with_defaults(vec![[2].into()], [])));
    let (first, last) = (membership.log_id, LogId::new_term_index(4, 1));
    let requests = [
        append(3, None, vec![membership, entry(3, 1, Payload::Blank)], None),
        append(4, Some(first), vec![entry(4, 1, Payload::Blank)], Some(last)),
    ];
    let mut peer = PeerClient::connect(format!("http://{}", node.address)).await.unwrap();
    for request in requests {
        let mut answers = within(peer.append(tokio_stream::iter([request]))).await.unwrap().into_inner();
        let answer = within(answers.message()).await.unwrap().unwrap();
        assert!(matches!(answer.result, Some(v1::append_response::Result::Matched(_))), "{answer:?}");
    }
    let applied = Some(LogPosition { term: Term(4), index: LogIndex(1) });
    until("what replaced the end of the log is applied", || node.list.applied().position == applied).await;

    let log = Arc::new(log.after_power_cut());
    node.stop().await;
    let node = start_waiting(Disk { log, ..disk }).await;
    assert_eq!(node.list.applied().position, applied);
}
