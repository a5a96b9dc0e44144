//! One server of a cluster: its files, and how it is started and ended.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_proto::v1::Consistency;

use crate::cluster::direct::DirectNode;
use crate::cluster::endpoints::NodeEndpoint;
use crate::cluster::http;
use crate::cluster::network::PrivateNetwork;
use crate::cluster::process::{Process, bound_to_this_thread, built, d_engine};
use crate::cluster::servers::Shape;
use crate::faults::faulty::FaultPoints;
use crate::faults::proxy::Proxy;
use crate::wait;

/// Allows one bootstrap in this data directory despite the state `existing`, as `d-engine member new-cluster` does.
///
/// # Panics
/// When the directory cannot be written.
pub fn allow_new_cluster(data: &Path) {
    std::fs::create_dir_all(data).expect("the data directory can be created");
    std::fs::write(data.join("NEW_CLUSTER"), "").expect("the data directory can be written");
}

/// A node: its files, and its process while it runs.
#[derive(Debug)]
pub struct Node {
    /// Its id in the cluster.
    pub id: u32,
    /// Where clients and peers reach it.
    pub address: SocketAddr,
    /// Where it answers HTTP.
    pub http_address: SocketAddr,
    /// The proxy between the node and its clients, if the cluster was prepared with one.
    pub proxy: Option<Proxy>,
    directory: PathBuf,
    lease: Option<Duration>,
    in_namespace: bool,
    faulty: bool,
    embedding: bool,
    faults: Option<FaultPoints>,
    program: Option<PathBuf>,
    environment: Vec<(String, OsString)>,
    process: Option<Process>,
    starts: Arc<AtomicU64>,
    /// See [`lasting`](Self::lasting).
    lasting: OnceLock<DirectNode>,
}

impl Node {
    /// A node that was never started, and whose configuration is not written yet.
    pub(super) fn new(
        id: u32,
        address: SocketAddr,
        http_address: SocketAddr,
        directory: PathBuf,
        shape: &Shape,
    ) -> Self {
        Self {
            id,
            address,
            http_address,
            directory,
            proxy: None,
            lease: shape.lease,
            in_namespace: shape.network.is_some(),
            faulty: shape.faulty,
            embedding: shape.embedding,
            faults: None,
            program: None,
            environment: Vec::new(),
            process: None,
            starts: Arc::default(),
            lasting: OnceLock::new(),
        }
    }

    /// Its configuration file.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.directory.join("config.toml")
    }

    /// Its data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Everything the node has printed in all its runs.
    #[must_use]
    pub fn output(&self) -> String {
        let bytes = std::fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The file with its [`output`](Self::output).
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.join("output.log")
    }

    /// Writes its configuration with these members and `extra` TOML at the end.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn write_config(&self, members: &[(u32, SocketAddr)], extra: &str) {
        let members: Vec<String> =
            members.iter().map(|(id, address)| format!("    {{ id = {id}, address = \"{address}\" }},")).collect();
        let lease = self.lease.filter(|_| !extra.contains("[raft.read_consistency]"));
        let lease = lease.map(|lease| format!("[raft.read_consistency]\nlease_duration_ms = {}\n", lease.as_millis()));
        let text = format!(
            "[cluster]\n\
             node_id = {id}\n\
             listen_address = \"{address}\"\n\
             {advertise}\
             initial_cluster = [\n{members}\n]\n\
             db_root_dir = \"{data}\"\n\
             \n\
             {lease}\
             [monitoring]\n\
             listen_address = \"{http}\"\n\
             \n{extra}\n",
            id = self.id,
            lease = lease.unwrap_or_default(),
            address = self.address,
            advertise = self
                .proxy
                .as_ref()
                .map_or_else(String::new, |proxy| format!("advertise_address = \"{}\"\n", proxy.address())),
            members = members.join("\n"),
            data = self.data().display(),
            http = self.http_address,
        );
        std::fs::write(self.config(), text).expect("the configuration can be written");
    }

    /// Advertises `address` to clients from the next start on, if that is the node's first.
    ///
    /// # Panics
    /// When its configuration cannot be changed.
    pub fn advertise(&self, address: &str) {
        let text = std::fs::read_to_string(self.config()).expect("it has a configuration");
        let kept = text.lines().filter(|line| !line.starts_with("advertise_address"));
        let line = format!("advertise_address = {address:?}");
        let lines = kept.flat_map(|kept| if kept == "[cluster]" { vec![kept, &line] } else { vec![kept] });
        let text: Vec<&str> = lines.collect();
        std::fs::write(self.config(), text.join("\n")).expect("the configuration can be written");
    }

    /// Makes it ask to join an existing cluster from its next start on.
    ///
    /// # Panics
    /// When its configuration cannot be changed.
    pub fn joins(&self) {
        let text = std::fs::read_to_string(self.config()).expect("it has a configuration");
        let own = format!("{{ id = {}, address = \"{}\" }}", self.id, self.address);
        let joining = format!("{{ id = {}, address = \"{}\", status = \"joining\" }}", self.id, self.address);
        assert!(text.contains(&own), "node {} is in its own list", self.id);
        std::fs::write(self.config(), text.replace(&own, &joining)).expect("the configuration can be written");
    }

    /// Lets other nodes join it although it lists only itself, from its next start on. If it has no data yet, it may
    /// bootstrap once.
    ///
    /// # Panics
    /// When its configuration or its data directory cannot be changed.
    pub fn accepts_members(&self) {
        let text = std::fs::read_to_string(self.config()).expect("it has a configuration");
        let text = text.replacen("[cluster]\n", "[cluster]\ninitial_cluster_state = \"existing\"\n", 1);
        std::fs::write(self.config(), text).expect("the configuration can be written");
        if !self.data().exists() {
            allow_new_cluster(&self.data());
        }
    }

    /// Moves it to ports that are this much higher, from its next start on. The configurations of the other nodes stay
    /// as they are.
    ///
    /// # Panics
    /// When its configuration cannot be changed.
    pub fn move_by(&mut self, ports: u16) {
        let text = std::fs::read_to_string(self.config()).expect("it has a configuration");
        let mut text = text;
        for address in [&mut self.address, &mut self.http_address] {
            let before = format!("\"{address}\"");
            address.set_port(address.port() + ports);
            text = text.replace(&before, &format!("\"{address}\""));
        }
        std::fs::write(self.config(), text).expect("the configuration can be written");
    }

    /// Deletes its data, as when a disk is lost.
    ///
    /// # Panics
    /// When it runs, or its data cannot be deleted.
    pub fn lose_data(&self) {
        assert!(!self.runs(), "node {} runs", self.id);
        // One by one, as a disk of its own may be mounted there.
        for entry in std::fs::read_dir(self.data()).expect("it has data") {
            let path = entry.expect("its data can be listed").path();
            let deleted = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            deleted.expect("its data can be deleted");
        }
    }

    /// Uses this server program, such as that of another release, from the next start on.
    pub fn runs_from_now_on(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// Gives it an environment variable from its next start on.
    pub fn set_environment(&mut self, name: &str, value: impl Into<OsString>) {
        self.environment.push((name.to_owned(), value.into()));
    }

    /// Starts the process; does not wait for it.
    ///
    /// # Panics
    /// When it runs already or cannot be started.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        // Before the new process can answer.
        self.starts.fetch_add(1, Ordering::SeqCst);
        // Its address may have changed.
        self.lasting = OnceLock::new();
        let program = match (self.faulty, self.embedding) {
            (true, _) => built("d-engine-faulty"),
            (_, true) => built("d-engine-embedding"),
            _ => self.program.clone().unwrap_or_else(d_engine),
        };
        let mut command = if self.in_namespace {
            let mut command = PrivateNetwork::command(self.id);
            command.args(["setpriv", "--pdeathsig", "KILL"]).arg(&program);
            command
        } else {
            bound_to_this_thread(&program)
        };
        command.args(["server", "--config"]).arg(self.config()).env("RUST_BACKTRACE", "1");
        if self.in_namespace {
            // Each node is a host of its own. Unlike the flag, the variable also suits other programs and releases.
            command.env("D_ENGINE_INSECURE", "true");
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        if self.faulty {
            let (process, orders, output) = Process::start_to_talk_to(command, &self.log());
            self.process = Some(process);
            self.faults = Some(FaultPoints::new(orders, output));
        } else {
            self.process = Some(Process::start(command, &self.log()));
        }
    }

    /// The fault points of its latest process, which may have ended.
    ///
    /// # Panics
    /// When it has none.
    pub fn faults(&mut self) -> &mut FaultPoints {
        self.faults.as_mut().expect("the cluster was prepared with fault points")
    }

    /// Waits until it reports that it is ready.
    ///
    /// # Panics
    /// When it ends instead, with its last lines, or does not become ready.
    pub async fn ready(&mut self) {
        let address = self.http_address;
        let what = format!("node {} to be ready at {address}, see {}", self.id, self.log().display());
        let process = self.process.as_mut().expect("the node was started");
        wait::until(&what, wait::TIMEOUT, || {
            if let Some(status) = process.ended() {
                panic!("the node ended with {status}:\n{}", last_lines(&process.output()));
            }
            async move { matches!(http::get(address, "/ready").await, Ok((200, _))).then_some(()) }
        })
        .await;
    }

    /// The value of one of its metrics, by the full name with labels; `None` if it has none, or does not answer.
    pub async fn metric(&self, series: &str) -> Option<f64> {
        let (_, text) = http::get(self.http_address, "/metrics").await.ok()?;
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// Waits until its [`output`](Self::output) contains `words`, and returns it. A thread of its own writes the log, so
    /// a line may appear after the response or the metric that it belongs to.
    pub async fn until_logged(&self, words: &str) -> String {
        let what = format!("{words:?} in {}", self.log().display());
        wait::until(&what, wait::TIMEOUT, || async { Some(self.output()).filter(|log| log.contains(words)) }).await
    }

    /// Waits until it has applied every write that was acknowledged before this call.
    pub async fn until_caught_up(&self) {
        let direct = self.direct(wait::TIMEOUT);
        let read = || async { direct.get("any", Consistency::Linearizable, 0).await.ok() };
        wait::until(&format!("node {} to catch up", self.id), wait::TIMEOUT, read).await;
    }

    /// Waits until one of its metrics has a value that is wanted.
    pub async fn until_metric(&self, series: &str, is_wanted: impl Fn(f64) -> bool) {
        wait::until(&format!("{series} of node {}", self.id), wait::TIMEOUT, || async {
            self.metric(series).await.filter(|value| is_wanted(*value))
        })
        .await;
    }

    /// Its process.
    ///
    /// # Panics
    /// When it does not run.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap_or_else(|| panic!("node {} does not run", self.id))
    }

    /// Whether it was started and neither killed nor stopped since.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Checks that it has not ended by itself.
    pub(super) fn check_alive(&mut self) {
        let Some(process) = &mut self.process else { return };
        if let Some(status) = process.ended() {
            panic!("node {} ended by itself with {status}:\n{}", self.id, last_lines(&process.output()));
        }
    }

    /// Marks the node as stopped if its process has exited, for tests that expect the exit.
    pub(super) fn accept_exits(&mut self) {
        if self.process.as_mut().is_some_and(|process| process.ended().is_some()) {
            self.process = None;
        }
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        self.process().kill();
        self.process = None;
    }

    /// Sends SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// When it exits with a failure status.
    pub async fn stop(&mut self) {
        let status = self.process().stop(wait::TIMEOUT).await;
        self.process = None;
        assert!(status.success(), "node {} ended with {status}:\n{}", self.id, last_lines(&self.output()));
    }

    /// Stops it, starts it again, and waits until it is ready.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.start();
        self.ready().await;
    }

    /// Waits for it to end by itself, as after a bad start; returns whether it reported success, and its output.
    pub async fn exit(&mut self) -> (bool, String) {
        let status = self.process().exit(wait::TIMEOUT).await;
        self.process = None;
        (status.success(), self.output())
    }

    /// Where it is reached, past any proxy.
    #[must_use]
    pub fn endpoint(&self) -> NodeEndpoint {
        NodeEndpoint { id: self.id, address: self.address.to_string(), starts: Arc::clone(&self.starts) }
    }

    /// A connection to this node alone.
    #[must_use]
    pub fn direct(&self, deadline: Duration) -> DirectNode {
        self.endpoint().direct(deadline)
    }

    /// The connection for repeated calls. It lasts until the next start.
    pub(super) fn lasting(&self) -> &DirectNode {
        self.lasting.get_or_init(|| self.direct(wait::TIMEOUT))
    }
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}
