//! Membership changes: growing and shrinking, rejected changes, how moved members are found, and which nodes may not
//! campaign.

use d_engine_proto::v1::peer_client::PeerClient;
use openraft::async_runtime::watch::WatchReceiver;

use super::promises::reach;
use super::*;
use crate::consensus::peers::ReadIndexHeartbeats;
use crate::consensus::types::{Entry, LogId, Payload, RaftMembership, change_membership, entry};
use crate::storage::Identity;

/// A node that is to join the cluster of `founder`, or that was in it before.
struct Joiner {
    id: u32,
    engine: Arc<MemoryStorageEngine>,
}

impl Joiner {
    fn new(id: u32) -> Self {
        Self { id, engine: Arc::default() }
    }

    /// Starts the node on a free port. Its configuration lists `others`, and it asks to join if `joining`.
    async fn start(&self, others: &[v1::InitialMember], joining: bool) -> Node {
        self.start_with(TIMINGS, others, joining).await
    }

    async fn start_with(&self, timings: Timings, others: &[v1::InitialMember], joining: bool) -> Node {
        let listener = listen().await;
        let own = v1::InitialMember { joining, ..member(self.id, &listener) };
        let others = others.iter().filter(|other| other.id != self.id).cloned();
        let members: Vec<_> = others.chain([own]).collect();
        Node::start_with(timings, self.id, &members, self.engine.clone(), listener).await
    }
}

/// A single-node cluster with a leader, and the `initial_cluster` entries by which other nodes find it.
async fn founder() -> (Cluster, Vec<v1::InitialMember>) {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let members = cluster.members();
    (cluster, members)
}

fn peer_address(node: &Node) -> String {
    node.address.clone()
}

fn voters(node: &Node) -> Vec<u32> {
    node.consensus.membership().voters().map(NodeId::get).collect()
}

/// Asks the current leader, until one has made the change.
async fn change(cluster: &Cluster, change: MemberChange) -> Result<(), ChangeError> {
    use ChangeError::*;
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    let mut interrupted = false;
    loop {
        let leader = cluster.leader().await;
        match leader.consensus.change_members(change.clone(), false).await {
            // A removal that was interrupted may have been made.
            Err(NoMember { .. }) if interrupted => return Ok(()),
            Err(Interrupted { .. }) => interrupted = true,
            Err(NotLeader | InProgress | NotCaughtUp { .. } | QuorumAtRisk { .. } | HandOver(_)) => {}
            made => return made,
        }
        assert!(tokio::time::Instant::now() < deadline, "no leader makes the change");
        poll_pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_becomes_three_and_five_and_one_again_without_losing_a_write() {
    let (mut cluster, initial) = founder().await;
    let mut kept = Vec::new();
    for id in 2..=5 {
        let command = Bytes::from(format!("before {id}"));
        cluster.write(&command).await;
        kept.push(command);
        // Some ask to join, the others are added by hand; all are promoted.
        let joining = id % 2 == 0;
        let guest = Joiner::new(id).start(&initial, joining).await;
        if !joining {
            let add = MemberChange::Add { peer_address: peer_address(&guest), promotable: true };
            change(&cluster, add.clone()).await.unwrap();
            change(&cluster, add).await.unwrap();
        }
        until("the guest votes", || voters(&guest).contains(&id)).await;
        cluster.nodes.push(guest);
    }
    until("all vote", || cluster.nodes.iter().all(|node| voters(node) == [1, 2, 3, 4, 5])).await;
    // The leader is removed every time, so it has to transfer leadership first.
    for left in (1..=4).rev() {
        let leader = cluster.leader().await.consensus.node_id();
        change(&cluster, MemberChange::Remove(leader)).await.unwrap();
        let index = cluster.nodes.iter().position(|node| node.consensus.node_id() == leader).unwrap();
        let removed = cluster.nodes.swap_remove(index);
        let failure = within(removed.consensus.failure().wait_for(Option::is_some)).await.unwrap().clone().unwrap();
        assert!(matches!(failure, StartError::Refused(MembershipRefused::Removed { .. })), "{failure}");
        until("the others know", || cluster.nodes.iter().all(|node| voters(node).len() == left)).await;
        let command = Bytes::from(format!("with {left}"));
        cluster.write(&command).await;
        kept.push(command);
    }
    let mut commands = cluster.leader().await.list.commands();
    commands.dedup();
    assert_eq!(commands, kept);
}

/// The other voters may have elected a successor, demoted this follower, and added member 7.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_reports_no_change_as_made_and_no_member_as_unknown() {
    let mut cluster = Cluster::start_stable(2).await;
    let leader = cluster.leader().await.consensus.clone();
    let follower = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader.node_id()).unwrap();
    let follower = cluster.nodes.swap_remove(follower);
    let voter = follower.consensus.node_id();
    follower.stop().await;
    until("its lease ends", || !leader.is_leader()).await;
    for change in [MemberChange::Promote(voter), MemberChange::Remove(NodeId(7))] {
        assert_eq!(within(leader.change_members(change, false)).await, Err(ChangeError::NotLeader));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn harmful_membership_changes_and_transfers_are_refused_with_the_reason() {
    // The test waits for three liveness timeouts, which derive from this.
    let timings = Timings { election_max: Duration::from_millis(4500), ..STABLE };
    let mut cluster = Cluster::start_with(&[timings; 3], 3).await.formed().await;
    let leader = cluster.leader().await.consensus.clone();
    let rejected = leader.change_members(MemberChange::Remove(NodeId(7)), false).await.unwrap_err();
    assert_eq!(rejected, ChangeError::NoMember { id: NodeId(7) });
    let closed = listen().await.local_addr().unwrap().to_string();
    let nowhere = MemberChange::Add { peer_address: closed, promotable: true };
    let rejected = within(leader.change_members(nowhere, false)).await.unwrap_err();
    assert!(matches!(rejected, ChangeError::Unreachable { .. }), "{rejected}");
    let follower = cluster.nodes.iter().find(|node| node.consensus.node_id() != leader.node_id()).unwrap();
    let rejected = follower.consensus.change_members(MemberChange::Remove(leader.node_id()), false).await.unwrap_err();
    assert_eq!(rejected, ChangeError::NotLeader);
    let rejected = follower.consensus.transfer_leadership(None).await.unwrap_err();
    assert_eq!(rejected, TransferError::NotLeader);
    let rejected = leader.transfer_leadership(Some(NodeId(7))).await.unwrap_err();
    assert_eq!(rejected, TransferError::NoVoter { id: NodeId(7) });

    let (stranger, _) = founder().await;
    let foreign = MemberChange::Add { peer_address: peer_address(&stranger.nodes[0]), promotable: true };
    let rejected = within(leader.change_members(foreign, false)).await.unwrap_err();
    assert_eq!(rejected, ChangeError::IdTaken { id: NodeId(1) });

    // With one of three dead, the two that are left need each other.
    let dead = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader.node_id()).unwrap();
    let dead = cluster.nodes.swap_remove(dead);
    let dead_id = dead.consensus.node_id();
    dead.stop().await;
    let live = cluster.nodes.iter().map(|node| node.consensus.node_id()).find(|id| *id != leader.node_id()).unwrap();
    let needed = ChangeError::QuorumAtRisk { voters: 2, live: 1, needed: 2 };
    // No member counts as unresponsive before two election timeouts have passed.
    let _ = tokio::time::timeout(timings.liveness_timeout() + timings.heartbeat, std::future::pending::<()>()).await;
    let (transfer, removal) = tokio::join!(
        leader.transfer_leadership(Some(dead_id)),
        within(leader.change_members(MemberChange::Remove(live), false)),
    );
    assert_eq!(transfer.unwrap_err(), TransferError::NotReady { id: dead_id, behind: None });
    assert_eq!(removal.unwrap_err(), needed);
    let rejected = within(leader.change_members(MemberChange::Demote(live), false)).await.unwrap_err();
    assert_eq!(rejected, needed);
    assert_eq!(voters(cluster.leader().await).len(), 3, "nothing was changed");
    // Removing the stopped member is allowed, and makes the cluster safer.
    change(&cluster, MemberChange::Remove(dead_id)).await.unwrap();
    change(&cluster, MemberChange::Remove(live)).await.unwrap();
    let only = cluster.leader().await.consensus.node_id();
    let rejected = change(&cluster, MemberChange::Remove(only)).await.unwrap_err();
    assert_eq!(rejected, ChangeError::LastVoter { id: only });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_voter_stays_a_learner_and_can_be_promoted_again() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.node_id();
    change(&cluster, MemberChange::Demote(leader)).await.unwrap();
    let successor = cluster.leader().await;
    assert_ne!(successor.consensus.node_id(), leader);
    assert!(!voters(successor).contains(&leader.get()));
    assert!(successor.consensus.membership().get(leader).is_some_and(|member| !member.promotable));
    within(successor.consensus.propose(Bytes::from_static(b"x"))).await.unwrap();
    let learner = cluster.nodes.iter().find(|node| node.consensus.node_id() == leader).unwrap();
    until("the learner follows", || learner.list.commands() == ["x"]).await;
    change(&cluster, MemberChange::Promote(leader)).await.unwrap();
    assert_eq!(voters(cluster.leader().await), [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moved_is_found_and_the_membership_says_where_it_is() {
    let (mut cluster, initial) = founder().await;
    let guest = Joiner::new(2);
    let node = guest.start(&initial, true).await;
    until("the guest votes", || voters(&node).contains(&2)).await;
    let before = peer_address(&node);
    node.stop().await;
    // The other member alone is no quorum: nothing is committed before the two have found each other.
    let node = guest.start(&initial, true).await;
    let after = peer_address(&node);
    assert_ne!(before, after);
    cluster.nodes.push(node);
    for node in &cluster.nodes {
        let recorded = || node.consensus.membership().get(NodeId(2)).is_some_and(|member| member.peer_address == after);
        until("the membership says where it is", recorded).await;
    }
    cluster.write(&Bytes::from_static(b"x")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moved_finds_a_leader_that_joined_in_its_absence() {
    return_elsewhere_after(MemberChange::Demote(NodeId(1)), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moved_finds_the_cluster_through_a_listed_member_that_its_log_lacks() {
    return_elsewhere_after(MemberChange::Remove(NodeId(1)), 3).await;
}

/// While member 2 is down, member 3 joins and the founder retires. Member 2 then moves, and lists only one other
/// member.
async fn return_elsewhere_after(retirement: MemberChange, listed: u32) {
    let (mut cluster, initial) = founder().await;
    let absent = Joiner::new(2);
    let node = absent.start(&initial, true).await;
    until("the guest votes", || voters(&node).contains(&2)).await;
    cluster.nodes.push(node);
    change(&cluster, MemberChange::Demote(NodeId(2))).await.unwrap();
    cluster.nodes.remove(1).stop().await;
    cluster.nodes.push(Joiner::new(3).start(&initial, true).await);
    until("the newcomer votes", || voters(&cluster.nodes[1]).contains(&3)).await;
    change(&cluster, retirement).await.unwrap();
    if listed == 3 {
        cluster.nodes.remove(0).stop().await;
    }

    let listed = v1::InitialMember { id: listed, address: peer_address(&cluster.nodes[0]), ..Default::default() };
    let moved = absent.start(&[listed], false).await;
    until("it follows the newcomer", || moved.consensus.leader().is_some_and(|leader| leader.leader_id == 3)).await;
}

/// The learner may have been promoted since, and would then elect a copy of that voter.
#[tokio::test]
async fn a_learner_does_not_decide_that_the_only_voter_has_moved() {
    let (logged, _logging) = read_log();
    let mut cluster = Cluster::start_with_learners(1, 1).await.formed().await;
    let original = cluster.nodes.remove(0);
    let incarnation = original.consensus.inner.local.incarnation;
    original.stop().await;
    // Without the log, the copy cannot lead and record its address.
    let copy = Joiner::new(1);
    let identity = Identity { node_id: NodeId(1), incarnation, cluster_id: None };
    copy.engine.write(&[StorageOperation::SaveIdentity(identity)], Durability::Fsync).unwrap();
    let _copy = copy.start(&cluster.members(), false).await;
    until("the learner doubts the move", || logged.borrow().contains("but it could be a copy")).await;
}

/// As when a clone of the member ran elsewhere for a moment. The member hears from its leader all the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_member_corrects_the_addresses_in_the_membership() {
    let cluster = Cluster::start_with_learners(1, 1).await.formed().await;
    let leader = &cluster.leader().await.consensus;
    let recorded = || leader.membership().get(NodeId(2)).cloned().unwrap();
    let own = recorded();
    // The first time, the member may still be sending hellos because it has just started.
    for _ in 0..3 {
        let wrong = Member { client_address: "elsewhere:1".to_owned(), ..own.clone() };
        let change = openraft::ChangeMembers::SetNodes([(2, wrong)].into());
        let position = change_membership(&leader.inner.raft, change, None, TEST_TIMEOUT).await.unwrap().log_id;
        for node in &cluster.nodes {
            until("another change", || node.consensus.progress().applied > LogIndex(position.index())).await;
        }
        until("its own addresses are recorded", || recorded() == own).await;
    }
}

/// Otherwise the guest and a clone of the founder would be one quorum, and the founder and the third voter another.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_one_of_two_voters_has_accepted_ends_when_a_third_is_promoted() {
    let (mut cluster, initial) = founder().await;
    cluster.nodes.push(Joiner::new(2).start(&initial, true).await);
    until("the guest votes", || voters(&cluster.nodes[1]) == [1, 2]).await;
    let cluster = cluster.formed().await;
    let (guest, clone) = (&cluster.nodes[1].consensus, listen().await);
    let (peers, founder) = (&guest.inner.peers, guest.membership().get(NodeId(1)).cloned().unwrap());
    peers.accept_new_address(1, &founder, &member(1, &clone).address);

    let _third = Joiner::new(3).start(&initial, true).await;
    until("the third member votes", || voters(&cluster.nodes[1]) == [1, 2, 3]).await;
    until("the guest uses the recorded address", || peers.address_of(1, &founder) == founder.peer_address).await;
}

/// The process at the former address is a copy, and could complete a second quorum.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_stream_is_not_used_after_the_member_has_moved() {
    let cluster = Cluster::start_stable(2).await;
    let leader = &cluster.leader().await.consensus.inner;
    let (id, vote) = (3 - leader.local.node_id, leader.raft.metrics().borrow_watched().vote);
    let follower = leader.membership.borrow().get(NodeId(id)).cloned().unwrap();
    let heartbeats =
        ReadIndexHeartbeats::start(&leader.network, vote, [(id, follower.clone())].into_iter(), &leader.fatal_error);
    assert!(within(heartbeats.confirm(|voters| voters == [id])).await);

    // The leader rejects requests that are meant for the follower.
    let elsewhere = &cluster.leader().await.address;
    assert!(leader.peers.accept_new_address(id, &follower, elsewhere));
    assert!(!within(heartbeats.confirm(|voters| voters == [id])).await);
}

/// The founder's configuration does not name the guest, so only the guest's hello can correct the address.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_found_at_its_recorded_address_after_a_move_that_was_never_recorded() {
    let (mut cluster, initial) = founder().await;
    cluster.nodes.push(Joiner::new(2).start(&initial, true).await);
    until("the guest votes", || voters(&cluster.nodes[1]).contains(&2)).await;
    let cluster = cluster.formed().await;
    let founder = &cluster.nodes[0];
    let (peers, guest) =
        (&founder.consensus.inner.peers, founder.consensus.membership().get(NodeId(2)).cloned().unwrap());
    peers.accept_new_address(2, &guest, &founder.address);

    let own = v1::InitialMember { id: 2, address: guest.peer_address.clone(), ..Default::default() };
    let addresses = v1::Addresses {
        peer: guest.peer_address.clone(),
        client: guest.client_address.clone(),
        application: guest.application_address.clone(),
    };
    within(cluster.nodes[1].consensus.inner.peers.hello(1, &founder.address, vec![own], Some(addresses)))
        .await
        .unwrap();
    until("the founder uses the recorded address", || peers.address_of(2, &guest) == guest.peer_address).await;
}

/// The leader begins to send the snapshot to the member's old address.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moved_gets_the_snapshot_that_it_needs() {
    let mut cluster = Cluster::start(3).await.formed().await;
    let leader = cluster.leader().await.consensus.node_id();
    cluster.write(&Bytes::from_static(b"all are there")).await;
    cluster.settled(1).await;
    let listed = cluster.members();
    let index = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader).unwrap();
    let away = cluster.nodes.remove(index);
    let guest = Joiner { id: away.consensus.node_id().get(), engine: cluster.engines.remove(index) };
    away.stop().await;
    for number in 0..10 {
        cluster.write(&Bytes::from(number.to_string())).await;
    }
    cluster.settled(10).await;
    for node in &cluster.nodes {
        within(node.consensus.trigger_snapshot()).await.unwrap();
    }
    let is_purged = |engine: &Arc<MemoryStorageEngine>| engine.state().unwrap().purged.is_some();
    until("the others lack what it needs", || cluster.engines.iter().all(is_purged)).await;
    cluster.nodes.push(guest.start(&listed, false).await);
    cluster.settled(10).await;
    until("it has installed the snapshot", || is_purged(&guest.engine)).await;
    cluster.write(&Bytes::from_static(b"after")).await;
    let leader = cluster.leader().await;
    let node = &cluster.nodes[2];
    until("it goes on with the log", || node.list.commands() == leader.list.commands()).await;
    until("it votes again", || voters(node).len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_members_of_a_cluster_find_each_other_after_both_have_moved() {
    let (mut cluster, initial) = founder().await;
    let second = Joiner::new(2);
    let node = second.start(&initial, true).await;
    until("the guest votes", || voters(&node).contains(&2)).await;
    node.stop().await;
    let first = Joiner { id: 1, engine: cluster.engines[0].clone() };
    cluster.nodes.remove(0).stop().await;
    let one = first.start(&[], false).await;
    let known = v1::InitialMember { id: 1, address: peer_address(&one), learner: false, joining: false };
    let two = second.start(&[known], false).await;
    let addresses = [peer_address(&one), peer_address(&two)];
    cluster.nodes = vec![one, two];
    cluster.write(&Bytes::from_static(b"x")).await;
    let node = &cluster.nodes[0];
    let recorded = || {
        let membership = node.consensus.membership();
        addresses
            .iter()
            .zip([1, 2])
            .all(|(address, id)| membership.get(NodeId(id)).is_some_and(|m| m.peer_address == *address))
    };
    until("the membership says where they are", recorded).await;
}

/// The log says that node 1 is the only voter, but with the incarnation of the lost directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_replays_the_log_of_a_lost_directory_does_not_campaign() {
    let (mut cluster, initial) = founder().await;
    cluster.write(&Bytes::from_static(b"x")).await;
    cluster.nodes.remove(0).stop().await;
    let engine = cluster.engines.remove(0);
    let identity = engine.state().unwrap().identity.unwrap();
    let stranger = Identity { incarnation: identity.incarnation.wrapping_add(1), ..identity };
    let write = |identity| {
        let operation = crate::storage::StorageOperation::SaveIdentity(identity);
        engine.write(&[operation], crate::storage::Durability::Fsync).unwrap();
    };
    write(stranger);
    let guest = Joiner { id: 1, engine: engine.clone() };
    let node = guest.start(&initial, false).await;
    let term = node.consensus.progress().term;
    let mut leaders = node.consensus.leader_changes();
    let led = tokio::time::timeout(8 * TIMINGS.election_max, leaders.wait_for(Option::is_some)).await.is_ok();
    assert!(!led, "it elected itself");
    assert_eq!(node.consensus.progress().term, term, "it does not even try");
    node.stop().await;
    // The same log, in the directory it belongs to.
    write(identity);
    let node = guest.start(&initial, false).await;
    within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
}

/// No other node runs to tell the voter that it lost its disk. Only the incarnation in the messages keeps it from
/// voting.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_lost_its_disk_neither_votes_nor_acknowledges_as_its_former_self() {
    let mut cluster = Cluster::start(3).await.formed().await;
    cluster.write(&Bytes::from_static(b"x")).await;
    let initial = cluster.members();
    for node in cluster.nodes.drain(..) {
        node.stop().await;
    }
    let identity = |id: usize| cluster.engines[id - 1].state().unwrap().identity.unwrap();
    let (candidate, lost) = (identity(1), identity(3));
    let guest = Joiner::new(3);
    let wiped = guest.start(&initial, false).await;
    let present = guest.engine.state().unwrap().identity.unwrap().incarnation;

    let mut peer = PeerClient::connect(format!("http://{}", wiped.address)).await.unwrap();
    let vote = Some(v1::Vote { term: 99, node_id: 1, committed: false });
    let request = |to_incarnation| {
        let route = Some(v1::Route {
            cluster_id: candidate.cluster_id.unwrap(),
            from: 1,
            from_incarnation: candidate.incarnation,
            to: 3,
            to_incarnation,
            from_process: 0,
        });
        let last_log = Some(v1::LogId { term: 98, index: 1_000 });
        v1::VoteRequest { route, vote, last_log, leadership_transfer: false }
    };
    let former = request(lost.incarnation);
    for rejected in [peer.pre_vote(former).await, peer.vote(former).await] {
        let rejected = rejected.unwrap_err();
        assert!(rejected.message().contains("a data directory was lost"), "{rejected}");
    }
    let leader = Some(v1::Vote { term: 99, node_id: 1, committed: true });
    let append = v1::AppendRequest { route: former.route, vote: leader, ..v1::AppendRequest::default() };
    let mut answers = peer.append(tokio_stream::iter([append])).await.unwrap().into_inner();
    let rejected = answers.message().await.unwrap_err();
    assert!(rejected.message().contains("a data directory was lost"), "{rejected}");
    assert_eq!(wiped.consensus.progress().term, Term(0), "it has heard of no term");
    // Only the incarnation makes the difference.
    assert!(peer.vote(request(present)).await.unwrap().into_inner().granted);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_serves_again_with_another_directory_once_the_member_was_removed() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.node_id();
    let initial = cluster.members();
    let index = cluster.nodes.iter().position(|node| node.consensus.node_id() != leader).unwrap();
    let lost = cluster.nodes.swap_remove(index);
    let id = lost.consensus.node_id();
    lost.stop().await;
    let guest = Joiner::new(id.get());
    let wiped = guest.start(&initial, true).await;
    let failure = within(wiped.consensus.failure().wait_for(Option::is_some)).await.unwrap().clone().unwrap();
    assert!(matches!(failure, StartError::Refused(MembershipRefused::LostDirectory { .. })), "{failure}");
    let again = MemberChange::Add { peer_address: peer_address(&wiped), promotable: true };
    let rejected = within(cluster.leader().await.consensus.change_members(again, false)).await.unwrap_err();
    assert_eq!(rejected, ChangeError::IdTaken { id });
    wiped.stop().await;
    change(&cluster, MemberChange::Remove(id)).await.unwrap();
    let node = guest.start_with(STABLE, &initial, true).await;
    // Asked of the leader: the node itself replays memberships in which its id had a vote before.
    let leader = cluster.leader().await;
    until("it votes again", || voters(leader).contains(&id.get())).await;
    let transferred = within(leader.consensus.transfer_leadership(Some(id))).await.unwrap();
    assert_eq!(transferred.leader_id, id.get());
    within(node.consensus.propose(Bytes::from_static(b"x"))).await.unwrap();
}

async fn leader_without_quorum() -> Cluster {
    let mut cluster = Cluster::start_stable(2).await;
    let id = cluster.leader().await.consensus.node_id();
    let follower = cluster.nodes.iter().position(|node| node.consensus.node_id() != id).unwrap();
    cluster.nodes.swap_remove(follower).stop().await;
    until("it has lost its quorum", || cluster.nodes[0].consensus.inner.leadership.has_lost_quorum()).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_names_itself_only_to_empty_nodes() {
    let cluster = leader_without_quorum().await;
    let id = cluster.nodes[0].consensus.node_id();
    let (leader, address) = (&cluster.nodes[0].consensus.inner, &cluster.nodes[0].address);
    assert_eq!(within(leader.peers.probe_address(id.get(), address)).await.unwrap().leader_id, 0);

    let (mut peer, route) = reach(&cluster, &cluster.nodes[0]).await;
    let empty = v1::HelloRequest { route: Some(v1::Route { cluster_id: 0, ..route }), ..Default::default() };
    assert_eq!(within(peer.hello(empty)).await.unwrap().into_inner().leader_id, id.get());
}

/// A client that renews a lease needs the time to find the next leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_does_not_wait_to_be_confirmed() {
    let cluster = leader_without_quorum().await;
    let confirmed = futures_util::FutureExt::now_or_never(cluster.nodes[0].consensus.confirm_leadership());
    assert_eq!(confirmed, Some(Err(crate::consensus::ReadIndexError::NoLeader)));
}

/// The list of a cluster that grows from node 1, and the listeners of its two members.
async fn growing_cluster() -> ([v1::InitialMember; 2], [TcpListener; 2]) {
    let (first, second) = (listen().await, listen().await);
    ([member(1, &first), v1::InitialMember { joining: true, ..member(2, &second) }], [first, second])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_lost_its_disk_forms_no_cluster_beside_a_member_that_joined_later() {
    let (members, [first, second]) = growing_cluster().await;
    let founder = Node::start(1, &members, Arc::<MemoryStorageEngine>::default(), first).await;
    let joined = Node::start(2, &members, Arc::<MemoryStorageEngine>::default(), second).await;
    until("it votes", || voters(&joined).contains(&2)).await;
    founder.stop().await;

    let wiped = Joiner::new(1).start(&members, false).await;
    let failure = wiped.consensus.failure();
    until("it has decided", || failure.borrow().is_some() || wiped.consensus.cluster_id().is_some()).await;
    assert_eq!(wiped.consensus.cluster_id(), None);
    let failure = failure.borrow().clone().unwrap();
    assert!(matches!(failure, StartError::Refused(MembershipRefused::LostDirectory { .. })), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_starts_without_joining_members_that_do_not_run_yet() {
    let (members, [first, second]) = growing_cluster().await;
    drop(second);
    let founder = Node::start(1, &members, Arc::<MemoryStorageEngine>::default(), first).await;
    within(founder.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    assert_eq!(voters(&founder), [1]);
}

/// Node 2 has not heard of the removal, and hears from no member: it has moved, and so has the leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_added_again_does_not_believe_a_peer_that_knows_only_its_lost_directory() {
    let mut cluster = Cluster::start_with_learners(1, 2).await;
    let knows_all = |node: &Node| node.consensus.membership().members.len() == 3;
    until("all are members", || cluster.nodes.iter().all(knows_all)).await;
    for node in cluster.nodes.drain(..) {
        node.stop().await;
    }
    let again = |id: u32| Joiner { id, engine: cluster.engines[id as usize - 1].clone() };
    let (first, second) = (again(1), again(2));
    cluster.nodes.push(first.start(&[], false).await);
    change(&cluster, MemberChange::Remove(NodeId(3))).await.unwrap();
    let lagging = second.start(&[], false).await;
    until("it knows what it knew", || knows_all(&lagging)).await;
    let member = |(id, node)| v1::InitialMember { id, address: peer_address(node), learner: false, joining: false };
    let others = [(1, &cluster.nodes[0]), (2, &lagging)].map(member);
    let node = Joiner::new(3).start(&others, true).await;
    until("it votes", || voters(&node).contains(&3)).await;
    let failure = node.consensus.failure().borrow().clone();
    assert!(failure.is_none(), "{failure:?}");
}

/// The disk of one of these voters, whose incarnation is its id, after all of them have stopped.
fn disk_of(id: u32, voters: &[v1::InitialMember]) -> Arc<MemoryStorageEngine> {
    let recorded = |voter: &v1::InitialMember| {
        let member = Member { peer_address: voter.address.clone(), incarnation: voter.id.into(), ..Member::default() };
        (voter.id, member)
    };
    let members: std::collections::BTreeMap<_, _> = voters.iter().map(recorded).collect();
    let payload = Payload::Membership(RaftMembership::from(members));
    let identity = Identity { node_id: NodeId(id), incarnation: id.into(), cluster_id: Some(7) };
    let operations = [
        StorageOperation::SaveIdentity(identity),
        StorageOperation::SaveVote(Vote { term: Term(1), node_id: NodeId(1), committed: true }),
        StorageOperation::Append(entry::encode(&Entry { log_id: LogId::new_term_index(1, 0), payload })),
    ];
    let disk = MemoryStorageEngine::default();
    disk.write(&operations, Durability::Fsync).unwrap();
    Arc::new(disk)
}

/// A new node was started at the address of node 3, which was not removed before. Then the power fails.
#[tokio::test(flavor = "multi_thread")]
async fn members_that_restart_go_on_though_a_stranger_answers_for_a_dead_one() {
    let (first, second, third) = (listen().await, listen().await, listen().await);
    let members = [member(1, &first), member(2, &second), member(3, &third)];
    let alone = [member(4, &third)];
    let _stranger = Node::start(4, &alone, Arc::<MemoryStorageEngine>::default(), third).await;
    let one = Node::start(1, &members, disk_of(1, &members), first).await;
    // Node 1 asks node 2, which starts only afterwards.
    drop(within(second.accept()).await.unwrap());
    let two = Node::start(2, &members, disk_of(2, &members), second).await;
    for node in [&one, &two] {
        within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
        let failure = node.consensus.failure().borrow().clone();
        assert!(failure.is_none(), "{failure:?}");
    }
}

/// Otherwise there would be two nodes that vote as member 2.
#[tokio::test]
async fn a_copied_directory_that_is_configured_for_another_cluster_does_not_join_its_old_one() {
    let (mut logged, _logging) = read_log();
    let (_other, initial) = founder().await;
    let (first, second) = (listen().await, listen().await);
    let members = [member(1, &first), member(2, &second)];
    let one = Node::start(1, &members, disk_of(1, &members), first).await;
    let _copy = Joiner { id: 2, engine: disk_of(2, &members) }.start(&initial, false).await;
    within(logged.wait_for(|log| log.contains("may be a copy, and stays out"))).await.unwrap();
    let recorded = one.consensus.membership().get(NodeId(2)).cloned().unwrap();
    assert_eq!(one.consensus.inner.peers.address_of(2, &recorded), members[1].address);
}

/// Each node was started alone, before one was configured with the other's address.
#[tokio::test]
async fn nodes_that_first_ran_alone_stay_apart_and_say_how_they_become_one_cluster() {
    let (mut logged, _logging) = read_log();
    let (cluster, initial) = founder().await;
    let guest = Joiner::new(2);
    let node = guest.start(&[], false).await;
    within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    node.stop().await;
    let node = guest.start(&initial, false).await;
    let remedy = "move the data directories of the other nodes aside";
    within(logged.wait_for(|log| log.contains("belongs to another cluster") && log.contains(remedy))).await.unwrap();
    within(node.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    let add = MemberChange::Add { peer_address: peer_address(&node), promotable: true };
    let rejected = change(&cluster, add).await.unwrap_err().to_string();
    assert!(rejected.contains("list a member of this cluster in its cluster.initial_cluster"), "{rejected}");
}

/// Otherwise, each hello would cause another, and both nodes would warn as fast as the network allows.
#[tokio::test]
async fn a_moved_member_does_not_introduce_itself_while_it_verifies_another() {
    let (mut logged, _logging) = read_log();
    let mut cluster = Cluster::start(3).await;
    cluster.write(&Bytes::from_static(b"x")).await;
    cluster.settled(1).await;
    futures_util::future::join_all(cluster.nodes.drain(..).map(Node::stop)).await;
    let guest = |id: u32| Joiner { id, engine: cluster.engines[id as usize - 1].clone() };
    let (one, two) = (guest(1).start(&[], false).await, guest(2).start(&[], false).await);

    let ((mut peer, to_one), (_, to_two)) = (reach(&cluster, &one).await, reach(&cluster, &two).await);
    let hello = v1::HelloRequest {
        route: Some(v1::Route { from: 2, from_incarnation: to_two.to_incarnation, ..to_one }),
        initial_cluster: vec![v1::InitialMember { id: 2, ..Default::default() }],
        addresses: Some(v1::Addresses { peer: two.address.clone(), ..Default::default() }),
        ..Default::default()
    };
    let warnings_of = |node: &Node, log: &str| {
        log.lines().filter(|line| line.contains("could be a copy") && line.contains(&node.address)).count()
    };
    for sent in 1..=10 {
        peer.hello(hello.clone()).await.unwrap();
        within(logged.wait_for(|log| warnings_of(&two, log) >= sent)).await.unwrap();
    }
    assert_eq!(warnings_of(&one, &logged.borrow()), 0);
}

#[tokio::test]
async fn a_leader_says_which_member_does_not_answer_and_that_it_answers_again() {
    let (mut logged, _logging) = read_log();
    let (first, second) = (listen().await, listen().await);
    let members = [member(1, &first), v1::InitialMember { learner: true, ..member(2, &second) }];
    let _leader = Node::start(1, &members, Arc::<MemoryStorageEngine>::default(), first).await;
    let disk = Arc::<MemoryStorageEngine>::default();
    let learner = Node::start(2, &members, disk.clone(), second).await;
    within(learner.consensus.leader_changes().wait_for(Option::is_some)).await.unwrap();
    let address = learner.address.clone();
    learner.stop().await;
    let silent = format!("member 2 at {address} does not respond");
    let is_told = |log: &String| log.lines().any(|line| line.contains(&silent) && line.contains("refused"));
    within(logged.wait_for(is_told)).await.unwrap();

    let listener = TcpListener::bind(&address).await.unwrap();
    let _learner = Node::start(2, &members, disk, listener).await;
    let back = format!("member 2 at {address} responds again");
    within(logged.wait_for(|log| log.contains(&back))).await.unwrap();
}
