//! However many keys disappear at once, neither the node nor its watches copy them.
//!
//! The keys are long, so that few of them make a large store.

use d_engine_proto::etcd::{self, watch_client::WatchClient, watch_request::RequestUnion};
use d_engine_proto::v1::{self, txn_operation::Operation, watch_request::Action, watch_response::Kind};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::{Cluster, Shape, processes};
use d_engine_tests::wait;
use futures_util::{StreamExt, future, stream};
use tonic::{Status, Streaming};

use super::full_memory::LIMIT;

const KEY_BYTES: usize = 4000;
const BATCH_KEYS: usize = 125;
/// More than a node keeps of recent changes.
const KEYS: usize = 81 * BATCH_KEYS;
/// One copy of all keys.
const COPY_BYTES: u64 = (KEYS * KEY_BYTES) as u64;

fn key(number: usize) -> String {
    format!("jobs/{number:07}{}", "k".repeat(KEY_BYTES - 12))
}

/// Puts half a megabyte of keys below `jobs/`.
pub(super) async fn put_batch(node: &DirectNode, batch: usize, lease: u64) -> Result<(), Status> {
    let put = |number| Operation::Put(v1::PutRequest { key: key(number).into(), lease, ..Default::default() });
    txn(node, (batch * BATCH_KEYS..).take(BATCH_KEYS).map(put)).await
}

async fn txn(node: &DirectNode, operations: impl Iterator<Item = Operation>) -> Result<(), Status> {
    let then = operations.map(|operation| v1::TxnOperation { operation: Some(operation) }).collect();
    node.kv().txn(node.timed(v1::TxnRequest { then, ..Default::default() })).await.map(drop)
}

fn range(start: &'static str, end: &'static str) -> Option<v1::KeyRange> {
    Some(v1::KeyRange { start: start.into(), end: end.into() })
}

/// Deletes all keys in two ranges, whose changes have to be sorted.
async fn delete_halves(node: &DirectNode) {
    let delete = |range| Operation::DeleteRange(v1::DeleteRangeRequest { range, ..Default::default() });
    txn(node, [range("jobs/0005", "jobs0"), range("jobs/", "jobs/0005")].into_iter().map(delete)).await.unwrap();
}

/// One node, whose keys are attached to `lease` unless that is 0.
async fn filled(lease: u64) -> (Cluster, DirectNode) {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::stable() }).await;
    let node = cluster.node(cluster.leader(&[]).await).direct(wait::TIMEOUT);
    let grant = v1::LeaseGrantRequest { ttl_ms: 3_600_000, lease, ..Default::default() };
    node.lease().grant(node.timed(grant)).await.unwrap();
    for batch in 0..KEYS / BATCH_KEYS {
        put_batch(&node, batch, lease).await.unwrap();
    }
    (cluster, node)
}

async fn etcd_watch(node: &DirectNode, start_revision: i64, fragment: bool) -> Streaming<etcd::WatchResponse> {
    let (key, range_end) = ("jobs/".into(), "jobs0".into());
    let create = etcd::WatchCreateRequest { key, range_end, start_revision, fragment, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(node.channel()).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(stream::iter([request])).await.unwrap().into_inner();
    assert!(next(&mut responses).await.created);
    responses
}

async fn next<T>(responses: &mut Streaming<T>) -> T {
    tokio::time::timeout(wait::TIMEOUT, responses.next()).await.unwrap().unwrap().unwrap()
}

async fn expect_etcd_deletions(mut responses: Streaming<etcd::WatchResponse>, fragment: bool) {
    let mut seen = 0;
    while seen < KEYS {
        let response = next(&mut responses).await;
        for event in response.events {
            assert!(event.r#type() == etcd::event::EventType::Delete && event.kv.unwrap().key == key(seen));
            seen += 1;
        }
        assert!(response.fragment == (seen < KEYS) && (fragment || seen == KEYS), "after {seen} events");
    }
}

async fn expect_deletions(mut responses: Streaming<v1::WatchResponse>) {
    let mut seen = 0;
    while seen < KEYS {
        let frame = match next(&mut responses).await.kind {
            Some(Kind::Events(frame)) => frame,
            Some(Kind::Bookmark(_)) => continue,
            other => panic!("{other:?}"),
        };
        for event in frame.events {
            assert!(event.kv.unwrap().key == key(seen) && event.previous.unwrap().key == key(seen));
            seen += 1;
        }
        assert_eq!(frame.incomplete, seen < KEYS);
    }
}

/// Restarts the node so that its resident memory is what it uses. Otherwise a copy of the keys could fit into memory that
/// jemalloc has kept, or that the writes still occupy.
async fn restart_without_spare_memory(cluster: &mut Cluster) {
    cluster.node_mut(1).stop().await;
    cluster.node_mut(1).set_environment("_RJEM_MALLOC_CONF", "dirty_decay_ms:0,muzzy_decay_ms:0");
    cluster.start_all().await;
}

/// Runs `delete` while three kinds of watch follow the keys. Returns how much memory the deletion has freed before the
/// watches are read, and so while they keep the deleted versions.
async fn copies_no_keys(lease: u64, delete: impl AsyncFnOnce(&DirectNode)) -> u64 {
    let (mut cluster, _) = filled(lease).await;
    restart_without_spare_memory(&mut cluster).await;
    // The unread watches fill their connection.
    let (node, writer) = (cluster.node(1).direct(wait::TIMEOUT), cluster.node(1).direct(wait::TIMEOUT));
    let create = v1::WatchCreate { range: range("jobs/", "jobs0"), previous: true, ..Default::default() };
    let request = v1::WatchRequest { watch_id: 1, action: Some(Action::Create(create)) };
    let mut native = node.watch().watch(stream::iter([request])).await.unwrap().into_inner();
    next(&mut native).await;
    let (whole, fragments) = (etcd_watch(&node, 0, false).await, etcd_watch(&node, 0, true).await);
    let process = cluster.node_mut(1).process().id();
    processes::reset_peak(process);
    let (before, resident) = (processes::peak_bytes(process), processes::resident_bytes(process));

    delete(&writer).await;
    let freed = resident.saturating_sub(processes::resident_bytes(process));
    writer.put("later", "").await.unwrap();
    let (whole, fragments) = (expect_etcd_deletions(whole, false), expect_etcd_deletions(fragments, true));
    future::join3(expect_deletions(native), whole, fragments).await;
    let growth = processes::peak_bytes(process).saturating_sub(before);
    println!("from {} MiB, the node freed {} MiB and grew by {} MiB", before >> 20, freed >> 20, growth >> 20);
    assert!(growth < COPY_BYTES / 4 * 3, "the node grew by {} MiB", growth >> 20);
    freed
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_deletes_keys_without_copying_them() {
    copies_no_keys(0, delete_halves).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_api_deletes_keys_without_copying_them() {
    copies_no_keys(0, async |node| {
        let delete = etcd::DeleteRangeRequest { key: "jobs/".into(), range_end: "jobs0".into(), prev_kv: false };
        node.etcd().delete_range(node.timed(delete)).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_ends_without_copying_its_keys() {
    let freed = copies_no_keys(7, async |node| {
        node.lease().revoke(node.timed(v1::LeaseRevokeRequest { lease: 7, ..Default::default() })).await.unwrap();
    })
    .await;
    // The lease frees its own list of the keys. A copy could take that list's place, and not raise the peak.
    assert!(freed > COPY_BYTES / 4, "the node freed only {} MiB", freed >> 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reads_a_mass_deletion_from_the_history_only_if_it_fits() {
    let (mut cluster, node) = filled(0).await;
    delete_halves(&node).await;
    let later = node.put("later", "").await.unwrap().header.unwrap().revision.cast_signed();
    for (limit, fits) in [("0", true), ("30000000", false)] {
        cluster.node_mut(1).stop().await;
        cluster.node_mut(1).set_environment(LIMIT, limit);
        cluster.start_all().await;
        let mut responses = etcd_watch(&cluster.node(1).direct(wait::TIMEOUT), later - 1, false).await;
        if fits {
            expect_etcd_deletions(responses, false).await;
        } else {
            assert_eq!(next(&mut responses).await.compact_revision, later);
        }
    }
}
