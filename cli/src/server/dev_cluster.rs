//! `d-engine server --dev --nodes N`: a local cluster of child processes in one temporary directory.
//!
//! This process restarts a node that was killed, and kills all nodes when it is told to stop.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use d_engine_cli_common::signals::EndSignals;
use d_engine_common::text::{self, visible};
use d_engine_server::config::{DEFAULT_LISTEN_ADDRESS, RaftNodeConfig};
use serde::Serialize;
use tokio::time::Instant;

use super::launcher::{self, Node, StartFailure, local, variable};
use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::logging::{LEVEL_VARIABLE, LogFormat};
use crate::{output, runtime, table};

pub(super) const NODES_MAX: u16 = 9;

/// How long a killed node stays down: enough to look at the cluster without it.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

const CHECK_PERIOD: Duration = Duration::from_millis(100);

/// How long the nodes may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How much of a failed node's log is searched for its last line.
const LOG_TAIL_BYTES: u64 = 8 << 10;

pub(super) struct DevCluster<'a> {
    pub(super) nodes: u16,
    /// Validated. Its addresses are those of the first node.
    pub(super) config: &'a RaftNodeConfig,
    /// An empty directory, which the caller deletes.
    pub(super) directory: &'a Path,
    pub(super) log_format: LogFormat,
}

/// By node ID. Empty without `--monitoring-address`.
type MonitoringAddresses = BTreeMap<u32, SocketAddr>;

#[derive(Serialize)]
struct NodeJson {
    id: u32,
    endpoint: String,
    monitoring_address: Option<String>,
    pid: u32,
    log: String,
}

impl DevCluster<'_> {
    /// Runs the cluster until a signal asks for its end, or all nodes have failed. No node outlives this call.
    pub(super) fn run(&self, format: OutputFormat) -> Result<(), Failure> {
        runtime::without_logging()?.block_on(async {
            let mut signals = EndSignals::listen()?;
            let (mut nodes, monitoring) = self.prepare()?;
            let running = async {
                nodes.iter_mut().try_for_each(Node::start)?;
                let ready = launcher::wait_until_ready(&mut nodes, START_TIMEOUT).await;
                ready.map_err(|failure| cannot_start(&nodes, failure))?;
                print_cluster(&nodes, &monitoring, self.directory, format)?;
                supervise(&mut nodes, &monitoring, format).await
            };
            tokio::select! {
                biased;
                _ = signals.next() => Ok(()),
                failed = running => failed,
            }
        })
    }

    fn prepare(&self) -> Result<(Vec<Node>, MonitoringAddresses), Failure> {
        let first = self.config.cluster.listen_address.as_deref().unwrap_or(DEFAULT_LISTEN_ADDRESS);
        // Held until all addresses are chosen, so that no two are the same.
        let mut listeners = Vec::new();
        let addresses = self.reserve("--listen-address", first, &mut listeners)?;
        let monitoring = self.config.monitoring.listen_address.as_deref();
        let monitoring = monitoring.map(|first| self.reserve("--monitoring-address", first, &mut listeners));
        let monitoring: MonitoringAddresses = (1..).zip(monitoring.transpose()?.unwrap_or_default()).collect();
        let mut nodes = launcher::prepare(self.directory, &addresses)?;
        for node in &mut nodes {
            let flags = [
                monitoring.get(&node.id).map(|address| format!("--monitoring-address={address}")),
                self.config.monitoring.otlp_endpoint.as_ref().map(|url| format!("--otlp-endpoint={url}")),
                self.config.access.insecure.then(|| "--insecure".to_owned()),
                (self.log_format == LogFormat::Json).then(|| "--log-format=json".to_owned()),
            ];
            node.arguments.extend(flags.into_iter().flatten().map(Into::into));
            // The two variables that `--dev` respects, and for which there is no flag.
            let distrusts = !self.config.access.trust_same_host;
            node.variables.extend(distrusts.then(|| variable("access.trust_same_host", "false")));
            node.variables.extend(std::env::var_os(LEVEL_VARIABLE).map(|level| (LEVEL_VARIABLE.to_owned(), level)));
        }
        Ok((nodes, monitoring))
    }

    /// Binds a port for each node: consecutive ones from that of `first`, or free ones if that is 0.
    fn reserve(&self, flag: &str, first: &str, listeners: &mut Vec<TcpListener>) -> Result<Vec<SocketAddr>, Failure> {
        let resolved = first.to_socket_addrs().ok().and_then(|addresses| addresses.min());
        let first = resolved.ok_or_else(|| Failure::Usage(format!("{flag}: cannot resolve {}", visible(first))))?;
        let (nodes, step) = (self.nodes, u16::from(first.port() != 0));
        if first.port().checked_add((nodes - 1) * step).is_none() {
            return Err(Failure::Usage(format!(
                "{flag}: {nodes} nodes need {nodes} consecutive ports from {}, but the highest port is 65535",
                first.port()
            )));
        }
        let bind = |index: u16| {
            let address = SocketAddr::new(first.ip(), first.port() + index * step);
            let bound = TcpListener::bind(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
            let (address, listener) = bound.map_err(|error| {
                let remedy = match error.kind() {
                    io::ErrorKind::AddrInUse => format!(
                        "The nodes use consecutive ports: choose another first port with {flag}, or pass {flag} {} \
                         for free ports",
                        SocketAddr::new(first.ip(), 0)
                    ),
                    _ => format!("Pass another {flag}"),
                };
                Failure::Server(format!(
                    "cannot start node {}: cannot listen on {address}: {error}. {remedy}",
                    index + 1
                ))
            })?;
            listeners.push(listener);
            Ok(address)
        };
        (0..nodes).map(bind).collect()
    }
}

impl NodeJson {
    /// `None` unless the node runs.
    fn of(node: &Node, monitoring: &MonitoringAddresses) -> Option<Self> {
        Some(Self {
            id: node.id,
            endpoint: node.endpoint.to_string(),
            monitoring_address: monitoring.get(&node.id).map(|address| local(*address).to_string()),
            pid: node.process()?.id(),
            log: node.log.to_string_lossy().into_owned(),
        })
    }
}

/// The last line of a node's log, where a server that fails says why.
fn last_log_line(node: &Node) -> String {
    let mut tail = Vec::new();
    // Without a log, the exit status has to do.
    let _ = File::open(&node.log).and_then(|mut log| {
        log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
        log.read_to_end(&mut tail)
    });
    let tail = String::from_utf8_lossy(&tail);
    visible(tail.lines().next_back().unwrap_or("its log is empty").trim_start_matches("d-engine: "))
}

fn cannot_start(nodes: &[Node], failure: StartFailure) -> Failure {
    Failure::Server(match failure {
        StartFailure::Exited { index, status } => {
            format!("node {} exited during startup ({status}): {}", nodes[index].id, last_log_line(&nodes[index]))
        }
        StartFailure::TimedOut { index, problem } => {
            format!("node {} is not ready after {START_TIMEOUT:?}: {problem}", nodes[index].id)
        }
    })
}

fn print_cluster(
    nodes: &[Node],
    monitoring: &MonitoringAddresses,
    directory: &Path,
    format: OutputFormat,
) -> Result<(), Failure> {
    let nodes: Vec<NodeJson> = nodes.iter().filter_map(|node| NodeJson::of(node, monitoring)).collect();
    if format == OutputFormat::Json {
        return nodes.iter().try_for_each(output::json_line);
    }
    let row = |node: &NodeJson| [node.id.to_string(), node.endpoint.clone(), node.pid.to_string()];
    table::print(["NODE", "ENDPOINT", "PID"], nodes.iter().map(row))?;
    let endpoints: Vec<&str> = nodes.iter().map(|node| node.endpoint.as_str()).collect();
    let monitoring: Vec<&str> = nodes.iter().filter_map(|node| node.monitoring_address.as_deref()).collect();
    output::line("")?;
    output::line(&format!("Logs: {}/node-*.log", text::path(directory)))?;
    if !monitoring.is_empty() {
        output::line(&format!("Metrics and health checks: {}", monitoring.join(", ")))?;
    }
    // A shell may take the brackets of an IPv6 address for a pattern.
    let quote = if endpoints.iter().any(|endpoint| endpoint.contains('[')) { "'" } else { "" };
    [
        "The cluster is ready. To use it from another terminal:",
        &format!("  export D_ENGINE_ENDPOINTS={quote}{}{quote}", endpoints.join(",")),
        "  d-engine status",
        &format!("To try a failover, kill the leader's process. A killed node restarts after {RESTART_PAUSE:?}."),
        "Ctrl-C stops all nodes and deletes their data.",
    ]
    .into_iter()
    .try_for_each(output::line)
}

/// Restarts the nodes that are killed or told to stop. One that fails by itself would only fail again.
async fn supervise(nodes: &mut [Node], monitoring: &MonitoringAddresses, format: OutputFormat) -> Result<(), Failure> {
    let mut restarts_at = BTreeMap::new();
    while !restarts_at.is_empty() || nodes.iter().any(|node| node.process().is_some()) {
        tokio::time::sleep(CHECK_PERIOD).await;
        for node in nodes.iter_mut() {
            let id = node.id;
            match node.reap() {
                // 130 is the exit code after a second SIGTERM.
                Some(status) if status.signal().is_some() || matches!(status.code(), Some(0 | 130)) => {
                    output::message(&format!("node {id} has exited ({status}); it restarts in {RESTART_PAUSE:?}"));
                    restarts_at.insert(id, Instant::now() + RESTART_PAUSE);
                }
                Some(_) => output::message(&format!("node {id} has failed and stays down: {}", last_log_line(node))),
                None if restarts_at.get(&id).is_some_and(|&at| at <= Instant::now()) => {
                    restarts_at.remove(&id);
                    restart(node, monitoring, format);
                }
                None => {}
            }
        }
    }
    Err(Failure::Server("all nodes have failed".to_owned()))
}

fn restart(node: &mut Node, monitoring: &MonitoringAddresses, format: OutputFormat) {
    if let Err(failure) = node.start() {
        output::message(&format!("{failure}; it stays down"));
    }
    let Some(node) = NodeJson::of(node, monitoring) else { return };
    // The cluster keeps running if the reader of the output has gone.
    let _ = format.print_event(&node, &format!("node {} has restarted with PID {}", node.id, node.pid));
}
