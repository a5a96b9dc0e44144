//! A `Machine` on embedded nodes. The ledger example tests one in processes that are killed.

use std::sync::Arc;
use std::time::Duration;

use d_engine::machine::{Consistency, Context, Machine, Outcome, Replica};
use d_engine::prelude::*;
use d_engine::proto::{ErrorCode, NodeId};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::FutureExt;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counter {
    total: u64,
    /// Holds up `apply` on one node.
    #[serde(skip)]
    gate: Arc<Mutex<()>>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Add(u64),
    Echo(String),
    #[serde(skip_deserializing)]
    Undecodable,
}

impl Machine for Counter {
    const NAME: &'static str = "counter";
    type Command = Command;
    type Response = (u64, String);

    fn apply(&mut self, command: Command, _: &Context) -> (u64, String) {
        drop(self.gate.blocking_lock());
        self.total += if let Command::Add(amount) = command { amount } else { 1 };
        (self.total, if let Command::Echo(text) = command { text } else { String::new() })
    }
}

/// An earlier version of [`Counter`], which knows none of its commands.
#[derive(Serialize, Deserialize)]
struct Older;

#[derive(Serialize, Deserialize)]
enum OlderCommand {
    Nothing,
}

impl Machine for Older {
    const NAME: &'static str = "counter";
    type Command = OlderCommand;
    type Response = ();

    fn apply(&mut self, _: OlderCommand, _: &Context) {}
}

pub(super) fn config(fleet: &Fleet, id: u32) -> RaftNodeConfig {
    RaftNodeConfig::default().with_override_config(fleet.config(id)).unwrap()
}

async fn start(fleet: &Fleet, id: u32) -> Replica<Counter> {
    Replica::start(config(fleet, id), Counter::default()).await.unwrap()
}

pub(super) async fn make_leader(engine: &EmbeddedEngine, others: &[&EmbeddedEngine]) {
    let transfers = wait::until("the chosen leader", TIMEOUT, || async {
        for other in others {
            let _ = other.consensus().unwrap().transfer_leadership(Some(NodeId(engine.node_id()))).await;
        }
        None
    });
    // A hung node does not learn that its transfer has succeeded.
    tokio::select! {
        () = transfers => {}
        led = engine.while_leader(async {}) => assert!(led.is_ok()),
    }
}

pub(super) async fn stop<const N: usize>(engines: [&EmbeddedEngine; N]) {
    for engine in engines {
        engine.stop().await.unwrap();
    }
}

async fn until_total(replica: &Replica<Counter>, total: u64) {
    wait::until("the command to be applied", TIMEOUT, || async {
        replica.read_with(Consistency::Eventual, |counter| counter.total == total).await.unwrap().then_some(())
    })
    .await;
}

#[tokio::test]
async fn every_member_takes_commands_and_reads_beyond_the_limits_of_a_session() {
    let fleet = Fleet::prepared(3);
    let replicas = [start(&fleet, 1).await, start(&fleet, 2).await, start(&fleet, 3).await];
    // More commands than a session's window, and more bytes of responses than its cache.
    let small = (0..5000).map(|_| (0, Command::Add(1)));
    let large = (0..200).map(|number| (1 + number % 2, Command::Echo("x".repeat(60_000))));
    let responses = join_all(small.chain(large).map(|(node, command)| replicas[node].execute(command))).await;
    let mut totals: Vec<_> = responses.into_iter().map(|response| response.unwrap().0).collect();
    totals.sort_unstable();
    assert!(totals.into_iter().eq(1..=5200));
    for (writer, reader) in replicas.iter().zip(replicas.iter().cycle().skip(1)) {
        let (total, _) = writer.execute(Command::Add(1)).await.unwrap();
        assert_eq!(writer.read_with(Consistency::Eventual, |counter| counter.total).await.unwrap(), total);
        assert_eq!(reader.read_with(Consistency::Lease, |counter| counter.total).await.unwrap(), total);
    }
    stop(replicas.each_ref().map(Replica::engine)).await;
}

#[tokio::test]
async fn command_whose_leader_never_responds_is_retried_and_applied_once() {
    let fleet = Fleet::prepared(3);
    let (leader, caller, next) = (start(&fleet, 1).await, start(&fleet, 2).await, start(&fleet, 3).await);
    make_leader(leader.engine(), &[caller.engine(), next.engine()]).await;
    let hung = leader.read(|counter| counter.gate.clone()).await.unwrap().lock_owned().await;
    let failover = async {
        until_total(&next, 100).await;
        assert!(
            leader
                .read_with(Consistency::Eventual, |counter| counter.total)
                .now_or_never()
                .is_none_or(|total| total.unwrap() == 0)
        );
        make_leader(next.engine(), &[leader.engine(), caller.engine()]).await;
    };
    let (response, ()) = tokio::join!(caller.execute(Command::Add(100)), failover);
    assert_eq!(response.unwrap().0, 100);
    drop(hung);
    assert_eq!(leader.read(|counter| counter.total).await.unwrap(), 100);
    stop([leader.engine(), caller.engine(), next.engine()]).await;
}

#[tokio::test]
async fn outcome_is_unknown_only_if_the_command_was_sent() {
    let fleet = Fleet::prepared(2);
    let mut impatient = config(&fleet, 1);
    impatient.network.call_timeout = Duration::from_millis(200);
    let alone = Replica::start(impatient, Counter::default()).await.unwrap();
    assert_eq!(alone.execute(Command::Add(1)).await.unwrap_err().outcome(), Outcome::NotApplied);
    alone.read(|_| ()).await.unwrap_err();
    alone.engine().stop().await.unwrap();

    let (caller, leader) = (start(&fleet, 1).await, start(&fleet, 2).await);
    make_leader(leader.engine(), &[caller.engine()]).await;
    let hung = leader.read(|counter| counter.gate.clone()).await.unwrap().lock_owned().await;
    let stopping = until_total(&caller, 100).then(|()| stop([caller.engine()]));
    // A success is possible too: the hung leader transfers leadership after some seconds.
    if let (Err(error), ()) = tokio::join!(caller.execute(Command::Add(100)), stopping) {
        assert!(error.outcome() == Outcome::Unknown && !error.is_retryable(), "{error}");
    }
    assert!(matches!(caller.execute(Command::Add(1)).await, Err(LocalClientError::Stopped)));
    drop(hung);
    stop([leader.engine()]).await;
}

#[tokio::test]
async fn older_leader_rejects_a_new_command_and_an_older_follower_stops_until_it_is_upgraded() {
    let fleet = Fleet::prepared(3);
    let (first, second) = (start(&fleet, 1).await, start(&fleet, 2).await);
    let older = Replica::start(config(&fleet, 3), Older).await.unwrap();
    make_leader(older.engine(), &[first.engine(), second.engine()]).await;
    let error = first.execute(Command::Add(1)).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Unsupported, "{error}");

    make_leader(first.engine(), &[older.engine(), second.engine()]).await;
    first.execute(Command::Add(5)).await.unwrap();
    let failure = older.engine().ended().await.unwrap_err().to_string();
    assert!(failure.contains("unknown variant `Add`"), "{failure}");
    older.read_with(Consistency::Eventual, |_| ()).await.unwrap_err();
    let upgraded = start(&fleet, 3).await;
    assert_eq!(upgraded.read(|counter| counter.total).await.unwrap(), 5);
    stop([upgraded.engine(), second.engine(), first.engine()]).await;
}

#[tokio::test]
async fn commands_that_would_stop_the_cluster_never_reach_the_log() {
    let fleet = Fleet::prepared(1);
    let replica = start(&fleet, 1).await;
    for (error, code) in [
        (replica.execute(Command::Undecodable).await.unwrap_err(), ErrorCode::InvalidArgument),
        (replica.execute(Command::Echo("x".repeat(2 << 20))).await.unwrap_err(), ErrorCode::ResourceExhausted),
        (replica.engine().client().propose("bytes").await.unwrap_err(), ErrorCode::Unsupported),
    ] {
        assert_eq!((error.code(), error.outcome()), (code, Outcome::NotApplied), "{error}");
    }
    assert_eq!(replica.execute(Command::Add(1)).await.unwrap().0, 1);
    stop([replica.engine()]).await;
}

#[tokio::test]
async fn replica_works_while_the_runtime_of_the_application_is_blocked() {
    let fleet = Fleet::prepared(1);
    let replica = start(&fleet, 1).await;
    let (clone, (sender, response)) = (replica.clone(), std::sync::mpsc::sync_channel(1));
    std::thread::spawn(move || sender.send(futures::executor::block_on(clone.execute(Command::Add(1))).unwrap()));
    assert_eq!(response.recv_timeout(TIMEOUT).unwrap().0, 1);
    stop([replica.engine()]).await;
}

#[tokio::test]
async fn version_that_cannot_replay_the_log_says_why() {
    let fleet = Fleet::prepared(1);
    let replica = start(&fleet, 1).await;
    replica.execute(Command::Add(1)).await.unwrap();
    stop([replica.engine()]).await;
    let error = async { Replica::start(config(&fleet, 1), Older).await?.engine().ended().await }.await.unwrap_err();
    assert!(error.to_string().starts_with("state machine counter: cannot decode a command"), "{error}");
}
