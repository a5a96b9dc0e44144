//! A round whose faults never end, as in TigerBeetle's liveness mode.
//!
//! Other rounds demand progress only after their faults. That hides a cluster that is stuck for as long as a disk is slow
//! or a member is down. Here a quorum, the core, is at worst slow, and has to serve whatever the other members do.

use std::rc::Rc;

use crate::actions::{Action, BREAKDOWNS, INTERRUPTIONS, SLOWNESS, Turn};
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::generator::{Generator, Pace};
use crate::machine::Machine;
use crate::progress::Progress;
use crate::settings::{one_in, time_between};
use crate::{focus, trace};

const WATCHERS: usize = 4;

/// Needs a complete cluster, and must be the last round of its run.
pub(crate) async fn round(cluster: &'static Cluster) -> Result<(), String> {
    trace::count("liveness round");
    let mut progress = Progress::start(cluster, WATCHERS).await;
    for action in SLOWNESS.iter().filter(|action| focus::is_drawn(action.name, 2)) {
        begin(cluster, action, cluster.any()).await;
    }
    // These leave elections to hold, connections to open and members to catch up.
    let interruptions = Generator::draw(cluster, INTERRUPTIONS, Pace::of_faults());
    interruptions.run(clock::elapsed() + time_between(2000, 16_000)).await;
    let core = break_minority(cluster).await;
    progress.demand(&core).await
}

/// Returns the other members.
async fn break_minority(cluster: &'static Cluster) -> Vec<Rc<Machine>> {
    let mut core = cluster.machines();
    fastrand::shuffle(&mut core);
    if fastrand::bool() {
        core.sort_by_key(|machine| !machine.leads());
    }
    let enabled: Vec<_> = BREAKDOWNS.iter().filter(|action| focus::is_drawn(action.name, 1)).collect();
    for _ in 0..core.len() / 2 {
        if let Some(action) = fastrand::choice(&enabled).filter(|_| !one_in(4)) {
            begin(cluster, action, core.remove(0)).await;
        }
    }
    core
}

async fn begin(cluster: &'static Cluster, action: &Action, victim: Rc<Machine>) {
    trace::count(action.name);
    trace::say(&format!("{}: {victim}", action.name));
    (action.run)(Turn { cluster, victim, end: NEVER }).await;
}
