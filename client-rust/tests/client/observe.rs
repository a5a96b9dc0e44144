//! The events that observers receive.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{Attempt, Call, Client, End, ErrorKind, LogRecord, Notice, Observer, Outcome, TraceContext};
use d_engine_proto::{ErrorCode, v1};
use parking_lot::Mutex;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::support::{Behaviour, FakeNode, TIMEOUT, builder, cluster, elect, eventually, refusal};
use crate::virtual_time;

/// The events of one call.
#[derive(Clone, Debug, Default)]
struct CallRecord {
    call: Option<Call>,
    attempts: Vec<(u32, String, End)>,
    ended: Vec<(u32, End)>,
}

/// Records all events.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    calls: HashMap<u64, CallRecord>,
    notices: Vec<Notice>,
    warnings: Vec<String>,
}

impl Observer for Recorder {
    fn call_started(&self, call: &Call) {
        let record = CallRecord { call: Some(call.clone()), ..CallRecord::default() };
        assert!(self.0.lock().calls.insert(call.id, record).is_none(), "{call:?} began twice");
    }

    fn attempt_ended(&self, call: &Call, attempt: &Attempt<'_>) {
        let mut recorded = self.0.lock();
        let record = recorded.calls.get_mut(&call.id).unwrap();
        assert!(record.ended.is_empty(), "an attempt of {call:?} after its end");
        record.attempts.push((attempt.number, attempt.address.to_owned(), attempt.end));
    }

    fn call_ended(&self, call: &Call, attempts: u32, _elapsed: Duration, end: End) {
        self.0.lock().calls.get_mut(&call.id).unwrap().ended.push((attempts, end));
    }

    fn logged(&self, record: &LogRecord<'_>) {
        self.0.lock().warnings.extend(record.is_warning.then(|| record.text.to_owned()));
    }

    fn noticed(&self, notice: &Notice) {
        self.0.lock().notices.push(notice.clone());
    }
}

impl Recorder {
    /// The calls of an operation, in the order in which they began.
    fn calls(&self, operation: &str) -> Vec<CallRecord> {
        let recorded = self.0.lock();
        let mut calls: Vec<_> = recorded.calls.values().cloned().collect();
        calls.retain(|record| record.call.as_ref().unwrap().operation == operation);
        calls.sort_by_key(|record| record.call.as_ref().unwrap().id);
        calls
    }

    /// Every call must have ended once, with all its attempts reported and numbered without a gap, and the totals must
    /// equal the client's own counters.
    fn agrees_with(&self, client: &Client) {
        let (recorded, stats) = (self.0.lock(), client.stats());
        for record in recorded.calls.values() {
            assert_eq!(record.ended.len(), 1, "{record:?}");
            assert_eq!(record.ended[0].0 as usize, record.attempts.len(), "{record:?}");
            assert!(record.attempts.iter().zip(1..).all(|(attempt, number)| attempt.0 == number), "{record:?}");
        }
        let of_the_application =
            recorded.calls.values().filter(|record| !record.call.as_ref().unwrap().internal).count();
        assert_eq!(stats.calls, of_the_application as u64);
        assert_eq!(stats.in_flight, 0);
        assert_eq!(stats.attempts, recorded.calls.values().map(|record| record.attempts.len() as u64).sum::<u64>());
        let abandoned = recorded.calls.values().filter(|record| record.ended[0].1 == End::Abandoned).count();
        assert_eq!(stats.abandoned, abandoned as u64);
    }
}

fn observed(nodes: &[FakeNode], timeout: Duration) -> (Client, Recorder) {
    let recorder = Recorder::default();
    (builder(&[&nodes[0]], timeout).observer(recorder.clone()).build().unwrap(), recorder)
}

#[tokio::test]
async fn a_redirect_is_two_attempts_of_one_call() {
    let nodes = cluster(3);
    let (client, recorder) = observed(&nodes, TIMEOUT);
    client.put("k", "1").await.unwrap();
    elect(&nodes, 2, 2);
    client.put("k", "2").await.unwrap();
    let puts = recorder.calls("put");
    assert_eq!(puts[0].attempts, [(1, nodes[0].address.clone(), End::Ok)]);
    let turned_away = End::Failed { kind: ErrorKind::NotLeader, outcome: Outcome::NotApplied };
    assert_eq!(puts[1].attempts, [(1, nodes[0].address.clone(), turned_away), (2, nodes[2].address.clone(), End::Ok)]);
    assert_eq!(puts[1].ended, [(2, End::Ok)]);
    let Call { method, internal, .. } = puts[1].call.clone().unwrap();
    assert_eq!((method, internal), ("Kv/Put", false));
    let session = recorder.calls("register session");
    assert!(session.len() == 1 && session[0].call.as_ref().unwrap().internal);
    recorder.agrees_with(&client);

    let notices = recorder.0.lock().notices.clone();
    let leaders = notices.iter().filter_map(|notice| match notice {
        Notice::Leader(leader) => Some(leader.term.get()),
        _ => None,
    });
    let mut leaders: Vec<_> = leaders.collect();
    leaders.dedup();
    assert_eq!(leaders, [1, 2]);
    assert_eq!(notices.iter().filter(|notice| matches!(notice, Notice::Session(_))).count(), 1);
}

#[tokio::test]
async fn calls_that_fail_or_are_dropped_end_once_too() {
    virtual_time::start();
    let nodes = cluster(1);
    let (client, recorder) = observed(&nodes, TIMEOUT);
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Refuse(refusal(ErrorCode::InvalidArgument, v1::Outcome::NotApplied, false)));
    client.put("k", "2").await.unwrap_err();
    client.status(&nodes[0].address).await.unwrap();

    nodes[0].behave(Behaviour::Silent);
    let hanging = tokio::spawn(client.put("k", "3").into_future());
    eventually("the put was sent", || nodes[0].puts() == 3).await;
    hanging.abort();
    assert!(hanging.await.unwrap_err().is_cancelled());
    let late = client.put("k", "4").timeout(Duration::from_millis(50)).await.unwrap_err();

    let ends: Vec<_> = recorder.calls("put").iter().map(|record| record.ended[0]).collect();
    let refused = End::Failed { kind: ErrorKind::InvalidArgument, outcome: Outcome::NotApplied };
    assert_eq!(ends[..3], [(1, End::Ok), (1, refused), (1, End::Abandoned)]);
    assert_eq!(ends[3].1, End::Failed { kind: late.kind(), outcome: late.outcome() });
    assert_eq!(recorder.calls("put")[2].attempts, [(1, nodes[0].address.clone(), End::Abandoned)]);
    assert_eq!(recorder.calls("status").len(), 1);
    // Background requests, such as those for the members, are not calls.
    assert_eq!(recorder.calls("members").len(), 0);
    recorder.agrees_with(&client);
}

/// Many calls, some of which are dropped at a random point.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_dropped_at_any_moment_end_once() {
    let nodes = cluster(3);
    let (client, recorder) = observed(&nodes, TIMEOUT);
    let seed = 17;
    let mut rng = fastrand::Rng::with_seed(seed);
    for round in 0..20 {
        let calls: Vec<_> =
            (0..50).map(|call| tokio::spawn(client.put(format!("{call}"), "v").into_future())).collect();
        if round % 4 == 3 {
            elect(&nodes, rng.usize(0..3), round + 2);
        }
        for call in calls {
            if rng.bool() {
                call.abort();
            }
            let _ = call.await;
        }
    }
    eventually("everything ended", || client.stats().in_flight == 0).await;
    println!("seed {seed}: {} of {} calls were dropped", client.stats().abandoned, client.stats().calls);
    recorder.agrees_with(&client);
}

/// Panics at every event.
struct Clumsy;

impl Observer for Clumsy {
    fn call_started(&self, _: &Call) {
        panic!("at the start");
    }

    fn trace_context(&self, _: &Call) -> Option<TraceContext> {
        panic!("asked for a span");
    }

    fn attempt_ended(&self, _: &Call, _: &Attempt<'_>) {
        panic!("at an attempt");
    }

    fn call_ended(&self, _: &Call, _: u32, _: Duration, _: End) {
        panic!("at the end");
    }

    fn noticed(&self, _: &Notice) {
        panic!("at a notice");
    }
}

#[tokio::test]
async fn an_observer_that_panics_harms_neither_calls_nor_other_observers() {
    let nodes = cluster(3);
    let recorder = Recorder::default();
    let client = builder(&[&nodes[0]], TIMEOUT).observer(Clumsy).observer(recorder.clone()).build().unwrap();
    client.put("k", "1").await.unwrap();
    elect(&nodes, 2, 2);
    client.put("k", "2").await.unwrap();
    assert_eq!(client.get("k").await.unwrap().into_value().unwrap(), "2");
    recorder.agrees_with(&client);
}

/// Assigns every call to the same span.
struct Traced(TraceContext);

impl Observer for Traced {
    fn trace_context(&self, _: &Call) -> Option<TraceContext> {
        Some(self.0)
    }
}

#[tokio::test]
async fn the_span_that_an_observer_names_goes_with_every_attempt() {
    let nodes = cluster(3);
    let span = TraceContext { trace_id: [0xab; 16], span_id: [0xcd; 8], flags: 1 };
    let client = builder(&[&nodes[0]], TIMEOUT).observer(Traced(span)).build().unwrap();
    client.put("k", "1").await.unwrap();
    elect(&nodes, 2, 2);
    client.put("k", "2").await.unwrap();
    let header = format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8));
    for node in [&nodes[0], &nodes[2]] {
        let traceparent = node.script.lock().traceparent.clone();
        assert_eq!(traceparent.as_deref(), Some(header.as_str()), "node {}", node.id());
    }
    let untraced = builder(&[&nodes[2]], TIMEOUT).build().unwrap();
    untraced.put("k", "3").await.unwrap();
    assert_eq!(nodes[2].script.lock().traceparent, None);
}

/// Records the name of each span, and whether it is a root span.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<(&'static str, bool)>>>);

impl Subscriber for Spans {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut spans = self.0.lock();
        spans.push((span.metadata().name(), span.is_root()));
        Id::from_u64(spans.len() as u64)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// A span ends only after its children, and a lease may be kept for weeks.
#[tokio::test]
async fn a_lease_does_not_hold_back_the_trace_of_who_opened_it() {
    let nodes = cluster(1);
    let client = builder(&[&nodes[0]], TIMEOUT).build().unwrap();
    let spans = Spans::default();
    // While tracing knows only one subscriber, a test on another thread can disable a callsite for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _told = tracing::subscriber::set_default(spans.clone());
    let _keeper = client.keep_lease(TIMEOUT).await.unwrap();
    let spans = spans.0.lock();
    assert!(spans.contains(&("d_engine_lease", true)), "{spans:?}");
}

/// Wants only events that belong to no call.
struct Noticing(Recorder);

impl Observer for Noticing {
    fn call_started(&self, call: &Call) {
        self.0.call_started(call);
    }

    fn wants_calls(&self) -> bool {
        false
    }

    fn noticed(&self, notice: &Notice) {
        self.0.noticed(notice);
    }
}

#[tokio::test]
async fn an_observer_that_wants_only_notices_is_told_of_no_call() {
    let nodes = cluster(1);
    let recorder = Recorder::default();
    let client = builder(&[&nodes[0]], TIMEOUT).observer(Noticing(recorder.clone())).build().unwrap();
    client.put("k", "1").await.unwrap();
    let recorded = recorder.0.lock();
    assert!(recorded.calls.is_empty());
    assert!(recorded.notices.iter().any(|notice| matches!(notice, Notice::Leader(_))));
    assert!(recorded.notices.iter().any(|notice| matches!(notice, Notice::Session(_))));
}

#[tokio::test]
async fn a_client_has_a_bounded_number_of_observers() {
    let nodes = cluster(1);
    let with =
        |count| (0..count).fold(builder(&[&nodes[0]], TIMEOUT), |builder, _| builder.observer(Recorder::default()));
    assert!(with(8).build().is_ok());
    assert_eq!(with(9).build().unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[cfg(feature = "metrics")]
#[tokio::test]
async fn the_metrics_are_those_of_the_document_and_count_what_happened() {
    use std::collections::BTreeSet;

    virtual_time::start();
    use d_engine_client::ClientMetrics;
    use prometheus_client::registry::Registry;

    let nodes = cluster(3);
    let mut registry = Registry::default();
    let metrics = ClientMetrics::new(&mut registry);
    let client = builder(&[&nodes[0]], TIMEOUT).observer(metrics).build().unwrap();
    client.put("k", "1").await.unwrap();
    elect(&nodes, 2, 2);
    client.put("k", "2").await.unwrap();
    // On all nodes: the retries go to any of them, and must not count as further redirects.
    for node in &nodes {
        node.behave(Behaviour::Refuse(refusal(ErrorCode::Internal, v1::Outcome::Unknown, false)));
    }
    client.put("k", "3").timeout(Duration::from_secs(4)).await.unwrap_err();

    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        "d_engine_client_calls_total{method=\"Kv/Put\",code=\"Ok\"} 2",
        "d_engine_client_call_duration_seconds_count{method=\"Kv/Put\"} 3",
        "d_engine_client_calls_in_flight 0",
        "d_engine_client_attempts_total{method=\"Kv/Put\",code=\"NotLeader\"} 1",
        "d_engine_client_unknown_outcomes_total{method=\"Kv/Put\"} 1",
        "d_engine_client_sessions_total 1",
    ] {
        assert!(text.lines().any(|found| found == line), "`{line}` is missing in\n{text}");
    }
    let counters = |kind: &str| if kind == "counter" { "_total" } else { "" };
    let registered: BTreeSet<String> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .map(|(name, kind)| format!("{name}{} {kind}", counters(kind)))
        .collect();
    let documented: BTreeSet<String> = include_str!("../../../docs/reference/metrics.md")
        .lines()
        .filter_map(|line| line.strip_prefix("| `d_engine_client_"))
        .map(|line| {
            let mut cells = line.split('|').map(str::trim);
            let (name, kind) = (cells.next().unwrap(), cells.next().unwrap());
            format!("d_engine_client_{} {kind}", name.split(['`', '{']).next().unwrap())
        })
        .collect();
    assert_eq!(registered, documented);
    assert!(registered.len() > 8);
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_cluster_is_a_warning_once_a_minute_unless_the_client_is_idle() {
    // It does not listen.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (address, recorder) = (socket.local_addr().unwrap().to_string(), Recorder::default());
    let client = Client::builder().endpoints([&address]).observer(recorder.clone()).build().unwrap();
    for (is_idle, seconds, count) in [(false, 9, 0), (false, 50, 1), (false, 60, 2), (true, 200, 2)] {
        let _cache = (!is_idle).then(|| client.cache_prefix("settings/").lazy());
        let _ = tokio::time::timeout(Duration::from_secs(seconds), std::future::pending::<()>()).await;
        let warnings = recorder.0.lock().warnings.clone();
        assert!(warnings.len() == count && warnings.iter().all(|text| text.contains(&address)), "{warnings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn closing_does_not_wait_for_a_cache_that_cannot_load() {
    let client = Client::builder().endpoints([d_engine_fake_nodes::unused_address()]).build().unwrap();
    let _cache = client.cache_prefix("settings/").lazy();
    let _ = tokio::time::timeout(Duration::from_millis(200), std::future::pending::<()>()).await;
    assert!(client.close_within(Duration::from_secs(3)).await, "a request is left");
}
