//! Faults that delay some tasks of a node while the others run, as on a machine whose threads compete for its cores.

use super::Turn;
use crate::host::{STATE_MACHINE, Slowdown, Tasks};
use crate::settings::{one_in, time_between};
use crate::trace;

pub(super) async fn slow_tasks(turn: Turn) {
    slow_down(&turn, Tasks::Random { seed: fastrand::u64(..) });
}

pub(super) async fn slow_proposer(turn: Turn) {
    slow_down(&turn, Tasks::Named("the proposer"));
}

/// The node's lease and store clock lag behind Raft.
pub(super) async fn slow_monitor(turn: Turn) {
    slow_down(&turn, Tasks::Named("leadership monitoring"));
}

pub(super) async fn slow_state_machine(turn: Turn) {
    slow_down(&turn, Tasks::Named(STATE_MACHINE));
}

/// Hits the victim, or all machines.
fn slow_down(turn: &Turn, tasks: Tasks) {
    let slowdown = Slowdown { tasks, one_in: fastrand::u32(1..=3), delay_max: time_between(40, 5120), end: turn.end };
    for machine in turn.group(if one_in(3) { usize::MAX } else { 1 }) {
        trace::say(&format!("{machine} has a {slowdown:?}"));
        machine.disturbance.extend(turn.end);
        machine.host.slow_down(slowdown);
    }
}
