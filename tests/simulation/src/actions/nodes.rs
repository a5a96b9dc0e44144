//! Faults of a process or its machine that leave the synced data intact.

use std::time::Duration;

use d_engine_tests::wait;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::{Turn, links, requests};
use crate::clock::{self, ClockError};
use crate::disk::Condition;
use crate::fault_model::FaultModel;
use crate::network::{self, Effect};
use crate::settings::{LEASE_MAX, one_in, time_between};
use crate::trace;

/// The process is killed, or its machine loses power.
pub(super) async fn crash(Turn { cluster, victim, end }: Turn) {
    victim.kill(end);
    if FaultModel::allows_power_failure(cluster) && fastrand::bool() {
        trace::say(&format!("{victim} loses power, and {} operations", victim.disk.cut_power()));
        // No operating system is left to close its connections.
        let host = victim.host.number;
        network::disturb(Effect::Hold, end, move |route| route.touches(host));
    }
}

/// The node is back so soon that its earlier promises still matter.
pub(super) async fn restart(turn: Turn) {
    crash(Turn { end: clock::elapsed(), ..turn }).await;
}

pub(super) async fn crash_all(turn: Turn) {
    for victim in turn.cluster.machines() {
        crash(Turn { victim, end: turn.end.min(clock::elapsed() + time_between(10, 1000)), ..turn }).await;
    }
}

/// Any node may crash when it truncates or purges its log, which is how it ends the installation of a snapshot.
pub(super) async fn crash_at_cut(turn: Turn) {
    let machines = turn.group(if fastrand::bool() { 1 } else { usize::MAX });
    join_all(machines.into_iter().map(|victim| crash_victim_at_cut(Turn { victim, ..turn }))).await;
}

async fn crash_victim_at_cut(turn: Turn) {
    let disk = &turn.disturbed_victim().disk;
    let mut deaths = disk.deaths();
    disk.turn(Condition::Fatal, turn.end);
    loop {
        let is_last = turn.remaining().is_zero();
        if std::mem::replace(&mut deaths, disk.deaths()) < deaths {
            trace::count("crash at a cut of the log");
            crash(Turn { end: turn.end.min(clock::elapsed() + time_between(10, 1000)), ..turn.clone() }).await;
        }
        if is_last {
            return;
        }
        wait::pass(Duration::from_millis(1)).await;
    }
}

/// The leader is partitioned while every leader gets writes. Its log then conflicts with that of its successor, which may
/// have only a snapshot to replace it with. It often crashes when it catches up.
pub(super) async fn outdate(turn: Turn) {
    let turn = Turn { victim: turn.cluster.leader().unwrap_or(turn.victim), ..turn };
    let partition = Turn { end: turn.end.min(clock::elapsed() + time_between(2000, 4000)), ..turn.clone() };
    links::isolate(partition.clone()).await;
    let moments = stream::repeat(()).then(|()| wait::pass(time_between(15, 60)));
    let writes = moments.for_each_concurrent(None, |()| requests::write(turn.clone()));
    let _ = timeout(partition.remaining(), writes).await;
    if !one_in(4) {
        crash_victim_at_cut(turn).await;
    }
}

/// The node is stopped, and comes back with another lease and snapshot interval.
pub(super) async fn reconfigure(Turn { victim, .. }: Turn) {
    victim.disturbance.extend(clock::elapsed() + LEASE_MAX);
    victim.stop();
}

/// The node comes back with the latest feature level.
pub(super) async fn upgrade(turn: Turn) {
    turn.victim.host.old_level.take();
    restart(turn).await;
}

pub(super) async fn pause(turn: Turn) {
    turn.victim.pause(turn.end);
}

pub(super) async fn hang_state_machine(turn: Turn) {
    turn.disturbed_victim().host.hung_state_machine.extend(turn.end);
}

/// Tokens expire by the wall clock.
pub(super) async fn step_clock(turn: Turn) {
    if !turn.cluster.settings.token_ttl.is_zero() {
        return;
    }
    turn.victim.host.clock.update(|error| ClockError { wall_seconds: fastrand::i64(-86_400..86_400), ..error });
}

pub(super) async fn low_memory(turn: Turn) {
    turn.victim.host.low_memory.extend(turn.end);
}

pub(super) async fn low_disk(turn: Turn) {
    turn.victim.host.low_disk.extend(turn.end);
}

pub(super) async fn slow_disk(turn: Turn) {
    let host = &turn.disturbed_victim().host;
    host.slow_disk_time.set(time_between(20, 1000));
    host.slow_disk.extend(turn.end);
}

pub(super) async fn hang_disk(turn: Turn) {
    turn.disturbed_victim().host.hung_disk.extend(turn.end);
}

pub(super) async fn fail_disk(turn: Turn) {
    let condition = if fastrand::bool() { Condition::Full } else { Condition::Broken };
    turn.disturbed_victim().disk.turn(condition, turn.end);
}

/// Hits the victim, or all machines: a quorum of sound disks would hide that the victim acknowledges a failed fsync.
pub(super) async fn fail_sync(turn: Turn) {
    for machine in turn.group(if one_in(3) { usize::MAX } else { 1 }) {
        machine.disturbance.extend(turn.end);
        machine.disk.turn(Condition::FailingSync, turn.end);
    }
}
