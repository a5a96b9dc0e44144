//! How an embedded engine ends: stopped, dropped, or with its runtime. Nothing that a program still holds keeps the
//! directory, and everything it holds says that the engine is stopped.

use std::sync::Arc;
use std::time::Duration;

use d_engine::{
    Client, EmbeddedClient, EmbeddedEngine, EmbeddedError, Engine, LocalClientError, Node, RaftNodeConfig,
    RocksDBStateMachine, RocksDBStorageEngine, SnapshotWatch, StateMachine, WatchReceiver,
};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::TIMEOUT;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::application::within_timeout;
use super::parts::{Parts, assert_fails, until};

/// What a program may still hold of a stopped engine.
struct Held {
    client: Arc<EmbeddedClient>,
    store: Engine,
    /// With an event that is never read.
    unread: WatchReceiver,
    cache: SnapshotWatch,
    /// Reads events for as long as there are any.
    reader: JoinHandle<WatchReceiver>,
    /// A call that was started and is no longer polled.
    _call: std::pin::Pin<Box<dyn Future<Output = Result<(), LocalClientError>> + Send>>,
}

impl Held {
    async fn of(engine: &EmbeddedEngine) -> Self {
        let client = engine.client();
        let unread = client.watch("held").await.unwrap();
        let cache = client.watch_from_snapshot("held").await.unwrap();
        let mut read = client.watch_prefix("").await.unwrap();
        let reader = tokio::spawn(async move {
            while read.recv().await.is_some() {}
            read
        });
        let caller = client.clone();
        let mut call = Box::pin(async move { caller.put("held", "value").await });
        let _ = tokio::time::timeout(Duration::ZERO, &mut call).await;
        Self { store: client.engine().unwrap(), client, unread, cache, reader, _call: call }
    }

    async fn says_stopped(self) {
        let client = &self.client;
        for error in [
            client.get_eventual("held").await.map(drop).unwrap_err(),
            client.get_linearizable("held").await.map(drop).unwrap_err(),
            client.put("held", "later").await.unwrap_err(),
            client.watch("held").await.map(drop).unwrap_err(),
        ] {
            assert!(matches!(error, LocalClientError::Stopped), "{error}");
        }
        for mut watch in [self.unread, self.cache.watch, within_timeout(self.reader).await.unwrap()] {
            // Events delivered before the end may still arrive.
            while within_timeout(watch.recv()).await.is_some() {}
            assert!(matches!(watch.end_reason(), Some(LocalClientError::Stopped)), "{watch:?}");
        }
        let read = d_engine::proto::v1::GetRequest { key: "held".into(), read: None };
        assert!(self.store.get(read, client.deadline()).await.is_err(), "it answers what it held when it ended");
        assert!(!self.store.is_leader());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_free_after_stop_whatever_is_still_held() {
    for ids in [1, 3] {
        let mut fleet = Fleet::of(ids).await;
        let mut held = Vec::new();
        for engine in fleet.engines() {
            held.push(Held::of(engine).await);
        }
        for engine in fleet.engines() {
            engine.stop().await.unwrap();
        }
        let mut again = Vec::new();
        for id in 1..=ids {
            again.push(fleet.start(id).await);
        }
        for engine in again {
            engine.wait_ready(TIMEOUT).await.unwrap();
        }
        for held in held {
            held.says_stopped().await;
        }
        fleet.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_that_is_dropped_can_be_started_again_at_once() {
    let fleet = Fleet::prepared(1);
    for _ in 0..10 {
        let engine = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        let held = Held::of(&engine).await;
        drop(engine);
        let again = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
        held.says_stopped().await;
        again.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_is_given_up_leaves_the_directory_to_the_next() {
    let fleet = Fleet::prepared(1);
    for milliseconds in [0, 1, 2, 5, 10, 20] {
        let start = EmbeddedEngine::start_with(fleet.config(1));
        // How far the start gets does not matter.
        drop(tokio::time::timeout(Duration::from_millis(milliseconds), start).await);
        let engine = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_that_goes_on_keeps_its_directory_and_the_second_is_told_so() {
    let fleet = Fleet::alone().await;
    let error = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap_err();
    assert!(error.to_string().contains("another engine in this process"), "{error}");
    assert!(fleet.leader().await.is_leader());
    fleet.stop().await;
}

/// As in a program with statics and several `#[tokio::test]`s, each of which has a runtime of its own.
#[test]
fn an_engine_ends_with_its_runtime() {
    let runtimes: [fn() -> Runtime; 2] = [
        || Builder::new_current_thread().enable_all().build().unwrap(),
        || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap(),
    ];
    let fleet = Fleet::prepared(1);
    for (round, runtime) in runtimes.iter().cycle().take(6).enumerate() {
        let value = round.to_string();
        let first = runtime();
        let (engine, held, notifier) = first.block_on(async {
            let engine = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
            engine.wait_ready(TIMEOUT).await.unwrap();
            engine.client().put("round", &value).await.unwrap();
            let held = Held::of(&engine).await;
            let notifier = engine.leader_change_notifier();
            (engine, held, notifier)
        });
        drop(first);
        runtime().block_on(async {
            assert!(engine.is_stopped().await && !engine.is_leader() && engine.leader_info().is_none());
            assert_eq!(*notifier.borrow(), None);
            assert!(matches!(engine.wait_ready(TIMEOUT).await, Err(EmbeddedError::Stopped)));
            assert!(matches!(within_timeout(engine.stop()).await, Err(EmbeddedError::Stopped)));
            let again = EmbeddedEngine::start_with(fleet.config(1)).await.unwrap();
            again.wait_ready(TIMEOUT).await.unwrap();
            assert_eq!(again.client().get("round").await.unwrap().unwrap(), value);
            // The reader was a task of the runtime that has ended.
            let Held { client, mut unread, .. } = held;
            assert!(matches!(client.get_eventual("round").await, Err(LocalClientError::Stopped)));
            while within_timeout(unread.recv()).await.is_some() {}
            assert!(matches!(unread.end_reason(), Some(LocalClientError::Stopped)));
            again.stop().await.unwrap();
        });
    }
}

/// Otherwise the node would go on leading, and no caller could reach it.
#[test]
fn a_node_that_is_dropped_serves_its_port_until_its_runtime_ends() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut config = RaftNodeConfig::dev(directory.path());
        config.cluster.listen_address = Some("127.0.0.1:0".to_owned());
        let node = Node::start(config.validate().unwrap()).await.unwrap();
        let address = node.listen_address().unwrap().to_string();
        drop(node);
        // Each client has a connection of its own.
        for _ in 0..20 {
            let client = Client::builder().endpoints([address.as_str()]).call_timeout(TIMEOUT).build().unwrap();
            client.put("key", "value").await.unwrap();
        }
    });
}

/// Parts that the application passes in an `Arc` and keeps remain usable after the end of the engine.
#[tokio::test(flavor = "multi_thread")]
async fn parts_that_the_application_keeps_outlive_the_engine() {
    let fleet = Fleet::prepared(1);
    let (path, data) = (fleet.config(1), fleet.config(1).with_file_name("parts"));
    std::fs::create_dir(&data).unwrap();
    let open = || {
        let log = Arc::new(RocksDBStorageEngine::new(data.join("log")).unwrap());
        (log, Arc::new(RocksDBStateMachine::new(data.join("state")).unwrap()))
    };
    let (log, machine) = open();
    for round in 0..3u8 {
        let before = machine.applied().position;
        let engine = EmbeddedEngine::start_custom(log.clone(), machine.clone(), path.to_str()).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine.client().put("round", [round]).await.unwrap();
        engine.stop().await.unwrap();
        assert!(machine.applied().position > before, "round {round}");
    }
    drop((log, machine));
    drop(open());
}

/// The shutdown needs the thread that opens the log, so an `open` that waited for the shutdown would never return.
#[tokio::test(flavor = "current_thread")]
async fn opening_a_part_of_a_dropped_engine_fails_instead_of_blocking_its_shutdown() {
    let fleet = Fleet::prepared(1);
    let path = fleet.config(1);
    let open = || RocksDBStorageEngine::new(path.with_file_name("log"));
    drop(EmbeddedEngine::start_custom(open().unwrap(), Arc::<Parts>::default(), path.to_str()).await.unwrap());
    assert_fails(open(), "another engine in this process");
    until("the log to be closed", || open().is_ok()).await;
}
