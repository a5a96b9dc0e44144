//! What a release stored opens whole: a data directory of each log engine, and a backup.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine_client::{MemberRole, NodeId};
use d_engine_proto::etcd;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Node, Shape};
use d_engine_tests::wait;

use super::contents::{HISTORY_FOR_EVER, SNAPSHOTS_SOON, add_users, client, count_until_snapshot, describe, fill};
use super::folder::{Release, run, same_text};
use super::upgrade::etcd_client;

const ENGINES: [&str; 2] = ["RocksDB", "Segments"];
pub(crate) const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
const CONTENTS: &str = "store/contents.txt";
const BACKUP: &str = "store/backup.snapshot";
const RESTORED: &str = "store/restored.txt";
/// Its store keeps an older format until a client of etcd writes to it.
const FIRST: &str = "f600031";
/// The directory of the first release, with which a later one has gone on.
const UPGRADED: &str = "store/upgraded.tar.gz";
const UPGRADED_CONTENTS: &str = "store/upgraded.txt";

fn directory(engine: &str) -> String {
    format!("store/{}.tar.gz", engine.to_lowercase())
}

fn configured(engine: &str) -> Shape {
    let extra = format!("{HISTORY_FOR_EVER}{SNAPSHOTS_SOON}[raft.persistence]\nengine = \"{engine}\"\n");
    Shape { nodes: 1, extra, ..Shape::default() }
}

pub(crate) async fn record(release: &Release) {
    record_store(release).await;

    let mut cluster = Cluster::prepare(configured("Segments")).await;
    Release::named(FIRST).unpack(&directory("Segments"), &cluster.node(1).data());
    cluster.start_all().await;
    count_until_snapshot(cluster.node(1)).await;
    client(cluster.node(1)).put("last", "word of a later release").await.unwrap();
    release.write(UPGRADED_CONTENTS, describe(cluster.node(1)).await);
    cluster.node_mut(1).kill();
    release.pack(&cluster.node(1).data(), UPGRADED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "keeps a store of a new format until it is released"]
async fn keep_new_format() {
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    record_store(&Release::unreleased()).await;
}

/// Fills a store on each engine and keeps the directories of nodes that were killed, and a backup.
async fn record_store(release: &Release) {
    for engine in ENGINES {
        let mut cluster = Cluster::start_with(configured(engine)).await;
        client(cluster.node(1)).keep_history("config/", CENTURY).await.unwrap();
        // One increment for the snapshot, and one for the log after it.
        client(cluster.node(1)).increment("visits", 40).await.unwrap();
        fill(cluster.node(1)).await;
        client(cluster.node(1)).increment("visits", 2).min(0).max(42).await.unwrap();
        client(cluster.node(1)).delete("config/a").await.unwrap();
        client(cluster.node(1)).put("config/a", "after the snapshot").await.unwrap();
        write_as_etcd(&cluster).await;
        add_users(cluster.node(1)).await;
        let seen = describe(cluster.node(1)).await;
        if engine == ENGINES[0] {
            release.write(CONTENTS, seen);
            let address = cluster.node(1).address.to_string();
            run(Command::new(d_engine()).args(["--endpoints", &address, "snapshot", "save"]).arg(release.path(BACKUP)));
        } else {
            same_text(&release.text(CONTENTS), &seen, engine);
        }
        cluster.node_mut(1).kill();
        release.pack(&cluster.node(1).data(), &directory(engine));
    }
    release.write(RESTORED, restored(release).await);
}

/// Leaves log entries that only requests of etcd's clients make.
pub(crate) async fn write_as_etcd(cluster: &Cluster) {
    let mut kv = etcd_client(cluster, 1);
    let put = |key: &str| etcd::PutRequest { key: key.to_owned().into(), value: "etcd".into(), ..Default::default() };
    kv.put(put("etcd/put")).await.unwrap();
    let put = etcd::request_op::Request::RequestPut(put("etcd/txn"));
    let nested = etcd::TxnRequest { success: vec![etcd::RequestOp { request: Some(put) }], ..Default::default() };
    let nested = etcd::RequestOp { request: Some(etcd::request_op::Request::RequestTxn(nested)) };
    kv.txn(etcd::TxnRequest { success: vec![nested], ..Default::default() }).await.unwrap();
}

/// What a node shows that was made of the backup.
async fn restored(release: &Release) -> String {
    describe(restore(&release.path(BACKUP), Shape { nodes: 1, ..Shape::default() }).await.node(1)).await
}

/// Starts a cluster of one node from a backup.
pub(crate) async fn restore(backup: &Path, shape: Shape) -> Cluster {
    let mut cluster = Cluster::prepare(shape).await;
    let node = cluster.node(1);
    let mut restore = Command::new(d_engine());
    restore.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(node.data());
    run(restore.args(["--node-id", "1", "--address", &node.address.to_string()]));
    cluster.start_all().await;
    cluster
}

/// Starts a node on a recorded directory, has it go on, be killed and come back, and lets another one join, which needs
/// the recorded snapshot, since the log before it is gone.
async fn opens(release: &Release, directory: &str, contents: &str) {
    let extra = HISTORY_FOR_EVER;
    let mut cluster = Cluster::prepare(Shape { nodes: 2, extra: extra.to_owned(), ..Shape::default() }).await;
    let old = (1, cluster.node(1).address);
    cluster.node(1).write_config(&[old], extra);
    cluster.node(2).joins();
    release.unpack(directory, &cluster.node(1).data());
    cluster.node(1).accepts_members();

    let old = cluster.node_mut(1);
    old.start();
    old.ready().await;
    same_text(&release.text(contents), &describe(old).await, directory);

    let written = client(old).put("new", "beside the old").await.unwrap().header.revision.get();
    old.kill();
    old.start();
    old.ready().await;
    let everything = old.direct(wait::TIMEOUT).at(written).await.unwrap();
    assert_eq!(everything.get(&b"new"[..]).map(|value| &value[..]), Some(&b"beside the old"[..]), "{directory}");

    cluster.start_all().await;
    until_two_voters(cluster.node(1)).await;
    assert_eq!(cluster.node(2).direct(wait::TIMEOUT).at(written).await.unwrap(), everything, "{directory}");
}

async fn until_two_voters(node: &Node) {
    let client = client(node);
    wait::until("the second voter", wait::TIMEOUT, || async {
        let members = client.members().await.ok()?.members;
        (members.iter().filter(|member| member.role == MemberRole::Voter).count() == 2).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_with_its_log_in_rocksdb_opens_whole() {
    for release in Release::all_stores() {
        opens(&release, &directory("RocksDB"), CONTENTS).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_with_its_log_in_segments_opens_whole() {
    for release in Release::all_stores() {
        opens(&release, &directory("Segments"), CONTENTS).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_was_upgraded_before_opens_whole() {
    let upgraded: Vec<_> = Release::all().into_iter().filter(|release| release.path(UPGRADED).exists()).collect();
    assert!(!upgraded.is_empty());
    for release in upgraded {
        opens(&release, UPGRADED, UPGRADED_CONTENTS).await;
    }
}

/// A member of the first release could not apply the requests of etcd's clients, so each member is asked for its version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_first_release_serves_the_clients_of_etcd_once_every_member_has_answered() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::stable() }).await;
    cluster.node(1).write_config(&[(1, cluster.node(1).address)], &Shape::stable().extra);
    cluster.node(2).joins();
    Release::named(FIRST).unpack(&directory("Segments"), &cluster.node(1).data());
    cluster.node(1).accepts_members();
    cluster.start_all().await;
    until_two_voters(cluster.node(1)).await;
    let native = client(cluster.node(1));
    // Without a learner, there still is a majority.
    native.demote_member(NodeId(2)).await.unwrap();
    cluster.node_mut(2).kill();
    // As if the leader had never met the other member.
    cluster.node_mut(1).stop().await;
    let _ = std::fs::remove_file(cluster.node(1).data().join("PEER_LEVELS"));
    cluster.node_mut(1).start();
    cluster.node_mut(1).ready().await;
    native.put("old", "value").await.unwrap();

    let mut kv = etcd_client(&cluster, 1);
    let delete = etcd::DeleteRangeRequest { key: "gone".into(), ..Default::default() };
    let refused = kv.delete_range(delete.clone()).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: no leader");
    native.put("new", "value").await.expect("the other API goes on");
    cluster.start_all().await;
    kv.delete_range(delete).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_restored_whole() {
    for release in Release::all_stores() {
        let (recorded, found) = (release.text(RESTORED), restored(&release).await);
        // The revision depends on the time of the restore.
        let revision = |text: &str| text.lines().next().unwrap().replace("at revision ", "").parse::<u64>().unwrap();
        let (then, now) = (revision(&recorded), revision(&found));
        assert!(now >= then, "{now} after {then}");
        same_text(&recorded.replace(&then.to_string(), &now.to_string()), &found, "the restored store");
    }
}
