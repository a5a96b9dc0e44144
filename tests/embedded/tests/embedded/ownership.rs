//! A node uses no other node's files, and joins no cluster with another state machine.

use std::sync::Arc;

use d_engine::prelude::*;
use d_engine::server::consensus::MemberChange;
use d_engine::server::storage::SegmentStorageEngine;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::TIMEOUT;

use super::application::within_timeout;
use super::parts::{CAUSE, Fault, Parts, assert_fails, configured, run_in_child, three, until};

/// The parts of a stopped single node with one command.
async fn used(fleet: &Fleet) -> Arc<Parts> {
    let parts = Arc::<Parts>::default();
    let engine = parts.ready(fleet).await;
    engine.client().propose("own").await.unwrap();
    engine.stop().await.unwrap();
    parts
}

#[tokio::test]
async fn data_directory_is_locked_although_the_parts_are_elsewhere() {
    let fleet = Fleet::prepared(1);
    let engine = Arc::<Parts>::default().ready(&fleet).await;
    assert_fails(Arc::<Parts>::default().start(&fleet, 1).await, "data-1 is in use");
    engine.stop().await.unwrap();
}

#[tokio::test]
async fn snapshot_of_another_node_is_not_installed() {
    let fleet = Fleet::prepared(1);
    let (first, second) = (used(&fleet).await, used(&fleet).await);
    let engine = second.ready(&fleet).await;
    engine.client().propose("foreign").await.unwrap();
    engine.consensus().unwrap().trigger_snapshot().await.unwrap();
    engine.stop().await.unwrap();

    assert_fails(first.start(&fleet, 1).await, "belongs to another node");
    // As releases up to 0.4.0 have left the directory.
    std::fs::remove_file(fleet.config(1).with_file_name("data-1/snapshots/OWNER")).unwrap();
    assert_fails(first.start(&fleet, 1).await, "belongs to another node");
    let empty_state = Arc::<Parts>::default();
    let started = EmbeddedEngine::start_custom(first.clone(), empty_state, fleet.config(1).to_str()).await;
    assert_fails(started, "belongs to another node");
    assert_eq!(first.commands(), ["own"]);
    second.ready(&fleet).await.stop().await.unwrap();
}

#[tokio::test]
async fn state_of_another_cluster_is_rejected() {
    let fleet = Fleet::prepared(1);
    let (state, log) = (used(&fleet).await, used(&fleet).await);
    assert_fails(EmbeddedEngine::start_custom(log, state, fleet.config(1).to_str()).await, "another cluster");
}

#[tokio::test]
async fn member_does_not_restart_with_another_state_machine() {
    let fleet = Fleet::prepared(1);
    let (log, store) = (used(&fleet).await, RocksDBStateMachine::new(fleet.config(1)).unwrap());
    assert_fails(EmbeddedEngine::start_custom(log, store, fleet.config(1).to_str()).await, "now runs \"d-engine-kv\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_different_state_machines_form_no_cluster() {
    let mut fleet = Fleet::prepared(2);
    let (custom, plain) = (Arc::<Parts>::default().start(&fleet, 1).await.unwrap(), fleet.start(2).await);
    let first = tokio::select! {
        ready = custom.wait_ready(TIMEOUT) => ready,
        ready = plain.wait_ready(TIMEOUT) => ready,
    };
    assert_fails(first, "runs the state machine");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_adds_no_node_with_another_state_machine() {
    let fleet = configured(1, "listen_address = \"127.0.0.1:0\"\n");
    let leader = Arc::<Parts>::default().ready(&fleet).await;
    // It waits for a founder that never starts.
    let mut others = Fleet::prepared(2);
    let peer_address = others.start(2).await.listen_address().unwrap().to_string();
    let change = MemberChange::Add { peer_address, promotable: false };
    assert_fails(leader.consensus().unwrap().change_members(change, false).await, "runs the state machine");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_restore_keeps_the_log_and_is_retried_by_the_next_start() {
    let fleet = configured(3, "[raft.snapshot]\nretained_log_entries = 0\n");
    let nodes = three(&fleet).await;
    let (leader, (follower, parts)) = (&nodes[0].0, &nodes[1]);
    follower.stop().await.unwrap();
    leader.client().propose("missed").await.unwrap();
    let consensus = leader.consensus().unwrap();
    let index = consensus.trigger_snapshot().await.unwrap();
    until("the log to be purged", || consensus.progress().purged >= index).await;

    parts.arm("restore", Fault::Fail);
    let ended = within_timeout(parts.start(&fleet, follower.node_id()).await.unwrap().ended()).await;
    assert_eq!(parts.log.state().unwrap().purged, None);
    assert_fails(ended, CAUSE);
    parts.arm("restore", Fault::Panic);
    assert_fails(parts.start(&fleet, follower.node_id()).await, CAUSE);
    assert_eq!(parts.log.state().unwrap().purged, None);
    parts.start(&fleet, follower.node_id()).await.unwrap().wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(parts.commands(), ["missed"]);
}

#[tokio::test]
async fn node_survives_a_change_of_the_working_directory() {
    if let Some(status) = run_in_child() {
        return assert!(status.success());
    }
    let (log, store) = (SegmentStorageEngine::open("log").unwrap(), RocksDBStateMachine::new("state").unwrap());
    let engines = [EmbeddedEngine::start_in("plain").await, EmbeddedEngine::start_custom(log, store, None).await];
    std::fs::create_dir("elsewhere").unwrap();
    std::env::set_current_dir("elsewhere").unwrap();
    for engine in engines.map(Result::unwrap) {
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine.client().put("key", "value").await.unwrap();
        engine.consensus().unwrap().trigger_snapshot().await.unwrap();
        engine.stop().await.unwrap();
    }
    assert_eq!(std::fs::read_dir(".").unwrap().count(), 0);
}
