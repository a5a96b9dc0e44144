//! The fault test: random operations, leases and locks of many clients on a cluster of real processes, while a seeded
//! adversary applies every fault that [`nemesis`](d_engine_tests::faults::nemesis) knows. Then it is checked whether
//! the history is linearizable, whether each of many watches and caches saw exactly the changes of the store, whether
//! leases lasted, locks were exclusive and semaphores kept their limit, whether scheduled jobs ran at most once, and
//! whether all nodes have the same state.
//!
//! Long runs consist of episodes on the same cluster, each checked separately, and end with a chart of the whole run.
//! Exits with 1 on a violation, and keeps the files that show it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::cast_possible_truncation,
    reason = "a failed step ends the test"
)]

mod timeline;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use d_engine_client::Revision;
use d_engine_tests::checkers::history::Outcome;
use d_engine_tests::cluster::network::{self, PrivateNetwork};
use d_engine_tests::cluster::processes;
use d_engine_tests::cluster::{Cluster, Node, Shape};
use d_engine_tests::faults::disk;
use d_engine_tests::faults::dns::Dns;
use d_engine_tests::faults::nemesis::{Event, Schedule, follow_schedule};
use d_engine_tests::load::episode::{Episode, History, Volume};
use d_engine_tests::load::replicas::Replicas;
use d_engine_tests::load::workload::PACE;
use d_engine_tests::wait;
use fastrand::Rng;
use tokio::sync::watch;

use crate::timeline::{Holding, Timeline};

const VOLUME: Volume = Volume { workers: 8, leaseholders: 10, contenders: 5, watches_percent: 100, pace: PACE };
/// Small enough to be filled quickly.
const DISK_MEBIBYTES: u32 = 256;
/// History is compacted while it is read, and the log so often that a node which was down for a moment needs a
/// snapshot.
const EXTRA: &str = "\
[raft.state_machine.history]
retention_ms = 120000

[raft.snapshot]
max_log_entries_before_snapshot = 200
retained_log_entries = 20
";
/// A run of at least this length must install a snapshot, or it has not tested them.
const LONG_SECONDS: u64 = 60;

/// Fault test on real processes, checked for linearizability and for what watches deliver.
#[derive(Debug, Parser)]
struct Arguments {
    /// How long to put load on the cluster.
    #[arg(long, default_value_t = 25)]
    seconds: u64,
    /// Seed of the schedule; random unless given.
    #[arg(long)]
    seed: Option<u64>,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,
    /// Length of an episode.
    #[arg(long, default_value_t = 60)]
    episode_seconds: u64,
    /// Where the picture of the run goes, an SVG.
    #[arg(long)]
    picture: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let private = match network::enter() {
        Ok(()) => true,
        Err(reason) => {
            println!("partitions and DNS outages: not run: no network namespaces here ({reason})");
            false
        }
    };
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("seed {seed}: `scripts/xtask faults --seed {seed}` gives this schedule again");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run(&arguments, seed, private))
}

async fn run(arguments: &Arguments, seed: u64, private: bool) -> ExitCode {
    let disks = match disk::available() {
        Ok(()) => private,
        Err(reason) => {
            println!("full and slow disks: not run: no disks can be made here ({reason})");
            false
        }
    };
    let dns = private.then(Dns::mount);
    let network = private.then(|| PrivateNetwork::lay(arguments.nodes));
    let shape = Shape {
        nodes: arguments.nodes,
        network,
        dns,
        disks: disks.then_some(DISK_MEBIBYTES),
        wall_clocks: true,
        extra: EXTRA.to_owned(),
        ..Shape::production()
    };
    let mut cluster = Cluster::start_with(shape).await;
    let mut schedule = Schedule::new(seed, arguments.nodes, cluster.fault_scope());
    let mut rng = Rng::with_seed(seed);
    let (start, mut timeline) = (Instant::now(), Timeline::default());
    let samples = Samples::start(&cluster, start);
    let (mut end, mut progress) = (start + Duration::from_secs(arguments.seconds), Progress::default());
    let mut episode = 0;
    let mut verdict = Ok(());
    while verdict.is_ok() && Instant::now() < end {
        episode += 1;
        let begun = start.elapsed();
        let episode_end = end.min(Instant::now() + Duration::from_secs(arguments.episode_seconds));
        let (history, faults, jobs) = one_episode(&mut cluster, &mut schedule, rng.fork(), episode, episode_end).await;
        timeline.add_operations(begun, &history.operations);
        timeline.add_events(faults.iter().map(|event| Event { at: begun + event.at, ..event.clone() }));
        let answered = history.operations.iter().filter(|operation| operation.outcome == Outcome::Ok).count();
        verdict = check(&cluster, &history, &faults)
            .and(jobs)
            .and(progress.record(answered, history.time))
            .map_err(|violation| format!("episode {episode}: {violation}"));
        forget_past(&cluster, &history).await;
        if verdict.is_ok() && progress.missing > 0 {
            println!("  the run goes on until {} more operations are answered", progress.missing);
            end = end.max(Instant::now() + history.time);
        }
    }
    for holding in samples.finish().await {
        timeline.add_holding(holding);
    }
    let snapshots = Snapshots::of(&cluster);
    let verdict = verdict.and_then(|()| timeline.flat()).and_then(|()| snapshots.enough(arguments.seconds));
    let (time, nodes) = (start.elapsed().as_secs(), arguments.nodes);
    let title = format!("d-engine fault test, seed {seed}, {time} s, {nodes} nodes");
    if let Some(picture) = &arguments.picture {
        match timeline.draw(&title, picture) {
            Ok(()) => println!("picture: {}", picture.display()),
            Err(error) => println!("no picture: {}: {error}", picture.display()),
        }
    }
    match verdict {
        Ok(()) => {
            let Snapshots { built, installed } = snapshots;
            println!(
                "fault test passed: {episode} episode(s), {nodes} nodes, {built} snapshots built, {installed} installed, \
                 seed {seed}"
            );
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("seed {seed}: {violation}");
            cluster.keep();
            ExitCode::FAILURE
        }
    }
}

/// An episode with hardly any responses shows nothing. If it was short, the run goes on until there are enough.
#[derive(Default)]
struct Progress {
    missing: usize,
    waited: Duration,
}

impl Progress {
    /// An idle machine answers fifty times as many operations.
    const PER_SECOND: usize = 2;

    fn record(&mut self, answered: usize, time: Duration) -> Result<(), String> {
        if self.missing == 0 {
            *self = Self { missing: time.as_secs() as usize * Self::PER_SECOND, waited: Duration::ZERO };
        }
        self.missing = self.missing.saturating_sub(answered);
        self.waited += time;
        if self.missing > 0 && self.waited >= wait::TIMEOUT {
            return Err(format!(
                "after {:.0?}, {} more operations should have been answered",
                self.waited, self.missing
            ));
        }
        Ok(())
    }
}

/// The number of snapshots of all nodes, in all their runs.
#[derive(Clone, Copy)]
struct Snapshots {
    built: usize,
    installed: usize,
}

impl Snapshots {
    /// Read from the logs of the nodes: counters end with their process.
    fn of(cluster: &Cluster) -> Self {
        let logs: Vec<String> = cluster.nodes().iter().map(Node::output).collect();
        let count = |words: &str| logs.iter().map(|log| log.matches(words).count()).sum();
        Self { built: count("built a snapshot"), installed: count("installed a snapshot") }
    }

    fn enough(self, seconds: u64) -> Result<(), String> {
        match self.installed {
            0 if seconds >= LONG_SECONDS => Err(format!("of {} snapshots built none was installed", self.built)),
            _ => Ok(()),
        }
    }
}

/// Samples the resources of the processes once a second.
struct Samples {
    task: tokio::task::JoinHandle<Vec<Holding>>,
    stop: watch::Sender<bool>,
}

impl Samples {
    fn start(cluster: &Cluster, start: Instant) -> Self {
        // Without the files that fill up the disk.
        let parts = |node: &Node| ["log", "state", "snapshots"].map(|part| node.data().join(part));
        let directories: Vec<PathBuf> = cluster.nodes().iter().flat_map(parts).collect();
        let (stop, mut stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut samples = Vec::new();
            let mut pace = tokio::time::interval(Duration::from_secs(1));
            loop {
                tokio::select! {
                    _ = pace.tick() => {}
                    _ = stopped.changed() => return samples,
                }
                let servers = processes::servers();
                samples.push(Holding {
                    at: start.elapsed(),
                    memory: servers.iter().map(|id| processes::resident_bytes(*id)).sum(),
                    descriptors: servers.iter().map(|id| processes::descriptors(*id)).sum(),
                    disk: directories.iter().map(|directory| processes::directory_bytes(directory)).sum(),
                });
            }
        });
        Self { task, stop }
    }

    async fn finish(self) -> Vec<Holding> {
        self.stop.send_replace(true);
        self.task.await.unwrap()
    }
}

async fn one_episode(
    cluster: &mut Cluster,
    schedule: &mut Schedule,
    mut rng: Rng,
    episode: usize,
    end: Instant,
) -> (History, Vec<Event>, Result<(), String>) {
    let clients = Episode::start(&cluster.endpoints(), VOLUME, episode, end, rng.fork()).await;
    let jobs = [("at-most-once", false), ("takeover", true)].map(|(kind, takeover)| {
        (kind, Replicas::start(&cluster.endpoints(), &format!("{kind}-{episode}"), takeover, end, &mut rng))
    });
    let start = Instant::now();
    let say = |text: &str| println!("  {:>6.1} s  {text}", start.elapsed().as_secs_f64());
    let faults = follow_schedule(cluster, schedule, end, say).await;
    let mut verdict = Ok(());
    for (kind, replicas) in jobs {
        match replicas.check().await {
            Ok(summary) => println!("  {kind} job: {summary}"),
            Err(violation) => verdict = Err(format!("{kind} job: {violation}")),
        }
    }
    (clients.finish().await, faults, verdict)
}

/// Nodes know the age of a revision only since they started, which is never long here: the history would grow until the
/// disks are full.
async fn forget_past(cluster: &Cluster, history: &History) {
    let Ok(findings) = &history.watched else { return };
    let client = cluster.client(wait::TIMEOUT);
    // If this fails, the history is compacted after the next episode.
    let _ = client.compact(Revision(findings.reference.last())).await;
}

fn check(cluster: &Cluster, history: &History, events: &[Event]) -> Result<(), String> {
    let mut faults: BTreeMap<&str, usize> = BTreeMap::new();
    for event in events {
        *faults.entry(event.name).or_default() += 1;
    }
    println!("  faults {faults:?}");
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    history.check(cluster.directory(), &program.with_file_name("d-engine-judge"))?;
    if history.time > Duration::from_secs(20) && faults.is_empty() {
        return Err("no fault was done".to_owned());
    }
    Ok(())
}
