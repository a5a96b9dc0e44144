//! A busy or hung application does not pass for the leader.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use d_engine::proto::v1;
use d_engine::server::consensus::MemberChange;
use d_engine::{Connect, EmbeddedEngine, RaftNodeConfig};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};

use super::application::within_timeout;
use super::parts::{assert_fails, on_callers_runtime, three, until};

/// It runs no task outside of `block_on`, like a runtime whose workers are blocked.
pub(super) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn pausable_pair() -> Fleet {
    let mut fleet = on_callers_runtime(2);
    fleet.start(1).await;
    fleet.start(2).await;
    fleet
}

#[test]
fn leader_channel_follows_the_lease_while_the_runtime_is_blocked() {
    let blocked = runtime();
    let fleet = blocked.block_on(pausable_pair());
    let mut leader = blocked.block_on(fleet.leader()).leader_change_notifier();
    runtime().block_on(async { within_timeout(leader.wait_for(Option::is_none)).await.map(drop).unwrap() });
    blocked.block_on(async { within_timeout(leader.wait_for(Option::is_some)).await.map(drop).unwrap() });
    blocked.block_on(fleet.stop());
}

#[test]
fn work_does_not_resume_without_the_lease_even_if_the_channel_is_stale() {
    let blocked = runtime();
    let fleet = blocked.block_on(pausable_pair());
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
    let (new, _) = wait::until("another leader", TIMEOUT, find).await;
    new.client().propose("after").await.unwrap();
    assert!(!old.is_leader());
    until("the reason", || old.problem().is_some_and(|problem| problem.contains("the state machine is hung"))).await;
    drop(release);
    until("the old leader to recover", || old.problem().is_none() && parts.commands() == ["hung", "after"]).await;
}

/// Blocks this thread, also in a task, until another one has run `future`.
pub(super) fn block_until(future: impl Future<Output = ()> + Send) {
    std::thread::scope(|scope| drop(scope.spawn(|| runtime().block_on(future))));
}

/// Leadership moves while the work blocks, so only the call itself can stop the work.
#[tokio::test]
async fn call_that_is_ready_at_once_does_not_return_to_a_deposed_leader() {
    let mut fleet = Fleet::prepared(2);
    fleet.start(1).await;
    fleet.start(2).await;
    for name in ["read", "invalid write", "watch", "protocol read", "wait_ready", "full client's watch"] {
        let engine = fleet.leader().await;
        let (client, full) = (engine.client(), engine.connect().await.unwrap());
        let (store, consensus) = (client.engine().unwrap(), engine.consensus().unwrap());
        let (mut jobs, mut full_jobs) = (client.watch("job").await.unwrap(), full.watch("job").await.unwrap());
        client.put("job", "").await.unwrap();
        let read = Some(v1::ReadOptions { consistency: v1::Consistency::Eventual.into(), ..Default::default() });
        let call: LocalBoxFuture<'_, ()> = match name {
            "read" => client.get_eventual("job").map(drop).boxed_local(),
            "invalid write" => client.put("", "").map(drop).boxed_local(),
            "watch" => jobs.recv().map(drop).boxed_local(),
            "protocol read" => {
                let request = v1::GetManyRequest { keys: vec!["job".into()], read };
                store.get_many(request, client.deadline()).map(drop).boxed_local()
            }
            "wait_ready" => engine.wait_ready(TIMEOUT).map(drop).boxed_local(),
            _ => full_jobs.next().map(drop).boxed_local(),
        };
        let work = async {
            block_until(wait::until("a transfer", TIMEOUT, || async {
                let _ = consensus.transfer_leadership(None).await;
                (!engine.is_leader()).then_some(())
            }));
            call.await;
        };
        assert_eq!(within_timeout(engine.while_leader(work)).await.unwrap(), None, "{name}");
    }
    fleet.stop().await;
}

#[tokio::test]
async fn sole_voter_keeps_its_work_while_the_runtime_is_blocked() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = RaftNodeConfig::dev(directory.path());
    config.network.call_timeout = TIMEOUT;
    let step = 3 * config.raft.read_consistency.lease_duration;
    let engine = EmbeddedEngine::start_configured(config).await.unwrap();
    let work = async {
        block_until(wait::pass(step));
        engine.client().put("report", "done").await.unwrap();
    };
    assert_eq!(engine.while_leader(work).await.unwrap(), Some(()));
    engine.stop().await.unwrap();
}

#[tokio::test]
async fn lease_of_a_sole_voter_expires_once_a_second_voter_has_joined() {
    let fleet = pausable_pair().await;
    let (engine, other) = (fleet.leader().await, fleet.follower().await.node_id().into());
    let consensus = engine.consensus().unwrap();
    let change = async |change: MemberChange| {
        wait::until("the change", TIMEOUT, || consensus.change_members(change.clone(), false).map(Result::ok)).await;
    };
    let config = RaftNodeConfig::default().with_override_config(fleet.config(1).with_extension("toml")).unwrap();
    change(MemberChange::Demote(other)).await;
    wait::until("a lease that outlasts a blocked runtime", TIMEOUT, || async {
        block_until(wait::pass(config.raft.read_consistency.lease_duration * 5 / 4));
        engine.is_leader().then_some(())
    })
    .await;
    change(MemberChange::Promote(other)).await;
    until("a lease with two voters", || engine.is_leader()).await;
    block_until(until("the lease to expire", || !engine.is_leader()));
    fleet.stop().await;
}
