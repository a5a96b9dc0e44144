//! Links that are slower than the leader lease, or than the timeout for connecting, or that work in one direction.

use d_engine_tests::wait;

use super::steps::{SECOND, assert_reached, elect, fail_over, members};
use crate::actions::lasting::slow_down;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::host::{CLIENTS, Delays, Slowdown, Tasks};
use crate::network::{self, Effect};
use crate::progress::Progress;
use crate::settings::{LEASE_MAX, Settings};

pub(super) async fn slow_links_elect_a_leader(cluster: &'static Cluster) -> Result<(), String> {
    fail_over(cluster, Delays { round_trip: SECOND, ..Delays::default() }).await?;
    assert_reached("lease/extended");
    Ok(())
}

pub(super) async fn slow_connections_are_opened(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    slow_down(&cluster.machines(), |delays| Delays { connect: SECOND, ..delays });
    network::reset(|_| true);
    progress.demand(&cluster.machines()).await?;
    assert_reached("peer/link-timeout-grown");
    assert_reached("client/slow-handshake");
    Ok(())
}

/// The quorum needs the slow link. The member whose disk hangs still responds to hellos, and looks like a fast voter.
pub(super) async fn hung_disk_does_not_hide_a_slow_quorum(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let mut core = cluster.machines();
    core.sort_by_key(|machine| !machine.leads());
    let broken = core.split_off(3);
    slow_down(&core[2..], |delays| Delays { round_trip: SECOND / 2, ..delays });
    broken[0].host.hung_disk.extend(NEVER);
    // The hung member cannot save its vote for the next leader, and so responds to none of its heartbeats.
    broken[1].kill(NEVER);
    core[0].kill(clock::elapsed() + 5 * SECOND);
    progress.demand(&core).await
}

/// The leader goes by the shortest promise, so its lease is hardly longer than its own heartbeat interval.
pub(super) async fn shorter_promise_keeps_a_lease_over_slow_links(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let [leader, follower, restarted] = members(cluster);
    restarted.kill(clock::elapsed() + LEASE_MAX);
    restarted.settings.update(|settings| Settings { lease: settings.lease / 4, ..settings });
    progress.demand(&cluster.machines()).await?;
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND / 2, ..delays });
    // So that it does not become the leader, whose own interval suits its lease.
    restarted.kill(NEVER);
    progress.demand(&[leader, follower]).await
}

/// The links become fast just as the leader is partitioned, and its followers restart. They could now elect a leader long
/// before the extended lease ends, which the invariants would notice.
pub(super) async fn extended_lease_outlasts_restarts(cluster: &'static Cluster) -> Result<(), String> {
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND * 3 / 4, ..delays });
    wait::pass(60 * SECOND).await;
    let [leader, followers @ ..] = members(cluster);
    let host = leader.host.number;
    network::disturb(Effect::Hold, NEVER, move |route| route.touches(host));
    slow_down(&followers, |_| Delays::default());
    for follower in &followers {
        follower.kill(clock::elapsed());
    }
    elect(&followers, 30 * SECOND).await;
    assert_reached("vote/extended-promise");
    Ok(())
}

/// A firewall drops the connections to the leader, and lets the leader's own connections pass.
pub(super) async fn unreachable_leader_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    let [leader, followers @ ..] = members(cluster);
    block_connections_to(leader.host.number);
    elect(&followers, 30 * SECOND).await;
    assert_reached("transfer/slow-leader");
    progress.demand(&followers).await
}

/// The leader's own disk is fast, so it does not show how long a successor needs. Clients still reach the leader, and their
/// writes keep the followers behind.
pub(super) async fn unreachable_leader_waits_for_a_slow_successor(cluster: &'static Cluster) -> Result<(), String> {
    let [leader, followers @ ..] = members(cluster);
    let mut progress = Progress::start(cluster, 1).await;
    slow_down(&followers, |delays| Delays { sync: SECOND, ..delays });
    let host = leader.host.number;
    network::disturb(Effect::Hold, NEVER, move |route| {
        host == (if route.is_from_caller { route.to } else { route.from }) && !route.touches(CLIENTS)
    });
    let write = async {
        loop {
            progress.demand(&followers).await?;
        }
    };
    tokio::select! {
        biased;
        _ = elect(&followers, 30 * SECOND) => {}
        failed = write => return failed,
    }
    assert_reached("transfer/successor-caught-up");
    Ok(())
}

/// The leader's disk hangs while it saves a member's new feature level. Only its hellos tell it that it is unreachable.
pub(super) async fn hellos_continue_while_a_save_hangs(cluster: &'static Cluster) -> Result<(), String> {
    wait::pass(5 * SECOND).await;
    let [leader, followers @ ..] = members(cluster);
    let tasks = Tasks::Named("blocking work");
    leader.host.slow_down(Slowdown { tasks, except: &[], one_in: 1, delay_max: NEVER, end: NEVER });
    followers[0].host.old_level.set(Some(3));
    wait::pass(5 * SECOND).await;
    block_connections_to(leader.host.number);
    elect(&followers, 30 * SECOND).await;
    Ok(())
}

fn block_connections_to(host: u16) {
    network::disturb(Effect::Hold, NEVER, move |route| {
        host == if route.is_from_caller { route.to } else { route.from }
    });
}
