//! Counters during a rolling upgrade.

use d_engine_client::{Client, ErrorKind, Op, Outcome, Txn};
use d_engine_proto::NodeId;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::TIMEOUT;
use futures_util::future::join_all;

use super::binary::{printed_version, released, released_cluster, restart_with};

/// A client for each way to send a request: pipelined, unary, and through each member.
fn clients(cluster: &Cluster) -> Vec<Client> {
    let builder = || Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT);
    let mut clients = vec![builder().build().unwrap(), builder().pipelined(false).build().unwrap()];
    clients.extend((0..3).map(|index| cluster.endpoints().client_of_one(index, TIMEOUT)));
    clients
}

/// Every way to send an increment fails with the same clear error, and disturbs no other request.
async fn assert_rejected_everywhere(cluster: &Cluster) {
    let clients = clients(cluster);
    for client in &clients {
        let nested = Txn::new().then(Op::put("n", "7")).then(Op::txn(Txn::new().otherwise(Op::increment("m", 1))));
        let puts = join_all((0..20).map(|_| client.put("other", "value").into_future()));
        let (puts, alone, nested) = tokio::join!(puts, client.increment("n", 1), client.txn(nested));
        assert!(puts.iter().all(Result::is_ok), "{puts:?}");
        for error in [alone.unwrap_err(), nested.unwrap_err()] {
            assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unsupported, Outcome::NotApplied), "{error}");
            assert!(error.message().starts_with("counters need version 0.4.0"), "{error}");
        }
    }
    assert!(clients[0].get("n").await.unwrap().kv.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn increments_work_during_an_upgrade_once_every_member_supports_them() {
    match printed_version() {
        (0, ..3) => eprintln!("not run: releases before 0.3.0 forward no requests"),
        (0, 3) => upgrade_from_a_release_without_counters().await,
        _ => upgrade_from_a_release_with_counters().await,
    }
}

/// Both versions lead and follow, and the release then opens what today's version has stored.
async fn upgrade_from_a_release_with_counters() {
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

async fn upgrade_from_a_release_without_counters() {
    let mut cluster = released_cluster(Shape::stable()).await;
    let client = cluster.client(TIMEOUT);
    restart_with(&mut cluster, 1, &d_engine()).await;
    for leader in [2, 1] {
        client.transfer_leadership().to(NodeId(leader)).await.unwrap();
        assert_rejected_everywhere(&cluster).await;
    }
    for id in [2, 3] {
        restart_with(&mut cluster, id, &d_engine()).await;
    }
    assert_eq!(client.increment("n", 5).await.unwrap().value, 5);
    client.check().await.unwrap();

    // A member that is rolled back would be a voter that cannot follow the log.
    let node = cluster.node_mut(3);
    node.stop().await;
    node.runs_from_now_on(&released());
    node.start();
    let (succeeded, output) = node.exit().await;
    assert!(!succeeded && output.contains("start the newer version again"), "{output}");
    assert_eq!(client.increment("n", 5).await.unwrap().value, 10);
    cluster.node_mut(3).runs_from_now_on(&d_engine());
    cluster.start_all().await;
    client.check().await.unwrap();
}
