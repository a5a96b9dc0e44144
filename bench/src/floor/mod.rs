//! Compares puts with the least that a durable, replicated put can take: the client, the messages and the disks,
//! without a store.

mod node;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use comfy_table::Table;
use d_engine_bench::callers::{self, Caller, Load, key};
use d_engine_bench::tables;
use d_engine_client::{Bytes, Client};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::processes;
use d_engine_tests::cluster::{Cluster, Shape};

pub(crate) use node::{Node, run};

const KEYS: u64 = 10_000;
/// Numbers of callers, and bytes of a value.
const ROWS: [(usize, usize); 4] = [(1, 256), (64, 256), (1000, 256), (64, 16 << 10)];

/// Compares puts with the lower bound that the client, the network and the fsyncs of a quorum set.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Seconds of load per row.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Number of rounds; each row shows the median.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

pub(crate) async fn measure(arguments: &Arguments) {
    let duration = Duration::from_secs(arguments.seconds);
    let (mut least, mut ours) = (Vec::new(), Vec::new());
    for round in 1..=arguments.rounds {
        eprintln!("round {round} ...");
        let floor = Floor::start();
        least.push(load_each(&floor.address, &floor.ids(), duration).await);
        drop(floor);
        let cluster = Cluster::start_with(Shape::production()).await;
        ours.push(load_each(&cluster.addresses().join(","), &processes::servers(), duration).await);
    }
    println!("{}", table(&least, &ours));
    println!("floor: as many processes without a store, which pass each put on, write it once and sync it");
}

/// The processes of the minimal system. Killed on drop.
struct Floor {
    address: String,
    processes: Vec<Process>,
    _directory: tempfile::TempDir,
}

impl Floor {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut processes, mut followers) = (Vec::new(), Vec::new());
        for name in ["one", "other"] {
            let (process, address) = start_node(&directory.path().join(name), &[]);
            processes.push(process);
            followers.push(address);
        }
        let (leader, address) = start_node(&directory.path().join("leader"), &followers);
        processes.push(leader);
        Self { address, processes, _directory: directory }
    }

    fn ids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }
}

fn start_node(directory: &Path, followers: &[String]) -> (Process, String) {
    std::fs::create_dir(directory).expect("a directory");
    let mut command = bound_to_this_thread(&std::env::current_exe().expect("a running program has a path"));
    command.arg("floor-node").arg("--directory").arg(directory);
    command.args(followers.iter().flat_map(|follower| ["--follower", follower]));
    let (process, _, output) = Process::start_to_talk_to(command, &directory.join("errors"));
    let mut address = String::new();
    BufReader::new(output).read_line(&mut address).expect("it says its address");
    (process, address.trim().to_owned())
}

struct Putting {
    client: Client,
    value: Bytes,
}

impl Caller for Putting {
    async fn call(&mut self) -> bool {
        self.client.put(key(fastrand::u64(..KEYS)), self.value.clone()).await.is_ok()
    }
}

async fn load_each(addresses: &str, servers: &[u32], duration: Duration) -> Vec<Load> {
    // Without a session, since the minimal system remembers nothing.
    let builder = Client::builder().endpoints(addresses.split(',')).sessions(false);
    let client = builder.connect().await.expect("the servers are ready");
    let mut loads = Vec::new();
    for (callers, value_bytes) in ROWS {
        let value = Bytes::from(vec![b'x'; value_bytes]);
        let caller = || Putting { client: client.clone(), value: value.clone() };
        let load = callers::load(servers, callers, duration / 5, duration, caller).await;
        assert_eq!(load.errors, 0, "{callers} callers");
        loads.push(load);
    }
    loads
}

fn table(least: &[Vec<Load>], ours: &[Vec<Load>]) -> Table {
    let mut table = tables::table([
        "callers",
        "value, bytes",
        "floor, per second",
        "d-engine",
        "floor, p50 µs",
        "d-engine",
        "floor, server CPU µs/op",
        "d-engine",
    ]);
    for (row, (callers, value_bytes)) in ROWS.iter().enumerate() {
        let mut cells = vec![callers.to_string(), value_bytes.to_string()];
        for figure in [
            |load: &Load| load.per_second,
            |load: &Load| load.latencies_us.value_at_quantile(0.5) as f64,
            |load: &Load| load.servers_cpu_us,
        ] {
            cells.extend(
                [least, ours].map(|rounds| format!("{:.0}", median(rounds.iter().map(|loads| figure(&loads[row]))))),
            );
        }
        table.add_row(cells.into_iter().map(tables::right));
    }
    table
}

fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_unstable_by(f64::total_cmp);
    figures[figures.len() / 2]
}
