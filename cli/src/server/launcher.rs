//! The nodes of a local cluster, as child processes with one directory. The development cluster and the test cluster
//! decide when they start and end.
//!
//! This process, the launcher, holds a pipe to the standard input of each node. If the launcher is killed, the pipes
//! close, and the nodes stop and delete the directory: see [`launched`](super::launched).

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::OpenOptions;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use d_engine_server::config::{CONFIG_PATH_VARIABLE, ENVIRONMENT_PREFIX};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use super::launched::StatusFile;
use crate::failure::Failure;

/// How often the launcher looks at a node that it waits for. Every test with a cluster waits for its start.
pub(super) const POLL_PERIOD: Duration = Duration::from_millis(5);

/// A node of the cluster, with at most one process at a time. Dropping it kills the process.
pub(super) struct Node {
    pub(super) id: u32,
    pub(super) endpoint: SocketAddr,
    pub(super) log: PathBuf,
    /// The arguments of the binary.
    pub(super) arguments: Vec<OsString>,
    /// What the node gets in addition to the launcher's variables that do not configure a node.
    pub(super) variables: BTreeMap<String, OsString>,
    binary: PathBuf,
    status: StatusFile,
    process: Option<Child>,
}

/// Why a cluster has not become ready.
pub(super) enum StartFailure {
    Exited { index: usize, status: ExitStatus },
    TimedOut { index: usize, problem: String },
}

/// The nodes of a new cluster that listen on these addresses. None is started yet.
pub(super) fn prepare(directory: &Path, addresses: &[SocketAddr]) -> Result<Vec<Node>, Failure> {
    // A parent that ignores SIGCHLD passes that on. The system would then reap the nodes, and their exits would go unnoticed.
    // Tokio's handler stays when its stream is dropped.
    drop(signal(SignalKind::child()).map_err(Failure::io("cannot handle SIGCHLD"))?);
    let binary = std::env::current_exe().map_err(Failure::io("cannot find the d-engine binary"))?;
    let members: Vec<_> = (1..).zip(addresses).map(|(id, address)| format!("{id}={}", local(*address))).collect();
    let node = |(id, address): (u32, &SocketAddr)| {
        let mut arguments = vec![OsString::from("server")];
        let flags: [(&str, OsString); 5] = [
            ("--node-id", id.to_string().into()),
            ("--listen-address", address.to_string().into()),
            ("--initial-cluster", members.join(",").into()),
            ("--dev-cluster-dir", directory.into()),
            ("--data-dir", directory.join(format!("node-{id}")).into()),
        ];
        arguments.extend(flags.into_iter().flat_map(|(flag, value)| [flag.into(), value]));
        Node {
            id,
            endpoint: local(*address),
            log: directory.join(format!("node-{id}.log")),
            arguments,
            variables: BTreeMap::new(),
            binary: binary.clone(),
            status: StatusFile::of(directory, id),
            process: None,
        }
    };
    Ok((1..).zip(addresses).map(node).collect())
}

/// Where a process on this machine reaches a listener, which may be bound to all interfaces.
pub(super) fn local(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    address
}

/// The environment variable that sets a configuration key.
pub(super) fn variable(key: &str, value: &str) -> (String, OsString) {
    (format!("{ENVIRONMENT_PREFIX}{}", key.to_uppercase().replace('.', "__")), value.into())
}

/// Whether a node would read this variable, which an application has set for itself or for another cluster.
fn configures_node(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.to_uppercase().starts_with("D_ENGINE_") || name.starts_with("ETCD_") || name == CONFIG_PATH_VARIABLE
}

/// Waits for every node, because one that has not joined yet could not take part in a failover.
pub(super) async fn wait_until_ready(nodes: &mut [Node], timeout: Duration) -> Result<(), StartFailure> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some((index, status)) = nodes.iter_mut().enumerate().find_map(|(at, node)| Some((at, node.reap()?))) {
            return Err(StartFailure::Exited { index, status });
        }
        match nodes.iter().enumerate().find_map(|(index, node)| Some((index, node.status.problem()?))) {
            None => return Ok(()),
            Some((index, problem)) if Instant::now() >= deadline => {
                return Err(StartFailure::TimedOut { index, problem });
            }
            Some(_) => tokio::time::sleep(POLL_PERIOD).await,
        }
    }
}

impl Node {
    /// Starts a process, after killing the previous one.
    pub(super) fn start(&mut self) -> Result<(), Failure> {
        self.kill();
        let mut command = Command::new(&self.binary);
        for (name, _) in std::env::vars_os().filter(|(name, _)| configures_node(name)) {
            command.env_remove(name);
        }
        command.args(&self.arguments).envs(&self.variables);
        // Outside the terminal's process group, Ctrl-C reaches only the launcher. And if the launcher is killed, the
        // system continues a node that was paused with SIGSTOP.
        command.process_group(0).stdin(Stdio::piped());
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let child = log.and_then(|log| command.stdout(log.try_clone()?).stderr(log).spawn());
        self.process = Some(child.map_err(Failure::io(format!("cannot start the node at {}", self.endpoint)))?);
        Ok(())
    }

    /// `None` once the process is reaped, because another process may then have its ID.
    pub(super) fn process(&self) -> Option<&Child> {
        self.process.as_ref()
    }

    /// Returns the exit status once, after the process has ended.
    pub(super) fn reap(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        Some(status)
    }

    /// Sends SIGKILL, which also ends a paused process, and waits for the exit.
    pub(super) fn kill(&mut self) {
        if let Some(mut child) = self.process.take() {
            // An error means that it has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Its data is about to be deleted, so a graceful shutdown gains nothing.
        self.kill();
    }
}
