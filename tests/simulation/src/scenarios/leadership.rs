//! Who leads when members are slow.

use std::time::Duration;

use d_engine_tests::wait;

use super::steps::{SECOND, assert_reached, elect, fail_over, members, times_reached};
use crate::actions::lasting::slow_down;
use crate::clock;
use crate::cluster::Cluster;
use crate::host::Delays;
use crate::progress::Progress;

/// The documented 0.4 s, and the simulated network's time for two rounds of votes.
const FAILOVER_MAX: Duration = Duration::from_millis(500);
/// The leader timeout and a transfer. After five seconds a slow leader counts as hung, and would be replaced for that reason.
const SLOW_LEADER_MAX: Duration = Duration::from_secs(3);

/// Takes the median, because a split vote can delay any one failover.
pub(super) async fn failover_is_fast(cluster: &'static Cluster) -> Result<(), String> {
    let mut times = Vec::new();
    for _ in 0..7 {
        let [leader, followers @ ..] = members(cluster);
        leader.kill(clock::elapsed() + 2 * SECOND);
        times.push(elect(&followers, 2 * SECOND).await);
        wait::pass(5 * SECOND).await;
    }
    times.sort();
    if times[times.len() / 2] > FAILOVER_MAX { Err(format!("the failovers took {times:?}")) } else { Ok(()) }
}

pub(super) async fn failover_is_fast_after_disks_recover(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let [leader, followers @ ..] = members(cluster);
    slow_down(&cluster.machines(), |delays| Delays { sync: SECOND, ..delays });
    leader.kill(clock::elapsed() + 10 * SECOND);
    elect(&followers, 30 * SECOND).await;
    slow_down(&cluster.machines(), |_| Delays::default());
    progress.demand(&cluster.machines()).await?;
    failover_is_fast(cluster).await
}

pub(super) async fn slow_disks_elect_a_leader(cluster: &'static Cluster) -> Result<(), String> {
    fail_over(cluster, Delays { sync: SECOND, ..Delays::default() }).await?;
    assert_reached("election/backoff");
    Ok(())
}

pub(super) async fn leader_with_slow_disk_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    replace_leader(cluster, Delays { sync: 3 * SECOND, ..Delays::default() }, SLOW_LEADER_MAX).await
}

/// No entry waits for as long as the leader timeout, so only the sum of the lag calls for a transfer.
pub(super) async fn leader_with_slightly_slow_disk_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    replace_leader(cluster, Delays { sync: Duration::from_millis(450), ..Delays::default() }, 10 * SECOND).await
}

pub(super) async fn leader_that_applies_slowly_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    replace_leader(cluster, Delays { apply: 2 * SECOND, ..Delays::default() }, SLOW_LEADER_MAX).await
}

pub(super) async fn priority_does_not_restore_a_slow_leader(cluster: &'static Cluster) -> Result<(), String> {
    elect(&[cluster.machine(1)], 30 * SECOND).await;
    leader_with_slow_disk_is_replaced(cluster).await?;
    elect(&[cluster.machine(2)], 60 * SECOND).await;
    keep_leader(cluster).await
}

pub(super) async fn equally_slow_members_keep_their_leader(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    let machines = cluster.machines();
    slow_down(&machines, |delays| Delays { sync: SECOND, ..delays });
    tokio::try_join!(keep_leader(cluster), progress.demand(&machines))?;
    assert_eq!(times_reached("transfer/slow-leader"), 0);
    Ok(())
}

/// An fsync takes longer than the leader at first waits for the response to an append.
pub(super) async fn very_slow_disks_commit(cluster: &'static Cluster) -> Result<(), String> {
    Progress::start(cluster, 0).await;
    slow_down(&cluster.machines(), |delays| Delays { sync: 3 * SECOND, ..delays });
    wait::pass(30 * SECOND).await;
    let stalls = times_reached("log/replication-stalled");
    keep_leader(cluster).await?;
    assert_eq!(times_reached("log/replication-stalled"), stalls, "replication keeps stalling");
    let client = cluster.client_with_timeout(60 * SECOND);
    client.put("key", "").await.map_err(|error| format!("a write has failed: {error}"))?;
    assert_reached("peer/append-timeout-grown");
    Ok(())
}

/// The preferred member keeps leading, and takes over again, once, after it has restarted.
pub(super) async fn priorities_do_not_rotate_slow_leaders(cluster: &'static Cluster) -> Result<(), String> {
    elect(&[cluster.machine(1)], 30 * SECOND).await;
    equally_slow_members_keep_their_leader(cluster).await?;
    cluster.machine(1).kill(clock::elapsed() + 20 * SECOND);
    elect(&[cluster.machine(2), cluster.machine(3)], 60 * SECOND).await;
    elect(&[cluster.machine(1)], 90 * SECOND).await;
    keep_leader(cluster).await?;
    assert_eq!(times_reached("transfer/priority-failed"), 0);
    Ok(())
}

pub(super) async fn slow_links_do_not_hide_a_slow_leader(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND, ..delays });
    progress.demand(&cluster.machines()).await?;
    let [leader, followers @ ..] = members(cluster);
    slow_down(&[leader], |delays| Delays { sync: 3 * SECOND, ..delays });
    elect(&followers, 30 * SECOND).await;
    assert_reached("transfer/slow-leader");
    progress.demand(&followers).await
}

pub(super) async fn slow_links_do_not_rotate_slow_leaders(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND, ..delays });
    progress.demand(&cluster.machines()).await?;
    for sync in [SECOND, 3 * SECOND] {
        slow_down(&cluster.machines(), |delays| Delays { sync, ..delays });
        keep_leader(cluster).await?;
    }
    Ok(())
}

/// Only the leader gets slow.
async fn replace_leader(cluster: &'static Cluster, delays: Delays, timeout: Duration) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    let [leader, followers @ ..] = members(cluster);
    slow_down(&[leader], |_| delays);
    elect(&followers, timeout).await;
    assert_reached("transfer/slow-leader");
    progress.demand(&followers).await
}

/// Waits for longer than a leader does between two transfers by priority.
async fn keep_leader(cluster: &Cluster) -> Result<(), String> {
    let before = cluster.last_term();
    wait::pass(45 * SECOND).await;
    let after = cluster.last_term();
    if after == before { Ok(()) } else { Err(format!("leadership has moved from term {before} to term {after}")) }
}
