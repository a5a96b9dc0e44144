//! What a request may make a node decode, in both APIs: little without credentials, and a bounded number of list
//! entries with them.

use std::path::PathBuf;

use bytes::Bytes;
use d_engine_proto::fields::put_bytes;
use d_engine_proto::v1::{self, Outcome, answer::Reply, operation::Request as NativeRequest};
use d_engine_proto::{DetailedStatus, ETCD_DESCRIPTOR_SET, EncodedCodec, ErrorCode, FILE_DESCRIPTOR_SET, etcd};
use d_engine_tests::cluster::{Cluster, Shape};
use prost::Message;
use prost_reflect::DescriptorPool;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::codec::CompressionEncoding;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Status};

use super::access::enable_authentication;
use super::audit::line_with;
use super::gateway::post;
use super::{Client, Token};

// Released limits, on which clients rely.
const LIST_ENTRIES_MAX: usize = 8192;
const UNAUTHENTICATED_BYTES_MAX: usize = 16 * 1024;

const NO_USER: &str = "etcdserver: user name is empty";
const TOO_MANY: &str = "etcdserver: too many operations in txn request";

/// Sends one message, and returns the first `count` responses.
async fn send(client: &Client, path: &str, message: Vec<u8>, gzip: bool, count: usize) -> Result<Vec<Bytes>, Status> {
    let grpc = tonic::client::Grpc::new(InterceptedService::new(client.channel.clone(), Token(client.token.clone())));
    let mut grpc = if gzip { grpc.send_compressed(CompressionEncoding::Gzip) } else { grpc };
    grpc.ready().await.unwrap();
    let responses = grpc.server_streaming(Request::new(message), path.parse().unwrap(), EncodedCodec).await?;
    let (mut responses, mut received) = (responses.into_inner(), Vec::new());
    while received.len() < count
        && let Some(response) = responses.message().await?
    {
        received.push(response);
    }
    Ok(received)
}

/// Sends operations in one message of a pipeline, and returns the error code of each.
async fn exchange(client: &Client, requests: Vec<NativeRequest>) -> Vec<Option<ErrorCode>> {
    let operation = |(id, request)| v1::Operation { id, request: Some(request), ..Default::default() };
    let batch = v1::OperationBatch { operations: (1..).zip(requests).map(operation).collect() };
    let batches = send(client, "/d_engine.v1.Pipeline/Exchange", batch.encode_to_vec(), false, usize::MAX).await;
    let answers = batches.unwrap().into_iter().flat_map(|batch| v1::AnswerBatch::decode(batch).unwrap().answers);
    let mut answers: Vec<_> = answers.collect();
    answers.sort_by_key(|answer| answer.id);
    let code = |answer: v1::Answer| match answer.reply {
        Some(Reply::Error(error)) => ErrorCode::from_number(error.detail.unwrap().code),
        _ => None,
    };
    answers.into_iter().map(code).collect()
}

/// Two entries in six bytes, repeated: the most memory for the fewest bytes.
fn nested_txns(count: usize) -> v1::TxnRequest {
    let inner = v1::TxnRequest { then: vec![v1::TxnOperation::default()], ..Default::default() };
    let operation = v1::TxnOperation { operation: Some(v1::txn_operation::Operation::Txn(inner)) };
    v1::TxnRequest { then: vec![operation; count], ..Default::default() }
}

fn peak_bytes(cluster: &mut Cluster) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.node_mut(1).process().id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

async fn node_with_audit_log() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let audit = cluster.directory().join("audit");
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &audit);
    cluster.start_all().await;
    (cluster, audit)
}

#[tokio::test]
async fn the_gateway_denies_a_large_request_before_all_of_it_has_arrived() {
    let (cluster, audit) = node_with_audit_log().await;
    let address = cluster.node(1).address;
    enable_authentication(&Client::new(address)).await;
    let half = " ".repeat(500_000);
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 1000000\r\n\r\n";
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(format!("{head}{half}").as_bytes()).await.unwrap();
    assert_eq!(line_with(&audit, "etcdserverpb.KV/Put").await["outcome"], "refused");

    connection.write_all(half.as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(NO_USER), "{response}");
}

#[tokio::test]
async fn no_method_decodes_a_large_message_without_credentials() {
    let (cluster, audit) = node_with_audit_log().await;
    let (address, anonymous) = (cluster.node(1).address, Client::new(cluster.node(1).address));
    let root = enable_authentication(&anonymous).await;

    // A field that no message has, so every method would accept it.
    let mut large = Vec::new();
    put_bytes(&mut large, 1000, &[0; UNAUTHENTICATED_BYTES_MAX]);
    let mut paths = vec![
        "/grpc.health.v1.Health/Check".to_owned(),
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned(),
    ];
    for descriptors in [FILE_DESCRIPTOR_SET, ETCD_DESCRIPTOR_SET] {
        for service in DescriptorPool::decode(descriptors).unwrap().services().filter(|it| it.name() != "Peer") {
            paths.extend(service.methods().map(|method| format!("/{}/{}", service.full_name(), method.name())));
        }
    }
    for (path, gzip) in paths.iter().flat_map(|path| [(path, false), (path, true)]) {
        match send(&anonymous, path, large.clone(), gzip, 1).await {
            // A pipeline decides for each operation, and this message has none.
            Ok(responses) if responses.is_empty() && path.ends_with("Exchange") && !gzip => {}
            // These streams end at a request that they cannot read.
            Ok(responses)
                if responses.is_empty()
                    && ["KeepAlive", "Control/", "reflection"].iter().any(|it| path.contains(it)) => {}
            Err(denied) if denied.code() == Code::Unauthenticated || denied.message() == NO_USER => {}
            other => panic!("{path}, gzip {gzip}: {other:?}"),
        }
    }
    assert_eq!(line_with(&audit, "etcdserverpb.KV/Put").await["outcome"], "refused");

    // These have few bytes. They are invalid too, which only decoding would show.
    let denied = send(&anonymous, "/d_engine.v1.Kv/Txn", nested_txns(100).encode_to_vec(), false, 1).await;
    assert_eq!(denied.unwrap_err().code(), Code::Unauthenticated);
    let (_, denied) = post(address, "/v3/kv/txn", "", &json!({ "compare": vec![json!({}); 100] })).await;
    assert_eq!(denied["message"], NO_USER);
    let login = v1::LoginRequest { user: "root".to_owned(), password: "a password".to_owned() };
    let codes =
        exchange(&anonymous, vec![NativeRequest::Txn(nested_txns(100)), NativeRequest::Login(login.clone())]).await;
    assert_eq!(codes, [Some(ErrorCode::Unauthenticated), None]);

    send(&anonymous, "/d_engine.v1.Access/Login", login.encode_to_vec(), true, 1).await.unwrap();
    let put = etcd::PutRequest { key: "key".into(), value: vec![0; 1 << 20].into(), ..Default::default() };
    for gzip in [false, true] {
        send(&root, "/etcdserverpb.KV/Put", put.encode_to_vec(), gzip, 1).await.unwrap();
    }
    let put = json!({ "key": "a2V5", "value": "AAAA".repeat(UNAUTHENTICATED_BYTES_MAX) });
    assert_eq!(post(address, "/v3/kv/put", &format!("Authorization: {}\r\n", root.own_token()), &put).await.0, 200);
}

#[tokio::test]
async fn a_request_with_too_many_entries_is_rejected_without_the_memory_to_decode_it() {
    const REPEATS: usize = 250_000;
    let mut cluster = Cluster::start(1).await;
    let (address, client) = (cluster.node(1).address, Client::new(cluster.node(1).address));
    let before = peak_bytes(&mut cluster);

    for gzip in [false, true] {
        let txn = nested_txns(1).encode_to_vec().repeat(REPEATS);
        let rejected = send(&client, "/d_engine.v1.Kv/Txn", txn, gzip, 1).await.unwrap_err();
        let rejected = DetailedStatus::from_status(&rejected).unwrap();
        assert_eq!((rejected.code(), rejected.outcome()), (Some(ErrorCode::InvalidArgument), Outcome::NotApplied));

        let inner = etcd::TxnRequest { success: vec![etcd::RequestOp::default()], ..Default::default() };
        let success = vec![etcd::RequestOp { request: Some(etcd::request_op::Request::RequestTxn(inner)) }];
        let txn = etcd::TxnRequest { success, ..Default::default() }.encode_to_vec().repeat(REPEATS);
        let rejected = send(&client, "/etcdserverpb.KV/Txn", txn, gzip, 1).await.unwrap_err();
        assert_eq!((rejected.code(), rejected.message()), (Code::InvalidArgument, TOO_MANY));
    }
    let (code, rejected) = post(address, "/v3/kv/txn", "", &json!({ "compare": vec![json!({}); 3 * REPEATS] })).await;
    assert_eq!((code, &rejected["message"]), (400, &json!(TOO_MANY)));

    let get = NativeRequest::Get(v1::GetRequest { key: "key".into(), read: None });
    let codes = exchange(&client, vec![get.clone(), NativeRequest::Txn(nested_txns(REPEATS)), get]).await;
    assert_eq!(codes, [None, Some(ErrorCode::InvalidArgument), None], "the operation fails alone");

    let hello = v1::HelloRequest { initial_cluster: vec![v1::InitialMember::default()], ..Default::default() };
    let hello = hello.encode_to_vec().repeat(32 * REPEATS);
    assert_eq!(
        send(&client, "/d_engine.v1.Peer/Hello", hello, false, 1).await.unwrap_err().code(),
        Code::InvalidArgument
    );

    let grown = peak_bytes(&mut cluster) - before;
    assert!(grown < 64 << 20, "{} MiB", grown >> 20);
}

#[tokio::test]
async fn a_transaction_is_decoded_up_to_the_configured_limit_and_to_the_depth_limit() {
    let extra = format!("[etcd]\ntxn_operations_max = {LIST_ENTRIES_MAX}\n[network]\ncall_timeout_ms = 60000\n");
    let cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let Client { mut kv, .. } = Client::new(cluster.node(1).address);
    let operation = |request| etcd::RequestOp { request: Some(request) };

    let range = etcd::request_op::Request::RequestRange(etcd::RangeRequest { key: "key".into(), ..Default::default() });
    let branch = vec![operation(range); LIST_ENTRIES_MAX];
    let compare = vec![etcd::Compare { key: "key".into(), ..Default::default() }; LIST_ENTRIES_MAX];
    kv.txn(etcd::TxnRequest { compare, success: branch.clone(), failure: branch }).await.unwrap();

    let nested = |depth| {
        (1..depth).fold(etcd::TxnRequest::default(), |inner, _| {
            let success = vec![operation(etcd::request_op::Request::RequestTxn(inner))];
            etcd::TxnRequest { success, ..Default::default() }
        })
    };
    kv.txn(nested(d_engine_proto::limits::TXN_DEPTH_MAX)).await.unwrap();
    let rejected = kv.txn(nested(d_engine_proto::limits::TXN_DEPTH_MAX + 1)).await.unwrap_err();
    assert!(rejected.code() == Code::InvalidArgument && rejected.message().contains("txn_depth_max"), "{rejected}");
}
