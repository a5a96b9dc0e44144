//! Clients of a slow cluster.

use super::steps::SECOND;
use crate::actions::lasting::slow_down;
use crate::clock;
use crate::cluster::Cluster;
use crate::host::Delays;
use crate::progress::Progress;

/// The outage outlasts the writes' timeout. From then on, the oldest write that waits for the client's session always has
/// less time left than a commit takes.
pub(super) async fn session_is_registered_behind_a_backlog(cluster: &'static Cluster) -> Result<(), String> {
    let machines = cluster.machines();
    for machine in &machines {
        machine.kill(clock::elapsed() + 35 * SECOND);
    }
    slow_down(&machines, |delays| Delays { sync: SECOND / 2, ..delays });
    Progress::start(cluster, 0).await.demand(&machines).await
}

/// A renewal through a follower takes two round trips, which is more than a sixth of the TTL.
pub(super) async fn leases_are_kept_over_slow_links(cluster: &'static Cluster) -> Result<(), String> {
    let mut progress = Progress::start(cluster, 12).await;
    let mut core = cluster.machines();
    slow_down(&core, |delays| Delays { sync: SECOND / 3, round_trip: SECOND, ..delays });
    core.sort_by_key(|machine| !machine.leads());
    core.drain(3..).for_each(|machine| machine.host.hung_disk.extend(clock::NEVER));
    progress.demand(&core).await
}
