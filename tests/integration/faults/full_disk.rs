//! Clients cannot fill a disk: the cluster reclaims space, then rejects writes, and recovers by itself.
//!
//! If something else fills the disk, the node stops acknowledging, says which directory needs space and ends. With space
//! again it comes back, and every acknowledged write is there. The simulation fills disks in whole clusters.
//!
//! The small disk is a file system in memory, in mounts that this test alone sees.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::etcd::maintenance_client::MaintenanceClient;
use d_engine_proto::v1::{self, Consistency, Outcome};
use d_engine_proto::{DetailedStatus, etcd};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::network;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::faults::disk::Disk;
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;
use tonic::transport::{Channel, Endpoint};

/// The timeout of one write; a node that is about to exit may not answer at all.
const ATTEMPT: Duration = Duration::from_secs(5);
const DISK_MEBIBYTES: u32 = 256;
/// Storage allocates space ahead of need; large values use it up soon.
const VALUE_BYTES: usize = 64 << 10;
/// A snapshot writes to the disk of the history, even while puts are rejected.
const FREQUENT_SNAPSHOTS: &str = "[raft.snapshot]\nmax_log_entries_before_snapshot = 200\n";

#[test]
fn a_node_whose_disk_is_full_acknowledges_nothing_more_and_loses_nothing() {
    network::inside(async || {
        for engine in sample(seed(), 1, ["RocksDB", "Segments"]) {
            let extra = format!("[raft.persistence]\nengine = {engine:?}\n{FREQUENT_SNAPSHOTS}");
            let mut cluster = Cluster::prepare(Shape { nodes: 1, extra, ..Shape::default() }).await;
            let data = cluster.node(1).data();
            // First a disk for all data, then one for the history alone, to which nothing is written for a while.
            for place in [data.clone(), data.join("state")] {
                let disk = Disk::in_memory(&place, DISK_MEBIBYTES);
                fills_up(&mut cluster, &disk).await;
                // The next round begins with an empty directory.
                cluster.node_mut(1).stop().await;
                drop(disk);
                std::fs::remove_dir_all(&data).unwrap();
            }
        }
    });
}

async fn fills_up(cluster: &mut Cluster, disk: &Disk) {
    cluster.start_all().await;
    let mut ledger = Ledger::default();
    let node = cluster.node(1).direct(ATTEMPT);
    for _ in 0..50 {
        assert!(ledger.put(&node).await);
    }
    disk.fill();
    while ledger.put(&node).await {}
    while cluster.node_mut(1).process().ended().is_none() {
        // Puts may be rejected before they reach the disk. Deletes never are.
        let _ = node.kv().delete(node.timed(v1::DeleteRequest { key: "absent".into(), ..Default::default() })).await;
        assert!(!ledger.put(&node).await, "a write was acknowledged after one had failed");
    }
    let (success, output) = cluster.node_mut(1).exit().await;
    assert!(!success, "the node ended as if all were well:\n{output}");
    assert!(!output.contains("panicked"), "a panic is no message:\n{output}");
    let last = output.lines().last().unwrap_or_default();
    let data = cluster.node(1).data().display().to_string();
    for word in [&data, "No space left", "free space", "restart"] {
        assert!(last.contains(word), "the last line does not say {word:?}:\n{output}");
    }

    disk.free();
    cluster.start_all().await;
    let node = cluster.node(1).direct(wait::TIMEOUT);
    ledger.stands(&node).await;
    for _ in 0..50 {
        assert!(ledger.put(&node).await);
    }
    ledger.stands(&node).await;
}

/// Runs `snapshot save` on the only node. An error is what the command printed.
fn save(cluster: &Cluster, directory: &Path) -> Result<(), String> {
    let mut command = Command::new(d_engine());
    command.args(["--endpoints", &cluster.addresses()[0], "--timeout", "60s", "snapshot", "save"]);
    let output = command.arg(directory).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn a_backup_without_disk_space_fails_and_the_node_keeps_running() {
    network::inside(async || {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let disk = Disk::in_memory(&cluster.node(1).data(), 64);
        cluster.start_all().await;
        cluster.node(1).direct(wait::TIMEOUT).put("key", "value").await.unwrap();
        // A node that saw the space run low would flush, in a race with the last free bytes.
        cluster.node_mut(1).process().pause();
        disk.fill();
        cluster.node_mut(1).process().resume();
        let message = save(&cluster, cluster.directory()).unwrap_err();
        assert!(message.contains("take the backup from another member"), "{message}");
        disk.free();
        save(&cluster, cluster.directory()).unwrap();

        let target = cluster.directory().join("backups");
        let target_disk = Disk::in_memory(&target, 1);
        target_disk.fill();
        let message = save(&cluster, &target).unwrap_err();
        assert!(message.contains("would fill the volume"), "{message}");
        cluster.check_alive();
    });
}

#[test]
fn a_volume_without_inodes_is_not_reported_as_lacking_space() {
    network::inside(async || {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let data = cluster.node(1).data();
        let _disk = Disk::in_memory(&data, 64);
        // Otherwise `mount` repeats the disk's owner, whose ID is invalid in a user namespace.
        let options = ["--options-mode=ignore", "-o", "remount,nr_inodes=8"];
        assert!(Command::new("mount").args(options).arg(&data).status().unwrap().success());
        cluster.node_mut(1).start();
        let (_, output) = cluster.node_mut(1).exit().await;
        assert!(output.contains("out of inodes") && !output.contains("free space"), "{output}");
    });
}

/// The member whose disk is small.
const SMALL: u32 = 3;

/// Three members, of which a follower has a disk of 128 MiB. Also returns the leader.
async fn with_a_small_follower(extra: &str) -> (Cluster, Disk, u32) {
    // A long lease keeps the leader in place on a loaded machine.
    let extra = format!("[raft.read_consistency]\nlease_duration_ms = 2000\n{extra}");
    let mut cluster = Cluster::prepare(Shape { extra, ..Shape::default() }).await;
    let disk = Disk::in_memory(&cluster.node(SMALL).data(), 128);
    cluster.start_all().await;
    while cluster.leader(&[]).await == SMALL {
        cluster.node_mut(SMALL).restart().await;
    }
    let leader = cluster.leader(&[]).await;
    (cluster, disk, leader)
}

/// Overwrites one key with a megabyte, and waits until the small member has applied that.
async fn overwrite(cluster: &Cluster, leader: u32) -> Result<u64, tonic::Status> {
    let written = cluster.node(leader).direct(wait::TIMEOUT).put("state", &"x".repeat(1_000_000)).await?;
    let revision = written.header.unwrap().revision;
    cluster.node(SMALL).direct(wait::TIMEOUT).get("absent", Consistency::Eventual, revision).await.unwrap();
    Ok(revision)
}

fn maintenance(cluster: &Cluster, id: u32) -> MaintenanceClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(id).address)).unwrap();
    MaintenanceClient::new(endpoint.connect_lazy())
}

/// Waits until every member lists exactly these members with the alarm `NOSPACE`.
pub(super) async fn until_alarms(cluster: &Cluster, members: &[u32]) {
    let no_space = |id: &u32| etcd::AlarmMember { member_id: (*id).into(), alarm: etcd::AlarmType::Nospace.into() };
    let expected: Vec<_> = members.iter().map(no_space).collect();
    for node in cluster.nodes() {
        wait::until("the alarms", wait::TIMEOUT, || async {
            let listed = maintenance(cluster, node.id).alarm(etcd::AlarmRequest::default()).await.ok()?;
            (listed.into_inner().alarms == expected).then_some(())
        })
        .await;
    }
}

#[test]
fn overwrites_beyond_the_size_of_a_followers_disk_compact_the_history_early() {
    network::inside(async || {
        let (mut cluster, _disk, leader) = with_a_small_follower("").await;
        for _ in 0..130 {
            wait::until("space for a write", wait::TIMEOUT, || async { overwrite(&cluster, leader).await.ok() }).await;
        }
        assert!(cluster.node(leader).metric("d_engine_early_compactions_total").await > Some(0.0));
        cluster.check_alive();
    });
}

#[test]
fn without_retention_a_full_follower_raises_the_alarm_until_a_client_compacts() {
    network::inside(async || {
        let (mut cluster, _disk, leader) =
            with_a_small_follower("[raft.state_machine.history]\nretention_ms = 0\n").await;
        let direct = cluster.node(leader).direct(wait::TIMEOUT);
        let first = direct.put("small", "1").await.unwrap().header.unwrap().revision;
        let grant = v1::LeaseGrantRequest { ttl_ms: 600_000, ..Default::default() };
        let lease = direct.lease().grant(direct.timed(grant)).await.unwrap().into_inner().lease;

        // Less than one log segment, so that only a compaction can free any of it.
        for _ in 0..30 {
            wait::until("space for a write", wait::TIMEOUT, || async { overwrite(&cluster, leader).await.ok() }).await;
        }
        let small = cluster.node(SMALL);
        let ballast = small.data().join("ballast");
        let free = |path| rustix::fs::statvfs(path).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
        maintenance(&cluster, SMALL).defragment(etcd::DefragmentRequest {}).await.unwrap();
        // This leaves the reserve of 32 MiB, and most of the space for a merge.
        let length = free(small.data()).saturating_sub(50 << 20);
        std::fs::write(&ballast, vec![0; usize::try_from(length).unwrap()]).unwrap();
        until_alarms(&cluster, &[SMALL]).await;
        small.until_metric("d_engine_alarm{name=\"disk_space\"}", |raised| raised == 1.0).await;

        // Large, because a small put that does not make the store larger is accepted.
        let large = "x".repeat(16 << 10);
        let rejected =
            wait::until("a rejection", wait::TIMEOUT, || async { direct.put("new", &large).await.err() }).await;
        assert!(rejected.message().starts_with("disk space exhausted: node 3 "), "{rejected}");
        for node in cluster.nodes() {
            let put = etcd::PutRequest { key: "new".into(), value: large.clone().into(), ..Default::default() };
            let put = || async { node.direct(wait::TIMEOUT).etcd().put(put.clone()).await.err() };
            let rejected = wait::until("a rejection", wait::TIMEOUT, put).await;
            assert_eq!(rejected.message(), "etcdserver: mvcc: database space exceeded");
        }
        assert_eq!(direct.at(first).await.unwrap().len(), 1, "the history is whole");
        direct.lease().renew(direct.timed(v1::LeaseRenewRequest { lease })).await.unwrap();
        let delete = v1::DeleteRequest { key: "small".into(), ..Default::default() };
        let revision = direct.kv().delete(direct.timed(delete)).await.unwrap().into_inner().header.unwrap().revision;

        let compact = etcd::CompactionRequest { revision: revision.cast_signed(), physical: false };
        direct.etcd().compact(direct.timed(compact)).await.unwrap();
        wait::until("space for a write", wait::TIMEOUT, || async { direct.put("new", &large).await.ok() }).await;
        until_alarms(&cluster, &[]).await;
        cluster.check_alive();
    });
}

/// Writes, each to a key of its own, and their outcomes.
#[derive(Default)]
struct Ledger {
    tried: usize,
    acknowledged: Vec<String>,
    /// Writes that the answer reported as not applied.
    refused: Vec<String>,
    /// The highest acknowledged revision.
    revision: u64,
}

impl Ledger {
    /// Writes another key; returns whether that was acknowledged.
    async fn put(&mut self, node: &DirectNode) -> bool {
        let key = format!("key-{:06}", self.tried);
        self.tried += 1;
        match node.put(&key, &value_of(&key)).await {
            Ok(response) => {
                self.revision = response.header.unwrap().revision;
                self.acknowledged.push(key);
                true
            }
            Err(status) => {
                let detailed = DetailedStatus::from_status(&status);
                if detailed.is_some_and(|detailed| detailed.outcome() == Outcome::NotApplied) {
                    self.refused.push(key);
                }
                false
            }
        }
    }

    /// Checks that `node` has every acknowledged write, and none that was reported as not applied.
    async fn stands(&self, node: &DirectNode) {
        let found = node.prefix("key-", self.revision).await.unwrap();
        for key in &self.acknowledged {
            let value = found.get(key.as_bytes()).map(Bytes::as_ref);
            assert!(value == Some(value_of(key).as_bytes()), "{key} was acknowledged and is lost");
        }
        for key in &self.refused {
            assert!(!found.contains_key(key.as_bytes()), "{key} was said not to be applied and is there");
        }
    }
}

fn value_of(key: &str) -> String {
    key.repeat(VALUE_BYTES / key.len())
}
