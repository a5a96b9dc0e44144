//! Wall clocks play no part: a clock that jumps by an hour, forward or back, on the leader or on a follower, deposes no
//! leader, fails no call and makes no read stale.

use std::process::Command;
use std::time::{Duration, SystemTime};

use d_engine_tests::cluster::{Cluster, Node, Shape};
use d_engine_tests::load::steady::{self, Steady};
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;

/// Long enough for a busy machine. If wall clocks counted, a step would end a lease of any length at once.
const LEASE: Duration = Duration::from_secs(3);
const HOUR: i64 = 3600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wall_clock_stepped_by_an_hour_both_ways_changes_nothing() {
    let extra = format!("[raft.read_consistency]\nlease_duration_ms = {}\n", LEASE.as_millis());
    let mut cluster = Cluster::prepare(Shape { extra, wall_clocks: true, ..Shape::default() }).await;
    for id in 1..=3 {
        // The lines about heartbeats, sent or received, show the node's wall clock all the time.
        cluster.node_mut(id).set_environment("D_ENGINE_LOG", "info,[heartbeat]=debug,[update_vote]=debug");
    }
    cluster.start_all().await;
    let before = cluster.leader_term().await;
    let mut steady = Steady::start(cluster.node(before.leader).direct(wait::TIMEOUT)).await;
    for hours in sample(seed(), 1, [1, -1]).into_iter().chain([0]) {
        // The two clocks step away from each other, and both from the third.
        let steps = [(before.leader, hours), (before.leader % 3 + 1, -hours)];
        for (id, hours) in steps {
            cluster.wall_clock(id).unwrap().step(hours * HOUR);
        }
        for (id, hours) in steps {
            is_logged(cluster.node(id), hours * HOUR).await;
        }
        // A node that relied on its wall clock would find the lease or its election timeout long expired, or would wait
        // for an hour until they are.
        wait::pass(2 * LEASE).await;
        steady.go_on(50).await;
        assert_eq!(cluster.leader_term().await, before, "the leader's clock at {hours} h");
    }
    let written = steady.finish().await;
    for node in cluster.nodes() {
        assert_eq!(steady::last_write(&node.direct(wait::TIMEOUT)).await, written, "node {}", node.id);
    }
    cluster.check_alive();
}

/// Waits until the node logs with a time of day `offset` seconds from the machine's, give or take some minutes.
async fn is_logged(node: &Node, offset: i64) {
    const MARGIN: i64 = 600;
    let seen = node.output().len();
    let now = i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap() + offset;
    let (from, to) = (time_of_day(now - MARGIN), time_of_day(now + MARGIN));
    wait::until(&format!("node {} to log a time from {from} to {to}", node.id), wait::TIMEOUT, || async {
        let output = node.output();
        let lines = output.get(seen..).unwrap_or_default().lines();
        // Times in this format sort as text.
        lines
            .map(|line| line.get(..from.len()).unwrap_or_default())
            .any(|time| *from <= *time && *time <= *to)
            .then_some(())
    })
    .await;
}

/// In the format of the log, to the second.
fn time_of_day(seconds: i64) -> String {
    let output =
        Command::new("date").args(["-u", "-d", &format!("@{seconds}"), "+%Y-%m-%dT%H:%M:%S"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}
