//! Leadership moves to the voter with the highest `cluster.leader_priority`. The rules of timing and eligibility are
//! tested in the server's `consensus/supervisor`.

use std::cell::Cell;
use std::time::Duration;

use d_engine_proto::NodeId;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::{self, TIMEOUT};

/// Long enough for a failed transfer and the pause after it.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(150);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_restarted_with_a_higher_priority_gets_leadership_and_no_request_fails() {
    let mut cluster = Cluster::start_stable(3).await;
    let first = cluster.leader(&[]).await;
    let preferred = first % 3 + 1;
    let node = cluster.node_mut(preferred);
    node.set_environment("D_ENGINE__CLUSTER__LEADER_PRIORITY", "5");
    node.restart().await;
    node.until_metric("d_engine_leader_priority", |priority| priority == 5.0).await;

    let (client, has_moved) = (cluster.client(TIMEOUT), Cell::new(false));
    let load = async {
        let mut count = 0;
        while !has_moved.get() {
            count += 1;
            assert_eq!(client.increment("count", 1).await.unwrap().value, count);
            wait::pass(Duration::from_millis(100)).await;
        }
    };
    let moved = async {
        let leads = || async { cluster.leader_now(&[]).await.filter(|leader| *leader == preferred) };
        wait::until("the preferred voter to lead", TRANSFER_TIMEOUT, leads).await;
        has_moved.set(true);
    };
    tokio::join!(load, moved);
    cluster.node(first).until_logged("has a higher leader priority and is ready to lead").await;
    wait::until("the transfer to be counted", TIMEOUT, || async {
        let series = |outcome: &str| format!("d_engine_leader_priority_transfers_total{{outcome=\"{outcome}\"}}");
        let node = cluster.node(first);
        (node.metric(&series("done")).await? + node.metric(&series("failed")).await? >= 1.0).then_some(())
    })
    .await;

    client.transfer_leadership().to(NodeId(first)).await.unwrap();
    cluster.node(first).until_logged("after a manual leadership transfer").await;
}
