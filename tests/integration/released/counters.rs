//! Counters during a rolling upgrade.

use d_engine_client::{Client, Op, Txn};
use d_engine_proto::NodeId;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::TIMEOUT;

use super::binary::{released, released_cluster, restart_with};

/// A client for each way to send a request: pipelined, unary, and through each member.
fn clients(cluster: &Cluster) -> Vec<Client> {
    let builder = || Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT);
    let mut clients = vec![builder().build().unwrap(), builder().pipelined(false).build().unwrap()];
    clients.extend((0..3).map(|index| cluster.endpoints().client_of_one(index, TIMEOUT)));
    clients
}

/// Both versions lead and follow, and the release then opens what today's version has stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn increments_work_during_an_upgrade() {
    let mut cluster = released_cluster(Shape::stable()).await;
    let (admin, mut expected) = (cluster.client(TIMEOUT), 0);
    for binary in [d_engine(), released()] {
        restart_with(&mut cluster, 1, &binary).await;
        for leader in [1, 2] {
            admin.transfer_leadership().to(NodeId(leader)).await.unwrap();
            for client in clients(&cluster) {
                client.txn(Txn::new().then(Op::txn(Txn::new().then(Op::increment("n", 5))))).await.unwrap();
                expected += 3;
                assert_eq!(client.increment("n", -2).await.unwrap().value, expected);
            }
            admin.check().await.unwrap();
        }
    }
}
