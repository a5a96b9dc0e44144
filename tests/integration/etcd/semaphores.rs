//! etcd's lock and a semaphore of the same name never have holders at the same time.

use std::time::Duration;

use d_engine_client::ErrorKind;
use d_engine_proto::v3lockpb::lock_client::LockClient;
use d_engine_proto::v3lockpb::{LockRequest, UnlockRequest};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use tonic::transport::Endpoint;

const TTL: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn etcds_lock_waits_for_all_holders_of_a_semaphore_and_then_excludes_it() {
    // etcd's calls below send no timeout.
    let extra = "[network]\ncall_timeout_ms = 60000\n".to_owned();
    let cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.nodes()[0].address)).unwrap();
    let mut locks = LockClient::new(endpoint.connect_lazy());
    let client = cluster.client(TIMEOUT);
    let pool = client.semaphore("pool", 5).ttl(TTL);
    let held = [pool.clone().acquire().await.unwrap(), pool.clone().acquire().await.unwrap()];

    let lease = client.grant_lease(TTL).await.unwrap().lease.get().cast_signed();
    let locking = tokio::spawn({
        let mut locks = locks.clone();
        async move { locks.lock(LockRequest { name: "pool".into(), lease }).await.unwrap().into_inner().key }
    });
    wait::until("etcd's client to wait", TIMEOUT, || async { pool.status().await.unwrap().waiters.pop() }).await;
    for guard in held.into_iter().rev() {
        assert_eq!(pool.clone().acquire_now().await.unwrap_err().kind(), ErrorKind::Locked, "it overtook the lock");
        assert!(!locking.is_finished(), "the lock and the semaphore are both held");
        guard.release().await.unwrap();
    }
    let key = tokio::time::timeout(TIMEOUT, locking).await.expect("its turn").unwrap();
    let error = pool.clone().timeout(TIMEOUT).acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "{error}");
    assert!(error.message().contains(&format!("the client with lease {lease}")), "{error}");
    locks.unlock(UnlockRequest { key }).await.unwrap();
    assert!(pool.acquire_now().await.unwrap().is_held());
}
