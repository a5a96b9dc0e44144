//! The table of stages.

use std::time::Duration;

use anyhow::Result;
use xshell::cmd;

use super::BY_NAME;
use crate::checkout::Checkout;
use crate::languages::{self, c, go, kotlin, node, python, rust, swift};
use crate::process::CmdExt as _;
use crate::{adapters, compatibility, conformance, faults, fuzz, models, package, simulation, sources, vm};

/// Which command runs a stage.
#[derive(Clone, Copy, PartialEq)]
pub enum Set {
    /// `make check`. The other commands cover these stages with longer ones.
    Check,
    /// `make test` and `make test-all`.
    Test,
    /// `make test-all`.
    TestAll,
    /// `make test-all`, if the [rotation](super::rotation) chooses it.
    Rotating {
        /// How long it takes on a new machine with two cores.
        minutes: u64,
        /// The paths that it tests or is made of.
        inputs: &'static [&'static [&'static str]],
    },
    /// None. Run it before a release, and after work on what it tests.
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

use Set::{ByName, Check, Rotating, Test, TestAll};
use Start::{After, Alone};

/// If this stage fails, those below it are skipped.
pub const BUILD: &str = "build";

/// The rotating stage that always gets the first turn, because it finds the faults that matter most.
pub const SIMULATION: &str = "simulation";

/// The stages that build the clients, and `tests`.
const TESTS_AND_CLIENTS: Start = After(&["tests", "go_client", "c_client", "python", "node", "kotlin"]);

const COMMON: &[&str] = &[".cargo", "Cargo.lock", "Cargo.toml", "common", "proto", "xtask/src"];
const SERVER: &[&str] = &["server", "cli", "client-rust", "src"];
const HARNESS: &[&str] = &["tests/Cargo.toml", "tests/src", "tests/support"];
const SIMULATED: &[&[&str]] = &[COMMON, SERVER, HARNESS, &["tests/simulation", "tests/linearizability"]];
const CLIENT: &[&str] = &["client-rust", "bindings"];
const RELEASED_TESTS: &[&str] = &["bindings", "go", "node", "python", "tests/released"];
const SWIFT: &[&str] = &["Package.swift", "*swift*", "tests/conformance", "docs/guides/clients.md"];

/// The stages, in the order in which they start. Only two clients are tested at a time, because each compiler uses the
/// whole machine.
pub const STAGES: &[Stage] = &[
    Stage { name: "quick_tests", set: Check, start: Alone, run: rust::test_quickly },
    Stage { name: "quick_simulation", set: Check, start: Alone, run: simulation::test_if_built },
    Stage { name: "format", set: TestAll, start: Alone, run: sources::check_format },
    Stage { name: BUILD, set: TestAll, start: Alone, run: rust::build },
    Stage { name: "rustdoc", set: TestAll, start: Alone, run: rust::test_with_rustdoc },
    Stage { name: "tests", set: Test, start: After(&[]), run: rust::test },
    Stage { name: "go_checker", set: TestAll, start: After(&[]), run: go::test_checker },
    Stage { name: "go_client", set: TestAll, start: After(&[]), run: go::test },
    Stage { name: "c_client", set: TestAll, start: After(&["go_client"]), run: c::test },
    Stage { name: "python", set: TestAll, start: After(&[]), run: python::test },
    Stage { name: "node", set: TestAll, start: After(&["python"]), run: node::test },
    Stage { name: "kotlin", set: TestAll, start: After(&["python", "node"]), run: kotlin::test },
    // Also waits for `tests`, because it starts dozens of servers.
    Stage { name: "conformance", set: TestAll, start: TESTS_AND_CLIENTS, run: conformance::test },
    // Its unoptimised servers have production timeouts, and keep no leader if other stages take the processors.
    Stage { name: "faults", set: TestAll, start: Alone, run: faults::test },
    Stage { name: "integrations", set: TestAll, start: Alone, run: rust::test_integrations },
    Stage { name: "adapters", set: TestAll, start: Alone, run: adapters::test },
    Stage { name: "dependencies", set: TestAll, start: Alone, run: sources::check_dependencies },
    Stage { name: "lint", set: TestAll, start: Alone, run: lint },
    Stage { name: "client_lint", set: TestAll, start: Alone, run: languages::lint },
    Stage { name: "xtask", set: TestAll, start: Alone, run: sources::test_xtask },
    Stage { name: "go_benchmarks", set: TestAll, start: Alone, run: go::test_benchmarks },
    Stage { name: "model_guards", set: TestAll, start: Alone, run: models::check_guards },
    rotating("uniffi", 3, &[COMMON, &["bindings/uniffi", "kotlin/src", "swift"]], kotlin::check_generated),
    rotating("targets", 8, &[COMMON, CLIENT, SERVER, &["lead"]], |x| rust::check_targets(x, &[])),
    rotating("swift", 6, &[COMMON, CLIENT, SWIFT], swift::test),
    rotating("released_tests", 6, &[COMMON, SERVER, HARNESS, RELEASED_TESTS], released_tests),
    rotating("upgrade", 11, &[COMMON, SERVER, HARNESS, &["tests/released", "tests/tests/released"]], upgrade),
    rotating("etcd", 15, &[COMMON, SERVER, &["tests/etcd"]], etcd),
    rotating("guard", 25, &[COMMON, SERVER, HARNESS, &["bench"]], |x| rust::guard(x, &[])),
    rotating("fuzz", 10, &[COMMON, SERVER, &["tests/fuzz"]], |x| fuzz::run(x, 10, &[])),
    rotating(SIMULATION, 11, SIMULATED, simulation::test),
    rotating("simulation_lint", 3, SIMULATED, simulation::lint),
    rotating("models", 5, &[&["tests/models", "xtask/src/models.rs"]], |x| models::run(x, &models::Options::default())),
    Stage { name: "packages", set: ByName, start: Alone, run: |x| package::release(x, None) },
    Stage { name: "release", set: ByName, start: Alone, run: rust::test_release },
    Stage { name: "systemd", set: ByName, start: Alone, run: |x| vm::run(x, "systemd") },
    Stage { name: "kubelet", set: ByName, start: Alone, run: |x| vm::run(x, "kubelet") },
];

const fn rotating(
    name: &'static str,
    minutes: u64,
    inputs: &'static [&'static [&'static str]],
    run: fn(&Checkout) -> Result<()>,
) -> Stage {
    Stage { name, set: Rotating { minutes, inputs }, start: Alone, run }
}

fn upgrade(x: &Checkout) -> Result<()> {
    if lacks_release(x, "upgrade") { Ok(()) } else { compatibility::upgrade(x, compatibility::LAST_RELEASE) }
}

fn released_tests(x: &Checkout) -> Result<()> {
    if lacks_release(x, "released_tests") { Ok(()) } else { compatibility::released_tests::run(x, &[]) }
}

/// Whether to leave out a stage that needs the last release from git. If so, it prints the reason.
fn lacks_release(x: &Checkout, stage: &str) -> bool {
    let release = compatibility::LAST_RELEASE;
    let is_missing = x.setting(BY_NAME).is_none() && !cmd!(x, "git cat-file -e {release}").succeeds();
    if is_missing {
        println!("{stage}: not run: the history of this checkout lacks the release {release}");
    }
    is_missing
}

fn etcd(x: &Checkout) -> Result<()> {
    if x.setting(BY_NAME).is_none() && !compatibility::etcd::has_namespaces(x) {
        println!("etcd: not run: its tests need network and process namespaces");
        return Ok(());
    }
    compatibility::etcd::run(x, &[])
}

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
