//! The ways in which an operator makes a new cluster of old data.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{Consistency, NodeId};
use d_engine_proto::{Epoch, Revision};
use d_engine_server::backup::{self, Archive, BackupError, NewNode};
use d_engine_server::config::LogEngine;
use d_engine_server::migration::{EtcdData, RestoreOptions, convert_to_etcd};
use d_engine_server::state_machine::kv::revision_at;
use d_engine_tests::wait;

use crate::clock::{self, ClockError};
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::settings::{Joining, LEASE_MAX, client_address, one_in, peer_address, time_between};
use crate::{network, trace};

/// The state that a new cluster begins with.
pub(super) struct Restored {
    pub(super) epoch: Epoch,
    pub(super) revision: Revision,
    /// The last revision of the old data.
    pub(super) revision_before: Revision,
    /// Whether it has exactly what a backup had, with its history.
    pub(super) is_of_backup: bool,
}

type Outcome = Result<Restored, Box<dyn Error>>;

/// Replaces all machines, by a random procedure and with any of the backups.
pub(super) async fn follow_any(cluster: &Cluster) -> Result<Restored, String> {
    let backup = fastrand::choice(&cluster.ledger.borrow().backups).cloned().expect("each round has a backup");
    let survivor = cluster.any();
    let is_intact = cluster.model.borrow().promises_safety() && survivor.node().is_some();
    let restored = match fastrand::u8(..4) {
        0 => as_with_etcd(cluster, &backup).await,
        1 if is_intact && survivor.is_in(&survivor.configuration().members) => {
            trace::count("restore of a survivor");
            let image = survivor.take_image().expect("it has started");
            on_one_machine(cluster, |node| backup::force_recover(image.write_log(), node))
        }
        _ => on_one_machine(cluster, |node| backup::restore(&backup, node))
            .map(|it| Restored { is_of_backup: true, ..it }),
    };
    restored.map_err(|error| format!("the restore failed: {error}"))
}

/// Restores one member. The others start empty, and join it.
fn on_one_machine(
    cluster: &Cluster,
    restore: impl FnOnce(&NewNode) -> Result<backup::Restored, BackupError>,
) -> Outcome {
    // The operator may overlook a member that is paused, but not one that is a quorum by itself.
    let leftover = cluster.leader().filter(|leader| leader.configuration().voters() > 1 && fastrand::bool());
    if let Some(leftover) = &leftover {
        leftover.pause(clock::elapsed() + time_between(1000, 16_000));
    }
    replace_machines(cluster, leftover.as_ref());
    let first = cluster.any();
    for machine in cluster.machines().iter().filter(|machine| **machine != first) {
        machine.placement.borrow_mut().joining = Joining::Itself;
    }
    // Only the first restore tolerates a wrong clock, and tokens that expire do not.
    let is_unset = cluster.ledger.borrow().epoch == 0 && cluster.settings.token_ttl.is_zero() && one_in(4);
    first.host.clock.set(if is_unset { ClockError::UNSET } else { ClockError::default() });
    let node = new_node(first.id, first.directory.clone());
    let backup::Restored { epoch, revision, revision_before, .. } = first.host.enter(|| restore(&node))?;
    first.move_log_to_disk();
    trace::say(&format!("revision {revision_before} is restored on {first}"));
    Ok(Restored { epoch, revision, revision_before, is_of_backup: false })
}

pub(crate) fn new_node(id: u32, data_directory: PathBuf) -> NewNode {
    let (peer_address, client_address) = (peer_address(id), client_address(id));
    NewNode {
        data_directory,
        node_id: NodeId(id),
        peer_address,
        client_address,
        log_engine: LogEngine::Segments,
        revision_jump: backup::RevisionJump::AtLeast(0),
    }
}

/// Restores a snapshot in etcd's format on every member. The operator may start over, and get to one member late.
async fn as_with_etcd(cluster: &Cluster, backup: &Path) -> Outcome {
    const DISCARDED: &str = "between two restores";
    trace::count("restore as with etcd");
    let (snapshot, scratch) = (backup.with_extension("db"), backup.with_extension("scratch"));
    fs::create_dir(&scratch)?;
    convert_to_etcd(Archive::open(backup)?, &scratch, File::create(&snapshot)?)?;
    fs::remove_dir_all(scratch)?;
    let data = EtcdData::open(File::open(&snapshot)?, &snapshot, true, &mut |_, _, _| {})?;
    let bump = revision_at(UNIX_EPOCH.elapsed()?).get() - data.summary().revision.get();
    replace_machines(cluster, None);
    let restored = on_all_machines(cluster, &data, bump)?;
    if one_in(3) {
        return Ok(restored);
    }

    let client = cluster.client();
    wait::until("a write", wait::TIMEOUT, || async { client.put(DISCARDED, "").await.ok() }).await;
    wait::pass(Duration::from_secs(3)).await;
    let (late, delay) = (cluster.any(), time_between(1000, 5000));
    replace_machines(cluster, Some(&late));
    on_all_machines(cluster, &data, bump)?;
    network::assign(&late.peer_address(), late.host.number);
    cluster.machine(late.id).downtime.extend(clock::elapsed() + delay);
    let (client, old_term) = (cluster.client(), late.stored().vote.map(|vote| vote.term));
    let writes = async {
        loop {
            // It takes a log entry, and leaves the keys as they were restored.
            let _ = client.delete("missing").await;
            wait::pass(time_between(50, 400)).await;
        }
    };
    let _ = tokio::time::timeout(delay, writes).await;
    if late.last_entry().map(|entry| entry.term) > old_term {
        return Err(format!("{late} continues the log from before the restore").into());
    }
    cluster.destroy(&late);
    cluster.assign_addresses(&cluster.machine(late.id));

    let client = cluster.client();
    let read = || async { client.get(DISCARDED).consistency(Consistency::Linearizable).await.ok() };
    match wait::until("a read", wait::TIMEOUT, read).await.kv {
        Some(_) => Err(format!("{late} has brought back a write from before the restore").into()),
        None => Ok(restored),
    }
}

fn on_all_machines(cluster: &Cluster, data: &EtcdData, bump: u64) -> Outcome {
    let mut last = None;
    for machine in cluster.machines() {
        let members = cluster.ids().map(|id| (NodeId(id), peer_address(id))).collect();
        let mut options = RestoreOptions::new(machine.directory.clone(), NodeId(machine.id), members);
        options.revision_bump = bump;
        last = Some(data.restore(&options, &mut |_, _, _| {})?);
        machine.move_log_to_disk();
    }
    let (migrated, revision_before) = (last.expect("there are machines"), data.summary().revision);
    trace::say(&format!("revision {revision_before} is restored on all members"));
    Ok(Restored { epoch: migrated.epoch, revision: migrated.revision, revision_before, is_of_backup: false })
}

/// The new machines are empty, and start once the lease of the `leftover` has expired.
fn replace_machines(cluster: &Cluster, leftover: Option<&Rc<Machine>>) {
    cluster.abandon(leftover);
    for id in cluster.ids() {
        cluster.add_successor(id).downtime.extend(clock::elapsed() + LEASE_MAX);
    }
}
