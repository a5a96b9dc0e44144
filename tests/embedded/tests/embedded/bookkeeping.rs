//! The engine checks what a custom state machine records, purges its log, and does not start beside its data.

use d_engine::prelude::*;
use d_engine::server::storage::SegmentStorageEngine;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::TIMEOUT;

use super::application::within_timeout;
use super::list::{List, config};
use super::parts::{assert_fails, configured, until};

#[tokio::test]
async fn first_mistake_stops_the_node_and_corrected_code_starts() {
    let mistakes: [fn(&mut AppliedState); 3] = [
        |applied| applied.position = None,
        |applied| applied.membership = None,
        |applied| applied.store_time = StoreTime::from_nanos(1),
    ];
    for (mistake, field) in mistakes.into_iter().zip(["position", "membership", "store_time"]) {
        let fleet = Fleet::prepared(1);
        let engine = List { mistake: Some(mistake), ..List::default() }.start(&fleet, 1).await.unwrap();
        if engine.wait_ready(TIMEOUT).await.is_ok() {
            engine.client().propose("first").await.unwrap_err();
        }
        assert_fails(within_timeout(engine.ended()).await, &format!("apply has a bug: `applied().{field}`"));
        List::default().ready(&fleet).await.stop().await.unwrap();
    }
}

#[tokio::test]
async fn machine_that_never_records_the_time_works() {
    let fleet = Fleet::prepared(1);
    for round in 1..=2 {
        let list = List { mistake: Some(|applied| applied.store_time = StoreTime::default()), ..List::default() };
        let engine = list.ready(&fleet).await;
        engine.client().propose("command").await.unwrap();
        assert_eq!(list.parts.commands().len(), round);
        engine.consensus().unwrap().trigger_snapshot().await.unwrap();
        engine.stop().await.unwrap();
    }
}

#[tokio::test]
async fn membership_that_is_lost_by_a_restart_or_a_restore_is_reported() {
    let (fleet, used) = (Fleet::prepared(1), List::default());
    let engine = used.ready(&fleet).await;
    engine.consensus().unwrap().trigger_snapshot().await.unwrap();
    engine.stop().await.unwrap();
    let forgetful = |list| List { mistake: Some(|applied| applied.membership = None), ..list };
    assert_fails(forgetful(used).start(&fleet, 1).await, "but no membership");
    assert_fails(forgetful(List::default()).start(&fleet, 1).await, "restore has a bug: `applied().membership`");
}

#[tokio::test]
async fn log_of_a_machine_in_memory_is_purged_also_after_a_restart() {
    let fleet = configured(1, "[raft.snapshot]\nretained_log_entries = 0\n");
    for round in 1..=3 {
        let list = List::default();
        let engine = list.ready(&fleet).await;
        engine.client().propose("command").await.unwrap();
        assert_eq!(list.parts.commands().len(), round);
        let consensus = engine.consensus().unwrap();
        let index = consensus.trigger_snapshot().await.unwrap();
        until("the log to be purged", || consensus.progress().purged >= index).await;
        engine.stop().await.unwrap();
    }
}

#[tokio::test]
async fn node_does_not_start_empty_beside_data_in_another_layout() {
    for is_custom in [false, true] {
        let fleet = Fleet::prepared(1);
        let (path, root) = (fleet.config(1), config(&fleet, 1).cluster.db_root_dir);
        let start = async |is_custom: bool| {
            if !is_custom {
                return EmbeddedEngine::start_with(&path).await;
            }
            let log = SegmentStorageEngine::open(root.join("storage")).unwrap();
            let store = RocksDBStateMachine::new(root.join("state_machine")).unwrap();
            EmbeddedEngine::start_custom(log, store, path.to_str()).await
        };
        let engine = start(is_custom).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine.client().put("key", "value").await.unwrap();
        engine.stop().await.unwrap();

        // A supervisor tries again.
        for _ in 0..2 {
            assert_fails(start(!is_custom).await, "which this start does not use");
        }
        let engine = start(is_custom).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        assert!(engine.client().get("key").await.unwrap().is_some());
        engine.stop().await.unwrap();
    }
}

#[tokio::test]
async fn built_in_log_does_not_replace_the_applications_own() {
    let fleet = Fleet::prepared(1);
    List::default().parts.ready(&fleet).await.stop().await.unwrap();
    assert_fails(List::default().start(&fleet, 1).await, "has no directory `log`");
}
