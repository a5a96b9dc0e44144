//! Runs one seed, or one new seed after the other until one fails or the time is over.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;

use crate::run::{STEPS, simulate};
use crate::trace;

/// Simulates a cluster and its clients. A seed decides everything that happens.
#[derive(Debug, Parser)]
struct Arguments {
    /// Runs only this seed, and prints what happened.
    #[arg(long)]
    seed: Option<u64>,
    /// How long clients work in each run, in simulated seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How long to try new seeds.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// The first of these seeds; random unless given.
    #[arg(long)]
    from: Option<u64>,
    /// Writes every line that a node logs, and every message on the network, to this file.
    #[arg(long)]
    trace: Option<PathBuf>,
}

/// A step that takes longer than this, even on a busy machine, never ends.
const STEP_MAX: Duration = Duration::from_secs(60);

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.seed {
        Some(seed) => one(seed, &arguments),
        None => many(&arguments),
    }
}

fn one(seed: u64, arguments: &Arguments) -> ExitCode {
    let place = tempfile::Builder::new().prefix("d-engine-simulation-").tempdir_in("/dev/shm");
    let place = place.expect("a folder in memory can be made").keep();
    let file = arguments.trace.as_ref().map(|path| std::fs::File::create(path).expect("the trace can be written"));
    trace::start(place.display().to_string(), file);
    let verdict = run(seed, arguments.seconds, &place);
    // The folders of the nodes go. The history of the clients, and the picture of a violation, are files.
    for entry in std::fs::read_dir(&place).into_iter().flatten().flatten() {
        let _ = std::fs::remove_dir_all(entry.path());
    }
    match verdict {
        Ok(()) => {
            let _ = std::fs::remove_dir_all(&place);
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("the last events of seed {seed}:");
            trace::last().iter().for_each(|line| println!("{line}"));
            println!("seed {seed} fails: {violation}");
            // Only an empty folder is removed.
            if std::fs::remove_dir(&place).is_err() {
                println!("what the run has left is in {}", place.display());
            }
            println!("at commit {}, repeat it with: {}", commit(), command(seed, arguments.seconds));
            ExitCode::FAILURE
        }
    }
}

fn command(seed: u64, seconds: u64) -> String {
    format!("make simulate SEED={seed} SECONDS={seconds}")
}

/// Where the source is kept, its state is part of what a seed means.
fn commit() -> String {
    let described = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let described = described.ok().filter(|said| said.status.success());
    described.map_or_else(|| "unknown".to_owned(), |said| String::from_utf8_lossy(&said.stdout).trim().to_owned())
}

fn run(seed: u64, seconds: u64, place: &Path) -> Result<(), String> {
    let (start, directory) = (Instant::now(), place.to_owned());
    let (done, seen) = mpsc::sync_channel(1);
    // A thread of its own, whose hash maps are those of the seed.
    let simulation = thread::spawn(move || {
        let _ = done.send(simulate(seed, Duration::from_secs(seconds), &directory));
    });
    let mut steps = 0;
    let seen = loop {
        let before = steps;
        match seen.recv_timeout(STEP_MAX) {
            Ok(seen) => break seen?,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                steps = STEPS.load(Ordering::Relaxed);
                if steps == before {
                    return Err(format!("it hangs: a step takes longer than {STEP_MAX:?}"));
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                let _ = simulation.join();
                return Err("it panicked, see above".to_owned());
            }
        }
    };
    println!("seed {seed}, {:.1} s", start.elapsed().as_secs_f64());
    println!("{TRACE}{:016x}", trace::hash());
    println!("{HAPPENED}{}", list(&trace::happened()));
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    seen.iter().try_for_each(|history| history.judge(place, &program.with_file_name("d-engine-judge")))
}

/// Begins the line with the hash of everything that has happened in a run.
const TRACE: &str = "  trace: ";
/// Begins the line that says how often what has happened.
const HAPPENED: &str = "  happened: ";

fn list<Name: std::fmt::Display>(happened: &BTreeMap<Name, u64>) -> String {
    happened.iter().map(|(what, times)| format!("{what} {times}")).collect::<Vec<_>>().join(", ")
}

/// The rest of the line that begins like that.
fn line<'a>(said: &'a str, begin: &str) -> &'a str {
    said.lines().find_map(|line| line.strip_prefix(begin)).unwrap_or_default()
}

/// Adds what has happened in a run, by what it has printed.
fn add(total: &mut BTreeMap<String, u64>, said: &str) {
    for (what, times) in line(said, HAPPENED).split(", ").filter_map(|one| one.rsplit_once(' ')) {
        *total.entry(what.to_owned()).or_default() += times.parse::<u64>().unwrap_or(0);
    }
}

/// As many at a time as there are processors.
fn many(arguments: &Arguments) -> ExitCode {
    let first = arguments.from.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    let (start, time) = (Instant::now(), Duration::from_secs_f64(arguments.minutes * 60.0));
    println!("seeds from {first} on, {} simulated seconds each, for {} min", arguments.seconds, arguments.minutes);
    // The first seed runs twice: a failure is worth little if it cannot be repeated.
    let seeds = Mutex::new(std::iter::once(first).chain(first..));
    let (ended, runs) = mpsc::sync_channel(0);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let (ended, next) = (ended.clone(), || seeds.lock().next().filter(|_| start.elapsed() < time));
            scope.spawn(move || {
                std::iter::from_fn(next).try_for_each(|seed| ended.send((seed, run_apart(seed, arguments.seconds))))
            });
        }
        drop(ended);
        report(runs, first, start)
    })
}

/// Counts what has happened in the runs, up to the first one that fails.
fn report(runs: mpsc::Receiver<(u64, Output)>, first: u64, start: Instant) -> ExitCode {
    let (mut first_trace, mut passed, mut happened) = (None, 0, BTreeMap::new());
    for (seed, ended) in runs {
        let said = String::from_utf8_lossy(&ended.stdout);
        let trace = line(&said, TRACE);
        let repeated = if seed == first { first_trace.replace(trace.to_owned()) } else { None };
        let differs = repeated.as_ref().is_some_and(|repeated| repeated != trace);
        if differs {
            println!("seed {seed} had another trace when it was run again: compare the files of --trace");
        }
        if differs || !ended.status.success() {
            println!("{}{said}", String::from_utf8_lossy(&ended.stderr));
            println!("{passed} seeds passed, and seed {seed} failed after {} s", start.elapsed().as_secs());
            return ExitCode::FAILURE;
        }
        if repeated.is_none() {
            passed += 1;
            add(&mut happened, &said);
        }
    }
    println!("{passed} seeds passed: {}", list(&happened));
    ExitCode::SUCCESS
}

/// Runs a seed in a process of its own: tokio numbers its runtimes for the whole process, and seeds them by that.
fn run_apart(seed: u64, seconds: u64) -> Output {
    // This very program, also if another build has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.args(["--seed", &seed.to_string(), "--seconds", &seconds.to_string()]);
    command.output().expect("a run can be started")
}
