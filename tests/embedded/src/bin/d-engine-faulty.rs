//! A node as `d-engine server --config PATH` runs it, with fault points that are armed by commands on standard input:
//! see `tests/harness/faults/faulty.rs`, which sends them, and `server/src/faults.rs`, which defines their meaning.
//!
//! ```text
//! arm POINT/OPERATION TIMES ACTION     armed            (0 times: disarmed)
//!                                      reached POINT/OPERATION     whenever a call reaches a point
//! ```
//! It exits when its standard input closes, so that it never outlives its test. It must never be shipped.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the node")]

use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Parser;
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::faults;
use d_engine_server::node::Node;
use d_engine_server::storage::versions::{Change, KeyVersion, ScanOrder, Submission, VersionStore};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
enum Command {
    /// Stands in for `d-engine server`
    Server {
        /// Configuration file in TOML
        #[arg(long)]
        config: PathBuf,
    },
    /// Flips one bit in the state directory of a stopped node, with valid checksums
    Alter { state: PathBuf },
}

fn main() {
    match Command::parse() {
        Command::Server { config } => serve(&config),
        Command::Alter { state } => alter_newest_value(&state),
    }
}

fn alter_newest_value(state: &Path) {
    let versions = VersionStore::open(state).unwrap();
    let recovered = versions.recovered().clone();
    let found = versions.scan(b"", None, recovered.revision, ScanOrder::Descending).advance().unwrap().unwrap();
    let mut value = found.value().to_vec();
    value[0] ^= 1;
    let change = Change::put(KeyVersion::new(found.key(), &value, *found), None);
    versions
        .submit(Submission { changes: Arc::new(vec![change]), records: Vec::new(), kept: Vec::new(), state: recovered })
        .unwrap();
    versions.flush().unwrap();
}

#[tokio::main(worker_threads = 2)]
async fn serve(config: &Path) {
    tracing_subscriber::fmt().with_env_filter("info,openraft=off").with_writer(std::io::stderr).with_ansi(false).init();
    let config = RaftNodeConfig::new().unwrap().with_override_config(config).unwrap().validate().unwrap();
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    // Before the node starts, as it may die while it starts.
    std::thread::spawn(|| {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            execute(&line);
        }
        std::process::exit(0);
    });
    let node = Node::start(config).await.expect("the node starts");
    faults::enable(node.engine().expect("a key-value store").clone(), |point| println!("reached {point}"));
    node.run_until(async move {
        terminate.recv().await;
    })
    .await
    .expect("the node ends well");
    // The thread that reads commands must not keep the process alive.
    std::process::exit(0);
}

fn execute(line: &str) {
    let words: Vec<&str> = line.splitn(4, ' ').collect();
    match words[..] {
        ["arm", point, times, action] => faults::arm(point, times.parse().unwrap(), action).unwrap(),
        _ => panic!("an order nobody understands: {line}"),
    }
    println!("armed");
}
