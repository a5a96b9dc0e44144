//! `d-engine server`: from flags and a file to a running node.

mod dev_cluster;
mod launched;
mod launcher;
pub(crate) mod test_cluster;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_cli_common::signals::{Hangup, ListenError, STOP_REQUEST_WINDOW, listen};
use d_engine_server::config::{ConfigError, InitialMember, RaftNodeConfig};
use d_engine_server::consensus::{MembershipRefused, StartError};
use d_engine_server::engine::Engine;
use d_engine_server::limits::ABANDON_TIMEOUT;
use d_engine_server::node::{self, Node, NodeError};
use d_engine_server::services::raise_open_files_limit;
use d_engine_server::tls::Tls;
use rustix::process::Signal;

use self::dev_cluster::{DevCluster, NODES_MAX};
use self::launched::{DEV_DIRECTORY_PREFIX, LauncherWatch, StatusFile};
use crate::args::{OutputFormat, trimmed};
use crate::failure::Failure;
use crate::logging::LogFormat;
use crate::otlp::OtlpExport;
use crate::umask::deny_other_users;
use crate::{logging, settings, systemd};

/// openraft logs every step, every failed attempt to reach a peer, and an error for each message that arrives during a
/// graceful stop. The node logs the failures that matter itself.
const QUIET_MODULES: &str = "openraft=off";

const READY_PERIOD: Duration = Duration::from_millis(20);

/// How long threads may take to end after the node.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to close its data after it was told to stop.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Startup {
    pub(crate) log_format: LogFormat,
    /// Unless the environment sets another.
    pub(crate) log_level: &'static str,
    pub(crate) only_checks: bool,
    /// Whether the server stands in for etcd.
    pub(crate) is_etcd: bool,
    /// Where a node of a local cluster tells its launcher that it is ready.
    pub(crate) status_file: Option<StatusFile>,
}

/// Flags override environment variables (D_ENGINE__CLUSTER__NODE_ID=1), which override --config, which overrides the
/// file that CONFIG_PATH names
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// TOML configuration file
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
    /// Run a single node for development, in a temporary data directory that is deleted on exit
    #[arg(long, conflicts_with_all = ["config", "data_dir", "initial_cluster"])]
    dev: bool,
    /// With --dev, run a local cluster of 1 to 9 processes on consecutive ports, and print their endpoints and process
    /// IDs; a killed node restarts after 10 seconds
    #[arg(long, value_name = "COUNT", requires = "dev", allow_negative_numbers = true, value_parser = node_count)]
    #[arg(conflicts_with_all = ["config", "data_dir", "initial_cluster", "initial_cluster_state"])]
    #[arg(conflicts_with_all = ["node_id", "advertise_address", "leader_priority", "check_config"])]
    nodes: Option<u16>,
    /// Run as a node of the development or test cluster in this directory
    #[arg(long, hide = true, conflicts_with = "dev")]
    dev_cluster_dir: Option<PathBuf>,
    /// ID of this node, or its host name to look the ID up in --initial-cluster
    #[arg(long, value_name = "ID|HOST")]
    node_id: Option<String>,
    /// Address to listen on for clients and peers; port 0 picks a free port and logs it
    #[arg(long, value_name = "HOST:PORT")]
    listen_address: Option<String>,
    /// Address of this node to advertise to clients
    #[arg(long, value_name = "HOST:PORT")]
    advertise_address: Option<String>,
    /// Members of a new cluster, including this node; use the same list on every node
    #[arg(long, value_name = "ID=HOST:PORT,...", num_args = 1..)]
    initial_cluster: Vec<String>,
    /// With `existing`, nodes without data never bootstrap a new cluster, for example when a volume is not mounted; a
    /// single node needs it to accept other members
    #[arg(long, value_name = "new|existing")]
    initial_cluster_state: Option<String>,
    /// Leadership moves to the healthy voter with the highest priority [default: 0]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    leader_priority: Option<String>,
    /// Replace this member automatically when its data is lost or corrupt; set it on every member
    #[arg(long)]
    self_replacement: bool,
    /// Serve clients and members on other hosts without TLS and credentials; `d-engine init` creates a secure cluster
    /// instead
    #[arg(long)]
    insecure: bool,
    /// Data directory; required unless the configuration sets it, or with --dev
    #[arg(long, value_name = "PATH")]
    data_dir: Option<String>,
    /// Address to serve metrics and health checks on, over HTTP; port 0 picks a free port
    #[arg(long, value_name = "HOST:PORT")]
    monitoring_address: Option<String>,
    /// OpenTelemetry collector to send traces to, over OTLP (gRPC)
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String>,
    /// Format of the log on standard error; D_ENGINE_LOG or RUST_LOG sets the level (default: info)
    #[arg(long, value_name = "FORMAT", default_value = "text", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(LogFormat)))]
    log_format: LogFormat,
    /// Validate the configuration and the files it names, print each effective value with its source, and exit
    #[arg(long)]
    check_config: bool,
}

impl ServerArgs {
    fn configuration(&self, dev_directory: Option<&Path>) -> Result<RaftNodeConfig, ConfigError> {
        let mut config = match (dev_directory, &self.config) {
            (Some(directory), _) => {
                let defaults = RaftNodeConfig::default().with_exposure_variables()?.without_environment("--dev");
                defaults.with_setting("--dev", "cluster.db_root_dir", &directory.to_string_lossy())?
            }
            (None, Some(path)) => RaftNodeConfig::new()?.with_override_config(path)?,
            (None, None) => RaftNodeConfig::new()?,
        };
        let members = (!self.initial_cluster.is_empty()).then(|| self.initial_cluster.join(","));
        for (flag, key, value) in [
            ("--listen-address", "cluster.listen_address", &self.listen_address),
            ("--advertise-address", "cluster.advertise_address", &self.advertise_address),
            ("--initial-cluster", "cluster.initial_cluster", &members),
            ("--initial-cluster-state", "cluster.initial_cluster_state", &self.initial_cluster_state),
            ("--leader-priority", "cluster.leader_priority", &self.leader_priority),
            ("--self-replacement", "cluster.self_replacement", &self.self_replacement.then(|| "true".to_owned())),
            ("--insecure", "access.insecure", &self.insecure.then(|| "true".to_owned())),
            ("--data-dir", "cluster.db_root_dir", &self.data_dir),
            ("--monitoring-address", "monitoring.listen_address", &self.monitoring_address),
            ("--otlp-endpoint", "monitoring.otlp_endpoint", &self.otlp_endpoint),
        ] {
            if let Some(value) = value {
                config = config.with_setting(flag, key, value)?;
            }
        }
        if let Some(typed) = &self.node_id {
            let on_host = member_on(typed, &config.cluster.initial_cluster).map(|id| id.to_string());
            config = config.with_setting("--node-id", "cluster.node_id", on_host.as_ref().unwrap_or(typed))?;
        }
        let config = config.validate()?;
        // `--dev` has warned of them, as of every other variable that it ignores.
        if dev_directory.is_some() { Ok(config) } else { config.check_etcd_variables()?.require_data_directory() }
    }
}

fn node_count(typed: &str) -> Result<u16, String> {
    let count = typed.trim().parse().ok().filter(|count| (1..=NODES_MAX).contains(count));
    count.ok_or_else(|| format!("expected a number from 1 to {NODES_MAX}; a failover needs at least 3 nodes"))
}

/// The only member on the host of this name, which may be the first part of its full name.
fn member_on(host: &str, members: &[InitialMember]) -> Option<u32> {
    let host = host.trim();
    if host.parse::<u32>().is_ok() {
        return None;
    }
    let is_there = |member: &&InitialMember| {
        let rest = member.address.strip_prefix(host);
        rest.is_some_and(|rest| rest.starts_with(['.', ':']))
    };
    let mut found = members.iter().filter(is_there);
    found.next().filter(|_| found.next().is_none()).map(|member| member.id)
}

pub(crate) fn run(args: &ServerArgs, format: OutputFormat) -> Result<(), Failure> {
    let dev_directory = if args.dev {
        let created = tempfile::Builder::new().prefix(DEV_DIRECTORY_PREFIX).tempdir();
        Some(created.map_err(Failure::io("cannot create a temporary directory"))?)
    } else {
        None
    };
    let directory = dev_directory.as_ref().map(tempfile::TempDir::path);
    let config = args.configuration(directory).map_err(|error| Failure::Usage(format!("configuration: {error}")))?;
    if let Some((nodes, directory)) = args.nodes.zip(directory) {
        // The nodes log to files.
        settings::print_warnings(&config.warnings);
        return DevCluster { nodes, config: &config, directory, log_format: args.log_format }.run(format);
    }
    let _launcher_watch = args.dev_cluster_dir.as_deref().map(LauncherWatch::start).transpose()?;
    let startup = Startup {
        log_format: args.log_format,
        log_level: "info",
        only_checks: args.check_config,
        is_etcd: false,
        status_file: args.dev_cluster_dir.as_ref().map(|directory| StatusFile::of(directory, config.cluster.node_id)),
    };
    serve(&config, &startup, format)
}

/// Runs a server with a validated configuration until it is told to stop.
pub(crate) fn serve(config: &RaftNodeConfig, startup: &Startup, format: OutputFormat) -> Result<(), Failure> {
    deny_other_users();
    raise_open_files_limit();
    // Measured: with as many workers as cores, workers and storage threads get in each other's way.
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.runtime.worker_threads.filter(|&threads| threads > 0).unwrap_or(workers))
        .enable_all()
        .build()
        .map_err(Failure::io("cannot start the runtime"))?;
    let export = {
        let _within = runtime.enter();
        OtlpExport::start(config.cluster.node_id, &config.monitoring)?
    };
    if startup.only_checks {
        let warnings = node::check(config).map_err(|error| cannot_start(&error, config))?;
        return settings::print(config, &warnings, format);
    }
    let filter = format!("{},{QUIET_MODULES}", startup.log_level);
    let logging = logging::start(startup.log_format, &filter, config.cluster.log_dir.as_deref(), export.as_ref())
        .map_err(|error| Failure::Server(format!("{}: {error}", config.origin("cluster.log_dir"))))?;
    let mut started = false;
    let ended = match runtime.block_on(run_node(config, startup, &mut started)) {
        // As etcd does, so that a supervisor does not restart the member, and with the words that scripts look for.
        Err(Failure::Removed(reason)) if startup.is_etcd => {
            tracing::warn!(reason, "the member has been permanently removed from the cluster");
            Ok(())
        }
        ended => ended,
    };
    // Before the runtime ends, which sends the last spans.
    drop(export);
    // Threads that a fault left behind, that still load the data, or that wait for a hung disk must not keep the process
    // alive.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    if started && ended.is_err() && node::recovers_by_restart(config) {
        tracing::warn!("self-replacement: restarting to move the corrupt data aside");
        drop(logging);
        restart();
    }
    ended
}

/// Starts a node, sets `started`, and runs the node until it fails or a signal stops it.
async fn run_node(config: &RaftNodeConfig, startup: &Startup, started: &mut bool) -> Result<(), Failure> {
    // Before anything slow: from here on a signal means a graceful stop.
    let mut stop_requested = pin!(stop_signal()?);
    let reloads = Hangup::listen()?;
    let node = tokio::select! {
        node = Node::start(config.clone()) => node,
        // Starting may take minutes more, and a node that has not started has no leadership to transfer.
        () = &mut stop_requested => return Ok(()),
    };
    let node = node.map_err(|error| {
        if matches!(membership_refusal(&error), Some(MembershipRefused::Removed { .. })) {
            return Failure::Removed(error.to_string());
        }
        let failure = cannot_start(&error, config);
        // The failure is printed on standard error anyway, but not as JSON, and not into the log files.
        if startup.log_format == LogFormat::Json || config.cluster.log_dir.is_some() {
            tracing::error!("{failure}");
        }
        failure
    })?;
    *started = true;
    if let Some(engine) = node.engine() {
        tokio::spawn(systemd::report_start(engine.clone()));
        if let Some(file) = startup.status_file.clone() {
            tokio::spawn(file.report(engine.clone()));
        }
        if startup.is_etcd {
            tokio::spawn(log_when_ready(engine.clone()));
        }
    }
    tokio::spawn(reload_on_sighup(reloads, node.all_tls().cloned().collect(), node.engine().cloned()));
    let ended = run_bounded(node, stop_requested).await.ok_or_else(|| {
        Failure::Server(format!(
            "the node did not stop within {CLOSING_TIMEOUT:?}: check its disk; the next start replays the log"
        ))
    })?;
    ended.map_err(|error| match membership_refusal(&error) {
        Some(MembershipRefused::LostDirectory { node_id, .. }) if startup.is_etcd => Failure::Server(format!(
            "stopped: the cluster knows member {node_id:x} by a data directory that this node does not have, and a \
             member must not vote without its data; mount its volume, or run `etcdctl member remove {node_id:x}` and \
             `etcdctl member add`, and start this node with the flags that the latter prints"
        )),
        Some(MembershipRefused::Removed { .. }) => Failure::Removed(format!("stopped after a fatal error: {error}")),
        _ => Failure::Server(format!("stopped after a fatal error: {error}")),
    })
}

fn membership_refusal(error: &NodeError) -> Option<&MembershipRefused> {
    if let NodeError::Consensus(StartError::Refused(refusal)) = error { Some(refusal) } else { None }
}

/// As [`Node::run_until`], but does not wait for a hung disk. `None` if the node was told to stop and did not in time.
async fn run_bounded(node: Node, stop_requested: impl Future<Output = ()>) -> Option<Result<(), NodeError>> {
    let failure = node.engine().map(|engine| engine.consensus().failure());
    let abandoned = async {
        let failure =
            failure?.wait_for(|failure| !matches!(failure, None | Some(StartError::Stopped))).await.ok()?.clone();
        tokio::time::sleep(ABANDON_TIMEOUT).await;
        failure
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let overdue = async {
        stop_requested.await;
        drop(stop);
        tokio::time::sleep(CLOSING_TIMEOUT).await;
    };
    tokio::select! {
        ended = node.run_until(async { stopped.await.unwrap_or(()) }) => Some(ended),
        Some(failure) = abandoned => Some(Err(failure.into())),
        () = overdue => None,
    }
}

/// Runs the same command again in this process, so that nothing of the failed node stays in memory. Returns only if
/// that fails; a supervisor's restart has the same effect.
fn restart() {
    if let Ok(binary) = std::env::current_exe() {
        let _ = std::process::Command::new(binary).args(std::env::args_os().skip(1)).exec();
    }
}

/// Logs the lines that scripts and test frameworks for etcd wait for.
async fn log_when_ready(engine: Engine) {
    while engine.problem().is_some() {
        tokio::time::sleep(READY_PERIOD).await;
    }
    // Bitnami's scripts take this line as proof that the member was not removed, which a connection alone is not.
    let consensus = engine.consensus();
    if consensus.membership().voters().any(|voter| voter != consensus.node_id()) {
        tracing::info!("established TCP streaming connection with remote peer");
    }
    tracing::info!("ready to serve client requests");
}

fn cannot_start(error: &NodeError, config: &RaftNodeConfig) -> Failure {
    Failure::Server(format!("cannot start: {}", error.explain(config)))
}

/// Ready at the first SIGTERM or SIGINT, or when the terminal is closed. A later SIGTERM or SIGINT ends the process at
/// once.
fn stop_signal() -> Result<impl Future<Output = ()>, ListenError> {
    let (mut terminate, mut interrupt) = (listen(Signal::TERM)?, listen(Signal::INT)?);
    let mut hangup = Hangup::listen()?;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = hangup.ends() => {}
        }
        // The node may have ended by itself, and dropped the receiver.
        let _ = stop.send(());
        tokio::time::sleep(STOP_REQUEST_WINDOW).await;
        // New streams see only signals that arrive from now on.
        let (Ok(mut terminate), Ok(mut interrupt)) = (listen(Signal::TERM), listen(Signal::INT)) else {
            return;
        };
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        node::exit_immediately(130);
    });
    Ok(async move {
        let _ = stopped.await;
    })
}

/// Reloads the certificates, the access file and the JWT keys at every SIGHUP that asks for it.
async fn reload_on_sighup(mut hangup: Hangup, tls: Vec<Arc<Tls>>, engine: Option<Engine>) {
    loop {
        hangup.reloads().await;
        let has_jwt_keys = engine.as_ref().is_some_and(Engine::reload_jwt_keys);
        tls.iter().for_each(|tls| tls.ask_for_reload());
        if tls.is_empty() && !has_jwt_keys {
            tracing::info!("SIGHUP changes nothing: this server has no TLS certificates or JWT keys to reload");
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command};

    fn configuration(line: &str) -> Result<RaftNodeConfig, ConfigError> {
        let Command::Server(mut args) = Cli::parse_from(line.split(' ')).command else { panic!("{line}") };
        if !args.dev {
            args.data_dir.get_or_insert_with(|| "data".to_owned());
        }
        args.configuration(args.dev.then_some(std::path::Path::new("/tmp/dev")))
    }

    #[test]
    fn flags_alone_are_a_configuration() {
        let config = configuration(
            "d-engine server --node-id 2 --initial-cluster 1=127.0.0.1:9181,2=127.0.0.1:9182 --data-dir /tmp/a\"b \
             --monitoring-address 127.0.0.1:9282",
        )
        .unwrap();
        assert_eq!(config.cluster.node_id, 2);
        assert_eq!(config.cluster.listen_address.as_deref(), Some("127.0.0.1:9182"));
        assert_eq!(config.cluster.initial_cluster.len(), 2);
        assert_eq!(config.cluster.db_root_dir, PathBuf::from("/tmp/a\"b"));
        assert_eq!(config.monitoring.listen_address.as_deref(), Some("127.0.0.1:9282"));
        let config = configuration("d-engine server --initial-cluster 1=127.0.0.1:9181 2=127.0.0.1:9182 --node-id 2");
        assert_eq!(config.unwrap().cluster.initial_cluster.len(), 2, "in words of their own");
    }

    #[test]
    fn a_node_finds_its_number_by_the_name_of_its_host() {
        let id = |host: &str| {
            let members = "1=n-1.example:9081,2=n-10.example:9081,3=n-3:9081,4=two:9081,5=two:9082,6=10.0.0.1:9081";
            let config = configuration(&format!("d-engine server --initial-cluster {members} --node-id {host}"));
            config.map(|config| config.cluster.node_id)
        };
        for (host, expected) in [("n-1", 1), ("n-1.example", 1), ("n-10", 2), ("n-3", 3), ("10.0.0.1", 6), ("2", 2)] {
            assert_eq!(id(host).unwrap(), expected, "{host}");
        }
        for unclear in ["n", "two", "n-4"] {
            let error = id(unclear).unwrap_err().to_string();
            assert!(error.contains("--node-id"), "{unclear}: {error}");
        }
    }

    #[test]
    fn a_refused_flag_is_named() {
        let error = configuration("d-engine server --node-id 3 --initial-cluster 1=127.0.0.1:9181").unwrap_err();
        assert!(error.to_string().contains("--"), "{error}");
        let error = configuration("d-engine server --config /nowhere/n1.toml").unwrap_err();
        assert!(error.to_string().contains("/nowhere/n1.toml"), "{error}");
    }

    #[test]
    fn leader_priority_is_a_whole_number_from_0() {
        assert_eq!(configuration("d-engine server --leader-priority 7").unwrap().cluster.leader_priority, 7);
        for wrong in ["-1", "high", "1.5"] {
            let error = configuration(&format!("d-engine server --leader-priority {wrong}")).unwrap_err();
            assert!(error.to_string().contains("--leader-priority"), "{error}");
        }
    }

    #[test]
    fn wrong_number_of_nodes_is_rejected_with_the_reason() {
        for (flags, reason) in [
            ("--dev --nodes 0", "from 1 to 9"),
            ("--dev --nodes 10", "from 1 to 9"),
            ("--dev --nodes -1", "from 1 to 9"),
            ("--dev --nodes three", "from 1 to 9"),
            ("--nodes 3", "--dev"),
            ("--nodes 3 --data-dir data", "--data-dir"),
            ("--dev --nodes 3 --node-id 2", "--node-id"),
        ] {
            let error = Cli::try_parse_from(format!("d-engine server {flags}").split(' ')).err().unwrap();
            assert!(error.to_string().contains(reason), "{flags}: {error}");
        }
    }

    #[test]
    fn a_dev_node_needs_nothing() {
        let config = configuration("d-engine server --dev --listen-address 127.0.0.1:9999").unwrap();
        assert_eq!(config.cluster.db_root_dir, PathBuf::from("/tmp/dev"));
        assert_eq!(config.cluster.listen_address.as_deref(), Some("127.0.0.1:9999"));
    }
}
