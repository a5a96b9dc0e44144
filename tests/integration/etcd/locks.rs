//! Locks that the server keeps for clients of etcd, alone and beside those of d-engine's own clients.

use d_engine_client::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::v3lockpb::lock_client::LockClient;
use d_engine_proto::v3lockpb::{LockRequest, UnlockRequest};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;
use tonic::transport::{Channel, Endpoint};

use super::Client;

async fn lease(client: &Client) -> i64 {
    client.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id
}

async fn lock(locks: &LockClient<Channel>, lease: i64) -> Bytes {
    locks.clone().lock(LockRequest { name: "name".into(), lease }).await.unwrap().into_inner().key
}

/// Waits until this many clients hold the lock or wait for it.
async fn waiting(client: &Client, expected: i64) {
    let range = etcd::RangeRequest { key: "name/".into(), range_end: "name0".into(), ..Default::default() };
    wait::until("the places in the queue", wait::TIMEOUT, || async {
        let found = client.kv.clone().range(range.clone()).await.unwrap().into_inner();
        (found.count == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_lock_has_one_holder_while_clients_retry_or_give_up() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let client = Client::new(address);
    let locks = LockClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy());
    let (holder, impatient, patient) = (lease(&client).await, lease(&client).await, lease(&client).await);
    let held = lock(&locks, holder).await;

    let giving_up = tokio::spawn({
        let locks = locks.clone();
        async move { lock(&locks, impatient).await }
    });
    waiting(&client, 2).await;
    let next = tokio::spawn({
        let locks = locks.clone();
        async move { lock(&locks, patient).await }
    });
    waiting(&client, 3).await;
    // The holder gets the lock again, and keeps it even if it does not wait for that answer.
    assert_eq!(lock(&locks, holder).await, held);
    for _ in 0..20 {
        let _ = tokio::time::timeout(Duration::from_micros(300), lock(&locks, holder)).await;
    }
    giving_up.abort();
    waiting(&client, 2).await;
    // A client that gives up leaves no place in the queue, at whatever moment it does.
    let hasty = lease(&client).await;
    for pause in 0..20 {
        let _ = tokio::time::timeout(Duration::from_millis(pause), lock(&locks, hasty)).await;
    }
    waiting(&client, 2).await;
    assert_eq!(lock(&locks, holder).await, held);
    assert!(!next.is_finished(), "two have the lock");
    locks.clone().unlock(UnlockRequest { key: held }).await.unwrap();
    let key = tokio::time::timeout(wait::TIMEOUT, next).await.expect("its turn").unwrap();
    assert_eq!(key, format!("name/{patient:x}"));
}

#[tokio::test]
async fn clients_of_etcd_and_of_d_engine_have_a_lock_one_at_a_time() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let client = Client::new(address);
    let locks = LockClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy());
    let native = cluster.client(wait::TIMEOUT);
    let (first, last) = (lease(&client).await, lease(&client).await);

    let held = lock(&locks, first).await;
    assert_eq!(native.lock("name").acquire_now().await.unwrap_err().kind(), ErrorKind::Locked, "two have the lock");
    let next = tokio::spawn(async move { native.lock("name").acquire().await });
    waiting(&client, 2).await;
    let last = tokio::spawn({
        let locks = locks.clone();
        async move { lock(&locks, last).await }
    });
    waiting(&client, 3).await;
    locks.clone().unlock(UnlockRequest { key: held }).await.unwrap();
    let held = tokio::time::timeout(wait::TIMEOUT, next).await.expect("its turn").unwrap().unwrap();
    assert!(!last.is_finished(), "two have the lock");
    held.release().await.unwrap();
    tokio::time::timeout(wait::TIMEOUT, last).await.expect("its turn").unwrap();
}
