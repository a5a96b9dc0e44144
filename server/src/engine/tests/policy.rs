//! Reads of a server that fixes their policy: `raft.read_consistency.allow_client_override = false`.

use d_engine_proto::v1::answer::Reply;

use super::pipeline::{ask, get};
use super::*;
use crate::engine::Pipeline;
use crate::engine::read::responses::MemoryAllowance;

fn fixed(default: Consistency) -> EngineConfig {
    EngineConfig { read_policy: ReadPolicy { default, allow_client_override: false }, ..config() }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_with_another_policy_than_the_servers_are_refused() {
    let cluster = Cluster::start_with(1, &fixed(Consistency::Linearizable)).await;
    let (leader, _) = cluster.roles().await;
    leader.put("k").await;
    let mut pipeline = Pipeline::new(leader.engine.clone());
    for requested in [Consistency::Lease, Consistency::Eventual] {
        let read = Some(v1::ReadOptions { consistency: requested.into(), ..Default::default() });
        let rejected = leader.engine.get(v1::GetRequest { key: "k".into(), read }, soon()).await;
        assert_eq!(code(rejected), Some(ErrorCode::FailedPrecondition), "{requested:?}");
        let replies = ask(&mut pipeline, vec![get("k", requested)]).await;
        let Reply::Error(rejected) = &replies[0] else { panic!("{requested:?}: {replies:?}") };
        let detail = rejected.detail.as_ref().unwrap();
        assert_eq!(ErrorCode::from_number(detail.code), Some(ErrorCode::FailedPrecondition), "{requested:?}");
    }
    for served in [Consistency::Unspecified, Consistency::Linearizable] {
        assert!(leader.get("k", served).await.is_some(), "{served:?}");
        let replies = ask(&mut pipeline, vec![get("k", served)]).await;
        assert!(matches!(&replies[..], [Reply::Get(v1::GetResponse { kv: Some(_), .. })]), "{replies:?}");
    }
}

/// A member without a quorum responds from its own state, or not at all.
#[tokio::test(flavor = "multi_thread")]
async fn serializable_reads_of_etcd_promise_no_less_than_the_server() {
    let silent = listen().await;
    for (config, is_served) in
        [(config(), true), (fixed(Consistency::Eventual), true), (fixed(Consistency::Linearizable), false)]
    {
        let cluster = Cluster::start_beside(Some(&silent), 1, &config, None).await;
        let engine = &cluster.0[0].engine;
        let deadline = if is_served { soon() } else { Deadline::now() + Duration::from_millis(50) };
        let range = engine.select(v1::Selection::default(), false, deadline, |_, selected| selected).await;
        let txn = engine.read_plan(Arc::default(), false, deadline, MemoryAllowance::UNLIMITED).await;
        assert_eq!((range.is_ok(), txn.is_ok()), (is_served, is_served), "{:?}", config.read_policy);
    }
}
