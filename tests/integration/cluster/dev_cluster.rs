//! `d-engine server --dev --nodes 3`.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use d_engine_client::Client;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{GRPC_PORT, free_loopback};
use d_engine_tests::wait::{self, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

const IGNORED_VARIABLE: &str = "D_ENGINE__STORE__MAX_BYTES";

struct Launcher {
    process: Process,
    directory: TempDir,
}

impl Launcher {
    fn start(ip: Ipv4Addr) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let temporary = directory.path().join("tmp");
        std::fs::create_dir(&temporary).unwrap();
        let mut command = bound_to_this_thread(&d_engine());
        command.args(["server", "--dev", "--nodes", "3", "-o", "json", "--listen-address"]);
        command.arg(format!("{ip}:{}", GRPC_PORT + 1)).env("TMPDIR", temporary);
        command.env(IGNORED_VARIABLE, "1000000");
        Self { process: Process::start(command, &directory.path().join("output")), directory }
    }

    /// Waits until it has printed this many nodes, and returns them.
    async fn printed(&self, count: usize) -> Vec<Value> {
        wait::until("the nodes to be printed", 2 * TIMEOUT, || async {
            let output = self.process.output();
            let nodes: Vec<Value> = output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            (nodes.len() >= count).then_some(nodes)
        })
        .await
    }

    fn has_files(&self) -> bool {
        self.directory.path().join("tmp").read_dir().unwrap().next().is_some()
    }
}

/// An orphan may remain a zombie, which has no command line.
fn runs(node: &Value) -> bool {
    let command_line = Path::new("/proc").join(node["pid"].to_string()).join("cmdline");
    std::fs::read(command_line).is_ok_and(|line| String::from_utf8_lossy(&line).contains("--dev-cluster-dir"))
}

fn client_of(nodes: &[Value]) -> Client {
    let endpoints: Vec<String> = nodes.iter().map(|node| node["endpoint"].as_str().unwrap().to_owned()).collect();
    Client::builder().endpoints(endpoints).call_timeout(TIMEOUT).build().unwrap()
}

#[tokio::test]
async fn killed_node_restarts_while_the_others_serve_and_a_stop_leaves_nothing_behind() {
    let mut launcher = Launcher::start(free_loopback(3));
    let nodes = launcher.printed(3).await;
    assert!(launcher.process.output().contains(IGNORED_VARIABLE), "warnings reach the terminal");
    let pid = Pid::from_raw(nodes[0]["pid"].as_i64().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    client_of(&nodes[1..]).put("key", "value").await.unwrap();

    let nodes = launcher.printed(4).await;
    assert_eq!((&nodes[3]["id"], &nodes[3]["endpoint"]), (&nodes[0]["id"], &nodes[0]["endpoint"]));
    assert!(client_of(&nodes[3..]).get("key").await.unwrap().kv.is_some());
    assert!(nodes[1..].iter().all(runs));

    assert!(launcher.process.stop(TIMEOUT).await.success());
    assert!(!nodes.iter().any(runs) && !launcher.has_files());
}

#[tokio::test]
async fn nodes_stop_and_delete_their_data_when_the_launcher_is_killed() {
    let mut launcher = Launcher::start(free_loopback(3));
    let nodes = launcher.printed(3).await;
    launcher.process.kill();
    wait::until("the nodes to stop", TIMEOUT, || async { (!nodes.iter().any(runs)).then_some(()) }).await;
    assert!(!launcher.has_files());
}

#[tokio::test]
async fn port_that_is_in_use_is_named() {
    let ip = free_loopback(3);
    let taken = TcpListener::bind((ip, GRPC_PORT + 2)).unwrap();
    let mut launcher = Launcher::start(ip);
    assert_eq!(launcher.process.exit(TIMEOUT).await.code(), Some(6));
    let (output, address) = (launcher.process.output(), taken.local_addr().unwrap());
    assert!(output.contains(&format!("node 2: cannot listen on {address}")), "{output}");
    assert!(output.contains("--listen-address") && !launcher.has_files(), "{output}");
}
