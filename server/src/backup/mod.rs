//! Backup and disaster recovery: saves a store's state to one file, and creates a new cluster from it when the old
//! cluster is lost.
//!
//! `save` writes an *archive*: a copy of the state machine's directory as of one log entry, with checksums. `restore`
//! turns it into the data directory of a single new node, which is its own cluster: it has a new cluster ID, a later
//! restore epoch, itself as the only voter, and a log that is empty after the restored entry. [`recover`] does the same
//! from the data directory of a *survivor*, a member that is left of a lost cluster. Other nodes then join the new
//! cluster as usual. The module `custom` restores and recovers an application's own state machine.
//!
//! Nothing here uses the network, only files and directories.

mod archive;
mod contents;
pub(crate) mod custom;
mod restore;
mod save;
mod survivor;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use d_engine_common::text;
use d_engine_proto::Revision;

pub use archive::Archive;
pub(crate) use archive::{FORMAT_VERSION, etcd_padding_bytes};
pub use contents::{Contents, SavedKey};
pub use restore::{NewNode, Restored, RevisionJump, force_recover, forget_users, recover, restore, restore_archive};
pub(crate) use restore::{create_data_directory, reject_unfinished_restore};
pub(crate) use save::{Backup, BackupOutput, Origin, WriteBackupFn, remove_leftover_backup_copy};
pub use survivor::Survivor;

use crate::consensus::ReplayError;
use crate::refusal;
use crate::storage::StorageError;

/// The advice for an I/O error without a more specific cause.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ConnectionAborted => "try again, and check that nothing blocks the client's output",
        io::ErrorKind::NotFound => "check the path",
        _ => "check the disk and its free space, then try again",
    }
}

/// Why a backup cannot be saved or restored. Each message names the path and the remedy. The messages call a backup
/// file a snapshot, as the CLI and etcd do.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An I/O operation failed.
    #[error("{action} {}: {}", text::path(path), refusal::explain(path, r#source, remedy(r#source)))]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error. The message includes it, so it is not a [`source`](std::error::Error::source).
        r#source: io::Error,
    },
    /// The file is not an archive.
    #[error(
        "{} is not a d-engine snapshot, nor one of etcd: specify a file written by `d-engine snapshot save` or \
         `etcdctl snapshot save`, and decompress it first if it is compressed",
        text::path(path)
    )]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// The file was written by a newer version.
    #[error(
        "{} has snapshot format {found}, but this version only reads formats up to {FORMAT_VERSION}: use the d-engine \
         version that wrote it, or a newer one",
        text::path(path)
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
    },
    /// The file is truncated.
    #[error("{} is truncated after {bytes} bytes: copy it again, or use another snapshot", text::path(path))]
    Truncated {
        /// The file.
        path: PathBuf,
        /// The bytes that could be read.
        bytes: u64,
    },
    /// The file is corrupt.
    #[error("{} is corrupt: {what}; copy it again, or use another snapshot", text::path(path))]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The corruption that was found.
        what: String,
    },
    /// The target directory is not empty.
    #[error("{} is not empty (it contains {found}): choose an empty directory", text::path(path))]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// One of the names in it.
        found: String,
    },
    /// A restore was interrupted.
    #[error("the restore of {} was interrupted: empty the directory and restore again", text::path(path))]
    Unfinished {
        /// The directory.
        path: PathBuf,
    },
    /// The data itself cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A consistency check has marked the survivor as diverged. The marker's text is not shown: it is meant for a
    /// cluster that still runs, and may say to empty the directory, which may be the last copy.
    #[error(
        "{} is marked as diverged, because its state differed from that of other members: use another member or a \
         backup, or pass --force if this is the best copy",
        text::path(path)
    )]
    Diverged {
        /// The survivor's data directory.
        path: PathBuf,
    },
    /// The clock cannot carry the revision past that of the data.
    #[error(
        "nothing was restored: this machine's clock is unset, or too far behind to raise the data's revision \
         {revision}, so new fencing tokens could be lower than old ones. Set the clock; if it is right, pass \
         --bump-revision with more than the number of revisions issued since this data, also by earlier restores"
    )]
    ClockBehind {
        /// The last revision of the data.
        revision: Revision,
    },
    /// The operator's bump exceeds the greatest revision.
    #[error("nothing was restored: the revision would be {revision}, above {max}: choose a smaller --bump-revision")]
    BumpTooLarge {
        /// The bumped revision.
        revision: Revision,
        /// The greatest revision that a store may begin with.
        max: Revision,
    },
    /// The survivor's log cannot be replayed.
    #[error("the log in {} cannot be replayed: {source}; restore a snapshot instead", text::path(path))]
    Replay {
        /// The log's directory.
        path: PathBuf,
        /// The cause. The message includes it, too.
        r#source: ReplayError,
    },
    /// The data is not that of the key-value store.
    #[error(
        "{} has the data of a custom state machine{}, which only the application's code can read: to restore it, call \
         `Restore::run` or `Replica::restore` in the application, as docs/guides/state-machines.md shows",
        text::path(path),
        if name.is_empty() { String::new() } else { format!(" ({name:?})") }
    )]
    Custom {
        /// The backup, or the survivor's data directory.
        path: PathBuf,
        /// The name of the state machine; empty if unknown.
        name: String,
    },
    /// The data does not fit the custom state machine or the log that the application has passed.
    #[error("cannot restore {}: {problem}", text::path(path))]
    Mismatch {
        /// The backup, or the survivor's data directory.
        path: PathBuf,
        /// The mismatch, and the remedy.
        problem: String,
    },
}

pub(crate) fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> BackupError + 'a {
    move |source| BackupError::Io { action, path: path.to_owned(), source }
}
