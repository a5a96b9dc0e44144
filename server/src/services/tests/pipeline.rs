//! The pipeline as a client sees it, over a real port and with a generated stub.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request as OperationRequest;
use d_engine_proto::v1::pipeline_client::PipelineClient;
use d_engine_proto::v1::{self, Consistency};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;
use crate::limits::PIPELINE_OPERATIONS_MAX;

/// One stream of operations.
struct Exchange {
    operations: mpsc::Sender<v1::OperationBatch>,
    answers: Streaming<v1::AnswerBatch>,
    taken: Vec<v1::Answer>,
}

impl Exchange {
    async fn open(node: &Node) -> Self {
        Self::over(node.channel().await).await
    }

    async fn over(channel: Channel) -> Self {
        let (operations, received) = mpsc::channel(16);
        let mut client = PipelineClient::new(channel);
        let answers = within(client.exchange(ReceiverStream::new(received))).await.unwrap().into_inner();
        Self { operations, answers, taken: Vec::new() }
    }

    async fn send(&self, operations: Vec<v1::Operation>) {
        within(self.operations.send(v1::OperationBatch { operations })).await.unwrap();
    }

    /// The next answer.
    async fn next(&mut self) -> (u64, Reply) {
        while self.taken.is_empty() {
            let batch = within(self.answers.message()).await.unwrap().expect("an answer");
            self.taken = batch.answers;
            self.taken.reverse();
        }
        let answer = self.taken.pop().unwrap();
        (answer.id, answer.reply.expect("a reply"))
    }

    /// Sends one operation and waits for its answer.
    async fn round_trip(&mut self, request: OperationRequest) -> Reply {
        self.send(vec![operation(1, request)]).await;
        let (id, reply) = self.next().await;
        assert_eq!(id, 1);
        reply
    }
}

fn operation(id: u64, request: OperationRequest) -> v1::Operation {
    v1::Operation { id, request: Some(request), ..Default::default() }
}

fn cancel(id: u64) -> v1::Operation {
    operation(id, OperationRequest::Cancel(v1::CancelOperation {}))
}

fn get(key: impl Into<Bytes>, consistency: Consistency) -> v1::GetRequest {
    let read = v1::ReadOptions { consistency: consistency.into(), ..Default::default() };
    v1::GetRequest { key: key.into(), read: Some(read) }
}

/// A read that waits for a revision that never comes.
fn waiting() -> OperationRequest {
    let read = v1::ReadOptions { min_revision: 1_000_000, consistency: Consistency::Eventual.into(), revision: 0 };
    OperationRequest::Get(v1::GetRequest { key: "k".into(), read: Some(read) })
}

#[track_caller]
fn error_of(reply: &Reply) -> (ErrorCode, Outcome, &str) {
    let Reply::Error(error) = reply else { panic!("{reply:?}") };
    let detail = error.detail.as_ref().unwrap();
    (ErrorCode::from_number(detail.code).unwrap(), detail.outcome(), &error.message)
}

/// Sends a request to the equivalent unary method.
async fn unary(channel: &Channel, request: OperationRequest) -> Reply {
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    let mut sessions = SessionClient::new(channel.clone());
    let mut cluster = ClusterClient::new(channel.clone());
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let mut access = AccessClient::new(channel.clone());
    let mut history = v1::history_client::HistoryClient::new(channel.clone());
    // Without a catch-all arm, so that a new request has to be added here.
    let answer = match request {
        OperationRequest::Cancel(_) => panic!("there is nothing to cancel"),
        OperationRequest::Put(request) => kv.put(request).await.map(|answer| Reply::Put(answer.into_inner())),
        OperationRequest::Get(request) => kv.get(request).await.map(|answer| Reply::Get(answer.into_inner())),
        OperationRequest::GetMany(request) => {
            kv.get_many(request).await.map(|answer| Reply::GetMany(answer.into_inner()))
        }
        OperationRequest::Range(request) => kv.range(request).await.map(|answer| Reply::Range(answer.into_inner())),
        OperationRequest::Delete(request) => kv.delete(request).await.map(|answer| Reply::Delete(answer.into_inner())),
        OperationRequest::DeleteRange(request) => {
            kv.delete_range(request).await.map(|answer| Reply::DeleteRange(answer.into_inner()))
        }
        OperationRequest::CompareAndSwap(request) => {
            kv.compare_and_swap(request).await.map(|answer| Reply::CompareAndSwap(answer.into_inner()))
        }
        OperationRequest::Increment(request) => {
            kv.increment(request).await.map(|answer| Reply::Increment(answer.into_inner()))
        }
        OperationRequest::Txn(request) => kv.txn(request).await.map(|answer| Reply::Txn(answer.into_inner())),
        OperationRequest::LeaseGrant(request) => {
            leases.grant(request).await.map(|answer| Reply::LeaseGrant(answer.into_inner()))
        }
        OperationRequest::LeaseRevoke(request) => {
            leases.revoke(request).await.map(|answer| Reply::LeaseRevoke(answer.into_inner()))
        }
        OperationRequest::LeaseRenew(request) => {
            leases.renew(request).await.map(|answer| Reply::LeaseRenew(answer.into_inner()))
        }
        OperationRequest::LeaseTimeToLive(request) => {
            leases.time_to_live(request).await.map(|answer| Reply::LeaseTimeToLive(answer.into_inner()))
        }
        OperationRequest::LeaseList(request) => {
            leases.list(request).await.map(|answer| Reply::LeaseList(answer.into_inner()))
        }
        OperationRequest::SessionRegister(request) => {
            sessions.register(request).await.map(|answer| Reply::SessionRegister(answer.into_inner()))
        }
        OperationRequest::SessionRenew(request) => {
            sessions.renew(request).await.map(|answer| Reply::SessionRenew(answer.into_inner()))
        }
        OperationRequest::SessionClose(request) => {
            sessions.close(request).await.map(|answer| Reply::SessionClose(answer.into_inner()))
        }
        OperationRequest::Compact(request) => {
            maintenance.compact(request).await.map(|answer| Reply::Compact(answer.into_inner()))
        }
        OperationRequest::Members(request) => {
            cluster.members(request).await.map(|answer| Reply::Members(answer.into_inner()))
        }
        OperationRequest::ChangeMember(request) => {
            cluster.change_member(request).await.map(|answer| Reply::ChangeMember(answer.into_inner()))
        }
        OperationRequest::TransferLeadership(request) => {
            cluster.transfer_leadership(request).await.map(|answer| Reply::TransferLeadership(answer.into_inner()))
        }
        OperationRequest::Status(request) => {
            cluster.status(request).await.map(|answer| Reply::Status(answer.into_inner()))
        }
        OperationRequest::Login(request) => access.login(request).await.map(|answer| Reply::Login(answer.into_inner())),
        OperationRequest::ChangeAccess(request) => {
            access.change(request).await.map(|answer| Reply::ChangeAccess(answer.into_inner()))
        }
        OperationRequest::History(request) => history.read(request).await.map(|it| Reply::History(it.into_inner())),
        OperationRequest::ChangeHistory(request) => {
            history.change(request).await.map(|answer| Reply::ChangeHistory(answer.into_inner()))
        }
        OperationRequest::ShowHistory(request) => {
            history.show(request).await.map(|answer| Reply::ShowHistory(answer.into_inner()))
        }
        OperationRequest::ShowAccess(request) => {
            access.show(request).await.map(|answer| Reply::ShowAccess(answer.into_inner()))
        }
    };
    answer.unwrap_or_else(|status| {
        let error = details(&status);
        Reply::Error(v1::OperationError { detail: Some(error.detail), message: error.message })
    })
}

/// The reply without what differs between two nodes or two moments.
fn comparable(mut reply: Reply) -> Reply {
    let header = match &mut reply {
        Reply::Error(_) => return reply,
        Reply::Put(answer) => &mut answer.header,
        Reply::Get(answer) => &mut answer.header,
        Reply::GetMany(answer) => &mut answer.header,
        Reply::Range(answer) => &mut answer.header,
        Reply::Delete(answer) => &mut answer.header,
        Reply::DeleteRange(answer) => &mut answer.header,
        Reply::CompareAndSwap(answer) => &mut answer.header,
        Reply::Increment(answer) => {
            answer.remaining_ms = None;
            &mut answer.header
        }
        Reply::Txn(answer) => &mut answer.header,
        Reply::LeaseGrant(answer) => &mut answer.header,
        Reply::LeaseRevoke(answer) => &mut answer.header,
        Reply::LeaseRenew(answer) => &mut answer.header,
        Reply::LeaseTimeToLive(answer) => {
            assert!(answer.remaining_ms > 0);
            answer.remaining_ms = 0;
            &mut answer.header
        }
        Reply::LeaseList(answer) => {
            answer.leases.iter_mut().for_each(|lease| lease.remaining_ms = 0);
            &mut answer.header
        }
        Reply::SessionRegister(answer) => &mut answer.header,
        Reply::SessionRenew(answer) => &mut answer.header,
        Reply::SessionClose(answer) => &mut answer.header,
        Reply::Compact(answer) => &mut answer.header,
        Reply::Login(answer) => &mut answer.header,
        Reply::ChangeAccess(answer) => &mut answer.header,
        Reply::ShowAccess(answer) => &mut answer.header,
        Reply::History(answer) => &mut answer.header,
        Reply::ChangeHistory(answer) => &mut answer.header,
        Reply::ShowHistory(answer) => &mut answer.header,
        Reply::Members(answer) => {
            (answer.leader, answer.unix_time_ms) = Default::default();
            for member in &mut answer.members {
                (member.peer_address, member.client_address) = Default::default();
            }
            &mut answer.header
        }
        Reply::ChangeMember(answer) => &mut answer.header,
        Reply::TransferLeadership(answer) => {
            answer.leader = None;
            &mut answer.header
        }
        Reply::Status(answer) => {
            (answer.leader, answer.disk_bytes, answer.uptime_ms) = Default::default();
            (answer.last_log_index, answer.committed_index, answer.applied_index) = Default::default();
            assert!(answer.load.take().is_some());
            &mut answer.header
        }
    };
    let header = header.as_mut().expect("a header");
    assert_ne!(header.cluster_id, 0);
    header.cluster_id = 0;
    reply
}

/// Every kind of request, valid and invalid, in an order in which each has an effect.
#[expect(clippy::too_many_lines, reason = "a table of requests")]
fn requests() -> Vec<OperationRequest> {
    let range = Some(v1::KeyRange { start: "a".into(), end: "z".into() });
    let past = Some(v1::ReadOptions { revision: 1, ..Default::default() });
    let behind = Some(v1::ReadOptions { revision: 1_000, ..Default::default() });
    let lease = Some(v1::ReadOptions { consistency: Consistency::Lease.into(), ..Default::default() });
    let txn = |operation| v1::TxnOperation { operation: Some(operation) };
    let in_txn =
        |key: &'static str| txn(v1::txn_operation::Operation::Get(v1::GetRequest { key: key.into(), read: None }));
    let put_in_txn = txn(v1::txn_operation::Operation::Put(put("t", "1")));
    let session = |sequence| Some(v1::SessionCall { session: 1, sequence, acknowledged_through: 0 });
    vec![
        OperationRequest::Put(put("k", "1")),
        OperationRequest::Put(v1::PutRequest { return_previous: true, ..put("k", "2") }),
        OperationRequest::Put(put("", "")),
        OperationRequest::Put(v1::PutRequest { lease: 77, ..put("k", "") }),
        OperationRequest::Get(get("k", Consistency::Unspecified)),
        OperationRequest::Get(get("k", Consistency::Linearizable)),
        OperationRequest::Get(get("k", Consistency::Lease)),
        OperationRequest::Get(get("k", Consistency::Eventual)),
        OperationRequest::Get(get("none", Consistency::Eventual)),
        OperationRequest::Get(get("", Consistency::Eventual)),
        OperationRequest::Get(v1::GetRequest { key: "k".into(), read: past }),
        OperationRequest::Get(v1::GetRequest { key: "k".into(), read: behind }),
        OperationRequest::GetMany(v1::GetManyRequest { keys: vec!["k".into(), "none".into()], read: None }),
        OperationRequest::GetMany(v1::GetManyRequest { keys: vec!["k".into()], read: past }),
        OperationRequest::GetMany(v1::GetManyRequest { keys: vec!["".into()], read: None }),
        OperationRequest::Range(v1::RangeRequest { range: range.clone(), ..Default::default() }),
        OperationRequest::Range(v1::RangeRequest { range: range.clone(), read: past, ..Default::default() }),
        OperationRequest::Range(v1::RangeRequest::default()),
        OperationRequest::CompareAndSwap(v1::CompareAndSwapRequest {
            key: "k".into(),
            expected: Some("2".into()),
            value: "3".into(),
            ..Default::default()
        }),
        OperationRequest::CompareAndSwap(v1::CompareAndSwapRequest { key: "k".into(), ..Default::default() }),
        OperationRequest::Increment(v1::IncrementRequest { key: "n".into(), delta: -2, ..Default::default() }),
        OperationRequest::Increment(v1::IncrementRequest {
            key: "n".into(),
            delta: 9,
            max: Some(1),
            ..Default::default()
        }),
        OperationRequest::Delete(v1::DeleteRequest { key: "n".into(), ..Default::default() }),
        OperationRequest::Txn(v1::TxnRequest { then: vec![put_in_txn.clone(), in_txn("t")], ..Default::default() }),
        OperationRequest::Txn(v1::TxnRequest {
            then: vec![in_txn("t"), in_txn("k")],
            read: lease,
            ..Default::default()
        }),
        OperationRequest::Txn(v1::TxnRequest { then: vec![in_txn("k")], read: past, ..Default::default() }),
        OperationRequest::Txn(v1::TxnRequest { then: vec![put_in_txn], read: past, ..Default::default() }),
        OperationRequest::Delete(v1::DeleteRequest { key: "t".into(), return_previous: true, session: None }),
        OperationRequest::Delete(v1::DeleteRequest { key: "t".into(), ..Default::default() }),
        OperationRequest::DeleteRange(v1::DeleteRangeRequest { range, return_previous: true, session: None }),
        OperationRequest::DeleteRange(v1::DeleteRangeRequest::default()),
        OperationRequest::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 600_000, ..Default::default() }),
        OperationRequest::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 600_000, lease: 1, ..Default::default() }),
        OperationRequest::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 1, ..Default::default() }),
        OperationRequest::Put(v1::PutRequest { lease: 1, ..put("l", "") }),
        OperationRequest::Put(v1::PutRequest { ttl_ms: 600_000, ..put("m", "") }),
        OperationRequest::LeaseRenew(v1::LeaseRenewRequest { lease: 1 }),
        OperationRequest::LeaseRenew(v1::LeaseRenewRequest { lease: 77 }),
        OperationRequest::LeaseTimeToLive(v1::LeaseTimeToLiveRequest { lease: 1, keys: true, read: None }),
        OperationRequest::LeaseTimeToLive(v1::LeaseTimeToLiveRequest { lease: 77, ..Default::default() }),
        OperationRequest::LeaseList(v1::LeaseListRequest { read: lease, ..Default::default() }),
        OperationRequest::LeaseList(v1::LeaseListRequest { read: past, ..Default::default() }),
        OperationRequest::LeaseRevoke(v1::LeaseRevokeRequest { lease: 1, session: None }),
        OperationRequest::LeaseRevoke(v1::LeaseRevokeRequest { lease: 1, session: None }),
        OperationRequest::SessionRegister(v1::SessionRegisterRequest::default()),
        OperationRequest::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 1 }),
        OperationRequest::SessionRenew(v1::SessionRenewRequest { session: 1 }),
        OperationRequest::SessionRenew(v1::SessionRenewRequest { session: 77 }),
        OperationRequest::Put(v1::PutRequest { session: session(1), ..put("s", "1") }),
        OperationRequest::Put(v1::PutRequest { session: session(1), ..put("s", "1") }),
        OperationRequest::Put(v1::PutRequest { session: session(1), ..put("s", "other") }),
        OperationRequest::SessionClose(v1::SessionCloseRequest { session: 1 }),
        OperationRequest::Compact(v1::CompactRequest { target: Some(v1::compact_request::Target::Revision(3)) }),
        OperationRequest::Compact(v1::CompactRequest {
            target: Some(v1::compact_request::Target::OlderThanMs(600_000)),
        }),
        OperationRequest::Compact(v1::CompactRequest { target: Some(v1::compact_request::Target::Revision(1)) }),
        OperationRequest::Compact(v1::CompactRequest::default()),
        OperationRequest::Get(v1::GetRequest { key: "k".into(), read: past }),
        OperationRequest::Members(v1::MembersRequest {}),
        OperationRequest::Status(v1::StatusRequest::default()),
        OperationRequest::Login(v1::LoginRequest { user: "app".to_owned(), password: "secret".to_owned() }),
        OperationRequest::ChangeAccess(v1::ChangeAccessRequest {
            change: Some(v1::AccessChange { change: Some(v1::access_change::Change::AddRole("app".to_owned())) }),
        }),
        OperationRequest::ChangeAccess(v1::ChangeAccessRequest::default()),
        OperationRequest::ShowAccess(v1::ShowAccessRequest::default()),
        OperationRequest::History(v1::HistoryRequest { range: Some(v1::KeyRange::default()), ..Default::default() }),
        OperationRequest::History(v1::HistoryRequest::default()),
        OperationRequest::ChangeHistory(v1::ChangeHistoryRequest {
            change: Some(v1::change_history_request::Change::LimitBytes(1 << 20)),
        }),
        OperationRequest::ShowHistory(v1::ShowHistoryRequest {}),
        OperationRequest::ChangeMember(v1::ChangeMemberRequest::default()),
        OperationRequest::ChangeMember(v1::ChangeMemberRequest {
            change: Some(v1::change_member_request::Change::Remove(v1::RemoveMember { id: 1 })),
            force: true,
        }),
        OperationRequest::TransferLeadership(v1::TransferLeadershipRequest { to: 7 }),
        OperationRequest::TransferLeadership(v1::TransferLeadershipRequest { to: 1 }),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_answered_as_the_unary_method_answers_it() {
    let (one, other) = (Node::start().await, Node::start().await);
    let channel = one.channel().await;
    let mut exchange = Exchange::open(&other).await;
    let mut fields = BTreeSet::new();
    for request in requests() {
        let encoded = v1::Operation { request: Some(request.clone()), ..Default::default() }.encode_to_vec();
        fields.insert(i32::try_from(prost::encoding::decode_key(&mut encoded.as_slice()).unwrap().0).unwrap());
        let expected = comparable(unary(&channel, request.clone()).await);
        let found = comparable(exchange.round_trip(request.clone()).await);
        assert_eq!(found, expected, "{request:?}");
    }

    let files = prost_types::FileDescriptorSet::decode(d_engine_proto::FILE_DESCRIPTOR_SET).unwrap();
    let mut messages = files.file.iter().flat_map(|file| &file.message_type);
    let operation = messages.find(|message| message.name() == "Operation").unwrap();
    let requests = operation.field.iter().filter(|field| field.oneof_index.is_some() && field.name() != "cancel");
    assert_eq!(fields, requests.map(|field| field.number()).collect(), "every request there is");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_is_answered_and_says_what_became_of_the_operation() {
    let node = Node::start().await;
    let mut exchange = Exchange::open(&node).await;
    let short = v1::Operation { timeout_us: 50_000, ..operation(1, waiting()) };
    let long = v1::Operation { timeout_us: 60_000_000, ..operation(2, waiting()) };
    exchange.send(vec![long, short]).await;
    let (id, reply) = exchange.next().await;
    assert_eq!((id, error_of(&reply).0, error_of(&reply).1), (1, ErrorCode::Behind, Outcome::NotApplied));
    let gone = v1::Operation { timeout_us: 1, ..operation(3, OperationRequest::Put(put("k", "v"))) };
    exchange.send(vec![gone]).await;
    let (id, reply) = exchange.next().await;
    assert_eq!((id, error_of(&reply).0, error_of(&reply).1), (3, ErrorCode::DeadlineExceeded, Outcome::NotApplied));
    exchange.send(vec![cancel(2)]).await;
    let (id, reply) = exchange.next().await;
    assert_eq!((id, error_of(&reply).0, error_of(&reply).1), (2, ErrorCode::Cancelled, Outcome::NotApplied));
    // The ID of an answered operation can be reused, and cancelling an unknown ID has no effect.
    exchange.send(vec![cancel(2), operation(2, OperationRequest::Get(get("k", Consistency::Linearizable)))]).await;
    assert!(matches!(exchange.next().await, (2, Reply::Get(v1::GetResponse { kv: None, .. }))));
}

/// The status that ends a stream, and the answers before it.
async fn ended(exchange: &mut Exchange) -> (DetailedStatus, Vec<u64>) {
    let mut answered = Vec::new();
    loop {
        match within(exchange.answers.message()).await {
            Ok(Some(batch)) => answered.extend(batch.answers.iter().map(|answer| answer.id)),
            Ok(None) => panic!("the stream ended well"),
            Err(status) => return (details(&status), answered),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_ends_the_stream_and_names_the_remedy_after_what_was_answered() {
    let node = Node::start().await;
    let read = || OperationRequest::Get(get("k", Consistency::Eventual));
    for (violation, expected) in [
        (vec![operation(0, read())], "greater than 0"),
        (vec![operation(7, waiting()), operation(7, read())], "operation 7 is already in flight"),
        (
            vec![operation(7, waiting()), operation(7, OperationRequest::Put(put("k", "v")))],
            "operation 7 is already in flight",
        ),
    ] {
        let mut exchange = Exchange::open(&node).await;
        exchange.send([vec![operation(5, read())], violation].concat()).await;
        let (error, answered) = ended(&mut exchange).await;
        assert_eq!((error.code(), error.outcome()), (Some(ErrorCode::InvalidArgument), Outcome::Unknown));
        assert!(error.message.contains(expected), "{}", error.message);
        assert_eq!(answered, [5]);
    }
    let mut exchange = Exchange::open(&node).await;
    exchange.send(vec![operation(1, OperationRequest::Put(put("k", vec![0; CLIENT_MESSAGE_BYTES_MAX])))]).await;
    let (error, _) = ended(&mut exchange).await;
    assert_eq!((error.code(), error.outcome()), (Some(ErrorCode::ResourceExhausted), Outcome::Unknown));
    assert!(error.message.contains("pipeline_batch_bytes_max"), "{}", error.message);
    // An oversized operation that the server can still read is rejected without ending the stream.
    let mut exchange = Exchange::open(&node).await;
    let reply = exchange.round_trip(OperationRequest::Put(put("k", vec![0; REQUEST_BYTES_MAX + 1]))).await;
    assert_eq!((error_of(&reply).0, error_of(&reply).1), (ErrorCode::ResourceExhausted, Outcome::NotApplied));
    assert!(matches!(exchange.round_trip(read()).await, Reply::Get(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_operations_end_only_their_own_stream() {
    let node = Node::start().await;
    // Truncated, longer than the message, a wrong nested wire type, and an unknown field before an invalid operation.
    for bytes in
        [b"\x0a\x05\x08".as_slice(), b"\x0a\xff\xff\xff\xff\x0f\x00", b"\x0a\x02\x0d\x01", b"\x7a\x01x\x0a\x02\x10\x07"]
    {
        let mut client = tonic::client::Grpc::new(node.channel().await);
        client.ready().await.unwrap();
        let path = "/d_engine.v1.Pipeline/Exchange".parse().unwrap();
        let request = Request::new(tokio_stream::once(bytes.to_vec()));
        let mut answers = client.streaming(request, path, EncodedCodec).await.unwrap().into_inner();
        let rejected = details(&within(answers.message()).await.unwrap_err());
        assert_eq!((rejected.code(), rejected.outcome()), (Some(ErrorCode::InvalidArgument), Outcome::Unknown));
    }
    node.kv().await.put(put("k", "v")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_never_reads_is_not_read_from_and_others_are_served() {
    const READS: u64 = 500;
    let node = Node::start().await;
    node.kv().await.put(put("large", vec![0; 1 << 20])).await.unwrap();
    let mut exchange = Exchange::open(&node).await;
    let read = |id| operation(id, OperationRequest::Get(get("large", Consistency::Eventual)));
    exchange.send((1..=READS).map(read).collect()).await;
    let mut other = Exchange::open(&node).await;
    let answered = || {
        let text = node.metrics.encode(&ScrapeGauges::default()).unwrap();
        let line =
            text.lines().find_map(|line| line.strip_prefix("d_engine_requests_total{method=\"Kv/Get\",code=\"Ok\"} "));
        line.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    while answered() == 0 {
        assert!(matches!(other.round_trip(OperationRequest::Put(put("k", "v"))).await, Reply::Put(_)));
    }
    for _ in 0..200 {
        assert!(matches!(other.round_trip(OperationRequest::Put(put("k", "v"))).await, Reply::Put(_)));
    }
    assert!(answered() < 100, "{} answers of a mebibyte are buffered", answered());
    let mut ids: Vec<u64> = Vec::new();
    for _ in 0..READS {
        let (id, reply) = exchange.next().await;
        assert!(matches!(&reply, Reply::Get(get) if get.kv.as_ref().unwrap().value.len() == 1 << 20));
        ids.push(id);
    }
    ids.sort_unstable();
    assert_eq!(ids, (1..=READS).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn more_operations_than_may_be_in_flight_are_all_answered() {
    let node = Node::start().await;
    let mut exchange = Exchange::open(&node).await;
    let count = 2 * u64::try_from(PIPELINE_OPERATIONS_MAX).unwrap() + 1000;
    let (sent, mut left) = (1..=count, (1..=count).collect::<BTreeSet<_>>());
    let operations: Vec<_> = sent.map(|id| v1::Operation { timeout_us: 100_000, ..operation(id, waiting()) }).collect();
    let sender = exchange.operations.clone();
    tokio::spawn(async move {
        for operations in operations.chunks(5000) {
            sender.send(v1::OperationBatch { operations: operations.to_vec() }).await.unwrap();
        }
    });
    while !left.is_empty() {
        let (id, reply) = exchange.next().await;
        assert_eq!(error_of(&reply).0, ErrorCode::Behind);
        assert!(left.remove(&id), "{id} was answered twice");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_drains_answers_what_it_has_and_ends_with_its_client() {
    let node = Node::start().await;
    let mut exchange = Exchange::open(&node).await;
    exchange.round_trip(OperationRequest::Put(put("k", "v"))).await;
    exchange.send(vec![operation(1, waiting())]).await;
    // The waiting operation has arrived once the next operation is answered.
    exchange.send(vec![operation(2, OperationRequest::Get(get("k", Consistency::Eventual)))]).await;
    assert!(matches!(exchange.next().await, (2, Reply::Get(_))));
    node.engine.consensus().stop().await;
    node.stop.send(()).unwrap();
    let notice = within(exchange.answers.message()).await.unwrap().unwrap();
    assert_eq!((notice.draining, notice.answers), (true, Vec::new()));
    // Operations that arrive now are rejected because there is no leader, not because the server is stopping.
    exchange
        .send(vec![
            operation(3, OperationRequest::Put(put("k", "w"))),
            operation(4, OperationRequest::Get(get("k", Consistency::Eventual))),
        ])
        .await;
    let mut late = BTreeMap::from([exchange.next().await, exchange.next().await]);
    assert_eq!(error_of(&late[&3]).1, Outcome::NotApplied);
    assert!(matches!(late.remove(&4), Some(Reply::Get(_))));
    exchange.send(vec![cancel(1)]).await;
    let Exchange { operations, mut answers, .. } = exchange;
    drop(operations);
    let last = within(answers.message()).await.unwrap().unwrap();
    assert_eq!((last.draining, last.answers.len(), last.answers[0].id), (false, 1, 1));
    assert_eq!(within(answers.message()).await.unwrap(), None, "the stream ends well");
    within(node.serving).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_gets_exactly_one_true_answer() {
    const OPERATIONS: u64 = 5_000;
    let mut random = fastrand::Rng::with_seed(crate::seed::seed());
    let node = Node::start().await;
    node.kv().await.put(put("large", vec![0; 300_000])).await.unwrap();
    let mut exchange = Exchange::open(&node).await;
    let mut left: BTreeSet<u64> = (1..=OPERATIONS).collect();
    let mut batches = Vec::new();
    let mut id = 0;
    while id < OPERATIONS {
        let mut operations = Vec::new();
        for _ in 0..random.u64(1..300).min(OPERATIONS - id) {
            id += 1;
            let consistency = [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual][random.usize(..3)];
            let key: Bytes = format!("w{id}").into();
            let value = vec![b'v'; random.usize(..2000)].into();
            let request = match random.u32(..100) {
                0..45 => OperationRequest::Put(v1::PutRequest { key, value, ..Default::default() }),
                45..50 => {
                    OperationRequest::CompareAndSwap(v1::CompareAndSwapRequest { key, value, ..Default::default() })
                }
                50..53 => OperationRequest::Get(get("large", consistency)),
                53..55 => waiting(),
                55..57 => OperationRequest::Get(v1::GetRequest {
                    key: "large".into(),
                    read: Some(v1::ReadOptions { revision: 1, ..Default::default() }),
                }),
                _ => OperationRequest::Get(get(format!("w{}", random.u64(1..=id)), consistency)),
            };
            let timeout_us = match random.u32(..4) {
                0 => random.u64(1..20_000),
                _ => 2_000_000,
            };
            operations.push(v1::Operation { timeout_us, ..operation(id, request) });
            if random.u32(..10) == 0 {
                operations.push(cancel(random.u64(id.saturating_sub(200).max(1)..=id)));
            }
        }
        batches.push(operations);
    }
    let written: BTreeSet<u64> = batches
        .iter()
        .flatten()
        .filter(|operation| {
            matches!(operation.request, Some(OperationRequest::Put(_) | OperationRequest::CompareAndSwap(_)))
        })
        .map(|operation| operation.id)
        .collect();
    let sender = exchange.operations.clone();
    let sending = tokio::spawn(async move {
        for operations in batches {
            sender.send(v1::OperationBatch { operations }).await.unwrap();
        }
    });
    let mut outcomes = BTreeMap::new();
    while !left.is_empty() {
        if random.u32(..500) == 0 {
            // Simulates a slow reader.
            node.kv().await.put(put("k", "v")).await.unwrap();
        }
        let (id, reply) = exchange.next().await;
        assert!(left.remove(&id), "{id} was answered twice");
        let outcome = match &reply {
            Reply::Put(_) => Outcome::Applied,
            Reply::CompareAndSwap(swap) if swap.succeeded => Outcome::Applied,
            Reply::Error(_) => error_of(&reply).1,
            _ => Outcome::NotApplied,
        };
        outcomes.insert(id, outcome);
    }
    sending.await.unwrap();
    let count = |wanted| outcomes.values().filter(|outcome| **outcome == wanted).count();
    println!("{} applied, {} unknown", count(Outcome::Applied), count(Outcome::Unknown));
    let mut kv = node.kv().await;
    for (id, outcome) in outcomes.into_iter().filter(|(id, _)| written.contains(id)) {
        let found = kv.get(get(format!("w{id}"), Consistency::Lease)).await.unwrap().into_inner().kv.is_some();
        match outcome {
            Outcome::Applied => assert!(found, "{id} was applied"),
            Outcome::NotApplied => assert!(!found, "{id} was not applied"),
            _ => {}
        }
    }
    // Nothing has leaked: the stream still works.
    assert!(matches!(exchange.round_trip(OperationRequest::Put(put("k", "v"))).await, Reply::Put(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_operation_fails_alone() {
    let node = Node::start().await;
    let mut exchange = Exchange::open(&node).await;
    exchange.send(vec![v1::Operation { id: 7, ..Default::default() }]).await;
    let (id, reply) = exchange.next().await;
    assert_eq!((id, error_of(&reply).0, error_of(&reply).1), (7, ErrorCode::Unsupported, Outcome::NotApplied));
    assert!(matches!(exchange.round_trip(OperationRequest::Put(put("k", "v"))).await, Reply::Put(_)));
}
