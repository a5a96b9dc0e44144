//! A member does not report stale data as current.

use std::cell::RefCell;

use d_engine::client::CacheState;
use d_engine::prelude::*;
use d_engine_embedded_tests::Fleet;
use futures_util::FutureExt;

use super::leadership::runtime;
use super::parts::{on_callers_runtime, until};

#[tokio::test]
async fn cache_stays_stale_until_its_node_has_a_leader_again() {
    let mut fleet = Fleet::of(2).await;
    let (engine, other) = (fleet.leader().await, fleet.follower().await);
    let client = engine.connect().await.unwrap();
    let cache = client.cache_prefix("services/").await.unwrap();
    other.stop().await.unwrap();
    until("a stale cache", || cache.state() == CacheState::Stale).await;
    let resumes = client.stats().watch_resumes;
    let watch = RefCell::new(client.watch("key").await.expect("a new watch opens without a leader"));
    // That takes seconds, in which the cache tries to resume.
    until("the end of its stream", || {
        let watch = &mut *watch.borrow_mut();
        watch.next().now_or_never().is_none() && !watch.is_live()
    })
    .await;
    assert_eq!((cache.state(), client.stats().watch_resumes), (CacheState::Stale, resumes));
    fleet.start(other.node_id()).await;
    until("a fresh cache", || cache.state() == CacheState::Fresh).await;
    fleet.stop().await;
}

#[test]
fn follower_that_was_paused_is_not_ready_until_it_has_caught_up() {
    let (running, paused) = (tokio::runtime::Runtime::new().unwrap(), runtime());
    let mut fleet = on_callers_runtime(3);
    running.block_on(fleet.start(1));
    running.block_on(fleet.start(2));
    let follower = paused.block_on(fleet.start(3));
    let leader = paused.block_on(async {
        while fleet.leader().await.node_id() == 3 {
            let _ = follower.consensus().unwrap().transfer_leadership(None).await;
        }
        until("readiness", || follower.problem().is_none()).await;
        fleet.leader().await
    });
    running.block_on(async {
        leader.client().put("key", "new").await.unwrap();
        until("the follower to be behind", || follower.problem().is_some_and(|why| why.contains("behind"))).await;
        assert_eq!(leader.problem(), None);
    });
    paused.block_on(async {
        until("readiness", || follower.problem().is_none()).await;
        assert_eq!(follower.client().get_eventual("key").await.unwrap().unwrap(), "new");
        fleet.stop().await;
    });
}
