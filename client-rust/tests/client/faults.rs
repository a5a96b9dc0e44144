//! The client against nodes that redirect, give wrong hints, stop answering, disconnect or belong to another cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d_engine_client::{Client, Consistency, ErrorKind, KeyRange, NodeId, Outcome, Revision};
use d_engine_proto::{ErrorCode, v1};
use futures_util::future::join_all;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use super::support::{
    Behaviour, FakeNode, TIMEOUT, builder, client, cluster, elect, eventually, introduce, not_leader, proxy, refusal,
    tasks, unused_address,
};
use crate::virtual_time;

#[tokio::test]
async fn one_seed_is_enough_to_find_leader_and_members() {
    virtual_time::start();
    let nodes = cluster(3);
    elect(&nodes, 1, 4);
    let client = client(&[&nodes[2]], TIMEOUT);
    let answer = client.put("k", "v").await.unwrap();
    assert_eq!(answer.header.node_id, NodeId(2));
    assert_eq!(client.leader().unwrap().id, NodeId(2));
    let members = client.members().await.unwrap();
    assert_eq!(members.members.iter().map(|member| member.id.get()).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(client.get("k").await.unwrap().into_value().unwrap(), "v");
    assert_eq!(nodes[0].puts() + nodes[2].puts(), 0, "a write goes to the leader only");
}

#[tokio::test]
async fn a_write_follows_a_redirect_to_a_newer_leader() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    elect(&nodes, 2, 2);
    let answer = client.put("k", "2").await.unwrap();
    assert_eq!(answer.header.node_id, NodeId(3));
    assert_eq!((nodes[0].puts(), nodes[2].puts()), (2, 1));
    let stats = client.stats();
    assert_eq!((stats.calls, stats.failures, stats.leader_changes), (2, 0, 1));
    assert_eq!((stats.retries, stats.redirects), (1, 1));
}

#[tokio::test]
async fn a_stale_hint_does_not_lead_back_to_a_deposed_leader() {
    virtual_time::start();
    let nodes = cluster(3);
    elect(&nodes, 1, 7);
    let client = client(&[&nodes[1]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    // The leader steps down, and all nodes still name the leader of an older term.
    let stale = nodes[0].hint(3);
    for node in &nodes {
        node.behave(Behaviour::Refuse(not_leader(Some(stale.clone()))));
        node.script.lock().leader = Some(stale.clone());
    }
    let pending = tokio::spawn(client.put("k", "2").into_future());
    eventually("members are asked again", || client.stats().refreshes > 3).await;
    assert_eq!(nodes[0].puts(), 0, "the hint to the leader of term 3 was followed");
    elect(&nodes, 2, 8);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(3));
    assert_eq!(nodes[0].puts(), 0);
}

#[tokio::test]
async fn a_write_survives_the_death_of_the_leader_it_was_not_sent_to() {
    let mut nodes = cluster(3);
    let client = client(&[&nodes[1], &nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    kill(nodes.remove(0), &client).await;
    let pending = tokio::spawn(client.put("k", "2").into_future());
    eventually("the dead leader was noticed", || client.stats().refreshes > 2).await;
    elect(&nodes, 1, 2);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(3));
}

/// A cluster of one node grows without its clients being told, and then loses its first node.
#[tokio::test]
async fn a_client_that_knows_one_node_soon_learns_of_those_that_join_it() {
    let mut nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    nodes.push(FakeNode::start(2));
    introduce(&nodes);
    let read_from_the_other = async {
        while nodes[1].gets() == 0 {
            client.get("k").consistency(Consistency::Eventual).await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, read_from_the_other).await.expect("the other one is known by now");
    kill(nodes.remove(0), &client).await;
    elect(&nodes, 0, 2);
    assert_eq!(client.put("k", "2").await.unwrap().header.node_id, NodeId(2));
}

#[tokio::test]
async fn a_leader_that_comes_back_at_its_address_is_found_again() {
    let mut nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    let address = nodes[0].address.clone();
    kill(nodes.remove(0), &client).await;
    let pending = tokio::spawn(client.put("k", "2").into_future());
    eventually("the dead node was noticed", || client.stats().refreshes > 3).await;
    let nodes = [FakeNode::start_at(1, &address)];
    introduce(&nodes);
    elect(&nodes, 0, 2);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(1));
}

/// Only the member list shows the new address, as in the same term a hint to the leader is ignored.
#[tokio::test]
async fn a_leader_that_moves_to_another_address_is_found_there() {
    for term in [1, 2] {
        let mut nodes = cluster(3);
        let client = client(&[&nodes[1]], TIMEOUT);
        client.put("k", "1").await.unwrap();
        let (store, before) = (nodes[0].store(), nodes[0].address.clone());
        kill(nodes.remove(0), &client).await;
        let moved = FakeNode::start(1);
        moved.script.lock().store = store;
        nodes.insert(0, moved);
        introduce(&nodes);
        elect(&nodes, 0, term);
        assert_ne!(nodes[0].address, before);
        assert_eq!(client.put("k", "2").await.unwrap().header.node_id, NodeId(1), "term {term}");
        assert_eq!(nodes[0].puts(), 1);
    }
}

/// A node was replaced while it was down, and starts again with the old member list.
#[tokio::test]
async fn a_node_that_has_left_the_cluster_does_not_take_its_clients_along() {
    let mut nodes = cluster(2);
    let left = FakeNode::start(3);
    introduce(std::slice::from_ref(&left));
    // So that its answer arrives last.
    left.script.lock().members_after = Duration::from_millis(20);
    let client = client(&[&left, &nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    kill(nodes.remove(0), &client).await;
    let pending = tokio::spawn(client.put("k", "2").into_future());
    let refreshes = client.stats().refreshes;
    eventually("all were asked again", || client.stats().refreshes > refreshes + 3).await;
    elect(&nodes, 0, 2);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(2));
}

#[tokio::test]
async fn without_a_session_a_silent_leader_leaves_a_write_unknown_at_its_deadline_and_is_asked_once() {
    virtual_time::start();
    let nodes = cluster(3);
    nodes[0].behave(Behaviour::Silent);
    let client = builder(&[&nodes[0]], TIMEOUT).sessions(false).build().unwrap();
    leader_known(&client).await;
    let write = client.put("k", "v").timeout(Duration::from_secs(4));
    let error = tokio::time::timeout(TIMEOUT, write.into_future()).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::DeadlineExceeded, Outcome::Unknown), "{error}");
    assert_eq!(nodes.iter().map(FakeNode::puts).sum::<u32>(), 1);
    assert_eq!(client.stats().unknown_outcomes, 1);
}

#[tokio::test]
async fn a_read_moves_on_from_a_silent_leader() {
    virtual_time::start();
    let nodes = cluster(3);
    nodes[0].behave(Behaviour::Silent);
    for node in &nodes[1..] {
        node.behave(Behaviour::Serve);
    }
    let client = client(&[&nodes[0]], Duration::from_secs(12));
    leader_known(&client).await;
    let answer = client.get("k").consistency(Consistency::Linearizable).await.unwrap();
    assert_ne!(answer.header.node_id, NodeId(1));
    assert_eq!(nodes[0].gets(), 1);
    assert_eq!(client.stats().retries, 1);
}

#[tokio::test]
async fn a_port_that_accepts_and_never_answers_costs_no_more_than_the_deadline() {
    virtual_time::start();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::builder()
        .endpoints([listener.local_addr().unwrap().to_string()])
        .call_timeout(Duration::from_millis(300))
        .build()
        .unwrap();
    let both = async { (client.put("k", "v").await.unwrap_err(), client.get("k").await.unwrap_err()) };
    let (write, read) = tokio::time::timeout(TIMEOUT, both).await.unwrap();
    assert_eq!(write.kind(), ErrorKind::Unavailable, "no leader became known: {write}");
    assert_eq!(write.outcome(), Outcome::NotApplied, "so nothing was sent: {write}");
    assert_eq!((read.kind(), read.outcome()), (ErrorKind::DeadlineExceeded, Outcome::NotApplied), "{read}");
}

#[tokio::test]
async fn an_error_says_its_cause_once_however_it_is_shown() {
    let address = unused_address();
    let client = Client::builder().endpoints([&address]).build().unwrap();
    let error = client.status(&address).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("refused"), "{text}");
    let causes = std::iter::successors(std::error::Error::source(&error), |cause| cause.source());
    for cause in causes.map(ToString::to_string) {
        assert!(!text.contains(&cause), "{cause:?} is in {text:?}, and would be shown again");
    }
}

/// Dropped unary calls are reset one by one, while their answers may be on the way.
#[tokio::test]
async fn a_connection_survives_thousands_of_calls_that_are_given_up() {
    virtual_time::start();
    let (nodes, muffler, client) = muffled_node(TIMEOUT).await;
    let connections = muffler.connections();
    for round in 0..60 {
        let before = nodes[0].gets();
        let calls: Vec<_> = (0..100).map(|_| tokio::spawn(client.get("k").into_future())).collect();
        eventually("all have arrived", || nodes[0].gets() >= before + 100).await;
        calls.iter().for_each(tokio::task::JoinHandle::abort);
        client.get("k").await.unwrap();
        assert_eq!(muffler.connections(), connections, "another connection was made in round {round}");
    }
}

/// A proxy whose connections can be made to swallow all data in both directions, without closing.
struct Muffler {
    address: String,
    connections: Arc<AtomicUsize>,
    muffled: watch::Sender<usize>,
}

impl Muffler {
    async fn before(node: &FakeNode) -> Self {
        let (connections, muffled) = (Arc::new(AtomicUsize::new(0)), watch::Sender::new(0));
        let (accepted, muffle) = (Arc::clone(&connections), muffled.subscribe());
        let join = move |mut client: TcpStream, mut server: TcpStream| {
            let number = accepted.fetch_add(1, Ordering::Relaxed);
            let mut muffle = muffle.clone();
            tokio::spawn(async move {
                let muffled = async { muffle.wait_for(|below| number < *below).await.is_ok() };
                let is_muffled = tokio::select! {
                    _ = copy_bidirectional(&mut client, &mut server) => false,
                    is_muffled = muffled => is_muffled,
                };
                if is_muffled {
                    std::future::pending::<()>().await;
                }
            });
        };
        Self { address: proxy(node.address.clone(), join).await, connections, muffled }
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Muffles the existing connections, but no later ones.
    fn muffle(&self) {
        self.muffled.send_replace(self.connections());
    }
}

/// A node behind a muffler, and a client that has registered its session there.
async fn muffled_node(timeout: Duration) -> (Vec<FakeNode>, Muffler, Client) {
    let mut nodes = vec![FakeNode::start(1)];
    let muffler = Muffler::before(&nodes[0]).await;
    nodes[0].address.clone_from(&muffler.address);
    introduce(&nodes);
    elect(&nodes, 0, 1);
    let client = client(&[&nodes[0]], timeout);
    client.put("warm", "").await.unwrap();
    assert_eq!(muffler.connections(), 1);
    (nodes, muffler, client)
}

#[tokio::test]
async fn a_connection_on_which_nothing_is_heard_is_replaced_by_one_for_all_calls() {
    virtual_time::start();
    // Shorter than the keep-alive of the connection needs to notice.
    let (nodes, muffler, client) = muffled_node(Duration::from_millis(4800)).await;
    muffler.muffle();
    let put = |number: u32| {
        // The attempt of a large write may last longer.
        let bytes = if number == 0 { 100_000 } else { 1 };
        client.put(format!("k{number}"), vec![0; bytes]).into_future()
    };
    let answers = join_all((0..100).map(put)).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert_eq!(muffler.connections(), 2, "one in its place, for all");
    let store = nodes[0].store();
    assert!((0..100).all(|number| store.lock().version(&format!("k{number}")) == 1));
}

#[tokio::test]
async fn a_lease_outlives_a_connection_on_which_nothing_is_heard() {
    let (nodes, muffler, _) = muffled_node(TIMEOUT).await;
    // Nothing else notices before the lease ends: neither a refresh of the members, nor the keep-alive.
    let client = builder(&[&nodes[0]], TIMEOUT).connect_timeout(TIMEOUT).build().unwrap();
    let keeper = client.keep_lease(Duration::from_secs(4)).await.unwrap();
    let renewals = nodes[0].renewals();
    muffler.muffle();
    eventually("a renewal arrives over another connection", || nodes[0].renewals() > renewals).await;
    assert!(keeper.is_alive());
}

#[tokio::test]
async fn a_node_that_is_slow_to_answer_keeps_its_connection() {
    virtual_time::start();
    let (nodes, muffler, client) = muffled_node(Duration::from_secs(8)).await;
    nodes[0].behave(Behaviour::Silent);
    let slow = tokio::spawn(client.put("k", "v").into_future());
    eventually("the put has arrived", || nodes[0].puts() == 2).await;
    nodes[0].behave(Behaviour::Serve);
    slow.await.unwrap().unwrap();
    assert!(client.stats().retries > 0, "what has arrived is never answered, its copy is");
    assert_eq!(muffler.connections(), 1, "the client asked for news over it, and was answered");
}

#[tokio::test]
async fn calls_of_a_short_timeout_find_the_next_leader_when_theirs_falls_silent() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    elect(&nodes, 1, 2);
    nodes[0].behave(Behaviour::Silent);
    let mut in_vain = 0;
    while client.put("k", "2").timeout(Duration::from_millis(500)).await.is_err() {
        in_vain += 1;
        assert!(in_vain < 20, "the client does not look for another leader before it asks for the members anyway");
    }
}

#[tokio::test]
async fn a_leader_that_takes_its_time_is_left_as_soon_as_another_one_is_known() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], Duration::from_secs(8));
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Silent);
    let pending = tokio::spawn(client.put("k", "2").into_future());
    eventually("it was asked again, for all the time that is left", || nodes[0].puts() == 4).await;
    elect(&nodes, 1, 2);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(2));
    assert_eq!(nodes[0].store().lock().version("k"), 2);
}

/// Its first attempt would outlast the test.
const VERY_LONG: Duration = Duration::from_secs(24 * 3600);

#[tokio::test]
async fn requests_with_a_long_timeout_leave_a_deposed_leader() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], VERY_LONG);
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::ApplyAndHang);
    let write = tokio::spawn(client.put("k", "2").into_future());
    let read = tokio::spawn(client.get("k").consistency(Consistency::Linearizable).into_future());
    eventually("both have arrived", || (nodes[0].puts(), nodes[0].gets()) == (2, 1)).await;
    elect(&nodes, 1, 2);
    eventually("both have ended", || write.is_finished() && read.is_finished()).await;
    assert_eq!(write.await.unwrap().unwrap().header.node_id, NodeId(2));
    assert_eq!(read.await.unwrap().unwrap().header.node_id, NodeId(2));
    assert_eq!((nodes[0].store().lock().version("k"), client.stats().retries), (2, 2));
}

/// The keep-alive of the connection would notice only later.
#[tokio::test]
async fn a_write_with_a_long_timeout_leaves_a_silent_connection_before_it_breaks() {
    virtual_time::start();
    let (nodes, muffler, client) = muffled_node(VERY_LONG).await;
    muffler.muffle();
    let (long, short) = (client.put("long", "v"), client.put("short", "v").timeout(Duration::from_millis(4800)));
    let long = tokio::spawn(long.into_future());
    short.await.unwrap();
    tokio::time::timeout(Duration::from_secs(2), long).await.unwrap().unwrap().unwrap();
    assert_eq!(nodes[0].store().lock().version("long"), 1);
}

#[tokio::test]
async fn a_write_without_a_session_stays_with_a_deposed_leader() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = builder(&[&nodes[0]], Duration::from_secs(8)).sessions(false).build().unwrap();
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Slow(Duration::from_secs(4)));
    let write = tokio::spawn(client.put("k", "2").into_future());
    eventually("the write has arrived", || nodes[0].puts() == 2).await;
    elect(&nodes, 1, 2);
    assert_eq!(write.await.unwrap().unwrap().header.node_id, NodeId(1));
}

/// The first attempt of a large write has the whole timeout.
#[tokio::test]
async fn a_large_write_leaves_a_silent_leader_as_soon_as_another_one_is_known() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Silent);
    let pending = tokio::spawn(client.put("k", vec![0; 100_000]).into_future());
    eventually("the write has arrived", || nodes[0].puts() == 2).await;
    elect(&nodes, 1, 2);
    assert_eq!(pending.await.unwrap().unwrap().header.node_id, NodeId(2));
    assert_eq!(nodes[0].store().lock().version("k"), 2);
}

#[tokio::test]
async fn a_write_to_a_closed_port_is_not_applied_and_says_why() {
    virtual_time::start();
    let address = unused_address();
    let client = Client::builder().endpoints([&address]).call_timeout(Duration::from_secs(4)).build().unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied));
    assert!(error.to_string().contains("refused"), "{error}");
    assert!(error.to_string().contains(&address), "{error}");
}

#[tokio::test]
async fn a_connection_lost_after_sending_leaves_a_write_unknown() {
    let mut nodes = cluster(1);
    let client = client(&[&nodes[0]], Duration::from_secs(8));
    client.put("k", "1").timeout(TIMEOUT).await.unwrap();
    nodes[0].behave(Behaviour::Silent);
    let pending = tokio::spawn(client.put("k", "2").into_future());
    eventually("the write has arrived", || nodes[0].puts() == 2).await;
    drop(nodes.remove(0));
    let error = tokio::time::timeout(TIMEOUT, pending).await.unwrap().unwrap().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error}");
}

#[tokio::test]
async fn without_a_session_a_status_without_details_is_unknown_to_a_write_and_repeated_by_a_read() {
    let nodes = cluster(2);
    nodes[0].behave(Behaviour::Garble);
    nodes[1].behave(Behaviour::Serve);
    let client = builder(&[&nodes[0]], TIMEOUT).sessions(false).build().unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown), "{error}");
    assert_eq!((nodes[0].puts(), nodes[1].puts()), (1, 0));
    let answer = client.get("k").consistency(Consistency::Linearizable).await.unwrap();
    assert_eq!(answer.header.node_id, NodeId(2));
}

#[tokio::test]
async fn an_error_of_the_server_keeps_its_code_and_outcome() {
    let nodes = cluster(1);
    let client = builder(&[&nodes[0]], TIMEOUT).sessions(false).build().unwrap();
    for (code, outcome, kind, expected) in [
        (ErrorCode::LeadershipLost, v1::Outcome::Unknown, ErrorKind::LeadershipLost, Outcome::Unknown),
        (ErrorCode::InvalidArgument, v1::Outcome::NotApplied, ErrorKind::InvalidArgument, Outcome::NotApplied),
        (ErrorCode::Internal, v1::Outcome::Applied, ErrorKind::Internal, Outcome::Applied),
    ] {
        elect(&nodes, 0, 1);
        nodes[0].behave(Behaviour::Refuse(refusal(code, outcome, false)));
        leader_known(&client).await;
        let before = nodes[0].puts();
        let error = client.put("k", "v").await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (kind, expected), "{error}");
        assert_eq!(nodes[0].puts(), before + 1);
    }
    let error = client.compare_and_swap("k", None::<&str>, "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unsupported, Outcome::NotApplied), "{error}");
}

#[tokio::test]
async fn a_refusal_that_lasts_until_the_deadline_keeps_its_reason() {
    virtual_time::start();
    let nodes = cluster(2);
    let mut behind = refusal(ErrorCode::Behind, v1::Outcome::NotApplied, true);
    behind.detail.revision = 7;
    for node in &nodes {
        node.behave(Behaviour::Refuse(behind.clone()));
    }
    let client = client(&[&nodes[0]], Duration::from_secs(3));
    leader_known(&client).await;
    let error = client.get("k").consistency(Consistency::Eventual).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Behind, Outcome::NotApplied), "{error}");
    assert_eq!(error.revision().map(|revision| revision.get()), Some(7));
    assert!(nodes.iter().all(|node| node.gets() > 0), "both were asked");
}

#[tokio::test]
async fn calls_outlast_the_retry_budget() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    leader_known(&client).await;
    nodes[0].behave(Behaviour::Refuse(refusal(ErrorCode::Unavailable, v1::Outcome::NotApplied, true)));
    let pending = (0..300).map(|number| tokio::spawn(client.put(format!("k{number}"), "v").into_future()));
    let pending: Vec<_> = pending.collect();
    eventually("no quick retry is left", || client.stats().budget_exhausted > 300).await;
    nodes[0].behave(Behaviour::Serve);
    for written in pending {
        written.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_change_of_cluster_or_epoch_is_refused() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "v").await.unwrap();
    nodes[0].script.lock().header.cluster_id += 1;
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::WrongCluster, Outcome::Unknown), "{error}");
    let error = client.get("k").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::WrongCluster, Outcome::NotApplied), "{error}");
    {
        let mut script = nodes[0].script.lock();
        script.header.cluster_id -= 1;
        script.header.epoch += 1;
    }
    assert_eq!(client.get("k").await.unwrap_err().kind(), ErrorKind::WrongCluster, "another epoch");
    nodes[0].script.lock().header.epoch -= 1;
    // A refresh that got an answer of the other cluster may still be in progress.
    let found_again = async { while client.get("k").await.is_err() {} };
    tokio::time::timeout(TIMEOUT, found_again).await.unwrap();
}

#[tokio::test]
async fn eventual_reads_go_around_a_node_that_is_down() {
    let mut nodes = cluster(3);
    for node in &nodes {
        node.behave(Behaviour::Serve);
    }
    let client = client(&[&nodes[0]], TIMEOUT);
    leader_known(&client).await;
    drop(nodes.remove(2));
    for _ in 0..50 {
        let answer = client.get("k").consistency(Consistency::Eventual).await.unwrap();
        assert_ne!(answer.header.node_id, NodeId(3));
    }
    assert_eq!(client.stats().failures, 0);
}

/// Such as a node that is partitioned from the others. It still answers requests for the members at once.
#[tokio::test]
async fn a_node_that_lets_reads_wait_in_vain_is_not_asked_first_any_more() {
    virtual_time::start();
    for behaviour in [Behaviour::Slow(Duration::from_millis(100)), Behaviour::Silent] {
        let nodes = cluster(2);
        let client = client(&[&nodes[0]], TIMEOUT);
        let written = client.put("k", "v").await.unwrap().header.revision;
        nodes[0].behave(Behaviour::Slow(Duration::from_millis(10)));
        nodes[1].script.lock().applied_max = 0;
        nodes[1].behave(behaviour);
        let left_alone = async {
            loop {
                let before = nodes[1].gets();
                for _ in 0..5 {
                    // The attempts are so short that a silent node does not count as failed. On a busy machine the read
                    // may fail.
                    let read = client.get("k").consistency(Consistency::Eventual).min_revision(written);
                    let _ = read.timeout(Duration::from_millis(800)).await;
                }
                if nodes[1].gets() == before {
                    return;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, left_alone).await.expect("reads go to the other node at once");
    }
}

/// The revision is from another node's answer.
#[tokio::test]
async fn an_eventual_read_of_a_revision_that_its_node_lacks_is_served_by_the_leader() {
    let nodes = cluster(2);
    let client = client(&[&nodes[0]], TIMEOUT);
    let written = client.put("k", "v").await.unwrap().header.revision;
    nodes[1].script.lock().applied_max = 0;
    nodes[1].behave(Behaviour::Serve);
    let read = |revision| client.get("k").consistency(Consistency::Eventual).revision(revision).into_future();
    let read_from_it = async {
        while nodes[1].gets() == 0 {
            // All reads choose their node before any is answered, so not all go to the same node unless the other one
            // has failed.
            for answer in join_all((0..3).map(|_| read(written))).await {
                assert_eq!(answer.unwrap().into_value().unwrap(), "v");
            }
        }
    };
    tokio::time::timeout(TIMEOUT, read_from_it).await.expect("the node that is behind is asked");
    let error = read(Revision(written.get() + 1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FutureRevision, "nobody has issued it: {error}");
}

#[tokio::test]
async fn a_node_that_is_down_does_not_make_the_client_ask_for_the_members_all_the_time() {
    let mut nodes = cluster(3);
    let builder = builder(&[&nodes[0], &nodes[1], &nodes[2]], TIMEOUT);
    let down = nodes.remove(2).address.clone();
    while TcpStream::connect(&down).await.is_ok() {}
    let client = builder.build().unwrap();
    client.put("k", "v").await.unwrap();
    assert!(!asks_again(&client, 10).await, "it asks again and again");
}

/// As for a service that starts long before its cluster.
#[tokio::test]
async fn a_client_that_finds_no_leader_soon_asks_for_the_members_less_often() {
    virtual_time::start();
    // Bound but not listening: no other process gets the port, and connections are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let client = Client::builder().endpoints([closed.local_addr().unwrap().to_string()]).build().unwrap();
    eventually("it has looked for a leader in haste", || client.stats().refreshes > 60).await;
    assert!(!asks_again(&client, 40).await, "it goes on like that");
}

/// Whether the client refreshes the members at least `times` more within a few seconds.
async fn asks_again(client: &Client, times: u64) -> bool {
    let until = client.stats().refreshes + times;
    let requested = async {
        while client.stats().refreshes < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(4), requested).await.is_ok()
}

/// The node answers requests for the members too late for a round to wait for it.
#[tokio::test]
async fn a_node_that_failed_is_read_from_again_however_far_away_it_is() {
    let nodes = cluster(2);
    nodes[1].script.lock().members_after = Duration::from_millis(200);
    let client = client(&[&nodes[0], &nodes[1]], TIMEOUT);
    for behaviour in [Behaviour::Garble, Behaviour::Serve] {
        nodes[1].behave(behaviour);
        let before = nodes[1].gets();
        let read_from_it = async {
            while nodes[1].gets() == before {
                // All reads choose their node before any is answered, so not all go to the same node unless the other
                // one has failed.
                let reads = (0..3).map(|_| client.get("k").consistency(Consistency::Eventual).into_future());
                assert!(join_all(reads).await.iter().all(Result::is_ok));
            }
        };
        tokio::time::timeout(TIMEOUT, read_from_it).await.expect("it is read from");
    }
}

#[tokio::test]
async fn the_remaining_time_travels_with_each_attempt() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], Duration::from_secs(20));
    client.put("k", "v").await.unwrap();
    let timeout = nodes[0].script.lock().timeout.clone().unwrap();
    let micros = match timeout.split_at(timeout.len() - 1) {
        (number, "n") => number.parse::<u64>().unwrap() / 1000,
        (number, "u") => number.parse::<u64>().unwrap(),
        (number, "m") => number.parse::<u64>().unwrap() * 1000,
        other => panic!("{other:?}"),
    };
    assert!((1..=20_000_000).contains(&micros), "{timeout}");
}

#[tokio::test]
async fn all_pages_of_a_range_come_at_one_revision() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    for key in ["a", "k1", "k2", "k3", "k4", "k5", "z"] {
        client.put(key, key).await.unwrap();
    }
    let mut pages = client.range(KeyRange::prefix("k")).pages();
    let (mut keys, mut revisions) = (Vec::new(), Vec::new());
    while let Some(page) = pages.next().await.unwrap() {
        client.put("meanwhile", "another write").await.unwrap();
        revisions.push(page.header.revision);
        keys.extend(page.kvs.into_iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()));
    }
    assert_eq!(keys, ["k1", "k2", "k3", "k4", "k5"]);
    revisions.dedup();
    assert_eq!(revisions.len(), 1);
    assert_eq!(client.range(KeyRange::all()).all().await.unwrap().len(), 8);
}

#[tokio::test]
async fn close_ends_calls_in_flight_and_later_ones() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "v").await.unwrap();
    nodes[0].behave(Behaviour::Silent);
    let pending = tokio::spawn(client.put("k", "v").into_future());
    eventually("the write has arrived", || nodes[0].puts() == 2).await;
    client.abort();
    client.abort();
    let error = pending.await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Closed, Outcome::Unknown));
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Closed, Outcome::NotApplied));
}

#[tokio::test]
async fn background_work_ends_with_the_last_clone() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "v").await.unwrap();
    let clone = client.clone();
    drop(client);
    clone.put("k", "v").await.unwrap();
    assert!(tasks() > 0);
    drop(clone);
    eventually("all tasks of the client end", || tasks() == 0).await;
}

#[tokio::test]
async fn status_asks_the_named_node_once() {
    let nodes = cluster(2);
    let client = client(&[&nodes[0]], TIMEOUT);
    assert_eq!(client.status(&nodes[1].address).await.unwrap().header.node_id, NodeId(2));
    assert_eq!(client.status("nowhere").await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    assert_eq!(client.status(&unused_address()).await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[test]
fn a_client_that_cannot_work_is_not_built() {
    let build = |endpoints: &[&str]| Client::builder().endpoints(endpoints.iter().copied()).build().unwrap_err();
    assert!(build(&["127.0.0.1:9081"]).to_string().contains("runtime"));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let _inside = runtime.enter();
    for endpoints in [&[][..], &["nonsense"], &["https://n1:9081"]] {
        assert_eq!(build(endpoints).kind(), ErrorKind::InvalidArgument, "{endpoints:?}");
    }
}

/// Kills a node, and waits until the client's connection has noticed. Otherwise the outcome of a write sent just before
/// could rightly be unknown.
async fn kill(node: FakeNode, client: &Client) {
    let address = node.address.clone();
    drop(node);
    let noticed = async {
        while TcpStream::connect(&address).await.is_ok() {}
        while client.status(&address).await.is_ok() {}
    };
    tokio::time::timeout(TIMEOUT, noticed).await.unwrap();
}

async fn leader_known(client: &Client) {
    eventually("a leader is known", || client.leader().is_some()).await;
}
