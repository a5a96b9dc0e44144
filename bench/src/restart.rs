//! How long a node with a large store takes until it is ready again.

use std::time::{Duration, Instant};

use clap::Args;
use d_engine_bench::tables::mib;
use d_engine_client::Client;
use d_engine_tests::cluster::processes;
use d_engine_tests::cluster::{Cluster, Shape};

use crate::failover;
use crate::fill::{self, bar};
use crate::steady::{Calls, Steady};

/// Load before a SIGKILL, so that the log is ahead of the state's database.
const LOAD: Duration = Duration::from_secs(1);
const CALLERS: usize = 64;

/// Restarts one node alone, and nodes of three, that hold many keys.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Keys in the store.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// How often each.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
}

/// Which nodes are restarted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restarted {
    All,
    OneFollower,
}

/// The signal that ends a process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// The process writes everything to disk before it ends.
    Sigterm,
    /// The process is killed while it works.
    Sigkill,
}

/// What is measured: which nodes are restarted, after which signal.
type Case = (&'static str, Restarted, End);

const ALONE: &[Case] = &[
    ("one node, after SIGTERM", Restarted::All, End::Sigterm),
    ("one node, after SIGKILL under load", Restarted::All, End::Sigkill),
];

const OF_THREE: &[Case] = &[
    ("a follower of three, after SIGTERM", Restarted::OneFollower, End::Sigterm),
    ("a follower of three, after SIGKILL under load", Restarted::OneFollower, End::Sigkill),
    ("all three together, after SIGTERM", Restarted::All, End::Sigterm),
    ("all three together, after SIGKILL under load", Restarted::All, End::Sigkill),
];

pub(crate) async fn measure(arguments: &Arguments) {
    let mut rows = Vec::new();
    for (nodes, cases) in [(1, ALONE), (3, OF_THREE)] {
        eprintln!("filling {} ...", if nodes == 1 { "one node" } else { "three nodes" });
        let mut cluster = Cluster::start_with(Shape { nodes, ..Shape::production() }).await;
        let client = Client::builder().endpoints(cluster.addresses()).connect().await.expect("the cluster is ready");
        fill::fill(&client, arguments.keys, arguments.value_bytes).await;
        let progress = bar(u64::from(arguments.rounds) * cases.len() as u64, "restarts");
        for (name, restarted, end) in cases {
            let mut times = Vec::new();
            for _ in 0..arguments.rounds {
                times.push(restart(&mut cluster, &client, arguments, *restarted, *end).await);
                progress.inc(1);
            }
            rows.push((*name, times));
        }
        progress.finish_and_clear();
        let servers = processes::servers();
        let resident: u64 = servers.iter().map(|id| processes::resident_bytes(*id)).sum();
        let mib = mib(resident) / servers.len().max(1) as f64;
        println!(
            "resident with {} keys, nodes: {nodes}, after the last restart: {mib:.0} MiB per node",
            arguments.keys
        );
    }
    println!("{}", failover::table("from exec to the first 200 on /ready", &rows));
    let Arguments { keys, value_bytes, .. } = arguments;
    println!("{keys} keys of 8 bytes with {value_bytes} bytes each; SIGKILL comes while {CALLERS} callers put\n");
}

/// Ends the chosen nodes, and measures from the start until all of them are ready.
async fn restart(
    cluster: &mut Cluster,
    client: &Client,
    arguments: &Arguments,
    restarted: Restarted,
    end: End,
) -> Duration {
    // All nodes must know the same leader before one ends.
    let leader = cluster.reign().await.leader;
    let mut ids: Vec<u32> = cluster.nodes().iter().map(|node| node.id).collect();
    if restarted == Restarted::OneFollower {
        ids.retain(|id| *id != leader);
        ids.truncate(1);
    }
    let load = match end {
        End::Sigterm => None,
        End::Sigkill => {
            let steady = Steady::start(client, CALLERS, Calls::Puts, arguments.keys, arguments.value_bytes);
            tokio::time::sleep(LOAD).await;
            Some(steady)
        }
    };
    for id in ids {
        match end {
            End::Sigterm => cluster.node_mut(id).stop().await,
            End::Sigkill => cluster.node_mut(id).kill(),
        }
    }
    if let Some(load) = load {
        load.abandon();
    }
    let began = Instant::now();
    cluster.start_all().await;
    began.elapsed()
}
