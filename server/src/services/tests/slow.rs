//! Tests the slow-request log.

use d_engine_proto::v1::operation::Request as OperationRequest;
use d_engine_proto::v1::pipeline_client::PipelineClient;

use super::*;
use crate::limits::SLOW_CALL;
use crate::log_reader::read_log;

#[tokio::test]
async fn the_log_tells_who_sends_slow_calls_by_themselves_or_in_a_pipeline() {
    let (logged, _reading) = read_log();
    let node = Node::start().await;
    let is_logged =
        |method: &str| logged.borrow().lines().any(|line| line.contains(method) && line.contains("from: 127.0.0.1:"));
    // The nodes of other tests in this process share the rate limit of these lines.
    let called = tokio::time::timeout(TEST_TIMEOUT, async {
        while !(is_logged("\"Kv/Range\"") && is_logged("\"Kv/GetMany\"")) {
            make_slow_calls(&node).await;
        }
    });
    assert!(called.await.is_ok(), "{}", *logged.borrow());
}

async fn make_slow_calls(node: &Node) {
    let (mut kv, mut pipelines) = (node.kv().await, PipelineClient::new(node.channel().await));
    let next = kv.put(put("key", "v")).await.unwrap().into_inner().header.unwrap().revision + 1;

    // The range and the get wait for a write, and the write waits for a request that times out.
    let read = |min_revision| Some(v1::ReadOptions { min_revision, ..Default::default() });
    let mut writer = kv.clone();
    let write = async {
        let mut timing_out = Request::new(v1::GetRequest { key: "key".into(), read: read(1_000_000) });
        timing_out.set_timeout(10 * SLOW_CALL);
        writer.get(timing_out).await.unwrap_err();
        writer.put(put("other", "v")).await.unwrap();
    };
    let range = Some(v1::KeyRange { start: "k".into(), end: "l".into() });
    let range = kv.range(v1::RangeRequest { range, read: read(next), ..Default::default() });
    let get = OperationRequest::GetMany(v1::GetManyRequest { keys: vec!["key".into()], read: read(next) });
    let operations = vec![v1::Operation { id: 1, request: Some(get), ..Default::default() }];
    let exchange = async {
        let batch = v1::OperationBatch { operations };
        let mut answers = pipelines.exchange(tokio_stream::once(batch)).await.unwrap().into_inner();
        answers.message().await.unwrap().unwrap()
    };
    let (found, answered, ()) = within(async { tokio::join!(range, exchange, write) }).await;
    assert_eq!((found.unwrap().into_inner().kvs.len(), answered.answers.len()), (1, 1));
}
