//! One module per language, with how its client is built, checked and packaged. This module has what they share.
//!
//! Builds read three variables. PROFILE is the cargo profile. TARGET is another platform, as `rustup target list` names
//! it. PGO=1 makes a release build profile-guided. Checks run the server in D_ENGINE_PROGRAM, or else `d-engine` on the
//! PATH.
//!
//! The test stages build nothing with cargo, which could replace a file that another stage uses. They take the native
//! libraries of the stage `build`.

pub mod c;
pub mod go;
pub mod kotlin;
pub mod node;
pub mod python;
pub mod rust;
pub mod swift;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use tempfile::TempDir;
use walkdir::WalkDir;
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::{Checkout, code_blocks};
use crate::process::{self, CmdExt as _};
use crate::setup::{Isolated, Purpose};
use crate::{conformance, pgo, platform, suite};

/// The files that `write_licences` writes.
pub const LICENCE_FILES: [&str; 2] = ["LICENSES-linked", "sbom.cdx.json"];

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Language {
    C,
    Go,
    Kotlin,
    Python,
    Node,
    Swift,
}

impl Language {
    /// `make test-LANGUAGE`.
    pub fn test(self, x: &Checkout) -> Result<()> {
        let (stage, drivers): (_, &[&str]) = match self {
            Self::C => ("c_client", &["c", "c_blocking"]),
            Self::Go => ("go_client", &["go"]),
            Self::Kotlin => ("kotlin", &["kotlin", "java"]),
            Self::Python => ("python", &["python", "python_aio"]),
            Self::Node => ("node", &["node"]),
            // Its stage runs the conformance suite.
            Self::Swift => ("swift", &[]),
        };
        build_for_clients(x)?;
        suite::run(x, &suite::Options::for_stage(stage))?;
        if drivers.is_empty() { Ok(()) } else { self.with_only_its_tools(x, |x| conformance::test_drivers(x, drivers)) }
    }

    /// Runs tests with only the programs that `make test-LANGUAGE` installs.
    pub fn with_only_its_tools(self, x: &Checkout, test: impl FnOnce(&Checkout) -> Result<()>) -> Result<()> {
        let purpose = match self {
            Self::C => Purpose::C,
            Self::Go => Purpose::Go,
            Self::Kotlin => Purpose::Kotlin,
            Self::Python => Purpose::Python,
            Self::Node => Purpose::Node,
            // In CI, this stage installs its compiler itself, which takes more tools than its tests may use.
            Self::Swift => swift::require_compiler(x).map(|()| Purpose::Swift)?,
        };
        let programs = Isolated::new(x, purpose)?;
        test(&x.with("PATH", programs.path()))
    }

    /// Compiles and runs the first program of the language's guide, with the library that its stage has built.
    pub fn check_program(self, x: &Checkout) -> Result<()> {
        let directory = shared_temp_dir()?;
        let work = directory.path();
        match self {
            Self::C => c::run_program(x, work),
            Self::Go => go::run_program(x, work),
            Self::Kotlin => kotlin::run_program(x),
            Self::Python => python::run_program(x, work),
            Self::Node => node::run_program(x, work),
            Self::Swift => swift::run_program(x, work),
        }?;
        println!("the first program of the guide for {self:?} prints what it should");
        Ok(())
    }
}

/// A shell whose tests run the server of the stage `build`.
pub fn for_tests(x: &Checkout) -> Checkout {
    x.with("D_ENGINE_PROGRAM", x.debug().join("d-engine"))
}

/// Returns a directory of this name in the build directory. `fill` fills it, unless it has done so since xtask and
/// the `inputs`, which are files or directories, last changed. Stages may ask for the same directory at the same time.
fn cached(x: &Checkout, name: &str, inputs: &[&Path], fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let directory = x.debug().join("clients").join(name);
    let (_lock, stamp) = (x.lock(directory.with_extension("lock"))?, directory.with_extension("inputs"));
    let mut state = format!("{}\n", crate::SOURCES);
    for entry in inputs.iter().flat_map(|input| WalkDir::new(x.path(input)).sort_by_file_name()) {
        let entry = entry.context("an input is missing: run `scripts/xtask test build`")?;
        state += &format!("{} {:?}\n", entry.path().display(), entry.metadata()?.modified()?);
    }
    if !directory.exists() || !x.read_file(&stamp).is_ok_and(|earlier| earlier == state) {
        x.remove_path(&stamp)?;
        x.remove_path(&directory)?;
        fill(&x.create_dir(&directory)?)?;
        x.write_file(stamp, state)?;
    }
    Ok(directory)
}

/// A temporary directory in /tmp, the only place for temporary files that the Swift compiler sees.
pub fn shared_temp_dir() -> Result<TempDir> {
    Ok(TempDir::with_prefix_in("d-engine-", "/tmp")?)
}

/// Writes the first program of a language's guide into a file. It prints `hello`. `language` is the block's tag.
pub fn write_program(x: &Checkout, language: &str, file: impl AsRef<Path>) -> Result<()> {
    let page = format!("docs/guides/{}.md", if language == "js" { "node" } else { language });
    let blocks = code_blocks(&x.read_file(x.root.join(&page))?, language);
    // Swift's guide begins with a package manifest.
    let program = blocks.into_iter().find(|block| !block.starts_with("// swift-tools-version"));
    let program = program.with_context(|| format!("{page} has no example in {language}"))?;
    Ok(x.write_file(file, program)?)
}

/// The server that checks run.
pub fn server(x: &Checkout) -> Result<PathBuf> {
    let name = x.setting("D_ENGINE_PROGRAM").unwrap_or_else(|| "d-engine".to_owned());
    x.which(&name).with_context(|| format!("cannot find the server {name}: build it with `scripts/xtask test build`"))
}

/// Runs `task` with a server of its own on a free port, which clients find in D_ENGINE_ENDPOINTS.
pub fn with_server<T>(x: &Checkout, task: impl FnOnce(&Checkout) -> Result<T>) -> Result<T> {
    let (program, log) = (server(x)?, tempfile::NamedTempFile::new()?);
    let mut server = cmd!(x, "{program} server --dev --listen-address 127.0.0.1:0").background(log.path())?;
    let logged = || String::from_utf8_lossy(&x.read_binary_file(&log).unwrap_or_default()).into_owned();
    let address = process::wait_for("the server to start", || {
        ensure!(server.is_running(), "the server has exited:\n{}", logged());
        let is_end = |c: char| !c.is_ascii_digit() && c != '.' && c != ':';
        let text = logged();
        let addresses = text.split(" listening on ").skip(1).filter_map(|rest| rest.split_once(is_end));
        Ok(addresses.map(|(address, _)| address.to_owned()).find(|address| !address.is_empty()))
    })?;
    // The server listens before it has a leader, which may take longer than the default timeout of a client.
    cmd!(x, "{program} --endpoints {address} --timeout 60s kv range --count-only")
        .read()
        .map_err(anyhow::Error::from)
        .and_then(|_| task(&x.with("D_ENGINE_ENDPOINTS", address)))
        .inspect_err(|_| eprintln!("the server's log ends with:\n{}", process::tail(&logged(), 10)))
}

/// The cargo profile in PROFILE, or else `release`.
pub fn profile(x: &Checkout) -> String {
    x.setting("PROFILE").unwrap_or_else(|| "release".to_owned())
}

/// Builds the part of the stage `build` that the tests of the clients and the conformance suite use.
pub fn build_for_clients(x: &Checkout) -> Result<()> {
    rust::build_binaries(x, &["d-engine", "d-engine-faulty", "d-engine-conformance", "d-engine-driver-rust"])?;
    build_test_libraries(x)
}

/// Builds the native libraries of all clients as the stage `build` does, for a task that runs without that stage.
pub fn build_test_libraries(x: &Checkout) -> Result<()> {
    let x = cargo::prepare(x, Rocksdb::Prebuilt)?;
    // The examples bring in the features of the development dependencies. Without those, cargo would compile the
    // libraries a second time, and replace the ones of that stage.
    Ok(cmd!(x, "cargo build --locked --workspace --lib --examples").run()?)
}

/// Builds the library of a crate in `bindings/`, and returns the directory that it is in. For a TARGET, cargo-zigbuild
/// builds it, on Linux for glibc 2.17 and later. For iOS, there is only a static library.
pub fn build_library(x: &Checkout, package: &str, profile: &str) -> Result<PathBuf> {
    if profile != "release" || !pgo::applies_to_library(x)? {
        return compile_library(x, package, profile);
    }
    type PrepareTraining = fn(&Checkout, &Path) -> Result<Vec<OsString>>;
    let (file, training): (_, PrepareTraining) = match package {
        "d-engine-c" => ("libd_engine.so", go::prepare_training),
        "d-engine-node" => ("libd_engine_node.so", node::prepare_training),
        "d-engine-python" => ("libd_engine_python.so", python::prepare_training),
        other => bail!("{other} has no training program"),
    };
    let compile = |x: &Checkout| Ok(compile_library(x, package, pgo::PROFILE)?.join(file));
    Ok(pgo::build_library(x, package, compile, training)?.with_file_name(""))
}

fn compile_library(x: &Checkout, package: &str, profile: &str) -> Result<PathBuf> {
    if profile == "dev" && x.setting("TARGET").is_none() {
        build_test_libraries(x)?;
        return Ok(x.debug());
    }
    let directory = if profile == "dev" { "debug" } else { profile };
    let Some(target) = x.setting("TARGET") else {
        let x = cargo::prepare(x, Rocksdb::Unused)?;
        // With an explicit target, the flags of a profile-guided build do not apply to build scripts.
        let target = (profile == pgo::PROFILE).then(|| platform::host(&x)).transpose()?;
        let option = target.as_ref().map(|target| format!("--target={target}"));
        cmd!(x, "cargo build --locked --profile {profile} --package {package} {option...}").run()?;
        return Ok(x.target.join(target.unwrap_or_default()).join(directory));
    };
    platform::add_standard_library(x, &target)?;
    let x = cargo::prepare(x, Rocksdb::Unused)?;
    let selection = ["--locked", "--profile", profile, "--package", package];
    if target.contains("-apple-ios") {
        if !cfg!(target_os = "macos") {
            // Zig has Apple's headers for what is written in C.
            let zig = x.which("zig").context("zig is missing: run `make setup`")?.canonicalize()?.with_file_name("lib");
            let zig = zig.display();
            x.set_var("SDKROOT", format!("{zig}/libc"));
            x.set_var("TARGET_CC", "zig clang");
            x.set_var("TARGET_CFLAGS", format!("-isystem {zig}/include -isystem {zig}/libc/include/any-darwin-any"));
        }
        cmd!(x, "cargo rustc {selection...} --target {target} --crate-type staticlib").run()?;
    } else {
        if target.ends_with("-musl") {
            // Otherwise there would be no shared library.
            let flags = x.setting("RUSTFLAGS").unwrap_or_default();
            x.set_var("RUSTFLAGS", format!("{flags} -C target-feature=-crt-static"));
        }
        let glibc = if target.ends_with("-linux-gnu") { ".2.17" } else { "" };
        cmd!(x, "cargo zigbuild {selection...} --target {target}{glibc}").run()?;
    }
    Ok(x.target.join(target).join(directory))
}

/// Writes the licences and the SBOM of everything that the crate in a directory of the checkout is linked with.
pub fn write_licences(x: &Checkout, crate_directory: &str, to: &Path) -> Result<()> {
    let root = &x.root;
    Ok(cmd!(x, "{root}/bindings/licences {root}/{crate_directory} {to}").run()?)
}

/// Fails unless a `LICENSES-linked` has licences of each kind: of crates, of Rust itself, and copyleft.
pub fn check_licences(x: &Checkout, file: &Path) -> Result<()> {
    let text = x.read_file(file)?;
    for licence in ["tokio ", "Rust's standard library (MIT)", "Mozilla Public License Version 2.0"] {
        ensure!(text.lines().any(|line| line.starts_with(licence)), "{} lacks the licence: {licence}", file.display());
    }
    Ok(())
}

/// Fails if an item that the last release has promised in `tests/released/api/LIST` is not among today's, one per line.
pub fn check_released_api(x: &Checkout, list: &str, today: &str) -> Result<()> {
    let root = &x.root;
    Ok(cmd!(x, "{root}/tests/released/check {list}").stdin(format!("{today}\n")).run()?)
}
