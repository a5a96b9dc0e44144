//! Ruff, mypy, Pyright and stubtest.
//!
//! They run in `python/`. So its `pyproject.toml` applies to all files without a configuration of their own, and
//! `import d_engine` finds the package.

use std::collections::BTreeMap;

use anyhow::Result;
use xshell::cmd;

use super::files::{Files, Kind, ancestors, is_in};
use super::{Mode, run_each, run_on};
use crate::checkout::Checkout;
use crate::languages::python::{prepare_tests, tools};
use crate::process::run_all;

/// A test of the package's types, which is written as a user's program.
const TYPE_TEST: &str = "python/tests/test_types.py";

pub fn format(x: &Checkout, files: &Files, mode: Mode) -> Result<()> {
    let (x, tools) = (&x.at("python"), tools(x));
    let option = if mode == Mode::Fix { "--quiet" } else { "--check" };
    run_on(x, cmd!(x, "{tools}/ruff format {option}"), &files.select(Kind::Python, "ruff-format"))
}

pub fn lint(root: &Checkout, files: &Files) -> Result<()> {
    let (x, tools) = (&root.at("python"), &tools(root));
    run_all(&[
        ("formatting", &|| format(root, files, Mode::Check)),
        ("Ruff", &|| run_on(x, cmd!(x, "{tools}/ruff check"), &files.select(Kind::Python, "ruff"))),
        ("mypy", &|| mypy(x, files)),
        // This step installs the native module, without which Pyright warns about each import of it.
        ("stubtest", &|| stubtest(root)),
        ("Pyright", &|| pyright(x, files)),
    ])
}

/// Checks everything but tests. Modules in different directories may have the same name, so each directory from which
/// Python imports has a run of its own.
fn mypy(x: &Checkout, files: &Files) -> Result<()> {
    let mut by_directory = BTreeMap::<_, Vec<_>>::new();
    for path in files.select_with_generated(Kind::Python, "mypy").into_iter().filter(|path| !is_test(path)) {
        let directory = ancestors(path).find(|directory| !files.contains(directory, "__init__.py"));
        by_directory.entry(directory).or_default().push(path);
    }
    let tools = tools(x);
    // An imported file is checked in its own run, unless it is a test or an exception.
    run_each(by_directory.values(), |sources| {
        run_on(x, cmd!(x, "{tools}/mypy --scripts-are-modules --follow-imports=silent"), sources)
    })
}

/// The programs in `tests/training` are the workload of profile-guided builds, and test nothing.
fn is_test(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_among_tests = ancestors(path).any(|directory| directory.rsplit('/').next() == Some("tests"));
    (is_among_tests || name.starts_with("test_")) && path != TYPE_TEST && !is_in(path, "tests/training")
}

/// Users' editors run Pyright, so it checks what users import or copy.
fn pyright(x: &Checkout, files: &Files) -> Result<()> {
    let mut sources = files.select_with_generated(Kind::Python, "pyright");
    sources
        .retain(|path| !is_test(path) && ["python/d_engine", "examples", TYPE_TEST].iter().any(|it| is_in(path, it)));
    let tools = tools(x);
    run_on(x, cmd!(x, "{tools}/pyright --pythonpath {tools}/python"), &sources)
}

/// Checks that the stub of the native module declares what the module has.
fn stubtest(x: &Checkout) -> Result<()> {
    prepare_tests(x)?;
    let (x, tools) = (x.at("python"), tools(x));
    let options = ["--mypy-config-file", "pyproject.toml", "--allowlist", "tests/beyond_stub.txt"];
    Ok(cmd!(x, "{tools}/stubtest d_engine._native {options...}").env("PYTHONPATH", x.current_dir()).run()?)
}
