//! A follower that is behind or down.

use d_engine_tests::wait;

use super::steps::{SECOND, assert_reached, isolate, members, times_reached};
use crate::actions::lasting::slow_down;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::host::{CLIENTS, Delays};
use crate::network::{self, Effect};
use crate::progress::Progress;

/// The leader is due to build several snapshots while the follower installs one.
pub(super) async fn slow_install_needs_one_snapshot(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let [.., follower] = members(cluster);
    follower.kill(clock::elapsed() + 20 * SECOND);
    slow_down(&[follower], |delays| Delays { install: 30 * SECOND, ..delays });
    progress.demand(&cluster.machines()).await?;
    assert_reached("snapshot/log-kept");
    assert_eq!(times_reached("snapshot/installed"), 1);
    Ok(())
}

/// The follower hears its leader and keeps applying entries, but falls further and further behind.
pub(super) async fn watches_leave_a_lagging_follower(cluster: &'static Cluster) -> Result<(), String> {
    // So many that some choose that follower.
    let mut progress = Progress::start(cluster, 24).await;
    let [others @ .., follower] = members(cluster);
    slow_down(&[follower], |delays| Delays { apply: SECOND, ..delays });
    progress.demand(&others).await?;
    assert_reached("watch/left-stale-member");
    Ok(())
}

/// The three members near the clients cannot serve watches. One of them lags but knows the leader, so it keeps the
/// control streams, which would otherwise lead the watches to a healthy member.
pub(super) async fn watches_pass_two_partitioned_members(cluster: &'static Cluster) -> Result<(), String> {
    let mut machines = cluster.machines();
    machines.sort_by_key(|machine| !machine.leads());
    let (far, near) = machines.split_at(2);
    for host in far.iter().map(|machine| machine.host.number) {
        network::disturb(Effect::Lag(SECOND / 10), NEVER, move |route| route.touches(host) && route.touches(CLIENTS));
    }
    let mut progress = Progress::start(cluster, 12).await;
    slow_down(&near[..1], |delays| Delays { apply: SECOND, ..delays });
    near[1..].iter().for_each(|machine| isolate(machine, NEVER));
    progress.demand(far).await
}

/// Counters need a feature level of every member, and the member that stays down cannot be asked for its level.
pub(super) async fn first_increment_needs_only_a_quorum(cluster: &'static Cluster) -> Result<(), String> {
    wait::pass(5 * SECOND).await;
    cluster.any().kill(NEVER);
    cluster.machines().iter().for_each(|machine| machine.kill(clock::elapsed()));
    let client = cluster.client_with_timeout(15 * SECOND);
    client.increment("visits", 1).await.map_err(|error| format!("the increment has failed: {error}"))?;
    assert_reached("level/loaded");
    Ok(())
}
