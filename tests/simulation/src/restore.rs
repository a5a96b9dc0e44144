//! Disaster recovery: a new cluster is made of the last backup, as the documentation says.

use std::path::Path;

use d_engine_client::{Client, ErrorKind, KeyRange, NodeId};
use d_engine_server::backup::{self, NewNode, Restored};
use d_engine_server::config::LogEngine;
use d_engine_tests::judge::truth::{Truth, state};
use d_engine_tests::wait;

use crate::cluster::Cluster;
use crate::settings::{LEASE_MAX, client_address, peer_address, time_between};
use crate::{clock, trace};

/// Restores the backup on one machine, and starts empty ones for the other members. The store must have the keys that
/// one of the `histories` had at the backup's revision, and a client of the old cluster must notice the restore.
pub(crate) async fn restore(
    cluster: &Cluster,
    backup: &Path,
    histories: &[&Truth],
    old: &Client,
) -> Result<(), String> {
    trace::count("restore");
    // The operator may overlook a member that is paused, but not one that is a quorum by itself.
    let leftover = cluster.leader().filter(|leader| leader.configuration().voters() > 1 && fastrand::bool());
    if let Some(leftover) = &leftover {
        leftover.pause(clock::elapsed() + time_between(1000, 16_000));
    }
    cluster.abandon(leftover.as_ref());

    let machines: Vec<_> = cluster.ids().map(|id| cluster.add_successor(id)).collect();
    let first = cluster.any();
    for machine in machines {
        machine.placement.borrow_mut().joins = machine != first;
        machine.downtime.extend(clock::elapsed() + LEASE_MAX);
    }
    let node = NewNode {
        data_directory: first.directory.clone(),
        node_id: NodeId(first.id),
        peer_address: peer_address(first.id),
        client_address: client_address(first.id),
        log_engine: LogEngine::Segments,
    };
    let restored = backup::restore(backup, &node).map_err(|error| error.to_string())?;
    first.move_log_to_disk();
    trace::say(&format!("the backup is restored on {first}"));
    advance_ledger(cluster, &restored)?;

    let client = cluster.client();
    let read = || async { client.range(KeyRange::all()).revision(restored.revision).all().await.ok() };
    let found = state(wait::until("the restored keys", wait::PATIENCE, read).await);
    // The backup may be of a time at which no client watched.
    let revision = restored.revision_before.get();
    for truth in histories.iter().filter(|truth| (truth.first()..=truth.last()).contains(&revision)) {
        truth
            .check_state(revision, &KeyRange::all(), &found)
            .map_err(|wrong| format!("the restored store: {wrong}"))?;
    }
    if revision > 0 && client.range(KeyRange::all()).revision(restored.revision_before).await.is_ok() {
        return Err(format!("the restored cluster serves revision {revision} of the old one"));
    }
    match old.put("by a client of the old cluster", "").await {
        Err(error) if error.kind() == ErrorKind::WrongCluster || leftover.is_some() => Ok(()),
        response => Err(format!("a client of the old cluster was told: {response:?}")),
    }
}

/// Writes since the backup are lost, but revisions and epochs, of which fencing tokens consist, must grow.
fn advance_ledger(cluster: &Cluster, restored: &Restored) -> Result<(), String> {
    let mut ledger = cluster.ledger.borrow_mut();
    let (epoch, revision) = (restored.epoch.get(), restored.revision.get());
    if epoch <= ledger.epoch || revision <= ledger.revision {
        let (old_epoch, old_revision) = (ledger.epoch, ledger.revision);
        return Err(format!(
            "a restore went from epoch {old_epoch} to {epoch}, and revision {old_revision} to {revision}"
        ));
    }
    (ledger.epoch, ledger.revision, ledger.format) = (epoch, revision, 0);
    ledger.roles.clear();
    Ok(())
}
