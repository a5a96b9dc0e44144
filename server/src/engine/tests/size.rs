//! A store that has reached its quota.

use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::txn_operation::Operation;

use super::pipeline::ask;
use super::*;
use crate::engine::Pipeline;

fn put_value(key: &'static str, value: &'static str) -> v1::PutRequest {
    v1::PutRequest { value: value.into(), ..put(key) }
}

fn swap(key: &'static str, value: &'static str) -> v1::CompareAndSwapRequest {
    v1::CompareAndSwapRequest { key: key.into(), value: value.into(), ..Default::default() }
}

/// Puts a key two transactions deep.
fn txn(put: v1::PutRequest) -> v1::TxnRequest {
    let txn = |operation| {
        let then = vec![v1::TxnOperation { operation: Some(operation) }];
        v1::TxnRequest { then, ..Default::default() }
    };
    txn(Operation::Txn(txn(Operation::Put(put))))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_takes_what_makes_it_no_larger_and_has_room_after_a_deletion() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let engine = &leader.engine;
    let lease = leader.grant(LONG_MS).await;
    let own = v1::PutRequest { ttl_ms: LONG_MS, ..put("own") };
    engine.put(own.clone(), soon()).await.unwrap();
    engine.put(put_value("k", "1234"), soon()).await.unwrap();
    let bytes = leader.kv.bytes();
    engine.set_storage_quota(bytes);

    let rejected = engine.put(put("new"), soon()).await.unwrap_err();
    let told = format!("{bytes} bytes, the quota is {bytes} (store.max_bytes)");
    assert!(rejected.to_string().contains(&told), "{rejected}");
    let detail = rejected.detail();
    // Clients retry only errors that suggest a backoff.
    assert_eq!((detail.outcome(), detail.backoff_ms), (Outcome::NotApplied, 0));
    let full = Some(ErrorCode::ResourceExhausted);
    assert_eq!(ErrorCode::from_number(detail.code), full);
    assert_eq!(code(engine.put(put_value("k", "12345"), soon()).await), full);
    assert_eq!(code(engine.compare_and_swap(swap("new", "v"), soon()).await), full);
    assert_eq!(code(engine.txn(txn(put("new")), soon()).await), full);
    let with_lease = v1::PutRequest { lease: lease.get(), ..put("k") };
    assert_eq!(code(engine.put(with_lease, soon()).await), full);
    assert_eq!(code(engine.put(v1::PutRequest { ttl_ms: LONG_MS, ..put("k") }, soon()).await), full);
    let grant = v1::LeaseGrantRequest { ttl_ms: LONG_MS, ..Default::default() };
    assert_eq!(code(engine.grant_lease(grant, soon()).await), full);
    let mut pipeline = Pipeline::new(engine.clone());
    let replies = ask(&mut pipeline, vec![Request::Put(put("new")), Request::Put(put_value("k", "5678"))]).await;
    assert!(matches!(&replies[..], [Reply::Error(_), Reply::Put(_)]), "{replies:?}");

    engine.put(own, soon()).await.unwrap();
    let session = engine.register_session(v1::SessionRegisterRequest::default(), soon()).await;
    session.expect("without one, a client could not delete");
    engine.renew_lease(v1::LeaseRenewRequest { lease: lease.get() }, soon()).await.unwrap();
    engine.txn(txn(put_value("k", "90ab")), soon()).await.unwrap();
    for key in ["k", "own"] {
        engine.delete(v1::DeleteRequest { key: key.into(), ..Default::default() }, soon()).await.unwrap();
    }
    leader.put("new").await;
}

/// Otherwise clients could fill the memory of every member while the store seems to be below its quota.
#[tokio::test(flavor = "multi_thread")]
async fn whatever_clients_leave_in_the_store_counts_until_it_is_gone() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let (engine, kv) = (&leader.engine, &leader.kv);
    let empty = kv.bytes();
    let mut bytes = empty;
    let mut has_grown = || std::mem::replace(&mut bytes, kv.bytes()) < kv.bytes();

    let lease = leader.grant(LONG_MS).await;
    assert!(has_grown(), "a lease");
    engine.put(v1::PutRequest { lease: lease.get(), ..put("leased") }, soon()).await.unwrap();
    assert!(has_grown());
    engine.put(put("plain"), soon()).await.unwrap();
    assert!(has_grown());
    engine.put(v1::PutRequest { ttl_ms: LONG_MS, ..put("plain") }, soon()).await.unwrap();
    assert!(has_grown(), "a time to live");
    let session = engine.register_session(v1::SessionRegisterRequest::default(), soon()).await.unwrap().session;
    assert!(has_grown(), "a session");
    let call = v1::SessionCall { session, sequence: 1, acknowledged_through: 0 };
    engine.put(v1::PutRequest { session: Some(call), ..put("leased") }, soon()).await.unwrap();

    engine.close_session(v1::SessionCloseRequest { session }, soon()).await.unwrap();
    engine.revoke_lease(v1::LeaseRevokeRequest { lease: lease.get(), session: None }, soon()).await.unwrap();
    for key in ["leased", "plain"] {
        engine.delete(v1::DeleteRequest { key: key.into(), ..Default::default() }, soon()).await.unwrap();
    }
    assert_eq!(kv.bytes(), empty);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_full_store_names_the_leader_and_passes_on_nothing_that_adds_to_it() {
    let cluster = Cluster::start(3).await;
    let (_, followers) = cluster.roles().await;
    let follower = &followers[0].engine;
    follower.put_anywhere(put("k"), soon()).await.unwrap();
    follower.set_storage_quota(1);
    assert_eq!(code(follower.put(put("new"), soon()).await), Some(ErrorCode::NotLeader));
    assert_eq!(code(follower.put_anywhere(put("new"), soon()).await), Some(ErrorCode::ResourceExhausted));
    follower.put_anywhere(put("k"), soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_reads_of_a_pipeline_wait_for_memory_and_small_ones_do_not() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let engine = &leader.engine;
    engine.put(v1::PutRequest { value: vec![7; 100 << 10].into(), ..put("large") }, soon()).await.unwrap();
    leader.put("small").await;
    let get = |key: &'static str| Request::Get(v1::GetRequest { key: key.into(), read: None });
    let page = crate::engine::ResponseMemory::if_large(1 << 20).unwrap();
    let held: Vec<_> = std::iter::from_fn(|| engine.response_pools().try_acquire(page)).collect();

    let mut pipeline = Pipeline::new(engine.clone());
    assert!(matches!(&ask(&mut pipeline, vec![get("small")]).await[..], [Reply::Get(_)]));
    let mut large = std::pin::pin!(ask(&mut pipeline, vec![get("large"), get("large"), get("large")]));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut large).await.is_err());
    drop(held);
    assert!(matches!(&large.await[..], [Reply::Get(_), Reply::Get(_), Reply::Get(_)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quota_of_the_leader_applies_to_forwarded_writes() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let put = |key: &'static str| v1::PutRequest { key: key.into(), ..Default::default() };
    followers[0].engine.put_anywhere(put("first"), soon()).await.unwrap();
    leader.engine.set_storage_quota(1);
    let error = followers[0].engine.put_anywhere(put("second"), soon()).await.unwrap_err();
    assert_eq!((error.cause(), error.detail().backoff_ms), (Some(d_engine_proto::ErrorCause::QuotaExceeded), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_past_reads_of_a_pipeline_wait_for_memory() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let engine = &leader.engine;
    let written = engine.put(v1::PutRequest { value: vec![7; 500 << 10].into(), ..put("large") }, soon()).await;
    let read = Some(v1::ReadOptions { revision: written.unwrap().header.unwrap().revision, ..Default::default() });
    leader.put("large").await;
    let page = crate::engine::ResponseMemory::if_large(1 << 20).unwrap();
    let held: Vec<_> = std::iter::from_fn(|| engine.response_pools().try_acquire(page)).collect();

    let mut pipeline = Pipeline::new(engine.clone());
    let mut large =
        std::pin::pin!(ask(&mut pipeline, vec![Request::Get(v1::GetRequest { key: "large".into(), read }); 9]));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut large).await.is_err());
    drop(held);
    assert!(large.await.iter().all(|reply| matches!(reply, Reply::Get(_)) && reply.encoded_len() > 500 << 10));
}
