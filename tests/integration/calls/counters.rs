//! Atomic counters on real clusters.

use std::time::Duration;

use d_engine_client::{Client, Compare, Consistency, ErrorKind, Op, Outcome, Txn, TxnResult, WatchEvent};
use d_engine_proto::etcd::{self, kv_client::KvClient};
use d_engine_proto::v1::{self, AccessMode, access_change::Change, password::Form};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_is_an_ordinary_key_for_gets_watches_and_etcd_clients() {
    let cluster = Cluster::start(1).await;
    for (pipelined, namespace) in [(true, "pipelined/"), (false, "unary/")] {
        let builder = Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).pipelined(pipelined);
        let client = builder.build().unwrap().namespace(namespace);
        let mut watch = client.watch("n").await.unwrap();
        let first = client.increment("n", -7).await.unwrap();
        let update = watch.next().await.unwrap().unwrap();
        let Some(WatchEvent::Put { kv, .. }) = update.events.iter().next() else { panic!("{update:?}") };
        assert_eq!((first.value, &kv.value[..], kv.mod_revision), (-7, &b"-7"[..], first.header.revision));

        let add = Txn::new().when(Compare::exists("n")).then(Op::increment("n", 49)).then(Op::get("n"));
        let results = client.txn(add).await.unwrap().results;
        let [TxnResult::Increment(added), TxnResult::Get(get)] = &results[..] else { panic!("{results:?}") };
        assert_eq!((added.value, &get.kv.as_ref().unwrap().value[..]), (42, &b"42"[..]));

        client.put("word", "many").await.unwrap();
        let failing = Txn::new().then(Op::increment("n", 1)).then(Op::increment("word", 1));
        for (error, kind) in [
            (client.txn(failing).await.unwrap_err(), ErrorKind::NotANumber),
            (client.increment("n", i64::MAX).await.unwrap_err(), ErrorKind::CounterOverflow),
            (client.increment("n", 1).max(42).await.unwrap_err(), ErrorKind::OutOfBounds),
            (client.increment("n", 1).ttl(Duration::ZERO).await.unwrap_err(), ErrorKind::InvalidArgument),
        ] {
            assert_eq!((error.kind(), error.outcome()), (kind, Outcome::NotApplied), "{error}");
        }
        let mut etcd = KvClient::connect(format!("http://{}", cluster.node(1).address)).await.unwrap();
        let range =
            etcd::RangeRequest { key: format!("{namespace}n").into(), serializable: true, ..Default::default() };
        assert_eq!(etcd.range(range).await.unwrap().into_inner().kvs[0].value, "42");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_increment_that_creates_a_key_sets_its_ttl() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let lease_of = async |key: &str| client.get(key).await.unwrap().kv.unwrap().lease;
    let lease = client.grant_lease(HOUR).await.unwrap().lease;
    client.put("leased", "1").lease(lease).await.unwrap();
    client.put("plain", "1").await.unwrap();
    client.increment("own", 1).ttl(HOUR).await.unwrap();
    let own = lease_of("own").await.unwrap();
    for (key, kept) in [("leased", Some(lease)), ("plain", None), ("own", Some(own))] {
        assert_eq!(client.increment(key, 1).ttl(Duration::from_millis(100)).await.unwrap().value, 2);
        assert_eq!(client.increment(key, 1).await.unwrap().value, 3);
        assert_eq!(lease_of(key).await, kept, "{key}");
    }
    let limited = async || client.increment("window", 1).max(1).ttl(Duration::from_millis(100)).await.ok();
    limited().await.unwrap();
    assert_eq!(wait::until("the next window", TIMEOUT, limited).await.value, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_through_every_member_stay_within_their_bound() {
    let cluster = Cluster::start_stable(3).await;
    let clients = [0, 1, 2].map(|index| cluster.endpoints().client_of_one(index, TIMEOUT));
    let increments = (0..90).map(|number| clients[number % 3].increment("quota", 1).max(60).into_future());
    let mut values = Vec::new();
    for result in join_all(increments).await {
        match result {
            Ok(response) => values.push(response.value),
            Err(error) => assert_eq!(error.kind(), ErrorKind::OutOfBounds, "{error}"),
        }
    }
    values.sort_unstable();
    assert_eq!(values, (1..=60).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_increment_is_applied_once_if_the_leader_dies_between_commit_and_response() {
    let mut cluster = Cluster::start_with(Shape { proxied: true, ..Shape::stable() }).await;
    let client = cluster.client(TIMEOUT);
    client.increment("counter", 1).await.unwrap();
    let leader = cluster.leader(&[]).await;
    // Finds the leader, so that the lost response is not a redirect.
    client.get("counter").consistency(Consistency::Lease).await.unwrap();
    cluster.nodes().iter().for_each(|node| node.proxy.as_ref().unwrap().lose_answers("counter"));
    let increment = tokio::spawn(client.increment("counter", 10).into_future());
    let follower = cluster.node(leader % 3 + 1).direct(TIMEOUT);
    wait::until("a follower to apply the increment", TIMEOUT, || async {
        follower.get("counter", v1::Consistency::Eventual, 0).await.ok()?.kv.filter(|kv| kv.value == "11")
    })
    .await;
    cluster.node_mut(leader).kill();
    cluster.nodes().iter().for_each(|node| node.proxy.as_ref().unwrap().cut());
    assert_eq!(increment.await.unwrap().unwrap().value, 11);
    assert_eq!(client.increment("counter", 100).await.unwrap().value, 111);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_after_the_first_need_only_a_quorum_also_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(TIMEOUT).increment("first", 1).await.unwrap();
    cluster.node_mut(3).kill();
    for id in [1, 2] {
        cluster.node_mut(id).kill();
    }
    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    assert_eq!(cluster.client(TIMEOUT).increment("second", 2).await.unwrap().value, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_increment_needs_both_read_and_write_permission() {
    let cluster = Cluster::start(1).await;
    let client_of = |user: &str| {
        Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).user(user).password("secret").build()
    };
    let root = client_of("root").unwrap();
    let mut changes = vec![Change::AddRole("app".to_owned())];
    for user in ["root", "app"].map(str::to_owned) {
        let password = Some(v1::Password { form: Some(Form::Text("secret".to_owned())) });
        changes.push(Change::AddUser(v1::UserPassword { user: user.clone(), password, keep_old: false }));
        changes.push(Change::GiveRole(v1::UserRole { role: user.clone(), user }));
    }
    for (key, read, write) in [("r", true, false), ("w", false, true), ("rw", true, true)] {
        let range = Some(v1::KeyRange { start: key.into(), end: format!("{key}\0").into() });
        changes.push(Change::Grant(v1::RoleGrant {
            role: "app".to_owned(),
            grant: Some(v1::Grant { range, read, write }),
        }));
    }
    for change in changes.into_iter().chain([Change::SetMode(AccessMode::On.into())]) {
        root.change_access(change).await.unwrap();
    }
    let app = client_of("app").unwrap();
    assert_eq!(app.increment("rw", 1).await.unwrap().value, 1);
    for key in ["r", "w"] {
        assert!(app.increment(key, 1).await.unwrap_err().is_permission_denied(), "{key}");
        assert!(app.txn(Txn::new().then(Op::increment(key, 1))).await.unwrap_err().is_permission_denied(), "{key}");
        assert!(root.get(key).await.unwrap().kv.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_increment_needs_only_a_quorum_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    for id in 1..=2 {
        let file = cluster.node(id).data().join("PEER_LEVELS");
        let saved = || async { std::fs::read_to_string(&file).ok().filter(|levels| levels.lines().count() == 3) };
        wait::until("the levels of all members", TIMEOUT, saved).await;
    }
    for id in [3, 2, 1] {
        cluster.node_mut(id).stop().await;
    }
    for id in 1..=2 {
        cluster.node_mut(id).start();
    }
    assert_eq!(cluster.client(TIMEOUT).increment("n", 1).await.unwrap().value, 1);
}
