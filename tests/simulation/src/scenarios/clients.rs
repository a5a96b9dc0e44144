//! Clients of a slow cluster.

use d_engine_client::Client;
use d_engine_tests::wait;

use super::steps::{SECOND, members, times_reached};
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
    let mut progress = Progress::start(cluster, 4).await;
    let mut core = cluster.machines();
    slow_down(&core, |delays| Delays { sync: SECOND / 3, round_trip: SECOND, ..delays });
    core.sort_by_key(|machine| !machine.leads());
    core.drain(3..).for_each(|machine| machine.host.hung_disk.extend(clock::NEVER));
    progress.demand(&core).await?;
    // The other clients may all have ended up at the leader.
    let follower = core.iter().find(|machine| !machine.leads()).expect("a quorum has followers");
    let client = Client::builder().endpoints([follower.own_address()]).only_endpoints(true).call_timeout(30 * SECOND);
    let keeper =
        client.build().expect("valid options").keep_lease(10 * SECOND).await.map_err(|error| error.to_string())?;
    wait::pass(20 * SECOND).await;
    let departures = times_reached("client/member-left");
    wait::pass(20 * SECOND).await;
    assert_eq!(times_reached("client/member-left"), departures, "clients keep leaving members that work");
    keeper.check().map_err(|error| error.to_string())
}

pub(super) async fn status_waits_for_a_slow_handshake(cluster: &'static Cluster) -> Result<(), String> {
    slow_down(&cluster.machines(), |delays| Delays { connect: 2 * SECOND, ..delays });
    let client = cluster.client_with_timeout(5 * SECOND);
    client.status(&cluster.machine(1).own_address()).await.map(drop).map_err(|error| error.to_string())
}

/// A put takes two round trips, which is more than half of its timeout.
pub(super) async fn short_timeout_is_enough_for_one_response(cluster: &'static Cluster) -> Result<(), String> {
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND * 7 / 100, ..delays });
    let client = cluster.client();
    for timeout in [5 * SECOND; 3].into_iter().chain([SECOND / 4; 20]) {
        client.put("key", "").timeout(timeout).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The lock stays until the work has ended. Its release then arrives although the leader has just exited.
pub(super) async fn work_outlives_its_client(cluster: &'static Cluster) -> Result<(), String> {
    let (client, rival) = (cluster.client(), cluster.client());
    let guard = client.lock("lock").ttl(60 * SECOND).acquire().await.map_err(|error| error.to_string())?;
    let _work = guard.begin_work().map_err(|error| error.to_string())?;
    assert!(!client.close_within(SECOND).await && !guard.is_held());
    if rival.lock("lock").acquire_now().await.is_ok() {
        return Err("closing has released a lock under running work".to_owned());
    }
    members(cluster)[0].kill(clock::NEVER);
    guard.release().await.map_err(|error| error.to_string())?;
    rival.lock("lock").acquire_now().await.map(drop).map_err(|error| error.to_string())
}
