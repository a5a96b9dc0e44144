//! The deterministic simulation: see tests/simulation/README.md.
//!
//! It is selected by `--cfg simulation`, which a wrapper of rustc adds. A feature would not do: cargo unifies the
//! features of a workspace, so real servers would get the simulated network.

pub mod coverage;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::go;
use crate::suite;

const BINARY: &str = "d-engine-simulation";
const SELECTION: [&str; 5] = ["--workspace", "--bin", BINARY, "--features", "d-engine-simulation/simulation"];
const GUARDS: &str = "tests/simulation/guards.md";

/// Builds the simulation, and returns its binary. Unless OPTIMISED is set, it reuses most dependencies of the usual
/// build.
pub fn build(x: &Checkout) -> Result<PathBuf> {
    let binary = compile(x, "tests/simulation/rustc")?;
    go::build_checker(x, &binary.with_file_name(""))?;
    Ok(binary)
}

/// Compiles the workspace's crates through this `wrapper` of rustc, and returns the binary.
fn compile(x: &Checkout, wrapper: &str) -> Result<PathBuf> {
    let (profile, directory) =
        if x.setting("OPTIMISED").is_some() { ("simulation", "simulation") } else { ("dev", "debug") };
    let cargo = cargo::prepare(x, Rocksdb::Prebuilt)?.with("RUSTC_WORKSPACE_WRAPPER", x.path(wrapper));
    // These are compiled for the simulation anyway, and a seed takes many times as long without optimisation. An
    // incremental build hardly inlines, so only the simulation's own code has one.
    let set = |name: &str, setting: &str| format!("--config=profile.dev.package.d-engine-{name}.{setting}");
    let mut optimised = vec![set("simulation", "opt-level=2"), set("tests", "opt-level=2")];
    for name in ["client", "common", "model", "proto", "server"] {
        let settings = ["opt-level=2", "incremental=false", "codegen-units=1", "debug-assertions=false"];
        optimised.extend(settings.map(|setting| set(name, setting)));
    }
    cmd!(cargo, "cargo build --quiet --profile {profile} {optimised...} {SELECTION...}").run()?;
    Ok(x.target.join(directory).join(BINARY))
}

/// The stage `simulation`: the scenarios, and then five minutes of seeds.
pub fn test(x: &Checkout) -> Result<()> {
    check_guard_table(x)?;
    let built = build(x)?;
    x.cmd(&built).arg("scenarios").run()?;
    Ok(x.cmd(built).args(["--from", &suite::seed(x), "--minutes", "5"]).run()?)
}

/// The stage `quick_simulation`: a few seeds, but only if that needs no build.
pub fn test_if_built(x: &Checkout) -> Result<()> {
    let built = x.debug().join(BINARY);
    // Cargo lists the sources there, as a rule for make.
    let rule = x.read_file(built.with_extension("d")).unwrap_or_default().replace("\\ ", "\0");
    let sources = rule.split_whitespace().skip(1).map(|source| PathBuf::from(source.replace('\0', " ")));
    let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    let is_unchanged = |source: PathBuf| source.starts_with(&x.root) && modified(&source) <= modified(&built);
    let is_current = !rule.is_empty() && sources.filter(|source| !source.starts_with(&x.target)).all(is_unchanged);
    ensure!(is_current, suite::NotRun("it is not built from these sources; `scripts/xtask simulate` builds it"));
    Ok(x.cmd(built).args(["--from", &suite::seed(x), "--minutes", "0.2"]).run()?)
}

/// The stage `simulation_lint`.
pub fn lint(x: &Checkout) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?.with("RUSTC_WORKSPACE_WRAPPER", x.path("tests/simulation/clippy"));
    Ok(cmd!(x, "cargo check {SELECTION...}").run()?)
}

/// The names in every `guard!` of the server and the Rust client. Needs no build.
pub fn guards_in_code(x: &Checkout) -> Result<BTreeSet<String>> {
    let files = cmd!(x, "grep -rlsF --include=*.rs guard! server/src client-rust/src");
    let mut names = BTreeSet::new();
    for file in files.ignore_status().read()?.lines() {
        let code: String = x.read_file(file)?.lines().filter_map(|line| line.split("//").next()).collect();
        let arguments = code.split("guard!(").skip(1);
        names.extend(arguments.filter_map(|rest| rest.split('"').nth(1)).map(str::to_owned));
    }
    Ok(names)
}

/// Also notices a guard that the code has lost, and a misspelt name.
fn check_guard_table(x: &Checkout) -> Result<()> {
    let (page, in_code) = (x.read_file(GUARDS)?, guards_in_code(x)?);
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let listed: BTreeSet<String> = cells.filter(|cell| !cell.contains('!')).map(str::to_owned).collect();
    let differing: Vec<&str> = listed.symmetric_difference(&in_code).map(String::as_str).collect();
    ensure!(differing.is_empty(), "these guards are only in the code or only in {GUARDS}: {}", differing.join(", "));
    Ok(())
}
