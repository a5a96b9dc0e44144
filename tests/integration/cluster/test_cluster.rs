//! `d-engine test-cluster`, as the test helpers of the clients drive it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command};

use d_engine_client::Client;
use d_engine_tests::cluster::process::{Process, d_engine};
use d_engine_tests::wait::{self, TIMEOUT};
use tempfile::TempDir;
use tokio::net::TcpSocket;

struct Launcher {
    process: Process,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    directory: PathBuf,
    _parent_directory: TempDir,
}

impl Launcher {
    fn start(arguments: &[&str]) -> Self {
        Self::start_with(Command::new(d_engine()), "d-engine-testing-a b", arguments)
    }

    fn start_with(mut command: Command, name: &str, arguments: &[&str]) -> Self {
        let parent_directory = tempfile::tempdir().unwrap();
        let directory = parent_directory.path().join(name);
        std::fs::create_dir(&directory).unwrap();
        command.args(["test-cluster", "--directory"]).arg(&directory).args(arguments);
        // The application's variables, each of which would fail the start.
        command.envs(["D_ENGINE_ONLY_ENDPOINTS", "D_ENGINE__STORE__MAX_BYTES", "CONFIG_PATH"].map(|name| (name, "x")));
        let (process, input, output) = Process::start_to_talk_to(command, &parent_directory.path().join("errors"));
        let (input, output) = (Some(input), BufReader::new(output));
        Self { process, input, output, directory, _parent_directory: parent_directory }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn endpoints(&mut self) -> Vec<SocketAddr> {
        let line = self.line();
        let endpoints = line.strip_prefix(concat!("ready ", env!("CARGO_PKG_VERSION"), " ")).expect(&line);
        endpoints.split(',').map(|endpoint| endpoint.parse().unwrap()).collect()
    }

    fn send(&mut self, command: &str) -> String {
        writeln!(self.input.as_ref().unwrap(), "{command}").unwrap();
        self.line()
    }

    /// Starts a single node, and pauses it.
    fn paused(command: Command) -> (Self, SocketAddr) {
        let mut launcher = Self::start_with(command, "d-engine-testing-paused", &["--nodes=1"]);
        let endpoint = launcher.endpoints()[0];
        assert_eq!(launcher.send("pause 0"), "ok paused");
        (launcher, endpoint)
    }
}

async fn nothing_remains(directory: &Path, endpoint: SocketAddr) {
    let is_gone = || !directory.exists() && TcpStream::connect(endpoint).is_err();
    wait::until("the node and its data to be gone", TIMEOUT, || async { is_gone().then_some(()) }).await;
}

#[tokio::test]
async fn commands_change_the_states_of_nodes_which_keep_their_data() {
    let mut launcher = Launcher::start(&["--nodes=3"]);
    let endpoints: Vec<String> = launcher.endpoints().iter().map(ToString::to_string).collect();
    let client = Client::builder().endpoints(endpoints).call_timeout(TIMEOUT).build().unwrap();
    client.put("key", "value").await.unwrap();
    for (command, response) in [
        ("status", "ok running running running"),
        ("pause 0", "ok paused running running"),
        ("pause 0", "ok paused running running"),
        ("kill 1", "ok paused stopped running"),
        ("pause 1", "ok paused stopped running"),
        ("resume 0", "ok running stopped running"),
        ("pause 2", "ok running stopped paused"),
        ("stop 2", "ok running stopped stopped"),
        ("stop 2", "ok running stopped stopped"),
        ("restart 0", "ok running stopped stopped"),
        ("restart 1", "ok running running stopped"),
    ] {
        assert_eq!(launcher.send(command), response, "{command}");
    }
    for wrong in ["", "kill", "kill 3", "kill -1", "kill 0 1", "crash 0", "restart 0 {", r#"restart 0 {"a": 1}"#] {
        assert!(launcher.send(wrong).starts_with("error "), "{wrong}");
    }
    assert!(client.get("key").await.unwrap().kv.is_some());

    assert_eq!(launcher.send("close"), "");
    assert!(launcher.process.exit(TIMEOUT).await.success() && !launcher.directory.exists());
}

#[tokio::test]
async fn exit_of_a_node_is_noticed_although_the_parent_ignores_sigchld() {
    let mut command = Command::new("env");
    command.arg("--ignore-signal=CHLD").arg(d_engine());
    let (mut launcher, _) = Launcher::paused(command);
    assert_eq!(launcher.send("stop 0"), "ok stopped");
    launcher.send("close");
}

#[tokio::test]
async fn port_of_a_stopped_node_stays_reserved() {
    let mut launcher = Launcher::start(&["--nodes=1"]);
    let endpoint = launcher.endpoints()[0];
    launcher.send("kill 0");
    assert!(TcpStream::connect(endpoint).is_err());
    assert!(TcpSocket::new_v4().unwrap().bind(endpoint).is_err());
    launcher.send("close");
}

#[tokio::test]
async fn node_that_fails_at_its_restart_stays_down_and_logs_why() {
    let mut launcher = Launcher::start(&["--nodes=1"]);
    launcher.endpoints();
    launcher.send(r#"restart 0 {"store.max_bytes": "two\nlines of text"}"#);
    wait::until("the node to fail", TIMEOUT, || {
        let has_failed = launcher.send("status") == "ok failed";
        async move { has_failed.then_some(()) }
    })
    .await;
    let log = std::fs::read_to_string(launcher.directory.join("node-1.log")).unwrap();
    assert!(log.contains("lines of text"), "{log}");
    assert_eq!(launcher.send("kill 0"), "ok stopped");
    launcher.send("close");
}

#[tokio::test]
async fn failed_start_prints_the_logs_and_leaves_nothing_behind() {
    for wrong in [["--setting", "store.max_bytes=a=b\nno-such value"], ["--", "--no-such"]] {
        let mut launcher = Launcher::start(&[&["--nodes=3"], &wrong[..]].concat());
        let mut printed = String::new();
        launcher.output.read_to_string(&mut printed).unwrap();
        assert!(printed.starts_with("failed\n") && printed.contains("no-such"), "{printed}");
        assert_eq!(launcher.process.exit(TIMEOUT).await.code(), Some(6));
        assert!(!launcher.directory.exists());
    }
}

#[tokio::test]
async fn directory_with_another_name_is_rejected_and_kept() {
    let mut launcher = Launcher::start_with(Command::new(d_engine()), "data", &["--nodes=1"]);
    assert_eq!(launcher.process.exit(TIMEOUT).await.code(), Some(2));
    assert!(launcher.directory.exists());
}

#[tokio::test]
async fn paused_node_ends_with_the_input() {
    let (mut launcher, endpoint) = Launcher::paused(Command::new(d_engine()));
    launcher.input = None;
    nothing_remains(&launcher.directory, endpoint).await;
}

#[tokio::test]
async fn paused_node_ends_with_a_killed_launcher() {
    let (mut launcher, endpoint) = Launcher::paused(Command::new(d_engine()));
    launcher.process.kill();
    nothing_remains(&launcher.directory, endpoint).await;
}

/// The shell stands for the test process, and this test for its forked child.
#[tokio::test]
async fn paused_node_ends_with_a_killed_parent_although_the_input_stays_open() {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#""$0" "$@"; exit"#]).arg(d_engine());
    let (mut launcher, endpoint) = Launcher::paused(shell);
    launcher.process.kill();
    nothing_remains(&launcher.directory, endpoint).await;
}
