//! `d-engine server --dev --nodes N`: a local cluster of child processes in one temporary directory.
//!
//! This process, the launcher, restarts a node that was killed, and kills all nodes when it is told to stop. It holds a
//! pipe to the standard input of each. If the launcher itself is killed, the pipes close, and the nodes stop and delete
//! the directory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_cli_common::signals::EndSignals;
use d_engine_client::Client;
use d_engine_common::text::{self, visible};
use d_engine_proto::v1::StatusRequest;
use d_engine_server::config::{DEFAULT_LISTEN_ADDRESS, RaftNodeConfig};
use rustix::process::{Signal, getpid, kill_process};
use serde::Serialize;
use tokio::time::Instant;

use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::logging::LogFormat;
use crate::{output, runtime, table};

pub(super) const NODES_MAX: u16 = 9;

/// How long a killed node stays down: enough to look at the cluster without it.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

const CHECK_PERIOD: Duration = Duration::from_millis(100);

/// How long the nodes may take to become ready, and one of them to report its status.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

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

#[derive(Serialize)]
struct NodeJson {
    id: u16,
    endpoint: String,
    monitoring_address: Option<String>,
    pid: u32,
    log: String,
}

/// A node of the cluster. Dropping it kills its process.
struct Node {
    id: u16,
    endpoint: SocketAddr,
    monitoring_address: Option<SocketAddr>,
    log: PathBuf,
    command: Command,
    state: State,
}

enum State {
    Running(Child),
    RestartsAt(Instant),
    Down,
}

impl DevCluster<'_> {
    /// Runs the cluster until a signal asks for its end, or all nodes have failed. No node outlives this call.
    pub(super) fn run(&self, format: OutputFormat) -> Result<(), Failure> {
        runtime::without_logging()?.block_on(async {
            let mut signals = EndSignals::listen()?;
            let mut nodes = self.prepare()?;
            let running = async {
                nodes.iter_mut().try_for_each(Node::start)?;
                wait_until_ready(&mut nodes).await?;
                print_cluster(&nodes, self.directory, format)?;
                supervise(&mut nodes, format).await
            };
            tokio::select! {
                biased;
                _ = signals.next() => Ok(()),
                failed = running => failed,
            }
        })
    }

    fn prepare(&self) -> Result<Vec<Node>, Failure> {
        let binary = std::env::current_exe().map_err(Failure::io("cannot find the d-engine binary"))?;
        let first = self.config.cluster.listen_address.as_deref().unwrap_or(DEFAULT_LISTEN_ADDRESS);
        // Held until all addresses are chosen, so that no two are the same.
        let mut listeners = Vec::new();
        let addresses = self.reserve("--listen-address", first, &mut listeners)?;
        let monitoring = self.config.monitoring.listen_address.as_deref();
        let monitoring = monitoring.map(|first| self.reserve("--monitoring-address", first, &mut listeners));
        let monitoring = monitoring.transpose()?.unwrap_or_default();
        let members: Vec<_> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={}", local(*address))).collect();
        let mut monitoring = monitoring.into_iter();
        let node = |(id, address): (u16, SocketAddr)| {
            let monitoring_address = monitoring.next();
            let mut command = Command::new(&binary);
            command.args(["server", "--node-id", &id.to_string(), "--listen-address", &address.to_string()]);
            command.args(["--initial-cluster", &members.join(",")]);
            command.arg("--dev-cluster-dir").arg(self.directory);
            command.arg("--data-dir").arg(self.directory.join(format!("node-{id}")));
            command.args(monitoring_address.map(|address| format!("--monitoring-address={address}")));
            command.args(self.config.monitoring.otlp_endpoint.as_ref().map(|url| format!("--otlp-endpoint={url}")));
            command.args(self.config.access.insecure.then_some("--insecure"));
            command.args((self.log_format == LogFormat::Json).then_some("--log-format=json"));
            // Outside the terminal's process group, Ctrl-C reaches only the launcher. And if the launcher is killed, the
            // system continues a node that was paused with SIGSTOP.
            command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
            let log = self.directory.join(format!("node-{id}.log"));
            let (endpoint, monitoring_address) = (local(address), monitoring_address.map(local));
            Node { id, endpoint, monitoring_address, log, command, state: State::Down }
        };
        Ok((1..).zip(addresses).map(node).collect())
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

/// Where a process on this machine reaches a listener, which may be bound to all interfaces.
fn local(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    address
}

impl Node {
    fn start(&mut self) -> Result<(), Failure> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let child = log.and_then(|log| self.command.stderr(log).spawn());
        self.state = State::Running(child.map_err(Failure::io(format!("cannot start node {}", self.id)))?);
        Ok(())
    }

    /// Returns the exit status once, after the process has ended.
    fn reap(&mut self) -> Option<ExitStatus> {
        let State::Running(child) = &mut self.state else { return None };
        let status = child.try_wait().ok()??;
        self.state = State::Down;
        Some(status)
    }

    /// `None` unless it runs.
    fn json(&self) -> Option<NodeJson> {
        let State::Running(child) = &self.state else { return None };
        Some(NodeJson {
            id: self.id,
            endpoint: self.endpoint.to_string(),
            monitoring_address: self.monitoring_address.map(|address| address.to_string()),
            pid: child.id(),
            log: self.log.to_string_lossy().into_owned(),
        })
    }

    /// The last line of its log, where a server that fails says why.
    fn last_log_line(&self) -> String {
        let mut tail = Vec::new();
        // Without a log, the exit status has to do.
        let _ = File::open(&self.log).and_then(|mut log| {
            log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
            log.read_to_end(&mut tail)
        });
        let tail = String::from_utf8_lossy(&tail);
        visible(tail.lines().next_back().unwrap_or("its log is empty").trim_start_matches("d-engine: "))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let State::Running(child) = &mut self.state {
            // Its data is about to be deleted, so a graceful shutdown gains nothing. An error means that it has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

async fn wait_until_ready(nodes: &mut [Node]) -> Result<(), Failure> {
    let endpoints: Vec<String> = nodes.iter().map(|node| node.endpoint.to_string()).collect();
    let client = Client::builder().endpoints(endpoints.clone()).call_timeout(STATUS_TIMEOUT).build()?;
    let deadline = Instant::now() + START_TIMEOUT;
    for (id, endpoint) in (1..).zip(&endpoints) {
        loop {
            for node in nodes.iter_mut() {
                if let Some(status) = node.reap() {
                    let (id, reason) = (node.id, node.last_log_line());
                    return Err(Failure::Server(format!("node {id} exited during startup ({status}): {reason}")));
                }
            }
            let problem = match client.ask_status(endpoint, StatusRequest::default()).await {
                Ok(status) if status.ready => break,
                Ok(status) => status.problem,
                Err(error) => error.message().to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(Failure::Server(format!("node {id} is not ready after {START_TIMEOUT:?}: {problem}")));
            }
            tokio::time::sleep(CHECK_PERIOD).await;
        }
    }
    Ok(())
}

fn print_cluster(nodes: &[Node], directory: &Path, format: OutputFormat) -> Result<(), Failure> {
    let nodes: Vec<NodeJson> = nodes.iter().filter_map(Node::json).collect();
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
async fn supervise(nodes: &mut [Node], format: OutputFormat) -> Result<(), Failure> {
    while nodes.iter().any(|node| !matches!(node.state, State::Down)) {
        tokio::time::sleep(CHECK_PERIOD).await;
        for node in nodes.iter_mut() {
            let id = node.id;
            match node.reap() {
                // 130 is the exit code after a second SIGTERM.
                Some(status) if status.signal().is_some() || matches!(status.code(), Some(0 | 130)) => {
                    output::message(&format!("node {id} has exited ({status}); it restarts in {RESTART_PAUSE:?}"));
                    node.state = State::RestartsAt(Instant::now() + RESTART_PAUSE);
                }
                Some(_) => output::message(&format!("node {id} has failed and stays down: {}", node.last_log_line())),
                None if matches!(node.state, State::RestartsAt(at) if at <= Instant::now()) => restart(node, format),
                None => {}
            }
        }
    }
    Err(Failure::Server("all nodes have failed".to_owned()))
}

fn restart(node: &mut Node, format: OutputFormat) {
    if let Err(failure) = node.start() {
        node.state = State::Down;
        output::message(&format!("{failure}; it stays down"));
    }
    let Some(node) = node.json() else { return };
    // The cluster keeps running if the reader of the output has gone.
    let _ = format.print_event(&node, &format!("node {} has restarted with PID {}", node.id, node.pid));
}

/// Held by a node of a development cluster while it runs. Stops the node when the launcher is gone, and then deletes
/// the cluster's directory on drop. Every node does that, so the last one leaves nothing behind.
pub(super) struct LauncherWatch {
    directory: PathBuf,
    is_orphan: Arc<AtomicBool>,
}

impl LauncherWatch {
    pub(super) fn start(directory: &Path) -> Result<Self, Failure> {
        // The directory is deleted with all its contents, so a mistyped flag must not name another one.
        if !directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(super::DEV_DIRECTORY_PREFIX)) {
            let directory = text::path(directory);
            return Err(Failure::Usage(format!("{directory} is not the directory of a development cluster")));
        }
        let is_orphan = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&is_orphan);
        let watch = move || {
            // The launcher writes nothing, and an error means the same as the end of the pipe.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            noted.store(true, Ordering::Release);
            let _ = kill_process(getpid(), Signal::TERM);
        };
        let spawned = std::thread::Builder::new().name("d-engine-launcher".into()).spawn(watch);
        spawned.map_err(Failure::io("cannot start a thread"))?;
        Ok(Self { directory: directory.to_owned(), is_orphan })
    }
}

impl Drop for LauncherWatch {
    fn drop(&mut self) {
        if self.is_orphan.load(Ordering::Acquire) {
            // This fails if another node still writes there, and that node tries again.
            let _ = std::fs::remove_dir_all(&self.directory);
        }
    }
}
