//! gofmt, `go vet` and Staticcheck.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use xshell::cmd;

use super::files::{Files, Kind, ancestors, parent};
use super::{Mode, run_despite_exceptions, run_each, run_on};
use crate::checkout::Checkout;
use crate::languages;
use crate::process::run_all;

/// The modules that pull in Kubernetes, etcd or CoreDNS. Their stage runs only when they change.
pub const SLOW_MODULES: &[&str] = &["bench/compare", "bench/dns", "tests/external/etcd", "tests/external/kubernetes"];

const STATICCHECK: &str = "honnef.co/go/tools/cmd/staticcheck@v0.8.2";

/// The module in which the files that belong to none are checked, so that they can import the client.
const CLIENT: &str = "go";

/// Makes `go list` print the files that a package and its tests are built from.
const BUILT_FILES: &str = "{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}{{range .CgoFiles}}{{$.Dir}}/{{println .}}{{end}}\
    {{range .TestGoFiles}}{{$.Dir}}/{{println .}}{{end}}{{range .XTestGoFiles}}{{$.Dir}}/{{println .}}{{end}}";

pub fn format(x: &Checkout, files: &Files, mode: Mode) -> Result<()> {
    let sources = files.select(Kind::Go, "gofmt");
    if mode == Mode::Fix || sources.is_empty() {
        return run_on(x, cmd!(x, "gofmt -w"), &sources);
    }
    let unformatted = cmd!(x, "gofmt -l -- {sources...}").read().ok().context("`gofmt -l` has failed")?;
    ensure!(unformatted.is_empty(), "not formatted; run `make fmt`:\n{unformatted}");
    Ok(())
}

/// Checks everything but the [`SLOW_MODULES`].
pub fn lint(x: &Checkout, files: &Files) -> Result<()> {
    run_all(&[
        ("the modules", &|| lint_modules(x, files, |it| !SLOW_MODULES.contains(&it))),
        ("the files outside modules", &|| lint_alone(&x.at(CLIENT), files, |path| module_of(files, path).is_none())),
        ("the guide", &|| vet_guide(x)),
    ])
}

pub fn lint_modules(x: &Checkout, files: &Files, wanted: fn(&str) -> bool) -> Result<()> {
    let modules = files.directories_with("go.mod").into_iter().filter(|module| wanted(module));
    run_each(modules, |module| lint_module(&x.at(module), files, module).with_context(|| module.to_owned()))
}

fn lint_module(x: &Checkout, files: &Files, module: &str) -> Result<()> {
    let listed = cmd!(x, "go list -e -f {BUILT_FILES} ./...").read()?;
    let built: BTreeSet<String> = listed.lines().filter_map(|path| files.relative(path)).collect();
    let is_left_out = |path: &str| !built.contains(path) && module_of(files, path) == Some(module);
    run_all(&[
        ("vet", &|| Ok(cmd!(x, "go vet ./...").run()?)),
        ("Staticcheck", &|| staticcheck(x, files, module, &built)),
        ("the files outside packages", &|| lint_alone(x, files, is_left_out)),
    ])
}

/// Staticcheck analyses all dependencies of a package, so it skips a package whose files are all exceptions.
fn staticcheck(x: &Checkout, files: &Files, module: &str, built: &BTreeSet<String>) -> Result<()> {
    let sources = files.select(Kind::Go, "staticcheck").into_iter().filter(|path| built.contains(*path));
    let packages = Vec::from_iter(sources.map(parent).collect::<BTreeSet<_>>());
    let linter = cmd!(x, "go run {STATICCHECK}");
    if packages.is_empty() || !files.has_exceptions_in("staticcheck", module) {
        return run_on(x, linter, &packages);
    }
    let linter = linter.arg("-fail=none").args(packages.iter().map(|package| x.root.join(package)));
    run_despite_exceptions(x, files, "staticcheck", linter)
}

/// Checks each file as a package of its own. Named on the command line, it is built whatever its build constraints are.
fn lint_alone(x: &Checkout, files: &Files, wanted: impl Fn(&str) -> bool) -> Result<()> {
    run_each([("vet", &["vet"][..]), ("staticcheck", &["run", STATICCHECK])], |(linter, command)| {
        run_each(files.select(Kind::Go, linter).into_iter().filter(|path| wanted(path)), |path| {
            run_on(x, cmd!(x, "go {command...}"), &[path]).with_context(|| {
                format!(
                    "no package contains {path} on this platform, so it was checked on its own. If it needs other \
                     files, put it into a package of a module, without a build constraint"
                )
            })
        })
    })
}

fn module_of<'a>(files: &Files, path: &'a str) -> Option<&'a str> {
    ancestors(path).find(|directory| files.contains(directory, "go.mod"))
}

fn vet_guide(x: &Checkout) -> Result<()> {
    let work = tempfile::tempdir()?;
    let program = work.path().join("greeting.go");
    languages::write_program(x, "go", &program)?;
    Ok(cmd!(x, "go -C {CLIENT} vet {program}").run()?)
}
