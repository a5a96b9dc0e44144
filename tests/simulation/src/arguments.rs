//! The command line.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use d_engine_common::simulation;

use crate::focus;
use crate::scenarios::{self, Scenario};

/// Simulates a cluster and its clients. A seed decides everything that happens.
#[derive(Clone, Debug, Parser)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) task: Option<Task>,
    /// Runs only this seed, and prints what happened.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// How long clients work in each run, in simulated seconds.
    #[arg(long, global = true, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// How long to try new seeds.
    #[arg(long, global = true, default_value_t = 10.0, value_parser = minutes)]
    pub(crate) minutes: f64,
    /// The first of these seeds. By default it is random, or 1 for guards and scenarios.
    #[arg(long, global = true)]
    pub(crate) from: Option<u64>,
    /// Enables only these actions and variants.
    #[arg(long, global = true, value_delimiter = ',', value_parser = action_or_variant)]
    pub(crate) focus: Vec<String>,
    /// Runs this scenario instead of random rounds.
    #[arg(long, global = true, value_parser = scenarios::named, conflicts_with = "focus")]
    pub(crate) scenario: Option<&'static Scenario>,
    /// Disables these guards.
    #[arg(long, global = true, value_parser = guards)]
    pub(crate) without: Vec<String>,
    /// Writes every action and every line that a node logs to this file.
    #[arg(long, requires = "seed")]
    pub(crate) trace: Option<PathBuf>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Task {
    /// Searches for each guard a seed that fails without it and passes with it. The default focus is the guard's in
    /// guards.md.
    Guards {
        /// All guards by default. Names that are joined by commas are disabled together.
        #[arg(value_parser = guards)]
        names: Vec<String>,
    },
    /// Runs each scenario, and checks that it fails without its guards.
    Scenarios,
}

impl Arguments {
    /// Reads the command line, and exits if it is invalid.
    pub(crate) fn read() -> Self {
        let arguments = Self::parse();
        let checked = match (&arguments.task, arguments.seed) {
            (Some(_), Some(_)) => Err("a search takes --from instead of --seed".to_owned()),
            _ => focus::check(&arguments.focus),
        };
        checked.unwrap_or_else(|conflict| Self::command().error(ErrorKind::ArgumentConflict, conflict).exit());
        arguments
    }

    /// The arguments that run one seed in the same way.
    pub(crate) fn for_seed(&self, seed: u64) -> Vec<String> {
        let mut arguments = vec![format!("--seed={seed}"), format!("--seconds={}", self.seconds)];
        arguments.extend(self.scenario.map(|scenario| format!("--scenario={}", scenario.name)));
        for (option, names) in [("focus", &self.focus), ("without", &self.without)] {
            if !names.is_empty() {
                arguments.push(format!("--{option}={}", names.join(",")));
            }
        }
        arguments
    }
}

/// Accepts the names of guards, joined by commas.
fn guards(names: &str) -> Result<String, String> {
    let known = simulation::guards();
    match names.split(',').find(|name| !known.contains(name)) {
        Some(name) => Err(format!("there is no guard {name:?}; the guards are {}", known.join(", "))),
        None => Ok(names.to_owned()),
    }
}

fn action_or_variant(name: &str) -> Result<String, String> {
    let known = focus::names();
    let found = known.iter().find(|known| *known == name).cloned();
    found.ok_or_else(|| format!("there is no action or variant {name:?}; the names are {}", known.join(", ")))
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|minutes| (0.001..=1e6).contains(minutes)).ok_or("expected a number from 0.001 to 1000000")
}
