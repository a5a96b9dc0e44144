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
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine_client::Client;
use d_engine_common::text;
use d_engine_server::config::{LogEngine, RaftNodeConfig};
use d_engine_server::node::Node;

use super::record::{self, Record};
use super::{Decision, PodState, StatefulSet, authentication};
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

impl FirstPod<'_> {
    /// Bootstraps the cluster if that is safe. `others` are all other pods. The node then starts on the new cluster's
    /// data, or empty, to join the other pods.
    pub(super) async fn try_bootstrap(
        &self,
        others: &[(u32, PodState)],
        record: &impl Record,
    ) -> Result<Decision, Failure> {
        // Needs no record, so a lost volume is replaced while the Kubernetes API is down.
        if others.iter().any(|(_, state)| matches!(state, PodState::Ready(_) | PodState::NotReady(_))) {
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
        let config = self.configuration(&directory)?;
        let node = Node::start(config).await.map_err(|error| Failure::Server(format!("cannot bootstrap: {error}")))?;
        let initialized = self.initialize(&node).await;
        node.stop().await;
        let cluster_id = record::format_id(initialized?);
        rename_durably(&directory, &self.directory_of(&cluster_id))?;
        Ok(cluster_id)
    }

    /// This node needs no credentials, so it avoids the pod's port, to which a sidecar forwards other hosts.
    fn configuration(&self, directory: &Path) -> Result<RaftNodeConfig, Failure> {
        let unused = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
        let unused = unused.map_err(Failure::io("cannot find an unused port"))?;
        let mut config = RaftNodeConfig::dev(directory);
        config.raft.persistence.engine = self.log_engine;
        config
            .with_setting("--name", "cluster.initial_cluster", &format!("1={}", self.address))
            .and_then(|config| config.with_setting("--name", "cluster.listen_address", &unused.to_string()))
            .and_then(RaftNodeConfig::validate)
            .map_err(|error| Failure::Usage(format!("configuration: {error}")))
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
        client.abort();
        Ok(cluster_id)
    }
}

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

#[cfg(test)]
mod tests {
    use d_engine_client::ErrorKind;
    use d_engine_server::storage::has_log;
    use tempfile::TempDir;

    use super::super::record::fake::{FakeRecord, Fault};
    use super::super::stateful_set;
    use super::*;

    struct Volume {
        set: StatefulSet,
        root: TempDir,
        data: PathBuf,
    }

    impl Volume {
        fn new() -> Self {
            let root = TempDir::new().unwrap();
            Self { set: stateful_set(3), data: root.path().join("data"), root }
        }

        fn pod(&self) -> FirstPod<'_> {
            FirstPod {
                set: &self.set,
                address: "pod.invalid:9081".to_owned(),
                volume: self.root.path(),
                data_directory: &self.data,
                log_engine: None,
                root_password: None,
            }
        }

        fn entries(&self) -> usize {
            fs::read_dir(self.root.path()).unwrap().count()
        }
    }

    #[tokio::test]
    async fn a_new_cluster_requires_authentication_from_its_first_start() {
        let (volume, record) = (Volume::new(), FakeRecord::default());
        let pod = FirstPod { root_password: Some("secret".to_owned()), ..volume.pod() };
        assert_eq!(pod.try_bootstrap(&[(2, PodState::Empty)], &record).await.unwrap(), Decision::Start);

        let node = Node::start(pod.configuration(&volume.data).unwrap()).await.unwrap();
        let address = node.listen_address().unwrap().to_string();
        let builder = || Client::builder().endpoints([&address]).only_endpoints(true).call_timeout(TIMEOUT);
        let written = builder().user("root").password("secret").build().unwrap().put("k", "v").await.unwrap();
        assert_eq!(record.read().await.unwrap(), Some(record::format_id(written.header.cluster_id)));
        let denied = builder().build().unwrap().put("k", "v").await.unwrap_err();
        assert_eq!(denied.kind(), ErrorKind::Unauthenticated);
        node.stop().await;
    }

    #[tokio::test]
    async fn lost_volumes_never_become_a_second_cluster() {
        let record = FakeRecord::of(Some(0xab));
        for others in [&[][..], &[(2, PodState::Empty), (3, PodState::Empty)]] {
            let volume = Volume::new();
            let decision = volume.pod().try_bootstrap(others, &record).await.unwrap();
            let remedy = "kubectl delete configmap db-cluster --namespace shop";
            assert!(matches!(&decision, Decision::Wait(reason) if reason.contains(remedy)), "{decision:?}");
            assert_eq!(volume.entries(), 0);
        }
    }

    #[tokio::test]
    async fn no_cluster_is_bootstrapped_while_another_pod_may_have_data() {
        let (volume, record) = (Volume::new(), FakeRecord::default());
        let down = [(2, PodState::Empty), (3, PodState::Down("refused".to_owned()))];
        let waits = Decision::Wait("waiting for pod db-2 before bootstrapping: refused".to_owned());
        assert_eq!(volume.pod().try_bootstrap(&down, &record).await.unwrap(), waits);

        record.fault.set(Fault::Unreachable);
        volume.pod().try_bootstrap(&[], &record).await.unwrap_err();
        for state in [PodState::NotReady(None), PodState::Ready(7)] {
            let others = [(2, PodState::Empty), (3, state)];
            assert_eq!(volume.pod().try_bootstrap(&others, &record).await.unwrap(), Decision::Start);
        }
        assert_eq!(volume.entries(), 0);
    }

    #[tokio::test]
    async fn an_interrupted_bootstrap_is_finished_with_one_cluster() {
        let (volume, record) = (Volume::new(), FakeRecord::default());
        fs::create_dir_all(volume.root.path().join(UNFINISHED).join("log/torn")).unwrap();
        for fault in [Fault::LosesRequest, Fault::LosesResponse] {
            record.fault.set(fault);
            volume.pod().try_bootstrap(&[], &record).await.unwrap_err();
            assert!(!has_log(&volume.data) && volume.entries() == 1);
        }
        record.fault.set(Fault::None);
        assert_eq!(volume.pod().try_bootstrap(&[], &record).await.unwrap(), Decision::Start);
        assert!(has_log(&volume.data) && volume.entries() == 1);
    }
}
