//! The client for Python.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Subcommand;
use xshell::cmd;

use super::{LICENCE_FILES, Language, with_server};
use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::package::Release;
use crate::process::CmdExt as _;
use crate::setup::{install_free_threaded_python, virtual_environment};
use crate::suite::NotRun;
use crate::{pgo, platform};

#[derive(Subcommand)]
pub enum Task {
    /// Builds the native module into the package, so that `import d_engine` works in python/. PROFILE is dev unless set
    Build,
    /// Builds a wheel and a source distribution, with the maturin that pyproject.toml names
    Package {
        directory: PathBuf,
        /// A wheel for each of these platforms, instead of one for this machine alone
        targets: Vec<String>,
    },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Build => build(x),
            Self::Package { directory, targets } => package(x, &x.caller.join(directory), &targets),
        }
    }
}

pub fn build(x: &Checkout) -> Result<()> {
    let built = super::build_library(x, "d-engine-python", x.setting("PROFILE").as_deref().unwrap_or("dev"))?;
    install_module(x, &built)
}

/// Puts the native module of the stage `build` into the package. pip builds its own, and leaves this one alone.
pub fn prepare_tests(x: &Checkout) -> Result<()> {
    install_module(x, &x.debug())
}

fn install_module(x: &Checkout, built: &Path) -> Result<()> {
    x.install(built.join("libd_engine_python.so"), "python/d_engine/_native.abi3.so", 0o755)
}

/// The programs of the environment that `setup` makes.
pub fn tools(x: &Checkout) -> PathBuf {
    x.tools().join("python/bin")
}

/// The stage `python`.
pub fn test(x: &Checkout) -> Result<()> {
    let x = &super::for_tests(x);
    prepare_tests(x)?;
    x.cmd(x.path("python/generate")).arg("--check").run()?;
    Language::Python.check_program(x)?;
    let (x, tools) = (x.at("python"), tools(x));
    Ok(cmd!(x, "{tools}/pytest --durations=10").env("PYTHONPATH", x.current_dir()).run()?)
}

/// The stage `python_free_threaded`: the tests with threads and forks, on a Python without the GIL.
pub fn test_free_threaded(x: &Checkout) -> Result<()> {
    let programs = install_free_threaded_python(x).context(NotRun("cannot install a free-threaded Python"))?;
    let built = build_module_for(x, &programs.join("python"));
    // The other stages expect the module for the stable ABI, at the same path.
    super::build_test_libraries(x)?;
    built?;
    let x = super::for_tests(x).at("python");
    let tests = ["blocks", "cache_reads", "fork", "lead", "threads"].map(|name| format!("tests/test_{name}.py"));
    Ok(cmd!(x, "{programs}/pytest {tests...}").env("PYTHONPATH", x.current_dir()).run()?)
}

/// Builds the module for one interpreter, which it names as maturin does. Only PyO3 and the module are compiled.
fn build_module_for(x: &Checkout, python: &Path) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    // With a setting of its own, cargo keeps this build of PyO3 beside the usual one.
    let apart = "profile.dev.package.pyo3-ffi.debug=1";
    cmd!(x, "cargo build --locked --workspace --lib --examples --config {apart}").env("PYO3_PYTHON", python).run()?;
    let program = "import sysconfig; print(sysconfig.get_config_var('EXT_SUFFIX'))";
    let suffix = cmd!(x, "{python} -c {program}").read()?;
    x.install(x.debug().join("libd_engine_python.so"), format!("python/d_engine/_native{suffix}"), 0o755)
}

pub fn run_program(x: &Checkout, work: &Path) -> Result<()> {
    super::write_program(x, "python", work.join("greeting.py"))?;
    with_server(x, |x| cmd!(x, "python3 {work}/greeting.py").env("PYTHONPATH", x.path("python")).prints("hello"))
}

/// Writes the conformance drivers, which need the OpenTelemetry in the environment of `setup`.
pub fn write_drivers(x: &Checkout) -> Result<()> {
    let (python, package, script) = (tools(x).join("python"), x.path("python"), x.path("python/tests/conformance.py"));
    for (name, client) in [("python", "blocking"), ("python_aio", "aio")] {
        let driver = x.debug().join(format!("d-engine-driver-{name}"));
        x.write_launcher(&driver, &[("PYTHONPATH", &package)], &[&python, &script, &client])?;
    }
    Ok(())
}

/// Copies the package with an instrumented module, and returns the command that trains it.
pub fn prepare_training(x: &Checkout, module: &Path) -> Result<Vec<OsString>> {
    let (root, copy) = (&x.root, module.with_file_name("training"));
    x.remove_path(&copy)?;
    cmd!(x, "cp -r {root}/python/d_engine").arg(x.create_dir(&copy)?).run()?;
    x.glob(&copy, "d_engine/_native*.so")?.iter().try_for_each(|other| x.remove_path(other))?;
    x.install(module, copy.join("d_engine/_native.abi3.so"), 0o755)?;
    // Python looks for modules beside its script.
    x.install_into(&[root.join("tests/training/clients/train.py")], &copy)?;
    Ok(vec!["python3".into(), copy.join("train.py").into()])
}

fn package(x: &Checkout, to: &Path, targets: &[String]) -> Result<()> {
    let x = &x.at("python");
    let build = || -> Result<()> {
        for target in targets.iter().map(String::as_str).chain(targets.is_empty().then_some("")) {
            // A wheel contains the licences of everything that is linked into it. Maturin adds its own SBOM.
            super::write_licences(&x.with("TARGET", target), "bindings/python", &x.current_dir())?;
            let cross: &[&str] = if target.is_empty() { &[] } else { &["--target", target, "--zig"] };
            let maturin = |x: &Checkout, profile: &str, to: &Path| {
                cmd!(x, "maturin build --profile {profile} --locked {cross...} --out {to}").run()
            };
            let for_target = x.with("TARGET", target);
            if !pgo::applies_to_library(&for_target)? {
                maturin(x, "release", to)?;
                continue;
            }
            let work = tempfile::tempdir()?;
            let (wheel, unpacked) = (|| x.find(&work, "*.whl"), work.path().join("unpacked"));
            let compile = |x: &Checkout| {
                maturin(&x.with("CARGO_BUILD_TARGET", platform::selected(x)?), pgo::PROFILE, work.path())?;
                cmd!(x, "python3 -m zipfile --extract").arg(wheel()?).arg(&unpacked).run()?;
                x.find(&unpacked, "d_engine/_native*.so")
            };
            pgo::build_library(&for_target, "d-engine-python", compile, prepare_training)?;
            x.install_into(&[wheel()?], to)?;
        }
        Ok(cmd!(x, "maturin sdist --out {to}").run()?)
    };
    let result = build();
    LICENCE_FILES.iter().try_for_each(|file| x.remove_path(file))?;
    result
}

/// Builds the wheels and the source distribution, and installs from source as users do.
pub fn release(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    let project = x.read_file("python/pyproject.toml")?;
    let maturin = project.split('"').find(|word| word.starts_with("maturin==")).context("no maturin is pinned")?;
    virtual_environment(x, &work.join("maturin"), &[maturin])?;
    package(&x.with_path(work.join("maturin/bin"))?, packages, &release.platforms)?;

    let source_package = format!("{}/d_engine-{version}.tar.gz", packages.display());
    let repository = format!("d_engine @ git+file://{}#subdirectory=python", x.root.display());
    let x = &x.at(work);
    for (what, source) in [("the source distribution", source_package), ("a git repository", repository)] {
        virtual_environment(x, &work.join("python"), &[&source])?;
        let program = "import d_engine; print(d_engine.__version__)";
        cmd!(x, "{work}/python/bin/python -c {program}").prints(version)?;
        println!("Python: `pip install` from {what}");
    }
    Ok(())
}
