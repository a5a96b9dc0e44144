//! Prepares the data directory of a node that runs in place of etcd, so that etcd's recovery procedures keep working.
//!
//! `member` is the subdirectory in which etcd keeps its data. The *marker* is a file that d-engine writes in place of
//! etcd's `member/snap/db`, so that etcd does not start on the directory. etcd's procedures copy, replace or delete
//! only `member`, so the node keeps its own data (log and state) *inside* `member`, in `member/d-engine`, if it can.
//! Otherwise that data is *beside* `member`, directly in `root`, the configured data directory.
//!
//! | found | action |
//! | --- | --- |
//! | `member`, as `etcdutl snapshot restore` has written it | converts it |
//! | the node's data without the marker, or the marker without the data | rejects the start |
//! | the node's data beside `member` | moves it [inside](nesting) |
//! | `--force-new-cluster`, unless the previous start had it too | recovers a cluster of one from the node's data |
//!
//! etcd obeys `--force-new-cluster` at every start. If the flag is left in a systemd unit file, it splits a cluster
//! that has grown since.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use d_engine_common::text;
use d_engine_proto::{NodeId, Term};

use super::{NodeError, check, own_member, recovered, run_blocking};
use crate::backup::{NewNode, RevisionJump, recover, reject_unfinished_restore};
use crate::config::{LogEngine, RaftNodeConfig};
use crate::consensus::{RESTORED_POSITION, StopRecord, restore_term_from_clock};
use crate::migration::{EtcdutlRestore, MigrationError};
use crate::storage::layout::replacement::{self, REPLACED_DATA_DIRECTORY};
use crate::storage::layout::{
    ETCD_MODE_FILE, FORCED_NEW_CLUSTER_FILE, LOG_DIRECTORY, RESTORED_AT_FILE, effective_data_directory, etcd_marker,
    has_node_data, nesting,
};
use crate::storage::log_engine::open_log;
use crate::storage::{
    Durability, StorageEngine, StorageError, StorageOperation, StorageState, Vote, create_dir_durably, durable_file,
    has_log, io_error,
};
use crate::tls::Tls;

/// The *force record*, the file [`FORCED_NEW_CLUSTER_FILE`], says that the previous start had `--force-new-cluster`.
/// It holds this text and then the node's peer address, so that the flag takes effect again on a copy of the data at
/// another address.
const FORCE_RECORD_PREFIX: &str = "--force-new-cluster is ignored for this data at ";

/// Whether [`prepare_data_directory`] would begin or finish a conversion. If so, the etcd data that the directory holds
/// now is no reason to reject the start.
pub(super) fn will_convert_etcd_data(config: &RaftNodeConfig) -> Result<bool, NodeError> {
    let is_unfinished = config.etcd.mode.is_some() && replacement::is_unfinished(&config.cluster.db_root_dir);
    Ok(is_unfinished || find_etcdutl_restore(config)?.is_some())
}

/// The data directory of a node in etcd mode, once it is prepared.
pub(super) struct EtcdDirectory(RaftNodeConfig);

impl EtcdDirectory {
    /// Takes as long as a restore.
    pub(super) async fn prepare(config: &RaftNodeConfig, tls: Option<Arc<Tls>>) -> Result<Self, NodeError> {
        let config = config.clone();
        let prepare = move || prepare_data_directory(&config, tls).map(|()| Self(config));
        run_blocking("preparing the data directory", prepare).await?
    }

    /// Records a start. Call it only once the node holds the lock on its data. Otherwise a second process, started
    /// without `--force-new-cluster`, could delete the force record of the running node.
    pub(super) async fn record_start(self, log: Arc<dyn StorageEngine>) -> Result<(), NodeError> {
        Ok(run_blocking("marking the data directory", move || record_start(&self.0, &*log)).await??)
    }
}

fn prepare_data_directory(config: &RaftNodeConfig, tls: Option<Arc<Tls>>) -> Result<(), NodeError> {
    let root = &config.cluster.db_root_dir;
    let log_engine = config.raft.persistence.engine.unwrap_or(LogEngine::Segments);
    replacement::resume(root)?;
    reject_unfinished_restore(root)?;
    if let Some(restored) = find_etcdutl_restore(config)? {
        convert(root, restored, log_engine)?;
    }
    let is_repeated = has_force_flag(config) && previous_start_was_forced(config);
    if has_force_flag(config) && !is_repeated {
        force_new_cluster(config, log_engine, tls)?;
    }
    // Nothing is moved in a directory on which the node will not start.
    check::data_directory_is_usable(root)?;
    try_move_data_into_member(root)?;
    if is_repeated {
        tracing::warn!(
            "ignoring --force-new-cluster, because the previous start had it too: remove the flag; if the cluster has lost \
             its quorum for good, stop all members, run `rm '{}'` and start this member with the flag again",
            text::path(&effective_data_directory(root).join(FORCED_NEW_CLUSTER_FILE))
        );
    }
    Ok(())
}

/// Whether there is a force record that applies to this node, so that `--force-new-cluster` must not be obeyed again.
fn previous_start_was_forced(config: &RaftNodeConfig) -> bool {
    let root = &config.cluster.db_root_dir;
    let read_record = |directory: &Path| {
        let file = directory.join(FORCED_NEW_CLUSTER_FILE);
        file.exists().then(|| fs::read_to_string(file).unwrap_or_default())
    };
    // A start with the flag writes the same record twice: with the node's data, and in `root`. If the data is beside
    // `member`, these are one file.
    let data_record = read_record(&effective_data_directory(root));
    let root_record = read_record(root);
    // Copying `member` to another data directory leaves the record in `root` behind. So if both records are equal, this
    // is the directory that was forced, even if the node's peer address has changed since.
    let was_forced_in_this_directory = data_record.is_some() && data_record == root_record;
    // A copy of `member` counts as already forced only if it runs at the peer address in its record.
    let was_forced_at_this_address = data_record == Some(force_record(config));
    // A legacy record is only in `root`, with other text and no address. It applies at any address.
    let has_legacy_record = data_record.or(root_record).is_some_and(|record| !record.starts_with(FORCE_RECORD_PREFIX));
    was_forced_in_this_directory || was_forced_at_this_address || has_legacy_record
}

fn force_record(config: &RaftNodeConfig) -> String {
    format!("{FORCE_RECORD_PREFIX}{}\n", own_member(config).map_or("", |own| &own.address))
}

/// Writes the force record if this start has `--force-new-cluster`, and deletes it otherwise. A second record is kept
/// beside `member`, where it is found after a change of the member's address or a downgrade.
fn record_force_flag(config: &RaftNodeConfig, root: &Path) -> Result<(), StorageError> {
    let record = force_record(config);
    for directory in [effective_data_directory(root).as_path(), root] {
        let file = directory.join(FORCED_NEW_CLUSTER_FILE);
        if !has_force_flag(config) {
            if file.exists() {
                fs::remove_file(&file).map_err(|error| io_error("remove", &file, &error))?;
            }
        } else if !fs::read_to_string(&file).is_ok_and(|found| found == record)
            && let Err(error) = write_durably(directory, FORCED_NEW_CLUSTER_FILE, &record)
        {
            // A node must start on a full disk, and the record that `prepare_data_directory` has found or written still
            // counts.
            tracing::warn!(%error, "cannot record --force-new-cluster: remove the flag before the next start");
            break;
        }
    }
    Ok(())
}

/// Moves the node's data into `member`. An I/O error is only logged, because a node must start even on a full disk, or
/// with its log on another disk.
fn try_move_data_into_member(root: &Path) -> Result<(), StorageError> {
    let is_data_beside_member = || effective_data_directory(root) == root;
    match nesting::move_data_into_member_directory(root) {
        Err(error @ StorageError::Io { .. }) if is_data_beside_member() => {
            // The move uses the staging directory of a replacement, so this puts the staged files back into `root`.
            replacement::resume(root)?;
            tracing::warn!(%error, "the node's data stays beside `member`: copy or delete only the whole data directory");
            Ok(())
        }
        result => result,
    }
}

fn record_start(config: &RaftNodeConfig, log: &dyn StorageEngine) -> Result<(), StorageError> {
    let root = &config.cluster.db_root_dir;
    record_force_flag(config, root)?;
    let node_dir = effective_data_directory(root);
    raise_term_at_first_start_after_restore(&node_dir, log)?;
    // The file `ETCD_MODE_FILE` records that d-engine has run here in place of etcd, with its data beside `member`.
    // From then on, a replaced or deleted marker means that the operator wants to replace or delete that data too.
    let is_data_beside_member = node_dir == *root;
    let needs_mode_file =
        is_data_beside_member && etcd_marker::has_intact_marker(root) && !root.join(ETCD_MODE_FILE).exists();
    if needs_mode_file
        && let Err(error) = write_durably(root, ETCD_MODE_FILE, "d-engine has run here in place of etcd.\n")
    {
        tracing::warn!(%error, "a restore that replaces only the directory `member` would be ignored");
    }
    Ok(())
}

/// Acts only at the first start of a member that was restored from a snapshot as one of several.
///
/// A restore sets the member's Raft term to the Unix time in seconds. The member then rejects candidates whose log ends
/// in a term below that restore time, because their entries may be left over from a previous restore.
///
/// The members are restored at different times. So each one saves its restore time in `RESTORED_AT_FILE`, and raises
/// its term to the current time. The new cluster's entries then have terms above every member's restore time, and a
/// member that starts late can still vote for a candidate that has those entries.
fn raise_term_at_first_start_after_restore(node_dir: &Path, log: &dyn StorageEngine) -> Result<(), StorageError> {
    let Some(vote) = restored_member_vote(&log.state()?) else { return Ok(()) };
    let has_saved_restore_time = node_dir.join(RESTORED_AT_FILE).exists();
    if has_saved_restore_time {
        return Ok(());
    }
    write_restore_time(node_dir, vote.term)?;
    let now = restore_term_from_clock();
    // A committed vote names the elected leader of its term. With a raised term, it would name a leader for a term in
    // which no election took place.
    let names_elected_leader = vote.committed;
    if now > vote.term && !names_elected_leader {
        log.write(&[StorageOperation::SaveVote(Vote { term: now, ..vote })], Durability::Fsync)?;
    }
    Ok(())
}

fn has_force_flag(config: &RaftNodeConfig) -> bool {
    config.etcd.mode.as_ref().is_some_and(|mode| mode.force_new_cluster)
}

/// Rejects the start if the marker was deleted but the node's data remains. An operator deletes etcd's files to wipe a
/// member, for example after `--force-new-cluster` on another member. If such members started with their data, they
/// would form the old cluster again. The data is not deleted, because a downgrade deletes etcd's files too.
fn reject_if_partly_deleted(root: &Path) -> Result<(), NodeError> {
    // `ETCD_MODE_FILE` is written only while there is a marker, so it proves that the missing marker once existed.
    let is_partly_deleted =
        has_node_data(root) && etcd_marker::is_database_file_missing(root) && root.join(ETCD_MODE_FILE).exists();
    if !is_partly_deleted {
        return Ok(());
    }
    let problem = "still has the member's data, although member/snap/db was deleted";
    let remedy =
        "to start without that data, move the whole directory aside; to keep it, delete the file ETCD_MODE there";
    Err(NodeError::data_directory(root, problem, remedy))
}

/// Returns the data that `etcdutl snapshot restore` has left in `member`; `None` if there is nothing to convert. Fails
/// if `member` has other etcd data, or the marker and the node's data do not match.
fn find_etcdutl_restore(config: &RaftNodeConfig) -> Result<Option<EtcdutlRestore>, NodeError> {
    let root = &config.cluster.db_root_dir;
    let Some(mode) = &config.etcd.mode else { return Ok(None) };
    // In etcd mode, any intact marker proves that a node has had data here, so missing data counts as lost.
    let marker_implies_data = etcd_marker::has_intact_marker;
    check::reject_lost_or_misplaced_data(root, marker_implies_data)?;
    reject_if_partly_deleted(root)?;
    let Some(member) = etcd_marker::find_etcd_member_directory(root) else { return Ok(None) };
    // The search returns `root` itself if the operator has configured etcd's `member` as the data directory. Only a
    // subdirectory `member` is converted.
    let is_root_itself = member == *root;
    // A corrupt marker looks like etcd's data, but there is nothing to convert.
    if is_root_itself || etcd_marker::is_corrupt(root) {
        return Ok(None);
    }
    // Without `ETCD_MODE_FILE`, the node may have run beside etcd's data and
    // ignored it. The node's data may then be newer than etcd's, and must not be replaced.
    let may_have_newer_data = has_node_data(root) && !root.join(ETCD_MODE_FILE).exists();
    if may_have_newer_data {
        return Ok(None);
    }
    let cause = match EtcdutlRestore::find(&member, mode.wal_directory.as_deref()) {
        Ok(Some(restored)) => return Ok(Some(restored)),
        Ok(None) => "on which etcd has run, so the members' data may differ",
        Err(MigrationError::Backup(error)) => return Err(error.into()),
        Err(_) => "whose WAL is missing, incomplete or corrupt",
    };
    let remedy = "move it aside, and restore one snapshot on every member with `etcdutl snapshot restore` or `d-engine \
                  snapshot restore`";
    Err(NodeError::data_directory(root, format!("is an etcd data directory {cause}"), remedy))
}

/// Replaces the data in `root` with a node's data that is built from etcd's. The replacement survives a crash.
fn convert(root: &Path, restored: EtcdutlRestore, log_engine: LogEngine) -> Result<(), NodeError> {
    tracing::info!("converting the data that etcdutl has restored");
    let had_node_data = has_node_data(&effective_data_directory(root));
    let replaced = root.join(REPLACED_DATA_DIRECTORY);
    let migrated = replacement::replace_data(root, |staging| {
        let restored_at = restored.restored_at;
        let migrated = restored.convert(staging, log_engine)?;
        write_restore_time(staging, restored_at)?;
        Ok::<_, MigrationError>(migrated)
    });
    let migrated = migrated.map_err(|error| match error {
        MigrationError::Backup(error) => error.into(),
        error => {
            let remedy = "the directory is unchanged, and `d-engine snapshot restore` has further options";
            NodeError::data_directory(root, format!("cannot be converted: {error}"), remedy)
        }
    })?;
    for warning in &migrated.warnings {
        tracing::warn!("{warning}");
    }
    let (cluster, revision) = (format!("{:016x}", migrated.cluster_id), migrated.revision.get());
    tracing::info!(cluster, revision, "converted the data that etcdutl has restored");
    if had_node_data {
        tracing::warn!(
            "the node's previous data is in {}: delete it when you no longer need it",
            text::path(&replaced)
        );
        return Ok(());
    }
    // The replaced directory holds only a copy of the operator's snapshot, so it is deleted.
    Ok(replacement::remove_directory_if_exists(&replaced)?)
}

/// Replaces the node's data with that of a new single-member cluster, recovered from its state and its whole log.
///
/// Fails, with the data unchanged, if both hold: the old cluster still has a quorum without this node, and it lists a
/// member at this node's peer address. The old members stop permanently once they find the new cluster at that address,
/// but they may notice late, and until then would acknowledge writes that the new cluster lacks.
fn force_new_cluster(config: &RaftNodeConfig, log_engine: LogEngine, tls: Option<Arc<Tls>>) -> Result<(), NodeError> {
    let root = &config.cluster.db_root_dir;
    let write_record = |directory: &Path| write_durably(directory, FORCED_NEW_CLUSTER_FILE, &force_record(config));
    // Data that a consistency check found to differ from the other members' must not become a cluster.
    StopRecord::check_not_diverged(root)?;
    let (Some(node_id), Some(own)) = (id_if_member(root)?, own_member(config)) else {
        tracing::warn!(
            "ignoring --force-new-cluster, because this member is new or was just restored alone: remove the flag"
        );
        return Ok(write_record(&effective_data_directory(root))?);
    };
    let restored = replacement::replace_data(root, |staging| {
        // The peer address is a placeholder for the client address, which the node reports when it starts.
        let (peer_address, client_address) = (own.address.clone(), own.address.clone());
        // etcd has no flag with which the operator could overrule a clock that is behind.
        let revision_jump = RevisionJump::AtLeast(0);
        let data_directory = staging.to_owned();
        let node = NewNode { data_directory, node_id, peer_address, client_address, log_engine, revision_jump };
        let restored = recover(root, &node)?;
        let quorum_check =
            recovered::reject_if_former_cluster_runs(config, staging, tls, recovered::RecoveryAction::ForceNewCluster);
        tokio::runtime::Handle::current().block_on(quorum_check)?;
        write_record(staging)?;
        Ok::<_, NodeError>(restored)
    })?;
    tracing::warn!(
        cluster = format!("{:016x}", restored.cluster_id),
        revision = restored.revision.get(),
        "forced a new cluster with only this member: remove --force-new-cluster, add the other members again with empty \
         data directories, and delete the previous data in {} when you no longer need it",
        text::path(&root.join(REPLACED_DATA_DIRECTORY))
    );
    Ok(())
}

/// The node's ID, if it has taken part in a cluster, or was restored as one of several members.
fn id_if_member(root: &Path) -> Result<Option<NodeId>, StorageError> {
    if !has_log(root) {
        return Ok(None);
    }
    let configured_engine = None;
    let log = open_log(configured_engine, &effective_data_directory(root).join(LOG_DIRECTORY))?.state()?;
    // A restore leaves the log purged up to `RESTORED_POSITION`, so only a later position proves that it had entries.
    let has_had_entries = log.last.is_some() || log.purged > Some(RESTORED_POSITION);
    let is_member = has_had_entries || restored_member_vote(&log).is_some();
    Ok(log.identity.filter(|_| is_member).map(|identity| identity.node_id))
}

/// The vote of a member that was restored as one of several, and has received no entry since. The log of a restored
/// member is empty and purged up to `RESTORED_POSITION` (term 1, index 1). Its vote has a later term only if the
/// restored cluster has several members.
fn restored_member_vote(log: &StorageState) -> Option<Vote> {
    let is_as_restored = log.last.is_none() && log.purged == Some(RESTORED_POSITION);
    log.vote.filter(|vote| is_as_restored && vote.term > RESTORED_POSITION.term)
}

fn write_restore_time(directory: &Path, time: Term) -> Result<(), StorageError> {
    write_durably(directory, RESTORED_AT_FILE, &format!("{}\n", time.get()))
}

fn write_durably(directory: &Path, name: &str, content: &str) -> Result<(), StorageError> {
    let path = directory.join(name);
    create_dir_durably(directory)
        .and_then(|()| durable_file::overwrite(&path, content))
        .map_err(|error| io_error("write", &path, &error))
}
