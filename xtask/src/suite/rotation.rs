//! Chooses among the stages of `make test-all` that do not all fit into the time limit of continuous integration.
//!
//! A stage is left out if it has passed on this machine with the same inputs. Of the others, those whose inputs the
//! change touches come first, and the seed rotates the order. They run for as long as the budget lasts.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use xshell::cmd;

use super::stages::{Set, Stage};
use crate::checkout::Checkout;
use crate::process::CmdExt as _;

/// Three quarters of the 90 minutes that continuous integration allows, less the setup of a new machine.
const BUDGET: Duration = Duration::from_mins(65);

/// A rotating stage, with its inputs as they were at the start of the run.
pub struct Candidate {
    pub stage: &'static Stage,
    duration: Duration,
    is_touched: bool,
    /// A file that exists if the stage has passed with these inputs.
    pass: PathBuf,
}

impl Candidate {
    /// Why the stage is left out of a run that has taken this long so far.
    pub fn reason_to_leave_out(&self, elapsed: Duration) -> Option<&'static str> {
        if self.pass.exists() {
            Some("its inputs have not changed since it passed")
        } else {
            (elapsed + self.duration > BUDGET).then_some("it does not fit into the remaining time")
        }
    }

    pub fn record_pass(&self, x: &Checkout) -> Result<()> {
        Ok(x.write_file(&self.pass, "")?)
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
        let pass = x.cache.join("passed").join(format!("{}-{}", stage.name, checksum(x, inputs)?));
        candidates.push(Candidate { stage, duration: Duration::from_mins(minutes), is_touched, pass });
    }
    let first = seed.checked_rem(candidates.len()).unwrap_or_default();
    candidates.rotate_left(first);
    candidates.sort_by_key(|candidate| !candidate.is_touched);
    Ok(candidates)
}

/// A hash of the names and contents of the files in these paths.
fn checksum(x: &Checkout, paths: &[&str]) -> Result<String> {
    let files = cmd!(x, "git ls-files -z --cached --others --exclude-standard -- {paths...}").read()?;
    let mut files: Vec<&str> = files.split('\0').filter(|file| x.path(file).is_file()).collect();
    files.sort_unstable();
    let names = files.join("\n");
    let contents = cmd!(x, "git hash-object --stdin-paths").stdin(&names).read()?;
    Ok(cmd!(x, "git hash-object --stdin").stdin(names + &contents).read()?)
}
