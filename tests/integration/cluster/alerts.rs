//! Every alert of `deploy/monitoring/alerts.yaml` fires on the metrics of a cluster with the matching fault, and none
//! fires on those of a healthy one.

use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use d_engine_client::Client;
use d_engine_proto::v1::{Consistency, TransferLeadershipRequest};
use d_engine_tests::checkers::recording::Recording;
use d_engine_tests::cluster::network::{self, PrivateNetwork};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape, http};
use d_engine_tests::faults::disk;
use d_engine_tests::wait;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::json;

/// The interval at which Prometheus usually scrapes.
const OFTEN: Duration = Duration::from_secs(15);
/// For alerts that look back for days.
const SELDOM: Duration = Duration::from_secs(300);
const SOON: Duration = Duration::from_secs(60);
/// Long enough for every alert that looks back for less than an hour.
const A_WHILE: Duration = Duration::from_secs(8 * 60);
const DAYS: Duration = Duration::from_secs(40 * 60 * 60);

/// How long a write to a slow disk takes.
const SLOW: Duration = Duration::from_millis(100);

pub(super) fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/alerts.yaml").canonicalize().unwrap()
}

fn client(addresses: impl IntoIterator<Item = String>) -> Client {
    Client::builder().endpoints(addresses).call_timeout(wait::TIMEOUT).build().unwrap()
}

/// Runs `d-engine` until it succeeds: a leader that was just elected may refuse.
async fn command(cluster: &Cluster, arguments: &[&str]) {
    let addresses = cluster.addresses().join(",");
    wait::until(&format!("d-engine {arguments:?}"), wait::TIMEOUT, || async {
        let output = Command::new(d_engine()).args(["--endpoints", &addresses]).args(arguments).output().unwrap();
        output.status.success().then_some(())
    })
    .await;
}

#[test]
fn every_alert_is_seen_firing() {
    let rules = std::fs::read_to_string(rules()).unwrap();
    let tests =
        [include_str!("alerts.rs"), include_str!("self_replacement.rs"), include_str!("../faults/divergence.rs")]
            .concat();
    let alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() > 10, "{alerts:?}");
    for alert in alerts {
        assert!(tests.contains(&format!("\"{alert}\"")), "no test has seen {alert} firing");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_cluster_raises_none() {
    let cluster = Cluster::start(3).await;
    let backup = cluster.directory().join("backup.snapshot");
    let mut recording = Recording::every(SELDOM);
    recording.scrape(&cluster).await;
    client(cluster.addresses()).put("key", "value").await.unwrap();
    command(&cluster, &["check"]).await;
    command(&cluster, &["snapshot", "save", backup.to_str().unwrap()]).await;
    recording.scrape(&cluster).await;
    let done_regularly = ["d_engine_state_checks_total", "d_engine_snapshots_saved_total"];
    recording.fires(&rules(), DAYS, &done_regularly, &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_measures_its_disk() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    wait::until("the disk to be measured", wait::TIMEOUT, || async {
        let free = node.metric("d_engine_disk_free_bytes").await?;
        let size = node.metric("d_engine_disk_size_bytes").await?;
        (0.0 < free && free <= size).then_some(())
    })
    .await;
}

/// With made-up series, as those of several clusters in one Prometheus.
#[test]
fn a_healthy_cluster_does_not_hide_the_trouble_of_another() {
    // The first value of each series and its increment: in the healthy cluster, and in one that is in trouble.
    let metrics = [
        ("up", "1+0", "1+0"),
        ("d_engine_raft_is_leader", "1+0", "0+0"),
        ("d_engine_members", "1+0", "2+0"),
        ("d_engine_state_checks_total", "0+1", "0+0"),
        ("d_engine_snapshots_saved_total", "0+1", "0+0"),
        ("d_engine_store_bytes", "7+0", "9+0"),
        ("d_engine_store_max_bytes", "10+0", "10+0"),
        ("d_engine_memory_headroom_bytes", "5+0", "0+0"),
        ("d_engine_disk_free_bytes", "4+0", "2+0"),
        ("d_engine_disk_size_bytes", "10+0", "10+0"),
        ("d_engine_disk_space_alarm", "0+0", "1+0"),
    ];
    let times = DAYS.as_secs() / SELDOM.as_secs();
    let mut series = Vec::new();
    for (metric, healthy, troubled) in metrics {
        for (cluster, values) in [("healthy", healthy), ("troubled", troubled)] {
            let name = format!("{metric}{{job=\"d-engine\",namespace=\"{cluster}\"}}");
            series.push(json!({ "series": name, "values": format!("{values}x{times}") }));
        }
    }
    // A third cluster, none of whose nodes answers.
    series.push(json!({ "series": "up{job=\"d-engine\",namespace=\"down\"}", "values": format!("0+0x{times}") }));
    // A fourth one, whose disk is mostly full, but has ample room for its store.
    for (metric, value) in [("disk_free", 250e9), ("disk_size", 1000e9), ("store", 1e9)] {
        let name = format!("d_engine_{metric}_bytes{{job=\"d-engine\",namespace=\"roomy\"}}");
        series.push(json!({ "series": name, "values": format!("{value}+0x{times}") }));
    }
    let alerts = [
        ("DEngineBackupOld", "troubled"),
        ("DEngineDiskSpaceExhausted", "troubled"),
        ("DEngineDiskSpaceLow", "troubled"),
        ("DEngineMemberNotScraped", "troubled"),
        ("DEngineMemoryLow", "troubled"),
        ("DEngineNoLeader", "down"),
        ("DEngineNoLeader", "troubled"),
        ("DEngineNodeDown", "down"),
        ("DEngineStatesNotCompared", "troubled"),
        ("DEngineStoreNearlyFull", "troubled"),
    ];
    assert_firing(&series, SELDOM, DAYS, &alerts);
}

#[test]
fn only_elections_count_as_leader_changes() {
    let series = [
        ("raft_term", "paused", 1, "7+0x32"),
        ("leader_changes_total", "paused", 1, "0+2x32"),
        ("raft_term", "restarting", 1, "7+0x32"),
        ("raft_term", "restarting", 2, "7 0 7 0 7 0 7+0x26"),
        ("raft_term", "split-vote", 1, "7+0x15 12+0x16"),
        ("raft_term", "unstable", 1, "7+0x5 8+0x5 9+0x5 10+0x5 11+0x8"),
    ];
    let series = series.map(|(metric, cluster, node, values)| {
        let name = format!("d_engine_{metric}{{job=\"d-engine\",namespace=\"{cluster}\",instance=\"{node}\"}}");
        json!({ "series": name, "values": values })
    });
    // Nothing is scraped, so the rules know of no leader.
    assert_firing(&series, OFTEN, A_WHILE, &[("DEngineLeaderChanges", "unstable"), ("DEngineNoLeader", "")]);
}

/// On Kubernetes, an alert without that label reaches no receiver of the namespace.
#[test]
fn every_aggregation_keeps_the_namespace() {
    let rules = std::fs::read_to_string(rules()).unwrap();
    for expression in rules.lines().filter_map(|line| line.trim().strip_prefix("expr: ")) {
        assert_eq!(expression.matches(" by (").count(), expression.matches(" by (namespace").count(), "{expression}");
    }
}

/// Checks which alerts fire for which clusters `after` the first sample of made-up series.
fn assert_firing(series: &[serde_json::Value], interval: Duration, after: Duration, alerts: &[(&str, &str)]) {
    let firing = alerts.iter().map(|(alert, cluster)| {
        let namespace = if cluster.is_empty() { String::new() } else { format!(",namespace=\"{cluster}\"") };
        json!({ "labels": format!("{{alertname=\"{alert}\"{namespace}}}"), "value": 1 })
    });
    let firing: Vec<_> = firing.collect();
    let interval = format!("{}s", interval.as_secs());
    let test = json!({
        "rule_files": [rules()],
        "evaluation_interval": interval,
        "tests": [{
            "interval": interval,
            "input_series": series,
            "promql_expr_test": [{
                "expr": "group by (alertname, namespace) (ALERTS{alertstate=\"firing\"})",
                "eval_time": format!("{}s", after.as_secs()),
                "exp_samples": firing,
            }],
        }],
    });
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("test.yaml");
    // JSON is YAML.
    std::fs::write(&file, test.to_string()).unwrap();
    let output = Command::new("promtool").args(["test", "rules"]).arg(&file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_counts_as_no_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&[]).await;
    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    for id in [1, 2, 3].into_iter().filter(|id| *id != leader) {
        cluster.node_mut(id).kill();
    }
    wait::until("its lease to end", wait::TIMEOUT, || async {
        let (code, _) = http::get(cluster.node(leader).http_address, "/primary").await.ok()?;
        (code != 200).then_some(())
    })
    .await;
    let address = cluster.node(leader).address.to_string();
    let status = Command::new(d_engine()).args(["--endpoints", &address, "-o", "json", "status"]).output().unwrap();
    let status: Vec<serde_json::Value> = serde_json::from_slice(&status.stdout).unwrap();
    let left = status.iter().find(|node| node["reachable"] == true).unwrap();
    assert_eq!((&left["role"], &left["leader_id"]), (&"follower".into(), &serde_json::Value::Null));

    recording.scrape_outage(&cluster).await;
    recording.fires(&rules(), A_WHILE, &[], &["DEngineNoLeader", "DEngineNodeDown", "DEngineNodeNotReady"]);

    let mut recording = Recording::every(OFTEN);
    recording.scrape_outage(&cluster).await;
    cluster.node_mut(leader).kill();
    recording.scrape_outage(&cluster).await;
    recording.fires(&rules(), A_WHILE, &[], &["DEngineNoLeader", "DEngineNodeDown"]);
}

/// As the backup of an etcd is restored: on every machine, where each node is a cluster of its own here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_was_restored_on_every_machine_is_seen() {
    let mut cluster = Cluster::start(3).await;
    let backup = cluster.directory().join("backup.snapshot");
    command(&cluster, &["snapshot", "save", backup.to_str().unwrap()]).await;
    for node in [1, 2, 3] {
        cluster.node_mut(node).stop().await;
    }
    for id in [1, 2, 3] {
        let node = cluster.node_mut(id);
        node.lose_data();
        let mut restore = Command::new(d_engine());
        restore.args(["snapshot", "restore"]).arg(&backup).arg("--data-dir").arg(node.data());
        restore.args(["--node-id", &id.to_string(), "--address", &node.address.to_string()]);
        let restored = restore.output().unwrap();
        assert!(restored.status.success(), "{restored:?}");
        node.start();
        node.ready().await;
    }
    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    recording.fires(&rules(), A_WHILE, &[], &["DEngineSeveralClusters"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lags_and_failed_transfers_to_it_are_seen() {
    let mut cluster = Cluster::start_stable(3).await;
    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    let leader = cluster.leader(&[]).await;
    let lagging = leader % 3 + 1;
    cluster.node_mut(lagging).kill();
    let client = client(cluster.nodes().iter().map(|node| node.address.to_string()));
    // One after the other, so that each put is a log entry of its own.
    for _ in 0..1100 {
        client.put("key", "value").await.unwrap();
    }
    // Without a client, which would retry each request.
    let direct = cluster.node(leader).direct(wait::TIMEOUT);
    let request = TransferLeadershipRequest { to: lagging };
    let transfer = async || direct.cluster().transfer_leadership(direct.timed(request)).await;
    for result in futures_util::future::join_all((0..4).map(|_| transfer())).await {
        result.unwrap_err();
    }
    recording.scrape(&cluster).await;
    recording.fires(&rules(), A_WHILE, &[], &["DEngineMemberLags", "DEngineNodeDown", "DEngineTransfersFail"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trouble_that_a_cluster_survives_is_seen_too() {
    // A long lease, so that a busy machine causes no elections, which have an alert of their own.
    let extra = "[network]\nconnections_max = 50\n[raft.snapshot]\nmax_log_entries_before_snapshot = 20\n\
                 [raft.read_consistency]\nlease_duration_ms = 2000\n"
        .to_owned();
    let mut cluster = Cluster::start_with(Shape { extra, ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    let client = client(cluster.addresses());

    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    let direct = cluster.node(leader).direct(wait::TIMEOUT);
    let too_large = "x".repeat(2 << 20);
    for _ in 0..30 {
        direct.put("key", &too_large).await.unwrap_err();
    }
    recording.scrape(&cluster).await;
    recording.fires(&rules(), A_WHILE, &["d_engine_requests_total"], &["DEngineBackpressure"]);

    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    let connections: Vec<_> = (0..60).map(|_| TcpStream::connect(cluster.node(leader).address)).collect();
    cluster.node(leader).until_metric("d_engine_connections_refused_total", |value| value > 0.0).await;
    drop(connections);
    recording.scrape(&cluster).await;
    recording.fires(&rules(), SOON, &[], &["DEngineConnectionsRefused"]);

    // A file in the place of the backup's directory causes the node's first internal error, in each of its APIs.
    std::fs::write(cluster.node(leader).data().join("snapshot-being-saved"), "").unwrap();
    let address = cluster.node(leader).address.to_string();
    let backup = cluster.directory().join("backup.snapshot");
    for program in [d_engine(), Path::new("etcdctl").to_owned()] {
        let mut recording = Recording::every(OFTEN);
        recording.scrape(&cluster).await;
        let save = Command::new(program).args(["--endpoints", &address, "snapshot", "save"]).arg(&backup).output();
        assert!(!save.unwrap().status.success());
        recording.scrape(&cluster).await;
        recording.fires(&rules(), SOON, &[], &["DEngineInternalErrors"]);
    }

    // A file in the place where the next snapshot is built: building it fails, as on a full disk.
    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    let obstacle = cluster.node(leader).data().join("snapshots/building");
    std::fs::write(&obstacle, "").unwrap();
    for _ in 0..=20 {
        client.put("key", "value").await.unwrap();
    }
    cluster.node(leader).until_metric("d_engine_snapshot_failures_total", |failures| failures > 0.0).await;
    std::fs::remove_file(obstacle).unwrap();
    recording.scrape(&cluster).await;
    recording.fires(&rules(), SOON, &[], &["DEngineSnapshotsFail"]);

    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    for _ in 0..4 {
        // A leader that was just elected may refuse.
        wait::until("another leader", wait::TIMEOUT, || async { client.transfer_leadership().await.ok() }).await;
        recording.scrape(&cluster).await;
    }
    recording.fires(&rules(), SOON, &[], &["DEngineLeaderChanges"]);

    let follower = cluster.leader(&[]).await % 3 + 1;
    let mut recording = Recording::every(OFTEN);
    recording.scrape(&cluster).await;
    let uptime = "d_engine_process_uptime_seconds";
    let (mut restarts_seen, mut least) = (0, 1.0);
    while restarts_seen < 3 {
        cluster.node(follower).until_metric(uptime, |value| value >= least).await;
        recording.scrape(&cluster).await;
        cluster.node_mut(follower).kill();
        cluster.node_mut(follower).start();
        cluster.node_mut(follower).ready().await;
        recording.scrape(&cluster).await;
        // A restart is seen only if the node had run for longer than it then took to get ready.
        let ready_after = cluster.node(follower).metric(uptime).await.unwrap();
        restarts_seen += u32::from(ready_after < least);
        least = ready_after + 1.0;
    }
    recording.fires(&rules(), SOON, &[], &["DEngineNodeRestarts"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_file_descriptors_counts_rejected_connections_and_logs_that_once() {
    // It waits for its peers, so it has no history to write: that would need a file, and stop the node.
    let mut cluster = Cluster::prepare(Shape::default()).await;
    cluster.node_mut(1).start();
    cluster.node(1).until_logged("node started").await;
    let process = i32::try_from(cluster.node_mut(1).process().id()).unwrap();
    let (process, node) = (Some(Pid::from_raw(process).unwrap()), cluster.node(1));
    let none = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let limit = prlimit(process, Resource::Nofile, none).unwrap();
    let _waiting = TcpStream::connect(node.address).unwrap();
    node.until_logged("cannot accept connections").await;
    wait::pass(3 * SLOW).await;
    prlimit(process, Resource::Nofile, limit).unwrap();
    node.until_metric("d_engine_connections_refused_total", |value| value > 0.0).await;
    assert_eq!(node.output().matches("cannot accept connections").count(), 1);
}

/// Whether members can have disks of their own here. If not, says that the test of `what` is not run.
fn has_disks(what: &str) -> bool {
    // Bypasses the output capture of the test runner, since a test that was not run must be seen.
    let say = |reason| drop(writeln!(std::io::stderr(), "{what}: not run: no disks here ({reason})"));
    disk::available().map_err(say).is_ok()
}

/// Three members with disks of their own, and the id of a follower.
async fn with_disks() -> (Cluster, u32) {
    let network = Some(PrivateNetwork::lay(3));
    let cluster = Cluster::start_with(Shape { network, disks: Some(256), ..Shape::stable() }).await;
    let follower = cluster.leader(&[]).await % 3 + 1;
    (cluster, follower)
}

#[test]
fn a_slow_disk_is_seen() {
    if !has_disks("a slow disk") {
        return;
    }
    network::inside(|| async {
        let (mut cluster, follower) = with_disks().await;
        let (client, slow) = (client(cluster.addresses()), cluster.node(follower).direct(wait::TIMEOUT));
        let mut recording = Recording::every(OFTEN);
        recording.scrape(&cluster).await;
        for number in 0..100 {
            let disk = (number % 10 == 0).then(|| cluster.disk_mut(follower).unwrap().freeze());
            let revision = client.put("key", "value").await.unwrap().header.revision;
            if let Some(disk) = disk {
                wait::pass(SLOW).await;
                drop(disk);
            }
            // So that each put is a write of its own there.
            slow.get("key", Consistency::Eventual, revision.get()).await.unwrap();
        }
        recording.scrape(&cluster).await;
        recording.fires(&rules(), A_WHILE, &["d_engine_log_write_duration_seconds"], &["DEngineSlowDisk"]);
    });
}

#[test]
fn a_disk_that_stands_still_is_seen() {
    if !has_disks("a disk that stands still") {
        return;
    }
    network::inside(|| async {
        let (mut cluster, follower) = with_disks().await;
        let mut recording = Recording::every(OFTEN);
        recording.scrape(&cluster).await;
        let disk = cluster.disk_mut(follower).unwrap().freeze();
        let client = client(cluster.addresses());
        let stuck = cluster.node(follower).direct(wait::TIMEOUT);
        // One after the other, so that each put is a log entry of its own. They share no deadline.
        for _ in 0..1100 {
            client.put("key", "value").await.unwrap();
        }
        wait::until("the follower to hear of more than it can apply", wait::TIMEOUT, || async {
            client.put("key", "value").await.unwrap();
            let status = stuck.status().await.ok()?;
            (status.committed_index > status.applied_index + 1000).then_some(())
        })
        .await;
        cluster.node(follower).until_metric("d_engine_ready", |value| value == 0.0).await;
        recording.scrape_outage(&cluster).await;
        recording.fires(&rules(), A_WHILE, &[], &["DEngineApplyBehind", "DEngineMemberLags", "DEngineNodeNotReady"]);

        // With the leader's disk, a majority of the disks is frozen. Heartbeats need no disk.
        let leader = cluster.leader(&[]).await;
        let mut recording = Recording::every(OFTEN);
        recording.scrape_outage(&cluster).await;
        let disks = [disk, cluster.disk_mut(leader).unwrap().freeze()];
        let writing = tokio::spawn(async move { client.put("key", "value").await });
        cluster.node(leader).until_metric("d_engine_proposals_pending_bytes", |value| value > 0.0).await;
        recording.scrape_outage(&cluster).await;
        let alerts = ["DEngineApplyBehind", "DEngineMemberLags", "DEngineNodeNotReady", "DEngineWritesHang"];
        recording.fires(&rules(), A_WHILE, &[], &alerts);
        writing.abort();
        drop(disks);
    });
}

/// No comparison of states, no backup, no new certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_report_missing_backups_comparisons_and_certificate_renewals() {
    let directory = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls/make-certificates");
    let make = || {
        let mut make = Command::new(&script);
        make.args(["node", "n1"]).current_dir(&directory).envs([("DAYS", "10"), ("HOSTS", "localhost")]);
        let made = make.output().unwrap();
        assert!(made.status.success(), "{made:?}");
    };
    make();
    let [certificate, key] = ["n1.pem", "n1.key"].map(|file| directory.path().join("certificates").join(file));
    let extra = format!(
        "[raft.state_machine]\ncheck_interval_ms = 0\n\
         [tls]\ncert_file = {certificate:?}\nkey_file = {key:?}\nreload_interval_ms = 100\n"
    );
    let cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let mut recording = Recording::every(SELDOM);
    recording.scrape(&cluster).await;
    let alerts = ["DEngineBackupOld", "DEngineStatesNotCompared", "DEngineCertificateExpires"];
    recording.fires(&rules(), DAYS, &[], &alerts);

    // The certificate lacks the node's address, which raises an alarm.
    let mut recording = Recording::every(OFTEN);
    cluster.node(1).until_metric("d_engine_alarm{name=\"certificate_name\"}", |raised| raised == 1.0).await;
    recording.scrape(&cluster).await;
    recording.fires(&rules(), A_WHILE, &[], &["DEngineAlarm", "DEngineCertificateExpires"]);

    // A new certificate comes into force. Then the file is replaced by one without any, and stays like that.
    let mut recording = Recording::every(SELDOM);
    recording.scrape(&cluster).await;
    make();
    cluster.node(1).until_metric("d_engine_tls_reloads_total", |value| value > 0.0).await;
    recording.scrape(&cluster).await;
    std::fs::write(&certificate, "nothing").unwrap();
    cluster.node(1).until_metric("d_engine_tls_reload_failing{files=\"certificates\"}", |value| value > 0.0).await;
    recording.scrape(&cluster).await;
    recording.fires(&rules(), DAYS, &[], &[&alerts[..], &["DEngineCertificateUnusable"]].concat());
}
