//! The state of a lock, where a fake node can arrange what the conformance suite cannot.

use std::time::Duration;

use d_engine_client::{Client, ErrorKind, HoldState, LockGuard, LossReason};
use d_engine_fake_nodes::store::Store;
use d_engine_proto::ErrorCode;
use futures_util::FutureExt;

use crate::fake_store::{Break, FakeStore, How, client, delete, eventually, nodes, soon};
use crate::support::Behaviour;

/// No renewal is due during a test.
const LONG: Duration = Duration::from_secs(3600);
/// A renewal is soon due, and has time on a busy machine.
const SHORT: Duration = Duration::from_secs(12);

async fn acquire(client: &Client, ttl: Duration) -> LockGuard {
    soon("the lock", client.lock("l").ttl(ttl).acquire()).await.unwrap()
}

fn delete_key(store: &FakeStore, guard: &LockGuard) {
    store.apply(&[delete(str::from_utf8(&guard.key()).unwrap())]);
}

/// Waits for the loss without `lost`, and checks that every other way of asking agrees.
async fn assert_lost(guard: LockGuard, reason: LossReason) {
    eventually("the lock is lost", || !guard.is_held()).await;
    assert_eq!((guard.hold_state(), guard.remaining()), (HoldState::Lost(reason), Duration::ZERO));
    assert_eq!(guard.lost().now_or_never(), Some(()));
    for error in [guard.check().unwrap_err(), guard.release().await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::LeaseNotFound);
        assert!(error.message().ends_with(&reason.to_string()), "{error}");
    }
}

/// A permission was revoked and granted again, or one address has passed to another cluster.
#[tokio::test]
async fn a_holder_watches_its_key_again_after_the_watch_was_rejected() {
    for code in [ErrorCode::FailedPrecondition, ErrorCode::WrongCluster] {
        let store = FakeStore::new();
        let nodes = nodes(1, &store);
        nodes[0].set(|script| script.breaks.push_back(Break { after: 0, how: How::EndWatches(code) }));
        let guard = acquire(&client(&nodes), LONG).await;
        eventually("the key is watched again", || nodes[0].seen(|script| script.creates.len() > 1)).await;
        assert!(guard.is_held(), "{code:?}");
        delete_key(&store, &guard);
        assert_lost(guard, LossReason::KeyDeleted).await;
        assert_eq!(store.leases(), [0; 0]);
    }
}

#[tokio::test]
async fn a_renewal_finds_a_deletion_that_no_watch_reports() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.mute = true);
    let guard = acquire(&client(&nodes).namespace("tenant/"), SHORT).await;
    eventually("the lease is renewed twice", || nodes[0].renewals() > 1).await;
    assert!(guard.is_held());
    client(&nodes).namespace("tenant/").delete(guard.key()).await.unwrap();
    assert_lost(guard, LossReason::KeyDeleted).await;
}

#[tokio::test]
async fn a_release_finds_a_deletion_that_no_watch_has_reported() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.mute = true);
    let guard = acquire(&client(&nodes), LONG).await;
    delete_key(&store, &guard);
    assert_eq!(guard.release_within(LONG).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
    assert_lost(guard, LossReason::KeyDeleted).await;
}

/// A busy machine may give up on the reason, so the test tries until it has one.
#[tokio::test]
async fn a_revoked_lease_is_told_from_a_deleted_key() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let revoke = async || {
        let guard = acquire(&client, LONG).await;
        store.end_lease(guard.lease().get());
        guard.lost().await;
        guard.hold_state()
    };
    soon("the reason", async { while revoke().await != HoldState::Lost(LossReason::Revoked) {} }).await;
}

#[tokio::test]
async fn a_rolled_back_server_that_issues_the_same_lease_again_does_not_make_two_holders() {
    let nodes = nodes(1, &FakeStore::new());
    nodes[0].set(|script| script.mute = true);
    let first = acquire(&client(&nodes), SHORT).await;
    // The first holder's renewals wait until the lease exists again.
    nodes[0].set(|script| (script.deaf, script.store) = (true, Store::new()));
    let second = client(&nodes).lock("l").ttl(LONG).label("second").acquire().await.unwrap();
    assert_eq!((first.lease(), first.token()), (second.lease(), second.token()));
    nodes[0].set(|script| script.deaf = false);
    assert_lost(first, LossReason::ClusterRestored).await;
    // The first holder's release has left this lease alone.
    second.release().await.unwrap();
}

#[tokio::test]
async fn close_releases_a_lock_although_the_client_is_dropped_at_once() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    client.close();
    client.close();
    assert_eq!(guard.hold_state(), HoldState::Lost(LossReason::ClientClosed));
    drop((guard, client));
    eventually("the lock is free", || store.leases().is_empty()).await;
}

#[tokio::test]
async fn close_keeps_a_lock_under_which_a_write_may_still_be_applied() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let revision = store.revision();
    nodes[0].behave(Behaviour::ApplyAndHang);
    let write = tokio::spawn(client.put("k", "v").into_future());
    eventually("the write has arrived", || store.revision() > revision).await;
    nodes[0].behave(Behaviour::Serve);
    client.close();
    assert_eq!(write.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert_lost(guard, LossReason::ClientClosed).await;
    assert_eq!(store.leases().len(), 1);
}
