//! Runs one seed in this process, and prints the result.

use std::fmt::Display;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use d_engine_common::simulation;

use crate::arguments::Arguments;
use crate::run::{STEPS, simulate};
use crate::{focus, trace};

/// Begins the line with the hash of everything that has happened in a run.
pub(crate) const TRACE: &str = "  trace: ";
/// Begins the line that says how often what has happened.
pub(crate) const HAPPENED: &str = "  happened: ";
/// Begins the line that says how often each mark was reached.
pub(crate) const REACHED: &str = "  reached: ";
/// Begins the line with the directory that a failed run has left.
pub(crate) const LEFT: &str = "what the run has left is in ";

/// A step that takes longer than this, even on a busy machine, never ends.
const STEP_MAX: Duration = Duration::from_secs(60);

pub(crate) fn run(seed: u64, arguments: &Arguments) -> ExitCode {
    arguments.without.iter().flat_map(|names| names.split(',')).for_each(simulation::disable);
    focus::set(&arguments.focus);
    let file = match arguments.trace.as_ref().map(std::fs::File::create).transpose() {
        Ok(file) => file,
        Err(error) => {
            eprintln!("cannot create the file of --trace: {error}");
            return ExitCode::FAILURE;
        }
    };
    let place = tempfile::Builder::new().prefix("d-engine-simulation-").tempdir_in("/dev/shm");
    let place = place.expect("a folder in memory can be made").keep();
    trace::start(place.display().to_string(), file);
    let verdict = verdict(seed, arguments, &place);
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
                println!("{LEFT}{}", place.display());
            }
            let options = arguments.for_seed(seed).join(" ");
            println!("at commit {}, repeat it with: scripts/xtask simulate {options}", commit());
            ExitCode::FAILURE
        }
    }
}

/// Where the source is kept, its state is part of what a seed means.
fn commit() -> String {
    let described = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let described = described.ok().filter(|said| said.status.success());
    described.map_or_else(|| "unknown".to_owned(), |said| String::from_utf8_lossy(&said.stdout).trim().to_owned())
}

fn verdict(seed: u64, arguments: &Arguments, place: &Path) -> Result<(), String> {
    let (scenario, duration) = (arguments.scenario, Duration::from_secs(arguments.seconds));
    let (start, directory) = (Instant::now(), place.to_owned());
    let (done, seen) = mpsc::sync_channel(1);
    // A thread of its own, whose hash maps are those of the seed.
    let simulation = thread::spawn(move || {
        let _ = done.send(simulate(seed, scenario, duration, &directory));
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
                return trace::verdict().and(Err("it panicked, see above".to_owned()));
            }
        }
    };
    println!("seed {seed}, {:.1} s", start.elapsed().as_secs_f64());
    println!("{TRACE}{:016x}", trace::hash());
    println!("{HAPPENED}{}", list(trace::happened()));
    println!("{REACHED}{}", list(simulation::marks()));
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    seen.check(place, &program.with_file_name("d-engine-judge"))
}

/// Names with their counts, on one line.
pub(crate) fn list(counts: impl IntoIterator<Item = (impl Display, u64)>) -> String {
    counts.into_iter().map(|(what, times)| format!("{what} {times}")).collect::<Vec<_>>().join(", ")
}
