//! Runs the last release's own tests against today's CLI and clients. They notice changes of behaviour, which the API
//! lists miss, and which today's tests miss if they were edited along with the code.
//!
//! Only the tests and the examples that they run come from the release. Its server and libraries are not built.

mod results;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use xshell::{Cmd, cmd};

use self::results::{Exception, Test};
use super::{LAST_RELEASE, extract};
use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::{self, go, node, python, rust};

const EXCEPTIONS: &str = "tests/released/exceptions.txt";

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Suite {
    Cli,
    Go,
    Node,
    Python,
}

/// Runs these suites, or all. The clients use the server in D_ENGINE_PROGRAM, or else a debug build.
pub fn run(x: &Checkout, suites: &[Suite]) -> Result<()> {
    let list = x.read_file(EXCEPTIONS)?;
    let exceptions = Exception::parse_all(&list).context(EXCEPTIONS)?;
    let release = &sources(x, &exceptions)?;
    let mut problems = Vec::new();
    for &suite in if suites.is_empty() { Suite::value_variants() } else { suites } {
        let tests = match suite {
            Suite::Cli => test_cli(x, release),
            Suite::Go => test_go(&for_clients(x)?, release),
            Suite::Node => test_node(&for_clients(x)?, release),
            Suite::Python => test_python(&for_clients(x)?, release),
        };
        let found = tests.map_or_else(
            |error| vec![format!("{error:#}")],
            |tests| {
                let passed = tests.iter().filter(|test| test.has_passed).count();
                println!("{suite:?}: {passed} of {} tests of {LAST_RELEASE} passed", tests.len());
                results::compare(suite, &tests, &exceptions)
            },
        );
        problems.extend(found.iter().map(|problem| format!("{suite:?}: {problem}")));
    }
    let (release, problems) = (release.display(), problems.join("\n"));
    ensure!(problems.is_empty(), "the results of the tests in {release} differ from {EXCEPTIONS}:\n{problems}");
    Ok(())
}

/// The release's files, with today's in place of those that the exceptions name. They are kept, so that a failed test can
/// be read.
fn sources(x: &Checkout, exceptions: &[Exception]) -> Result<PathBuf> {
    let release = x.target.join("released").join(LAST_RELEASE);
    x.remove_path(&release)?;
    extract(x, &x.create_dir(&release)?)?;
    let (today, x) = (&x.root, x.at(&release));
    // Some tests make their subprocesses import the package from beside the tests.
    x.remove_path("python/d_engine")?;
    x.link(today.join("python/d_engine"), "python/d_engine")?;
    // Its own API lists are those of the release before it.
    x.remove_path("tests/released")?;
    x.link(today.join("tests/released"), "tests/released")?;
    for file in exceptions.iter().filter_map(Exception::file) {
        ensure!(x.path(file).exists() || today.join(file).exists(), "{EXCEPTIONS} names {file}, which does not exist");
        x.remove_path(file)?;
        if today.join(file).exists() {
            x.copy_file(today.join(file), file)?;
        }
    }
    // `include!` accepts no inner attributes.
    let main = x.read_file("cli/tests/commands/main.rs")?;
    let items: Vec<&str> = main.lines().filter(|line| !line.starts_with("//!") && !line.starts_with("#![")).collect();
    x.write_file("cli/tests/commands/main.rs", items.join("\n"))?;
    Ok(release)
}

/// Builds the native libraries, and returns a shell that names the server.
fn for_clients(x: &Checkout) -> Result<Checkout> {
    languages::build_test_libraries(x)?;
    if x.setting("D_ENGINE_PROGRAM").is_some() {
        return Ok(x.with("D_ENGINE_PROGRAM", languages::server(x)?));
    }
    rust::build_binaries(x, &["d-engine"])?;
    Ok(languages::for_tests(x))
}

fn test_cli(x: &Checkout, release: &Path) -> Result<Vec<Test>> {
    let x =
        &cargo::prepare(x, Rocksdb::Prebuilt)?.with("RELEASED_CLI_TESTS", release.join("cli/tests/commands/main.rs"));
    run_with_junit(
        x,
        cmd!(x, "cargo nextest run --workspace --test last_release --test-threads 4"),
        rust::NEXTEST_REPORT,
    )
}

fn test_python(x: &Checkout, release: &Path) -> Result<Vec<Test>> {
    python::prepare_tests(x)?;
    let (x, tools) = (&x.at(release.join("python")).with("PYTHONPATH", x.path("python")), python::tools(x));
    // The timeout only ends a test that hangs. SIGTERM leaves no report, so the tests that did not run cannot go unnoticed.
    let pytest = cmd!(x, "timeout --foreground --kill-after=10 1800 {tools}/pytest");
    run_with_junit(x, pytest.args(["--continue-on-collection-errors", "--junit-xml=junit.xml"]), "junit.xml")
}

fn test_node(x: &Checkout, release: &Path) -> Result<Vec<Test>> {
    x.link(x.path("node/node_modules"), release.join("node/node_modules"))?;
    node::prepare_tests_in(x, release)?;
    let x = &x.at(release.join(node::TESTED));
    let options =
        ["--test-reporter-destination=stdout", "--test-reporter=junit", "--test-reporter-destination=junit.xml"];
    run_with_junit(x, node::test_command(x, &options)?, "junit.xml")
}

/// Go's overlay puts the release's test files in the place of today's, without changing the checkout.
fn test_go(x: &Checkout, release: &Path) -> Result<Vec<Test>> {
    go::prepare_tests(x)?;
    let (pattern, overlay) = ("go/**/*_test.go", release.join("overlay.json"));
    let mut files: BTreeMap<_, _> = x.glob(&x.root, pattern)?.into_iter().map(|file| (file, PathBuf::new())).collect();
    for file in x.glob(release, pattern)? {
        // Only a test outside the package is limited to its public interface.
        if x.read_file(&file)?.lines().any(|line| line.starts_with("package ") && line.ends_with("_test")) {
            files.insert(x.root.join(file.strip_prefix(release)?), file);
        }
    }
    x.write_file(&overlay, serde_json::to_string(&BTreeMap::from([("Replace", files)]))?)?;
    let mut tests = Vec::new();
    for manifest in x.glob(release, "go/**/go.mod")? {
        let x = x.at(manifest.strip_prefix(release)?.parent().context("a module needs a directory")?);
        let events = cmd!(x, "go test -vet=off -count=1 -json -overlay {overlay} ./...").ignore_status().read()?;
        tests.extend(results::from_go(&events)?);
    }
    Ok(tests)
}

/// Runs a command that writes a JUnit report. It may fail only because of a failed test.
fn run_with_junit(x: &Checkout, command: Cmd, report: &str) -> Result<Vec<Test>> {
    x.remove_path(report)?;
    let status = command.run();
    let xml = x.read_binary_file(report).with_context(|| format!("`{command}` wrote no report"))?;
    let tests = results::from_junit(&String::from_utf8_lossy(&xml))?;
    if tests.iter().all(|test| test.has_passed) {
        status?;
    }
    Ok(tests)
}
