//! `d-engine kubernetes server`: the node of one pod.
//!
//! The command line does not depend on the number of replicas, which comes from a ConfigMap. So scaling restarts no pod.
//! A node without data always joins: only [`bootstrap`](super::bootstrap) creates a cluster. A node with data starts
//! only if [`cluster_check`](super::cluster_check) finds that data to be of the release's cluster.

use std::path::{Path, PathBuf};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use clap::{Args, value_parser};
use d_engine_cli_common::signals::EndSignals;
use d_engine_common::text;
use d_engine_server::config::{ConfigError, MemberStatus, RaftNodeConfig};
use d_engine_server::storage::{has_log, read_log_state};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::authentication::RootPasswordArgs;
use super::bootstrap::{FirstPod, remove_directory, rename_durably};
use super::cluster_check::PodWithData;
use super::record::ConfigMapRecord;
use super::{Decision, PAUSE, PORT, PodState, Progress, StatefulSet, api, claims, quota};
use crate::args::{ClientArgs, path, trimmed, word};
use crate::failure::{Failure, UnlessEnded};
use crate::logging::LogFormat;
use crate::server::{self, Startup};
use crate::umask::deny_other_users;
use crate::{output, runtime};

const MONITORING_PORT: u16 = 9181;
/// In the volume: the node's data.
const DATA: &str = "data";
/// In the volume: the data that the node had when it was last removed from the cluster.
const REMOVED: &str = "removed";

#[derive(Debug, Args)]
pub(crate) struct PodArgs {
    #[command(flatten)]
    set: StatefulSet,
    /// Name of this pod
    #[arg(long, value_name = "NAME", value_parser = word())]
    pod: String,
    /// Directory where the pod's volume is mounted; the data directory is `data` in it
    #[arg(long, value_name = "PATH", value_parser = path())]
    volume: PathBuf,
    /// Memory limit of the container; the storage quota is derived from it unless store.max_bytes is set
    #[arg(long, value_name = "BYTES", value_parser = trimmed(value_parser!(u64)))]
    memory_limit: Option<u64>,
    /// Leader priority of each pod, starting with the first; further pods have the default priority
    #[arg(long, value_name = "NUMBER,...", value_delimiter = ',', value_parser = word())]
    leader_priorities: Vec<String>,
    #[command(flatten)]
    root_password: RootPasswordArgs,
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", default_value = "json", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(LogFormat)))]
    log_format: LogFormat,
}

impl PodArgs {
    /// The memory limit, unless `config` sets the quota itself.
    fn limit_for_quota(&self, config: &RaftNodeConfig) -> Option<u64> {
        self.memory_limit.filter(|_| config.store.max_bytes == 0)
    }

    /// Completes `config`, which has the settings of the environment.
    fn configuration(&self, id: u32, is_ipv6: bool, mut config: RaftNodeConfig) -> Result<RaftNodeConfig, Failure> {
        let ids = (1..=self.set.replicas).filter(|other| *other != id).chain([id]);
        let members: Vec<_> = ids.map(|id| format!("{id}={}", self.set.address(id))).collect();
        let mut settings = vec![
            ("--pod", "cluster.node_id", id.to_string()),
            ("--replicas", "cluster.initial_cluster", members.join(",")),
            ("--name", "cluster.initial_cluster_state", "existing".to_owned()),
            ("--volume", "cluster.db_root_dir", self.volume.join(DATA).to_string_lossy().into_owned()),
            // A sidecar or `kubectl port-forward` connects from within the pod, on behalf of any client. The chart does
            // not set this key, because it may still run an image that would reject it.
            ("d-engine kubernetes server", "access.trust_same_host", "false".to_owned()),
        ];
        // `[::]` accepts IPv4 too, but cannot be bound if the kernel has no IPv6.
        let host = if is_ipv6 { "[::]" } else { "0.0.0.0" };
        if config.cluster.listen_address.is_none() {
            settings.push(("--name", "cluster.listen_address", format!("{host}:{PORT}")));
        }
        if config.monitoring.listen_address.is_none() {
            settings.push(("--name", "monitoring.listen_address", format!("{host}:{MONITORING_PORT}")));
        }
        if let Some(limit) = self.limit_for_quota(&config) {
            settings.push(("--memory-limit", "store.max_bytes", quota::of_guide(limit)?.to_string()));
        }
        if let Some(priority) = self.leader_priorities.get(id as usize - 1) {
            settings.push(("--leader-priorities", "cluster.leader_priority", priority.clone()));
        }
        for (flag, key, value) in settings {
            config = config.with_setting(flag, key, &value).map_err(invalid)?;
        }
        // A sole pod has no member to join, and never starts without data.
        if members.len() > 1 {
            let own = config.cluster.initial_cluster.iter_mut().filter(|member| member.id == id);
            own.for_each(|member| member.status = MemberStatus::Joining);
        }
        config.validate().map_err(invalid)
    }
}

fn invalid(error: ConfigError) -> Failure {
    Failure::Usage(format!("configuration: {error}"))
}

pub(super) fn run(pod: &PodArgs, args: &ClientArgs) -> Result<(), Failure> {
    let set = &pod.set;
    let id = set.id_of(&pod.pod).ok_or_else(|| {
        Failure::Usage(format!("{} is not a pod of the StatefulSet {}, such as {}", pod.pod, set.name, set.pod(1)))
    })?;
    let base = RaftNodeConfig::new().map_err(invalid)?;
    let limit_for_quota = pod.limit_for_quota(&base);
    let mut config = pod.configuration(id, api::is_ipv6(), base)?;
    let is_wanted = id <= set.replicas;
    deny_other_users();
    claims::protect_in_background(set.clone())?;
    if has_log(&config.cluster.db_root_dir) {
        before_start(&config, async |reason| {
            await_own_cluster(set, id, &config.cluster.db_root_dir, args, reason).await
        })?;
    } else {
        // The next `helm upgrade` would delete the pod without demoting its member.
        if !is_wanted {
            return Err(Failure::Server(format!(
                "pod {} does not join the cluster, which should have {} replicas. To scale the cluster, set the \
                 chart's value `replicas` instead of scaling the StatefulSet",
                pod.pod, set.replicas
            )));
        }
        if id == 1 {
            before_start(&config, async |reason| await_cluster(pod, &config, args, reason).await)?;
        }
    }
    if let Some(limit) = limit_for_quota {
        let has_data = has_log(&config.cluster.db_root_dir);
        config.store.max_bytes = before_start(&config, async |_| quota::of_cluster(set, limit, has_data).await)?;
    }
    let log_format = pod.log_format;
    let startup = Startup { log_format, log_level: "info", only_checks: false, is_etcd: false, status_file: None };
    match server::serve(&config, &startup, args.output) {
        // Exits instead of joining at once: the restart reads the number of replicas again.
        Err(Failure::Removed(_)) if is_wanted => Err(Failure::Server(format!(
            "node {id} was removed from the cluster. Its stale data was moved to {}, and it joins as a new member when \
             the container restarts",
            text::path(&set_aside(&pod.volume)?)
        ))),
        ended => ended,
    }
}

/// Moves the data directory out of the way, in place of an earlier one, and returns where it is now.
fn set_aside(volume: &Path) -> Result<PathBuf, Failure> {
    let removed = volume.join(REMOVED);
    if removed.exists() {
        output::message("deleting the stale data that was moved aside earlier, because only one copy is kept");
    }
    remove_directory(&removed)?;
    rename_durably(&volume.join(DATA), &removed)?;
    Ok(removed)
}

/// Why the node has not started yet.
type Reason = watch::Sender<String>;

/// Runs `waiting`, and responds to the kubelet's probes meanwhile.
fn before_start<T>(
    config: &RaftNodeConfig,
    waiting: impl AsyncFnOnce(Reason) -> Result<T, Failure>,
) -> Result<T, Failure> {
    // Not `block_on`, which would take the process's only logger from the server.
    let runtime = runtime::without_logging()?;
    let (reason, shown) = watch::channel("this pod is looking for its cluster".to_owned());
    let address = config.monitoring.listen_address.as_deref().unwrap_or_default();
    let probed = async {
        tokio::select! {
            done = waiting(reason) => done,
            Err(error) = serve_probes(address, shown) => Err(Failure::io(format!("cannot listen on {address}"))(error)),
        }
    };
    let done = runtime.block_on(async { EndSignals::listen()?.unless_ended(probed).await });
    // A DNS lookup that hangs must not delay the node.
    runtime.shutdown_background();
    done
}

/// Returns once this pod has bootstrapped the cluster, or another pod has data.
async fn await_cluster(
    pod: &PodArgs,
    config: &RaftNodeConfig,
    args: &ClientArgs,
    reason: Reason,
) -> Result<(), Failure> {
    let first = FirstPod {
        set: &pod.set,
        address: pod.set.address(1),
        volume: &pod.volume,
        data_directory: &config.cluster.db_root_dir,
        log_engine: config.raft.persistence.engine,
        root_password: pod.root_password.read()?,
    };
    let record = ConfigMapRecord::of(&pod.set)?.for_new_cluster();
    repeat(&reason, async || first.try_bootstrap(&pod.set.probe(2..=pod.set.replicas, args).await?, &record).await)
        .await
}

/// Returns once the data of node `id` is known to be of the release's cluster, or if it is of none.
async fn await_own_cluster(
    set: &StatefulSet,
    id: u32,
    data_directory: &Path,
    args: &ClientArgs,
    reason: Reason,
) -> Result<(), Failure> {
    let data_directory = data_directory.to_owned();
    let log = tokio::task::spawn_blocking(move || read_log_state(&data_directory)).await.ok().flatten();
    let Some(pod) = log.and_then(|log| PodWithData::of(set, id, &log)) else { return Ok(()) };
    let record = ConfigMapRecord::of(set).inspect_err(|failure| output::message(&failure.to_string())).ok();
    let others = (1..=set.replicas).filter(|other| *other != id);
    repeat(&reason, async || {
        // The node needs none of the CLI's settings, such as the root password, so a wrong one must not stop it.
        let unknown = |failure: Failure| others.clone().map(|id| (id, PodState::Down(failure.to_string()))).collect();
        let states: Vec<_> = set.probe(others.clone(), args).await.unwrap_or_else(unknown);
        pod.check(&states, record.as_ref()).await
    })
    .await
}

async fn repeat(reason: &Reason, decide: impl AsyncFn() -> Result<Decision, Failure>) -> Result<(), Failure> {
    let mut progress = Progress::default();
    loop {
        match decide().await {
            Ok(Decision::Start) => return Ok(()),
            Ok(Decision::Wait(why)) | Err(Failure::Stopped(why)) => {
                reason.send_replace(why.clone());
                progress.report(why);
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(2 * PAUSE).await;
    }
}

/// Reports the pod as healthy but not ready, so that Kubernetes does not restart it while an operator restores a backup.
async fn serve_probes(address: &str, reason: watch::Receiver<String>) -> std::io::Result<()> {
    let not_ready = move || std::future::ready((StatusCode::SERVICE_UNAVAILABLE, reason.borrow().clone()));
    let routes = Router::new().route("/health", get(async || "ok")).fallback(not_ready);
    axum::serve(TcpListener::bind(address).await?, routes).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use d_engine_server::config::InitialClusterState;

    use super::super::{KubernetesCommand, stateful_set};
    use super::*;
    use crate::commands::{Cli, Command};

    fn configuration(flags: &str, base: RaftNodeConfig) -> RaftNodeConfig {
        let pod = pod(flags);
        pod.configuration(pod.set.id_of(&pod.pod).unwrap(), false, base).unwrap()
    }

    fn pod(flags: &str) -> PodArgs {
        let line = format!("d-engine kubernetes server --name db --namespace shop --volume /volume {flags}");
        let Command::Kubernetes(KubernetesCommand::Server(pod)) = Cli::parse_from(line.split(' ')).command else {
            panic!("{line}")
        };
        pod
    }

    #[test]
    fn a_pod_listens_in_the_address_family_of_its_cluster_unless_it_is_configured() {
        let addresses = |is_ipv6, base| {
            let config = pod("--replicas 3 --pod db-0").configuration(1, is_ipv6, base).unwrap();
            [config.cluster.listen_address.unwrap(), config.monitoring.listen_address.unwrap()]
        };
        assert_eq!(addresses(false, RaftNodeConfig::default()), ["0.0.0.0:9081", "0.0.0.0:9181"]);
        assert_eq!(addresses(true, RaftNodeConfig::default()), ["[::]:9081", "[::]:9181"]);
        let set = RaftNodeConfig::default().with_setting("test", "cluster.listen_address", "[::]:9081").unwrap();
        let set = set.with_setting("test", "monitoring.listen_address", "[::]:9181").unwrap();
        assert_eq!(addresses(false, set), ["[::]:9081", "[::]:9181"]);
    }

    #[test]
    fn a_pod_joins_under_its_ordinal_plus_one_and_never_forms_a_cluster() {
        for (pod, id, members) in [("db-0", 1, 3), ("db-2", 3, 3), ("db-4", 5, 4)] {
            let cluster = configuration(&format!("--replicas 3 --pod {pod}"), RaftNodeConfig::default()).cluster;
            assert_eq!((cluster.node_id, cluster.initial_cluster.len()), (id, members));
            assert_eq!(cluster.advertise_address, Some(format!("{pod}.db.shop.svc:9081")));
            assert_eq!(cluster.initial_cluster_state, InitialClusterState::Existing);
            for member in cluster.initial_cluster {
                assert_eq!(member.status == MemberStatus::Joining, member.id == id);
            }
        }
        let sole = configuration("--replicas 1 --pod db-0", RaftNodeConfig::default());
        assert_eq!(sole.cluster.initial_cluster_state, InitialClusterState::Existing);
        for other in ["db", "db-", "db-client-0", "other-0", "db-4294967295"] {
            assert_eq!(stateful_set(3).id_of(other), None, "{other}");
        }
    }

    #[test]
    fn a_pod_never_trusts_its_own_host() {
        assert!(!configuration("--replicas 1 --pod db-0", RaftNodeConfig::default()).access.trust_same_host);
    }

    #[test]
    fn the_quota_is_derived_from_the_memory_limit_unless_it_is_set() {
        let flags = "--replicas 1 --pod db-0 --memory-limit 3221225472";
        assert_eq!(configuration(flags, RaftNodeConfig::default()).store.max_bytes >> 20, 890);
        let explicit = RaftNodeConfig::default().with_setting("test", "store.max_bytes", "50000000").unwrap();
        assert_eq!(configuration(flags, explicit).store.max_bytes, 50_000_000);
    }

    #[test]
    fn only_the_latest_data_of_a_removed_node_is_kept() {
        let volume = tempfile::tempdir().unwrap();
        for file in ["first", "second"] {
            std::fs::create_dir_all(volume.path().join(DATA).join(file)).unwrap();
            let kept = std::fs::read_dir(set_aside(volume.path()).unwrap()).unwrap();
            assert_eq!(kept.map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(), [file]);
            assert!(!volume.path().join(DATA).exists());
        }
    }
}
