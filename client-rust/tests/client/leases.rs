//! Leases, their keeper and namespaces against nodes that fail.

use std::time::{Duration, Instant};

use d_engine_client::{Client, ErrorKind, KeyRange, LeaseId, LeaseKeeper, LeaseState, LossReason, NodeId};

use super::support::{Behaviour, TIMEOUT, client, cluster, elect, eventually, not_leader, tasks};

/// Long enough for renewals on a busy machine, short enough to expire within a test.
const TTL: Duration = Duration::from_secs(12);

async fn keeper(client: &Client) -> LeaseKeeper {
    tokio::time::timeout(TIMEOUT, client.keep_lease(TTL).into_future()).await.unwrap().unwrap()
}

async fn lost(keeper: &LeaseKeeper) {
    tokio::time::timeout(TIMEOUT, keeper.lost()).await.unwrap();
    assert_eq!((keeper.state(), keeper.is_alive()), (LeaseState::Lost, false));
    assert_eq!(keeper.remaining(), Duration::ZERO);
}

#[tokio::test]
async fn a_lease_goes_through_its_lifecycle() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let granted = client.grant_lease(Duration::from_secs(9)).id(LeaseId(77)).await.unwrap();
    assert_eq!((granted.lease, granted.ttl), (LeaseId(77), Duration::from_secs(9)));
    let taken = client.grant_lease(TTL).id(LeaseId(77)).await.unwrap_err();
    assert_eq!(taken.kind(), ErrorKind::LeaseExists);
    for key in ["b", "a"] {
        assert_eq!(client.put(key, "v").lease(LeaseId(77)).await.unwrap().lease, Some(LeaseId(77)));
    }
    assert_eq!(client.renew_lease(LeaseId(77)).await.unwrap().ttl, Duration::from_secs(9));
    let left = client.lease_time_to_live(LeaseId(77)).keys().await.unwrap();
    assert_eq!((left.key_count, left.keys), (2, vec!["a".into(), "b".into()]));
    for _ in 0..4 {
        client.grant_lease(TTL).await.unwrap();
    }
    let all = client.leases().all().await.unwrap();
    assert_eq!(all.iter().map(|lease| lease.lease).collect::<Vec<_>>().len(), 5);
    assert_eq!(all.last().unwrap().key_count, 2);
    assert_eq!(client.revoke_lease(LeaseId(77)).await.unwrap().deleted, 2);
    assert_eq!(client.get("a").await.unwrap().kv, None);
    assert_eq!(client.revoke_lease(LeaseId(77)).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
    assert_eq!(client.renew_lease(LeaseId(77)).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
}

#[tokio::test]
async fn a_lease_that_exists_is_kept_alive_by_who_adopts_it() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let lease = client.grant_lease(TTL).await.unwrap().lease;
    let keeper = client.keep_alive(lease).await.unwrap();
    assert_eq!((keeper.id(), keeper.ttl(), keeper.state()), (lease, TTL, LeaseState::Alive));
    let renewals = nodes[0].renewals();
    eventually("it is renewed", || nodes[0].renewals() > renewals + 1).await;
    keeper.revoke().await.unwrap();
    assert_eq!(client.keep_alive(lease).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);
}

#[tokio::test]
async fn a_lease_lives_although_there_was_no_leader_for_longer_than_that() {
    let ttl = Duration::from_secs(5);
    let nodes = cluster(1);
    nodes[0].behave(Behaviour::Refuse(not_leader(None)));
    nodes[0].script.lock().leader = None;
    let client = client(&[&nodes[0]], TIMEOUT);
    let (begun, pending) = (Instant::now(), tokio::spawn(client.keep_lease(ttl).into_future()));
    eventually("the lease would be over", || begun.elapsed() > ttl).await;
    elect(&nodes, 0, 1);
    assert!(pending.await.unwrap().unwrap().is_alive());
}

#[tokio::test]
async fn without_a_control_stream_a_keeper_renews_through_the_current_leader() {
    let nodes = cluster(3);
    nodes[0].store().lock().lacks_control_stream = true;
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = keeper(&client).await;
    assert_eq!(keeper.ttl(), TTL);
    eventually("the first leader was asked", || nodes[0].renewals() > 1).await;
    elect(&nodes, 1, 2);
    eventually("the second leader was asked", || nodes[1].renewals() > 1).await;
    // The leader stops answering, and another one is elected.
    nodes[1].behave(Behaviour::Silent);
    let before = nodes[1].renewals();
    eventually("a renewal is not answered", || nodes[1].renewals() > before).await;
    elect(&nodes, 2, 3);
    eventually("the third leader was asked", || nodes[2].renewals() > 1).await;
    assert_eq!(keeper.state(), LeaseState::Alive);
}

#[tokio::test]
async fn a_lease_is_lost_when_a_restored_cluster_responds_although_no_renewal_is_due() {
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = client.keep_lease(Duration::from_secs(3600)).await.unwrap();
    nodes.iter().for_each(|node| node.set(|script| script.header.epoch += 1));
    assert_eq!(client.get("k").await.unwrap_err().kind(), ErrorKind::WrongCluster);
    lost(&keeper).await;
}

#[tokio::test]
async fn a_lease_is_lost_when_another_cluster_responds_to_its_renewal_and_not_for_another_address() {
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = keeper(&client).await;
    nodes[2].set(|script| script.header.cluster_id += 1);
    elect(&nodes, 1, 2);
    nodes[0].behave(Behaviour::Garble);
    let begun = Instant::now();
    eventually("the next leader has renewed it", || begun.elapsed() + keeper.remaining() > TTL).await;
    eventually("that leader is known", || client.leader().is_some_and(|leader| leader.id == NodeId(2))).await;
    assert!(keeper.is_alive());

    nodes[1].set(|script| script.header.cluster_id += 1);
    lost(&keeper).await;
    assert_eq!(keeper.hold_state().loss(), Some(LossReason::ClusterRestored));
}

#[tokio::test]
async fn a_keeper_without_answers_is_suspect_and_then_lost() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = keeper(&client).await;
    let mut states = keeper.states();
    assert_eq!(*states.borrow_and_update(), LeaseState::Alive);
    nodes[0].behave(Behaviour::Silent);
    tokio::time::timeout(TIMEOUT, states.changed()).await.unwrap().unwrap();
    assert_eq!(*states.borrow_and_update(), LeaseState::Suspect);
    lost(&keeper).await;
    // Later answers of the servers do not matter any more.
    nodes[0].behave(Behaviour::Serve);
    client.put("k", "v").await.unwrap();
    assert_eq!(keeper.state(), LeaseState::Lost);
    assert_eq!(nodes[0].store().lock().granted, 1, "it is never granted again");
}

#[tokio::test]
async fn a_keeper_recovers_from_a_pause_of_the_servers() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = client.keep_lease(TTL).await.unwrap();
    let mut states = keeper.states();
    nodes[0].behave(Behaviour::Silent);
    let suspect = states.wait_for(|state| *state == LeaseState::Suspect);
    tokio::time::timeout(TIMEOUT, suspect).await.unwrap().unwrap();
    assert!(keeper.is_alive());
    nodes[0].behave(Behaviour::Serve);
    let alive = states.wait_for(|state| *state == LeaseState::Alive);
    tokio::time::timeout(TIMEOUT, alive).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_lease_that_does_not_exist_is_lost_at_once() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keeper = keeper(&client).await;
    nodes[0].store().lock().leases.clear();
    let states = keeper.states();
    lost(&keeper).await;
    assert_eq!(*states.borrow(), LeaseState::Lost);
    assert_eq!(nodes[0].renewals(), 1, "the first renewal told, long before the deadline");
}

#[tokio::test]
#[expect(unused_must_use, reason = "the compiler warns whoever does not hold a keeper")]
async fn a_keeper_stops_when_it_is_dropped_and_is_lost_when_its_client_closes_or_it_revokes() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    keeper(&client).await;
    let revoked = keeper(&client).await;
    revoked.revoke().await.unwrap();
    lost(&revoked).await;
    assert_eq!(nodes[0].store().lock().leases.len(), 1, "only the dropped one is left to end by itself");
    let closed = keeper(&client).await;
    client.abort();
    lost(&closed).await;
    eventually("nothing is left running", || tasks() == 0).await;
}

#[tokio::test]
async fn a_namespace_shows_its_own_keys_only_and_without_the_prefix() {
    let nodes = cluster(1);
    let root = client(&[&nodes[0]], TIMEOUT);
    // 0xff is the greatest byte, so the end of the range is not simply the prefix with its last byte incremented.
    let prefix = &b"a\xff"[..];
    let inner = root.namespace(&b"a"[..]).namespace(&b"\xff"[..]);
    for key in [&b"a"[..], b"a\xfe", b"a\xff", b"b"] {
        root.put(key, "outside").await.unwrap();
    }
    let keys = [&b"\0"[..], b"k", b"\xff", b"\xff\xff"];
    for key in keys {
        inner.put(key, key).await.unwrap();
        let full = [prefix, key].concat();
        assert_eq!(root.get(&full).await.unwrap().into_value().unwrap(), key);
        assert_eq!(inner.get(key).await.unwrap().kv.unwrap().key, key);
    }
    let all = inner.range(KeyRange::all()).all().await.unwrap();
    assert_eq!(all.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), keys);
    assert_eq!(inner.range(KeyRange::prefix(&b"\xff"[..])).all().await.unwrap().len(), 2);
    assert_eq!(inner.range(KeyRange::between("a", "l")).all().await.unwrap().len(), 1);
    let many = inner.get_many([&b"\xff"[..], b"nothing", b"k"]).await.unwrap().kvs;
    assert_eq!(many.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [&b"\xff"[..], b"k"]);
    assert_eq!(inner.put("", "v").await.unwrap_err().kind(), ErrorKind::InvalidArgument);

    let lease = root.grant_lease(TTL).await.unwrap().lease;
    inner.put("leased", "v").lease(lease).await.unwrap();
    root.put("leased", "v").lease(lease).await.unwrap();
    let left = inner.lease_time_to_live(lease).keys().await.unwrap();
    assert_eq!((left.key_count, left.keys), (2, vec!["leased".into()]));

    let deleted = inner.delete_range(KeyRange::all()).return_previous().await.unwrap();
    assert_eq!(deleted.previous.last().unwrap().key, &b"\xff\xff"[..]);
    assert_eq!(deleted.deleted, 5);
    assert_eq!(root.range(KeyRange::all()).all().await.unwrap().len(), 5, "what lies outside stays");
}
