//! Chooses among the stages of `make test-all` that do not all fit into the time limit of continuous integration.
//!
//! A stage is left out if it has passed on this machine with the same inputs. Of the others, the simulation comes first,
//! then those whose inputs the change touches, and the seed rotates the order. They run for as long as the budget lasts.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use xshell::cmd;

use super::stages::{SIMULATION, Set, Stage};
use crate::checkout::Checkout;
use crate::process::CmdExt as _;

/// The time limit of continuous integration, unless `LIMIT_MINUTES` sets another.
const LIMIT_MINUTES_DEFAULT: u16 = 90;
/// The setup of a new machine, which comes before the first stage.
const SETUP: Duration = Duration::from_secs(150);

/// How far into a run the rotating stages must end.
pub struct Budget {
    limit: Duration,
}

impl Budget {
    pub fn new(x: &Checkout) -> Result<Self> {
        let minutes = x.setting("LIMIT_MINUTES").map_or(Ok(LIMIT_MINUTES_DEFAULT), |minutes| minutes.trim().parse());
        let minutes = minutes.context("LIMIT_MINUTES must be a number of minutes")?;
        Ok(Self { limit: Duration::from_mins(minutes.into()) })
    }

    /// Whether a quarter of the limit is left after a stage that ends at this time.
    fn admits(&self, end: Duration) -> bool {
        SETUP + end + self.limit / 4 <= self.limit
    }
}

/// A rotating stage, with its inputs as they were at the start of the run.
pub struct Candidate {
    pub stage: &'static Stage,
    duration: Duration,
    is_touched: bool,
    /// A file that exists if the last run with these inputs has passed. `None` outside a git repository.
    pass: Option<PathBuf>,
}

impl Candidate {
    /// Why the stage is left out of a run that has taken this long so far.
    pub fn reason_to_leave_out(&self, elapsed: Duration, budget: &Budget) -> Option<&'static str> {
        if self.pass.as_ref().is_some_and(|pass| pass.exists()) {
            Some("its inputs have not changed since it passed")
        } else {
            (!budget.admits(elapsed + self.duration)).then_some("it does not fit into the remaining time")
        }
    }

    pub fn record(&self, x: &Checkout, has_passed: bool) -> Result<()> {
        let Some(pass) = &self.pass else { return Ok(()) };
        Ok(if has_passed { x.write_file(pass, "") } else { x.remove_path(pass) }?)
    }
}

/// The rotating ones of these stages, in the order in which they get their turn.
pub fn candidates(x: &Checkout, stages: &[&'static Stage], seed: usize) -> Result<Vec<Candidate>> {
    let base = x.setting("BASE").unwrap_or_else(|| "HEAD~".to_owned());
    let mut candidates = Vec::new();
    for &stage in stages {
        let Set::Rotating { minutes, inputs } = stage.set else { continue };
        let inputs = &inputs.concat();
        let is_touched = !cmd!(x, "git diff --quiet {base} -- {inputs...}").succeeds();
        let pass = checksum(x, inputs).ok().map(|sum| x.cache.join("passed").join(format!("{}-{sum}", stage.name)));
        candidates.push(Candidate { stage, duration: Duration::from_mins(minutes), is_touched, pass });
    }
    let first = seed.checked_rem(candidates.len()).unwrap_or_default();
    candidates.rotate_left(first);
    candidates.sort_by_key(|candidate| (candidate.stage.name != SIMULATION, !candidate.is_touched));
    Ok(candidates)
}

/// A hash of the names and contents of the files in these paths.
fn checksum(x: &Checkout, paths: &[&str]) -> Result<String> {
    let files = cmd!(x, "git ls-files -z --cached --others --exclude-standard -- {paths...}").ignore_stderr().read()?;
    let mut files: Vec<&str> = files.split('\0').filter(|file| x.path(file).is_file()).collect();
    files.sort_unstable();
    let names = files.join("\n");
    let contents = cmd!(x, "git hash-object --stdin-paths").stdin(&names).read()?;
    Ok(cmd!(x, "git hash-object --stdin").stdin(names + &contents).read()?)
}
