//! Remembers when each stage last passed on this machine, and with which inputs.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::Result;
use xshell::cmd;

use super::report::Outcome;
use super::stages::{Set, Stage};
use crate::checkout::Checkout;

/// The record of one stage: a file with the checksum of the inputs, modified at the time of the pass.
pub struct LastPass {
    file: PathBuf,
    /// The checksum of the inputs when this was created. None if the stage always runs, or outside a git repository.
    inputs: Option<String>,
}

impl LastPass {
    pub fn of(x: &Checkout, stage: &Stage) -> Self {
        let inputs = match stage.set {
            Set::Guarantee(inputs) | Set::OnChange(inputs) | Set::Rotating(inputs) => {
                checksum(x, &inputs.concat()).ok()
            }
            Set::Check | Set::Test | Set::Always | Set::ByName => None,
        };
        Self { file: x.cache.join("passed").join(stage.name), inputs }
    }

    pub fn had_these_inputs(&self) -> bool {
        self.inputs.is_some() && self.inputs == fs::read_to_string(&self.file).ok()
    }

    /// None if the stage has never passed, or has failed since.
    pub fn time(&self) -> Option<SystemTime> {
        self.file.metadata().and_then(|file| file.modified()).ok()
    }

    /// A stage that could not do all its work stays due, but goes behind the others, so that it cannot starve them.
    pub fn record(&self, x: &Checkout, outcome: &Outcome) -> Result<()> {
        let Some(inputs) = &self.inputs else { return Ok(()) };
        if outcome.failed() {
            return Ok(x.remove_path(&self.file)?);
        }
        Ok(x.write_file(&self.file, if outcome.passed_in_full() { inputs } else { "" })?)
    }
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
