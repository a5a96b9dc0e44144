//! The same random requests go to an etcd and to a cluster of ours, each to any member: the answers are equal but for
//! ids, terms and sizes, and so are the events of a watch.

use std::time::{Duration, Instant};

use d_engine_proto::etcd::watch_request::RequestUnion;
use d_engine_proto::etcd::{self, ResponseHeader};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::seed::seed;
use fastrand::Rng;
use tonic::{Response, Status, Streaming};

use super::Client;
use super::random::{Call, Requests};
use super::reference::Etcd;

/// How long the test runs, unless the variable `ORACLE_SECONDS` says otherwise.
const SECONDS: u64 = 20;
/// The test makes at least this many requests, however slow the machine is.
const REQUESTS_MIN: u32 = 200;

#[tokio::test(flavor = "multi_thread")]
async fn answers_are_those_of_etcd() {
    let seconds = std::env::var("ORACLE_SECONDS").map_or(SECONDS, |seconds| seconds.parse().unwrap());
    // On a busy machine an answer may take long, which must not depose the leader.
    let extra = "[raft.read_consistency]\nlease_duration_ms = 2000\n[network]\ncall_timeout_ms = 60000\n".to_owned();
    let (mut cluster, reference) = tokio::join!(Cluster::prepare(Shape { extra, ..Shape::default() }), Etcd::start());
    cluster.start_all().await;
    let members: Vec<Client> = cluster.nodes().iter().map(|node| Client::new(node.address)).collect();
    let mut random = Rng::with_seed(seed());
    let end = Instant::now() + Duration::from_secs(seconds);
    let (mut revision, mut requests) = (1, 0);
    let mut watches = Watches { ours: watch(&members[0]).await, theirs: watch(&reference.client).await, revision };
    while Instant::now() < end || requests < REQUESTS_MIN {
        let call = Requests { random: &mut random, revision }.next();
        let member = random.usize(..members.len());
        if is_serializable(&call) {
            // The read shows what its member has applied: everything, once the member has answered another read.
            let read = Call::Range(etcd::RangeRequest { key: "a".into(), ..Default::default() });
            ask(&members[member], &read).await.unwrap();
        }
        if matches!(call, Call::Compact(_)) {
            // A compaction cancels a watch that is behind, and etcd's first events can be 100 ms late.
            watches.compare_through(revision).await;
        }
        let (theirs, ours) = tokio::join!(ask(&reference.client, &call), ask(&members[member], &call));
        // Which of several reasons etcd gives differs between its releases.
        if matches!((&call, &ours, &theirs), (Call::Txn(_), Err(_), Err(_))) {
            continue;
        }
        assert_eq!(ours, theirs, "request {requests}, to member {}, after revision {revision}: {call:#?}", member + 1);
        revision = theirs.map_or(revision, |(answered, _)| answered.max(revision));
        requests += 1;
    }
    println!("{requests} requests, {revision} revisions");
    watches.compare_through(revision).await;
}

pub(super) fn is_serializable(call: &Call) -> bool {
    use etcd::request_op::Request as Op;
    match call {
        Call::Range(range) => range.serializable,
        Call::Txn(txn) => txn
            .success
            .iter()
            .chain(&txn.failure)
            .all(|operation| matches!(&operation.request, Some(Op::RequestRange(range)) if range.serializable)),
        _ => false,
    }
}

/// The revision of an answer, and the answer as text; or the code and message of the refusal.
pub(crate) async fn ask(client: &Client, call: &Call) -> Result<(i64, String), (tonic::Code, String)> {
    fn read_answer<T: std::fmt::Debug>(
        answer: Result<Response<T>, Status>,
        header: fn(&mut T) -> &mut Option<ResponseHeader>,
    ) -> Result<(i64, String), (tonic::Code, String)> {
        let mut answer = answer.map_err(|status| (status.code(), status.message().to_owned()))?.into_inner();
        let revision = header(&mut answer).take().expect("a header").revision;
        let text = format!("{answer:#?}");
        let mut before = "";
        let lines = text.lines().filter(|line| {
            // With keys alone, some releases of etcd show the lease, and some do not.
            let says = !(before.trim() == "value: b\"\"," && line.trim().starts_with("lease: "));
            before = line;
            says
        });
        Ok((revision, lines.collect::<Vec<_>>().join("\n")))
    }
    let Client { mut kv, mut lease, .. } = client.clone();
    match call.clone() {
        Call::Range(range) => read_answer(kv.range(range).await, |answer| &mut answer.header),
        Call::Put(put) => read_answer(kv.put(put).await, |answer| &mut answer.header),
        Call::Delete(delete) => read_answer(kv.delete_range(delete).await, |answer| &mut answer.header),
        Call::Txn(txn) => read_answer(kv.txn(txn).await, |answer| &mut answer.header),
        Call::Compact(compaction) => read_answer(kv.compact(compaction).await, |answer| &mut answer.header),
        Call::Grant(grant) => read_answer(lease.lease_grant(grant).await, |answer| &mut answer.header),
        Call::Revoke(revoke) => read_answer(lease.lease_revoke(revoke).await, |answer| &mut answer.header),
        Call::TimeToLive(asked) => {
            let answer = lease.lease_time_to_live(asked).await.map(|answer| {
                answer.map(|mut answer| {
                    // The remaining time passes during the call, and etcd returns the keys in no order.
                    answer.ttl = answer.ttl.min(0);
                    answer.keys.sort();
                    answer
                })
            });
            // The member that answers may be behind, which its header shows.
            read_answer(answer, |answer| &mut answer.header).map(|(_, answer)| (0, answer))
        }
    }
}

/// The same watch on both systems.
struct Watches {
    ours: Streaming<etcd::WatchResponse>,
    theirs: Streaming<etcd::WatchResponse>,
    /// The events up to this revision have been compared.
    revision: i64,
}

impl Watches {
    async fn compare_through(&mut self, revision: i64) {
        if revision == self.revision {
            return;
        }
        let (ours, theirs) = tokio::join!(events(&mut self.ours, revision), events(&mut self.theirs, revision));
        for (ours, theirs) in ours.iter().zip(&theirs) {
            assert_eq!(ours, theirs);
        }
        assert_eq!(ours.len(), theirs.len());
        self.revision = revision;
    }
}

/// All changes from the beginning on.
async fn watch(client: &Client) -> Streaming<etcd::WatchResponse> {
    let create = etcd::WatchCreateRequest {
        key: b"\0".as_slice().into(),
        range_end: b"\0".as_slice().into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let create = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::StreamExt::chain(tokio_stream::once(create), tokio_stream::pending());
    client.watch.clone().watch(requests).await.unwrap().into_inner()
}

/// The events up to a revision. Those of one revision are sorted by key, since ours have no other order.
async fn events(watch: &mut Streaming<etcd::WatchResponse>, through: i64) -> Vec<etcd::Event> {
    let mut events: Vec<etcd::Event> = Vec::new();
    let revision = |event: &etcd::Event| event.kv.as_ref().unwrap().mod_revision;
    while events.last().is_none_or(|event| revision(event) < through) {
        let message = tokio::time::timeout(d_engine_tests::wait::TIMEOUT, watch.message()).await;
        let response = message.expect("events in time").unwrap().expect("a watch that goes on");
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    events.sort_by_key(|event| (revision(event), event.kv.as_ref().unwrap().key.clone()));
    events
}
