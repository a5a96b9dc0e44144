//! The table of stages.

use std::time::Duration;

use anyhow::Result;

use crate::checkout::Checkout;
use crate::compatibility::released_tests;
use crate::languages::{Language, c, go, kotlin, node, python, rust, swift};
use crate::{adapters, compatibility, conformance, faults, fuzz, lint, models, package, simulation, sources, vm};

/// The paths that a stage tests or is made of, as git's pathspecs.
pub type Inputs = &'static [&'static [&'static str]];

/// Which command runs a stage. `make test-all` runs all sets but the first two and the last.
#[derive(Clone, Copy, PartialEq)]
pub enum Set {
    /// `make check`. The other commands cover these stages with longer ones.
    Check,
    /// `make test`, with which CI begins. In `make test-all`, the stage `exhaustive` takes its place.
    Test,
    /// CI, however little time is left. With `make test`, these must take at most 32 minutes on two cores from empty
    /// caches, so that a machine that is 2.5 times slower still ends in time.
    Always,
    /// CI, if the inputs have changed since the stage last passed, unless the time is up.
    OnChange(Inputs),
    /// Only `make test-all`.
    Full,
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

use Set::{Always, ByName, Check, Full, OnChange, Test};
use Start::{After, Alone};

/// If this stage fails, those below it are skipped.
pub const BUILD: &str = "build";

/// What every build depends on.
const COMMON: &[&str] = &[
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "common",
    "proto",
    "client-rust/Cargo.toml",
    "client-rust/src",
    "xtask/src/cargo.rs",
    "xtask/src/checkout.rs",
    "xtask/src/process.rs",
    "xtask/src/setup",
];
/// The binary `d-engine`, without its console, which only `make test` and `integrations` open.
const BINARY: &[&str] = &["server", "cli/Cargo.toml", "cli/common", "cli/src"];
const HARNESS: &[&str] = &[".config", "tests/Cargo.toml", "tests/harness", "tests/support"];
const SIMULATED: Inputs = &[
    COMMON,
    HARNESS,
    &["server", "tests/simulation", "tests/linearizability", "tests/released/*/peers/*.gz", "xtask/src/simulation"],
];
const UPGRADED: Inputs = &[COMMON, BINARY, HARNESS, &["tests/integration/released", "xtask/src/compatibility.rs"]];
/// What the clients in other languages share. The server is not among it: `conformance` tests them against each new server.
const CLIENT: &[&str] =
    &["bindings/bridge", "tests/released/api/changed.txt", "tests/released/check", "xtask/src/languages/mod.rs"];
const C: &[&str] = &["bindings/c", "docs/guides/c.md", "tests/released/api/c.txt", "xtask/src/languages/c.rs"];
const GO: &[&str] = &["bindings/c", "go", "examples/*-go/*", "*/go.md", "*/go.rs", "*/go.txt"];
const PYTHON: &[&str] = &["*python*"];
const NODE: &[&str] = &[
    "bindings/node",
    "node",
    "package.json",
    "examples/*-typescript/*",
    "docs/guides/node.md",
    "tests/released/api/node.txt",
    "xtask/src/languages/node.rs",
];
const KOTLIN: &[&str] = &["bindings/uniffi", "*kotlin*", "*java*", "examples/*-spring/*"];
const SWIFT: &[&str] = &["bindings/c", "bindings/uniffi", "*swift*", "tests/conformance"];
const CONFORMING: Inputs =
    &[COMMON, BINARY, HARNESS, CLIENT, C, GO, PYTHON, NODE, KOTLIN, &["tests/conformance", "xtask/src/conformance.rs"]];
const ADAPTERS: Inputs = &[COMMON, CLIENT, GO, PYTHON, NODE, KOTLIN, &["*adapters*", "docs/guides"]];

/// The stages, in the order in which they start. Those that CI may leave out are in the order of their importance, because
/// it leaves out the last ones. Only two clients are tested at a time, because each compiler uses the whole machine.
pub const STAGES: &[Stage] = &[
    alone("quick_tests", Check, rust::test_quickly),
    alone("quick_simulation", Check, simulation::test_if_built),
    alone("format", Always, lint::check_format),
    alone(BUILD, Always, rust::build),
    alone("lint", Always, lint::shell_and_rust),
    alone("simulation_lint", Always, simulation::lint),
    alone("client_lint", Always, lint::other_languages),
    alone("tests", Test, rust::test),
    alone("dependencies", Always, sources::check_dependencies),
    alone("advisories", Always, sources::check_advisories),
    alone("model_guards", Always, models::check_guards),
    alone("rustdoc", Always, rust::test_with_rustdoc),
    alone("go_checker", Always, go::test_checker),
    // Its unoptimised servers have production timeouts, and keep no leader if other stages take the processors.
    alone("faults", Always, faults::test),
    alone("upgrade", OnChange(UPGRADED), compatibility::upgrade),
    alone("simulation", OnChange(SIMULATED), simulation::test),
    alone("conformance", OnChange(CONFORMING), conformance::test),
    alone("integrations", OnChange(&[&["."]]), rust::test_integrations),
    alone("models", OnChange(&[&["tests/models", "xtask/src/models.rs"]]), |x| models::run(x, &Default::default())),
    alone("xtask", OnChange(&[&["xtask", "scripts", "Cargo.toml"]]), sources::test_xtask),
    alone("uniffi", OnChange(&[COMMON, &["bindings/uniffi", "kotlin/src", "swift"]]), kotlin::check_generated),
    Stage {
        name: "go_client",
        set: OnChange(&[COMMON, CLIENT, GO]),
        start: After(&[]),
        run: |x| Language::Go.with_only_its_tools(x, go::test),
    },
    Stage {
        name: "c_client",
        set: OnChange(&[COMMON, CLIENT, C]),
        start: After(&["go_client"]),
        run: |x| Language::C.with_only_its_tools(x, c::test),
    },
    Stage {
        name: "python",
        set: OnChange(&[COMMON, CLIENT, PYTHON]),
        start: After(&[]),
        run: |x| Language::Python.with_only_its_tools(x, python::test),
    },
    Stage {
        name: "node",
        set: OnChange(&[COMMON, CLIENT, NODE]),
        start: After(&["python"]),
        run: |x| Language::Node.with_only_its_tools(x, node::test),
    },
    Stage {
        name: "kotlin",
        set: OnChange(&[COMMON, CLIENT, KOTLIN]),
        start: After(&["python", "node"]),
        run: |x| Language::Kotlin.with_only_its_tools(x, kotlin::test),
    },
    alone("swift", OnChange(&[COMMON, CLIENT, SWIFT]), |x| Language::Swift.with_only_its_tools(x, swift::test)),
    alone("adapters", OnChange(ADAPTERS), adapters::test),
    alone("slow_rust_lint", OnChange(&[lint::SLOW_WORKSPACES]), lint::slow_rust),
    alone("slow_go_lint", OnChange(&[lint::SLOW_MODULES]), lint::slow_go),
    alone("exhaustive", Full, rust::test_exhaustively),
    alone("python_free_threaded", Full, python::test_free_threaded),
    alone("go_benchmarks", Full, go::test_benchmarks),
    alone("released_tests", Full, |x| released_tests::run(x, &[])),
    alone("etcd", Full, |x| compatibility::etcd::run(x, &[])),
    alone("guard", Full, |x| rust::guard(x, &[])),
    alone("targets", Full, |x| rust::check_targets(x, &[])),
    alone("fuzz", Full, |x| fuzz::run(x, 10, &[])),
    alone("packages", ByName, |x| package::release(x, None)),
    alone("release", ByName, rust::test_release),
    alone("systemd", ByName, |x| vm::run(x, "systemd")),
    alone("kubelet", ByName, |x| vm::run(x, "kubelet")),
];

const fn alone(name: &'static str, set: Set, run: fn(&Checkout) -> Result<()>) -> Stage {
    Stage { name, set, start: Alone, run }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn files(paths: &[&str]) -> String {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
        let listed = Command::new("git").args(["-C", root, "ls-files", "--"]).args(paths).output().unwrap();
        String::from_utf8(listed.stdout).unwrap()
    }

    fn stages_with_inputs() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
        STAGES
            .iter()
            .filter_map(|it| if let OnChange(inputs) = it.set { Some((it.name, inputs.concat())) } else { None })
    }

    /// The stages that an edit of a file makes due.
    fn due_after(file: &str) -> Vec<&'static str> {
        let due = stages_with_inputs().filter(|(_, inputs)| files(inputs).lines().any(|input| input == file));
        due.map(|(name, _)| name).collect()
    }

    #[test]
    fn an_edit_runs_only_the_stages_that_it_can_break() {
        assert_eq!(due_after("server/src/lib.rs"), ["upgrade", "simulation", "conformance", "integrations"]);
        assert_eq!(due_after("cli/console/src/lib.rs"), ["integrations"]);
        assert_eq!(due_after("bindings/node/src/lib.rs"), ["conformance", "integrations", "node", "adapters"]);
    }

    /// After a rename, a stage would silently stop running.
    #[test]
    fn every_input_exists() {
        for (name, inputs) in stages_with_inputs() {
            inputs.into_iter().for_each(|input| assert_ne!(files(&[input]), "", "{name} depends on {input}"));
        }
    }

    #[test]
    fn stages_that_ci_may_leave_out_come_last() {
        let mut rest = STAGES.iter().skip_while(|stage| !matches!(stage.set, OnChange(_)));
        assert!(rest.all(|stage| !matches!(stage.set, Test | Always)));
    }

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
