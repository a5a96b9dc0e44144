//! Sets up, builds, tests and packages d-engine: `scripts/xtask --help`.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`setup`] | Installs missing tools |
//! | [`suite`] | `make test`: the table of stages, the scheduler and the report |
//! | [`languages`] | One module per language: how its client is built, tested and packaged |
//! | [`lint`] | The formatters, linters and type checkers, and which files they get |
//! | [`conformance`], [`faults`], [`simulation`], [`models`], [`compatibility`], [`fuzz`] | The test suites that nextest does not run |
//! | [`package`] | The server's packages, and a whole release |
//! | [`vm`] | Tests of `deploy/` under systemd and a kubelet, in a virtual machine |
//! | [`bench`](mod@bench), [`sources`] | Benchmarks; code generation and the documentation site |
//! | [`cargo`], [`librocksdb`] | Cargo with a cached RocksDB |
//! | [`checkout`], [`process`], [`platform`], [`debian`] | What the other modules are made of |
//!
//! `scripts/xtask` builds and starts this program, and the `make` targets call that script.

mod adapters;
mod bench;
mod cargo;
mod checkout;
mod compatibility;
mod conformance;
mod debian;
mod faults;
mod fuzz;
mod languages;
mod librocksdb;
mod lint;
mod models;
mod package;
mod pgo;
mod platform;
mod process;
mod setup;
mod simulation;
mod sources;
mod suite;
mod vm;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser};

use crate::checkout::Checkout;
use crate::languages::{Language, c, go, kotlin, node, python, rust, swift};
use crate::process::CmdExt as _;
use crate::setup::Purpose;

/// The checksum of this program's sources. Reading it makes cargo rebuild when it changes: see `scripts/xtask`.
const SOURCES: &str = match option_env!("XTASK_SOURCES") {
    Some(checksum) => checksum,
    None => "unknown",
};

/// Sets up, builds, tests and packages d-engine
#[derive(Parser)]
#[command(name = "xtask", bin_name = "scripts/xtask", version = SOURCES)]
enum Task {
    /// Installs missing tools
    Setup {
        #[arg(default_value = "all")]
        purposes: Vec<Purpose>,
    },
    /// Runs the stages of `make test`, or the given ones
    Test(suite::Options),
    /// Runs the stage of one client, and its part of the conformance suite
    TestClient { language: Language },
    /// Runs one stage for `test`
    #[command(hide = true)]
    Stage { name: String },
    /// Runs the steps of the stage `systemd` or `kubelet`, inside its namespaces
    #[command(hide = true)]
    VmSteps(vm::Steps),
    /// Runs cargo with a cached RocksDB; without arguments, only prepares that
    Cargo(Forwarded),
    /// Runs cargo for ARM64 Linux, and its binaries under QEMU; without arguments, the tests of server, client and clusters
    Arm64(Forwarded),
    /// Compiles RocksDB for the Cargo project in the current directory, and prints the directory of the archive
    Rocksdb,
    /// Downloads RocksDB as a shared library for that project, and prints its directory
    RocksdbPrebuilt,

    /// Starts three servers, injects faults, and checks every guarantee
    Demo,
    /// Builds binaries of the workspace, reusing what the demo and the tests have compiled
    Binaries {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Builds and runs an example that is a single binary
    #[command(disable_help_flag = true)]
    Example {
        name: String,
        #[command(flatten)]
        rest: Forwarded,
    },
    /// Builds `d-engine` and installs it below DESTDIR and the prefix
    Install { prefix: PathBuf },
    /// Builds `d-engine-lead` and installs it below DESTDIR and the prefix
    InstallLead { prefix: PathBuf },

    /// Formats the sources in Rust, Go, Python, JavaScript, TypeScript and Kotlin
    Fmt,
    /// Regenerates the checked-in code and reference pages
    Generate,
    /// Builds the documentation site into target/docs
    Docs,

    /// Runs the conformance suite on every client
    Conformance(Forwarded),
    /// Runs the fault test on real processes
    Faults(Forwarded),
    /// Runs the deterministic simulation; with OPTIMISED set, a fully optimised build of it
    Simulate(Forwarded),
    /// Runs `simulate` with these options, and prints the code of the server and the Rust client that no seed has reached
    Coverage(Forwarded),
    /// Checks the protocol models, with and without each of their guards
    Models(models::Options),
    /// Runs clippy for other platforms, as `rustup target list` names them
    Targets { targets: Vec<String> },
    /// Runs the last release's own tests against today's CLI and clients
    ReleasedTests {
        /// By default, all of them
        suites: Vec<compatibility::released_tests::Suite>,
    },
    /// Runs the given fuzz targets, or all of them
    Fuzz {
        /// How long each target runs
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        targets: Vec<String>,
    },
    /// Runs etcd's own tests on d-engine
    Etcd {
        /// By default, all of them
        suites: Vec<compatibility::etcd::Suite>,
    },
    /// Runs Kubernetes' storage tests and a kube-apiserver on d-engine
    Kubernetes,
    /// Runs benchmarks
    #[command(subcommand)]
    Bench(bench::Task),

    /// The client for C
    #[command(subcommand)]
    C(c::Task),
    /// The client for Go
    #[command(subcommand)]
    Go(go::Task),
    /// The client for Kotlin and Java
    #[command(subcommand)]
    Kotlin(kotlin::Task),
    /// The client for Node.js
    #[command(subcommand)]
    Node(node::Task),
    /// The client for Python
    #[command(subcommand)]
    Python(python::Task),
    /// The client for Swift
    #[command(subcommand)]
    Swift(swift::Task),
    /// The packages of `d-engine` and `d-engine-lead`
    #[command(subcommand)]
    Deploy(package::Task),
    /// Builds and tests all packages from a clean clone of the last commit
    Packages {
        /// Receives the release for all platforms. The stage `packages` is a dry run for this platform
        directory: PathBuf,
    },
}

impl Task {
    /// The tools that are installed first. The Makefile installs those of its targets, because it may also have to
    /// install Rust.
    fn needs(&self) -> &'static [Purpose] {
        match self {
            Self::Arm64(_) => &[Purpose::Arm64],
            Self::Conformance(_) => &[Purpose::Conformance],
            Self::Faults(_) | Self::Simulate(_) | Self::Coverage(_) | Self::Etcd { .. } => &[Purpose::Faults],
            Self::Bench(task) => task.needs(),
            _ => &[],
        }
    }
}

/// Arguments that a task passes on unchanged.
#[derive(Args)]
#[command(disable_help_flag = true)]
struct Forwarded {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

fn main() -> ExitCode {
    let task = Task::parse();
    match process::catch_interrupts().and_then(|()| run(&Checkout::from_environment()?, task)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<process::Reported>() => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(x: &Checkout, task: Task) -> Result<()> {
    setup::run(x, task.needs())?;
    match task {
        Task::Setup { purposes } => setup::run(x, &purposes),
        Task::Test(options) => suite::run(x, &options),
        Task::TestClient { language } => language.test(x),
        Task::Stage { name } => suite::run_stage(x, &name),
        Task::VmSteps(steps) => steps.run(x),
        Task::Cargo(Forwarded { args }) if args.is_empty() => cargo::prepare(x, cargo::Rocksdb::Prebuilt).map(drop),
        Task::Cargo(Forwarded { args }) => {
            cargo::prepare(x, cargo::Rocksdb::for_arguments(&args))?.at(&x.caller).cmd("cargo").args(args).exec()
        }
        Task::Arm64(Forwarded { args }) => rust::arm64(x, &args),
        Task::Rocksdb => {
            librocksdb::compiled(&librocksdb::callers_project(x)?).map(|path| println!("{}", path.display()))
        }
        Task::RocksdbPrebuilt => librocksdb::prebuilt_for_caller(x).map(|path| println!("{}", path.display())),
        Task::Demo => rust::demo(x),
        Task::Binaries { names } => rust::build_binaries(x, &Vec::from_iter(names.iter().map(String::as_str))),
        Task::Example { name, rest } => rust::example(x, &name, &rest.args),
        Task::Install { prefix } => rust::install(x, &prefix),
        Task::InstallLead { prefix } => rust::install_lead(x, &prefix),
        Task::Fmt => lint::format(x),
        Task::Generate => sources::generate(x),
        Task::Docs => sources::docs(x),
        Task::Conformance(Forwarded { args }) => conformance::run(x, &args),
        Task::Faults(Forwarded { args }) => faults::run(x, &args),
        Task::Simulate(Forwarded { args }) => x.cmd(simulation::build(x)?).args(args).exec(),
        Task::Coverage(Forwarded { args }) => simulation::coverage::measure(x, &args),
        Task::Models(options) => models::run(x, &options),
        Task::Targets { targets } => rust::check_targets(x, &targets),
        Task::ReleasedTests { suites } => compatibility::released_tests::run(x, &suites),
        Task::Fuzz { seconds, targets } => fuzz::run(x, seconds, &targets),
        Task::Etcd { suites } => compatibility::etcd::run(x, &suites),
        Task::Kubernetes => compatibility::kubernetes(x),
        Task::Bench(task) => task.run(x),
        Task::C(task) => task.run(x),
        Task::Go(task) => task.run(x),
        Task::Kotlin(task) => task.run(x),
        Task::Node(task) => task.run(x),
        Task::Python(task) => task.run(x),
        Task::Swift(task) => task.run(x),
        Task::Deploy(task) => task.run(x),
        Task::Packages { directory } => package::release(x, Some(&x.caller.join(directory))),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Task::command().debug_assert();
    }

    #[test]
    fn cargo_receives_its_arguments_unchanged() {
        for given in [&["--help"][..], &["--version"], &["-h"], &["test", "-q", "--", "--ignored"], &["help"]] {
            let task = Task::try_parse_from([&["xtask", "cargo"], given].concat()).unwrap();
            assert!(matches!(task, Task::Cargo(Forwarded { args }) if args == given), "{given:?}");
        }
    }
}
