//! The engine shares threads and file descriptors with its application.

use std::fs::File;
use std::time::Duration;

use d_engine::prelude::*;
use d_engine::server::storage::versions::{Submission, VersionStore};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::FutureExt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::application::within_timeout;
use super::leadership::runtime;
use super::parts::{assert_fails, configured, on_callers_runtime, run_in_child, until};

/// More than Tokio's budget for a task.
const CALLS: usize = 1200;

async fn assert_yields(what: &str, mut call: impl AsyncFnMut()) {
    let other = tokio::spawn(async {});
    for _ in 0..CALLS {
        call().await;
    }
    assert!(other.is_finished(), "{what} starved another task");
}

#[tokio::test]
async fn loop_over_calls_that_are_ready_at_once_lets_other_tasks_run() {
    let fleet = Fleet::alone().await;
    let client = fleet.leader().await.client();
    let mut backlog = client.watch("key").await.unwrap();
    futures::future::try_join_all((0..CALLS).map(|_| client.put("key", ""))).await.unwrap();
    assert_yields("a watch", async || drop(backlog.recv().await)).await;
    assert_yields("a read", async || drop(client.get_eventual("key").await)).await;
    assert_yields("an invalid read", async || drop(client.get_eventual("").await)).await;
    fleet.stop().await;
    assert_yields("a stopped engine", async || drop(client.put("key", "").await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn synchronous_code_in_a_task_reads_without_yielding() {
    let fleet = Fleet::alone().await;
    let client = fleet.leader().await.client();
    let mut backlog = client.watch("key").await.unwrap();
    futures::future::try_join_all((0..CALLS).map(|_| client.put("key", ""))).await.unwrap();
    for _ in 0..CALLS {
        futures::executor::block_on(backlog.recv()).unwrap();
        client.get_eventual("key").now_or_never().unwrap().unwrap();
        futures::executor::block_on(client.get_eventual("key")).unwrap();
    }
    fleet.stop().await;
}

#[test]
fn cluster_serves_while_the_runtime_that_started_it_is_blocked() {
    let (blocked, mut fleet) = (runtime(), Fleet::prepared(2));
    let client = blocked.block_on(async {
        fleet.start(1).await;
        fleet.start(2).await;
        let client = fleet.follower().await.connect_with(Client::builder().call_timeout(TIMEOUT)).await.unwrap();
        client.put("key", "1").await.unwrap();
        client
    });
    let task = runtime().block_on(async {
        client.put("key", "2").await.unwrap();
        let mut watch = client.watch("other").await.unwrap();
        let handle = fleet.follower().await.in_process_endpoint().runtime().clone();
        let task = handle.spawn(std::future::pending::<()>());
        within_timeout(fleet.stop()).await;
        assert_eq!(within_timeout(watch.next()).await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
        drop((watch, client));
        task.abort_handle()
    });
    blocked.block_on(until("the engine's runtime to end", || task.is_finished()));
}

/// As when `main` returns without `stop`: a node that still ran could crash in RocksDB's exit handlers.
#[test]
fn engine_with_its_own_threads_ends_with_the_runtime_that_started_it() {
    let fleet = configured(1, "[runtime]\nworker_threads = 1\n");
    let engine = runtime().block_on(EmbeddedEngine::start_with(fleet.config(1))).unwrap();
    assert_eq!(engine.is_stopped().now_or_never(), Some(true));
}

#[tokio::test]
async fn engine_runs_on_the_callers_runtime_without_peers_or_with_zero_worker_threads() {
    for mut fleet in [Fleet::prepared(1), on_callers_runtime(2)] {
        let engine = fleet.start(1).await;
        let thread = engine.in_process_endpoint().runtime().spawn(async { std::thread::current().id() });
        assert_eq!(thread.await.unwrap(), std::thread::current().id());
        fleet.stop().await;
    }
}

#[tokio::test]
async fn too_many_worker_threads_are_rejected() {
    let fleet = configured(1, "[runtime]\nworker_threads = 257\n");
    assert_fails(EmbeddedEngine::start_with(fleet.config(1)).await, "use at most 256 threads");
}

/// Runs `work`, at first without a free descriptor.
async fn during_shortage<T>(work: impl Future<Output = T>) -> T {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..limit }).unwrap();
    File::open("/dev/null").unwrap_err();
    let shortage = async {
        wait::pass(Duration::from_secs(2)).await;
        setrlimit(Resource::Nofile, limit).unwrap();
    };
    tokio::join!(work, shortage).0
}

#[test]
fn node_survives_a_shortage_of_file_descriptors() {
    if let Some(status) = run_in_child() {
        return assert!(status.success());
    }
    runtime().block_on(async {
        let fleet = Fleet::alone().await;
        let engine = fleet.leader().await;
        let (client, value) = (engine.client(), vec![1; 1_000_000]);
        let write = async |megabytes| {
            for _ in 0..megabytes {
                client.put("large", &value).await.unwrap();
            }
        };
        // At 32 MiB, the log begins a segment and the history writes a table.
        write(32).await;
        during_shortage(write(4)).await;

        client.put("last", "").await.unwrap();
        during_shortage(engine.stop()).await.unwrap();

        let engine = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        assert!(engine.client().get("last").await.unwrap().is_some());
        engine.stop().await.unwrap();
    });
}

#[test]
fn flush_of_a_memtable_waits_for_file_descriptors() {
    if let Some(status) = run_in_child() {
        return assert!(status.success());
    }
    let history = VersionStore::open("history".as_ref()).unwrap();
    let mut state = history.recovered().clone();
    state.revision = 1.into();
    history.submit(Submission { changes: Default::default(), records: Vec::new(), kept: Vec::new(), state }).unwrap();
    // A reader has the submission written to the memtable.
    history.wait_written(1.into(), TIMEOUT).unwrap();
    let flush = async { tokio::task::spawn_blocking(move || history.flush()).await.unwrap() };
    runtime().block_on(during_shortage(flush)).unwrap();
}
