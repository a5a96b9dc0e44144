//! The errors of a node that does not start or has failed, and the origin of the offending setting.

use std::path::{Path, PathBuf};

use crate::backup::BackupError;
use crate::config::{ConfigError, RaftNodeConfig};
use crate::consensus::StartError;
use crate::services::ServeError;
use crate::storage::StorageError;
use crate::tls::TlsError;

/// Why a node failed to start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A port cannot be used, or serving on it failed.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// A data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A certificate, key or CA cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node must not join its cluster, or Raft has stopped.
    #[error(transparent)]
    Consensus(#[from] StartError),
    /// The data directory contains an unfinished restore, or a restore has failed.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A file or directory that the configuration names cannot be used.
    #[error("{key}: {path:?} {problem}; {remedy}")]
    Access {
        /// The setting that names it.
        key: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The problem with the file or directory.
        problem: String,
        /// The action that fixes the problem.
        remedy: &'static str,
    },
    /// A task of the node panicked: a bug.
    #[error("{what} panicked, which is a bug; please report it and include the log")]
    Panicked {
        /// The name of the task.
        what: &'static str,
    },
    /// The configuration that was passed to a restore is invalid, or a node needs TLS or `access.insecure` to start.
    #[error(transparent)]
    Config(#[from] Box<ConfigError>),
}

impl NodeError {
    /// The error for a data directory that cannot be used.
    pub(super) fn data_directory(path: &Path, problem: impl Into<String>, remedy: &'static str) -> Self {
        Self::Access { key: "cluster.db_root_dir", path: path.to_owned(), problem: problem.into(), remedy }
    }

    /// The error message for a node that did not start with `config`. It names the offending setting and its origin:
    /// file and line, variable, flag or default.
    #[must_use]
    pub fn explain(&self, config: &RaftNodeConfig) -> String {
        let message = self.to_string();
        let key = match self {
            Self::Serve(ServeError::AddressInUse { address } | ServeError::Bind { address, .. }) => {
                // The error has only the address, so this finds the setting that contains it.
                let is_monitoring = config.monitoring.listen_address.as_ref() == Some(address);
                let extra_list =
                    config.extra_listen_address_lists().into_iter().find(|(_, addresses)| addresses.contains(address));
                let main_key = if is_monitoring { "monitoring.listen_address" } else { "cluster.listen_address" };
                extra_list.map_or(main_key, |(key, _)| key)
            }
            Self::Storage(_) | Self::Backup(_) => "cluster.db_root_dir",
            Self::Tls(error) => error.key,
            Self::Access { key, .. } => key,
            Self::Serve(ServeError::Ended { .. }) | Self::Consensus(_) | Self::Panicked { .. } | Self::Config(_) => {
                return message;
            }
        };
        let origin = config.origin(key);
        // `origin` includes the key, so a message that begins with the key must not repeat it.
        match message.strip_prefix(key) {
            Some(rest) => format!("{origin}{rest}"),
            None => format!("{origin}: {message}"),
        }
    }
}
