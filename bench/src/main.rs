//! Measures what users notice: throughput and latency of puts and of each kind of get, their cost in CPU and memory,
//! and the duration of a failover and a start.
//!
//! Three real server processes on loopback, which share the machine with the load. Every put is on the disks of a
//! majority before its answer. `scripts/xtask bench engine` runs it.

#![expect(
    clippy::expect_used,
    reason = "a measurement that cannot go on is worth nothing: a panic is its error message"
)]

mod embedded;
mod failover;
mod load;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use comfy_table::Table;
use d_engine_bench::tables;
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, Shape};

use load::{Clients, Measurement, Operation};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures a three-node cluster on this machine.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Seconds of load per row.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Callers of the rows, each one with an operation in flight; 0: no rows.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1000, 10_000])]
    callers: Vec<usize>,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Nodes of the cluster that is under load.
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// TOML added to the configuration of every node that is under load.
    #[arg(long, default_value = "")]
    extra: String,
    /// Only puts, over the pipeline.
    #[arg(long)]
    puts_only: bool,
    /// How often the leader is killed; 0: never.
    #[arg(long, default_value_t = 20)]
    failovers: u32,
    /// Where the distribution of the failover times is drawn, an SVG.
    #[arg(long)]
    failover_picture: Option<PathBuf>,
    /// How often one node and three nodes are started; 0: never.
    #[arg(long, default_value_t = 10)]
    starts: u32,
    /// Ignored, like the next: released scripts pass 0 to skip these measurements.
    #[arg(long, hide = true, default_value_t = 0)]
    idle_clients: usize,
    #[arg(long, hide = true, value_delimiter = ',', default_values_t = [0])]
    watches: Vec<usize>,
}

/// Measurements that run by themselves: each takes minutes.
#[derive(Subcommand)]
enum Command {
    Embedded(embedded::Arguments),
    #[command(hide = true)]
    EmbeddedPeer(embedded::Peer),
}

#[tokio::main]
async fn main() {
    let mut arguments = Arguments::parse();
    match arguments.command.take() {
        None => measure_usual(&arguments).await,
        Some(Command::Embedded(asked)) => embedded::measure(&asked).await,
        Some(Command::EmbeddedPeer(peer)) => embedded::run_peer(&peer).await,
    }
}

async fn measure_usual(arguments: &Arguments) {
    if !arguments.callers.contains(&0) {
        measure_load(arguments).await;
    }
    if !arguments.watches.contains(&0) {
        eprintln!("--watches is ignored: `scripts/xtask bench growth watches` measures watches");
    }
    if arguments.idle_clients > 0 {
        eprintln!("--idle-clients is ignored: `scripts/xtask bench production registry` measures idle clients");
    }
    if arguments.starts > 0 {
        let alone = failover::times_to_ready(1, arguments.starts).await;
        let three = failover::times_to_ready(3, arguments.starts).await;
        println!(
            "{}",
            failover::table(
                "time to ready, from exec to the first 200 on /ready",
                &[("one node, empty directory", alone), ("three nodes, empty directories", three),]
            )
        );
    }
    if arguments.failovers > 0 {
        let times = failover::times(arguments.failovers).await;
        if let Some(picture) = &arguments.failover_picture {
            failover::draw(&times, picture).expect("the picture can be written");
        }
        println!(
            "{}",
            failover::table(
                "failover, from SIGKILL of the leader to the next acknowledged put",
                &[("three nodes, default settings", times),]
            )
        );
    }
}

async fn measure_load(arguments: &Arguments) {
    let shape = Shape { nodes: arguments.nodes, extra: arguments.extra.clone(), ..Shape::production() };
    let cluster = Cluster::start_with(shape).await;
    let mut transports = Vec::new();
    let kinds = if arguments.puts_only { &Transport::ALL[..1] } else { &Transport::ALL[..] };
    for transport in kinds.iter().copied() {
        transports.push(Clients::connect(&cluster.addresses(), transport, arguments.value_bytes).await);
    }
    let mut rows = Vec::new();
    let operations = if arguments.puts_only { &Operation::ALL[..1] } else { &Operation::ALL[..] };
    for operation in operations.iter().copied() {
        for callers in &arguments.callers {
            for clients in &transports {
                eprintln!("{} with {callers} callers ...", operation.name());
                rows.push(load::measure(clients, operation, *callers, Duration::from_secs(arguments.seconds)).await);
            }
        }
    }
    println!("{}", load_table(&rows));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    println!(
        "{cores} cores, {} nodes, 8-byte keys, {}-byte values, one client with one connection to each node; all but eventual \
         gets go to the leader\n",
        arguments.nodes, arguments.value_bytes
    );
}

fn load_table(rows: &[Measurement]) -> Table {
    let mut table = tables::table([
        "operation",
        "callers",
        "over",
        "per second",
        "p50 µs",
        "p99 µs",
        "server CPU µs/op",
        "client CPU µs/op",
        "RSS MiB/node",
        "errors",
    ]);
    for row in rows {
        let numbers = [
            row.callers.to_string(),
            format!("{:?}", row.transport),
            format!("{:.0}", row.per_second),
            row.p50_us.to_string(),
            row.p99_us.to_string(),
            format!("{:.1}", row.server_cpu_us),
            format!("{:.1}", row.client_cpu_us),
            format!("{:.0}", row.rss_mib),
            row.errors.to_string(),
        ];
        tables::add_row(&mut table, row.operation.name(), numbers);
    }
    table
}
