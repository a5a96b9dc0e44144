//! Renewals on a leader whose state machine is busy with another client's command.

use std::sync::mpsc::SyncSender;

use super::behind::{ApplyGate, pause_apply};
use super::*;
use crate::engine::lease::holders::renewal_without_holder;
use crate::engine::write::OnFollower;
use crate::limits::ENTRIES_IN_FLIGHT_MAX;

/// A leader whose state machine can be paused, and a learner.
async fn start(gate: &ApplyGate) -> Cluster {
    let cluster = Cluster::start_beside(None, 2, &config(), Some((1, gate))).await;
    cluster.roles().await;
    cluster
}

/// Pauses the leader's state machine at a put, and returns once the learner shows that put.
async fn stall(cluster: &Cluster, gate: &ApplyGate) -> SyncSender<()> {
    let (release, engine) = (pause_apply(gate), cluster.0[0].engine.clone());
    tokio::spawn(async move { engine.put(put("slow"), soon()).await });
    until("the learner has the put", || cluster.0[1].kv.current().value(b"slow").is_some()).await;
    release
}

async fn renew(node: &Node, lease: LeaseId) -> Result<u64, EngineError> {
    let renewed = node.engine.renew_lease(v1::LeaseRenewRequest { lease: lease.get() }, soon()).await;
    renewed.map(|renewed| renewed.ttl_ms)
}

/// A lease that the leader renews in its memory.
async fn kept(leader: &Node, ttl_ms: u64) -> LeaseId {
    let lease = leader.grant(ttl_ms).await;
    renew(leader, lease).await.unwrap();
    until("it is applied", || leader.kv.current().lease(lease).unwrap().kept).await;
    lease
}

fn deadline(leader: &Node, lease: LeaseId) -> StoreTime {
    leader.engine.inner.lessor.deadline(&leader.kv.current().lease(lease).unwrap())
}

/// No test grants this lease.
const UNKNOWN: u64 = 77_777;

#[tokio::test(flavor = "multi_thread")]
async fn renewals_are_confirmed_while_nothing_is_applied_and_the_log_is_full() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let (renewed_before, never_renewed) = (leader.grant(LONG_MS).await, leader.grant(LONG_MS).await);
    renew(leader, renewed_before).await.unwrap();
    until("it is applied", || leader.kv.current().lease(renewed_before).unwrap().kept).await;
    let release = stall(&cluster, &gate).await;
    for entries in 2..=ENTRIES_IN_FLIGHT_MAX as u64 {
        let engine = leader.engine.clone();
        tokio::spawn(async move { engine.put(put("k"), soon()).await });
        until("it has its own entry", || cluster.0[1].kv.current().revision() == Revision(entries)).await;
    }
    for lease in [renewed_before, never_renewed, never_renewed] {
        assert_eq!(renew(leader, lease).await.unwrap(), LONG_MS);
    }
    assert_eq!(leader.kv.current().revision(), Revision(0));
    drop(release);
    until("the first renewal is applied", || leader.kv.current().lease(never_renewed).unwrap().kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_not_renewed_after_another_member_has_shown_its_revocation() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let lease = leader.grant(LONG_MS).await;
    renew(leader, lease).await.unwrap();
    until("it is applied", || leader.kv.current().lease(lease).unwrap().kept).await;
    let release = stall(&cluster, &gate).await;
    let (engine, revoke) = (leader.engine.clone(), v1::LeaseRevokeRequest { lease: lease.get(), session: None });
    tokio::spawn(async move { engine.revoke_lease(revoke, soon()).await });
    until("the learner shows it", || cluster.0[1].kv.current().lease(lease).is_none()).await;
    let before = deadline(leader, lease);
    assert_eq!(leader.engine.inner.lessor.renew(&[lease.get()]), [0]);
    assert!(deadline(leader, lease) > before, "the renewal counts if the revocation is denied");
    drop(release);
    assert_eq!(code(renew(leader, lease).await), Some(ErrorCode::LeaseNotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_leases_outlive_their_logged_deadlines_during_a_stall() {
    const TTL_MS: u64 = 4000;
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let leases = [kept(leader, TTL_MS).await, leader.grant(TTL_MS).await];
    let release = stall(&cluster, &gate).await;
    let renew_both = async || {
        for lease in leases {
            assert_eq!(renew(leader, lease).await.unwrap(), TTL_MS);
        }
    };
    renew_both().await;
    let logged = leader.now().after(Duration::from_millis(TTL_MS));
    let mut renewals = tokio::time::interval(Duration::from_millis(50));
    while leader.now() <= logged {
        renewals.tick().await;
        renew_both().await;
    }
    drop(release);
    // A write waits until everything that is due has expired.
    leader.put("k").await;
    renew_both().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_renews_leases_behind_requests_that_wait_for_the_state_machine() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let lease = kept(leader, LONG_MS).await;
    let _release = stall(&cluster, &gate).await;
    let before = deadline(leader, lease);
    // Each request is a batch of its own.
    let requests = stream::iter([UNKNOWN; 20].into_iter().chain([lease.get()])).then(|lease| async move {
        tokio::task::yield_now().await;
        v1::LeaseRenewRequest { lease }
    });
    tokio::spawn(leader.engine.keep_leases(requests).count());
    until("the lease is renewed", || deadline(leader, lease) > before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_renewal_does_not_wait_for_an_overdue_lease_in_its_batch() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let (lease, overdue) = (leader.grant(LONG_MS).await, leader.grant(1000).await);
    let due = leader.now().after(Duration::from_secs(1));
    let release = stall(&cluster, &gate).await;
    until("it is overdue", || leader.now() > due).await;
    let engine = leader.engine.clone();
    let renewals = [overdue.get(), lease.get()].map(renewal_without_holder).to_vec();
    let renewed = tokio::spawn(async move { engine.renew(renewals, OnFollower::ForwardAndRetry, soon()).await });
    until("the learner has the renewal", || cluster.0[1].kv.current().lease(lease).unwrap().kept).await;
    drop(release);
    let ttls: Vec<_> = renewed.await.unwrap().unwrap().iter().map(|result| result.ttl_ms).collect();
    assert_eq!(ttls, [0, LONG_MS]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_stream_confirms_a_live_lease_while_a_dead_one_waits_on_any_member() {
    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let lease = kept(&cluster.0[0], LONG_MS).await.get();
    let _release = stall(&cluster, &gate).await;
    for node in &cluster.0 {
        let responses = node.engine.clone().keep_alive(KeepAliveApi::Etcd, stream::iter([UNKNOWN, lease]));
        let first = within(Box::pin(responses).next()).await.unwrap().unwrap();
        assert_eq!((first.lease, first.ttl_ms), (lease, LONG_MS));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_is_not_confirmed_after_another_member_has_shown_its_loss() {
    use v1::HolderState::{Confirmed, Unspecified};
    use v1::operation::Request;

    let gate = ApplyGate::default();
    let cluster = start(&gate).await;
    let leader = &cluster.0[0];
    let mut renewals = Vec::new();
    for key in ["deleted", "in range", "overwritten", "proclaimed", "untouched"] {
        let lease = kept(leader, LONG_MS).await.get();
        let written = leader.engine.put(v1::PutRequest { lease, ..put(key) }, soon()).await.unwrap();
        let create_revision = written.header.unwrap().revision;
        let holder = v1::LockHolder { key: key.into(), value: "v".into(), create_revision, ..Default::default() };
        renewals.push(v1::Renewal { id: lease, lease, holder: Some(holder) });
    }
    let _release = stall(&cluster, &gate).await;
    let range = Some(v1::KeyRange { start: "i".into(), end: "j".into() });
    for write in [
        Request::Delete(v1::DeleteRequest { key: "deleted".into(), ..Default::default() }),
        Request::DeleteRange(v1::DeleteRangeRequest { range, ..Default::default() }),
        Request::Put(put("overwritten")),
        Request::Put(v1::PutRequest { lease: renewals[3].lease, ..put("proclaimed") }),
    ] {
        let (engine, before) = (leader.engine.clone(), cluster.0[1].kv.current().revision());
        tokio::spawn(async move { engine.run(write, soon()).await });
        until("the learner shows it", || cluster.0[1].kv.current().revision() > before).await;
    }
    let results = leader.engine.renew_and_check_lock_holders(renewals, soon()).await.unwrap();
    let states: Vec<_> = results.iter().map(v1::RenewalResult::holder).collect();
    assert_eq!(states, [Unspecified, Unspecified, Unspecified, Confirmed, Confirmed]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_is_not_confirmed_once_its_key_was_deleted_or_created_again() {
    let cluster = start(&ApplyGate::default()).await;
    let (engine, lease) = (&cluster.0[0].engine, kept(&cluster.0[0], LONG_MS).await.get());
    let create =
        async || engine.put(v1::PutRequest { lease, ..put("k") }, soon()).await.unwrap().header.unwrap().revision;
    let holder =
        v1::LockHolder { key: "k".into(), value: "v".into(), create_revision: create().await, ..Default::default() };
    let is_confirmed = async || {
        let renewal = v1::Renewal { id: 1, lease, holder: Some(holder.clone()) };
        engine.renew_and_check_lock_holders(vec![renewal], soon()).await.unwrap()[0].holder()
            == v1::HolderState::Confirmed
    };
    assert!(is_confirmed().await);
    engine.delete(v1::DeleteRequest { key: "k".into(), ..Default::default() }, soon()).await.unwrap();
    assert!(!is_confirmed().await);
    create().await;
    assert!(!is_confirmed().await);
}
