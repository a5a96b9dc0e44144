//! Pipelines of a cluster, without a wire in between.

use std::future::poll_fn;
use std::task::Poll;

use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request;
use prost::Message as _;

use super::*;
use crate::engine::{GRPC_ENVELOPE_BYTES, Pipeline};
use crate::limits::PIPELINE_BATCH_BYTES_MAX;

/// Begins operations that arrive together, with ids from 1 on, and waits for their answers.
pub(super) async fn ask(pipeline: &mut Pipeline, requests: Vec<Request>) -> Vec<Reply> {
    exchange(pipeline, requests, false).await
}

/// `forward`: the caller cannot reach the leader.
async fn exchange(pipeline: &mut Pipeline, requests: Vec<Request>, forward: bool) -> Vec<Reply> {
    pipeline.record_message_arrival();
    let count = requests.len();
    for (id, request) in (1..).zip(requests) {
        let operation = v1::Operation { id, request: Some(request), forward, ..Default::default() };
        pipeline.begin(operation, 1, TEST_TIMEOUT).unwrap();
    }
    let mut answers = Vec::new();
    while answers.len() < count {
        let more = poll_fn(|context| {
            pipeline.poll(context);
            match pipeline.take_response_batch() {
                Some(message) => {
                    Poll::Ready(v1::AnswerBatch::decode(&message.bytes[GRPC_ENVELOPE_BYTES..]).unwrap().answers)
                }
                None => Poll::Pending,
            }
        });
        answers.extend(within(more).await);
    }
    answers.sort_by_key(|answer| answer.id);
    answers.into_iter().map(|answer| answer.reply.unwrap()).collect()
}

pub(super) fn get(key: &'static str, consistency: Consistency) -> Request {
    let read = v1::ReadOptions { consistency: consistency.into(), ..Default::default() };
    Request::Get(v1::GetRequest { key: key.into(), read: Some(read) })
}

#[track_caller]
fn value(reply: &Reply) -> Option<&v1::KeyValue> {
    let Reply::Get(get) = reply else { panic!("{reply:?}") };
    get.kv.as_ref()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_answers_the_reads_it_may_and_names_the_leader_for_the_rest() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    leader.put("k").await;
    let mut pipeline = Pipeline::new(followers[0].engine.clone());
    let requests = vec![
        Request::Put(put("k")),
        get("k", Consistency::Linearizable),
        get("k", Consistency::Lease),
        Request::LeaseRenew(v1::LeaseRenewRequest { lease: 1 }),
        get("k", Consistency::Eventual),
    ];
    let replies = ask(&mut pipeline, requests).await;
    assert!(value(&replies[1]).is_some(), "what was acknowledged is read everywhere");
    assert!(matches!(replies[4], Reply::Get(_)));
    for rejected in [&replies[0], &replies[2], &replies[3]] {
        let Reply::Error(error) = rejected else { panic!("{rejected:?}") };
        let detail = error.detail.as_ref().unwrap();
        assert_eq!(ErrorCode::from_number(detail.code), Some(ErrorCode::NotLeader));
        assert_eq!(detail.leader.as_ref().unwrap().node_id, leader.engine.consensus().node_id().get());
    }
    assert!(pipeline.is_idle());
}

/// As for a client behind a tunnel, which leads to a different member each time.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_has_the_leader_do_what_the_caller_asks_to_be_forwarded() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let mut pipelines: Vec<_> = followers.iter().map(|node| Pipeline::new(node.engine.clone())).collect();
    let register = vec![Request::SessionRegister(v1::SessionRegisterRequest::default())];
    let [Reply::SessionRegister(registered)] = &exchange(&mut pipelines[0], register, true).await[..] else {
        panic!("no session")
    };
    let session = Some(v1::SessionCall { session: registered.session, sequence: 1, acknowledged_through: 0 });
    for (pipeline, follower) in pipelines.iter_mut().zip(&followers) {
        let same = vec![Request::Put(v1::PutRequest { session, ..put("k") }), get("k", Consistency::Lease)];
        let replies = exchange(pipeline, same, true).await;
        let Reply::Put(answer) = &replies[0] else { panic!("{replies:?}") };
        let header = answer.header.unwrap();
        assert_eq!((header.revision, header.node_id), (1, follower.engine.consensus().node_id().get()));
        assert!(matches!(replies[1], Reply::Get(_)), "{replies:?}");
    }
    assert_eq!(leader.engine.revision(), Revision(1), "the second put is a repetition");

    let pipeline = &mut pipelines[0];
    let grant = v1::LeaseGrantRequest { lease: 7, ttl_ms: LONG_MS, session: None };
    assert!(matches!(exchange(pipeline, vec![Request::LeaseGrant(grant)], true).await[..], [Reply::LeaseGrant(_)]));
    let requests = vec![
        Request::LeaseRenew(v1::LeaseRenewRequest { lease: 7 }),
        Request::LeaseRenew(v1::LeaseRenewRequest { lease: 8 }),
        Request::Compact(v1::CompactRequest { target: Some(Target::OlderThanMs(LONG_MS)) }),
        get("k", Consistency::Linearizable),
    ];
    let replies = exchange(pipeline, requests, true).await;
    assert!(matches!(&replies[0], Reply::LeaseRenew(renewed) if renewed.ttl_ms == LONG_MS), "{replies:?}");
    let Reply::Error(error) = &replies[1] else { panic!("{replies:?}") };
    assert_eq!(error.detail.as_ref().unwrap().code, ErrorCode::LeaseNotFound.number());
    let Reply::Compact(compacted) = &replies[2] else { panic!("{replies:?}") };
    assert_eq!(compacted.header.unwrap().node_id, followers[0].engine.consensus().node_id().get());
    assert!(value(&replies[3]).is_some());
    assert!(pipeline.is_idle());
}

/// Waiting here for a leader would only add to the client's own retries.
#[tokio::test(flavor = "multi_thread")]
async fn what_no_leader_takes_is_refused_as_by_any_node_that_does_not_lead() {
    let silent = listen().await;
    let cluster = Cluster::start_beside(Some(&silent), 1, &config(), None).await;
    let engine = &cluster.0[0].engine;
    let remote_client = Some(crate::engine::auth::caller::Caller::new(None, None, None, engine.jwt_verifier()));
    let mut pipeline = Pipeline::new(engine.on_behalf_of(remote_client));
    let replies = exchange(&mut pipeline, vec![Request::Put(put("k"))], true).await;
    let Reply::Error(error) = &replies[0] else { panic!("{replies:?}") };
    let detail = error.detail.as_ref().unwrap();
    assert_eq!((detail.code, detail.outcome()), (ErrorCode::NotLeader.number(), Outcome::NotApplied), "{error:?}");
}

/// Only the revision itself wakes the pipeline, which has not seen the one before yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_is_answered_when_the_revision_it_waits_for_is_applied() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let mut pipeline = Pipeline::new(leader.engine.clone());
    leader.put("a").await;
    let read = Some(v1::ReadOptions { consistency: Consistency::Eventual.into(), min_revision: 2, revision: 0 });
    let request = Some(Request::Get(v1::GetRequest { key: "b".into(), read }));
    pipeline.record_message_arrival();
    pipeline.begin(v1::Operation { id: 1, request, ..Default::default() }, 1, TEST_TIMEOUT).unwrap();
    let (waits, polled) = oneshot::channel();
    let mut waits = Some(waits);
    let answered = tokio::spawn(poll_fn(move |context| {
        pipeline.poll(context);
        if let Some(waits) = waits.take() {
            waits.send(()).unwrap();
        }
        pipeline.take_response_batch().map_or(Poll::Pending, |message| Poll::Ready(message.bytes))
    }));
    polled.await.unwrap();
    leader.put("b").await;
    let bytes = within(answered).await.unwrap();
    let answers = v1::AnswerBatch::decode(&bytes[GRPC_ENVELOPE_BYTES..]).unwrap().answers;
    assert!(value(answers[0].reply.as_ref().unwrap()).is_some());
}

/// Otherwise each revision would wake a connection that waits for none.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_came_to_its_deadline_waits_for_no_revision_any_more() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let mut pipeline = Pipeline::new(leader.engine.clone());
    let read = Some(v1::ReadOptions { consistency: Consistency::Eventual.into(), min_revision: 9, revision: 0 });
    pipeline.record_message_arrival();
    for (id, timeout) in [(1, Duration::from_millis(1)), (2, TEST_TIMEOUT)] {
        let request = Some(Request::Get(v1::GetRequest { key: "a".into(), read }));
        pipeline.begin(v1::Operation { id, request, ..Default::default() }, 1, timeout).unwrap();
    }
    let first = poll_fn(|context| {
        pipeline.poll(context);
        pipeline.take_response_batch().map_or(Poll::Pending, |message| Poll::Ready(message.bytes))
    });
    let answers = v1::AnswerBatch::decode(&within(first).await[GRPC_ENVELOPE_BYTES..]).unwrap().answers;
    assert_eq!(answers.iter().map(|answer| answer.id).collect::<Vec<_>>(), [1]);
    assert_eq!(pipeline.reads_awaiting_revision(), 1);
}

/// Neither as unary requests nor in a pipeline.
#[tokio::test(flavor = "multi_thread")]
async fn linearizable_and_lease_reads_never_return_expired_keys() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let last_deadline = leader.put_keys_expiring_together().await;
    let watch_it_end = |node: &'static str, reader: &Node, consistency: Consistency| {
        let (leader, reader) = (leader.engine.clone(), reader.engine.clone());
        let mut pipeline = Pipeline::new(reader.clone());
        let read = Some(v1::ReadOptions { consistency: consistency.into(), ..Default::default() });
        let range = Some(v1::KeyRange::default());
        let request = v1::RangeRequest { range, read, count_only: true, ..Default::default() };
        async move {
            for pipelined in [false, true].into_iter().cycle() {
                let before = leader.consensus().store_time().unwrap();
                let count = if pipelined {
                    match &ask(&mut pipeline, vec![Request::Range(request.clone())]).await[0] {
                        Reply::Range(range) => range.count,
                        _ => continue,
                    }
                } else {
                    reader.range(request.clone(), soon()).await.unwrap().count
                };
                assert!(count == Some(0) || before < last_deadline, "{node} shows {count:?} keys that were due");
                if count == Some(0) && pipelined {
                    return;
                }
            }
        }
    };
    let all = async {
        tokio::join!(
            watch_it_end("the leader", leader, Consistency::Linearizable),
            watch_it_end("the leader's lease", leader, Consistency::Lease),
            watch_it_end("a follower", followers[0], Consistency::Linearizable),
        )
    };
    within(all).await;
    // Memory holds none of them either, so no write finds a key that is due.
    assert_eq!(leader.count(Consistency::Eventual).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_never_pile_up_beyond_a_message() {
    const VALUE_BYTES: usize = 300_000;
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    leader.engine.put(v1::PutRequest { value: vec![0; VALUE_BYTES].into(), ..put("k") }, soon()).await.unwrap();
    let mut pipeline = Pipeline::new(leader.engine.clone());
    let at_most = PIPELINE_BATCH_BYTES_MAX / VALUE_BYTES + 1;
    pipeline.record_message_arrival();
    let begin = |pipeline: &mut Pipeline, id, consistency| {
        let request = Some(get("k", consistency));
        pipeline.begin(v1::Operation { id, request, ..Default::default() }, 1, TEST_TIMEOUT).unwrap();
    };
    let mut begun = 0;
    while pipeline.has_room() {
        begun += 1;
        begin(&mut pipeline, begun, Consistency::Eventual);
        assert!(begun <= at_most as u64, "{begun} answers wait to be sent");
    }
    // Reads whose answers do not fit into the output buffer wait in the table, and the others wait for the read
    // barrier.
    for id in 100..200 {
        begin(&mut pipeline, id, [Consistency::Eventual, Consistency::Linearizable][usize::from(id % 2 == 0)]);
    }
    let mut answered = 0;
    while answered < begun + 100 {
        let taken = poll_fn(|context| {
            pipeline.poll(context);
            let Some(message) = pipeline.take_response_batch() else { return Poll::Pending };
            let answers = message.counts.iter().map(|answered| answered.count).sum::<u64>();
            assert!(answers <= at_most as u64 && message.bytes.len() - GRPC_ENVELOPE_BYTES <= PIPELINE_BATCH_BYTES_MAX);
            Poll::Ready(answers)
        });
        answered += within(taken).await;
    }
    assert!(pipeline.is_idle());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_that_is_dropped_leaves_nothing_pending() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let mut pipeline = Pipeline::new(leader.engine.clone());
    pipeline.record_message_arrival();
    for id in 1..=1000 {
        let request = if id % 2 == 0 { Request::Put(put("k")) } else { get("k", Consistency::Linearizable) };
        pipeline.begin(v1::Operation { id, request: Some(request), ..Default::default() }, 1, TEST_TIMEOUT).unwrap();
    }
    poll_fn(|context| {
        pipeline.poll(context);
        Poll::Ready(())
    })
    .await;
    drop(pipeline);
    leader.put("other").await;
    until("nothing is left of them", || leader.engine.consensus().pending_bytes() == 0).await;
}
