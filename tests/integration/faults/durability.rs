//! What an acknowledgement promises, on real processes: all nodes are killed at once in the middle of writes, and
//! nothing acknowledged is lost. Of power cuts, only the one that leaves a state without the end of its log is tested
//! here; the others are covered by the tests of the storage engines.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Shape};
use d_engine_tests::seed::size;
use d_engine_tests::wait;
use tokio::sync::watch;
use tokio::task::JoinSet;

const ENGINES: [&str; 2] = ["RocksDB", "Segments"];
const ROUNDS: usize = 2;
const WRITERS: usize = 16;

/// Flushes so rarely that hardly any acknowledged write is on a disk when the processes die.
const NEVER_FLUSHED: &str = "flush_policy = { Batch = { threshold = 1000000, interval_ms = 60000 } }";

#[tokio::test(flavor = "multi_thread")]
async fn mem_first_loses_nothing_acknowledged_when_every_process_is_killed() {
    let [one, other] = ENGINES.map(|engine| format!("strategy = \"MemFirst\"\n{NEVER_FLUSHED}\nengine = {engine:?}"));
    tokio::join!(every_process_is_killed(&one), every_process_is_killed(&other));
}

/// The test assembles the files that a power cut would leave: the logs and snapshots of one moment, and a later state
/// of one node.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_lost_the_end_of_its_log_to_a_power_cut_brings_the_others_to_its_state() {
    // With a long lease, there is no election whose votes the copies would roll back. No power cut does that.
    let extra = format!(
        "[raft.persistence]\nstrategy = \"MemFirst\"\n{NEVER_FLUSHED}\n[raft.snapshot]\n\
         max_log_entries_before_snapshot = 100\nretained_log_entries = 0\n\
         [raft.read_consistency]\nlease_duration_ms = 2000\n"
    );
    let mut cluster = Cluster::start_with(Shape { extra, ..Shape::default() }).await;
    let client = cluster.client(wait::TIMEOUT);
    let write = async |names: &str, count: u32| {
        for number in 0..count {
            client.put(format!("{names}-{number:03}"), "value").await.unwrap();
        }
    };
    // Enough writes for one snapshot, which is too old in the end, and not for a second one.
    write("early", 120).await;
    for node in cluster.nodes() {
        node.until_metric("d_engine_raft_purged_index", |value| value > 0.0).await;
    }
    let kept = |id: u32| cluster.directory().join(format!("kept-{id}"));
    let (kept, data) = ([1, 2, 3].map(kept), [1, 2, 3].map(|id| cluster.node(id).data()));
    for id in 1..=3 {
        cluster.node_mut(id).process().pause();
    }
    data.iter().zip(&kept).for_each(|(data, kept)| copy(data, kept));
    for id in 1..=3 {
        cluster.node_mut(id).process().resume();
    }
    write("late", 20).await;
    cluster.node(1).until_caught_up().await;
    cluster.node_mut(1).stop().await;
    for id in [2, 3] {
        cluster.node_mut(id).kill();
    }
    for part in ["log", "snapshots"] {
        copy(&kept[0].join(part), &data[0].join(part));
    }
    copy(&kept[1], &data[1]);
    copy(&kept[2], &data[2]);

    // Of these two nodes, only the first can be elected.
    cluster.node_mut(1).start();
    cluster.node_mut(2).start();
    cluster.node_mut(1).ready().await;
    write("after", 1).await;
    cluster.start_all().await;
    for node in cluster.nodes() {
        node.until_caught_up().await;
        assert_eq!(node.direct(wait::TIMEOUT).prefix("", 0).await.unwrap().len(), 120 + 20 + 1);
    }
    cluster.check_alive();
}

/// Makes `into` a copy of the directory `from`.
fn copy(from: &Path, into: &Path) {
    let _ = std::fs::remove_dir_all(into);
    let copied = Command::new("cp").args(["-a", "--sparse=always"]).args([from, into]).status().unwrap();
    assert!(copied.success());
}

#[tokio::test]
async fn a_node_that_is_not_told_the_engine_keeps_the_one_it_has() {
    let extra = "[raft.persistence]\nengine = \"RocksDB\"\n".to_owned();
    let mut cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let client = cluster.client(wait::TIMEOUT);
    client.put("key", "value").await.unwrap();
    cluster.node_mut(1).stop().await;
    let members = [(1, cluster.node(1).address)];
    cluster.node(1).write_config(&members, "");
    cluster.node_mut(1).start();
    let found = client.get("key").await.unwrap();
    assert_eq!(found.kv.map(|kv| kv.value), Some("value".into()));
}

#[tokio::test]
async fn a_node_that_is_told_the_other_engine_keeps_its_own_and_warns() {
    for (own, other) in [(ENGINES[0], ENGINES[1]), (ENGINES[1], ENGINES[0])] {
        let extra = format!("[raft.persistence]\nengine = {own:?}\n");
        let mut cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
        let client = cluster.client(wait::TIMEOUT);
        client.put("key", "value").await.unwrap();
        cluster.node_mut(1).stop().await;
        cluster.node_mut(1).set_environment("D_ENGINE__RAFT__PERSISTENCE__ENGINE", other);
        cluster.node_mut(1).start();
        let found = client.get("key").await.unwrap();
        assert_eq!(found.kv.map(|kv| kv.value), Some("value".into()));
        let log = cluster.node(1).data().join("log").display().to_string();
        let remedy = format!("raft.persistence.engine = \"{own}\"");
        let output = cluster.node(1).until_logged(&remedy).await;
        let words = ["WARN", log.as_str(), other, remedy.as_str()];
        let warned = output.lines().any(|line| words.iter().all(|word| line.contains(*word)));
        assert!(warned, "no line has all of {words:?}:\n{output}");
    }
}

async fn every_process_is_killed(persistence: &str) {
    let extra = format!("[raft.persistence]\n{persistence}\n{LONG_LEASE}");
    let mut cluster = Cluster::prepare(Shape { extra, ..Shape::default() }).await;
    let mut acknowledged = BTreeMap::<String, Bytes>::new();
    for round in 0..ROUNDS {
        cluster.start_all().await;
        cluster.leader_term().await;
        let done = Arc::new(AtomicUsize::new(0));
        let killed = watch::Sender::new(false);
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (client, done, mut killed) = (cluster.client(wait::TIMEOUT), done.clone(), killed.subscribe());
            writers.spawn(async move {
                let mut own = Vec::new();
                for count in 0.. {
                    let key = format!("key-{round}-{writer}-{count}");
                    let value = Bytes::from(key.repeat(count % 40 + 1));
                    let written = tokio::select! {
                        biased;
                        written = client.put(key.clone(), value.clone()).into_future() => written,
                        _ = killed.changed() => break,
                    };
                    if written.is_ok() {
                        done.fetch_add(1, Ordering::Relaxed);
                        own.push((key, value));
                    }
                }
                own
            });
        }
        wait::until_count("enough writes", size(100, 400), || done.load(Ordering::Relaxed)).await;
        cluster.kill_all();
        killed.send_replace(true);
        while let Some(own) = writers.join_next().await {
            acknowledged.extend(own.unwrap());
        }
    }

    cluster.start_all().await;
    cluster.leader_term().await;
    for node in cluster.nodes() {
        // Waits until the node has applied everything acknowledged, then reads the node's own copy.
        node.until_caught_up().await;
        let found = node.direct(wait::TIMEOUT).prefix("key-", 0).await.unwrap();
        let lost: Vec<_> =
            acknowledged.iter().filter(|(key, value)| found.get(key.as_bytes()) != Some(value)).collect();
        assert!(lost.is_empty(), "node {} lost {} of {}: {:?}", node.id, lost.len(), acknowledged.len(), lost.first());
    }
    cluster.check_alive();
}
