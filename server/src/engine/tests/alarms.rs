//! The alarm of a limit is raised exactly while that limit rejects requests.

use d_engine_proto::limits::SESSIONS_MAX;

use super::*;
use crate::limits::WATCHES_MAX;

fn raised(engine: &Engine) -> String {
    engine.status().load.unwrap().alarms.into_iter().map(|alarm| alarm.name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_watch_limit_raises_an_alarm_until_a_watch_ends() {
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let engine = &leader.engine;
    leader.put("k").await;
    let create = v1::WatchCreate { range: Some(v1::KeyRange::default()), ..Default::default() };
    let mut watches: Vec<_> = (0..WATCHES_MAX).map(|_| engine.watch(&create).unwrap()).collect();
    assert_eq!(code(engine.watch(&create)), Some(ErrorCode::ResourceExhausted));
    assert_eq!(raised(engine), "watch_limit");
    watches.pop();
    assert_eq!(raised(engine), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_limit_raises_an_alarm_until_a_session_ends() {
    const BATCH: u64 = 2000;
    let cluster = Cluster::start(1).await;
    let (leader, _) = cluster.roles().await;
    let engine = &leader.engine;
    let register = || engine.register_session(v1::SessionRegisterRequest { ttl_ms: LONG_MS }, soon());
    let mut session = 0;
    for _ in 0..SESSIONS_MAX / BATCH {
        for registered in join_all((0..BATCH).map(|_| register())).await {
            session = registered.unwrap().session;
        }
    }
    assert_eq!(code(register().await), Some(ErrorCode::ResourceExhausted));
    assert_eq!(raised(engine), "session_limit");
    engine.close_session(v1::SessionCloseRequest { session }, soon()).await.unwrap();
    assert_eq!(raised(engine), "");
}
