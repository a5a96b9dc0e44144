//! Runs the [`stages`], and goes on after a failure, so that one run finds all problems. No test is retried.
//!
//! Each stage is a child process of this program, in a process group of its own. Its output goes to a log, which is
//! printed if the stage fails.

pub mod junit;
mod report;
mod rotation;
mod running;
mod stages;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Args;
use clap::builder::PossibleValuesParser;
use xshell::cmd;

use self::report::Outcome;
use self::running::Running;
use self::stages::{BUILD, STAGES, Set, Stage, Start};
use crate::checkout::Checkout;
use crate::process::{self, Reported};

/// Set for stages that the user asked for by name.
pub const BY_NAME: &str = "XTASK_BY_NAME";

/// What `make test` says at its end.
const LEFT_OUT: &str = "\
This run covers the server, the CLI and the Rust client. It leaves out:
  the other clients: make test-c, test-go, test-kotlin, test-node, test-python or test-swift
  the linearizability checks, the etcd API, d-engine-lead, the examples, the linters, and the tests that need a
  browser, a proxy, Prometheus or PostgreSQL: make test-all, which runs everything";

const LOGS: &str = "target/test-logs";

/// After this time without output, a line says which stages are running.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(180);

#[derive(Args)]
pub struct Options {
    /// Runs the stages of `make check`
    #[arg(long, conflicts_with_all = ["stages", "all", "remaining"])]
    check: bool,
    /// Runs the stages of `make test-all`
    #[arg(long, conflicts_with = "stages")]
    all: bool,
    /// Continues the last run with the stages that only `make test-all` has, and reports on both runs
    #[arg(long, conflicts_with_all = ["stages", "all"])]
    remaining: bool,
    /// Also prints the output of stages that pass
    #[arg(long, short)]
    verbose: bool,
    #[arg(value_parser = PossibleValuesParser::new(STAGES.iter().map(|stage| stage.name)))]
    stages: Vec<String>,
}

impl Options {
    fn selects(&self, stage: &Stage) -> bool {
        match stage.set {
            _ if !self.stages.is_empty() => self.stages.iter().any(|name| name == stage.name),
            Set::Check => self.check,
            Set::Test => !self.remaining && !self.check,
            Set::TestAll | Set::Rotating { .. } => self.all || self.remaining,
            Set::ByName => false,
        }
    }

    /// The command that runs the same stages.
    fn command(&self) -> String {
        match self {
            Self { check: true, .. } => "make check".to_owned(),
            Self { all: true, .. } | Self { remaining: true, .. } => "make test-all".to_owned(),
            Self { stages, .. } if stages.is_empty() => "make test".to_owned(),
            Self { stages, .. } => format!("scripts/test {}", stages.join(" ")),
        }
    }
}

pub fn run(x: &Checkout, options: &Options) -> Result<()> {
    let seed = seed(x);
    let x = &x.with("SEED", &seed).with("PROPTEST_RNG_SEED", &seed);
    x.set_var(BY_NAME, if options.stages.is_empty() { "" } else { "1" });
    let seed_line = format!("seed {seed}: `SEED={seed} {}` repeats this run", options.command());
    println!("{seed_line}\nthe output of each stage goes to {LOGS}");

    let budget = rotation::Budget::new(x)?;
    let logs = x.create_dir(LOGS)?;
    let saved = logs.join("outcomes.json");
    let mut outcomes = if options.remaining { report::load(&saved) } else { Vec::new() };
    outcomes.retain(|outcome| !STAGES.iter().any(|stage| stage.name == outcome.stage && options.selects(stage)));
    x.remove_path(&saved)?;
    let (earlier, started) = (outcomes.iter().map(Outcome::duration).sum::<Duration>(), Instant::now());
    let selected = STAGES.iter().filter(|stage| options.selects(stage));
    let (rotating, fixed): (Vec<_>, _) = selected.partition(|stage| matches!(stage.set, Set::Rotating { .. }));
    let candidates = rotation::candidates(x, &rotating, seed.parse().unwrap_or_default())?;
    if !has_no_build(&outcomes) {
        outcomes.extend(schedule(x, fixed, &logs, options.verbose)?);
    }
    for candidate in if has_no_build(&outcomes) { Vec::new() } else { candidates } {
        if options.stages.is_empty()
            && let Some(reason) = candidate.reason_to_leave_out(earlier + started.elapsed(), &budget)
        {
            outcomes.push(Outcome::left_out(candidate.stage.name, reason));
            continue;
        }
        outcomes.extend(schedule(x, vec![candidate.stage], &logs, options.verbose)?);
        candidate.record(x, outcomes.last().is_some_and(Outcome::passed_in_full))?;
    }
    report::save(&saved, &outcomes)?;
    let seconds = started.elapsed().as_secs();
    println!("\nin all {} min {} s", seconds / 60, seconds % 60);
    if options.command() == "make test" {
        println!("{LEFT_OUT}");
    }
    print!("{}", report::summary(&outcomes, &seed_line));
    if outcomes.iter().any(Outcome::failed) { Err(Reported.into()) } else { Ok(()) }
}

/// Runs each of the stages as soon as it may start.
fn schedule(x: &Checkout, mut waiting: Vec<&'static Stage>, logs: &Path, verbose: bool) -> Result<Vec<Outcome>> {
    let mut running: Vec<Running> = Vec::new();
    // Where no person waits, it matters more that no compiler or other stage starves a test's server.
    let one_at_a_time = is_ci(x);
    let (mut outcomes, started, mut printed) = (Vec::new(), Instant::now(), Instant::now());
    while !(waiting.is_empty() && running.is_empty()) {
        if has_no_build(&outcomes) {
            println!("the other stages need a build: stopping here");
            break;
        }
        while let Some(index) = next(&waiting, &running.iter().map(|it| it.stage).collect::<Vec<_>>(), one_at_a_time) {
            running.push(Running::start(x, waiting.remove(index), logs)?);
        }
        process::pause();
        if let Some(index) = running.iter().position(Running::is_over) {
            let (outcome, output) = running.remove(index).finish()?;
            if outcome.failed() || verbose {
                println!("\n== {}\n{}\n", outcome.stage, output.trim_end());
            }
            println!("{}", outcome.line());
            outcomes.push(outcome);
            printed = Instant::now();
        } else if printed.elapsed() > PROGRESS_INTERVAL {
            let names: Vec<&str> = running.iter().map(|it| it.stage.name).collect();
            println!("  after {} min, running: {}", started.elapsed().as_secs() / 60, names.join(", "));
            // CI may end a hung run before the stage's deadline, and keeps no logs.
            for name in names.iter().filter(|_| one_at_a_time) {
                let log = x.read_binary_file(logs.join(format!("{name}.log"))).unwrap_or_default();
                println!("{}", process::tail(&String::from_utf8_lossy(&log), 5));
            }
            printed = Instant::now();
        }
    }
    Ok(outcomes)
}

fn has_no_build(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| outcome.stage == BUILD && outcome.failed())
}

/// Runs a stage in the child process.
pub fn run_stage(x: &Checkout, name: &str) -> Result<()> {
    let stage = STAGES.iter().find(|stage| stage.name == name).with_context(|| format!("there is no stage {name}"))?;
    running::end_with_parent();
    (stage.run)(x)
}

/// Whether this is continuous integration.
pub fn is_ci(x: &Checkout) -> bool {
    x.setting("CI").is_some()
}

/// The seed of all randomized tests. It follows from the commit, so that a second run finds the same counterexample.
pub fn seed(x: &Checkout) -> String {
    x.setting("SEED").unwrap_or_else(|| {
        let commit = cmd!(x, "git rev-parse --short=7 HEAD").ignore_stderr().read().unwrap_or_default();
        u64::from_str_radix(&commit, 16).unwrap_or_default().to_string()
    })
}

/// The index of a waiting stage that may start now.
fn next(waiting: &[&Stage], running: &[&Stage], one_at_a_time: bool) -> Option<usize> {
    (0..waiting.len()).find(|&index| {
        let mut unfinished = running.iter().chain(&waiting[..index]);
        match waiting[index].start {
            Start::After(names) if !one_at_a_time => {
                unfinished.all(|other| matches!(other.start, Start::After(_)) && !names.contains(&other.name))
            }
            _ => unfinished.next().is_none(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stages that run together, if all that are running end at the same time.
    fn rounds(names: &str, one_at_a_time: bool) -> Vec<String> {
        let mut waiting: Vec<&Stage> =
            STAGES.iter().filter(|stage| names.split(' ').any(|it| it == stage.name)).collect();
        let mut rounds = Vec::new();
        while !waiting.is_empty() {
            let mut running = Vec::new();
            while let Some(index) = next(&waiting, &running, one_at_a_time) {
                running.push(waiting.remove(index));
            }
            assert!(!running.is_empty(), "no stage can start");
            rounds.push(running.iter().map(|stage| stage.name).collect::<Vec<_>>().join(" "));
        }
        rounds
    }

    #[test]
    fn stages_run_together_once_their_inputs_are_built() {
        let names = "build rustdoc tests go_client c_client python node conformance lint";
        let expected = ["build", "rustdoc", "tests go_client python", "c_client node", "conformance", "lint"];
        assert_eq!(rounds(names, false), expected);
        assert_eq!(rounds("c_client node", false), ["c_client node"]);
    }

    #[test]
    fn ci_runs_one_stage_at_a_time() {
        assert_eq!(rounds("tests go_client python", true), ["tests", "go_client", "python"]);
    }
}
