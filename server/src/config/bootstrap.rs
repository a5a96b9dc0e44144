//! The rules that keep a node whose data is missing from starting a second, empty cluster.

use std::path::Path;

use d_engine_common::text;

use super::{ConfigError, InitialClusterState, MemberStatus, RaftNodeConfig};

impl RaftNodeConfig {
    /// Rejects the default data directory, which depends on the working directory.
    ///
    /// # Errors
    /// When no file, variable or flag sets `cluster.db_root_dir`.
    #[doc(hidden)]
    pub fn require_data_directory(self) -> Result<Self, ConfigError> {
        const KEY: &str = "cluster.db_root_dir";
        if self.location_of(KEY).is_some() {
            return Ok(self);
        }
        let default: &Path = &self.cluster.db_root_dir;
        let remedy = match default.canonicalize() {
            Ok(found) if found.is_dir() => format!(
                "{} exists, and was the default up to 0.8.0: to keep its data, pass --data-dir {}, or set this key to \
                 that path",
                text::path(default),
                text::path(&found)
            ),
            _ => "pass --data-dir PATH or set this key, or pass --dev for a temporary node".to_owned(),
        };
        let problem = "no data directory is set, so the node does not start".to_owned();
        Err(ConfigError::Invalid { place: None, key: KEY, problem, remedy })
    }

    /// Whether this node, started without its data, would bootstrap a cluster without asking any other node or an
    /// operator. False for `d-engine etcd`, where kubeadm's first member is configured like that, and which listens for
    /// its former cluster instead.
    pub(crate) fn bootstraps_alone(&self) -> bool {
        !self.lists_another_founder()
            && self.cluster.initial_cluster_state == InitialClusterState::New
            && self.etcd.mode.is_none()
    }

    /// Whether `initial_cluster` lists another member without which no cluster forms. A joining member is not needed.
    pub(crate) fn lists_another_founder(&self) -> bool {
        let mut others = self.cluster.initial_cluster.iter().filter(|member| member.id != self.cluster.node_id);
        others.any(|member| member.status != MemberStatus::Joining)
    }
}
