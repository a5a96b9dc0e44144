//! A server, and commands that talk to it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;

use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::Value;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_d-engine");
/// For commands that expect a response: a loaded machine can stall for longer than the default timeout.
pub(crate) const LONG_TIMEOUT: &str = "--timeout=60s";

pub(crate) struct Server {
    pub(crate) address: String,
    _cluster: Option<Cluster>,
}

impl Server {
    /// Starts a cluster of one node, and waits until it is ready.
    pub(crate) fn start() -> Self {
        // A node that stalls for longer than its lease reports that it has no leader. No test here needs a failover.
        let extra = "[raft.read_consistency]\nlease_duration_ms = 8000\n".to_owned();
        block_on(async {
            let mut cluster = Cluster::prepare(Shape { nodes: 1, extra, ..Shape::default() }).await;
            cluster.node_mut(1).runs_from_now_on(Path::new(PROGRAM));
            cluster.start_all().await;
            Self { address: cluster.node(1).address.to_string(), _cluster: Some(cluster) }
        })
    }

    /// A server that already runs.
    pub(crate) fn at(address: &str) -> Self {
        Self { address: address.to_owned(), _cluster: None }
    }

    /// `d-engine` with this server as its endpoint, and a [`LONG_TIMEOUT`].
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(PROGRAM);
        command.arg(LONG_TIMEOUT).env("D_ENGINE_ENDPOINTS", &self.address);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.run_with_input(arguments, b"")
    }

    pub(crate) fn run_with_input(&self, arguments: &[&str], input: &[u8]) -> Output {
        output_of(self.command().args(arguments), input)
    }

    /// The output of a successful command.
    pub(crate) fn text(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let text = self.text(&[&["-o", "json"], arguments].concat());
        serde_json::from_str(&text).unwrap()
    }

    pub(crate) fn failure(&self, arguments: &[&str]) -> (i32, String) {
        code_and_message(self.run(arguments))
    }
}

/// Runs a command with its default timeout.
pub(crate) fn run(endpoint: &str, arguments: &[&str], input: &[u8]) -> Output {
    output_of(Command::new(PROGRAM).args(arguments).env("D_ENGINE_ENDPOINTS", endpoint), input)
}

pub(crate) fn output_of(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that reads nothing may have ended already.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

pub(crate) fn code_and_message(output: Output) -> (i32, String) {
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// A command that keeps running. Killed on drop.
pub(crate) struct Running {
    child: Child,
    input: ChildStdin,
    lines: mpsc::Receiver<String>,
}

impl Server {
    /// Starts a command whose output is read line by line.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Running {
        // The tests may run where SIGINT and SIGQUIT are ignored.
        self.spawn_with("--default-signal=INT,QUIT", arguments)
    }

    /// Starts it through `env`, with this option for its signals.
    pub(crate) fn spawn_with(&self, signals: &str, arguments: &[&str]) -> Running {
        self.spawn_program("env", &[&[signals, PROGRAM, LONG_TIMEOUT], arguments].concat())
    }

    /// Starts another program that runs such commands.
    pub(crate) fn spawn_program(&self, program: &str, arguments: &[&str]) -> Running {
        let mut child = Command::new(program)
            .args(arguments)
            .env("D_ENGINE_ENDPOINTS", &self.address)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (sender, lines) = mpsc::sync_channel(1024);
        std::thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Running { child, input, lines }
    }

    /// Runs the command again and again until it prints this.
    pub(crate) fn prints(&self, arguments: &[&str], expected: &str) {
        until(&format!("{arguments:?} to print {expected:?}"), || {
            (self.run(arguments).stdout == expected.as_bytes()).then_some(())
        });
    }
}

impl Running {
    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    /// Writes to its standard input.
    pub(crate) fn write(&mut self, text: &str) {
        self.input.write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by its name.
    pub(crate) fn signal(&self, name: &str) {
        send(&format!("-{name}"), &self.id().to_string());
    }

    /// Waits for its end, and returns the exit code.
    pub(crate) fn code(&mut self) -> i32 {
        ended(&mut self.child).code().unwrap()
    }

    /// The lines that were not read yet, once the command has ended.
    pub(crate) fn rest(&self) -> Vec<String> {
        self.lines.iter().collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn send(signal: &str, process: &str) {
    assert!(Command::new("kill").args([signal, process]).status().unwrap().success());
}

/// Waits for the end of a process.
pub(crate) fn ended(child: &mut Child) -> ExitStatus {
    until("the process to end", || child.try_wait().unwrap())
}

/// Blocks until `condition` returns a value.
pub(crate) fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    block_on(wait::until(what, TIMEOUT, || std::future::ready(condition())))
}

/// Runs on the test's own thread, with which the servers that it starts end.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
