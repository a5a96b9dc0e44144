//! The deterministic simulation: see tests/simulation/README.md.
//!
//! It is selected by `--cfg simulation`, which a wrapper of rustc adds. A feature would not do: cargo unifies the
//! features of a workspace, so real servers would get the simulated network.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::go;
use crate::suite;

const SELECTION: [&str; 5] =
    ["--workspace", "--bin", "d-engine-simulation", "--features", "d-engine-simulation/simulation"];
const GUARDS: &str = "tests/simulation/guards.patch";

#[derive(Subcommand)]
pub enum Task {
    /// Disables one safety check of the server after the other, and shows how soon the simulation finds the bug.
    /// MINUTES limits the search for each
    Guards {
        /// Names from guards.patch; all by default
        names: Vec<String>,
    },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Guards { names } => guards(x, &names),
        }
    }
}

/// Builds the simulation, and returns its binary. Unless OPTIMISED is set, it reuses most dependencies of the usual
/// build.
pub fn build(x: &Checkout) -> Result<PathBuf> {
    let (profile, directory) =
        if x.setting("OPTIMISED").is_some() { ("simulation", "simulation") } else { ("dev", "debug") };
    let cargo = cargo::prepare(x, Rocksdb::Prebuilt)?.with("RUSTC_WORKSPACE_WRAPPER", x.path("tests/simulation/rustc"));
    cmd!(
        cargo,
        "cargo build --quiet --profile {profile} --config profile.dev.package.d-engine-tests.opt-level=2
            --config profile.dev.package.turmoil.opt-level=2 {SELECTION...}"
    )
    .run()?;
    let built = x.target.join(directory);
    go::build_checker(x, &built)?;
    Ok(built.join("d-engine-simulation"))
}

/// The stage `simulation`.
pub fn test(x: &Checkout) -> Result<()> {
    cmd!(x, "git apply --check {GUARDS}").run().context("a guard has changed: see tests/simulation/README.md")?;
    Ok(x.cmd(build(x)?).args(["--from", &suite::seed(x), "--minutes", "1"]).run()?)
}

/// The stage `quick_simulation`: a few seeds, but only if that needs no build.
pub fn test_if_built(x: &Checkout) -> Result<()> {
    let built = x.debug().join("d-engine-simulation");
    // Cargo lists the sources there, as a rule for make.
    let rule = x.read_file(built.with_extension("d")).unwrap_or_default().replace("\\ ", "\0");
    let sources = rule.split_whitespace().skip(1).map(|source| PathBuf::from(source.replace('\0', " ")));
    let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    let is_unchanged = |source: PathBuf| source.starts_with(&x.root) && modified(&source) <= modified(&built);
    if rule.is_empty() || !sources.filter(|source| !source.starts_with(&x.target)).all(is_unchanged) {
        println!("simulation: not run: it is not built from these sources; `make simulate` builds it");
        return Ok(());
    }
    Ok(x.cmd(built).args(["--from", &suite::seed(x), "--minutes", "0.2"]).run()?)
}

/// The stage `simulation_lint`.
pub fn lint(x: &Checkout) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?.with("RUSTC_WORKSPACE_WRAPPER", x.path("tests/simulation/clippy"));
    Ok(cmd!(x, "cargo check {SELECTION...}").run()?)
}

/// The patch is applied to a copy of the checkout. It makes each guard depend on the variable WITHOUT, so that one
/// build serves for all of them.
fn guards(x: &Checkout, names: &[String]) -> Result<()> {
    let patch = x.read_file(GUARDS)?;
    let added = patch.lines().filter(|line| line.starts_with('+'));
    let all: BTreeSet<&str> = added.filter_map(|line| line.rsplit_once("is_out(\"")?.1.split('"').next()).collect();
    let names: Vec<&str> =
        if names.is_empty() { Vec::from_iter(all) } else { names.iter().map(String::as_str).collect() };

    let copy = x.cache.join("guards/checkout");
    x.remove_path(&copy)?;
    x.create_dir(&copy)?;
    let files = cmd!(x, "git ls-files -z --cached --others --exclude-standard").read()?;
    cmd!(x, "xargs -0 cp --parents --archive --target-directory={copy}").stdin(files).run()?;
    let x = &x.with_root(&copy).with_target(&x.cache.join("guards/target")).with("OPTIMISED", "1");
    cmd!(x, "git apply {GUARDS}").run()?;
    let (simulate, minutes) = (build(x)?, x.setting("MINUTES").unwrap_or_else(|| "10".to_owned()));

    let mut missed = Vec::new();
    for guard in names {
        let output =
            cmd!(x, "{simulate} --from 1 --minutes {minutes}").env("WITHOUT", guard).ignore_status().output()?;
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        let printed = String::from_utf8_lossy(&output.stdout);
        let last = printed.lines().last().unwrap_or_default();
        println!("{guard:<18} {}", last.split(':').next().unwrap_or_default());
        let words: Vec<&str> = last.split(' ').collect();
        let seed = words.windows(3).find(|it| it[0] == "seed" && it[2].starts_with("failed")).map(|it| it[1]);
        match seed {
            Some(seed) if cmd!(x, "{simulate} --seed {seed}").ignore_stdout().run().is_ok() => {
                for reason in printed.lines().filter_map(|line| line.strip_prefix(&format!("seed {seed} fails: "))) {
                    println!("{:18} {reason:.100}", "");
                }
            }
            _ => {
                println!("{:18} NOT FOUND{}", "", seed.map_or("", |_| ": that seed fails with the guard, too"));
                missed.push(guard);
            }
        }
    }
    ensure!(missed.is_empty(), "the simulation found no bug without: {}", missed.join(", "));
    Ok(())
}
