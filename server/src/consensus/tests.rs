//! Clusters of real nodes in one process, with real openraft and real gRPC on loopback. Storage is in memory, and the
//! state machine is a list. Tests that need to kill processes use the real binary instead.

mod disks;
mod forwarding;
mod groups;
mod members;
mod power_cuts;
mod predecessors;
mod promises;
mod snapshots;
mod too_old;
mod unfinished_changes;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LogIndex, NodeId, Term, v1};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_stream::wrappers::TcpListenerStream;

use super::*;
use crate::clock::Moment;
use crate::cluster::{TEST_TIMEOUT, consensus_config, listen, member, poll_pause, until, until_some, within};
use crate::config::RaftNodeConfig;
use crate::config::consensus::{Persistence, Timings};
use crate::engine::{CustomEngine, ReadPolicy};
use crate::log_reader::read_log;
use crate::metrics::Metrics;
use crate::state_machine::{AppliedState, CommittedEntry, EntryContent, StateMachine, StoreTime};
use crate::storage::{
    Durability, LogPosition, LogRecord, MemoryStorageEngine, StorageEngine, StorageError, StorageOperation, Vote,
};

/// Short, for tests that wait for timeouts. On a busy machine, the leader may change at any moment.
pub(super) const TIMINGS: Timings = Timings {
    lease: Duration::from_millis(500),
    election_min: Duration::from_millis(500),
    election_max: Duration::from_millis(750),
    heartbeat: Duration::from_millis(50),
};

/// For tests that assume one leader: a stall of a few seconds causes no election.
const STABLE: Timings = Timings {
    lease: Duration::from_secs(4),
    election_min: Duration::from_secs(4),
    election_max: Duration::from_secs(6),
    heartbeat: Duration::from_secs(1),
};

/// A command that may block. Its answer is the ID of the thread that applied it, and the list does not store it.
const MAY_BLOCK: &[u8] = b"may block";

/// A state machine that stores every command, and answers with the number of commands.
#[derive(Default)]
struct List {
    applied: Mutex<(AppliedState, Vec<Bytes>)>,
    /// If set, only the entries up to this one are durable.
    durable_to: Mutex<Option<LogPosition>>,
    /// If set, the next entry that may block waits until the channel's sender is dropped.
    blocked_by: Mutex<Option<Receiver<()>>>,
}

impl List {
    fn commands(&self) -> Vec<Bytes> {
        self.applied.lock().1.clone()
    }
}

impl StateMachine for List {
    fn applied(&self) -> AppliedState {
        self.applied.lock().0.clone()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.durable_to.lock().or(self.applied().position)
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        if self.may_block(entry)
            && let Some(held) = self.blocked_by.lock().take()
        {
            // Nothing is ever sent.
            let _ = held.recv();
        }
        let (applied, list) = &mut *self.applied.lock();
        applied.position = Some(entry.position);
        match &entry.content {
            EntryContent::Blank => Ok(vec![]),
            EntryContent::Membership(bytes) => {
                applied.membership = Some((entry.position, bytes.clone()));
                Ok(vec![])
            }
            EntryContent::Commands { store_time, commands } => {
                assert!(*store_time >= applied.store_time, "store time went back");
                applied.store_time = *store_time;
                let answer = |command: &Bytes| {
                    if command == MAY_BLOCK {
                        return Bytes::from(format!("{:?}", std::thread::current().id()));
                    }
                    list.push(command.clone());
                    Bytes::from(list.len().to_string())
                };
                Ok(commands.iter().map(answer).collect())
            }
        }
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        let EntryContent::Commands { commands, .. } = &entry.content else { return false };
        commands.iter().any(|command| command == MAY_BLOCK)
    }

    fn query(&self, _query: Bytes) -> Result<Bytes, StorageError> {
        Ok(Bytes::new())
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Writes a file for each command, and files for the applied position and the membership.
    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        let (applied, list) = self.applied.lock().clone();
        for (number, command) in list.iter().enumerate() {
            fs::write(directory.join(format!("{number:06}")), command).unwrap();
        }
        let position = applied.position.unwrap();
        let (membership, bytes) = applied.membership.clone().unwrap();
        let numbers = [position, membership].map(|at| (at.term.get(), at.index.get()));
        let text = format!("{numbers:?} {}", applied.store_time.as_nanos());
        fs::write(directory.join("position"), text.replace(['[', ']', '(', ')', ','], "")).unwrap();
        fs::write(directory.join("membership"), bytes).unwrap();
        Ok(applied)
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        let text = fs::read_to_string(directory.join("position")).unwrap();
        let numbers: Vec<u64> = text.split(' ').map(|number| number.parse().unwrap()).collect();
        let at = |term: u64, index: u64| LogPosition { term: term.into(), index: index.into() };
        let membership = fs::read(directory.join("membership")).unwrap().into();
        let applied = AppliedState {
            position: Some(at(numbers[0], numbers[1])),
            store_time: StoreTime::from_nanos(numbers[4]),
            membership: Some((at(numbers[2], numbers[3]), membership)),
        };
        let commands = (0..).map_while(|number: u32| fs::read(directory.join(format!("{number:06}"))).ok());
        *self.applied.lock() = (applied, commands.map(Bytes::from).collect());
        Ok(())
    }
}

/// The storage that survives a node's restart.
#[derive(Clone)]
struct Disk {
    log: Arc<dyn StorageEngine>,
    list: Arc<List>,
    snapshots: Arc<tempfile::TempDir>,
}

impl Disk {
    fn new(log: Arc<dyn StorageEngine>) -> Self {
        Self { log, list: Arc::default(), snapshots: Arc::new(tempfile::tempdir().unwrap()) }
    }
}

struct Node {
    consensus: Consensus,
    address: String,
    list: Arc<List>,
    serving: oneshot::Sender<()>,
    snapshots: Arc<tempfile::TempDir>,
}

impl Node {
    async fn start(
        id: u32,
        members: &[v1::InitialMember],
        engine: Arc<dyn StorageEngine>,
        listener: TcpListener,
    ) -> Self {
        Self::start_with(TIMINGS, id, members, engine, listener).await
    }

    async fn start_with(
        timings: Timings,
        id: u32,
        members: &[v1::InitialMember],
        engine: Arc<dyn StorageEngine>,
        listener: TcpListener,
    ) -> Self {
        Self::start_on(Disk::new(engine), Persistence::DiskFirst, timings, id, members, listener).await
    }

    async fn start_on(
        disk: Disk,
        persistence: Persistence,
        timings: Timings,
        id: u32,
        members: &[v1::InitialMember],
        listener: TcpListener,
    ) -> Self {
        let Disk { log, list, snapshots } = disk;
        let address = listener.local_addr().unwrap().to_string();
        let config = ConsensusConfig {
            timings,
            leader_timeout: timings.leader_timeout_min(),
            persistence,
            pending_bytes_max: 1 << 20,
            ..consensus_config(id, members, &RaftNodeConfig::default(), snapshots.path())
        };
        let (consensus, peers) =
            Consensus::start(config, log, list.clone(), Arc::new(Metrics::default()), None).await.unwrap();
        let (serving, stopped) = oneshot::channel::<()>();
        let serve = tonic::transport::Server::builder().add_service(peers).serve_with_incoming_shutdown(
            TcpListenerStream::new(listener),
            async {
                let _ = stopped.await;
            },
        );
        tokio::spawn(serve);
        Self { consensus, address, list, serving, snapshots }
    }

    async fn stop(self) {
        self.consensus.stop().await;
        let _ = self.serving.send(());
    }
}

pub(super) async fn with_network_of_leader<T>(work: impl AsyncFnOnce(&super::peers::RaftNetwork) -> T) -> T {
    let cluster = Cluster::start_stable(1).await;
    work(&cluster.leader().await.consensus.inner.network).await
}

struct Cluster {
    nodes: Vec<Node>,
    /// The logs of all nodes that were started, by ascending ID.
    engines: Vec<Arc<MemoryStorageEngine>>,
}

impl Cluster {
    async fn start(voters: usize) -> Self {
        Self::start_with_learners(voters, 0).await
    }

    async fn start_stable(voters: usize) -> Self {
        Self::start_with(&vec![STABLE; voters], voters).await.formed().await
    }

    async fn start_with_learners(voters: usize, learners: usize) -> Self {
        Self::start_with(&vec![TIMINGS; voters + learners], voters).await
    }

    /// A node for each of `timings`, ids ascending, voters first.
    async fn start_with(timings: &[Timings], voters: usize) -> Self {
        let engines: Vec<Arc<MemoryStorageEngine>> = timings.iter().map(|_| Arc::default()).collect();
        Self { nodes: start_on(&engines, timings, voters).await, engines }
    }

    /// The `initial_cluster` entries of these nodes.
    fn members(&self) -> Vec<v1::InitialMember> {
        let member = |node: &Node| {
            let (id, address) = (node.consensus.node_id().get(), node.address.clone());
            v1::InitialMember { id, address, learner: false, joining: false }
        };
        self.nodes.iter().map(member).collect()
    }

    async fn leader(&self) -> &Node {
        // A node has its lease a moment before it publishes the leader.
        let leads = |node: &&Node| node.consensus.is_leader() && node.consensus.leader().is_some();
        until_some("a leader", || self.nodes.iter().find(leads)).await
    }

    /// Waits until every node has confirmed a read, so it knows the leader and has applied the membership. A quorum is
    /// enough for there to be a leader.
    async fn formed(self) -> Self {
        for node in &self.nodes {
            within(async {
                while node.consensus.leader().is_none() || node.consensus.confirm_read().await.is_err() {
                    poll_pause().await;
                }
            })
            .await;
        }
        self
    }

    /// Proposes a command to the current leader until one acknowledges it. If leadership moves meanwhile, it may be
    /// applied more than once, with nothing in between.
    async fn write(&self, command: &Bytes) {
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        while let Err(error) = within(self.leader().await.consensus.propose(command.clone())).await {
            let moved = matches!(error, ProposeError::NotLeader | ProposeError::LeadershipLost);
            assert!(moved && tokio::time::Instant::now() < deadline, "{error}");
            poll_pause().await;
        }
    }
}

/// Starts a node for each of `timings`, on the log at the same index; IDs ascending, voters first.
async fn start_on<E: StorageEngine + 'static>(logs: &[Arc<E>], timings: &[Timings], voters: usize) -> Vec<Node> {
    let mut listeners = Vec::new();
    for _ in logs {
        listeners.push(listen().await);
    }
    let mut members: Vec<_> = (1..).zip(&listeners).map(|(id, listener)| member(id, listener)).collect();
    members[voters..].iter_mut().for_each(|member| member.learner = true);
    let mut nodes = Vec::new();
    for (((listener, id), log), timings) in listeners.into_iter().zip(1..).zip(logs).zip(timings) {
        nodes.push(Node::start_with(*timings, id, &members, log.clone(), listener).await);
    }
    nodes
}

/// The runtime has one thread, that of the test.
#[tokio::test]
async fn commands_that_may_block_do_not_hold_up_other_tasks() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let applied_by = within(leader.consensus.propose(Bytes::from_static(MAY_BLOCK))).await.unwrap();
    assert_ne!(applied_by, format!("{:?}", std::thread::current().id()));
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_agree_and_a_follower_reads_what_was_acknowledged() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await;
    let commands: Vec<Bytes> = (0..1000).map(|number: u32| Bytes::from(number.to_string())).collect();
    let answers = futures_util::future::join_all(commands.iter().map(|c| leader.consensus.propose(c.clone())));
    let mut counts: Vec<usize> = within(answers)
        .await
        .into_iter()
        .map(|answer| String::from_utf8(answer.unwrap().to_vec()).unwrap().parse().unwrap())
        .collect();
    counts.sort_unstable();
    assert_eq!(counts, (1..=1000).collect::<Vec<_>>(), "each command is applied once and answered with its own answer");
    for node in &cluster.nodes {
        within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
        within(node.consensus.confirm_read()).await.unwrap();
        assert_eq!(node.list.commands(), leader.list.commands());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_on_a_follower_is_refused_and_every_node_names_the_leader() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.leader().unwrap();
    for node in &cluster.nodes {
        let mut changes = node.consensus.leader_changes();
        let known = *within(changes.wait_for(Option::is_some)).await.unwrap();
        assert_eq!(known, Some(leader));
        if node.consensus.node_id() != NodeId(leader.leader_id) {
            let rejected = within(node.consensus.propose(Bytes::from_static(b"x"))).await.unwrap_err();
            assert_eq!(rejected, ProposeError::NotLeader);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_ends_the_lease_for_good_and_the_successor_has_every_write() {
    let cluster = Cluster::start_stable(3).await;
    let old = cluster.leader().await;
    within(old.consensus.propose(Bytes::from_static(b"before"))).await.unwrap();
    let leader_info = old.consensus.leader().unwrap();
    let lease_seen = {
        let consensus = old.consensus.clone();
        tokio::spawn(async move {
            consensus.transfer_leadership(None).await.unwrap();
            consensus.is_leader()
        })
    };
    assert!(!within(lease_seen).await.unwrap(), "a lease survived its transfer");
    let new = cluster.leader().await;
    assert_ne!(new.consensus.node_id(), old.consensus.node_id());
    assert!(new.consensus.leader().unwrap().term > leader_info.term);
    assert_eq!(new.list.commands(), ["before"]);
    within(new.consensus.propose(Bytes::from_static(b"after"))).await.unwrap();
    within(old.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    within(old.consensus.confirm_read()).await.unwrap();
    assert_eq!(old.list.commands(), ["before", "after"]);
}

/// The successor can lose its vote while a transfer is under way.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_serves_again_after_a_failed_transfer() {
    let cluster = Cluster::start(1).await;
    cluster.write(&Bytes::from_static(b"before")).await;
    let node = &cluster.leader().await.consensus;
    let term = node.term();
    let transfer = node.inner.leadership.suspend_lease(term.get());
    node.inner.raft.trigger().transfer_leader(2).await.unwrap();
    drop(transfer);
    until("it leads in a later term", || node.term() > term && node.is_leader()).await;
    cluster.write(&Bytes::from_static(b"after")).await;
    cluster.settled(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_time_is_the_leaders_and_no_batch_is_stamped_before_what_a_read_saw() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await;
    for node in &cluster.nodes {
        if node.consensus.node_id() != leader.consensus.node_id() {
            assert_eq!(node.consensus.store_time(), None);
            within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
        }
        let mut last = leader.consensus.store_time().unwrap();
        for _ in 0..20 {
            let confirmed = within(node.consensus.confirm_read()).await.unwrap();
            assert!(confirmed >= last, "{confirmed:?} is before {last:?}");
            within(leader.consensus.propose(Bytes::from_static(b"x"))).await.unwrap();
            last = leader.list.applied().store_time;
            assert!(last >= confirmed, "stamped {last:?}, a read saw {confirmed:?}");
        }
    }
    let by_lease = within(leader.consensus.confirm_read_by_lease()).await.unwrap();
    assert!(by_lease.unwrap() >= leader.list.applied().store_time);
}

#[tokio::test(flavor = "multi_thread")]
async fn store_time_goes_on_under_the_next_leader_from_what_was_applied() {
    let cluster = Cluster::start_stable(3).await;
    let old = cluster.leader().await;
    within(old.consensus.propose(Bytes::from_static(b"before"))).await.unwrap();
    let before = old.list.applied().store_time;
    old.consensus.transfer_leadership(None).await.unwrap();
    let new = cluster.leader().await;
    assert_ne!(new.consensus.node_id(), old.consensus.node_id());
    within(old.consensus.leading_changes().wait_for(|is_leading| !is_leading)).await.unwrap();
    assert_eq!(old.consensus.store_time(), None);
    let now = new.consensus.store_time().unwrap();
    assert!(now >= before, "{now:?} is before {before:?}");
    within(new.consensus.propose(Bytes::from_static(b"after"))).await.unwrap();
    assert!(new.list.applied().store_time >= now);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_goes_on_where_it_was_and_store_time_has_stood_still() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut listener = listen().await;
    let members = [member(1, &listener)];
    let mut last = None::<(Option<u64>, Term, StoreTime)>;
    for run in 1..=3 {
        let started = Moment::now();
        let node = Node::start(1, &members, engine.clone(), listener).await;
        within(node.consensus.leading_changes().wait_for(|is_leading| *is_leading)).await.unwrap();
        let (cluster, term) = (node.consensus.cluster_id(), node.consensus.progress().term);
        let now = node.consensus.store_time().unwrap();
        if let Some((same, former, StoreTime(last))) = last {
            assert_eq!(cluster, same);
            assert!(term > former, "each election starts a new term");
            // Since the last entry, store time can only have run during this run of the node.
            assert!(now.0 >= last && now.0 - last <= Moment::now().since(started), "{last:?} became {now:?}");
        }
        within(node.consensus.propose(Bytes::from_static(b"x"))).await.unwrap();
        assert_eq!(node.list.commands(), vec!["x"; run]);
        last = Some((cluster, term, node.list.applied().store_time));
        node.stop().await;
        listener = listen().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_stops_believing_in_itself() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await.consensus.node_id();
    let index = cluster.nodes.iter().position(|node| node.consensus.node_id() == leader).unwrap();
    let leader = cluster.nodes.swap_remove(index);
    let mut changes = leader.consensus.leader_changes();
    for follower in cluster.nodes.drain(..) {
        follower.stop().await;
    }
    within(changes.wait_for(Option::is_none)).await.unwrap();
    assert!(!leader.consensus.is_leader());
    let rejected = within(leader.consensus.confirm_read()).await.unwrap_err();
    assert!(!matches!(rejected, ReadIndexError::Overloaded { .. }), "{rejected}");
}

/// No lease can be renewed meanwhile, so none may come closer to its expiry.
#[tokio::test(flavor = "multi_thread")]
async fn store_time_stops_on_a_leader_without_a_quorum() {
    let mut cluster = Cluster::start_stable(2).await;
    let leader = cluster.leader().await.consensus.clone();
    let follower = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader.node_id()).unwrap();
    cluster.nodes.swap_remove(follower).stop().await;
    let last = Mutex::new((leader.store_time(), Moment::now()));
    let has_stopped = || {
        let (last, now) = (&mut *last.lock(), leader.store_time());
        if last.0 != now {
            *last = (now, Moment::now());
            return false;
        }
        Moment::now().since(last.1) > Duration::from_millis(100)
    };
    until("store time stops", has_stopped).await;
    assert!(leader.store_time().is_some(), "it has kept its term");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_transfers_leadership_without_losing_a_write() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.node_id();
    let index = cluster.nodes.iter().position(|node| node.consensus.node_id() == leader).unwrap();
    let leader = cluster.nodes.swap_remove(index);
    within(leader.consensus.propose(Bytes::from_static(b"kept"))).await.unwrap();
    within(leader.stop()).await;
    let new = cluster.leader().await;
    assert_eq!(new.list.commands(), ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_a_voter_that_has_just_stopped() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.clone();
    // Of two followers that have the whole log, the one with the lower ID is preferred.
    let first = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader.node_id()).unwrap();
    let follower = cluster.nodes.remove(first);
    let id = follower.consensus.node_id().get();
    within(follower.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    within(follower.consensus.confirm_read()).await.unwrap();
    within(follower.stop()).await;
    until("a heartbeat fails", || !leader.inner.peers.table.get(id, |peer| peer.responded_to_last_request())).await;
    assert_ne!(within(leader.transfer_leadership(None)).await.unwrap().leader_id, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_nodes_directory_is_refused() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let listener = listen().await;
    let members = [member(1, &listener)];
    let node = Node::start(1, &members, engine.clone(), listener).await;
    within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    node.stop().await;
    let directory = tempfile::tempdir().unwrap();
    let config = consensus_config(2, &[], &RaftNodeConfig::default(), directory.path());
    let engine: Arc<dyn StorageEngine> = engine;
    let rejected = Consensus::start(config, engine, Arc::<List>::default(), Arc::default(), None).await.err().unwrap();
    assert!(
        matches!(rejected, StartError::OtherNodesDirectory { expected: NodeId(2), found: NodeId(1) }),
        "{rejected}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_past_the_bound_are_refused_at_once() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let rejected = leader.consensus.propose(Bytes::from(vec![0; 1 << 20])).await.unwrap_err();
    assert_eq!(rejected, ProposeError::Overloaded { pending_bytes_max: 1 << 20 });
    let bytes = crate::limits::COMMAND_BYTES_MAX + 1;
    let rejected = leader.consensus.propose(Bytes::from(vec![0; bytes])).await.unwrap_err();
    assert_eq!(rejected, ProposeError::TooLarge { bytes });
    leader.consensus.propose(Bytes::from(vec![0; 600 << 10])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_initial_learner_becomes_a_member_and_follows() {
    let cluster = Cluster::start_with(&[STABLE; 4], 3).await;
    let leader = cluster.leader().await;
    within(leader.consensus.propose(Bytes::from_static(b"kept"))).await.unwrap();
    let learner = &cluster.nodes[3];
    until("it follows", || {
        learner.consensus.membership().get(NodeId(4)).is_some() && learner.list.commands() == ["kept"]
    })
    .await;
    let voters: Vec<_> = learner.consensus.membership().voters().collect();
    assert_eq!(voters, [NodeId(1), NodeId(2), NodeId(3)]);
}

/// The leader stays the same, so the state of the member, old as it is, has the current leader's term.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_away_is_ready_once_it_has_what_was_written_meanwhile() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let disk = Disk::new(Arc::new(MemoryStorageEngine::default()));
    let start = async || {
        let listener = listen().await;
        let itself = v1::InitialMember { learner: true, ..member(2, &listener) };
        let members = [cluster.members(), vec![itself]].concat();
        let node = Node::start_on(disk.clone(), Persistence::DiskFirst, STABLE, 2, &members, listener).await;
        within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
        node
    };
    start().await.stop().await;
    // So many writes that no message from before the first write is still in flight after the last.
    for _ in 0..100 {
        within(leader.consensus.propose(Bytes::from_static(MAY_BLOCK))).await.unwrap();
    }

    let (release, held) = std::sync::mpsc::sync_channel(0);
    *disk.list.blocked_by.lock() = Some(held);
    let back = start().await;
    let read_policy = ReadPolicy { default: v1::Consistency::Linearizable, allow_client_override: true };
    let engine = CustomEngine::new(back.consensus.clone(), back.list.clone(), read_policy);
    let problem = engine.problem().unwrap_or_default();
    assert!(problem.contains("behind"), "{problem:?}");
    drop(release);
    until("it is ready", || engine.problem().is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_without_its_log_is_refused() {
    // The log's directory was replaced: it does not even have a vote, which it would under every policy.
    for persistence in [Persistence::DiskFirst, Persistence::MemFirst { entries: 1, interval: Duration::ZERO }] {
        let rejected = start_ahead(&[], persistence).await.unwrap_err();
        assert!(matches!(rejected, StartError::StateWithoutLog { .. }), "{rejected}");
    }
    // The end of the log is missing, although `DiskFirst` may lose no acknowledged entry.
    let rejected = start_ahead(&used_log(&[(3, 15), (3, 16)]), Persistence::DiskFirst).await.unwrap_err();
    assert!(matches!(rejected, StartError::StateWithoutLog { last: LogIndex(16), .. }), "{rejected}");
    assert!(rejected.to_string().contains("start the node with MemFirst once"), "{rejected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_of_another_log_is_refused() {
    for persistence in [Persistence::DiskFirst, Persistence::MemFirst { entries: 1, interval: Duration::ZERO }] {
        let rejected = start_ahead(&used_log(&[(2, 16), (2, 17), (4, 18)]), persistence).await.unwrap_err();
        assert!(
            matches!(rejected, StartError::StateOfAnotherLog { applied: Term(3), found: Term(2), .. }),
            "{rejected}"
        );
    }
    // The log ends before the state, and yet with an entry of a later term.
    let persistence = Persistence::MemFirst { entries: 1, interval: Duration::ZERO };
    let rejected = start_ahead(&used_log(&[(3, 15), (4, 16)]), persistence).await.unwrap_err();
    assert!(matches!(rejected, StartError::StateOfAnotherLog { applied: Term(3), found: Term(4), .. }), "{rejected}");
}

/// Starts a node whose state machine has applied entry 17 of term 3, on a log that these operations have written.
async fn start_ahead(log: &[StorageOperation], persistence: Persistence) -> Result<(), StartError> {
    let list = Arc::new(List::default());
    list.applied.lock().0.position = Some(LogPosition { term: 3.into(), index: 17.into() });
    let directory = tempfile::tempdir().unwrap();
    let config =
        ConsensusConfig { persistence, ..consensus_config(1, &[], &RaftNodeConfig::default(), directory.path()) };
    let engine: Arc<dyn StorageEngine> = Arc::new(MemoryStorageEngine::default());
    engine.write(log, Durability::Fsync).unwrap();
    Consensus::start(config, engine, list, Arc::default(), None).await.map(|_| ())
}

fn used_log(entries: &[(u64, u64)]) -> Vec<StorageOperation> {
    let vote = Vote { term: Term(4), node_id: NodeId(2), committed: true };
    let append = |(term, index): &(u64, u64)| {
        let position = LogPosition { term: Term(*term), index: LogIndex(*index) };
        StorageOperation::Append(LogRecord { position, payload: Bytes::from_static(&[0]) })
    };
    [StorageOperation::SaveVote(vote)].into_iter().chain(entries.iter().map(append)).collect()
}
