//! A node's promises to leaders and candidates. The tests act as those, and send the messages directly.

use std::future::ready;
use std::iter;

use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::{StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use super::unfinished_changes::{configuration, log_of};
use super::*;
use crate::consensus::peers::wire::CANDIDATE_ADDRESS;
use crate::consensus::types::{CommandBatch, Entry, LogId, Payload, RaftVote, TypeConfig};

/// A node that is not a member.
const STRANGER: u32 = 9;
/// With these timings, a leader checks its lease and sends a heartbeat less often than a test waits.
const LONG: Timings = Timings {
    lease: Duration::from_secs(1200),
    election_min: Duration::from_secs(1200),
    election_max: Duration::from_secs(1800),
    heartbeat: Duration::from_secs(300),
};

/// A client for a node, and the route of messages to it.
pub(super) async fn reach(cluster: &Cluster, node: &Node) -> (PeerClient<Channel>, v1::Route) {
    let to = node.consensus.node_id().get();
    let identity = cluster.engines[to as usize - 1].state().unwrap().identity.unwrap();
    let (cluster_id, to_incarnation) = (identity.cluster_id.unwrap(), identity.incarnation);
    let route = v1::Route { cluster_id, from: STRANGER, from_incarnation: 0, to, to_incarnation, from_process: 0 };
    (PeerClient::connect(format!("http://{}", node.address)).await.unwrap(), route)
}

/// The first message of a snapshot transfer from a leader of term 99.
fn begin(route: v1::Route, manifest: &v1::SnapshotManifest) -> v1::SnapshotRequest {
    let manifest = Bytes::from(manifest.encode_to_vec());
    let vote = v1::Vote { term: 99, node_id: STRANGER, committed: true };
    let manifest_crc32c = crc32c::crc32c(&manifest);
    let begin =
        v1::SnapshotBegin { route: Some(route), vote: Some(vote), manifest_crc32c, manifest, ..Default::default() };
    v1::SnapshotRequest { part: Some(v1::snapshot_request::Part::Begin(begin)) }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_of_another_state_machine_is_rejected() {
    let cluster = Cluster::start_stable(1).await;
    let (mut peer, route) = reach(&cluster, cluster.leader().await).await;
    let mut request = begin(route, &v1::SnapshotManifest { term: 99, index: 100, ..Default::default() });
    let Some(v1::snapshot_request::Part::Begin(begin)) = &mut request.part else { panic!("{request:?}") };
    begin.state_machine = "d-engine-kv".to_owned();
    let mut answers = within(peer.snapshot(stream::iter([request]))).await.unwrap().into_inner();
    let error = within(answers.message()).await.unwrap_err();
    assert!(error.message().contains("d-engine-kv"), "{error}");
}

/// A snapshot is sent again if the answer was lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_sent_again_still_updates_the_vote() {
    let cluster = Cluster::start_stable(1).await;
    let node = cluster.leader().await;
    within(node.consensus.propose(Bytes::from_static(b"x"))).await.unwrap();
    let LogPosition { term, index } = node.list.applied().position.unwrap();
    within(node.consensus.confirm_read()).await.unwrap();
    let (mut peer, route) = reach(&cluster, node).await;
    let manifest = v1::SnapshotManifest { term: term.get(), index: index.get(), ..Default::default() };
    let mut answers = within(peer.snapshot(stream::iter([begin(route, &manifest)]))).await.unwrap().into_inner();
    let answer = within(answers.message()).await.unwrap().unwrap();
    let vote = v1::Vote { term: 99, node_id: STRANGER, committed: true };
    assert_eq!(answer.result, Some(v1::snapshot_response::Result::Done(vote)));
    until("openraft has seen the vote", || node.consensus.progress().term >= Term(99)).await;
}

/// An operator reads the node's log to find out why it does not catch up.
#[tokio::test]
async fn a_node_whose_disk_has_no_room_for_a_snapshot_says_so_once() {
    let (logged, _logging) = read_log();
    let cluster = Cluster::start_stable(1).await;
    let (mut peer, route) = reach(&cluster, cluster.leader().await).await;
    let file = v1::SnapshotFile { path: "large".into(), bytes: 1 << 60, crc32c: 0 };
    let manifest = v1::SnapshotManifest { term: 99, index: 1000, files: vec![file], ..Default::default() };
    for _ in 0..3 {
        let answers = within(peer.snapshot(stream::iter([begin(route, &manifest)]))).await.unwrap();
        let rejected = within(answers.into_inner().message()).await.unwrap_err();
        assert!(rejected.message().contains("the disk has no space"), "{rejected}");
    }
    assert_eq!(logged.borrow().matches("its disk cannot store the snapshot").count(), 1);
}

/// The node has lost its disk and formed a new cluster, because its configuration names no other member.
#[tokio::test]
async fn a_node_that_its_former_cluster_calls_says_so_once_in_a_while() {
    let (logged, _logging) = read_log();
    let cluster = Cluster::start_stable(1).await;
    let (mut peer, route) = reach(&cluster, cluster.leader().await).await;
    let former = route.cluster_id ^ 1;
    // A member of its own cluster may lag, and know a directory that was replaced.
    for (cluster_id, lines) in [(route.cluster_id, 0), (former, 1), (former, 1)] {
        let route = Some(v1::Route { cluster_id, to_incarnation: route.to_incarnation ^ 1, ..route });
        within(peer.read_index(v1::ReadIndexRequest { route, vote: None })).await.unwrap_err();
        assert_eq!(logged.borrow().matches("knows this node by another data directory").count(), lines);
    }
}

/// The leadership monitor is late, as on a busy machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deposed_leader_grants_no_vote_while_it_still_serves_lease_reads() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await;
    let (mut peer, route) = reach(&cluster, leader).await;
    let candidacy = |term, leadership_transfer| v1::VoteRequest {
        route: Some(route),
        vote: Some(v1::Vote { term, node_id: STRANGER, committed: false }),
        last_log: Some(v1::LogId { term: term - 1, index: 1_000 }),
        leadership_transfer,
    };
    let is_leading = leader.consensus.leading_changes();
    // While this borrow is held, the node cannot publish that it no longer leads.
    let late = is_leading.borrow();
    let next_term = leader.consensus.inner.leadership.term().get() + 1;
    let deposed = within(peer.vote(candidacy(next_term, true))).await.unwrap().into_inner();
    assert!(deposed.granted);
    let answer = within(peer.vote(candidacy(100, false))).await.unwrap().into_inner();
    assert!(!answer.granted || !leader.consensus.is_leader(), "it reads what the next leader may have changed");
    drop(late);
}

/// An entry of the log, sent when others have committed it already.
fn append(index: u64, payload: Payload) -> AppendEntriesRequest<TypeConfig> {
    let log_id = LogId::new_term_index(1, index);
    let prev_log_id = index.checked_sub(1).map(|index| LogId::new_term_index(1, index));
    let (vote, entries) = (RaftVote::new_committed(1, STRANGER), vec![Entry { log_id, payload }]);
    AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: Some(log_id) }
}

/// As when the disk of its state is slower than that of its log. If one of three members is down, the leader needs
/// these answers to go on leading.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_state_is_far_behind_its_log_still_answers_the_leader() {
    // As many as openraft queues by default, and some more.
    const COMMITS: usize = 1100;
    let listener = listen().await;
    let node = Node::start(1, &[], Arc::<MemoryStorageEngine>::default(), listener).await;
    let (blocking, held) = std::sync::mpsc::sync_channel(0);
    *node.list.blocked_by.lock() = Some(held);
    let first = CommandBatch::encode(StoreTime::default(), [Bytes::from_static(MAY_BLOCK)].iter());
    let payloads = iter::once(Payload::Normal(first)).chain(iter::repeat_with(|| Payload::Blank));
    let appends = (0..).zip(payloads).take(COMMITS).map(|(index, payload)| append(index, payload));
    let answers = node.consensus.inner.raft.stream_append(stream::iter(appends));
    let accepted = within(answers.filter(|answer| ready(matches!(answer, Ok(Ok(_))))).count()).await;
    assert_eq!((accepted, node.list.applied().position), (COMMITS, None));

    drop(blocking);
    let last = Some(LogPosition { term: Term(1), index: LogIndex(COMMITS as u64 - 1) });
    let mut applied = node.consensus.inner.applied.clone();
    within(applied.wait_for(|applied| applied.position == last)).await.unwrap();
}

/// The server of a node that stops waits for open streams.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_stopped_ends_the_streams_of_a_leader_that_has_nothing_to_say() {
    // A learner, which never campaigns.
    let mut cluster = Cluster::start_with(&[STABLE; 2], 1).await;
    let leader = cluster.leader().await.consensus.clone();
    let node = cluster.nodes.pop().unwrap();
    within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    let (mut peer, route) = reach(&cluster, &node).await;
    let vote = v1::Vote { term: leader.progress().term.get(), node_id: 1, committed: true };
    let append = v1::AppendRequest { route: Some(route), vote: Some(vote), ..v1::AppendRequest::default() };
    let once = || stream::iter([append.clone()]).chain(stream::pending());
    let mut appends = within(peer.append(once())).await.unwrap().into_inner();
    let mut heartbeats = within(peer.heartbeat(once())).await.unwrap().into_inner();
    for answers in [&mut appends, &mut heartbeats] {
        let answer = within(answers.message()).await.unwrap().unwrap();
        assert!(matches!(answer.result, Some(v1::append_response::Result::Matched(_))), "{answer:?}");
    }
    within(node.consensus.stop()).await;
    for answers in [&mut appends, &mut heartbeats] {
        assert_eq!(within(answers.message()).await.unwrap(), None);
    }
}

/// As after a restart of all others with a shorter lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_goes_by_the_times_of_its_voters_where_they_are_shorter() {
    let mut cluster = Cluster::start_with(&[STABLE, STABLE, LONG], 3).await;
    let leader = within(async {
        loop {
            let leader = cluster.leader().await.consensus.clone();
            if leader.node_id() == NodeId(3) {
                return leader;
            }
            // The leader retries a failed transfer by itself.
            let _ = leader.transfer_leadership(Some(NodeId(3))).await;
        }
    })
    .await;
    let term = leader.progress().term;
    let mut heard = cluster.nodes[0].consensus.leader_changes();
    let next_leader = heard.wait_for(|leader| leader.is_some_and(|leader| leader.term > term.get()));
    // By then the others would have elected a new leader, had they not heard from this leader.
    let elected = tokio::time::timeout(3 * STABLE.election_max, next_leader).await;
    assert!(elected.is_err(), "the voters held an election");

    let mut changes = leader.leader_changes();
    within(changes.wait_for(Option::is_some)).await.unwrap();
    for voter in cluster.nodes.drain(..2) {
        voter.stop().await;
    }
    within(changes.wait_for(Option::is_none)).await.unwrap();
    assert!(!leader.is_leader());
}

/// A voter was restarted with a shorter lease, answered once, and stopped.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_shortens_its_lease_as_soon_as_a_voter_reports_shorter_timeouts() {
    let mut cluster = Cluster::start_with(&[LONG, LONG], 2).await;
    // The one that forms the cluster.
    let leader = cluster.nodes[0].consensus.clone();
    within(async {
        while !leader.is_leader() {
            // Until the node is ready, it checks its lease whenever an entry is applied.
            let _ = leader.propose(Bytes::from_static(b"x")).await;
            poll_pause().await;
        }
    })
    .await;
    cluster.nodes.remove(1).stop().await;
    let answer = v1::AppendResponse { promise_ms: 750, ..Default::default() };
    until("the lease is over", || {
        leader.inner.network.promise_durations.note_response(2, &answer);
        !leader.is_leader()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_with_shorter_times_than_its_leader_goes_on_knowing_it() {
    let cluster = Cluster::start_with(&[LONG, TIMINGS], 1).await;
    let mut changes = cluster.nodes[1].consensus.leader_changes();
    within(changes.wait_for(Option::is_some)).await.unwrap();
    // By then the learner would have timed out a silent leader.
    let _ = tokio::time::timeout(4 * TIMINGS.election_max, changes.wait_for(Option::is_none)).await;
    within(changes.wait_for(Option::is_some)).await.unwrap();
}

/// A cluster, one of its followers that is asked for its vote, and the other one that asks.
async fn voter_and_candidate() -> (Cluster, PeerClient<Channel>, v1::VoteRequest) {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.leader().unwrap();
    let mut followers = cluster.nodes.iter().filter(|node| node.consensus.node_id() != NodeId(leader.leader_id));
    let (voter, candidate) = (followers.next().unwrap(), followers.next().unwrap());
    within(voter.consensus.leader_changes().wait_for(|heard| *heard == Some(leader))).await.unwrap();
    let (mut candidate_itself, to_candidate) = reach(&cluster, candidate).await;
    let hello = v1::HelloRequest { route: Some(to_candidate), ..Default::default() };
    let hello = within(candidate_itself.hello(hello)).await.unwrap().into_inner();
    let (peer, route) = reach(&cluster, voter).await;
    let (from, from_incarnation, from_process) = (hello.node_id, hello.incarnation, hello.process);
    let request = v1::VoteRequest {
        route: Some(v1::Route { from, from_incarnation, from_process, ..route }),
        vote: Some(v1::Vote { term: leader.term + 1, node_id: from, committed: false }),
        last_log: Some(v1::LogId { term: leader.term, index: 1_000 }),
        leadership_transfer: true,
    };
    (cluster, peer, request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_with_a_copy_of_a_member_s_directory_gets_no_vote_and_the_member_does() {
    let (_cluster, mut voter, request) = voter_and_candidate().await;
    let route = request.route.unwrap();
    let copy = v1::VoteRequest { route: Some(v1::Route { from_process: route.from_process ^ 1, ..route }), ..request };
    assert!(!within(voter.vote(copy)).await.unwrap().into_inner().granted);
    assert!(!within(voter.pre_vote(copy)).await.unwrap().into_inner().granted);
    assert!(within(voter.vote(request)).await.unwrap().into_inner().granted);
}

/// The request of a candidate whose log records this address for it.
fn recorded_at(address: &str, request: v1::VoteRequest) -> tonic::Request<v1::VoteRequest> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert_bin(CANDIDATE_ADDRESS, MetadataValue::from_bytes(address.as_bytes()));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_has_missed_a_move_elects_no_process_at_the_old_address() {
    let (cluster, mut voter, request) = voter_and_candidate().await;
    let (cluster, route) = (cluster.formed().await, request.route.unwrap());
    for (recorded, is_there) in [(route.to, false), (route.from, true)] {
        let request = recorded_at(&cluster.nodes[recorded as usize - 1].address, request);
        assert_eq!(within(voter.vote(request)).await.unwrap().into_inner().granted, is_there);
    }
}

/// The voter's configuration and its last, uncommitted entry have the candidate's actual address. The candidate's log
/// may lack that entry, or have a later move.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_elects_no_process_at_an_uncommitted_address_that_a_newer_log_has_replaced() {
    let (first, moved, second, third) = (listen().await, listen().await, listen().await, listen().await);
    let before = [member(1, &first), member(2, &second), member(3, &third)];
    let after = [member(1, &moved), before[1].clone(), before[2].clone()];
    drop((first, second));
    let log = [configuration(&before, &[&[1, 2, 3]]), configuration(&after, &[&[1, 2, 3]])];
    let candidate = Node::start_with(LONG, 1, &after, Arc::new(log_of(1, &log)), moved).await;
    let node = Node::start_with(LONG, 3, &after, Arc::new(log_of(3, &log)), third).await;
    let mut voter = PeerClient::connect(format!("http://{}", node.address)).await.unwrap();

    let from_process = candidate.consensus.inner.local.process_id;
    let request = v1::VoteRequest {
        route: Some(v1::Route { cluster_id: 7, from: 1, from_incarnation: 1, to: 3, to_incarnation: 3, from_process }),
        vote: Some(v1::Vote { term: 2, node_id: 1, committed: false }),
        last_log: Some(v1::LogId { term: 1, index: 1_000 }),
        leadership_transfer: true,
    };
    for (recorded, is_member) in [(&before[1].address, false), (&before[0].address, true)] {
        assert_eq!(within(voter.vote(recorded_at(recorded, request))).await.unwrap().into_inner().granted, is_member);
    }
}

/// The voter has missed the learner's promotion. The process at the new address is a copy, unless the newer log has
/// that address.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_elects_a_former_learner_only_at_the_address_in_the_newer_log() {
    let mut cluster = Cluster::start_with(&[STABLE; 3], 2).await.formed().await;
    let leader = cluster.leader().await.consensus.leader().unwrap();
    let (mut members, listener) = (cluster.members(), listen().await);
    let original = std::mem::replace(&mut members[2], member(3, &listener));
    cluster.nodes.remove(2).stop().await;
    // A crash, so that no leader records the new address.
    cluster.nodes[leader.leader_id as usize - 1].consensus.inner.raft.shutdown().await.unwrap();
    let copy = Node::start_with(STABLE, 3, &members, cluster.engines[2].clone(), listener).await;
    let voter = &cluster.nodes[2 - leader.leader_id as usize];
    let (mut peer, route) = reach(&cluster, voter).await;
    let local = &copy.consensus.inner.local;
    let route =
        Some(v1::Route { from: 3, from_incarnation: local.incarnation, from_process: local.process_id, ..route });
    let request = v1::VoteRequest {
        route,
        vote: Some(v1::Vote { term: leader.term + 1, node_id: 3, committed: false }),
        last_log: Some(v1::LogId { term: leader.term, index: 1_000 }),
        leadership_transfer: true,
    };
    let addresses = Some(v1::Addresses { peer: copy.address.clone(), ..Default::default() });
    let hello = v1::HelloRequest { route, addresses, initial_cluster: members, protocol_version: 0 };
    // The voter considers a new address in the background.
    for _ in 0..20 {
        within(peer.hello(hello.clone())).await.unwrap();
        assert!(!within(peer.vote(recorded_at(&original.address, request))).await.unwrap().into_inner().granted);
        poll_pause().await;
    }
    assert!(within(peer.vote(recorded_at(&copy.address, request))).await.unwrap().into_inner().granted);
}

/// A voter has no membership until the first leader reaches it.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_log_lacks_the_candidate_elects_the_member_and_not_its_copy() {
    let (cluster, _, request) = voter_and_candidate().await;
    let route = request.route.unwrap();
    let actual = cluster.nodes[route.from as usize - 1].address.to_string();
    let former = cluster.nodes[route.to as usize - 1].address.to_string();
    // The candidate is where its log says, or has moved to where the voter's configuration says.
    for (recorded, is_configured) in [(actual, false), (former, true)] {
        let (listener, log) = (listen().await, Arc::new(MemoryStorageEngine::new()));
        let address = listener.local_addr().unwrap().to_string();
        let mut members = cluster.members();
        members.retain(|member| is_configured || member.id != route.from);
        members.push(v1::InitialMember { id: STRANGER, address: address.clone(), ..Default::default() });
        let _node = Node::start_with(STABLE, STRANGER, &members, log.clone(), listener).await;
        let to_incarnation = log.state().unwrap().identity.unwrap().incarnation;
        let mut voter = PeerClient::connect(format!("http://{address}")).await.unwrap();

        for (from_process, is_member) in [(route.from_process ^ 1, false), (route.from_process, true)] {
            let route = Some(v1::Route { to: STRANGER, to_incarnation, from_process, ..route });
            let request = recorded_at(&recorded, v1::VoteRequest { route, ..request });
            assert_eq!(within(voter.vote(request)).await.unwrap().into_inner().granted, is_member);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_transfer_from_the_current_leader_overrides_its_lease() {
    let (cluster, mut voter, transfer) = voter_and_candidate().await;
    let leader = cluster.leader().await.consensus.leader().unwrap();
    let (route, vote) = (transfer.route.unwrap(), transfer.vote.unwrap());
    let from_another_leader = v1::VoteRequest { vote: Some(v1::Vote { term: leader.term + 2, ..vote }), ..transfer };
    let with_the_leaders_id = v1::VoteRequest {
        route: Some(v1::Route { from: leader.leader_id, from_process: 0, ..route }),
        vote: Some(v1::Vote { node_id: leader.leader_id, ..vote }),
        leadership_transfer: false,
        ..transfer
    };
    for request in [with_the_leaders_id, from_another_leader] {
        assert!(!within(voter.vote(request)).await.unwrap().into_inner().granted, "{request:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_position_of_a_deposed_leader_is_ignored() {
    let (cluster, mut voter, request) = voter_and_candidate().await;
    let deposed = cluster.leader().await.consensus.leader().unwrap();
    let consensus = &cluster.nodes[request.route.unwrap().to as usize - 1].consensus;
    assert!(within(voter.vote(request)).await.unwrap().into_inner().granted);
    until("it has voted", || consensus.progress().term > Term(deposed.term)).await;

    let heartbeat = v1::AppendRequest {
        route: request.route.map(|route| v1::Route { from: deposed.leader_id, ..route }),
        vote: Some(v1::Vote { term: deposed.term, node_id: deposed.leader_id, committed: true }),
        committed: Some(v1::LogId { term: deposed.term, index: 500 }),
        ..Default::default()
    };
    assert!(!reports_conflict(&mut voter, &heartbeat).await);
    let committed = consensus.inner.raft.with_raft_state(|state| state.cluster_committed().map(LogId::index));
    assert!(within(committed).await.unwrap() < Some(500));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_voter_elects_only_a_candidate_with_what_it_lost_even_after_a_restart() {
    let (mut cluster, mut voter, request) = voter_and_candidate().await;
    let leader = cluster.leader().await.consensus.leader().unwrap();
    let heartbeat = v1::AppendRequest {
        route: request.route.map(|route| v1::Route { from: leader.leader_id, ..route }),
        vote: Some(v1::Vote { term: leader.term, node_id: leader.leader_id, committed: true }),
        previous: Some(v1::LogId { term: leader.term, index: 500 }),
        ..Default::default()
    };
    within(async { while !reports_conflict(&mut voter, &heartbeat).await {} }).await;
    let candidacy = |index| v1::VoteRequest { last_log: Some(v1::LogId { term: leader.term, index }), ..request };
    assert!(!within(voter.vote(candidacy(499))).await.unwrap().into_inner().granted);

    let (members, id) = (cluster.members(), request.route.unwrap().to);
    let node = cluster.nodes.remove(id as usize - 1);
    let log = cluster.engines[id as usize - 1].clone();
    let disk = Disk { log, list: node.list.clone(), snapshots: node.snapshots.clone() };
    node.stop().await;
    let restarted = Node::start_on(disk, Persistence::DiskFirst, STABLE, id, &members, listen().await).await;
    until("it has read its vote", || restarted.consensus.progress().term == Term(leader.term)).await;
    let (mut voter, _) = reach(&cluster, &restarted).await;
    assert!(!within(voter.vote(candidacy(499))).await.unwrap().into_inner().granted);
    assert!(within(voter.vote(candidacy(500))).await.unwrap().into_inner().granted);
}

/// A known limit of the fault model, and the counterexample of `tests/models/rollback.pml` with `DELAYED=1`. A
/// heartbeat names the last entry whose acknowledgement has reached the leader. While a later acknowledgement is on its
/// way, the voter cannot learn that it has lost that entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_goes_unnoticed_while_the_last_acknowledgement_is_delayed() {
    for is_delayed in [false, true] {
        let (mut cluster, _, request) = voter_and_candidate().await;
        let leader = cluster.leader().await.consensus.leader().unwrap();
        let (members, route) = (cluster.members(), request.route.unwrap());
        let node = cluster.nodes.remove(route.to as usize - 1);
        let image = node.list.applied().position.unwrap();
        cluster.write(&Bytes::from_static(b"acknowledged")).await;
        until("the voter has the write", || !node.list.commands().is_empty()).await;
        let written = node.list.applied().position.unwrap();
        node.stop().await;

        let log = cluster.engines[route.to as usize - 1].clone();
        let rollback = [StorageOperation::TruncateAfter(Some(image.index)), StorageOperation::SaveCommitted(image)];
        log.write(&rollback, Durability::Fsync).unwrap();
        // On a new port, so that only this test reaches it.
        let restarted = Node::start_with(STABLE, route.to, &members, log, listen().await).await;
        until("it has read its vote", || restarted.consensus.progress().term == Term(leader.term)).await;
        let (mut voter, _) = reach(&cluster, &restarted).await;

        let log_id = |at: LogPosition| Some(v1::LogId { term: at.term.get(), index: at.index.get() });
        let heartbeat = v1::AppendRequest {
            route: Some(v1::Route { from: leader.leader_id, ..route }),
            vote: Some(v1::Vote { term: leader.term, node_id: leader.leader_id, committed: true }),
            previous: log_id(if is_delayed { image } else { written }),
            ..Default::default()
        };
        if is_delayed {
            assert!(!reports_conflict(&mut voter, &heartbeat).await);
        } else {
            within(async { while !reports_conflict(&mut voter, &heartbeat).await {} }).await;
        }
        let without_the_write = v1::VoteRequest { last_log: log_id(image), ..request };
        assert_eq!(within(voter.vote(without_the_write)).await.unwrap().into_inner().granted, is_delayed);
    }
}

/// Sends a heartbeat. openraft may acknowledge the leader before it has looked for the entry that the heartbeat names.
async fn reports_conflict(voter: &mut PeerClient<Channel>, heartbeat: &v1::AppendRequest) -> bool {
    let mut responses = within(voter.heartbeat(stream::iter([heartbeat.clone()]))).await.unwrap().into_inner();
    let response = within(responses.message()).await.unwrap().unwrap();
    matches!(response.result, Some(v1::append_response::Result::Conflict(_)))
}
