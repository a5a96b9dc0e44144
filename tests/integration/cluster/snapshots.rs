//! A member that was away while the log was purged gets a snapshot and ends up with the same state as the others, at
//! whatever step it dies, and however little room its disk has. The simulation has leaders that die while they send one,
//! and watches and sessions at nodes that install one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use d_engine_proto::v1::{self, Consistency};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::network::{self, PrivateNetwork};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::load::steady::Steady;
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::Status;

/// A snapshot every hundred entries, and no log entries kept for followers that are behind. The lease is long, since
/// these tests are not about elections.
const POLICY: &str = "[raft.snapshot]\nmax_log_entries_before_snapshot = 100\nretained_log_entries = 0\n\
                      [raft.read_consistency]\nlease_duration_ms = 3000\n";
const VALUE_BYTES: usize = 100 << 10;

/// Writes that make a snapshot of some mebibytes.
async fn fill(leader: &DirectNode, keys: usize) {
    for number in 0..keys {
        let key = format!("fill-{number:05}");
        leader.put(&key, &key.repeat(VALUE_BYTES / key.len())).await.unwrap();
    }
}

async fn applied(cluster: &Cluster, id: u32) -> f64 {
    let node = cluster.node(id);
    wait::until("an applied index", wait::TIMEOUT, || node.metric("d_engine_raft_applied_index")).await
}

async fn purged(cluster: &Cluster, id: u32, index: f64) {
    cluster.node(id).until_metric("d_engine_raft_purged_index", |value| value >= index).await;
}

/// Has all other nodes purge what `away` lacks. A fault point makes them take a snapshot: a leader that has just sent
/// one waits long before it makes the next one by itself.
async fn purge(cluster: &mut Cluster, steady: &mut Steady, away: u32) {
    // Otherwise `away` might lack nothing yet.
    steady.go_on(10).await;
    for id in (1..=3).filter(|id| *id != away) {
        let now = applied(cluster, id).await;
        cluster.node_mut(id).faults().arm("received/Delete", 1, "snapshot").await;
        let node = cluster.node(id).direct(wait::TIMEOUT);
        let request = node.timed(v1::DeleteRequest { key: "nobody".into(), ..v1::DeleteRequest::default() });
        // A follower refuses the request, after the snapshot.
        let _ = node.kv().delete(request).await;
        purged(cluster, id, now).await;
    }
}

/// The keys of a node at `revision`, read from the history on its disk.
async fn scan(node: &DirectNode, revision: u64) -> BTreeMap<Bytes, (Bytes, u64, u64)> {
    let mut found = BTreeMap::new();
    let mut start = Bytes::new();
    loop {
        let request = v1::RangeRequest {
            range: Some(v1::KeyRange { start: start.clone(), end: Bytes::new() }),
            read: Some(v1::ReadOptions { consistency: Consistency::Eventual as i32, min_revision: revision, revision }),
            ..v1::RangeRequest::default()
        };
        let page = wait::until("a page of the past", wait::TIMEOUT, || async {
            node.kv().range(node.timed(request.clone())).await.ok()
        })
        .await
        .into_inner();
        for kv in page.kvs {
            start = [&kv.key[..], &[0]].concat().into();
            found.insert(kv.key, (kv.value, kv.mod_revision, kv.version));
        }
        if !page.more {
            return found;
        }
    }
}

/// All nodes have the same content, now and one revision earlier.
async fn all_equal(cluster: &Cluster) {
    let leader = cluster.leader(&[]).await;
    let last = cluster.node(leader).direct(wait::TIMEOUT).put("last", "").await.unwrap().header.unwrap().revision;
    let mut expected = None;
    for node in cluster.nodes() {
        let direct = node.direct(wait::TIMEOUT);
        let found = [scan(&direct, last).await, scan(&direct, last - 1).await];
        assert!(!found[0].is_empty());
        let same = expected.get_or_insert_with(|| found.clone()) == &found;
        assert!(same, "node {} shows something else at revision {last}", node.id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_dies_at_any_step_of_receiving_and_installing_catches_up() {
    let shape = Shape { extra: POLICY.into(), faulty: true, ..Shape::default() };
    let mut cluster = Cluster::start_with(shape).await;
    let leader = cluster.leader_term().await.leader;
    let follower = leader % 3 + 1;
    fill(&cluster.node(leader).direct(wait::TIMEOUT), 30).await;
    let mut steady = Steady::start(cluster.node(leader).direct(wait::TIMEOUT)).await;
    let steps = [
        "receive/begun",
        "receive/piece",
        "receive/described",
        "receive/renamed",
        "install/purged",
        "install/copied",
        "install/switched",
        "install/restored",
    ];
    for step in sample(seed(), 2, steps) {
        cluster.node_mut(follower).kill();
        purge(&mut cluster, &mut steady, follower).await;
        let node = cluster.node_mut(follower);
        node.start();
        node.faults().arm(step, 1, "die").await;
        wait::until(step, wait::TIMEOUT, || {
            let ended = cluster.node_mut(follower).process().ended();
            async move { ended }
        })
        .await;
        cluster.accept_exits();
        cluster.start_all().await;
        steady.go_on(10).await;
        all_equal(&cluster).await;
    }
    assert!(cluster.node(leader).metric("d_engine_snapshot_sent_bytes_total").await > Some(0.0));
    steady.finish().await;
    cluster.check_alive();
}

#[test]
fn a_follower_without_room_for_a_snapshot_serves_what_it_has_and_catches_up_with_room() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        let shape = Shape { extra: POLICY.into(), network, faulty: true, ..Shape::default() };
        let mut cluster = Cluster::prepare(shape).await;
        let leader = lead_with_small_disk(&mut cluster).await;
        let data = cluster.node(3).data();
        let direct = cluster.node(leader).direct(wait::TIMEOUT);
        // Stopped, not killed: a killed node would lose what it has not written yet, and forget what is committed.
        cluster.node_mut(3).stop().await;
        fill(&direct, 50).await;
        let mut steady = Steady::start(direct).await;
        purge(&mut cluster, &mut steady, 3).await;

        // Leaves less space than must stay free beside a snapshot.
        let ballast = data.join("ballast");
        let mut file = File::create(&ballast).unwrap();
        for _ in 0..df(&data, "avail").saturating_sub(60 << 20) >> 20 {
            file.write_all(&[0; 1 << 20]).unwrap();
        }
        // An open file would keep its space.
        drop(file);
        cluster.node_mut(3).start();
        wait::until("the leader to say that there is no room", wait::TIMEOUT, || async {
            cluster.node(leader).output().contains("free some space").then_some(())
        })
        .await;
        let old = cluster.node(3).direct(wait::TIMEOUT).get("before", Consistency::Eventual, 0).await.unwrap();
        assert_eq!(old.kv.unwrap().value, "x");
        steady.go_on(10).await;
        cluster.check_alive();

        std::fs::remove_file(&ballast).unwrap();
        cluster.node_mut(3).ready().await;
        steady.finish().await;
        all_equal(&cluster).await;
        cluster.check_alive();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_logs_each_reason_for_failed_transfers_once() {
    const REASONS: [&str; 2] = ["no healthy upstream", "upstream connect error"];
    let mut cluster = Cluster::start_with(Shape { extra: POLICY.into(), ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    let follower = leader % 3 + 1;
    cluster.node_mut(follower).kill();
    let mut steady = Steady::start(cluster.node(leader).direct(wait::TIMEOUT)).await;
    let missed = applied(&cluster, leader).await;
    // The log under test is that of the shipped binary, which has no fault point to trigger a snapshot.
    steady.go_on(100).await;
    purged(&cluster, leader, missed).await;
    steady.finish().await;

    let mut transfers = proxy_without_upstream(TcpListener::bind(cluster.node(follower).address).await.unwrap());
    for reason in REASONS.repeat(4) {
        let mut transfer = tokio::time::timeout(wait::TIMEOUT, transfers.recv()).await.unwrap().unwrap();
        // The leader may have given up this transfer already.
        let _ = transfer.send_response(Status::unavailable(reason).into_http(), true);
    }
    // Its log is complete only once it has stopped.
    cluster.node_mut(leader).stop().await;
    let log = cluster.node(leader).output();
    assert_eq!(REASONS.map(|reason| log.matches(reason).count()), [1, 1], "{log}");
}

/// Accepts connections like an HTTP/2 proxy whose member is down. Passes on the snapshot transfers, and resets every
/// other call.
fn proxy_without_upstream(listener: TcpListener) -> mpsc::Receiver<h2::server::SendResponse<Bytes>> {
    let (sender, transfers) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let sender = sender.clone();
            tokio::spawn(async move {
                let Ok(mut connection) = h2::server::handshake(socket).await else { return };
                while let Some(Ok((request, responder))) = connection.accept().await {
                    if request.uri().path() == "/d_engine.v1.Peer/Snapshot" {
                        let _ = sender.send(responder).await;
                    }
                }
            });
        }
    });
    transfers
}

/// Starts a cluster in which node 3 has a small disk, does not lead, and has the key `before`. Returns the leader.
async fn lead_with_small_disk(cluster: &mut Cluster) -> u32 {
    mount(&cluster.node(3).data());
    cluster.start_all().await;
    let mut leader = cluster.leader(&[]).await;
    while leader == 3 {
        cluster.node_mut(3).kill();
        cluster.leader(&[3]).await;
        cluster.start_all().await;
        leader = cluster.leader(&[]).await;
    }
    cluster.node(leader).direct(wait::TIMEOUT).put("before", "x").await.unwrap();
    wait::until("the follower to have it", wait::TIMEOUT, || async {
        cluster.node(3).direct(wait::TIMEOUT).get("before", Consistency::Eventual, 0).await.ok()?.kv
    })
    .await;
    leader
}

/// Bytes of a disk that are `used`, or that are `avail`able.
fn df(place: &Path, which: &str) -> usize {
    let output = Command::new("df").arg(format!("--output={which}")).arg("-B1").arg(place).output().unwrap().stdout;
    String::from_utf8(output).unwrap().lines().nth(1).unwrap().trim().parse().unwrap()
}

#[test]
fn a_disk_that_fills_up_while_a_snapshot_arrives_costs_the_snapshot_and_not_the_node() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        let shape = Shape { extra: POLICY.into(), network, faulty: true, ..Shape::default() };
        let mut cluster = Cluster::prepare(shape).await;
        let leader = lead_with_small_disk(&mut cluster).await;
        let direct = cluster.node(leader).direct(wait::TIMEOUT);
        // Stopped, not killed: a killed node would lose what it has not written yet, and forget what is committed.
        cluster.node_mut(3).stop().await;
        fill(&direct, 400).await;
        let mut steady = Steady::start(direct).await;
        purge(&mut cluster, &mut steady, 3).await;

        let data = cluster.node(3).data();
        // Pauses the node in the middle of a transfer, and tries again if the transfer was over before.
        loop {
            cluster.node_mut(3).start();
            cluster.node(3).until_metric("d_engine_snapshot_received_bytes_total", |value| value > 1e6).await;
            cluster.node_mut(3).process().pause();
            if data.join("snapshots").join("receiving").exists() {
                break;
            }
            cluster.node_mut(3).process().resume();
            cluster.node_mut(3).stop().await;
            purge(&mut cluster, &mut steady, 3).await;
        }
        // A write that was under way may still grow it in between: then the disk refuses to be that small.
        wait::until("a full disk", wait::TIMEOUT, || async {
            (resize(&data, df(&data, "used")) && df(&data, "avail") == 0).then_some(())
        })
        .await;
        cluster.node_mut(3).process().resume();

        // A failed write tells the leader, or, if the transfer broke off meanwhile, the attempt to continue it.
        wait::until("the leader to be told of the full disk", wait::TIMEOUT, || async {
            let output = cluster.node(leader).output();
            ["No space left on device", "free some space"].iter().any(|reason| output.contains(reason)).then_some(())
        })
        .await;
        // The partial snapshot is deleted: the log needs the space more.
        wait::until("space", wait::TIMEOUT, || async { (df(&data, "avail") > 1 << 20).then_some(()) }).await;
        let old = cluster.node(3).direct(wait::TIMEOUT).get("before", Consistency::Eventual, 0).await.unwrap();
        assert_eq!(old.kv.unwrap().value, "x");
        steady.go_on(10).await;
        cluster.check_alive();

        assert!(resize(&data, DISK_BYTES));
        cluster.node_mut(3).ready().await;
        steady.finish().await;
        all_equal(&cluster).await;
        cluster.check_alive();
    });
}

const DISK_BYTES: usize = 300 << 20;

/// Mounts a small disk in memory, which only this test sees.
fn mount(place: &Path) {
    std::fs::create_dir_all(place).unwrap();
    let size = format!("size={DISK_BYTES}");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(place).status().unwrap();
    assert!(mounted.success());
}

/// Resizes the disk, down to what is used of it at the least. Returns whether that was possible.
fn resize(place: &Path, bytes: usize) -> bool {
    let size = format!("remount,size={bytes}");
    // Otherwise `mount` repeats the disk's owner, whose ID is invalid in a user namespace.
    Command::new("mount").args(["--options-mode=ignore", "-o", &size]).arg(place).status().unwrap().success()
}
