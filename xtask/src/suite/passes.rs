//! Remembers with which inputs each stage last passed on this machine.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use xshell::cmd;

use super::report::Outcome;
use super::stages::{Set, Stage};
use crate::checkout::Checkout;

/// The record of one stage: a file with the checksum of the inputs.
pub struct LastPass {
    file: PathBuf,
    /// The checksum of the inputs when this was created. None if the stage always runs, or outside a git repository.
    inputs: Option<String>,
}

impl LastPass {
    pub fn of(x: &Checkout, stage: &Stage) -> Self {
        let inputs = match stage.set {
            Set::OnChange(inputs) => checksum(x, &inputs.concat()).ok(),
            Set::Check | Set::Test | Set::Always | Set::Full | Set::ByName => None,
        };
        Self { file: x.cache.join("passed").join(stage.name), inputs }
    }

    pub fn had_these_inputs(&self) -> bool {
        self.inputs.is_some() && self.inputs == fs::read_to_string(&self.file).ok()
    }

    /// A stage that has failed, or could not do all its work, stays due.
    pub fn record(&self, x: &Checkout, outcome: &Outcome) -> Result<()> {
        match &self.inputs {
            Some(inputs) if outcome.passed() => Ok(x.write_file(&self.file, inputs)?),
            _ => Ok(x.remove_path(&self.file)?),
        }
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
