//! Tasks on the source tree as a whole: code generation, dependency checks and the documentation site.

use anyhow::{Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::process::CmdExt as _;
use crate::suite::NotRun;

const ADVISORY_DATABASE: &str = "https://github.com/RustSec/advisory-db";
const XTASK: [&str; 2] = ["--manifest-path", "xtask/Cargo.toml"];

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

/// The stage `xtask`: the tests of this program.
pub fn test_xtask(x: &Checkout) -> Result<()> {
    // Inside the build directory, but with a build lock of its own.
    let x = x.with_target(&x.target.join("xtask"));
    // One at a time: a script that one thread has just written cannot be executed while another thread forks.
    Ok(cmd!(x, "cargo test {XTASK...} --locked --no-fail-fast -- --test-threads=1").run()?)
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
