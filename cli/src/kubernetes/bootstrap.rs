//! Decides whether the first pod, whose volume is empty, bootstraps a cluster.
//!
//! It does so only if there is no [`Record`] of a cluster and every other pod responds that it is empty, too. The pod
//! creates a single-member cluster, which the others join:
//!
//! 1. It runs a node on a loopback port, in the directory `new-cluster`, and enables authentication there. So the cluster
//!    is never reachable without authentication.
//! 2. It renames the directory to `cluster-ID`.
//! 3. It records the ID.
//! 4. It makes `cluster-ID` its data directory.
//!
//! After a crash before step 3, it starts over. After a crash before step 4, the record names the directory to use.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine_client::Client;
use d_engine_common::text;
use d_engine_server::config::{ConfigError, LogEngine, RaftNodeConfig};
use d_engine_server::node::Node;

use super::record::{self, Record};
use super::{PodState, StatefulSet, authentication};
use crate::failure::Failure;

/// The directory of a cluster that is being created.
const UNFINISHED: &str = "new-cluster";
/// Followed by the ID, the directory of a cluster that may have been recorded.
const FINISHED: &str = "cluster-";
/// The timeout of each request to the new node. It is long because only a slow disk can delay them.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The first pod of a StatefulSet, without data.
pub(super) struct FirstPod<'a> {
    pub(super) set: &'a StatefulSet,
    /// The peer address of its node.
    pub(super) address: String,
    pub(super) volume: &'a Path,
    /// In `volume`.
    pub(super) data_directory: &'a Path,
    pub(super) log_engine: Option<LogEngine>,
    pub(super) root_password: Option<String>,
}

/// What the first pod does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It starts its node: on the new cluster's data, or empty, to join the other pods.
    Start,
    /// It tries again, for this reason.
    Wait(String),
}

impl FirstPod<'_> {
    /// Bootstraps the cluster if that is safe. `others` are all other pods.
    pub(super) async fn try_bootstrap(
        &self,
        others: &[(u32, PodState)],
        record: &impl Record,
    ) -> Result<Decision, Failure> {
        // Needs no record, so a lost volume is replaced while the Kubernetes API is down.
        if others.iter().any(|(_, state)| matches!(state, PodState::Ready | PodState::NotReady)) {
            return Ok(Decision::Start);
        }
        let cluster_id = match record.read().await? {
            Some(cluster_id) => cluster_id,
            None => {
                // After a reinstall, a pod that is down may have the data of the earlier release.
                for (id, state) in others {
                    if let PodState::Down(reason) = state {
                        let pod = self.set.pod(*id);
                        return Ok(Decision::Wait(format!("waiting for pod {pod} before bootstrapping: {reason}")));
                    }
                }
                let cluster_id = self.prepare().await?;
                record.create(&cluster_id).await?;
                cluster_id
            }
        };
        let Some(directory) =
            self.prepared()?.into_iter().find(|directory| *directory == self.directory_of(&cluster_id))
        else {
            return Ok(Decision::Wait(format!(
                "this pod has no data, and no other pod with data responds. The cluster {cluster_id} existed before, so \
                 no new one is bootstrapped. Bring back the volumes, or restore a backup: \
                 docs/operating/kubernetes.md. To start an empty cluster instead, run: kubectl delete configmap {} \
                 --namespace {}",
                record::name(&self.set.name),
                self.set.namespace
            )));
        };
        rename_durably(&directory, self.data_directory)?;
        Ok(Decision::Start)
    }

    fn directory_of(&self, cluster_id: &str) -> PathBuf {
        self.volume.join(format!("{FINISHED}{cluster_id}"))
    }

    /// The directories of clusters that were created but not yet used: at most one.
    fn prepared(&self) -> Result<Vec<PathBuf>, Failure> {
        let listed = fs::read_dir(self.volume).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = listed.map_err(Failure::io(format!("cannot list {}", text::path(self.volume))))?;
        let prepared = entries.into_iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(FINISHED));
        Ok(prepared.map(|entry| entry.path()).collect())
    }

    /// Returns the ID of a cluster whose directory is complete. An earlier one is used again, because the request that
    /// records its ID may still be on its way.
    async fn prepare(&self) -> Result<String, Failure> {
        let earlier = self.prepared()?;
        if let Some(cluster_id) = earlier.iter().find_map(|path| path.file_name()?.to_str()?.strip_prefix(FINISHED)) {
            return Ok(cluster_id.to_owned());
        }
        let directory = self.volume.join(UNFINISHED);
        remove_directory(&directory)?;
        let config =
            self.configuration(&directory).map_err(|error| Failure::Usage(format!("configuration: {error}")))?;
        let node = Node::start(config).await.map_err(|error| Failure::Server(format!("cannot bootstrap: {error}")))?;
        let initialized = self.initialize(&node).await;
        node.stop().await;
        let cluster_id = record::format_id(initialized?);
        rename_durably(&directory, &self.directory_of(&cluster_id))?;
        Ok(cluster_id)
    }

    fn configuration(&self, directory: &Path) -> Result<RaftNodeConfig, ConfigError> {
        let mut config = RaftNodeConfig::dev(directory);
        config.raft.persistence.engine = self.log_engine;
        let port = self.address.rsplit(':').next().unwrap_or_default();
        config
            .with_setting("--name", "cluster.initial_cluster", &format!("1={}", self.address))?
            .with_setting("--name", "cluster.listen_address", &format!("127.0.0.1:{port}"))?
            .validate()
    }

    /// Returns the cluster ID.
    async fn initialize(&self, node: &Node) -> Result<u64, Failure> {
        let endpoints = node.listen_address().map(|address| address.to_string());
        let client = Client::builder().endpoints(endpoints).only_endpoints(true).call_timeout(TIMEOUT).build()?;
        // A linearizable read: it returns once the cluster has formed.
        let cluster_id = client.access(None).await?.header.unwrap_or_default().cluster_id;
        if let Some(password) = &self.root_password {
            authentication::enable(&client, password).await?;
        }
        client.close();
        Ok(cluster_id)
    }
}

/// Deletes a directory with its contents, if it exists.
pub(super) fn remove_directory(directory: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Failure::io(format!("cannot delete {}", text::path(directory)))),
    }
}

/// Renames a directory within its parent, so that the new name survives a power failure.
pub(super) fn rename_durably(from: &Path, to: &Path) -> Result<(), Failure> {
    let renamed = fs::rename(from, to).and_then(|()| File::open(to.join(".."))?.sync_all());
    renamed.map_err(Failure::io(format!("cannot rename {} to {}", text::path(from), text::path(to))))
}
