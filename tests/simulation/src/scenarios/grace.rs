//! The grace period that a new leader gives to leases: long enough for every live holder, and no longer.

use std::time::Duration;

use d_engine_client::{Client, LeaseId, LeaseKeeper};
use d_engine_tests::wait;

use super::steps::{SECOND, elect, isolate, members};
use crate::clock;
use crate::cluster::Cluster;
use crate::machine::Machine;

const TTL: Duration = Duration::from_secs(10);
const HEALTHY: &str = "a healthy cluster serves";

pub(super) async fn kept_leases_outlast_leader_changes(cluster: &'static Cluster) -> Result<(), String> {
    let keepers = start_holders(cluster).await;
    for fail in [Machine::kill, Machine::pause, isolate] {
        // By then, the deadlines in the log are far behind those in the leader's memory.
        wait::pass(TTL * 12 / 10).await;
        // The next leader continues from the store time of the last entry.
        cluster.client().put("key", "").await.expect(HEALTHY);
        let [leader, followers @ ..] = members(cluster);
        fail(&leader, clock::elapsed() + TTL / 2);
        elect(&followers, TTL / 2).await;
    }
    wait::pass(2 * TTL).await;
    check(&keepers)
}

/// As in a fleet that reconnects slowly, each holder returns less than a TTL after the previous one.
pub(super) async fn late_holders_extend_the_grace_period(cluster: &'static Cluster) -> Result<(), String> {
    let client = cluster.client();
    let leases = [renew_once(&client).await, renew_once(&client).await, renew_once(&client).await];
    transfer(&client).await?;
    for lease in leases {
        wait::pass(TTL * 8 / 10).await;
        client.renew_lease(lease).await.map_err(|error| format!("a late holder has lost its lease: {error}"))?;
    }
    Ok(())
}

/// The leader changes every 1.2 TTLs. The holders that renew on time must not keep the dead one's lease alive.
pub(super) async fn dead_holder_expires_between_leaders(cluster: &'static Cluster) -> Result<(), String> {
    let (keepers, client) = (start_holders(cluster).await, cluster.client());
    for _ in 0..3 {
        let dead = renew_once(&client).await;
        wait::pass(TTL / 20).await;
        transfer(&client).await?;
        wait::pass(TTL * 23 / 20).await;
        cluster.oracle.borrow().leases.check_gone(dead.get()).map_err(|_| "a dead holder has outlasted a term")?;
    }
    check(&keepers)
}

/// Their renewals and their deadlines in the log are spread evenly.
async fn start_holders(cluster: &Cluster) -> Vec<LeaseKeeper> {
    let mut keepers = Vec::new();
    for _ in 0..10 {
        keepers.push(cluster.client().keep_lease(TTL).await.expect(HEALTHY));
        wait::pass(SECOND).await;
    }
    keepers
}

/// Only a lease that has been renewed gets a grace period.
async fn renew_once(client: &Client) -> LeaseId {
    let lease = client.grant_lease(TTL).await.expect(HEALTHY).lease;
    client.renew_lease(lease).await.expect(HEALTHY);
    lease
}

async fn transfer(client: &Client) -> Result<(), String> {
    client.transfer_leadership().await.map(drop).map_err(|error| error.to_string())
}

fn check(keepers: &[LeaseKeeper]) -> Result<(), String> {
    keepers.iter().try_for_each(|keeper| keeper.check().map_err(|error| format!("a kept lease was lost: {error}")))
}
