//! Updates with a function, writes with a condition, and readiness, on real clusters.

use std::time::Duration;

use d_engine_client::{Change, Client, ErrorKind, KeyValue, Outcome, Revision};
use d_engine_proto::v1::{self, AccessMode, access_change, password::Form};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;

const HOUR: Duration = Duration::from_secs(3600);

fn append(kv: Option<&KeyValue>) -> Change {
    Change::put([kv.map_or(&[][..], |kv| &kv.value), b"x"].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_clients_lose_no_update() {
    let cluster = Cluster::start(1).await;
    let clients: Vec<Client> = (0..50).map(|_| cluster.client(TIMEOUT)).collect();
    join_all(clients.iter().map(async |client| client.update("a", append).ttl(HOUR).await.unwrap())).await;
    let kv = clients[0].get("a").await.unwrap().kv.unwrap();
    assert_eq!((kv.value.len(), kv.lease.is_some()), (50, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_does_not_extend_the_ttl_of_its_key() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT).namespace("tenant/");
    let lease = client.put("a", "").ttl(HOUR).await.unwrap().lease.unwrap();
    let before = wait::until("the TTL to run", TIMEOUT, || async {
        Some(client.lease_time_to_live(lease).await.unwrap().remaining).filter(|remaining| *remaining < HOUR)
    });
    let before = before.await;
    let lease = client.update("a", append).ttl(2 * HOUR).await.unwrap().kv.unwrap().lease.unwrap();
    let ttl = client.lease_time_to_live(lease).await.unwrap().ttl;
    assert!(HOUR / 2 < ttl && ttl <= before, "{ttl:?} after {before:?}");

    // The minimum TTL would keep this key alive, if each update rounded up to it.
    client.put("b", "").ttl(Duration::from_millis(200)).await.unwrap();
    wait::until("the key to expire", TIMEOUT, || async {
        let updated = client.update("b", |kv| kv.map_or(Change::Keep, |_| append(kv))).await.unwrap();
        updated.kv.is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_that_waits_for_its_turn_times_out_without_a_write() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let first = d_engine_client::UpdateSteps::begin(&client, "n/a".into(), None, None).await.unwrap();
    let late = client.namespace("n/").update("a", append).timeout(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!((late.kind(), late.outcome()), (ErrorKind::DeadlineExceeded, Outcome::NotApplied), "{late}");
    drop(first);
    assert_eq!(client.update("n/a", append).await.unwrap().kv.unwrap().version, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conditional_write_rejects_options_that_it_cannot_apply() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for write in [
        client.put("a", "one").return_previous().if_absent(),
        client.delete("a").return_previous().if_revision(Revision(1)),
        client.delete("a").if_revision(Revision(1)).ttl(HOUR),
    ] {
        assert_eq!(write.await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readiness_needs_a_quorum_whatever_consistency_the_servers_enforce() {
    for policy in ["LeaseRead", "EventualConsistency"] {
        let extra = format!("[raft.read_consistency]\ndefault_policy = \"{policy}\"\nallow_client_override = false\n");
        let mut cluster = Cluster::prepare(Shape { nodes: 3, extra, ..Shape::default() }).await;
        cluster.start_all().await;
        let client = cluster.client(TIMEOUT);
        let readiness = client.readiness().timeout(TIMEOUT).await;
        assert!(readiness.ready, "{policy}: {readiness:?}");
        assert!(client.update("a", append).await.unwrap().changed);
        cluster.node_mut(1).kill();
        cluster.node_mut(2).kill();
        // A leader serves reads until its lease ends.
        let not_ready = || async { Some(client.readiness().await).filter(|readiness| !readiness.ready) };
        let readiness = wait::until("the client not to be ready", TIMEOUT, not_ready).await;
        assert!(readiness.reason.starts_with("the d-engine cluster is unavailable"), "{policy}: {readiness:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_cannot_authenticate_is_not_ready() {
    let cluster = Cluster::start(1).await;
    let anonymous = cluster.client(TIMEOUT);
    let password = Some(v1::Password { form: Some(Form::Text("right".to_owned())) });
    for change in [
        access_change::Change::AddUser(v1::UserPassword { user: "root".to_owned(), password, keep_old: false }),
        access_change::Change::GiveRole(v1::UserRole { user: "root".to_owned(), role: "root".to_owned() }),
        access_change::Change::SetMode(AccessMode::On.into()),
    ] {
        anonymous.change_access(change).await.unwrap();
    }
    let root =
        |password| Client::builder().endpoints(cluster.addresses()).user("root").password(password).build().unwrap();
    assert!(root("right").readiness().timeout(TIMEOUT).await.ready);
    for client in [anonymous, root("wrong")] {
        let readiness = client.readiness().timeout(TIMEOUT).await;
        assert!(!readiness.ready && readiness.reason.contains("cannot authenticate"), "{readiness:?}");
    }
}
