//! The formatters, linters and type checkers.
//!
//! Each takes its files from [`files`], so a new file is checked wherever it is. If a tool cannot reach a file, the stage
//! fails.

mod files;
mod go;
mod python;
mod rust;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use xshell::{Cmd, cmd};

use self::files::{Files, Kind, is_in, parent};
pub use self::go::SLOW_MODULES;
pub use self::rust::SLOW_WORKSPACES;
use crate::checkout::Checkout;
use crate::languages::{self, kotlin, node, swift};
use crate::process::run_all;
use crate::suite::NotRun;

/// What tsc compiles: in the stages `client_lint` and `node`, and when the benchmark is built.
const TYPESCRIPT_PROJECTS: [&str; 4] =
    ["node/src", "node/test", "examples/service-discovery-typescript/discovery.mts", "bench/languages/node"];

/// What a formatter does with a file that is not formatted.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Check,
    Fix,
}

/// `make fmt`.
pub fn format(x: &Checkout) -> Result<()> {
    let files = &Files::list(x)?;
    run_all(&[
        ("Rust", &|| rust::format(x, files, Mode::Fix)),
        ("Go", &|| go::format(x, files, Mode::Fix)),
        ("Python", &|| python::format(x, files, Mode::Fix)),
        ("Biome", &|| biome(x, files, Mode::Fix)),
        ("ktlint", &|| ktlint(x, files, Mode::Fix)),
    ])
}

/// The stage `format`: what needs only the toolchains of Rust and Go. `client_lint` checks the other formatting.
pub fn check_format(x: &Checkout) -> Result<()> {
    let files = &Files::list(x)?;
    run_all(&[
        ("the exceptions", &|| files.check_exceptions(x)),
        ("Rust", &|| rust::format(x, files, Mode::Check)),
        ("Go", &|| go::format(x, files, Mode::Check)),
    ])
}

/// The stage `lint`: shell scripts and Rust.
pub fn shell_and_rust(x: &Checkout) -> Result<()> {
    let files = &Files::list(x)?;
    run_all(&[
        ("ShellCheck", &|| run_on(x, cmd!(x, "shellcheck"), &files.select(Kind::Shell, "shellcheck"))),
        ("the workspace", &|| languages::rust::lint(x)),
        ("the other workspaces", &|| rust::lint_workspaces(x, files, |it| !SLOW_WORKSPACES.contains(&it))),
    ])
}

/// The stage `client_lint`: all other languages but Swift, which needs its compiler. It needs only the stage `build`, but
/// must not run beside the stages of the clients.
pub fn other_languages(x: &Checkout) -> Result<()> {
    let files = &Files::list(x)?;
    run_all(&[
        ("clang-tidy", &|| clang_tidy(x, files)),
        ("the Go client's library", &|| languages::go::prepare_tests(x)),
        ("Go", &|| go::lint(x, files)),
        ("Python", &|| python::lint(x, files)),
        ("Biome", &|| biome(x, files, Mode::Check)),
        ("tsc", &|| tsc(x, files)),
        ("ktlint", &|| ktlint(x, files, Mode::Check)),
        ("Checkstyle", &|| maven(x, "checkstyle:check", &files.select(Kind::Java, "checkstyle"))),
    ])
}

/// The stage `slow_go_lint`.
pub fn slow_go(x: &Checkout) -> Result<()> {
    ensure!(x.has("go"), NotRun("Go is missing; `scripts/xtask setup lint` installs it"));
    let files = &Files::list(x)?;
    run_all(&[
        ("the Go client's library", &|| languages::go::prepare_tests(x)),
        ("Go", &|| go::lint_modules(x, files, |it| SLOW_MODULES.contains(&it))),
    ])
}

/// The stage `slow_rust_lint`.
pub fn slow_rust(x: &Checkout) -> Result<()> {
    rust::lint_workspaces(x, &Files::list(x)?, |it| SLOW_WORKSPACES.contains(&it))
}

/// A part of the stage `swift`.
pub fn swift(x: &Checkout) -> Result<()> {
    let linter = swift::command(x)?.args(["swift", "format", "lint", "--strict"]);
    run_on(x, linter, &Files::list(x)?.select(Kind::Swift, "swift-format"))
}

/// A part of the stage `kotlin`: javac's warnings for the client's tests and the examples, which compile with this class
/// path. The other Java files need other libraries, and get only Checkstyle.
pub fn java(x: &Checkout, class_path: &OsStr) -> Result<()> {
    let files = &Files::list(x)?;
    let mut projects = BTreeMap::<_, Vec<_>>::new();
    for path in files.all(Kind::Java).filter(|path| is_in(path, "kotlin") || is_in(path, "examples")) {
        projects.entry(path.split_once("/src/").map_or(parent(path), |(project, _)| project)).or_default().push(path);
    }
    run_each(projects.into_values(), |sources| {
        let classes = tempfile::tempdir()?;
        let javac = cmd!(x, "javac -proc:none -Xlint:all -Xmaxwarns 10000 -cp {class_path} -d").arg(classes.path());
        run_despite_exceptions(x, files, "javac", javac.args(sources))
    })
}

fn clang_tidy(x: &Checkout, files: &Files) -> Result<()> {
    let flags = ["-xc", "-std=c23", "-D_GNU_SOURCE", "-Wall", "-Wextra", "-Ibindings/c/include"];
    let sources = files.select(Kind::C, "clang-tidy");
    if sources.is_empty() {
        return Ok(());
    }
    let tidy = cmd!(x, "clang-tidy-22 --quiet").args(sources.iter().map(|source| x.path(source)));
    run("clang-tidy", tidy.arg("--").args(flags))
}

fn biome(x: &Checkout, files: &Files, mode: Mode) -> Result<()> {
    let options = match mode {
        Mode::Check => ["ci", "--error-on-warnings"],
        Mode::Fix => ["check", "--write"],
    };
    let known = [".js", ".cjs", ".mjs", ".jsx", ".ts", ".cts", ".mts", ".tsx", ".json"];
    let (sources, scripts): (Vec<_>, Vec<_>) =
        files.select(Kind::JavaScript, "biome").into_iter().partition(|path| known.iter().any(|it| path.ends_with(it)));
    let x = &x.at("node");
    run_on(x, node::tool_command(x, "biome")?.args(options).args(["--config-path", ".", "--colors=off"]), &sources)?;
    ensure!(scripts.is_empty(), "Biome skips a script unless its name ends in .js. Rename: {}", scripts.join(", "));
    Ok(())
}

fn tsc(x: &Checkout, files: &Files) -> Result<()> {
    run("tsc", node::tool_command(&x.at("node"), "tsc")?.arg("--noEmit"))?;
    let mut others = files.select(Kind::JavaScript, "tsc");
    others.retain(|path| [".ts", ".cts", ".mts", ".tsx"].iter().any(|extension| path.ends_with(extension)));
    others.retain(|path| !TYPESCRIPT_PROJECTS.iter().any(|project| is_in(path, project)));
    ensure!(
        others.is_empty(),
        "no TypeScript project checks the types of {}. Move each into node/src or node/test. Or compile it in \
         xtask/src/languages/node.rs, and add it to TYPESCRIPT_PROJECTS in xtask/src/lint/mod.rs",
        others.join(", ")
    );
    Ok(())
}

fn ktlint(x: &Checkout, files: &Files, mode: Mode) -> Result<()> {
    maven(x, if mode == Mode::Fix { "ktlint:format" } else { "ktlint:check" }, &files.select(Kind::Kotlin, "ktlint"))
}

/// Runs a linter of the profile `lint` in kotlin/pom.xml, which compiles nothing.
fn maven(x: &Checkout, goal: &str, sources: &[&str]) -> Result<()> {
    if sources.is_empty() {
        return Ok(());
    }
    if let Some(path) = sources.iter().find(|path| path.contains(',')) {
        bail!("Maven cannot pass a path with a comma to {goal}. Rename {path}");
    }
    kotlin::maven(&x.with("LINTED_FILES", sources.join(",")), &["--activate-profiles=lint", goal])
}

/// Runs a tool on these files, if there are any.
fn run_on(x: &Checkout, tool: Cmd, files: &[&str]) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    run(&tool.to_string(), tool.args(files.iter().map(|file| x.root.join(file))))
}

/// Runs a tool. The error has this name instead of the command line, which may have hundreds of files.
fn run(name: &str, tool: Cmd) -> Result<()> {
    let status = Command::from(tool).status().with_context(|| format!("cannot run `{name}`"))?;
    ensure!(status.success(), "`{name}` has failed: see its output above");
    Ok(())
}

/// Runs a linter that checks whole packages, and disregards what it finds in the exceptions. The linter must print each
/// finding as `PATH:LINE:…`, and fail only if it cannot do its work.
fn run_despite_exceptions(x: &Checkout, files: &Files, linter: &str, command: Cmd) -> Result<()> {
    let output = command.ignore_status().output()?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{linter} has failed in {}:\n{printed}", x.current_dir().display());
    let file = |line: &str| files.relative(x.path(line.split_once(':')?.0)).filter(|it| x.root.join(it).is_file());
    let findings: Vec<&str> =
        printed.lines().filter(|line| file(line).is_some_and(|file| !files.is_exception(linter, &file))).collect();
    ensure!(findings.is_empty(), "{linter} in {}:\n{}", x.current_dir().display(), findings.join("\n"));
    Ok(())
}

/// Runs a check for each item, so that one that fails does not hide the results of the later ones.
fn run_each<T>(items: impl IntoIterator<Item = T>, check: impl Fn(T) -> Result<()>) -> Result<()> {
    let failures = Vec::from_iter(items.into_iter().filter_map(|item| Some(format!("{:#}", check(item).err()?))));
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
