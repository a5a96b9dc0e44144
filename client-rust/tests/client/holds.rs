//! The state of a lock, where a fake node can arrange what the conformance suite cannot.

use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{Client, ErrorKind, HoldState, KeyRange, Leadership, LockGuard, LossReason};
use d_engine_fake_nodes::store::Store;
use d_engine_proto::ErrorCode;
use futures_util::FutureExt;

use crate::fake_store::{Break, FakeStore, How, client, delete, eventually, nodes, put, soon};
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
    let second = client(&nodes);
    second.grant_lease(LONG).id(first.lease()).await.unwrap();
    let joined = second.put(first.key(), "second").lease(first.lease()).await.unwrap();
    assert_eq!(joined.header.revision, first.token().revision);
    let lease = first.lease();
    nodes[0].set(|script| script.deaf = false);
    assert_lost(first, LossReason::ClusterRestored).await;
    // The first holder's release has left this lease alone.
    assert_eq!(second.revoke_lease(lease).await.unwrap().deleted, 1);
}

#[tokio::test]
async fn a_release_leaves_the_lease_of_a_slow_rolled_back_server_alone() {
    let nodes = nodes(1, &FakeStore::new());
    nodes[0].set(|script| script.mute = true);
    let first = acquire(&client(&nodes), LONG).await;
    nodes[0].set(|script| script.store = Store::new());
    let (second, lease) = (client(&nodes), first.lease());
    second.grant_lease(LONG).id(lease).await.unwrap();
    second.put(first.key(), "second").lease(lease).await.unwrap();
    // Longer than a brief hold, and than a holder waits for the reason of a loss.
    nodes[0].behave(Behaviour::Slow(Duration::from_millis(600)));
    second.put("later", "").await.unwrap();
    assert_eq!(first.release_within(LONG).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
    assert_eq!(second.revoke_lease(lease).await.unwrap().deleted, 1);
}

#[tokio::test]
async fn close_releases_a_lock_although_the_client_is_dropped_at_once() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    client.abort();
    client.abort();
    assert_eq!(guard.hold_state(), HoldState::Lost(LossReason::ClientClosed));
    drop((guard, client));
    eventually("the lock is free", || store.leases().is_empty()).await;
}

#[tokio::test]
async fn close_in_an_outage_does_not_take_the_call_timeout() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let day = Duration::from_secs(24 * 3600);
    let client = super::support::client(&[&nodes[0]], day);
    let (_held, dropped) = (acquire(&client, LONG).await, client.lock("other").acquire().await.unwrap());
    drop(nodes);
    drop(dropped);
    assert!(tokio::time::timeout(super::support::TIMEOUT, client.close_within(day)).await.unwrap());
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
    client.abort();
    assert_eq!(write.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert_lost(guard, LossReason::ClientClosed).await;
    assert_eq!(store.leases().len(), 1);
}

#[tokio::test]
async fn a_release_does_not_take_an_attached_key_for_that_of_the_holder() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.mute = true);
    let client = client(&nodes);
    for is_deleted in [false, true, false, true] {
        let guard = acquire(&client, LONG).await;
        client.put("attached", "").lease(guard.lease()).await.unwrap();
        if is_deleted {
            delete_key(&store, &guard);
        }
        assert_eq!(guard.release().await.is_err(), is_deleted);
    }
}

#[tokio::test]
async fn a_release_does_not_take_another_clients_key_for_that_of_the_holder() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.mute = true);
    let (holder, other) = (client(&nodes), client(&nodes));
    other.delete("opens a session").await.unwrap();
    let guard = acquire(&holder, LONG).await;
    let entry = other.range(KeyRange::prefix("l/")).await.unwrap().kvs.remove(0);
    other.put("attached", "").lease(entry.lease.unwrap()).await.unwrap();
    other.delete(entry.key).await.unwrap();
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
}

/// The work ends the hold itself, so that nothing is polled between the end and its next `await`.
#[tokio::test]
async fn work_gets_nothing_from_the_client_after_its_hold_has_ended() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let (client, jobs) = (client(&nodes), KeyRange::prefix("jobs/"));
    let (mut watch, cache) = (client.watch_range(jobs.clone()).await.unwrap(), client.cache(jobs).await.unwrap());
    let (mut changes, mut leaders) = (cache.changes(), client.election("other").observe().await.unwrap());
    let first = store.apply(&[put("jobs/1", "")]);
    let last = client.put("jobs/2", "").await.unwrap().header.revision;
    cache.wait_for(last).await.unwrap();
    let inner = client.election("e").ttl(LONG).campaign("me").await.unwrap();
    for step in 0..6 {
        let guard = acquire(&client, LONG).await;
        assert_eq!(guard.while_held(async { 7 }).await, Some(7));
        let mut went_on = false;
        let work = async {
            let _ = guard.release_within(LONG).now_or_never();
            match step {
                0 => drop(watch.next().await),
                1 => drop(changes.next().await),
                2 => drop(leaders.next().await),
                3 => drop(cache.wait_for(last).await),
                4 => drop(client.put("late", "").await),
                _ => return,
            }
            went_on = true;
        };
        assert_eq!(guard.while_held(inner.while_leader(work)).await, None, "step {step}");
        assert!(!went_on, "step {step}");
        assert_eq!(guard.while_held(async { unreachable!() }).await, None::<()>);
    }
    assert_eq!(client.get("late").await.unwrap().kv, None);
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].revision().get(), first);
}

#[tokio::test]
async fn draining_a_backlog_lets_other_tasks_run() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let cache = client(&nodes).cache(KeyRange::prefix("jobs/")).await.unwrap();
    let mut changes = cache.changes();
    store.apply(&(0..1000).map(|job| put(&format!("jobs/{job}"), "")).collect::<Vec<_>>());
    changes.next().await.unwrap();
    let other = tokio::spawn(async {});
    for _ in 0..500 {
        changes.next().await.unwrap();
    }
    assert!(other.is_finished());
    assert_eq!(std::iter::from_fn(|| changes.next().now_or_never()).count(), 499, "synchronous code cannot yield");
}

#[tokio::test]
async fn work_that_blocks_on_the_client_after_its_hold_has_ended_does_not_hang() {
    let nodes = nodes(1, &FakeStore::new());
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let work = async {
        client.abort();
        assert!((0..1_000_000).any(|_| client.get("k").into_future().now_or_never().is_some()));
    };
    assert_eq!(guard.while_held(work).await, None, "a close may have cut the work short");
}

#[tokio::test]
async fn work_that_closes_its_own_client_is_dropped_and_its_lock_released() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    assert_eq!(soon("the work ends", guard.while_held(client.close_within(LONG))).await, None);
    eventually("the lock is free", || store.leases().is_empty()).await;
}

#[tokio::test]
async fn no_work_begins_while_the_client_closes() {
    let nodes = nodes(1, &FakeStore::new());
    let client = client(&nodes);
    let (first, second) = (acquire(&client, LONG).await, client.lock("second").ttl(LONG).acquire().await.unwrap());
    let work = first.begin_work().unwrap();
    let mut closed = Box::pin(client.close_within(LONG));
    assert_eq!(closed.as_mut().now_or_never(), None);
    assert!(second.is_held());
    let error = second.begin_work().unwrap_err();
    assert!(error.remedy().starts_with("Stop the work"), "{error}");
    drop(work);
    assert!(soon("the client closes", closed).await);
}

#[tokio::test]
async fn work_that_is_not_awaited_still_gets_a_moment_to_end() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let work = guard.begin_work().unwrap();
    work.skip_wait();
    let mut closed = Box::pin(client.close_within(LONG));
    assert_eq!(closed.as_mut().now_or_never(), None);
    drop(work);
    assert!(soon("the client closes", closed).await);
    assert!(store.leases().is_empty());
}

#[tokio::test]
async fn work_that_finishes_while_the_client_closes_releases_without_an_error() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let _work = guard.begin_work().unwrap();
    client.abort();
    assert_eq!(guard.hold_state(), HoldState::Lost(LossReason::ClientClosed));
    assert!(!soon("the client closes", client.close_within(Duration::ZERO)).await);
    assert_eq!(store.leases().len(), 1, "its work still runs");
    guard.release().await.unwrap();
    assert!(store.leases().is_empty());
}

#[tokio::test]
async fn no_release_after_a_close_succeeds_while_the_key_exists() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let _work = guard.begin_work().unwrap();
    assert!(!soon("the client closes", client.close_within(Duration::ZERO)).await);
    nodes[0].behave(Behaviour::Silent);
    let release = || guard.release_within(Duration::from_millis(300));
    let (first, concurrent) = tokio::join!(release(), release());
    assert!(first.is_err() && concurrent.is_err() && release().await.is_err());
    assert_eq!(store.leases().len(), 1);
}

#[tokio::test]
async fn work_that_outlives_its_client_keeps_the_lock_of_an_interrupted_write() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let guard = acquire(&client, LONG).await;
    let (_work, revision) = (guard.begin_work().unwrap(), store.revision());
    nodes[0].behave(Behaviour::ApplyAndHang);
    let write = tokio::spawn(client.put("k", "v").into_future());
    eventually("the write has arrived", || store.revision() > revision).await;
    nodes[0].behave(Behaviour::Serve);
    client.abort();
    assert_eq!(write.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(store.leases().len(), 1);
}

#[tokio::test]
async fn leader_only_work_runs_in_a_task_and_ends_with_its_client() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let (election, (started, mut starts)) = (client.election("e").ttl(LONG), tokio::sync::mpsc::channel(1));
    let leader = tokio::spawn(async move {
        let work = async |leadership: Arc<Leadership>| {
            started.send(leadership.token()).await.unwrap();
            std::future::pending::<Result<(), String>>().await
        };
        election.lead("me", work).await
    });
    soon("the work", starts.recv()).await.unwrap();
    assert!(soon("the client closes", client.close_within(LONG)).await);
    assert_eq!(leader.await.unwrap().unwrap(), None);
    assert!(store.leases().is_empty());
}

#[tokio::test]
async fn a_candidate_returns_a_value_that_is_too_large() {
    let nodes = nodes(1, &FakeStore::new());
    let election = client(&nodes).election("e");
    let lead = election.lead(vec![0; 2 << 20], async |_| Ok::<(), String>(()));
    assert_eq!(soon("the error", lead).await.unwrap_err().kind(), ErrorKind::ResourceExhausted);
}
