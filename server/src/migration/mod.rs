//! Migration from and to etcd's files: turns a snapshot or a stopped member's data directory into the data directory of
//! a node, and a backup into a snapshot. It needs no etcd and no network, and never modifies its input.

mod auth;
mod bolt;
mod etcdutl;
mod export;
mod extension;
#[cfg(fuzzing)]
pub mod fuzzing;
mod large;
mod restore;
mod source;
#[cfg(test)]
mod tests;
mod wal;

use std::path::{Path, PathBuf};

use d_engine_common::text;

pub(crate) use auth::grant_to_etcd_permission;
pub use bolt::{SIGNATURE_BYTES, is_etcd_snapshot};
pub(crate) use etcdutl::EtcdutlRestore;
pub(crate) use export::write_etcd_database;
pub use export::{Converted, convert_to_etcd};
pub use restore::{Migrated, RestoreOptions};
pub use source::{Checksum, EtcdData, Summary, backup_manifest, etcd_member_directory};

use crate::backup::BackupError;
use crate::storage::StorageError;

/// A pass over etcd's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pass {
    /// Verifies the SHA-256 of a snapshot.
    Checksum,
    /// Validates and counts the keys.
    Validation,
    /// Writes the keys into the new data directory.
    Restore,
}

impl std::fmt::Display for Pass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Checksum => "verifying the checksum",
            Self::Validation => "validating the keys",
            Self::Restore => "restoring the keys",
        })
    }
}

/// Receives the current pass, the number of bytes that it has read, and an upper bound on its total bytes.
pub type Progress<'a> = &'a mut dyn FnMut(Pass, u64, u64);

/// Why etcd's data cannot be read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// A file is truncated or corrupt, or a file or directory cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// Another process has the database open for writing.
    #[error("{} is in use: stop etcd first, or restore a file from `etcdctl snapshot save`", text::path(path))]
    InUse {
        /// The database.
        path: PathBuf,
    },
    /// The data is intact, but d-engine cannot hold it.
    #[error("{} cannot be restored: {what}; {remedy}", text::path(path))]
    Unsupported {
        /// The database.
        path: PathBuf,
        /// The unsupported content.
        what: String,
        /// How to fix it.
        remedy: &'static str,
    },
    /// The WAL is not where it is expected.
    #[error(
        "{} has no WAL files, so writes may be missing from etcd's database: if etcd ran with --wal-dir, pass that \
         directory as --etcd-wal-dir; to use the database alone, pass --ignore-wal",
        text::path(path)
    )]
    NoWal {
        /// The directory.
        path: PathBuf,
    },
    /// A record of the WAL is invalid.
    #[error(
        "{} is corrupt at byte {offset}, so writes may be missing from etcd's database: use another member's data \
         directory; to use the database alone, pass --ignore-wal",
        text::path(path)
    )]
    CorruptWal {
        /// The file.
        path: PathBuf,
        /// The start of the record.
        offset: u64,
    },
    /// A part of the WAL is missing.
    #[error(
        "{} is incomplete ({what}), so writes may be missing from etcd's database: copy etcd's data directory again, \
         use another member's, or restore a file from `etcdctl snapshot save`; to use the database alone, pass \
         --ignore-wal",
        text::path(path)
    )]
    IncompleteWal {
        /// The directory or the file.
        path: PathBuf,
        /// The evidence of the gap.
        what: String,
    },
}

impl MigrationError {
    fn corrupt(path: &Path, what: String) -> Self {
        BackupError::Damaged { path: path.to_owned(), what }.into()
    }
}

impl From<StorageError> for MigrationError {
    fn from(error: StorageError) -> Self {
        Self::Backup(error.into())
    }
}
