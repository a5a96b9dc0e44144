//! Increments: the storage quota, and the TTL in the response.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_increments_existing_counters_but_creates_none() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let increment = |key: &'static str| v1::IncrementRequest { key: key.into(), delta: 9, ..Default::default() };
    leader.engine.increment(increment("old"), soon()).await.unwrap();
    leader.engine.set_storage_quota(leader.kv.bytes());
    assert_eq!(code(leader.engine.increment(increment("new"), soon()).await), Some(ErrorCode::ResourceExhausted));
    let with_ttl = v1::IncrementRequest { ttl_ms: LONG_MS, ..increment("old") };
    assert_eq!(leader.engine.increment(with_ttl, soon()).await.unwrap().value, 18);
}

#[tokio::test(flavor = "multi_thread")]
async fn increment_returns_the_ttl_of_its_key_and_not_that_of_the_request() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let remaining_ms = async |key: &'static str, ttl_ms| {
        let request = v1::IncrementRequest { key: key.into(), delta: 1, ttl_ms, ..Default::default() };
        leader.engine.increment(request, soon()).await.unwrap().remaining_ms.unwrap()
    };
    assert_eq!([remaining_ms("lasting", 0).await, remaining_ms("lasting", LONG_MS).await], [0, 0]);
    let (first, second) = (remaining_ms("window", LONG_MS).await, remaining_ms("window", 10 * LONG_MS).await);
    assert!(0 < second && second <= first && first <= LONG_MS + 1, "{first} ms, then {second} ms");
}
