//! With `cluster.self_replacement`, a member that has lost its data, or finds it corrupt, is replaced without an
//! operator, and only when that is safe.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_client::{CheckFinding, Client, MemberRole};
use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Node, Shape};
use d_engine_tests::faults::faulty::alter_newest_value;
use d_engine_tests::faults::nemesis;
use d_engine_tests::load::callers::Load;
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;
use serde_json::json;

use crate::leader_priority::TRANSFER_TIMEOUT;
use crate::{every_node_shows, is_refused};

const SETTING: &str = "D_ENGINE__CLUSTER__SELF_REPLACEMENT";
const WAITING: &str = "d_engine_self_replacement_waiting";

fn step(name: &str) -> String {
    format!("d_engine_self_replacement_steps_total{{step=\"{name}\"}}")
}

async fn prepare(nodes: u32, extra: &str) -> Cluster {
    let mut cluster = Cluster::prepare(Shape { nodes, extra: extra.into(), ..Shape::default() }).await;
    for id in 1..=nodes {
        cluster.node_mut(id).set_environment(SETTING, "true");
    }
    cluster
}

/// A cluster in which every node has the key `key`.
async fn start(nodes: u32) -> Cluster {
    start_with(nodes, "").await
}

async fn start_with(nodes: u32, extra: &str) -> Cluster {
    let mut cluster = prepare(nodes, extra).await;
    cluster.start_all().await;
    cluster.client(wait::TIMEOUT).put("key", "value").await.unwrap();
    every_node_shows(&cluster, "key", "value").await;
    cluster
}

fn wipe(node: &mut Node) {
    node.kill();
    node.lose_data();
    node.start();
}

/// Checks the leader's own membership, since a follower's may be stale.
async fn until_all_vote(cluster: &Cluster) {
    wait::until("all members to vote", wait::TIMEOUT, || async {
        let leader = cluster.node(cluster.leader_now(&[]).await?).address.to_string();
        let members = Client::builder().endpoints([leader]).build().unwrap().members().await.ok()?.members;
        let voters = members.iter().filter(|member| member.role == MemberRole::Voter);
        (voters.count() == cluster.nodes().len()).then_some(())
    })
    .await;
}

async fn until_replaced(cluster: &mut Cluster, id: u32) {
    cluster.node_mut(id).ready().await;
    until_all_vote(cluster).await;
}

fn corrupt(directory: &Path) {
    fs::write(directory.join("FORMAT"), "d-engine raft-log many").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_volume_is_wiped_in_turn_without_a_failed_request_or_a_lost_write() {
    let mut cluster = start(3).await;
    let load = Load::start(Transport::Pipeline, &cluster.addresses(), wait::TIMEOUT).await;
    // The leader first.
    let leader = cluster.leader(&[]).await;
    for id in (0..3).map(|offset| (leader - 1 + offset) % 3 + 1) {
        load.goes_on().await;
        cluster.node_mut(id).set_environment("D_ENGINE__CLUSTER__INITIAL_CLUSTER_STATE", "existing");
        wipe(cluster.node_mut(id));
        until_replaced(&mut cluster, id).await;
        cluster.node(id).until_metric(&step("requested"), |count| count >= 1.0).await;
        cluster.node(id).until_metric(WAITING, |waiting| waiting == 0.0).await;
    }
    load.has_succeeded().await;
    every_node_shows(&cluster, "key", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_empty_nodes_of_three_form_and_repair_nothing() {
    let mut cluster = start(3).await;
    for id in [1, 2] {
        cluster.node_mut(id).kill();
        cluster.node(id).lose_data();
    }
    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    for id in [1, 2] {
        cluster.node(id).until_metric(WAITING, |waiting| waiting == 1.0).await;
        cluster.node(id).until_logged("disaster-recovery.md").await;
    }
    cluster.check_alive();
    assert_eq!(cluster.node(1).output().matches("formed the cluster").count(), 1);
    assert_eq!(cluster.node(3).metric(&step("demoted")).await, Some(0.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_in_a_crash_loop_is_replaced_three_times_and_then_needs_an_operator() {
    let mut cluster = start(3).await;
    for _ in 0..3 {
        wipe(cluster.node_mut(3));
        until_replaced(&mut cluster, 3).await;
    }
    // The other member remembers the count, whichever of the two leads.
    cluster.node_mut(1).restart().await;
    wipe(cluster.node_mut(3));
    cluster.node(3).until_logged("already replaced 3 times in the last 60 minutes").await;

    let client = cluster.client(wait::TIMEOUT);
    nemesis::remove(&client, 3).await;
    nemesis::add(&client, 3, &cluster.node(3).address.to_string()).await;
    until_replaced(&mut cluster, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_the_setting_replaces_no_member() {
    let mut cluster = Cluster::start(3).await;
    cluster.node_mut(3).set_environment(SETTING, "true");
    every_node_is_a_member(&cluster).await;
    wipe(cluster.node_mut(3));
    cluster.node(3).until_logged("the leader does not have cluster.self_replacement enabled").await;
}

async fn every_node_is_a_member(cluster: &Cluster) {
    for node in cluster.nodes() {
        node.until_caught_up().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_data_is_moved_aside_and_only_one_copy_is_kept() {
    let mut cluster = start(3).await;
    let (data, other_disk) = (cluster.node(3).data(), cluster.directory().join("other disk"));
    cluster.node_mut(3).kill();
    corrupt(&data.join("state"));
    cluster.node_mut(3).start();
    until_replaced(&mut cluster, 3).await;
    assert!(data.join("quarantine/log/FORMAT").exists());
    assert_eq!(cluster.node(3).metric(&step("quarantined")).await, Some(1.0));

    cluster.node_mut(3).kill();
    fs::rename(data.join("log"), &other_disk).unwrap();
    std::os::unix::fs::symlink(&other_disk, data.join("log")).unwrap();
    corrupt(&other_disk);
    cluster.node_mut(3).start();
    until_replaced(&mut cluster, 3).await;
    cluster.node(3).until_logged("deleting the corrupt data that was moved aside earlier").await;
    assert!(data.join("log").is_symlink() && !data.join("quarantine/log").exists());
    assert_eq!(fs::read_to_string(other_disk.join("quarantine/FORMAT")).unwrap(), "d-engine raft-log many");
    every_node_shows(&cluster, "key", "value").await;
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_files_are_all_empty_replaces_itself() {
    let mut cluster = start(3).await;
    cluster.node_mut(3).stop().await;
    for file in files_below(&cluster.node(3).data()) {
        fs::write(file, "").unwrap();
    }
    cluster.node_mut(3).start();
    until_replaced(&mut cluster, 3).await;
    every_node_shows(&cluster, "key", "value").await;
}

/// The other member is down, so the node gets only as far as its decision, and can have the key only from its own files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_lost_or_corrupt_file_is_harmless_or_starts_a_self_replacement() {
    let copy =
        |from: &Path, to: &Path| assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
    // The engines differ only in the log.
    for (engine, part) in [("Segments", ""), ("RocksDB", "log")] {
        let snapshots = "[raft.snapshot]\nmax_log_entries_before_snapshot = 10\nretained_log_entries = 0\n";
        let mut cluster = start_with(2, &format!("[raft.persistence]\nengine = {engine:?}\n{snapshots}")).await;
        // So that the log has older and newer files.
        cluster.node_mut(1).restart().await;
        let client = cluster.client(wait::TIMEOUT);
        for _ in 0..10 {
            client.put("other", "value").await.unwrap();
        }
        cluster.node(1).until_metric("d_engine_raft_purged_index", |index| index > 0.0).await;
        client.abort();
        cluster.stop_all().await;
        let (data, intact) = (cluster.node(1).data(), cluster.directory().join("intact"));
        copy(&data, &intact);
        let node = cluster.node_mut(1);
        let mut files = files_below(&data.join(part));
        files.sort();
        for file in sample(seed(), 4, files) {
            let mut damages = vec![None, Some(0), Some(fs::read(&file).unwrap().len())];
            damages.dedup();
            for noise_bytes in damages {
                match noise_bytes {
                    None => fs::remove_file(&file).unwrap(),
                    Some(bytes) => fs::write(&file, "Z".repeat(bytes)).unwrap(),
                }
                let case = format!("{} with {noise_bytes:?} bytes of noise", file.display());
                serves_or_finds_corruption(node, &case).await;
                fs::remove_dir_all(&data).unwrap();
                copy(&intact, &data);
            }
        }
    }
}

async fn serves_or_finds_corruption(node: &mut Node, case: &str) {
    let before = node.output().len();
    node.start();
    let running = &*node;
    wait::until(case, wait::TIMEOUT, || async {
        let said = running.output().split_off(before);
        if said.contains("self-replacement: this node's data is corrupt") {
            return Some(());
        }
        assert!(!said.contains("cannot start") && !said.contains("etcd's data"), "{case}: {said}");
        said.find("node started")?;
        let read = running.direct(wait::TIMEOUT).get("key", Consistency::Eventual, 0).await.ok()?;
        (read.kv?.value == "value").then_some(())
    })
    .await;
    node.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_member_replaces_itself_without_a_supervisor() {
    let mut cluster = start(3).await;
    cluster.node_mut(3).stop().await;
    let data = cluster.node(3).data();
    alter_newest_value(&data.join("state"));
    cluster.node_mut(3).start();
    let client = cluster.client(wait::TIMEOUT);
    wait::until("the divergence to be found", wait::TIMEOUT, || async {
        if cluster.node(3).output().contains("diverged from the cluster's") {
            return Some(());
        }
        // It fails during an election.
        let _ = client.check().await;
        None
    })
    .await;
    cluster.node(3).until_metric(&step("quarantined"), |count| count == 1.0).await;
    until_replaced(&mut cluster, 3).await;
    assert!(data.join("quarantine/DIVERGED").exists());
    every_node_shows(&cluster, "key", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_is_replaced_for_a_divergence_without_a_majority() {
    let mut cluster = start(2).await;
    cluster.node_mut(2).stop().await;
    alter_newest_value(&cluster.node(2).data().join("state"));
    cluster.node_mut(2).start();
    let client = cluster.client(wait::TIMEOUT);
    // The second check needs both members, so the first has stopped neither.
    for _ in 0..2 {
        wait::until("the divergence to be found", wait::TIMEOUT, || async {
            let members = client.check().await.ok()?.members;
            members.iter().any(|member| member.finding == CheckFinding::Different).then_some(())
        })
        .await;
    }
    let is_logged = |node: &Node| node.output().contains("no member stops by itself");
    wait::until("a log line", wait::TIMEOUT, || async { cluster.nodes().iter().any(is_logged).then_some(()) }).await;
    cluster.check_alive();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_replaced_although_the_leaders_snapshot_is_corrupt() {
    let snapshots = "[raft.snapshot]\nmax_log_entries_before_snapshot = 50\nretained_log_entries = 0\n";
    let mut cluster = start_with(3, &format!("{snapshots}{LONG_LEASE}")).await;
    let client = cluster.client(wait::TIMEOUT);
    for number in 0..50 {
        client.put(format!("more-{number}"), "value".repeat(100)).await.unwrap();
    }
    for node in cluster.nodes() {
        node.until_metric("d_engine_raft_purged_index", |index| index > 0.0).await;
    }
    // Its priority must not bring leadership back to it.
    let leader = cluster.leader(&[]).await;
    cluster.node_mut(leader).set_environment("D_ENGINE__CLUSTER__LEADER_PRIORITY", "1");
    cluster.node_mut(leader).restart().await;
    let leads = || async { cluster.leader_now(&[]).await.filter(|id| *id == leader) };
    wait::until("the preferred voter to lead", TRANSFER_TIMEOUT, leads).await;
    // The snapshot has a hard link to this file.
    let files = fs::read_dir(cluster.node(leader).data().join("state")).unwrap().map(|file| file.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    fs::File::options().write(true).open(table).unwrap().write_all_at(b"bit rot", 100).unwrap();

    let follower = leader % 3 + 1;
    wipe(cluster.node_mut(follower));
    until_replaced(&mut cluster, follower).await;
    cluster.node(leader).until_logged("this node's snapshot is corrupt; transferring leadership").await;
    cluster.node(leader).until_metric("d_engine_alarm{name=\"corruption\"}", |raised| raised == 1.0).await;
    let successor = cluster.leader(&[]).await;
    assert_ne!(successor, leader);
    cluster.node(successor).until_logged("its snapshot is corrupt").await;
    every_node_shows(&cluster, "key", "value").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_data_that_the_cluster_needs_stays_in_place() {
    for nodes in [1, 2] {
        let mut cluster = start(nodes).await;
        let data = cluster.node(1).data();
        cluster.node_mut(1).kill();
        corrupt(&data.join("state"));
        is_refused(&mut cluster, 1, &["cannot start", "corrupt"]).await;
        assert!(data.join("log/FORMAT").exists() && !data.join("quarantine").exists());
    }
}

#[tokio::test]
async fn named_members_that_take_their_id_from_the_cluster_reject_the_setting() {
    let mut cluster = prepare(1, "").await;
    cluster.node_mut(1).set_environment("D_ENGINE__CLUSTER__NAME", "first");
    cluster.node_mut(1).set_environment("D_ENGINE__CLUSTER__AUTO_NODE_ID", "true");
    is_refused(&mut cluster, 1, &["cannot be combined with cluster.auto_node_id"]).await;
}

/// The tests above see these series on real nodes.
#[test]
fn alerts_report_corruption_a_replacement_and_a_node_that_keeps_waiting() {
    let series = |name: &str, values: &str| json!({ "series": name, "values": values });
    let firing = |time: &str, alerts: &[&str]| {
        let samples = alerts.iter().map(|alert| json!({ "labels": format!("{{alertname=\"{alert}\"}}"), "value": 1 }));
        let expr = "group by (alertname) (ALERTS{alertstate=\"firing\",alertname=~\".*(Replace|Corrupt).*\"})";
        json!({ "expr": expr, "eval_time": time, "exp_samples": samples.collect::<Vec<_>>() })
    };
    let test = json!({
        "rule_files": [crate::alerts::rules()],
        "tests": [{
            "interval": "1m",
            "input_series": [
                series(&format!("{WAITING}{{job=\"d-engine\"}}"), "1x20 0x80"),
                series(&step("replaced").replace('{', "{job=\"d-engine\","), "0x20 1x80"),
                series("d_engine_alarm{job=\"d-engine\",name=\"corruption\"}", "0x96 1x4"),
            ],
            "promql_expr_test": [
                firing("2m", &[]),
                firing("15m", &["DEngineSelfReplacementBlocked"]),
                firing("25m", &["DEngineMemberReplaced"]),
                firing("95m", &[]),
                firing("99m", &["DEngineDataCorrupt"]),
            ],
        }],
    });
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    fs::write(&file, test.to_string()).unwrap();
    let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
