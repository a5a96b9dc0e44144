//! A busy or hung application does not pass for the leader.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use d_engine_tests::cluster::embedded::Fleet;
use d_engine_tests::wait::{self, PATIENCE};
use futures_util::FutureExt;
use tokio::runtime::{Builder, Runtime};

use super::application::within_patience;
use super::parts::{assert_fails, three, until};

/// It runs no task outside of `block_on`, like a runtime whose workers are blocked.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn leader_channel_follows_the_lease_while_the_runtime_is_blocked() {
    let blocked = runtime();
    let fleet = blocked.block_on(Fleet::alone());
    let mut leader = fleet.engines()[0].leader_change_notifier();
    runtime().block_on(async { within_patience(leader.wait_for(Option::is_none)).await.map(drop).unwrap() });
    blocked.block_on(async { within_patience(leader.wait_for(Option::is_some)).await.map(drop).unwrap() });
    blocked.block_on(fleet.stop());
}

#[test]
fn work_does_not_resume_without_the_lease_even_if_the_channel_is_stale() {
    let blocked = runtime();
    let fleet = blocked.block_on(Fleet::of(2));
    let (engine, polls) = (blocked.block_on(fleet.leader()), Cell::new(0));
    assert_eq!(blocked.block_on(engine.while_leader(async { 7 })).unwrap(), Some(7));
    let mut working = pin!(engine.while_leader(poll_fn(|_| {
        polls.set(polls.get() + 1);
        Poll::<()>::Pending
    })));
    blocked.block_on(async {
        tokio::select! {
            ended = &mut working => panic!("{ended:?}"),
            () = until("the work to begin", || polls.get() > 0) => {}
        }
    });
    let (leader, before) = (engine.leader_change_notifier(), polls.get());
    // Keeps the channel from changing, as a pause of the process does.
    let stale = leader.borrow();
    runtime().block_on(until("the lease to expire", || !engine.is_leader()));
    assert_eq!(working.now_or_never().unwrap().unwrap(), None);
    assert_eq!(polls.get(), before);
    drop(stale);
    drop(blocked);
    assert_fails(runtime().block_on(engine.while_leader(async {})), "stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_apply_hangs_transfers_leadership_and_says_why() {
    let fleet = Fleet::prepared(3);
    let nodes = three(&fleet).await;
    let (old, parts) = &nodes[0];
    let release = parts.hang_in_apply(old).await;
    let find = || async { nodes[1..].iter().find(|(engine, _)| engine.is_leader()) };
    let (new, _) = wait::until("another leader", PATIENCE, find).await;
    new.client().propose("after").await.unwrap();
    assert!(!old.is_leader() && old.problem().unwrap().contains("the state machine is hung"), "{:?}", old.problem());
    drop(release);
    until("the old leader to recover", || old.problem().is_none() && parts.commands() == ["hung", "after"]).await;
}
