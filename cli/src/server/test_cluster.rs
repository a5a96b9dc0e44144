//! `d-engine test-cluster`: the cluster behind the test helpers of all clients, which control it with lines on the
//! standard input and output. docs/internals/clients.md has the protocol.
//!
//! It restarts nothing by itself, and never outlives the test process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use clap::{Parser, value_parser};
use d_engine_cli_common::signals::EndSignals;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getppid, kill_process, setsid, waitid};
use socket2::{Domain, Socket, Type};
use tokio::sync::mpsc;

use super::launched::check_directory;
use super::launcher::{self, Node, POLL_PERIOD, StartFailure, variable};
use crate::failure::Failure;
use crate::{output, runtime};

/// How long the nodes may take to become ready, and one of them to stop or pause; generous, for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);

const PARENT_CHECK_PERIOD: Duration = Duration::from_millis(200);

/// How many commands may wait for their turn. Beyond that, even `close` waits.
const COMMANDS_MAX: usize = 1024;

/// Run a local cluster for a client's test helper, which controls it through the standard input
#[derive(Debug, Parser)]
#[command(name = "d-engine test-cluster")]
pub(crate) struct TestClusterArgs {
    /// Existing directory for the data and the logs, which is deleted at the end
    #[arg(long, value_name = "PATH")]
    directory: PathBuf,
    /// Number of nodes
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    nodes: u16,
    /// Configuration key of every node
    #[arg(long = "setting", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, OsString)>,
    /// Further arguments of `d-engine server`
    #[arg(last = true)]
    server_arguments: Vec<OsString>,
}

fn setting(typed: &str) -> Result<(String, OsString), &'static str> {
    typed.split_once('=').map(|(key, value)| variable(key, value)).ok_or("expected KEY=VALUE")
}

impl TestClusterArgs {
    /// The arguments, if this process runs a test cluster. It is not among the other commands, because those validate
    /// the `D_ENGINE_*` variables, which here belong to the application under test.
    pub(crate) fn of_process() -> Option<Self> {
        let mut arguments = std::env::args_os().skip(1).peekable();
        (arguments.peek()? == "test-cluster").then(|| Self::parse_from(arguments))
    }

    /// Runs the cluster until it is closed. Neither a node nor the directory outlives this call.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let parent = getppid();
        check_directory(&self.directory)?;
        // Ctrl-C is for the test process, which may handle it, or need the cluster while it shuts down. This fails only
        // if the process already has a group of its own.
        let _ = setsid();
        let ended = runtime::without_logging().and_then(|runtime| runtime.block_on(self.run_until_closed(parent)));
        let _ = fs::remove_dir_all(&self.directory);
        ended.or_else(|failure| {
            output::bytes(format!("failed\n{failure}\n").as_bytes())?;
            Err(Failure::Server("the test cluster has failed".to_owned()))
        })
    }

    async fn run_until_closed(&self, parent: Option<Pid>) -> Result<(), Failure> {
        let mut signals = EndSignals::listen()?;
        let (sender, mut commands) = mpsc::channel(COMMANDS_MAX);
        let (reading, closed) = tokio::sync::oneshot::channel::<()>();
        let read = move || {
            let _reading = reading;
            let mut lines = io::stdin().lines().map_while(Result::ok).take_while(|line| line != "close");
            let _ = lines.try_for_each(|line| sender.blocking_send(line));
        };
        std::thread::Builder::new().spawn(read).map_err(Failure::io("cannot start a thread"))?;
        // A forked child of the test process keeps the pipe open, so the end of the input is not enough.
        let orphaned = async {
            while getppid() == parent {
                tokio::time::sleep(PARENT_CHECK_PERIOD).await;
            }
        };
        let running = async {
            let mut cluster = self.start().await?;
            let endpoints: Vec<_> = cluster.nodes.iter().map(|node| node.endpoint.to_string()).collect();
            output::line(&format!("ready {} {}", env!("CARGO_PKG_VERSION"), endpoints.join(",")))?;
            while let Some(command) = commands.recv().await {
                output::line(&match cluster.execute(&command).await {
                    Ok(()) => format!("ok {}", cluster.states()),
                    Err(problem) => format!("error {problem}"),
                })?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            _ = closed => Ok(()),
            _ = signals.next() => Ok(()),
            () = orphaned => Ok(()),
            ended = running => ended,
        }
    }

    async fn start(&self) -> Result<Cluster, Failure> {
        let reserved = (0..self.nodes).map(|_| reserve_port()).collect::<io::Result<(Vec<_>, Vec<_>)>>();
        let (addresses, reservations) = reserved.map_err(Failure::io("cannot find a free port"))?;
        let mut nodes = launcher::prepare(&self.directory, &addresses)?;
        for node in &mut nodes {
            node.arguments.extend_from_slice(&self.server_arguments);
            node.variables = self.settings.iter().cloned().collect();
            node.start()?;
        }
        let mut message = match launcher::wait_until_ready(&mut nodes, TIMEOUT).await {
            Ok(()) => {
                return Ok(Cluster { states: vec![State::Running; nodes.len()], nodes, _reservations: reservations });
            }
            Err(StartFailure::Exited { index, status }) => format!("a node has exited\nnode {index}: {status}"),
            Err(StartFailure::TimedOut { index, problem }) => {
                format!("node {index} is not ready after {TIMEOUT:?}: {problem}")
            }
        };
        for (index, node) in nodes.iter().enumerate() {
            let log = fs::read(&node.log).unwrap_or_default();
            message += &format!("\nlog of node {index}:\n{}", String::from_utf8_lossy(&log).trim_end());
        }
        Err(Failure::Server(message))
    }
}

/// Chooses a loopback port that the system gives to no other process, not even while its node is stopped.
///
/// On Linux, a socket that is bound but does not listen reserves the port for as long as it is open. Elsewhere, the node
/// could not bind beside it. There, a closed connection in `TIME_WAIT` reserves the port during the start.
fn reserve_port() -> io::Result<(SocketAddr, Option<Socket>)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    // Only now, because some kernels would otherwise choose a port that another cluster has reserved.
    socket.set_reuse_address(true)?;
    let address = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    if cfg!(target_os = "linux") {
        return Ok((address, Some(socket)));
    }
    socket.listen(1)?;
    let _connection = TcpStream::connect(address)?;
    drop(socket.accept()?);
    Ok((address, None))
}

#[derive(Clone, Copy)]
enum State {
    Running,
    Paused,
    /// A command has ended it.
    Stopped,
    /// It has ended without a command, and its log says why.
    Failed,
}

struct Cluster {
    nodes: Vec<Node>,
    /// One for each node.
    states: Vec<State>,
    _reservations: Vec<Option<Socket>>,
}

impl Cluster {
    /// Returns once the command has taken effect. The error is for the author of the test.
    async fn execute(&mut self, command: &str) -> Result<(), String> {
        if command == "status" {
            return Ok(());
        }
        let mut words = command.splitn(3, ' ');
        let (verb, number, settings) = (words.next().unwrap_or_default(), words.next(), words.next());
        let index = number.and_then(|number| number.parse().ok()).filter(|&index: &usize| index < self.nodes.len());
        let index = index.ok_or_else(|| format!("`{command}` names no node from 0 to {}", self.nodes.len() - 1))?;
        let (node, state) = (&mut self.nodes[index], &mut self.states[index]);
        let late = |what: &str| format!("node {index} has not {what} within {TIMEOUT:?}");
        match (verb, settings) {
            ("kill", None) => {
                node.kill();
                *state = State::Stopped;
            }
            ("stop", None) => {
                send(node, Signal::TERM);
                send(node, Signal::CONT);
                *state = State::Running;
                eventually(|| node.reap().is_some() || node.process().is_none()).await.ok_or_else(|| late("exited"))?;
                *state = State::Stopped;
            }
            ("pause" | "resume", None) if node.process().is_none() => {}
            ("pause", None) => {
                send(node, Signal::STOP);
                *state = State::Paused;
                // Until each of its threads has stopped, the node may still respond.
                eventually(|| !is_executing(node)).await.ok_or_else(|| late("paused"))?;
            }
            ("resume", None) => {
                send(node, Signal::CONT);
                *state = State::Running;
            }
            ("restart", settings) => {
                if let Some(settings) = settings {
                    let settings: BTreeMap<String, String> = serde_json::from_str(settings)
                        .map_err(|error| format!("the settings are not a JSON object of strings: {error}"))?;
                    node.variables = settings.iter().map(|(key, value)| variable(key, value)).collect();
                }
                *state = State::Stopped;
                node.start().map_err(|failure| failure.to_string())?;
                *state = State::Running;
            }
            _ => return Err(format!("d-engine {} has no command `{command}`", env!("CARGO_PKG_VERSION"))),
        }
        Ok(())
    }

    /// A word for each node.
    fn states(&mut self) -> String {
        let word = |(node, state): (&mut Node, &mut State)| {
            if node.reap().is_some() {
                *state = State::Failed;
            }
            match state {
                State::Running => "running",
                State::Paused => "paused",
                State::Stopped => "stopped",
                State::Failed => "failed",
            }
        };
        self.nodes.iter_mut().zip(&mut self.states).map(word).collect::<Vec<_>>().join(" ")
    }
}

fn send(node: &Node, signal: Signal) {
    // It fails only if the process has just exited.
    let _ = node.process().map(|child| kill_process(Pid::from_child(child), signal));
}

/// Whether the node has neither paused nor exited.
fn is_executing(node: &Node) -> bool {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    node.process().is_some_and(|child| matches!(waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(None)))
}

/// `None` if the condition does not hold in time.
async fn eventually(mut condition: impl FnMut() -> bool) -> Option<()> {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.ok()
}
