//! What scenarios share. A panic fails a scenario, as it fails any test.

use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use d_engine_common::simulation;
use d_engine_tests::wait;

use crate::actions::lasting::slow_down;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::host::{CLIENTS, Delays};
use crate::machine::Machine;
use crate::network::{self, Effect};
use crate::progress::Progress;
use crate::trace;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The three machines, the leader first.
pub(super) fn members(cluster: &Cluster) -> [Rc<Machine>; 3] {
    let leader = cluster.leader().expect("a leader was elected").id;
    [0, 1, 2].map(|offset| cluster.machine((leader - 1 + offset) % 3 + 1))
}

/// Waits until one of these machines leads, and returns how long that took.
pub(super) async fn elect(candidates: &[Rc<Machine>], timeout: Duration) -> Duration {
    let start = clock::elapsed();
    wait::until("the next leader", timeout, || ready(candidates.iter().find(|machine| machine.leads()))).await;
    let time = clock::elapsed().saturating_sub(start);
    trace::say(&format!("the next leader was elected after {time:?}"));
    time
}

/// Partitions a machine from the other members until `end`. Clients still reach it.
pub(super) fn isolate(machine: &Machine, end: Duration) {
    let host = machine.host.number;
    network::disturb(Effect::Hold, end, move |route| route.touches(host) && !route.touches(CLIENTS));
}

/// All members get slow, and then the leader crashes for good.
pub(super) async fn fail_over(cluster: &'static Cluster, delays: Delays) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 1).await;
    slow_down(&cluster.machines(), |_| delays);
    wait::pass(5 * SECOND).await;
    let [leader, followers @ ..] = members(cluster);
    leader.kill(NEVER);
    elect(&followers, 60 * SECOND).await;
    progress.demand(&followers).await
}

/// How often any node or client has reached a mark.
pub(super) fn times_reached(mark: &str) -> u64 {
    let found = simulation::marks().into_iter().find(|(name, _)| *name == mark);
    found.ok_or(mark).expect("the code has this mark").1
}

/// Shows that a scenario has passed because of the branch that it is meant to test.
#[track_caller]
pub(super) fn assert_reached(mark: &str) {
    assert!(times_reached(mark) > 0, "the mark {mark} was not reached");
}
