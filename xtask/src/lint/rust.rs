//! rustfmt, and Clippy for what is outside the main workspace.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use xshell::cmd;

use super::files::{Files, Kind, is_in, parent};
use super::{Mode, run_despite_exceptions, run_each, run_on};
use crate::cargo::{self, Rocksdb};
use crate::checkout::{Checkout, file_name};
use crate::process::run_all;

/// The workspaces that compile the server again, or UniFFI's generator. Their stage runs only when they change.
pub const SLOW_WORKSPACES: &[&str] = &["bindings/uniffi/generate", "tests/fuzz"];

struct Workspace<'a> {
    directory: &'a str,
    /// The first file of each of its targets.
    roots: Vec<String>,
}

/// All workspaces. Cargo rejects a crate that is inside a workspace and no member of it, and says what to do.
fn workspaces<'a>(x: &Checkout, files: &'a Files) -> Result<Vec<Workspace<'a>>> {
    let (mut workspaces, mut members) = (Vec::new(), BTreeSet::new());
    for directory in files.directories_with("Cargo.toml") {
        if members.contains(directory) {
            continue;
        }
        let x = x.at(directory);
        let metadata: Value = cmd!(x, "cargo metadata --no-deps --format-version=1").read()?.parse()?;
        let relative = |path: &Value| files.relative(path.as_str()?);
        let mut roots = Vec::new();
        for package in metadata["packages"].as_array().into_iter().flatten() {
            members.extend(relative(&package["manifest_path"]).map(|manifest| parent(&manifest).to_owned()));
            roots
                .extend(package["targets"].as_array().into_iter().flatten().filter_map(|it| relative(&it["src_path"])));
        }
        workspaces.push(Workspace { directory, roots });
    }
    Ok(workspaces)
}

/// Formats all files. rustfmt follows the `mod` declarations from the root of each target, and so also tells which files
/// no crate has. The check runs Clippy on those, because nothing else would.
pub fn format(x: &Checkout, files: &Files, mode: Mode) -> Result<()> {
    let check = (mode == Mode::Check).then_some("--check");
    let roots = BTreeSet::from_iter(workspaces(x, files)?.into_iter().flat_map(|workspace| workspace.roots));
    let (mut modules, mut is_formatted) = (BTreeSet::new(), true);
    if !roots.is_empty() {
        let output = cmd!(x, "rustfmt --verbose {check...} -- {roots...}").ignore_status().output();
        let output = output.ok().context("cannot run rustfmt")?;
        let is_noise = |line: &str| line.starts_with("Spent ") || line.starts_with("Using rustfmt config file ");
        for line in String::from_utf8_lossy(&output.stdout).lines().filter(|line| !is_noise(line)) {
            match line.strip_prefix("Formatting ") {
                Some(path) => modules.extend(files.relative(x.path(path))),
                None => println!("{line}"),
            }
        }
        // After a syntax error, the modules are incomplete.
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() || errors.is_empty(), "rustfmt has failed:\n{errors}");
        is_formatted = output.status.success();
    }
    let outside_modules =
        |linter| Vec::from_iter(files.select(Kind::Rust, linter).into_iter().filter(|path| !modules.contains(*path)));
    run_all(&[
        ("the modules", &|| is_formatted.then_some(()).context("not formatted; run `make fmt`")),
        ("the other files", &|| run_on(x, cmd!(x, "rustfmt {check...}"), &outside_modules("rustfmt"))),
        ("Clippy", &|| match mode {
            Mode::Check => lint_strays(x, files, &modules, outside_modules("clippy")),
            Mode::Fix => Ok(()),
        }),
    ])
}

/// Checks each of the `others` as a library of its own, unless one of the `modules` has it in an `include!`.
fn lint_strays(x: &Checkout, files: &Files, modules: &BTreeSet<String>, mut others: Vec<&str>) -> Result<()> {
    for module in modules {
        let text = x.read_file(module)?;
        let names = text.lines().filter_map(|line| line.trim().strip_prefix("include!(\"")?.strip_suffix("\");"));
        for included in names.filter_map(|name| files.relative(x.path(parent(module)).join(name))) {
            others.retain(|path| *path != included);
        }
    }
    let work = tempfile::tempdir()?;
    let options = ["--edition=2024", "--crate-type=lib", "--crate-name=stray", "--emit=metadata", "--deny=warnings"];
    run_each(others, |path| {
        run_on(x, cmd!(x, "clippy-driver {options...} --out-dir").arg(work.path()), &[path]).with_context(|| {
            format!(
                "no crate includes {path}, so it was checked on its own. If it belongs to one, declare it with `mod`"
            )
        })
    })
}

/// Runs Clippy in the wanted workspaces besides the main one, unless all their files are exceptions.
pub fn lint_workspaces(x: &Checkout, files: &Files, wanted: fn(&str) -> bool) -> Result<()> {
    let sources = files.select(Kind::Rust, "clippy");
    let mut directories = Vec::from_iter(workspaces(x, files)?.iter().map(|workspace| workspace.directory));
    directories.retain(|it| !it.is_empty() && wanted(it) && sources.iter().any(|path| is_in(path, it)));
    run_each(directories, |directory| lint_workspace(x, files, directory).with_context(|| directory.to_owned()))
}

fn lint_workspace(x: &Checkout, files: &Files, directory: &str) -> Result<()> {
    let locked = files.contains(directory, "Cargo.lock").then_some("--locked");
    if locked.is_none() {
        // Selects the main workspace's versions of the dependencies.
        x.copy_file("Cargo.lock", directory)?;
    }
    // Inside the build directory, but with a build lock of its own.
    let target = x.target.join(file_name(Path::new(directory)));
    let x = &cargo::prepare(x, Rocksdb::Unused)?.with_target(&target).at(directory);
    let clippy = cmd!(x, "cargo clippy --workspace --all-targets {locked...}");
    if files.has_exceptions_in("clippy", directory) {
        return run_despite_exceptions(x, files, "clippy", clippy.arg("--message-format=short"));
    }
    Ok(clippy.args(["--", "--deny=warnings"]).run()?)
}
