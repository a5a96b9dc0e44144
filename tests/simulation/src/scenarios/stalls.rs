//! Short pauses and sudden slowness cost no election, and yet a leader that has failed is replaced soon.

use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_tests::wait;
use futures_util::{StreamExt, stream};

use super::steps::{SECOND, elect, isolate, members};
use crate::actions::lasting::slow_down;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::host::{CLIENTS, Delays};
use crate::machine::Machine;
use crate::network::{self, Effect};
use crate::progress::Progress;
use crate::{stability, trace};

/// The documented times, and 50 ms for the simulation's steps and fsyncs.
const FAILOVER_AFTER_EXIT: Duration = Duration::from_millis(450);
const FAILOVER_AFTER_SILENCE: Duration = Duration::from_millis(1250);
/// How long the faults of a leader last, and how long the cluster has to recover from them.
const FAULT_TIME: Duration = Duration::from_secs(4);
/// After so long, the nodes have forgotten that a link was slow.
const FORGET_TIME: Duration = Duration::from_secs(24);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn short_pauses_cause_no_election(cluster: &'static Cluster) -> Result<(), String> {
    let [leader, ..] = members(cluster);
    stability::keep_term(cluster, &[leader], 15 * SECOND).await?;
    stability::keep_term(cluster, &cluster.machines(), 30 * SECOND).await?;
    Progress::start(cluster, 0).await;
    stability::keep_term(cluster, &cluster.machines(), 30 * SECOND).await
}

pub(super) async fn short_pauses_move_no_preferred_leader(cluster: &'static Cluster) -> Result<(), String> {
    elect(&[cluster.machine(1)], 30 * SECOND).await;
    wait::pass(SECOND).await;
    short_pauses_cause_no_election(cluster).await
}

pub(super) async fn exited_leader_is_replaced_fast(cluster: &'static Cluster) -> Result<(), String> {
    time_failovers(cluster, Duration::ZERO, Machine::kill, FAILOVER_AFTER_EXIT).await
}

pub(super) async fn hung_leader_is_replaced_fast(cluster: &'static Cluster) -> Result<(), String> {
    time_failovers(cluster, Duration::ZERO, Machine::pause, FAILOVER_AFTER_SILENCE).await
}

pub(super) async fn partitioned_leader_is_replaced_fast(cluster: &'static Cluster) -> Result<(), String> {
    time_failovers(cluster, Duration::ZERO, isolate, FAILOVER_AFTER_SILENCE).await
}

/// The leader has asked for an extension of its lease. If it hangs or exits, its last packets are still under way for half a
/// round trip.
pub(super) async fn slow_leader_does_not_delay_failover(cluster: &'static Cluster) -> Result<(), String> {
    let round_trip = SECOND * 8 / 10;
    time_failovers(cluster, round_trip, isolate, FAILOVER_AFTER_SILENCE).await?;
    time_failovers(cluster, round_trip, Machine::pause, FAILOVER_AFTER_SILENCE + round_trip / 2).await?;
    time_failovers(cluster, round_trip, Machine::kill, FAILOVER_AFTER_SILENCE + round_trip / 2).await
}

/// The holders renew at different moments, and each has chosen its member by itself.
pub(super) async fn short_locks_outlast_a_failover(cluster: &'static Cluster) -> Result<(), String> {
    network::speed_up(NEVER);
    let mut locks = Vec::new();
    for number in 0..6 {
        let lock = cluster.client().lock(format!("lock-{number}")).ttl(2 * SECOND);
        locks.push(lock.acquire().await.expect("a healthy cluster serves"));
        wait::pass(SECOND / 10).await;
    }
    for fail in [Machine::kill, Machine::pause, isolate] {
        let [leader, ..] = members(cluster);
        fail(&leader, clock::elapsed() + FAULT_TIME);
        wait::pass(2 * FAULT_TIME).await;
        locks.iter().try_for_each(|lock| lock.check().map_err(|error| format!("a lock was lost: {error}")))?;
    }
    Ok(())
}

pub(super) async fn writes_continue_when_links_get_slow(cluster: &'static Cluster) -> Result<(), String> {
    network::speed_up(NEVER);
    for (round_trip, gap_max) in [(SECOND * 6 / 10, SECOND * 3 / 2), (SECOND, SECOND * 7 / 2)] {
        network::disturb(Effect::Lag(round_trip / 2), clock::elapsed() + 15 * SECOND, |route| !route.touches(CLIENTS));
        let gap = longest_gap(&cluster.machines(), 15 * SECOND).await;
        trace::say(&format!("with round trips of {round_trip:?}, the longest gap between writes was {gap:?}"));
        if gap > gap_max {
            return Err(format!("with round trips of {round_trip:?}, no write has succeeded for {gap:?}"));
        }
        wait::pass(FORGET_TIME).await;
    }
    Ok(())
}

/// One member is down, so no other leader is elected without the one follower that the leader still reaches.
pub(super) async fn leader_of_a_minority_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let mut machines = cluster.machines();
    machines.sort_by_key(|machine| !machine.leads());
    machines.pop().expect("there are five").kill(NEVER);
    let (leader, follower) = (machines.remove(0).host.number, machines[0].host.number);
    network::disturb(Effect::Hold, NEVER, move |route| {
        route.touches(leader) && !route.touches(follower) && !route.touches(CLIENTS)
    });
    elect(&machines, 10 * SECOND).await;
    progress.demand(&machines).await
}

pub(super) async fn leader_that_only_sends_is_replaced(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 0).await;
    let [leader, followers @ ..] = members(cluster);
    let host = leader.host.number;
    network::disturb(Effect::Hold, NEVER, move |route| route.to == host);
    elect(&followers, 5 * SECOND).await;
    progress.demand(&followers).await
}

/// Each transfer helps, so the leader must not become more tolerant of its disk.
pub(super) async fn slow_disk_is_left_as_fast_each_time(cluster: &'static Cluster) -> Result<(), String> {
    Progress::start(cluster, 0).await;
    let [leader, followers @ ..] = members(cluster);
    let mut times = Vec::new();
    for _ in 0..3 {
        slow_down(std::slice::from_ref(&leader), |delays| Delays { sync: SECOND * 21 / 10, ..delays });
        times.push(elect(&followers, 20 * SECOND).await);
        slow_down(std::slice::from_ref(&leader), |_| Delays::default());
        wait::pass(10 * SECOND).await;
        cluster.client().transfer_leadership().to(NodeId(leader.id)).await.map_err(|error| error.to_string())?;
        wait::pass(45 * SECOND).await;
        assert!(leader.leads(), "a healthy leader was replaced");
    }
    // An entry may or may not have missed an fsync.
    if times.iter().all(|time| *time < times[0] + 3 * SECOND) { Ok(()) } else { Err(format!("it stayed {times:?}")) }
}

/// Lets several leaders fail, each after its links have slowed down to `round_trip`. Takes the median of the times until
/// another leader serves, because a split vote can delay any one failover.
async fn time_failovers(
    cluster: &Cluster,
    round_trip: Duration,
    fail: fn(&Machine, Duration),
    time_max: Duration,
) -> Result<(), String> {
    network::speed_up(NEVER);
    let mut times = Vec::new();
    for _ in 0..5 {
        let [leader, followers @ ..] = members(cluster);
        if !round_trip.is_zero() {
            slow_down_links(&leader, round_trip).await;
        }
        let start = clock::elapsed();
        fail(&leader, start + FAULT_TIME);
        let serves = |it: &&Rc<Machine>| it.node().is_some_and(|node| it.host.enter(|| node.is_leader()));
        wait::until("a leader that serves", FAULT_TIME, || ready(followers.iter().find(serves))).await;
        times.push(clock::elapsed().saturating_sub(start));
        wait::pass(2 * FAULT_TIME).await;
    }
    trace::say(&format!("the failovers took {times:?}"));
    times.sort();
    if times[times.len() / 2] > time_max { Err(format!("the failovers took {times:?}")) } else { Ok(()) }
}

/// Returns after about one slow round trip, because the leader would soon transfer leadership by itself.
async fn slow_down_links(leader: &Machine, round_trip: Duration) {
    let host = leader.host.number;
    network::disturb(Effect::Lag(round_trip / 2), clock::elapsed() + FAULT_TIME, move |route| route.touches(host));
    wait::pass(round_trip.mul_f64(0.9 + fastrand::f64() / 4.0)).await;
}

/// Writes at one machine after the other, and returns the longest time in which no write has succeeded.
async fn longest_gap(machines: &[Rc<Machine>], duration: Duration) -> Duration {
    let (mut last, mut gap) = (clock::elapsed(), Duration::ZERO);
    let turns = stream::iter(machines.iter().cycle()).then(async |machine| {
        wait::pass(WRITE_INTERVAL).await;
        machine
    });
    let writes = turns.map(|machine| machine.direct.put("key", "")).buffer_unordered(usize::MAX);
    let mut writes = std::pin::pin!(writes.take_until(wait::pass(duration)));
    while let Some(result) = writes.next().await {
        if result.is_ok() {
            gap = gap.max(clock::elapsed().saturating_sub(std::mem::replace(&mut last, clock::elapsed())));
        }
    }
    gap.max(clock::elapsed().saturating_sub(last))
}
