//! Who leads after a leader has paused or died.

use std::time::Duration;

use d_engine_client::Client;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use crate::shows;

#[tokio::test]
async fn a_leader_that_stops_last_waits_for_no_successor() {
    // With this lease, a transfer takes longer to time out than `stop` waits.
    let mut cluster = Cluster::start_with(Shape { lease: Some(wait::TIMEOUT / 5), ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    for id in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
        cluster.node_mut(id).stop().await;
    }
    cluster.node(leader).until_logged("shutting down without transferring leadership").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_leader_stays_and_one_that_exits_is_not_waited_for() {
    const LEASE: Duration = Duration::from_secs(1);
    // Longer than any wait of this test.
    let extra = "[raft.election]\nleader_timeout = 240000\n".into();
    let mut cluster = Cluster::start_with(Shape { extra, lease: Some(LEASE), ..Shape::default() }).await;
    let leader_term = cluster.leader_term().await;
    let leader = cluster.leader(&[]).await;
    for id in [leader, leader % 3 + 1] {
        cluster.node_mut(id).process().pause();
        // By then, every promise and every election timeout has ended.
        wait::pass(4 * LEASE).await;
        cluster.node_mut(id).process().resume();
        assert_eq!(cluster.leader_term().await, leader_term, "after a pause of node {id}");
    }
    cluster.node_mut(leader).kill();
    cluster.leader(&[leader]).await;
}

/// If chance decided, this would fail in eleven of twelve runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_process_of_a_leader_ends_the_next_member_leads() {
    const NODES: u32 = 5;
    // Members take turns a heartbeat apart, by default a third of the lease: enough for an election on a busy machine.
    let extra = "[raft.read_consistency]\nlease_duration_ms = 6000\n".into();
    let mut cluster = Cluster::start_with(Shape { nodes: NODES, extra, ..Shape::default() }).await;
    let client = Client::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    let mut dead = Vec::new();
    for round in ["first", "second"] {
        client.put("round", round).await.unwrap();
        let leader = cluster.leader(&dead).await;
        // A member that lacks the last entry cannot be elected.
        for node in cluster.nodes().iter().filter(|node| node.runs()) {
            shows(node, "round", round).await;
        }
        cluster.node_mut(leader).kill();
        dead.push(leader);
        let mut in_turn = (leader..leader + NODES).map(|id| id % NODES + 1);
        let next = in_turn.find(|id| !dead.contains(id)).unwrap();
        assert_eq!(cluster.leader(&dead).await, next, "node {leader} led before");
    }
}
