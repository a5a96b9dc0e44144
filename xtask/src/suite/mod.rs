//! Runs the [`stages`], and goes on after a failure, so that one run finds all problems. No test is retried.
//!
//! Each stage is a child process of this program, in a process group of its own. Its output goes to a log, which is
//! printed if the stage fails.

mod ci;
pub mod junit;
mod passes;
mod report;
mod running;
mod stages;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use xshell::cmd;

use self::passes::LastPass;
use self::report::Outcome;
use self::running::Running;
use self::stages::{BUILD, STAGES, Set, Stage, Start};
use crate::checkout::Checkout;
use crate::process::{self, Reported};

/// The error of a stage that this machine cannot run, with the reason. Such a stage has neither passed nor failed.
#[derive(Debug)]
pub struct NotRun(pub &'static str);

impl fmt::Display for NotRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// What `make test` says at its end.
const LEFT_OUT: &str = "\
This run covers the server, the CLI and the Rust client. It leaves out:
  the cases of long tests that this seed has not chosen: scripts/xtask test exhaustive
  the other clients: make test-c, test-go, test-kotlin, test-node, test-python or test-swift
  the linearizability checks, the etcd API, d-engine-lead, the examples, the linters, and the tests that need a
  browser, a proxy, Prometheus or PostgreSQL: make test-all, which runs everything";

const LOGS: &str = "target/test-logs";

/// After this time without output, the last line of each running stage is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL_IN_CI: Duration = Duration::from_secs(120);

#[derive(Args, Default)]
pub struct Options {
    /// Runs the stages of `make check`
    #[arg(long, conflicts_with_all = ["stages", "all", "remaining"])]
    check: bool,
    /// Runs the stages of `make test-all`
    #[arg(long, conflicts_with = "stages")]
    all: bool,
    /// Continues the last run with the stages that are due in CI, and reports on both runs
    #[arg(long, conflicts_with_all = ["stages", "all"])]
    remaining: bool,
    /// How much of the time limit of CI has passed
    #[arg(long, requires = "remaining", default_value_t = 0)]
    elapsed_seconds: u32,
    /// Also prints the output of stages that pass
    #[arg(long, short)]
    verbose: bool,
    #[arg(value_parser = PossibleValuesParser::new(STAGES.iter().map(|stage| stage.name)))]
    stages: Vec<String>,
}

impl Options {
    pub fn for_stage(name: &str) -> Self {
        Self { stages: vec![name.to_owned()], ..Self::default() }
    }

    fn selects(&self, stage: &Stage) -> bool {
        match stage.set {
            _ if !self.stages.is_empty() => self.stages.iter().any(|name| name == stage.name),
            Set::Check => self.check,
            Set::Test => !self.remaining && !self.check && !self.all,
            Set::Always | Set::OnChange(_) => self.all || self.remaining,
            Set::Full => self.all,
            Set::ByName => false,
        }
    }

    /// Whether the run fails unless its stages run whole. `make check`, `make test` and CI only report what has not run.
    fn requires_every_stage(&self) -> bool {
        self.all || !self.stages.is_empty()
    }

    /// The command that runs the same stages.
    fn command(&self) -> String {
        match self {
            Self { check: true, .. } => "make check".to_owned(),
            Self { all: true, .. } | Self { remaining: true, .. } => "make test-all".to_owned(),
            Self { stages, .. } if stages.is_empty() => "make test".to_owned(),
            Self { stages, .. } => format!("scripts/xtask test {}", stages.join(" ")),
        }
    }
}

pub fn run(x: &Checkout, options: &Options) -> Result<()> {
    let seed = seed(x);
    let x = &x.with("SEED", &seed).with("PROPTEST_RNG_SEED", &seed);
    let seed_line = format!("seed {seed}: `SEED={seed} {}` repeats this run", options.command());
    println!("{seed_line}\nthe output of each stage goes to {LOGS}");

    let saved = x.create_dir(LOGS)?.join("outcomes.json");
    let mut outcomes = if options.remaining { report::load(&saved) } else { Vec::new() };
    outcomes.retain(|outcome| !STAGES.iter().any(|stage| stage.name == outcome.stage && options.selects(stage)));
    x.remove_path(&saved)?;
    let started = Instant::now();
    let selected: Vec<&Stage> = STAGES.iter().filter(|stage| options.selects(stage)).collect();
    if options.remaining {
        outcomes.extend(ci::run(x, &selected, options)?);
    } else {
        let passes: BTreeMap<_, _> = selected.iter().map(|stage| (stage.name, LastPass::of(x, stage))).collect();
        outcomes = schedule(x, selected, None, options.verbose)?;
        outcomes.iter().try_for_each(|outcome| passes[outcome.stage.as_str()].record(x, outcome))?;
    }
    report::save(&saved, &outcomes)?;
    let seconds = started.elapsed().as_secs() + u64::from(options.elapsed_seconds);
    println!("\nin all {} min {} s", seconds / 60, seconds % 60);
    if options.command() == "make test" {
        println!("{LEFT_OUT}");
    }
    print!("{}", report::summary(&outcomes, &seed_line));
    if outcomes.iter().any(Outcome::failed) {
        return Err(Reported.into());
    }
    if options.requires_every_stage() { require_whole_runs(x, &outcomes) } else { Ok(()) }
}

/// Fails if a stage has not run, or only in part, unless the variable EXCUSED names it.
fn require_whole_runs(x: &Checkout, outcomes: &[Outcome]) -> Result<()> {
    let excused = x.setting("EXCUSED").unwrap_or_default();
    let incomplete: Vec<&str> = outcomes.iter().filter(|it| !it.passed()).map(|it| it.stage.as_str()).collect();
    ensure!(
        incomplete.iter().all(|stage| excused.split([' ', ',']).any(|name| name == *stage)),
        "a stage has not run, or only in part. To accept that, set EXCUSED='{}'",
        incomplete.join(" ")
    );
    Ok(())
}

/// Runs each of the stages as soon as it may start. Those that still run at the `end` are left out.
fn schedule(
    x: &Checkout,
    mut waiting: Vec<&'static Stage>,
    end: Option<Instant>,
    verbose: bool,
) -> Result<Vec<Outcome>> {
    let mut running: Vec<Running> = Vec::new();
    // Where no person waits, it matters more that no compiler or other stage starves a test's server.
    let one_at_a_time = is_ci(x);
    let interval = if is_ci(x) { PROGRESS_INTERVAL_IN_CI } else { PROGRESS_INTERVAL };
    let (mut outcomes, mut printed) = (Vec::new(), Instant::now());
    while !(waiting.is_empty() && running.is_empty()) {
        if has_no_build(&outcomes) {
            println!("the other stages need a build: stopping here");
            break;
        }
        while let Some(index) = next(&waiting, &running.iter().map(|it| it.stage).collect::<Vec<_>>(), one_at_a_time) {
            running.push(Running::start(x, waiting.remove(index), &x.path(LOGS), end)?);
        }
        process::pause();
        if let Some(index) = running.iter().position(Running::is_over) {
            let (outcome, output) = running.remove(index).finish();
            if outcome.failed() || verbose {
                println!("\n== {}\n{}\n", outcome.stage, output.trim_end());
            }
            println!("{}", outcome.line());
            outcomes.push(outcome);
            printed = Instant::now();
        } else if printed.elapsed() > interval {
            running.iter().for_each(|stage| println!("  {}", stage.progress()));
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
    match (stage.run)(x) {
        Err(error) if error.is::<NotRun>() => println!("{}", report::not_run(name, &format!("{error:#}"))),
        result => result?,
    }
    Ok(())
}

/// Whether this is continuous integration.
fn is_ci(x: &Checkout) -> bool {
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
        let names = "build conformance go_client c_client python node adapters";
        let expected = ["build", "conformance", "go_client python", "c_client node", "adapters"];
        assert_eq!(rounds(names, false), expected);
        assert_eq!(rounds("c_client node", false), ["c_client node"]);
    }

    #[test]
    fn ci_runs_one_stage_at_a_time() {
        assert_eq!(rounds("tests go_client python", true), ["tests", "go_client", "python"]);
    }
}
