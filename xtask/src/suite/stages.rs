//! The table of stages.

use std::time::Duration;

use anyhow::Result;

use crate::checkout::Checkout;
use crate::languages::{c, go, kotlin, node, python, rust, swift};
use crate::{conformance, faults, package, simulation, sources};

/// Which command runs a stage.
#[derive(Clone, Copy, PartialEq)]
pub enum Set {
    /// `make test` and `make test-all`.
    Test,
    /// `make test-all`.
    TestAll,
    /// Neither, because the stage compiles everything again with optimisation. Run it before a release, and after work
    /// on a package or a hot path.
    ByName,
}

/// When a stage may start.
#[derive(Clone, Copy)]
pub enum Start {
    /// When all stages above it have ended. It runs alone.
    Alone,
    /// Beside other such stages, when the named ones have ended. These stages mostly wait, or yield to the others.
    After(&'static [&'static str]),
}

pub struct Stage {
    pub name: &'static str,
    pub set: Set,
    pub start: Start,
    pub run: fn(&Checkout) -> Result<()>,
}

impl Stage {
    /// The time after which the stage counts as hung: several times what it takes from an empty cache.
    pub fn deadline(&self) -> Duration {
        Duration::from_secs(60 * 60 * if self.set == Set::ByName { 8 } else { 2 })
    }
}

use Set::{ByName, Test, TestAll};
use Start::{After, Alone};

/// If this stage fails, those below it are skipped.
pub const BUILD: &str = "build";

/// The stages that build the clients, and `tests`.
const TESTS_AND_CLIENTS: Start = After(&["tests", "go_client", "c_client", "python", "node", "kotlin"]);

/// The stages, in the order in which they start. Only two clients are tested at a time, because each compiler uses the
/// whole machine.
pub const STAGES: &[Stage] = &[
    Stage { name: "format", set: Test, start: Alone, run: sources::check_format },
    Stage { name: "dependencies", set: Test, start: Alone, run: sources::check_dependencies },
    Stage { name: BUILD, set: Test, start: Alone, run: rust::build },
    Stage { name: "lint", set: Test, start: Alone, run: lint },
    Stage { name: "xtask", set: Test, start: Alone, run: sources::test_xtask },
    Stage { name: "tests", set: Test, start: After(&[]), run: rust::test },
    Stage { name: "go_checker", set: Test, start: After(&[]), run: go::test_checker },
    Stage { name: "go_client", set: Test, start: After(&[]), run: go::test },
    Stage { name: "c_client", set: Test, start: After(&["go_client"]), run: c::test },
    Stage { name: "python", set: Test, start: After(&[]), run: python::test },
    Stage { name: "node", set: Test, start: After(&["python"]), run: node::test },
    Stage { name: "kotlin", set: Test, start: After(&["python", "node"]), run: kotlin::test },
    // Also waits for `tests`, because it starts dozens of servers.
    Stage { name: "conformance", set: Test, start: TESTS_AND_CLIENTS, run: conformance::test },
    // Takes the place of two clients.
    Stage { name: "faults", set: Test, start: After(&["c_client"]), run: faults::test },
    Stage { name: "go_benchmarks", set: TestAll, start: After(&["c_client"]), run: go::test_benchmarks },
    Stage { name: "uniffi", set: TestAll, start: After(&["kotlin"]), run: kotlin::check_generated },
    // Its slow build would hold up every other stage that calls cargo.
    Stage { name: "simulation", set: TestAll, start: TESTS_AND_CLIENTS, run: simulation::test },
    Stage { name: "simulation_lint", set: TestAll, start: Alone, run: simulation::lint },
    Stage { name: "targets", set: TestAll, start: Alone, run: |x| rust::check_targets(x, &[]) },
    Stage { name: "swift", set: TestAll, start: Alone, run: swift::test },
    Stage { name: "packages", set: ByName, start: Alone, run: |x| package::release(x, None) },
    Stage { name: "release", set: ByName, start: Alone, run: rust::test_release },
];

fn lint(x: &Checkout) -> Result<()> {
    sources::lint_shell(x)?;
    rust::lint(x)?;
    sources::lint_xtask(x)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_wait_only_for_stages_above_them() {
        for (index, stage) in STAGES.iter().enumerate() {
            let After(names) = stage.start else { continue };
            for name in names {
                assert!(STAGES[..index].iter().any(|above| above.name == *name), "{} waits for {name}", stage.name);
            }
        }
    }
}
