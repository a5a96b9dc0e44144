//! Faults of the network.

use std::rc::Rc;
use std::time::Duration;

use d_engine_tests::wait;
use fastrand::Rng;
use tokio::time::timeout;

use super::{Turn, read_index};
use crate::host::CLIENTS;
use crate::machine::Machine;
use crate::network::{self, Effect, Route};
use crate::settings::{one_in, time_between};
use crate::trace;

/// What a partition holds back, as seen from the victim's side.
#[derive(Clone, Copy, Debug)]
enum Cut {
    Everything,
    SentPackets,
    ReceivedPackets,
    /// As a firewall does: connections that the other side opens still work.
    OutgoingConnections,
    IncomingConnections,
    /// Everything but the connections that this host opens.
    AllButCallsOf(u16),
}

pub(super) async fn isolate(turn: Turn) {
    let with_clients = one_in(4);
    cut(&turn, &turn.group(1), move |host| host != CLIENTS || with_clients);
}

/// Two machines are separated from the others. Clients reach both sides.
pub(super) async fn partition(turn: Turn) {
    cut(&turn, &turn.group(2), |host| host != CLIENTS);
}

pub(super) async fn cut_link(turn: Turn) {
    let pair = turn.group(2);
    let other = pair[1].host.number;
    trace::say(&format!("the link leads to {}", pair[1]));
    cut(&turn, &pair[..1], move |host| host == other);
}

/// Half of the victim's connections hang, so heartbeats may arrive while entries do not.
pub(super) async fn stall_connections(turn: Turn) {
    let (host, seed) = (turn.disturbed_victim().host.number, fastrand::u64(..));
    let is_stalled = move |route: Route| route.touches(host) && Rng::with_seed(seed ^ route.connection).bool();
    network::disturb(Effect::Hold, turn.end, is_stalled);
}

pub(super) async fn reset_connections(turn: Turn) {
    let host = turn.disturbed_victim().host.number;
    network::reset(|route| route.touches(host) && !one_in(4));
}

pub(super) async fn slow_links(turn: Turn) {
    let host = turn.disturbed_victim().host.number;
    network::disturb(Effect::Delay(time_between(50, 1000)), turn.end, move |route| route.touches(host));
}

/// All links between members are steadily slow, so the leader needs an extended lease.
pub(super) async fn slow_network(turn: Turn) {
    turn.cluster.machines().iter().for_each(|machine| machine.disturbance.extend(turn.end));
    network::disturb(Effect::Lag(time_between(50, 400)), turn.end, |route| !route.touches(CLIENTS));
}

/// No fault: a leader asks only its quickest quorum to confirm reads if that responds within a millisecond.
pub(super) async fn fast_network(turn: Turn) {
    network::speed_up(turn.end);
    while !turn.remaining().is_zero() {
        let leader = turn.cluster.leader().unwrap_or_else(|| Rc::clone(&turn.victim));
        let _ = timeout(turn.remaining(), read_index::ask(turn.cluster, &leader)).await;
        wait::pass(time_between(10, 160)).await;
    }
}

fn cut(turn: &Turn, side: &[Rc<Machine>], is_beyond: impl Fn(u16) -> bool + Send + 'static) {
    for machine in side {
        trace::say(&format!("{machine} is partitioned"));
        machine.disturbance.extend(turn.end);
    }
    let side = side.iter().map(|machine| machine.host.number).collect();
    cut_hosts(side, turn.group(2)[1].host.number, turn.end, is_beyond);
}

/// Separates one `side` from the hosts beyond it until `end`: fully, in one direction, or except for the connections that
/// the host `spared` opens.
pub(crate) fn cut_hosts(side: Vec<u16>, spared: u16, end: Duration, is_beyond: impl Fn(u16) -> bool + Send + 'static) {
    let cut = match fastrand::u8(..10) {
        0 => Cut::SentPackets,
        1 => Cut::ReceivedPackets,
        2 => Cut::OutgoingConnections,
        3 => Cut::IncomingConnections,
        4 | 5 => Cut::AllButCallsOf(spared),
        _ => Cut::Everything,
    };
    trace::say(&format!("the partition holds back {cut:?}"));
    let leaves = move |route: Route| side.contains(&route.from) && !side.contains(&route.to) && is_beyond(route.to);
    network::disturb(Effect::Hold, end, move |route| {
        let from_caller = if route.is_from_caller { route } else { route.reversed() };
        match cut {
            Cut::AllButCallsOf(host) if from_caller.from == host => false,
            Cut::Everything | Cut::AllButCallsOf(_) => leaves(route) || leaves(route.reversed()),
            Cut::SentPackets => leaves(route),
            Cut::ReceivedPackets => leaves(route.reversed()),
            Cut::OutgoingConnections => leaves(from_caller),
            Cut::IncomingConnections => leaves(from_caller.reversed()),
        }
    });
}
