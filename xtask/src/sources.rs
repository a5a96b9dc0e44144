//! Tasks on the source tree as a whole: formatting, code generation, dependency checks and the documentation site.

use std::fs;

use anyhow::{Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::{go, kotlin, node, python};
use crate::process::CmdExt as _;
use crate::suite::NotRun;

const ADVISORY_DATABASE: &str = "https://github.com/RustSec/advisory-db";
const XTASK: [&str; 2] = ["--manifest-path", "xtask/Cargo.toml"];

pub fn format(x: &Checkout) -> Result<()> {
    cmd!(x, "cargo fmt --all").run()?;
    cmd!(x, "cargo fmt --all {XTASK...}").run()?;
    go::format(x)?;
    python::format(x)?;
    node::format(x)?;
    kotlin::maven(x, &["ktlint:format"])
}

/// The stage `format`. The stages of the other languages check their own formatting.
pub fn check_format(x: &Checkout) -> Result<()> {
    cmd!(x, "cargo fmt --all --check").run()?;
    cmd!(x, "cargo fmt --all --check {XTASK...}").run()?;
    go::check_format(x)
}

/// The stage `dependencies`: the licences and the sources of all crates.
pub fn check_dependencies(x: &Checkout) -> Result<()> {
    cargo_deny(x, &["licenses", "bans", "sources"])
}

/// The stage `advisories`: no crate has a known vulnerability.
pub fn check_advisories(x: &Checkout) -> Result<()> {
    let is_reachable = cmd!(x, "timeout 10 git ls-remote --quiet {ADVISORY_DATABASE} HEAD").succeeds();
    ensure!(is_reachable, NotRun("the advisory database is unreachable"));
    cargo_deny(x, &["advisories"])
}

fn cargo_deny(x: &Checkout, checks: &[&str]) -> Result<()> {
    cmd!(x, "cargo deny --workspace check {checks...}").run()?;
    // xtask shares deny.toml, and uses only some of the licences in it.
    let unused = ["--allow", "license-not-encountered", "--allow", "license-exception-not-encountered"];
    Ok(cmd!(x, "cargo deny {XTASK...} check {unused...} {checks...}").run()?)
}

/// Runs shellcheck on every shell script, except those that are recordings of a release.
pub fn lint_shell(x: &Checkout) -> Result<()> {
    let files = cmd!(x, "git ls-files --stage -- . :!tests/released/*/configuration/*").read()?;
    let executables = files.lines().filter_map(|line| Some(line.strip_prefix("100755")?.split_once('\t')?.1));
    let is_shell = |file: &&str| {
        let text = fs::read_to_string(x.path(file)).unwrap_or_default();
        text.lines().next().is_some_and(|line| line.starts_with("#!") && line.ends_with("sh"))
    };
    Ok(cmd!(x, "shellcheck").args(executables.filter(is_shell)).run()?)
}

pub fn lint_xtask(x: &Checkout) -> Result<()> {
    let x = for_xtask(x);
    Ok(cmd!(x, "cargo clippy {XTASK...} --locked --all-targets -- -D warnings").run()?)
}

/// The stage `xtask`: the tests of this program.
pub fn test_xtask(x: &Checkout) -> Result<()> {
    let x = for_xtask(x);
    // One at a time: a script that one thread has just written cannot be executed while another thread forks.
    Ok(cmd!(x, "cargo test {XTASK...} --locked --no-fail-fast -- --test-threads=1").run()?)
}

/// Inside the build directory, but with a build lock of its own.
fn for_xtask(x: &Checkout) -> Checkout {
    x.with_target(&x.target.join("xtask"))
}

pub fn generate(x: &Checkout) -> Result<()> {
    // A copy, because Helm reads no file outside the chart and Flux drops symbolic links.
    x.copy_file("deploy/monitoring/alerts.yaml", "deploy/helm/files/alerts.yaml")?;
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    cmd!(x, "cargo run --quiet -p d-engine-proto-generate").run()?;
    cmd!(x, "cargo test --quiet -p d-engine-c --test header").env("D_ENGINE_GENERATE", "1").run()?;
    cmd!(x, "cargo run --quiet --manifest-path bindings/uniffi/generate/Cargo.toml").run()?;
    Ok(x.cmd(x.path("python/generate")).run()?)
}

pub fn docs(x: &Checkout) -> Result<()> {
    x.cmd(x.path("scripts/docs")).exec()
}
