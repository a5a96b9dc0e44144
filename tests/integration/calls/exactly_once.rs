//! Sessions: the outcome that a client reports for a put is true, and no put is applied twice, when answers are lost, or
//! the leader, or the client itself is paused. The simulation shows the same for every other fault.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_client::{Client, Consistency, Outcome};
use d_engine_proto::{DetailedStatus, ErrorCode, limits, v1};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::puppet::Puppet;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::faults::proxy::{ProxyFault, Way};
use d_engine_tests::seed::seed;
use d_engine_tests::wait;
use fastrand::Rng;

/// Long enough for a cluster to recover.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

async fn proxied() -> Cluster {
    Cluster::start_with(Shape { proxied: true, ..Shape::stable() }).await
}

fn client(cluster: &Cluster, sessions: bool) -> Client {
    Client::builder().endpoints(cluster.addresses()).call_timeout(CALL_TIMEOUT).sessions(sessions).build().unwrap()
}

fn lose_answers(cluster: &Cluster, about: &str) {
    for node in cluster.nodes() {
        node.proxy.as_ref().unwrap().lose_answers(about);
    }
}

fn cut(cluster: &Cluster) {
    for node in cluster.nodes() {
        node.proxy.as_ref().unwrap().cut();
    }
}

/// Waits until `key` has `value` at one of the nodes, which are asked directly, not through the proxies; returns its
/// version and the revision of the write.
async fn applied(nodes: &[DirectNode], key: &str, value: &str) -> (u64, u64) {
    wait::until("the put to be applied", wait::TIMEOUT, || async {
        for node in nodes {
            let Ok(answer) = node.get(key, v1::Consistency::Eventual, 0).await else { continue };
            if let Some(kv) = answer.kv.filter(|kv| kv.value == value.as_bytes()) {
                return Some((kv.version, kv.mod_revision));
            }
        }
        None
    })
    .await
}

fn directly(cluster: &Cluster) -> Vec<DirectNode> {
    cluster.nodes().iter().map(|node| node.direct(Duration::from_secs(1))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_whose_answer_is_lost_is_answered_with_a_session_and_in_doubt_without() {
    let cluster = proxied().await;
    let nodes = directly(&cluster);
    for (sessions, key) in [(true, "with"), (false, "without")] {
        let client = client(&cluster, sessions);
        client.put(key, "first").await.unwrap();
        for round in 2..8 {
            let value = format!("{key} {round}");
            // Finds the leader, so that the lost response is not a redirect.
            client.get(key).consistency(Consistency::Lease).await.unwrap();
            // The client may use any node, and may have to connect first, so only the put's own response is lost.
            for node in cluster.nodes() {
                node.proxy.as_ref().unwrap().plan_fault(Way::Answer, &value, ProxyFault::Reset);
            }
            let put = client.put(key, &value).await;
            let (version, revision) = applied(&nodes, key, &value).await;
            assert_eq!(version, round, "applied once each");
            match put {
                Ok(answer) => {
                    assert!(sessions, "nobody can know without a session");
                    assert_eq!(answer.header.revision.get(), revision, "the answer is that of the first time");
                }
                Err(error) => assert!(!sessions && error.outcome() == Outcome::Unknown, "{error}"),
            }
        }
        let found = client.get(key).await.unwrap().kv.unwrap();
        assert_eq!(found.version, 7);
        assert_eq!(client.stats().repeats > 0, sessions, "{:?}", client.stats());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_killed_between_commit_and_answer_leaves_no_put_in_doubt() {
    let mut cluster = proxied().await;
    let client = client(&cluster, true);
    client.put("key", "first").await.unwrap();
    for round in 2..5 {
        let leader = cluster.leader(&[]).await;
        let value = format!("round {round}");
        lose_answers(&cluster, &value);
        let put = tokio::spawn(client.put("key", &value).into_future());
        // Certainly committed: a follower has it.
        let followers: Vec<_> = cluster.nodes().iter().filter(|node| node.id != leader).collect();
        let followers: Vec<_> = followers.iter().map(|node| node.direct(Duration::from_secs(1))).collect();
        let (version, revision) = applied(&followers, "key", &value).await;
        cluster.node_mut(leader).kill();
        cut(&cluster);
        let answer = put.await.unwrap().unwrap();
        assert_eq!((version, answer.header.revision.get()), (round, revision));
        cluster.start_all().await;
        assert_eq!(client.get("key").await.unwrap().kv.unwrap().version, round);
    }
}

/// A client process that is stopped while its session ends cannot know whether its put was applied. It must say so, and
/// must not write again under another session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_stopped_past_its_session_says_that_it_does_not_know() {
    let cluster = proxied().await;
    let nodes = directly(&cluster);
    let mut puppet = Puppet::start(Path::new(env!("CARGO_BIN_EXE_d-engine-puppet")), &cluster.addresses());
    puppet.order("put key first");
    assert!(puppet.line().await.starts_with("put acknowledged"));

    lose_answers(&cluster, "second");
    puppet.order("put key second");
    applied(&nodes, "key", "second").await;
    puppet.pause();
    cut(&cluster);
    // Sessions are numbered from 1, and there are no others. Ending them has the effect of their time to live, without
    // waiting for a minute.
    for session in 1..=4 {
        end_session(&cluster, session).await;
    }
    puppet.resume();
    assert_eq!(puppet.line().await, "put unknown SessionExpired");

    // The client continues under a new session, and the put with the unknown outcome was applied once.
    puppet.order("put key third");
    assert!(puppet.line().await.starts_with("put acknowledged"));
    assert_eq!(applied(&nodes, "key", "third").await.0, 3);
}

async fn end_session(cluster: &Cluster, session: u64) {
    wait::until("the session to be ended", wait::TIMEOUT, || async {
        let leader = cluster.node(cluster.leader_now(&[]).await?).direct(Duration::from_secs(1));
        let renewed = leader.session().renew(leader.timed(v1::SessionRenewRequest { session })).await;
        if let Err(status) = &renewed
            && code(status) == Some(ErrorCode::SessionExpired)
        {
            return Some(());
        }
        let _ = leader.session().close(leader.timed(v1::SessionCloseRequest { session })).await;
        None
    })
    .await;
}

fn code(status: &tonic::Status) -> Option<ErrorCode> {
    DetailedStatus::from_status(status).and_then(|detailed| detailed.code())
}

// The following tests use the protocol directly.

async fn put(
    node: &DirectNode,
    key: &str,
    value: &str,
    lease: u64,
    call: v1::SessionCall,
) -> Result<v1::PutResponse, tonic::Status> {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    let request =
        v1::PutRequest { key, value, lease, return_previous: true, session: Some(call), ..v1::PutRequest::default() };
    let mut answer = node.kv().put(node.timed(request)).await?.into_inner();
    // The node and the term do not count in the comparison of answers.
    if let Some(header) = &mut answer.header {
        (header.node_id, header.term) = (0, 0);
    }
    Ok(answer)
}

#[track_caller]
fn is_refused<T: std::fmt::Debug>(result: Result<T, tonic::Status>, expected: ErrorCode, outcome: v1::Outcome) {
    let status = result.expect_err("refused");
    let detailed = DetailedStatus::from_status(&status).unwrap_or_else(|| panic!("no details: {status}"));
    assert_eq!((detailed.code(), detailed.outcome()), (Some(expected), outcome), "{status}");
}

async fn leading(cluster: &Cluster) -> DirectNode {
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT)
}

async fn register(node: &DirectNode, ttl_ms: u64) -> u64 {
    let request = node.timed(v1::SessionRegisterRequest { ttl_ms });
    node.session().register(request).await.unwrap().into_inner().session
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_come_in_any_order_and_are_answered_as_the_first_time() {
    const CALLS: u64 = 64;
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    let mut cluster = Cluster::start_stable(3).await;
    let node = leading(&cluster).await;
    let session = register(&node, 0).await;
    let call = move |sequence, acknowledged_through| v1::SessionCall { session, sequence, acknowledged_through };

    let mut order: Vec<u64> = (1..=CALLS).collect();
    rng.shuffle(&mut order);
    let tasks: Vec<_> = order
        .iter()
        .map(|sequence| {
            let (node, sequence) = (node.clone(), *sequence);
            tokio::spawn(
                async move { (sequence, put(&node, "k", &format!("v{sequence}"), 0, call(sequence, 0)).await) },
            )
        })
        .collect();
    let mut first = BTreeMap::new();
    for task in tasks {
        let (sequence, answer) = task.await.unwrap();
        first.insert(sequence, answer.unwrap());
    }
    // An error is an answer, too, and stays the same even if the request would succeed now.
    let without_lease = put(&node, "k", "leased", 999, call(CALLS + 1, 0)).await;
    is_refused(without_lease, ErrorCode::LeaseNotFound, v1::Outcome::NotApplied);
    let grant = v1::LeaseGrantRequest { ttl_ms: 60_000, lease: 999, session: Some(call(CALLS + 2, 0)) };
    node.lease().grant(node.timed(grant)).await.unwrap();

    let node = {
        let leader = cluster.leader(&[]).await;
        cluster.node_mut(leader).kill();
        let other = cluster.leader(&[leader]).await;
        cluster.node(other).direct(wait::TIMEOUT)
    };
    rng.shuffle(&mut order);
    for sequence in &order {
        let again = put(&node, "k", &format!("v{sequence}"), 0, call(*sequence, 0)).await.unwrap();
        assert_eq!(again, first[sequence], "seed {seed}: another answer to {sequence}");
    }
    let without_lease = put(&node, "k", "leased", 999, call(CALLS + 1, 0)).await;
    is_refused(without_lease, ErrorCode::LeaseNotFound, v1::Outcome::NotApplied);
    let version = || async { node.get("k", v1::Consistency::Linearizable, 0).await.unwrap().kv.unwrap().version };
    assert_eq!(version().await, CALLS, "seed {seed}");

    let (invalid, not_applied) = (ErrorCode::InvalidArgument, v1::Outcome::NotApplied);
    is_refused(put(&node, "k", "other bytes", 0, call(7, 0)).await, invalid, not_applied);
    is_refused(put(&node, "k", "v0", 0, call(0, 0)).await, invalid, not_applied);
    is_refused(
        put(&node, "k", "x", 0, call(limits::SESSION_WINDOW_CALLS + 1, 0)).await,
        ErrorCode::ResourceExhausted,
        not_applied,
    );
    assert_eq!(version().await, CALLS);

    // Acknowledged answers are gone for good, even for a request that acknowledges fewer.
    let next = CALLS + 3;
    put(&node, "k", "next", 0, call(next, 32)).await.unwrap();
    for (sequence, acknowledged) in [(32, 32), (1, 0), (20, 5)] {
        let again = put(&node, "k", &format!("v{sequence}"), 0, call(sequence, acknowledged)).await;
        is_refused(again, ErrorCode::AlreadyAcknowledged, v1::Outcome::Unknown);
    }
    for sequence in 33..=CALLS {
        let again = put(&node, "k", &format!("v{sequence}"), 0, call(sequence, 3)).await.unwrap();
        assert_eq!(again, first[&sequence], "seed {seed}: another answer to {sequence}");
    }
    put(&node, "k", "last of the window", 0, call(32 + limits::SESSION_WINDOW_CALLS, 32)).await.unwrap();
    let beyond = put(&node, "k", "beyond it", 0, call(33 + limits::SESSION_WINDOW_CALLS, 32)).await;
    is_refused(beyond, ErrorCode::ResourceExhausted, not_applied);
    assert_eq!(version().await, CALLS + 2);

    // A session survives the restart of a node, and of all nodes.
    for id in 1..=3 {
        if cluster.node(id).runs() {
            cluster.node_mut(id).kill();
        }
    }
    cluster.start_all().await;
    let node = leading(&cluster).await;
    let again = put(&node, "k", "v50", 0, call(50, 0)).await.unwrap();
    assert_eq!(again, first[&50]);

    node.session().close(node.timed(v1::SessionCloseRequest { session })).await.unwrap();
    is_refused(put(&node, "k", "v50", 0, call(50, 0)).await, ErrorCode::SessionExpired, not_applied);
    is_refused(put(&node, "k", "new", 0, call(CALLS + 9, 0)).await, ErrorCode::SessionExpired, not_applied);
    assert_eq!(node.get("k", v1::Consistency::Linearizable, 0).await.unwrap().kv.unwrap().version, CALLS + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_lives_as_long_as_it_is_used_and_ends_when_it_is_not() {
    const TTL: Duration = Duration::from_millis(limits::SESSION_TTL_MS_MIN);
    let cluster = Cluster::start(1).await;
    let node = leading(&cluster).await;
    let call = |session, sequence| v1::SessionCall { session, sequence, acknowledged_through: sequence - 1 };
    // Each call prolongs the session: it far outlives its time to live.
    let (start, mut pace, mut puts) = (Instant::now(), tokio::time::interval(TTL / 20), 0);
    let mut prolonged = start;
    let mut session = register(&node, limits::SESSION_TTL_MS_MIN).await;
    let mut sequence = 0;
    while start.elapsed() < 3 * TTL || puts <= 10 {
        assert!(start.elapsed() < wait::TIMEOUT, "hardly used");
        pace.tick().await;
        sequence += 1;
        let sent = Instant::now();
        match put(&node, "k", "v", 0, call(session, sequence)).await {
            Ok(_) => {
                puts += 1;
                prolonged = sent;
            }
            // Only if the machine was stalled for that long may the session end.
            Err(status) => {
                assert_eq!(code(&status), Some(ErrorCode::SessionExpired));
                assert!(prolonged.elapsed() >= TTL, "it ended early: {status}");
                prolonged = Instant::now();
                session = register(&node, limits::SESSION_TTL_MS_MIN).await;
                sequence = 0;
            }
        }
    }
    // Unused for its time to live. A call would prolong it, so the metric is checked instead.
    cluster.node(1).until_metric("d_engine_sessions", |value| value == 0.0).await;
    let expired = put(&node, "k", "after the end", 0, call(session, sequence + 1)).await;
    is_refused(expired, ErrorCode::SessionExpired, v1::Outcome::NotApplied);
    let kv = node.get("k", v1::Consistency::Linearizable, 0).await.unwrap().kv.unwrap();
    assert_eq!((kv.value, kv.version), ("v".into(), puts));
}
