//! Faults that delay some tasks of a node while the others run, as on a machine whose threads compete for its cores.

use super::Turn;
use crate::host::{STATE_MACHINE, Slowdown, Tasks};
use crate::settings::{Load, one_in, time_between};
use crate::trace;

const MONITOR: &str = "leadership monitoring";

pub(super) async fn slow_tasks(turn: Turn) {
    slow_down(&turn, Tasks::Random { seed: fastrand::u64(..) });
}

pub(super) async fn slow_proposer(turn: Turn) {
    slow_down(&turn, Tasks::Named("the proposer"));
}

/// The node's lease and store clock lag behind Raft.
pub(super) async fn slow_monitor(turn: Turn) {
    slow_down(&turn, Tasks::Named(MONITOR));
}

pub(super) async fn slow_state_machine(turn: Turn) {
    slow_down(&turn, Tasks::Named(STATE_MACHINE));
}

/// Hits the victim, or all machines.
fn slow_down(turn: &Turn, tasks: Tasks) {
    // This workload demands that leases expire on time while writes succeed.
    let except: &[&str] =
        if matches!(turn.cluster.settings.load, Load::Busy) { &[MONITOR, "lease expiry"] } else { &[] };
    let slowdown =
        Slowdown { tasks, except, one_in: fastrand::u32(1..=3), delay_max: time_between(40, 5120), end: turn.end };
    for machine in turn.group(if one_in(3) { usize::MAX } else { 1 }) {
        trace::say(&format!("{machine} has a {slowdown:?}"));
        machine.disturbance.extend(turn.end);
        machine.host.slow_down(slowdown);
    }
}
