//! A member whose state differs from the others' is found, and stops. While a real node is stopped, one byte of one
//! value in its state is altered, with valid checksums, as a defect or bad memory would do it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use d_engine_client::{CheckFinding, NodeId};
use d_engine_tests::checkers::recording::Recording;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Shape};
use d_engine_tests::faults::faulty::alter_newest_value;
use d_engine_tests::wait;

async fn prepared(nodes: u32, extra: &str) -> Cluster {
    let cluster = Cluster::start_with(Shape { nodes, extra: format!("{extra}{LONG_LEASE}"), ..Shape::default() }).await;
    let writer = cluster.client(wait::TIMEOUT);
    for key in 0..20 {
        writer.put(format!("key-{key:02}"), "value").await.unwrap();
    }
    cluster
}

/// Stops a follower, alters its state, and starts it again.
async fn corrupt_a_follower(cluster: &mut Cluster) -> u32 {
    let leader = cluster.leader(&[]).await;
    let victim = cluster.nodes().iter().map(|node| node.id).find(|id| *id != leader).unwrap();
    cluster.node(victim).until_caught_up().await;
    cluster.node_mut(victim).stop().await;
    alter_newest_value(&cluster.node(victim).data().join("state"));
    cluster.node_mut(victim).start();
    victim
}

async fn stops_and_stays_down(cluster: &mut Cluster, victim: u32) {
    let (success, output) = cluster.node_mut(victim).exit().await;
    assert!(!success, "it ended well: {output}");
    assert!(output.contains("diverged from the cluster's") && output.contains("add it again"), "{output}");
    // Restarted, as by a supervisor, the node must not serve from that directory.
    cluster.node_mut(victim).start();
    let (success, output) = cluster.node_mut(victim).exit().await;
    assert!(!success && output.contains("marks this data directory as unusable"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_differs_by_one_byte_is_found_by_itself_and_stops() {
    let mut cluster = prepared(3, "[raft.state_machine]\ncheck_interval_ms = 200\n").await;
    let mut recording = Recording::every(Duration::from_secs(15));
    recording.scrape(&cluster).await;
    let victim = corrupt_a_follower(&mut cluster).await;
    stops_and_stays_down(&mut cluster, victim).await;

    // The other members go on serving.
    cluster.client(wait::TIMEOUT).put("after", "value").await.unwrap();
    recording.scrape(&cluster).await;
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/alerts.yaml");
    let alerts = ["DEngineMemberDiverged", "DEngineNodeDown"];
    // The last scrape may have caught a check's entry in flight. That is no hang, because the log goes on.
    let growing = ["d_engine_log_write_duration_seconds_count"];
    recording.fires(&rules.canonicalize().unwrap(), Duration::from_secs(600), &growing, &alerts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_by_command_finds_it_and_the_status_shows_the_alarm() {
    let mut cluster = prepared(3, "[raft.state_machine]\ncheck_interval_ms = 0\n").await;
    let check = |cluster: &Cluster| {
        let addresses = cluster.addresses().join(",");
        let arguments = ["--endpoints", &addresses, "--timeout", "30s", "check"];
        let output = Command::new(d_engine()).args(arguments).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    // A leader that was just elected may refuse.
    wait::until("all to be the same", wait::TIMEOUT, || async {
        let (well, table) = check(&cluster);
        assert!(!table.contains("different"), "{table}");
        (well && table.matches("same").count() == 3).then_some(())
    })
    .await;

    let victim = corrupt_a_follower(&mut cluster).await;
    cluster.node_mut(victim).ready().await;
    // The node may still be applying entries.
    wait::until("the finding", wait::TIMEOUT, || async {
        let (well, table) = check(&cluster);
        let found = table.matches("different").count();
        assert!(found <= 1 && (found == 0 || !well), "{table}");
        (found == 1).then_some(())
    })
    .await;
    let addresses = cluster.addresses().join(",");
    let status =
        Command::new(d_engine()).args(["--endpoints", &addresses, "--timeout", "30s", "status"]).output().unwrap();
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains("alarm") && status.contains(&format!("the state of node {victim}")), "{status}");
    stops_and_stays_down(&mut cluster, victim).await;
}

/// Three voters: the corrupt leader, a healthy follower, and one that is stopped.
async fn led_by_a_corrupt_member(extra: &str) -> (Cluster, [u32; 3]) {
    let mut cluster = prepared(3, &format!("{extra}[raft.state_machine]\ncheck_interval_ms = 0\n")).await;
    let corrupt = corrupt_a_follower(&mut cluster).await;
    cluster.node_mut(corrupt).ready().await;
    let (healthy, absent) = (corrupt % 3 + 1, (corrupt + 1) % 3 + 1);
    cluster.node_mut(absent).stop().await;
    let client = cluster.client(wait::TIMEOUT);
    wait::until("the corrupt member to lead", wait::TIMEOUT, || async {
        // It fails during an election.
        let _ = client.transfer_leadership().to(NodeId(corrupt)).await;
        cluster.leader_now(&[absent]).await.filter(|leader| *leader == corrupt)
    })
    .await;
    (cluster, [corrupt, healthy, absent])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_copied_a_corrupt_leader_does_not_outvote_the_healthy_one() {
    let snapshots = "[raft.snapshot]\nmax_log_entries_before_snapshot = 50\nretained_log_entries = 0\n";
    let (mut cluster, [corrupt, _, absent]) = led_by_a_corrupt_member(snapshots).await;
    let client = cluster.client(wait::TIMEOUT);
    // The next snapshot purges what the third voter lacks.
    let missed = cluster.node(corrupt).metric("d_engine_raft_applied_index").await.unwrap();
    for _ in 0..50 {
        client.put("more", "value").await.unwrap();
    }
    cluster.node(corrupt).until_metric("d_engine_raft_purged_index", |index| index > missed).await;
    cluster.node_mut(absent).start();
    cluster.node(absent).until_logged("installed a snapshot").await;
    let members = wait::until("a check of all three", wait::TIMEOUT, || async {
        let members = client.check().await.ok()?.members;
        members.iter().all(|member| member.finding != CheckFinding::Unknown).then_some(members)
    })
    .await;
    assert_eq!(members[corrupt as usize - 1].hash, members[absent as usize - 1].hash);
    assert!(members.iter().all(|member| member.finding == CheckFinding::Different), "{members:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_leader_stops_no_member_and_is_outvoted_when_the_third_voter_returns() {
    let (mut cluster, [corrupt, healthy, absent]) = led_by_a_corrupt_member("").await;
    let client = cluster.client(wait::TIMEOUT);
    // The second check needs both members, so the first has stopped neither.
    for _ in 0..2 {
        let members = wait::until("a check that both members respond to", wait::TIMEOUT, || async {
            let members = client.check().await.ok()?.members;
            (members[healthy as usize - 1].finding != CheckFinding::Unknown).then_some(members)
        })
        .await;
        let findings = [corrupt, healthy, absent].map(|id| members[id as usize - 1].finding);
        assert_eq!(findings, [CheckFinding::Different, CheckFinding::Different, CheckFinding::Unknown]);
    }
    let run = |cluster: &Cluster, command| {
        let arguments = ["--endpoints", &cluster.addresses().join(","), "--timeout", "30s", command];
        let output = Command::new(d_engine()).args(arguments).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    for (command, words) in [("check", "so no member stops"), ("status", "no majority agrees on a state")] {
        wait::until(words, wait::TIMEOUT, || async { run(&cluster, command).contains(words).then_some(()) }).await;
    }

    cluster.node_mut(absent).start();
    wait::until("the corrupt member to be outvoted", wait::TIMEOUT, || async {
        let _ = client.check().await;
        cluster.node(corrupt).data().join("DIVERGED").exists().then_some(())
    })
    .await;
    stops_and_stays_down(&mut cluster, corrupt).await;
    client.put("after", "value").await.unwrap();
}
