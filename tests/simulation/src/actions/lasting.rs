//! The faults of a liveness round that no other round has. Unlike other delays, these apply to every attempt, so a retry
//! with the same timeout never succeeds by luck.

use std::rc::Rc;

use super::Turn;
use crate::host::Delays;
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::{network, trace};

pub(super) async fn slow_disks(turn: Turn) {
    let sync = time_between(62, 1000);
    slow_down(&some_or_all(&turn), |delays| Delays { sync, ..delays });
}

pub(super) async fn slow_installs(turn: Turn) {
    let install = time_between(4000, 30_000);
    slow_down(&some_or_all(&turn), |delays| Delays { install, ..delays });
}

pub(super) async fn slow_links(turn: Turn) {
    let round_trip = time_between(62, 1000);
    slow_down(&some_or_all(&turn), |delays| Delays { round_trip, ..delays });
}

pub(super) async fn slow_connects(turn: Turn) {
    let connect = time_between(250, 1000);
    slow_down(&some_or_all(&turn), |delays| Delays { connect, ..delays });
}

/// The disk is far slower than any other, but does not hang.
pub(super) async fn throttle_disk(turn: Turn) {
    let sync = time_between(2000, 8000);
    slow_down(&[turn.victim], |delays| Delays { sync, ..delays });
}

/// The member applies entries more slowly than clients write them.
pub(super) async fn throttle_state_machine(turn: Turn) {
    let apply = time_between(1000, 4000);
    slow_down(&[turn.victim], |delays| Delays { apply, ..delays });
}

fn some_or_all(turn: &Turn) -> Vec<Rc<Machine>> {
    turn.group(if one_in(3) { fastrand::usize(1..turn.cluster.ids().count()) } else { usize::MAX })
}

/// Changes the delays of these machines for the rest of the run.
pub(crate) fn slow_down(machines: &[Rc<Machine>], change: impl Fn(Delays) -> Delays) {
    for machine in machines {
        let delays = change(machine.host.delays.get());
        trace::say(&format!("{machine} has {delays:?}"));
        machine.host.delays.set(delays);
        network::set_delays(machine.host.number, delays);
    }
}
