//! A round in which members only pause briefly. With the default timings, that must cause no election.

use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_tests::wait;
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::machine::{Machine, RECONNECT_TIME};
use crate::progress::Progress;
use crate::settings::{one_in, time_between};
use crate::{clock, recovery, trace};

const PAUSE_MAX_MS: u64 = 800;
/// Between two pauses, a member runs for at least a few round trips.
const RUN_MIN_MS: u64 = 150;
const ROUND: Duration = Duration::from_secs(15);

/// Needs a complete cluster, and must be the last round of its run.
pub(crate) async fn round(cluster: &'static Cluster) -> Result<(), String> {
    trace::count("stability round");
    let priority = |id: u32| cluster.settings.priorities[id as usize - 1];
    if cluster.ids().all(|id| priority(id) == priority(1)) {
        // The members keep whatever these transfers and the earlier rounds have left in their memory.
        for _ in 0..fastrand::u8(..4) {
            let _ = cluster.client().transfer_leadership().to(NodeId(cluster.any().id)).await;
        }
    } else {
        // A transfer by priority would change the term, and earlier transfers can put it off for ten minutes.
        cluster.machines().iter().for_each(|machine| machine.kill(clock::elapsed()));
    }
    if !recovery::recover(cluster).await? {
        return Ok(());
    }
    let highest = cluster.ids().map(priority).max();
    let preferred = || ready(cluster.leader().filter(|leader| Some(priority(leader.id)) == highest));
    wait::until("a leader of the highest priority", 2 * wait::TIMEOUT, preferred).await;
    wait::pass(RECONNECT_TIME).await;
    if fastrand::bool() {
        Progress::start(cluster, 0).await;
    }
    let mut victims = cluster.machines();
    victims.retain(|_| !one_in(4));
    keep_term(cluster, &victims, ROUND).await
}

/// Pauses each of these machines again and again, independently of the others. No node's term may change.
pub(crate) async fn keep_term(cluster: &Cluster, victims: &[Rc<Machine>], duration: Duration) -> Result<(), String> {
    let terms = || cluster.machines().iter().map(|it| Some(it.node()?.progress().term.get())).collect::<Vec<_>>();
    let (before, end) = (terms(), clock::elapsed() + duration);
    let keep_pausing = async |machine: &Rc<Machine>| {
        while clock::elapsed() < end && terms() == before {
            wait::pass(time_between(RUN_MIN_MS, 16 * RUN_MIN_MS)).await;
            let pause = Duration::from_millis(if one_in(3) { PAUSE_MAX_MS } else { fastrand::u64(50..PAUSE_MAX_MS) });
            trace::say(&format!("{machine} pauses for {pause:?}"));
            machine.pause(clock::elapsed() + pause);
            wait::pass(pause).await;
        }
    };
    join_all(victims.iter().map(keep_pausing)).await;
    wait::pass(RECONNECT_TIME).await;
    let after = terms();
    if after == before { Ok(()) } else { Err(format!("short pauses have changed the terms {before:?} to {after:?}")) }
}
