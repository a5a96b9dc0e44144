//! The embedded engine when something goes wrong: the leader is partitioned from its followers, a disk fails, a task
//! panics. The test checks what the engine reports then, and that it does so in time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use d_engine::prelude::*;
use d_engine::server::storage::{Durability, LogRecord, StorageOperation, StorageState};
use d_engine_embedded_tests::Fleet;
use d_engine_proto::{LogIndex, v1};
use d_engine_tests::checkers::claim::Claim;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};

use super::application::within_timeout;

/// The codes with which a read may be rejected on a partitioned node.
const REFUSALS: [&str; 3] = ["NotLeader", "Unavailable", "DeadlineExceeded"];

/// The lines that an application has written after the first `since` bytes and that begin with `topic`, without
/// `topic`.
fn said(cluster: &Cluster, node: u32, since: usize, topic: &str) -> Vec<String> {
    let output = cluster.node(node).output();
    output[since..].lines().filter_map(|line| line.strip_prefix(topic).map(str::to_owned)).collect()
}

/// Applications in processes and networks of their own check their leadership all the time. The leader is partitioned
/// from the others until one of them leads: by then, nothing at the old leader may still say that it leads.
#[test]
fn a_partitioned_leader_stops_claiming_leadership_before_another_leads() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        // Long leases, so that a busy machine has time to publish the end of one before the next one begins.
        let extra = "[raft.read_consistency]\nlease_duration_ms = 1000\n[network]\ncall_timeout_ms = 1000\n".to_owned();
        let mut cluster = Cluster::start_with(Shape { network, embedding: true, extra, ..Shape::default() }).await;
        for _ in 0..3 {
            let partitioned = cluster.leader_term().await.leader;
            wait::until("its reads to be answered", TIMEOUT, || async {
                let lease = said(&cluster, partitioned, 0, "lease read ").pop()?;
                let linearizable = said(&cluster, partitioned, 0, "linearizable read ").pop()?;
                (lease == "answered" && linearizable == "answered").then_some(())
            })
            .await;
            let since = cluster.node(partitioned).output().len();
            cluster.network().unwrap().isolate(End::Node(partitioned), false);
            cluster.leader(&[partitioned]).await;
            for topic in ["lease read ", "linearizable read "] {
                let refusal = wait::until("its reads to be refused", TIMEOUT, || async {
                    said(&cluster, partitioned, since, topic).pop().filter(|outcome| outcome != "answered")
                })
                .await;
                assert!(REFUSALS.contains(&&*refusal), "{topic}{refusal}");
            }
            let own = format!("{partitioned} in ");
            let seen = said(&cluster, partitioned, since, "sees ");
            assert_eq!(seen.last().map(String::as_str), Some("nobody"), "another one leads");
            assert!(
                seen.iter().all(|seen| seen == "nobody" || seen.starts_with(&own)),
                "of whom it cannot know: {seen:?}"
            );

            cluster.network().unwrap().heal();
            wait::until("it to follow", TIMEOUT, || async {
                let seen = said(&cluster, partitioned, since, "sees ").pop()?;
                let follows = seen != "nobody" && !seen.starts_with(&own);
                let lease = said(&cluster, partitioned, since, "lease read ").pop()?;
                let linearizable = said(&cluster, partitioned, since, "linearizable read ").pop()?;
                (follows && lease == "NotLeader" && linearizable == "answered").then_some(())
            })
            .await;
        }
        cluster.stop_all().await;
        let claims: Vec<Claim> =
            cluster.nodes().iter().flat_map(|node| Claim::all(&node.output()).collect::<Vec<_>>()).collect();
        for by in [Claim::IS_LEADER, Claim::NOTIFIER, Claim::LEASE] {
            assert!(claims.iter().filter(|claim| claim.by == by).count() >= 3, "hardly anybody claimed {by}");
        }
        Claim::check(&claims, 3);
    });
}

const WELL: u8 = 0;
const FAILS: u8 = 1;
const PANICS: u8 = 2;

/// A fake disk below a real log: it fails, or its driver panics, when the test says so.
struct FakeDisk {
    log: RocksDBStorageEngine,
    state: Arc<AtomicU8>,
}

impl StorageEngine for FakeDisk {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.log.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.log.read(start, end, bytes_max)
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        match self.state.load(Ordering::Relaxed) {
            WELL => self.log.write(operations, durability),
            PANICS => panic!("as this test wants it"),
            _ => Err(StorageError::Io {
                action: "write log in",
                path: "/fake/disk".into(),
                message: "no space left on device".to_owned(),
            }),
        }
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.log.sync()
    }
}

/// Every kind of call is refused for `reason`.
async fn is_refused(client: &EmbeddedClient, reason: &str) {
    for error in [
        client.get_eventual("key").await.map(drop).unwrap_err(),
        client.get_lease("key").await.map(drop).unwrap_err(),
        client.get_linearizable("key").await.map(drop).unwrap_err(),
        client.get_multi(["key"]).await.map(drop).unwrap_err(),
        client.scan_prefix("").await.map(drop).unwrap_err(),
        client.put("key", "later").await.unwrap_err(),
        client.watch("key").await.map(drop).unwrap_err(),
        client.watch_from_snapshot("key").await.map(drop).unwrap_err(),
        client.engine().map(drop).unwrap_err(),
    ] {
        assert!(matches!(error, LocalClientError::Failed { .. }), "{error}");
        assert_eq!(error.outcome(), v1::Outcome::NotApplied);
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_whose_disk_fails_or_whose_task_panics_says_so_to_every_call() {
    for (fault, reason) in [(FAILS, "no space left on device"), (PANICS, "StorageEngine::write panicked")] {
        let fleet = Fleet::prepared(1);
        let data = fleet.config(1).with_file_name("data");
        let state = Arc::new(AtomicU8::new(WELL));
        std::fs::create_dir(&data).unwrap();
        let disk = FakeDisk { log: RocksDBStorageEngine::new(data.join("log")).unwrap(), state: state.clone() };
        let machine = RocksDBStateMachine::new(data.join("state")).unwrap();
        let path = fleet.config(1);
        let engine = EmbeddedEngine::start_custom(disk, machine, path.to_str()).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        let client = engine.client();
        client.put("key", "value").await.unwrap();

        state.store(fault, Ordering::Relaxed);
        let error = client.put("key", "lost").await.unwrap_err();
        assert_ne!(error.outcome(), v1::Outcome::Applied, "{error}");
        wait::until("the fault to be the engine's", TIMEOUT, || async { client.get_eventual("key").await.err() }).await;
        is_refused(&client, reason).await;
        assert!(!engine.is_leader() && engine.leader_info().is_none());
        let error = engine.wait_ready(TIMEOUT).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        // The reason stays the same after the node has stopped, which it does by itself.
        for end in [within_timeout(engine.ended()).await, engine.stop().await] {
            let error = end.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        assert!(engine.is_stopped().await);
        is_refused(&client, reason).await;
    }
}

/// Reads fail from the moment of the fault on, not only once the node has stopped.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_from_an_engine_between_its_fault_and_its_end() {
    let fleet = Fleet::alone().await;
    let engine = fleet.leader().await;
    let client = engine.client();
    client.put("key", "value").await.unwrap();
    let consensus = client.engine().unwrap().consensus().clone();
    assert_eq!(client.get_eventual("key").await.unwrap().unwrap(), "value");
    consensus.fatal_error().fail(d_engine::server::consensus::StartError::Panicked { task: "a task of this test" });
    is_refused(&client, "a task of this test panicked").await;
    assert!(!engine.is_leader() && engine.leader_info().is_none());
    drop(consensus);
    assert!(engine.stop().await.is_err());
}
