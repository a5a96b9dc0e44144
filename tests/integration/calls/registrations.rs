//! Registrations, and clients that follow a restore. The conformance suite has what every language must show.

use std::time::Duration;

use d_engine_client::{Client, ErrorKind, KeyValue, Op, Registration, RegistrationState, Txn, WatchEvent};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};

/// Longer than any test, so that no expiry does the work.
const TTL: Duration = Duration::from_secs(3600);

async fn soon<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("timed out")
}

async fn register(client: &Client, key: &str, value: &str) -> Registration {
    soon(client.register(key, value).ttl(TTL)).await.unwrap()
}

async fn reaches(registration: &Registration, wanted: RegistrationState) {
    wait::until(wanted.name(), TIMEOUT, || async { (registration.state() == wanted).then_some(()) }).await;
}

async fn stored(client: &Client, key: &str, value: &str) -> KeyValue {
    wait::until(value, TIMEOUT, || async { client.get(key).await.ok()?.kv.filter(|kv| kv.value == value) }).await
}

async fn deleted(client: &Client, key: &str) {
    wait::until("the deletion", TIMEOUT, || async { client.get(key).await.ok()?.kv.is_none().then_some(()) }).await;
}

fn following(cluster: &Cluster) -> Client {
    Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).follow_restore(true).build().unwrap()
}

#[tokio::test]
async fn registrations_share_a_lease_and_end_separately() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let tenant = client.namespace("tenant/");
    let (first, second) = tokio::join!(register(&client, "a", "1"), register(&tenant, "a", "2"));
    let revoked = stored(&client, "a", "1").await.lease;
    assert_eq!(client.revoke_lease(revoked.unwrap()).await.unwrap().deleted, 2);
    let kept = stored(&client, "tenant/a", "2").await;
    assert_eq!(stored(&client, "a", "1").await.lease, kept.lease);

    let too_large = second.update(vec![0; 2 << 20]).unwrap_err();
    assert_eq!(too_large.kind(), ErrorKind::ResourceExhausted);
    drop(first);
    deleted(&client, "a").await;
    assert_eq!(stored(&client, "tenant/a", "2").await, kept);
    drop(second);
    wait::until("no lease", TIMEOUT, || async { client.leases().await.ok()?.leases.is_empty().then_some(()) }).await;
}

#[tokio::test]
async fn a_superseded_registration_returns_only_when_the_key_stays_deleted() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    // Neither the lease nor the value tells these two apart.
    let (old, new) = (register(&client, "a", "same").await, register(&client, "a", "same").await);
    reaches(&old, RegistrationState::Superseded).await;
    old.update("old").unwrap();
    new.update("new").unwrap();
    assert_eq!(stored(&client, "a", "new").await.version, 3);
    for _ in 0..3 {
        client.delete("a").await.unwrap();
        assert_eq!(stored(&client, "a", "new").await.version, 1);
    }
    new.close().await.unwrap();
    assert_eq!(stored(&client, "a", "old").await.version, 1);
}

#[tokio::test]
async fn a_write_without_a_response_is_recognized_as_the_registrations_own() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
    cluster.start_all().await;
    let client =
        Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).sessions(false).build().unwrap();
    let registration = register(&client, "a", "1").await;
    cluster.node_mut(1).faults().arm("after-commit/Txn", 1, "refuse Unavailable Unknown").await;
    registration.update("2").unwrap();
    soon(registration.wait_registered()).await.unwrap();
    assert_eq!(stored(&client, "a", "2").await.version, 2);

    // The first registration keeps the lease alive, so only a deletion removes the key of an abandoned one.
    cluster.node_mut(1).faults().arm("after-commit/Txn", 1, "silence").await;
    tokio::select! {
        _ = register(&client, "b", "abandoned") => panic!("the response was not lost"),
        _ = stored(&client, "b", "abandoned") => {}
    }
    deleted(&client, "b").await;
}

#[tokio::test]
async fn what_was_asked_for_during_an_outage_happens_afterwards() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(Duration::from_secs(2));
    let (updated, closed) = (register(&client, "updated", "1").await, register(&client, "closed", "1").await);
    let created = stored(&client, "updated", "1").await.create_revision;
    cluster.kill_all();
    updated.update("2").unwrap();
    let started = tokio::spawn(client.register("started", "1").into_future());
    let lock = tokio::spawn(client.lock("lock").acquire());
    let (late, closing) = tokio::join!(client.register("late", "1").timeout(Duration::from_secs(3)), closed.close());
    assert_eq!([late.unwrap_err().kind(), closing.unwrap_err().kind()], [ErrorKind::DeadlineExceeded; 2]);

    cluster.start_all().await;
    let _held = (soon(started).await.unwrap().unwrap(), soon(lock).await.unwrap().unwrap());
    assert_eq!(stored(&client, "updated", "2").await.create_revision, created, "the key had a gap");
    deleted(&client, "closed").await;
    deleted(&client, "late").await;
}

#[tokio::test]
async fn a_restore_brings_back_neither_a_predecessor_nor_a_pending_write() {
    let mut cluster = Cluster::start(1).await;
    let predecessor = register(&cluster.client(TIMEOUT), "a", "old").await;
    let backup = cluster.back_up();
    let client = following(&cluster);
    let _registration = register(&client, "a", "new").await;
    let mut unread = client.watch("a").await.unwrap();
    // This client has no session yet, so nothing but the client itself keeps the write from the restored cluster.
    let writer = following(&cluster);
    writer.get("a").await.unwrap();
    cluster.node_mut(1).process().pause();
    let pending = tokio::spawn(writer.put("pending", "1").into_future());
    assert!(writer.get("a").timeout(Duration::from_millis(100)).await.is_err());

    cluster.restore(&backup).await;
    assert_eq!(soon(pending).await.unwrap().unwrap_err().kind(), ErrorKind::WrongCluster);
    assert_eq!(stored(&writer, "a", "new").await.version, 2);
    assert_eq!(client.get("pending").await.unwrap().kv, None);
    assert_eq!(soon(unread.next()).await.unwrap().unwrap_err().kind(), ErrorKind::WrongCluster);
    reaches(&predecessor, RegistrationState::Failed).await;
    assert_eq!(predecessor.error().unwrap().kind(), ErrorKind::WrongCluster);
    let mut watch = writer.watch("b").await.unwrap();
    writer.put("b", "1").await.unwrap();
    assert!(matches!(soon(watch.next()).await.unwrap().unwrap().events[..], [WatchEvent::Put { .. }]));
}

#[tokio::test]
async fn an_empty_cluster_is_not_followed_but_a_later_restore_is() {
    let mut cluster = Cluster::start(1).await;
    let (backup, client) = (cluster.back_up(), following(&cluster));
    let registration = register(&client, "instance", "1").await;
    let cache = client.cache_prefix("k/").await.unwrap();
    let mut changes = cache.changes();
    client.txn(Txn::new().then(Op::put("k/a", "1")).then(Op::put("k/b", "1"))).await.unwrap();
    assert_eq!(soon(changes.next_batch()).await.unwrap().len(), 2);

    cluster.kill_all();
    cluster.node(1).lose_data();
    cluster.start_all().await;
    reaches(&registration, RegistrationState::Failed).await;
    assert_eq!(cache.view().unwrap().len(), 2);

    cluster.restore(&backup).await;
    assert_eq!((soon(changes.next_batch()).await.unwrap().len(), cache.len().unwrap()), (2, 0));
    reaches(&registration, RegistrationState::Registered).await;
}
