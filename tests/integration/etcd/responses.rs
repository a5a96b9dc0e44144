//! Large responses take bounded memory, and a client that does not read its own cannot starve the others.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use d_engine_proto::etcd;
use d_engine_tests::cluster::{Cluster, Shape};

use super::Client;

/// Together they exceed the pool for large ranges, even without the part that fits into socket buffers.
const KEYS: usize = 90;
const VALUE_BYTES: usize = 1_000_000;

/// Also returns the revision of the last large key, which is not the current one.
async fn large_store() -> (Cluster, i64) {
    let extra = "[network]\ncall_timeout_ms = 60000\n".to_owned();
    let cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let mut kv = Client::new(cluster.node(1).address).kv;
    let mut revision = 0;
    for number in 0..KEYS {
        let (key, value) = (format!("a{number}").into(), vec![1; VALUE_BYTES].into());
        let put = kv.put(etcd::PutRequest { key, value, ..Default::default() }).await.unwrap();
        revision = put.into_inner().header.unwrap().revision;
    }
    kv.put(etcd::PutRequest { key: "small".into(), ..Default::default() }).await.unwrap();
    (cluster, revision)
}

fn list_large(revision: i64) -> etcd::RangeRequest {
    etcd::RangeRequest { key: "a".into(), range_end: "b".into(), revision, ..Default::default() }
}

fn delete_large() -> etcd::DeleteRangeRequest {
    etcd::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() }
}

/// Lists the large keys through the gateway, and reads no more than the status line.
fn begin_list(address: SocketAddr, revision: i64) -> TcpStream {
    let body = format!(r#"{{"key":"YQ==","range_end":"Yg==","revision":{revision}}}"#);
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn lists_of_the_current_revision_share_the_memory_of_the_store() {
    let (cluster, _) = large_store().await;
    let node = cluster.node(1);
    let memory = async || node.metric("d_engine_process_resident_memory_bytes").await.unwrap();
    let before = memory().await;
    let _lists: Vec<_> = (0..16).map(|_| begin_list(node.address, 0)).collect();
    let grown = memory().await - before;
    assert!(grown < 300e6, "16 lists of {KEYS} MB took {grown} bytes");
    assert_eq!(node.metric("d_engine_responses_delayed_total").await, Some(0.0));
}

#[tokio::test]
async fn a_client_that_does_not_read_loses_its_response_to_one_that_waits() {
    let (cluster, revision) = large_store().await;
    let node = cluster.node(1);
    let mut stalled = begin_list(node.address, revision);
    let mut kv = Client::new(node.address).kv.max_decoding_message_size(usize::MAX);
    // Now only the stalled response keeps the values in memory.
    kv.delete_range(delete_large()).await.unwrap();
    kv.range(etcd::RangeRequest { key: "small".into(), ..Default::default() }).await.unwrap();
    assert_eq!(node.metric("d_engine_responses_delayed_total").await, Some(0.0));

    let kvs = kv.range(list_large(revision)).await.unwrap().into_inner().kvs;
    assert!(kvs.len() == KEYS && kvs.iter().all(|kv| kv.value.len() == VALUE_BYTES));
    assert_eq!(node.metric("d_engine_responses_aborted_total").await, Some(1.0));
    let mut rest = Vec::new();
    // The connection may be reset.
    let _ = stalled.read_to_end(&mut rest);
    assert!(rest.len() < KEYS * VALUE_BYTES && !rest.ends_with(b"\r\n0\r\n\r\n"), "it must not look complete");
}

#[tokio::test]
async fn deleted_values_are_read_while_they_are_sent_and_a_compaction_ends_that() {
    let (cluster, revision) = large_store().await;
    let node = cluster.node(1);
    let mut kv = Client::new(node.address).kv;
    let deleted = kv.delete_range(delete_large()).await.unwrap().into_inner().header.unwrap().revision;
    let mut lists = [(); 2].map(|()| begin_list(node.address, revision));
    assert_eq!(node.metric("d_engine_responses_delayed_total").await, Some(0.0));

    kv.compact(etcd::CompactionRequest { revision: deleted, physical: false }).await.unwrap();
    let mut rest = Vec::new();
    // The connection may be reset.
    let _ = lists[0].read_to_end(&mut rest);
    assert!(rest.len() < KEYS * VALUE_BYTES && !rest.ends_with(b"\r\n0\r\n\r\n"), "it must not look complete");
}

#[tokio::test]
async fn a_past_range_exceeds_the_pool_only_if_memory_is_free() {
    let (mut cluster, revision) = large_store().await;
    let node = cluster.node_mut(1);
    let sort_target = etcd::range_request::SortTarget::Value.into();
    let sorted = |limit| etcd::RangeRequest { sort_target, limit, keys_only: true, ..list_large(revision) };
    let mut kv = Client::new(node.address).kv;
    kv.delete_range(delete_large()).await.unwrap();
    assert_eq!(kv.range(sorted(0)).await.unwrap().into_inner().kvs.len(), KEYS);

    node.stop().await;
    node.set_environment("D_ENGINE__STORE__MEMORY_LIMIT_BYTES", "200000000");
    node.start();
    node.ready().await;
    let mut kv = Client::new(node.address).kv;
    assert_eq!(kv.range(sorted(3)).await.unwrap().into_inner().kvs.len(), 3);
    let error = kv.range(sorted(0)).await.map(drop).unwrap_err();
    assert!(error.message().contains("set a smaller limit"), "{error}");
}

#[tokio::test]
async fn past_ranges_of_a_transaction_share_one_limit() {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::default() }).await;
    let mut kv = Client::new(cluster.node(1).address).kv.max_decoding_message_size(usize::MAX);
    let put = etcd::PutRequest { key: "a".into(), value: vec![1; VALUE_BYTES].into(), ..Default::default() };
    let revision = kv.put(put.clone()).await.unwrap().into_inner().header.unwrap().revision;
    kv.put(put).await.unwrap();
    let txn = |revision, ranges| {
        let request = Some(etcd::request_op::Request::RequestRange(list_large(revision)));
        etcd::TxnRequest { success: vec![etcd::RequestOp { request }; ranges], ..Default::default() }
    };
    for revision in [0, revision] {
        assert_eq!(kv.txn(txn(revision, 6)).await.unwrap().into_inner().responses.len(), 6);
        let error = kv.txn(txn(revision, 70)).await.map(drop).unwrap_err();
        assert!(error.message().contains("split it into smaller transactions"), "{error}");
    }
}
