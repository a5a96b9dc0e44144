//! Stopped means stopped, whatever the application's state machine and log do.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use d_engine::prelude::*;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::application::within_timeout;
use super::parts::{CAUSE, Fault, Parts, assert_fails, configured, on_callers_runtime, run_in_child, until};

/// Long enough to see that the engine waits.
const LONG: Duration = Duration::from_secs(3);

fn alone() -> (Fleet, Arc<Parts>) {
    (Fleet::prepared(1), Arc::default())
}

#[tokio::test]
async fn stop_and_the_next_start_wait_for_apply() {
    let (fleet, parts) = alone();
    let engine = parts.ready(&fleet).await;
    let release = parts.hang_in_apply(&engine).await;
    tokio::select! {
        biased;
        stopped = engine.stop() => panic!("stop returned {stopped:?}"),
        started = parts.start(&fleet, 1) => panic!("start returned {started:?}"),
        () = wait::pass(LONG) => drop(release),
    }
    engine.stop().await.unwrap();
    assert_eq!(Arc::strong_count(&parts), 1);
    parts.ready(&fleet).await.stop().await.unwrap();
    assert_eq!(parts.commands(), ["hung"]);
}

#[test]
fn start_waits_for_apply_of_an_engine_whose_runtime_has_ended() {
    let ((fleet, parts), first) = (alone(), Runtime::new().unwrap());
    let engine = first.block_on(parts.ready(&fleet));
    let release = first.block_on(parts.hang_in_apply(&engine));
    first.shutdown_background();
    Runtime::new().unwrap().block_on(async {
        within_timeout(engine.ended()).await.unwrap_err();
        timeout(LONG, parts.start(&fleet, 1)).await.unwrap_err();
        drop(release);
        parts.ready(&fleet).await.stop().await.unwrap();
    });
    assert_eq!(parts.commands(), ["hung"]);
}

/// `main` returns after this drop, and RocksDB's exit handlers would abort a process that is still closing a database.
#[test]
fn dropping_the_runtime_waits_until_a_slow_engine_has_closed() {
    let ((fleet, parts), runtime) = (alone(), Runtime::new().unwrap());
    let engine = runtime.block_on(parts.ready(&fleet));
    let release = parts.hang("write");
    runtime.spawn(async move { engine.client().propose("slow").await });
    runtime.block_on(until("the write to hang", || parts.hanging.load(SeqCst) > 0));
    let timer = Runtime::new().unwrap();
    timer.spawn(wait::pass(LONG).map(|()| drop(release)));
    drop(runtime);
    assert_eq!(Arc::strong_count(&parts), 1);
}

/// A runtime drops its tasks in any order, so the data directory may be free before the port is.
#[test]
fn start_waits_for_the_port_of_an_engine_whose_runtime_has_ended() {
    struct SlowDrop;
    impl Drop for SlowDrop {
        fn drop(&mut self) {
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
    let (fleet, parts) = (on_callers_runtime(3), Arc::<Parts>::default());
    for _ in 0..20 {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let _engine = runtime.block_on(parts.start(&fleet, 1)).unwrap();
        for slow in std::iter::repeat_with(|| SlowDrop).take(9) {
            runtime.spawn(std::future::pending().map(move |()| drop(slow)));
        }
        runtime.shutdown_background();
    }
}

#[tokio::test]
async fn failed_final_sync_or_flush_is_the_error_of_stop() {
    let policy = "[raft.persistence]\nstrategy = \"MemFirst\"\n\
                  flush_policy = { Batch = { threshold = 1000, interval_ms = 60000 } }";
    for (method, fault) in
        [("sync", Fault::Fail), ("sync", Fault::Panic), ("flush", Fault::Fail), ("flush", Fault::Panic)]
    {
        let (fleet, parts) = (configured(1, policy), Arc::<Parts>::default());
        let engine = parts.ready(&fleet).await;
        engine.client().propose("acknowledged").await.unwrap();
        parts.arm(method, fault);
        assert_fails(engine.stop().await, CAUSE);
    }
}

#[tokio::test]
async fn clients_fail_from_the_call_of_stop() {
    let fleet = Fleet::alone().await;
    let engine = fleet.leader().await;
    let connected = engine.connect_with(Client::builder().call_timeout(TIMEOUT)).await.unwrap();
    connected.put("key", "value").await.unwrap();
    assert!(engine.stop().now_or_never().is_none());
    assert!(matches!(engine.client().get_eventual("key").await, Err(LocalClientError::Stopped)));
    assert_eq!(connected.get("key").await.unwrap_err().kind(), ErrorKind::Closed);
    fleet.stop().await;
}

#[tokio::test]
async fn leader_channel_closes_whatever_is_still_held() {
    let fleet = Fleet::alone().await;
    let engine = fleet.leader().await;
    let (leader, _held) = (engine.leader_change_notifier(), engine.consensus().unwrap());
    fleet.stop().await;
    assert!(leader.has_changed().is_err() && leader.borrow().is_none());
}

#[tokio::test]
async fn panic_in_save_or_query_is_an_error_with_its_cause() {
    let (fleet, parts) = alone();
    let engine = parts.ready(&fleet).await;
    parts.arm("save", Fault::Panic);
    let expected = format!("StateMachine::save panicked: {CAUSE}");
    assert_fails(engine.consensus().unwrap().trigger_snapshot().await, &expected);
    parts.arm("query", Fault::Panic);
    assert_fails(engine.client().query("").await, CAUSE);
    engine.consensus().unwrap().trigger_snapshot().await.unwrap();
    engine.stop().await.unwrap();
}

#[tokio::test]
async fn fatal_failure_has_its_cause_and_a_half_applied_entry_is_not_flushed() {
    for (method, fault) in [("apply", Fault::Fail), ("apply", Fault::Panic), ("may_block", Fault::Panic)] {
        let (fleet, parts) = alone();
        let engine = parts.ready(&fleet).await;
        parts.arm(method, fault);
        drop(parts.hang("flush"));
        let client = engine.client();
        tokio::spawn(async move { client.propose("fatal").await });
        assert_fails(within_timeout(engine.ended()).await, CAUSE);
        assert_eq!(parts.is_armed("flush"), method == "apply");
        parts.arm("applied", Fault::Panic);
        assert_fails(parts.start(&fleet, 1).await, CAUSE);
    }
}

#[tokio::test]
async fn immediate_exit_runs_no_exit_handler() {
    /// Stands for RocksDB's handlers, which crash only now and then.
    struct Handler;
    impl Drop for Handler {
        fn drop(&mut self) {
            std::process::abort();
        }
    }
    thread_local!(static HANDLER: Handler = const { Handler });

    if let Some(status) = run_in_child() {
        return assert_eq!(status.code(), Some(7));
    }
    HANDLER.with(|_| ());
    let engine = EmbeddedEngine::start().await.unwrap();
    let _ = timeout(Duration::ZERO, engine.stop()).await;
    d_engine::exit_immediately(7);
}

/// Makes the next call of a random method slow, fail or panic.
fn arm_at_random(parts: &Parts, random: &mut fastrand::Rng) {
    let method = random.choice(["apply", "apply", "save", "flush", "write"]).unwrap();
    match random.u8(..6) {
        0 => parts.arm(method, Fault::Fail),
        1 => parts.arm(method, Fault::Panic),
        _ => {
            let (release, delay) = (parts.hang(method), Duration::from_millis(random.u64(..40)));
            tokio::spawn(wait::pass(delay).map(|()| drop(release)));
        }
    }
}

/// Cancels `work` after a moment, in one of three cases.
async fn maybe_cancelled<T, F: Future<Output = T>>(random: &mut fastrand::Rng, work: F) -> Option<T> {
    match random.u8(..3) {
        0 => timeout(Duration::from_millis(random.u64(..5)), work).await.ok(),
        _ => Some(timeout(TIMEOUT, work).await.unwrap_or_else(|_| panic!("{} hangs", std::any::type_name::<F>()))),
    }
}

/// Every error has the injected cause, a stopped engine holds no part, and each acknowledged command is applied once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_starts_stops_drops_and_cancellations_apply_each_command_once() {
    let random = &mut fastrand::Rng::with_seed(d_engine_test_seed::seed());
    let (fleet, parts) = (configured(1, "[raft.snapshot]\nretained_log_entries = 0\n"), Arc::<Parts>::default());
    let check = |error: &EmbeddedError| assert!(error.to_string().contains(CAUSE), "{error}");
    let mut acknowledged = Vec::new();
    for round in 0..100 {
        let started = maybe_cancelled(random, parts.start(&fleet, 1)).await;
        let Some(engine) = started.and_then(|started| started.inspect_err(check).ok()) else { continue };
        // Ours, and this engine's two.
        assert!(Arc::strong_count(&parts) <= 3, "the previous engine still has a part");
        let _ = maybe_cancelled(random, engine.wait_ready(TIMEOUT).map(|ready| ready.inspect_err(check))).await;
        for step in 0..random.u8(..8) {
            let command = format!("{round:03}.{step}");
            match (random.u8(..4), engine.consensus()) {
                (0, _) => arm_at_random(&parts, random),
                (1, Ok(consensus)) => drop(maybe_cancelled(random, consensus.trigger_snapshot()).await),
                _ => {
                    if let Some(Ok(_)) = maybe_cancelled(random, engine.client().propose(command.clone())).await {
                        acknowledged.push(command);
                    }
                }
            }
        }
        if random.bool()
            && let Some(stopped) = maybe_cancelled(random, engine.stop()).await
        {
            let _ = stopped.inspect_err(check);
            assert_eq!((Arc::strong_count(&parts), parts.hanging.load(SeqCst)), (1, 0));
        }
    }
    parts.disarm();
    drop(parts.ready(&fleet).await);
    until("the dropped engine to release its parts", || Arc::strong_count(&parts) == 1).await;
    let commands = parts.commands();
    assert!(commands.is_sorted_by(|a, b| a < b), "{commands:?}");
    assert!(!acknowledged.is_empty() && acknowledged.iter().all(|command| commands.contains(command)), "{commands:?}");
}
