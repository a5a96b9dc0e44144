//! The names of the files and subdirectories in a node's data directory (`cluster.db_root_dir`), and checks for them.
//!
//! With `cluster.self_replacement`, corrupt data moves into [`quarantine`](super::quarantine). In etcd mode, this
//! layout is [nested](nesting) in `member/d-engine`.

pub(crate) mod etcd_marker;
pub(crate) mod nesting;
pub(crate) mod replacement;
mod working_copy;

use std::path::Path;
use std::{fs, io};

use super::durable_file;
use super::owner_file::OWNER_FILE;
pub(crate) use nesting::effective_data_directory;
pub(crate) use working_copy::WorkingCopy;

/// The Raft log, the vote and the node's identity.
pub(crate) const LOG_DIRECTORY: &str = "log";
/// The state machine.
pub(crate) const STATE_DIRECTORY: &str = "state";
/// The temporary copy from which a backup is read while it is being saved. Anything with this name is deleted, so
/// nothing else may use the name.
pub(crate) const BACKUP_STAGING_DIRECTORY: &str = "snapshot-being-saved";
/// Snapshots for members that are behind.
pub(crate) const SNAPSHOT_DIRECTORY: &str = "snapshots";
/// The corrupt data that self-replacement last moved aside.
pub(crate) const QUARANTINE_DIRECTORY: &str = "quarantine";

/// What an entry of the data directory belongs to, which decides when it is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// The node's data. It is moved aside by a [quarantine](super::quarantine) or a [`replacement`], and moved into
    /// `member` by [`nesting`].
    Data,
    /// The node. It stays in use when the data is moved aside, and is moved only by [`nesting`].
    Node,
    /// The directory in which it was written. It is never moved.
    Directory,
}

/// Defines the name of each marker file as a constant, and lists it in `MARKER_FILES`, so that none lacks a lifetime.
macro_rules! marker_files {
    ($($(#[$doc:meta])* $visibility:vis $constant:ident = $name:literal, $lifetime:ident;)*) => {
        $($(#[$doc])* $visibility const $constant: &str = $name;)*
        const MARKER_FILES: &[(&str, Lifetime)] = &[$(($constant, Lifetime::$lifetime)),*];
    };
}

marker_files! {
    /// The IP addresses at which the members were last reached. Optional: it is used only while DNS fails.
    pub(crate) PEER_ADDRESSES_FILE = "PEER_ADDRESSES", Node;
    /// The feature levels that the members last reported. Optional: it is used only for members that are down.
    pub(crate) PEER_FEATURE_LEVELS_FILE = "PEER_LEVELS", Data;
    /// The milliseconds by which this member has agreed to extend the leader lease. After a restart, the member waits
    /// that much longer before it votes. The file exists only while the link to the leader is slow.
    pub(crate) LEASE_EXTENSION_FILE = "LEASE_EXTENSION", Data;
    /// The file that keeps a member whose disk was rolled back from electing a leader without the entries that it lost.
    pub(crate) ROLLED_BACK_FILE = "ROLLED_BACK", Data;
    /// The file that keeps a member stopped once it has found that the other members have lost committed entries.
    pub(crate) LOG_CONFLICT_FILE = "LOG_CONFLICT", Data;
    /// The file that marks a data directory whose state has diverged, and describes the divergence.
    pub(crate) DIVERGED_FILE = "DIVERGED", Data;
    /// The file by which a node with `cluster.self_replacement` tells its next start that it found corrupt data.
    pub(crate) CORRUPT_FILE = "CORRUPT", Data;
    /// The file by which an operator lets nodes form a new cluster although `cluster.initial_cluster_state` says that
    /// the cluster exists. It is on the data volume itself, so a volume that is not mounted cannot have it.
    pub(crate) NEW_CLUSTER_FILE = "NEW_CLUSTER", Data;
    /// The file that names the member that bootstraps the cluster, if that is another member. [`NEW_CLUSTER_FILE`] has
    /// an effect only on the bootstrapping member. This file is optional.
    BOOTSTRAP_MEMBER_FILE = "FOUNDER", Directory;
    /// The file that keeps a node with `cluster.auto_node_id` from forming a cluster, after it has learned that it was
    /// a member of one.
    pub(crate) FORMER_MEMBER_FILE = "FORMER_MEMBER", Node;
    /// The file that records that the last start had etcd's `--force-new-cluster`. It contains the peer address, so
    /// that the flag takes effect again on a copy of the directory at another address.
    pub(crate) FORCED_NEW_CLUSTER_FILE = "FORCED_NEW_CLUSTER", Data;
    /// The file that records that a node has run in etcd mode with its data still beside `member`, because the
    /// [move](nesting) failed or its release did not move data. `member` then held only the [`etcd_marker`]. So if this
    /// file exists without the marker, an operator has deleted or replaced `member`, and meant to do that to the node's
    /// data. If `member` was deleted, the node refuses to start. If it holds the output of `etcdutl snapshot restore`,
    /// the node replaces its data with that.
    pub(crate) ETCD_MODE_FILE = "ETCD_MODE", Directory;
    /// The history of this directory's disaster recoveries: the incarnation of each survivor that it was recovered
    /// from, and the ID and peer addresses of that survivor's cluster.
    pub(crate) FORMER_INCARNATIONS_FILE = "FORMER_INCARNATIONS", Data;
    /// The file that keeps a member stopped once it has learned that its cluster was replaced: an operator has formed a
    /// new cluster from another member's data, as with `--force-new-cluster`.
    pub(crate) CLUSTER_REPLACED_FILE = "CLUSTER_REPLACED", Data;
    /// The Unix time, in seconds, at which this member was restored from a backup into a cluster of more than one
    /// member. Such a restore sets the Raft term to that time. So a candidate whose log ends in a lower term may be
    /// left over from an earlier restore, and this member can deny that candidate its vote.
    pub(crate) RESTORED_AT_FILE = "RESTORED_AT", Data;
    /// The empty file that says that a release after 0.8.0 has used this directory. Up to 0.8.0, a node served every
    /// host by default.
    CLOSED_BY_DEFAULT_FILE = "CLOSED_BY_DEFAULT", Node;
}

impl Lifetime {
    /// The lifetime of an entry of the data directory. An unknown one, such as an audit log, is never moved.
    pub(super) fn of(name: &str) -> Self {
        match name {
            LOG_DIRECTORY | STATE_DIRECTORY | SNAPSHOT_DIRECTORY => Self::Data,
            _ if state_generation_number(name).is_some() => Self::Data,
            _ => MARKER_FILES.iter().find(|(file, _)| *file == name).map_or(Self::Directory, |(_, lifetime)| *lifetime),
        }
    }
}

/// The number of the generation `state.NUMBER`.
pub(super) fn state_generation_number(name: &str) -> Option<u64> {
    name.strip_prefix(STATE_DIRECTORY)?.strip_prefix('.')?.parse().ok()
}

/// Whether only nodes that served every host by default have run on this directory. A restored key-value store has no
/// owner file until its first start.
pub(crate) fn was_open_by_default(directory: &Path) -> bool {
    directory.join(SNAPSHOT_DIRECTORY).join(OWNER_FILE).exists() && !directory.join(CLOSED_BY_DEFAULT_FILE).exists()
}

/// Makes [`was_open_by_default`] false. A failure is ignored, because a node must be able to start on a full disk.
pub(crate) fn record_closed_by_default(directory: &Path) {
    let file = directory.join(CLOSED_BY_DEFAULT_FILE);
    if !file.exists() {
        let _ = durable_file::overwrite(&file, "");
    }
}

/// Whether a node has started on this data directory, or a backup was restored into it.
#[must_use]
pub fn has_log(data_directory: &Path) -> bool {
    effective_data_directory(data_directory).join(LOG_DIRECTORY).exists()
}

/// As [`has_log`], and also if the directory has etcd's data, or its data is being replaced.
#[must_use]
pub fn has_member_data(data_directory: &Path) -> bool {
    has_log(data_directory)
        || replacement::is_unfinished(data_directory)
        || etcd_marker::find_etcd_member_directory(data_directory).is_some()
}

/// Whether a node keeps its log or its state in this directory. An embedding application may keep both elsewhere.
pub(crate) fn has_node_data(data_directory: &Path) -> bool {
    [LOG_DIRECTORY, STATE_DIRECTORY].iter().any(|name| data_directory.join(name).exists())
}

/// Allows the nodes to form a new cluster once, if this is the data directory of the node with the lowest ID, which
/// bootstraps the cluster.
///
/// # Errors
/// If the directory does not exist or is not writable. `InvalidInput`, with the name of the right member, if a node
/// with another ID has started on the directory.
pub fn allow_new_cluster(data_directory: &Path) -> io::Result<()> {
    let directory = effective_data_directory(data_directory);
    if let Ok(member) = fs::read_to_string(directory.join(BOOTSTRAP_MEMBER_FILE)) {
        let problem = format!("only {} can bootstrap the cluster: run this command on its machine", member.trim_end());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
    }
    fs::File::create(directory.join(NEW_CLUSTER_FILE)).map(drop)
}

/// Records for [`allow_new_cluster`] which other member bootstraps the cluster, if any. The record only improves a
/// message, so a failure is ignored.
pub(crate) fn record_bootstrap_member(directory: &Path, other: Option<String>) {
    let file = directory.join(BOOTSTRAP_MEMBER_FILE);
    let _ = match other {
        Some(member) => fs::write(file, member + "\n"),
        None => fs::remove_file(file),
    };
}

/// The description of the divergence, if `data_directory` is marked as diverged.
pub(crate) fn read_divergence_marker(data_directory: &Path) -> Option<String> {
    let found = fs::read_to_string(effective_data_directory(data_directory).join(DIVERGED_FILE)).ok()?;
    Some(found.trim_end().to_owned())
}
