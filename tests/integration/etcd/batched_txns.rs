//! Transactions that share a log entry with one that exceeds a limit.

use d_engine_proto::etcd;
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_tests::cluster::{Cluster, Shape};
use tokio::task::JoinSet;

use super::Client;

const KEYS: usize = 4000;
const OPERATIONS_MAX: usize = 128;
const CALLS: usize = 40;
/// Large enough for a metric to show that a call waits.
const VALUE_BYTES: usize = 10_000;

fn put(key: String, bytes: usize) -> Op {
    Op::RequestPut(etcd::PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..Default::default() })
}

fn count() -> Op {
    let (key, range_end) = ("key-".into(), "key.".into());
    Op::RequestRange(etcd::RangeRequest { key, range_end, count_only: true, ..Default::default() })
}

fn txn(operations: impl IntoIterator<Item = Op>) -> etcd::TxnRequest {
    let success = operations.into_iter().map(|request| etcd::RequestOp { request: Some(request) }).collect();
    etcd::TxnRequest { success, ..Default::default() }
}

/// Calls gather while the followers are paused, and are then applied together.
#[tokio::test]
async fn a_transaction_that_asks_for_too_much_harms_no_other() {
    let extra = "[raft.read_consistency]\nlease_duration_ms = 10000\n".to_owned();
    let mut cluster = Cluster::start_with(Shape { extra, ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    let client = Client::new(cluster.node(leader).address);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key-{number}")).collect();
    for keys in keys.chunks(OPERATIONS_MAX) {
        client.kv.clone().txn(txn(keys.iter().map(|key| put(key.clone(), 0)))).await.unwrap();
    }
    let followers: Vec<u32> = cluster.nodes().iter().map(|node| node.id).filter(|id| *id != leader).collect();
    for id in &followers {
        cluster.node_mut(*id).process().pause();
    }
    let mut calls = JoinSet::new();
    for number in 0..CALLS {
        let mut kv = client.kv.clone();
        let is_too_much = number == CALLS / 2;
        let counts = if is_too_much { OPERATIONS_MAX - 1 } else { 1 };
        let txn = txn((0..counts).map(|_| count()).chain([put(format!("other-{number}"), VALUE_BYTES)]));
        calls.spawn(async move { (is_too_much, kv.txn(txn).await) });
    }
    // All of them wait.
    let waiting = (CALLS * VALUE_BYTES) as f64;
    cluster.node(leader).until_metric("d_engine_proposals_pending_bytes", |bytes| bytes >= waiting).await;
    for id in &followers {
        cluster.node_mut(*id).process().resume();
    }
    while let Some(called) = calls.join_next().await {
        let (is_too_much, answer) = called.unwrap();
        assert_eq!(answer.is_err(), is_too_much, "{answer:?}");
    }
}
