//! The table of stages.

use std::time::Duration;

use anyhow::Result;

use super::MAY_SKIP;
use crate::checkout::Checkout;
use crate::compatibility::{LAST_RELEASE, released_tests};
use crate::languages::{self, c, go, kotlin, node, python, rust, swift};
use crate::{adapters, compatibility, conformance, faults, fuzz, models, package, simulation, sources, vm};

/// The paths that a stage tests or is made of, as git's pathspecs.
pub type Inputs = &'static [&'static [&'static str]];

/// Which command runs a stage. `make test-all` runs all sets but the first and the last.
#[derive(Clone, Copy, PartialEq)]
pub enum Set {
    /// `make check`. The other commands cover these stages with longer ones.
    Check,
    /// `make test`, with which CI begins.
    Test,
    /// Every run of CI.
    Always,
    /// CI, whenever the inputs have changed, and however long it takes.
    Guarantee(Inputs),
    /// CI, whenever the inputs have changed, until its time is up.
    OnChange(Inputs),
    /// CI, if the inputs have changed, in the time that is left. The stage whose last pass is oldest goes first.
    Rotating(Inputs),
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

use Set::{Always, ByName, Check, Guarantee, OnChange, Rotating, Test};
use Start::{After, Alone};

/// If this stage fails, those below it are skipped.
pub const BUILD: &str = "build";

const COMMON: &[&str] = &[".cargo", "Cargo.lock", "Cargo.toml", "common", "proto", "xtask/src"];
const SERVER: &[&str] = &["server", "cli", "client-rust", "src"];
const HARNESS: &[&str] = &[".config", "tests/Cargo.toml", "tests/embedded", "tests/harness", "tests/support"];
const RELEASES: &[&str] = &["tests/released", "tests/integration/released"];
const SIMULATED: Inputs = &[COMMON, SERVER, HARNESS, RELEASES, &["tests/simulation", "tests/linearizability"]];
/// What all clients share. The server is not among it: `conformance` tests the clients against each new server.
const CLIENT: &[&str] = &["client-rust", "bindings", "docs/guides/clients.md", "tests/released"];
const C: &[&str] = &["docs/guides/c.md"];
const GO: &[&str] = &["go", "examples/*-go/*", "docs/guides/go.md"];
/// With the pages whose tables the benchmarks write.
const BENCHMARKS: &[&str] = &["bench/compare", "bench/report.json", "README.md", "docs/reference/performance.md"];
const PYTHON: &[&str] = &["*python*"];
const NODE: &[&str] = &["node", "package.json", "examples/*-typescript/*", "docs/guides/node.md"];
const KOTLIN: &[&str] = &["*kotlin*", "*java*", "docs/guides/kotlin.md", "docs/guides/java.md"];
const SWIFT: &[&str] = &["*swift*", "docs/guides/swift.md", "tests/conformance"];
const ADAPTERS: Inputs = &[COMMON, CLIENT, GO, PYTHON, NODE, KOTLIN, &["tests/external/adapters", "docs/guides"]];
const LINTED: Inputs = &[COMMON, CLIENT, GO, PYTHON, NODE, KOTLIN, &["*.go", "*.mjs", "*.py", "scripts/docs"]];

/// The stages, in the order in which they start. So when CI runs out of time, it leaves out those at the end. Only two
/// clients are tested at a time, because each compiler uses the whole machine.
pub const STAGES: &[Stage] = &[
    alone("quick_tests", Check, rust::test_quickly),
    alone("quick_simulation", Check, simulation::test_if_built),
    alone("format", Always, sources::check_format),
    alone(BUILD, Always, rust::build),
    alone("tests", Test, rust::test),
    alone("rustdoc", Always, rust::test_with_rustdoc),
    alone("go_checker", Always, go::test_checker),
    // Its unoptimised servers have production timeouts, and keep no leader if other stages take the processors.
    alone("faults", Always, faults::test),
    alone("simulation", Guarantee(SIMULATED), simulation::test),
    alone("models", Guarantee(&[&["tests/models", "xtask/src/models.rs"]]), |x| models::run(x, &Default::default())),
    alone("upgrade", Guarantee(&[COMMON, SERVER, HARNESS, RELEASES]), |x| compatibility::upgrade(x, LAST_RELEASE)),
    alone("model_guards", Always, models::check_guards),
    alone("conformance", Always, conformance::test),
    alone("dependencies", Always, sources::check_dependencies),
    alone("lint", OnChange(&[&[":!*.md"]]), lint),
    alone("simulation_lint", OnChange(SIMULATED), simulation::lint),
    alone("xtask", OnChange(&[&["xtask", "scripts", "Cargo.toml"]]), sources::test_xtask),
    alone("integrations", OnChange(&[&["."]]), rust::test_integrations),
    alone("client_lint", OnChange(LINTED), languages::lint),
    alone("uniffi", OnChange(&[COMMON, &["bindings/uniffi", "kotlin/src", "swift"]]), kotlin::check_generated),
    Stage { name: "go_client", set: OnChange(&[COMMON, CLIENT, GO]), start: After(&[]), run: go::test },
    Stage { name: "c_client", set: OnChange(&[COMMON, CLIENT, C]), start: After(&["go_client"]), run: c::test },
    Stage { name: "python", set: OnChange(&[COMMON, CLIENT, PYTHON]), start: After(&[]), run: python::test },
    Stage { name: "node", set: OnChange(&[COMMON, CLIENT, NODE]), start: After(&["python"]), run: node::test },
    Stage {
        name: "kotlin",
        set: OnChange(&[COMMON, CLIENT, KOTLIN]),
        start: After(&["python", "node"]),
        run: kotlin::test,
    },
    alone("swift", OnChange(&[COMMON, CLIENT, SWIFT]), swift::test),
    alone("adapters", OnChange(ADAPTERS), adapters::test),
    alone("exhaustive", Rotating(&[COMMON, SERVER, HARNESS, &["tests/integration"]]), rust::test_exhaustively),
    alone("python_free_threaded", Rotating(&[COMMON, CLIENT, PYTHON]), python::test_free_threaded),
    alone("go_benchmarks", Rotating(&[COMMON, SERVER, GO, BENCHMARKS]), go::test_benchmarks),
    alone("released_tests", Rotating(&[COMMON, SERVER, HARNESS, CLIENT, GO, NODE, PYTHON]), |x| {
        released_tests::run(x, &[])
    }),
    alone("etcd", Rotating(&[COMMON, SERVER, &["tests/external/etcd"]]), etcd),
    alone("guard", Rotating(&[COMMON, SERVER, HARNESS, &["bench"]]), |x| rust::guard(x, &[])),
    alone("targets", Rotating(&[COMMON, CLIENT, SERVER, &["lead"]]), |x| rust::check_targets(x, &[])),
    alone("fuzz", Rotating(&[COMMON, SERVER, &["tests/fuzz"]]), |x| fuzz::run(x, 10, &[])),
    alone("packages", ByName, |x| package::release(x, None)),
    alone("release", ByName, rust::test_release),
    alone("systemd", ByName, |x| vm::run(x, "systemd")),
    alone("kubelet", ByName, |x| vm::run(x, "kubelet")),
];

const fn alone(name: &'static str, set: Set, run: fn(&Checkout) -> Result<()>) -> Stage {
    Stage { name, set, start: Alone, run }
}

fn etcd(x: &Checkout) -> Result<()> {
    if x.setting(MAY_SKIP).is_some() && !compatibility::etcd::has_namespaces(x) {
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
