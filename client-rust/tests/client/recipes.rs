//! Locks and elections on a fake store, whose leases end when a test ends them.

use std::time::Duration;

use d_engine_client::{CancellationToken, Client, Compare, ErrorKind, LockGuard, Op, Outcome, Revision, Txn};
use d_engine_proto::v1;
use futures_util::FutureExt;

use super::fake_store;
use super::fake_store::{FakeStore, client, delete, eventually, nodes, put, soon};
use super::support::FakeNode;

fn entries(store: &FakeStore) -> Vec<v1::KeyValue> {
    let mut entries = store.list(&v1::KeyRange::default(), store.revision());
    entries.sort_by_key(|kv| kv.create_revision);
    entries
}

async fn acquire(nodes: &[FakeNode]) -> LockGuard {
    soon("the lock", client(nodes).lock("l").acquire()).await.unwrap()
}

#[tokio::test]
async fn a_lock_passes_on_in_the_order_of_asking_and_wakes_one_at_a_time() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let first = acquire(&nodes).await;
    let mut waiting = Vec::new();
    for count in 2..=6 {
        let client = client(&nodes);
        waiting.push(tokio::spawn(async move { client.lock("l").acquire().await }));
        eventually("it is in the queue", || entries(&store).len() == count).await;
        // The holder watches its own key.
        eventually("it waits", || nodes[0].seen(|script| script.creates.len()) == count).await;
    }
    let (mut token, mut held) = (first.token(), first);
    for next in waiting {
        assert!(held.is_held());
        let lists = nodes[0].seen(|script| script.lists);
        soon("the release", held.release()).await.unwrap();
        held = soon("the next holder", next).await.unwrap().unwrap();
        assert!(held.token() > token, "{} after {token}", held.token());
        token = held.token();
        assert_eq!(entries(&store)[0].create_revision, token.revision.get());
        assert_eq!(nodes[0].seen(|script| script.lists), lists + 1, "more than one claimant was woken");
    }
    drop(held);
    eventually("a dropped lock is released", || entries(&store).is_empty() && store.leases().is_empty()).await;
}

#[tokio::test]
async fn a_waiter_whose_predecessor_gives_up_does_not_overtake_the_holder() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = acquire(&nodes).await;
    let mut tasks = Vec::new();
    for count in [2, 3] {
        let client = client(&nodes);
        tasks.push(tokio::spawn(async move { client.lock("l").acquire().await }));
        eventually("it is in the queue", || entries(&store).len() == count).await;
    }
    eventually("both wait", || nodes[0].seen(|script| script.creates.len()) == 3).await;
    let lists = nodes[0].seen(|script| script.lists);
    let last = tasks.pop().unwrap();
    tasks.pop().unwrap().abort();
    eventually("a cancelled claim is withdrawn", || entries(&store).len() == 2 && store.leases().len() == 2).await;
    eventually("the last one looks again", || nodes[0].seen(|script| script.lists) > lists).await;
    eventually("the last one waits again", || nodes[0].seen(|script| script.creates.len()) == 4).await;
    assert!(held.is_held() && !last.is_finished());
    held.release().await.unwrap();
    assert!(soon("the last one", last).await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn an_attempt_takes_a_free_lock_and_leaves_no_trace_at_a_taken_one() {
    // A claim that timed out during its grant would leave a lease, which fake nodes never expire.
    crate::virtual_time::start();
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let lock = client(&nodes).lock("l").value("me");
    let held = lock.clone().acquire_now().await.unwrap();
    assert_eq!(entries(&store)[0].value, "me");
    assert_eq!(lock.clone().acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    let locked = lock.clone().acquire_now().await.unwrap_err();
    assert_eq!((locked.kind(), locked.outcome()), (ErrorKind::Locked, Outcome::NotApplied), "{locked}");
    assert_eq!((entries(&store).len(), store.leases().len()), (1, 1));
    let error = lock.timeout(Duration::from_millis(200)).acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DeadlineExceeded, "{error}");
    eventually("the claim that ran out of time is withdrawn", || store.leases().len() == 1).await;
    assert!(held.is_held());
}

#[tokio::test]
async fn a_lock_is_released_by_reference_while_a_task_waits_for_its_loss() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = std::sync::Arc::new(acquire(&nodes).await);
    let watcher = tokio::spawn({
        let held = held.clone();
        async move { held.lost().await }
    });
    for _ in 0..2 {
        held.release_within(fake_store::TIMEOUT).await.unwrap();
        assert!(!held.is_held() && store.leases().is_empty());
    }
    soon("the watcher", watcher).await.unwrap();

    let lead = client(&nodes).election("e").campaign("me").await.unwrap();
    lead.proclaim_within("me again", fake_store::TIMEOUT).await.unwrap();
    let cancelled = CancellationToken::new();
    cancelled.cancel();
    let error = lead.proclaim_by(&client(&nodes).cancelled_by(cancelled), "not any more").await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Cancelled, Outcome::NotApplied), "{error}");
    assert_eq!(client(&nodes).election("e").leader().await.unwrap().unwrap().value, "me again");
    lead.resign_within(fake_store::TIMEOUT).await.unwrap();
    lead.resign_within(fake_store::TIMEOUT).await.unwrap();
    assert!(!lead.is_leader() && store.leases().is_empty());
}

#[tokio::test]
async fn a_transaction_with_the_condition_of_a_holder_fails_once_the_lock_or_the_lead_is_gone() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let held = client.lock("l").acquire().await.unwrap();
    let lead = client.election("e").campaign("me").await.unwrap();
    let conditions = [held.still_held(), lead.still_leads()];
    let write = async |condition: &Compare| {
        let write = Txn::new().when(condition.clone()).then(Op::put("guarded", "x"));
        client.txn(write).await.unwrap().succeeded
    };
    assert_eq!([write(&conditions[0]).await, write(&conditions[1]).await], [true, true]);
    held.release().await.unwrap();
    assert_eq!([write(&conditions[0]).await, write(&conditions[1]).await], [false, true]);
    lead.resign().await.unwrap();
    assert_eq!([write(&conditions[0]).await, write(&conditions[1]).await], [false, false]);
}

/// A program that ends drops its last lock and closes its client.
#[tokio::test]
async fn a_lock_that_is_dropped_right_before_the_client_closes_is_released() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    for _ in 0..20 {
        let client = client(&nodes);
        let held = client.lock("l").acquire().await.unwrap();
        drop(held);
        assert!(client.close_within(fake_store::TIMEOUT).await);
        assert_eq!(store.leases(), [0; 0], "the next holder would have to wait for its time to live");
    }
}

/// In other languages, a client is often closed right after the release of a lease or a lock was cancelled.
#[tokio::test]
async fn a_client_that_is_to_close_waits_for_what_is_given_up_and_takes_no_call_meanwhile() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let keeper = client.keep_lease(Duration::from_secs(60)).await.unwrap();
    drop(client.lock("l").acquire().await.unwrap());
    let mut revocation = Box::pin(keeper.revoke());
    assert!(revocation.as_mut().now_or_never().is_none());
    let mut closed = Box::pin(client.close_and_release_within(Duration::ZERO, fake_store::TIMEOUT));
    assert!(closed.as_mut().now_or_never().is_none(), "it does not wait");
    assert_eq!(client.get("k").await.unwrap_err().kind(), ErrorKind::Closed);
    revocation.await.unwrap();
    soon("the end of both", closed).await;
    assert_eq!(store.leases(), [0; 0]);
}

#[tokio::test]
async fn a_client_that_is_closed_releases_what_it_holds_but_not_what_a_late_write_might_need() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let (lock, lead) = (client.lock("l"), client.election("e"));
    let held = (lock.acquire().await.unwrap(), lead.campaign("me").await.unwrap());
    let kept = client.keep_lease(Duration::from_secs(60)).await.unwrap();
    assert!(client.close_within(fake_store::TIMEOUT).await);
    assert_eq!(store.leases(), [kept.id().get()], "the next holder would have to wait for its time to live");
    assert_eq!((held.0.is_held(), held.1.is_leader()), (false, false));
    soon("the loss", held.0.lost()).await;
    assert_eq!(held.0.release().await.unwrap_err().kind(), ErrorKind::LeaseNotFound);

    let client = fake_store::client(&nodes);
    let held = client.lock("l").acquire().await.unwrap();
    nodes[0].set(|script| script.deaf = true);
    let mut interrupted = Box::pin(client.renew_lease(kept.id()).into_future());
    assert!(interrupted.as_mut().now_or_never().is_none());
    assert!(!client.close_and_release_within(Duration::from_millis(50), fake_store::TIMEOUT).await);
    assert_eq!(store.leases(), [kept.id().get(), held.lease().get()]);
}

#[tokio::test]
async fn keys_below_the_name_that_are_no_claims_are_in_nobodys_way() {
    let store = FakeStore::new();
    store.apply(&[put("l/notes", "x"), put("l/sub/00000000000000aa", "x"), put("l", "x")]);
    let nodes = nodes(1, &store);
    drop(client(&nodes).lock("l").acquire_now().await.unwrap());
}

#[tokio::test]
async fn a_waiter_whose_lease_has_ended_joins_again() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = acquire(&nodes).await;
    let waiting = tokio::spawn({
        let client = client(&nodes);
        async move { client.lock("l").ttl(Duration::from_secs(5)).acquire().await }
    });
    let entry = || {
        let entries = entries(&store);
        assert!(entries.len() <= 2, "{entries:?}");
        entries.get(1).map(|entry| entry.lease)
    };
    eventually("it is in the queue", || entry().is_some()).await;
    let lost = entry();
    store.end_lease(lost.unwrap());
    eventually("it has another place", || entry().is_some_and(|lease| Some(lease) != lost)).await;
    held.release().await.unwrap();
    assert!(soon("its turn", waiting).await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn a_lock_and_a_campaign_wait_for_a_cluster_that_starts_later() {
    let address = nodes(1, &FakeStore::new())[0].address.clone();
    let client = Client::builder().endpoints([&address]).call_timeout(Duration::from_millis(300)).build().unwrap();
    let election = client.election("e");
    let starts = async {
        // Two timeouts, so that the first requests of the lock and the campaign have failed.
        for _ in 0..2 {
            assert!(client.check_connection().await.unwrap_err().kind().is_outage());
        }
        let nodes = [fake_store::start_at(1, &FakeStore::new(), &address)];
        fake_store::introduce(&nodes);
        nodes
    };
    let all = async { tokio::join!(client.lock("l").acquire(), election.campaign("me"), starts) };
    let (guard, leadership, _nodes) = soon("the lock and the leadership", all).await;
    assert!(guard.unwrap().is_held() && leadership.unwrap().is_leader());
}

#[tokio::test]
async fn a_holder_out_of_contact_stops_believing_and_its_token_is_smaller_than_the_next() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = client(&nodes).lock("l").ttl(Duration::from_secs(5)).acquire().await.unwrap();
    let next = tokio::spawn({
        let client = client(&nodes);
        async move { client.lock("l").ttl(Duration::from_secs(3600)).acquire().await }
    });
    eventually("the next one waits", || entries(&store).len() == 2).await;
    nodes[0].set(|script| script.deaf = true);
    soon("the loss", held.lost()).await;
    assert!(!held.is_held());
    assert_eq!(held.remaining(), Duration::ZERO);
    store.end_lease(held.lease().get());
    let next = soon("the next holder", next).await.unwrap().unwrap();
    assert!(next.token() > held.token());
}

#[tokio::test]
async fn a_lock_whose_key_is_deleted_by_hand_is_lost() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = acquire(&nodes).await;
    let key = String::from_utf8(entries(&store)[0].key.to_vec()).unwrap();
    store.apply(&[delete(&key)]);
    // The loss must be noticed even if the deletion has been compacted by then.
    store.apply(&[put("x", "1")]);
    store.compact(store.revision());
    soon("the loss", held.lost()).await;
}

#[tokio::test]
async fn leaders_follow_each_other_and_observers_hear_the_last_word_of_each() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let election = client(&nodes).election("e");
    let mut observer = election.observe().await.unwrap();
    let mut heard = async || soon("news", observer.next()).await.unwrap().unwrap();
    assert_eq!(heard().await, None);
    assert_eq!(election.leader().await.unwrap(), None);

    let first = soon("the campaign", election.campaign("a")).await.unwrap();
    let leader = heard().await.unwrap();
    assert_eq!((&leader.value[..], leader.token), (&b"a"[..], first.token()));
    assert_eq!(election.leader().await.unwrap(), Some(leader));

    let second = tokio::spawn({
        let election = client(&nodes).election("e");
        async move { election.campaign("b").await }
    });
    eventually("the second candidate waits", || entries(&store).len() == 2).await;
    first.proclaim("a again").await.unwrap();
    first.proclaim("a at last").await.unwrap();
    loop {
        let leader = heard().await.unwrap();
        assert_eq!(leader.token, first.token(), "a candidate was taken for the leader");
        if leader.value == "a at last" {
            break;
        }
    }
    let token = first.token();
    first.resign().await.unwrap();
    let second = soon("the succession", second).await.unwrap().unwrap();
    let leader = heard().await.unwrap();
    assert_eq!((&leader.value[..], leader.token), (&b"b"[..], second.token()));
    assert!(second.token() > token && second.is_leader());

    store.end_lease(second.lease().get());
    assert_eq!(heard().await, None);
    let error = second.proclaim("still me").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::LeaseNotFound, "{error}");
    assert!(entries(&store).is_empty(), "a deposed leader was heard");
    soon("the loss", second.lost()).await;
    assert_eq!(second.resign().await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
}

#[tokio::test]
async fn a_lock_in_a_namespace_is_another_lock() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let _held = acquire(&nodes).await;
    let other = client(&nodes).namespace("tenant/").lock("l").acquire_now().await.unwrap();
    assert!(entries(&store).iter().any(|kv| kv.key.starts_with(b"tenant/l/")));
    assert!(other.token().revision > Revision(1));
}

/// Makes the client know the leader and have a session, as it then sends a grant and a key together.
async fn connected(nodes: &[FakeNode]) -> Client {
    let client = client(nodes);
    client.delete("nothing").await.unwrap();
    client
}

#[tokio::test]
async fn a_key_that_overtakes_its_grant_is_written_again() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = connected(&nodes).await;
    nodes[0].set(|script| script.grants_after = Duration::from_millis(200));
    let held = client.lock("l").acquire_now().await.unwrap();
    let _registration = soon("the registration", client.register("r", "up").into_future()).await.unwrap();
    assert_eq!((entries(&store).len(), store.leases().len()), (2, 2));
    assert_eq!(entries(&store)[0].create_revision, held.token().revision.get());
}

#[tokio::test]
async fn a_lease_that_has_the_drawn_id_is_neither_used_nor_revoked() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let client = connected(&nodes).await;
    let collide = || nodes[0].set(|script| script.store.lock().collisions = 1);
    collide();
    let held = soon("the lock", client.lock("l").acquire()).await.unwrap();
    collide();
    let registration = soon("the registration", client.register("r", "up").into_future()).await.unwrap();
    assert_eq!((entries(&store).len(), store.leases().len()), (2, 4));
    held.release().await.unwrap();
    registration.close().await.unwrap();
    assert!(client.close_within(fake_store::TIMEOUT).await);
    assert_eq!((entries(&store).len(), store.leases().len()), (0, 2));
}

#[tokio::test]
async fn a_claim_that_ends_without_a_response_withdraws_its_key() {
    // The node then applies the grant and the key in the order of their arrival.
    crate::virtual_time::start();
    for is_lock in [true, false] {
        let store = FakeStore::new();
        let nodes = nodes(1, &store);
        let client = connected(&nodes).await;
        let mut claim = match is_lock {
            true => client.lock("l").acquire().map(drop).boxed(),
            false => client.register("r", "up").into_future().map(drop).boxed(),
        };
        nodes[0].set(|script| script.mute_grants = true);
        let written = eventually("the key exists", || !entries(&store).is_empty());
        tokio::select! {
            () = &mut claim => panic!("the grant has had a response"),
            () = written => {}
        }
        drop(claim);
        assert!(client.close_within(fake_store::TIMEOUT).await);
        assert_eq!((entries(&store).len(), store.leases().len()), (0, 1), "lock: {is_lock}");
    }
}

#[tokio::test]
async fn a_waiter_whose_key_was_deleted_joins_again_before_it_holds() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    let held = acquire(&nodes).await;
    let waiting = tokio::spawn(client(&nodes).lock("l").acquire());
    eventually("it waits", || nodes[0].seen(|script| script.creates.len()) == 2).await;
    let deleted = entries(&store)[1].key.clone();
    store.apply(&[delete(str::from_utf8(&deleted).unwrap())]);
    held.release().await.unwrap();
    assert_ne!(soon("its turn", waiting).await.unwrap().unwrap().key(), deleted);
}
