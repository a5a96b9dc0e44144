//! The benchmarks: see bench/README.md.

mod dns;
mod languages;
mod limiters;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Subcommand;
use xshell::{Cmd, cmd};

use crate::Forwarded;
use crate::checkout::Checkout;
use crate::compatibility::{kubernetes_binaries, newest_etcd};
use crate::languages::{go, rust};
use crate::process::{self, CmdExt as _};
use crate::setup::Purpose;

/// Not in `bench/compare/go.mod`, where it could change the dependencies that etcd is built with.
const NATS_SERVER: &str = "github.com/nats-io/nats-server/v2@v2.15.4";
const REPORT: &str = "-report=bench/report.json";

#[derive(Subcommand)]
pub enum Task {
    /// Builds the server and the benchmarks
    Build,
    /// Measures the Rust client, failovers and the embedded engine; or runs `d-engine-bench` with the arguments
    Engine(Forwarded),
    /// Measures all that the documentation shows, and runs `publish`
    All,
    /// Runs a short `peers` and `production`, only with etcd, in about four minutes
    Quick,
    /// Rewrites the tables in README.md and docs/reference/performance.md from the results in bench/
    Publish,
    /// Compares with etcd, ZooKeeper and NATS, or with the binary in BEFORE. SERVER names a binary to measure, and
    /// skips cargo. PLAIN names a build without PGO, for one more column
    Peers(Forwarded),
    /// Compares with etcd under production conditions, and with BEFORE in `stalls`. SERVER names a binary to measure, and
    /// skips cargo
    Production(Forwarded),
    /// Compares with etcd how costs grow with the data. SERVER names a binary to measure, and skips cargo
    Growth(Forwarded),
    /// Compares every feature in every language with the best client of etcd or ZooKeeper. LANGUAGES selects some, and
    /// SERVER names a binary to measure
    Languages(Forwarded),
    /// Compares rate limiters on d-engine and on Redis
    Limiters {
        /// The duration of each measurement
        #[arg(default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
        seconds: u32,
    },
    /// Compares examples/dns-go with CoreDNS and its etcd plugin
    Dns {
        #[arg(default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        #[arg(default_value_t = 3)]
        seconds: u32,
    },
    /// Compares with etcd when all callers share one client, or a kube-apiserver
    EtcdApi(Forwarded),
    /// Updates the instruction counts of the hot paths
    GuardUpdate,
}

impl Task {
    pub fn needs(&self) -> &'static [Purpose] {
        match self {
            Self::Publish => &[],
            Self::Build | Self::Engine(_) => &[Purpose::Install],
            Self::All | Self::Languages(_) => &[Purpose::BenchLanguages],
            Self::Limiters { .. } => &[Purpose::Bench, Purpose::Node],
            Self::GuardUpdate => &[Purpose::Guard],
            _ => &[Purpose::Bench],
        }
    }

    pub fn run(self, x: &Checkout) -> Result<()> {
        let release = x.release();
        match self {
            Self::Build => build(x),
            Self::Engine(Forwarded { args }) => {
                build(x)?;
                cmd!(x, "{release}/d-engine-bench").args(&args).run()?;
                if args.is_empty() {
                    cmd!(x, "{release}/d-engine-bench embedded").run()?;
                }
                Ok(())
            }
            Self::All => measure_and_publish(x),
            Self::Quick => {
                let compare = Compare::new(x)?;
                compare.run("peers").args([REPORT, "-rounds=2", "-seconds=0.5", "-rest=1s"]).run()?;
                compare.run("production").arg("-quick").exec()
            }
            Self::Publish => x.cmd(build_compare(x)?).arg("publish").exec(),
            Self::Peers(Forwarded { args }) => peers(x, &Compare::new(x)?)?.args(args).exec(),
            Self::Production(Forwarded { args }) => {
                Compare::new(x)?.run("production").args(flag(x, "BEFORE")).args(args).exec()
            }
            Self::Growth(Forwarded { args }) => Compare::new(x)?.run("growth").args(args).exec(),
            Self::Languages(Forwarded { args }) => languages::command(x, &Compare::new(x)?)?.args(args).exec(),
            Self::Limiters { seconds } => limiters::measure(x, seconds),
            Self::Dns { rounds, seconds } => dns::measure(x, rounds, seconds),
            Self::EtcdApi(Forwarded { args }) => {
                let api_server = kubernetes_binaries(x)?.join("kube-apiserver");
                Compare::new(x)?.run("shared").arg("-kube-apiserver").arg(api_server).args(args).exec()
            }
            Self::GuardUpdate => rust::guard(x, &["--update"]),
        }
    }
}

fn build(x: &Checkout) -> Result<()> {
    rust::build_release(x, &["--package", "d-engine-cli", "--package", "d-engine-bench", "--bins"])
}

/// Also builds the benchmarks: alone, the server would get other features, and be compiled a second time.
fn build_server(x: &Checkout) -> Result<PathBuf> {
    build(x)?;
    Ok(x.release().join("d-engine"))
}

/// The binary that a variable names, or else a new release build.
fn server(x: &Checkout, variable: &str) -> Result<PathBuf> {
    x.setting(variable).map_or_else(|| build_server(x), |path| Ok(x.which(&path).unwrap_or_else(|| path.into())))
}

/// The program in bench/compare, and the servers that it compares.
struct Compare<'a> {
    x: &'a Checkout,
    program: PathBuf,
    server: PathBuf,
    etcd: PathBuf,
}

impl<'a> Compare<'a> {
    fn new(x: &'a Checkout) -> Result<Self> {
        // With SERVER, the Go client uses the library of the last `make go`.
        if x.setting("SERVER").is_none() {
            go::build(x)?;
        }
        Ok(Self { x, program: build_compare(x)?, server: server(x, "SERVER")?, etcd: newest_etcd(x)? })
    }

    fn run(&self, subcommand: &str) -> Cmd<'a> {
        let Self { x, program, server, etcd } = self;
        x.cmd(program).args([subcommand, "-d-engine"]).arg(server).arg("-etcd").arg(etcd)
    }
}

/// Builds bench/compare, and the library of the Go client if there is none.
fn build_compare(x: &Checkout) -> Result<PathBuf> {
    if !go::library_directory(x)?.join("libd_engine.a").exists() {
        go::build(x)?;
    }
    let program = x.cache.join("bench/compare");
    cmd!(x, "go build -C bench/compare -mod=readonly -o {program} .").run()?;
    Ok(program)
}

fn measure_and_publish(x: &Checkout) -> Result<()> {
    let compare = Compare::new(x)?;
    let peers = peers(x, &compare)?;
    build(x)?;
    // No table of another version or machine may stay.
    x.remove_path("bench/report.json")?;
    peers.arg(REPORT).run()?;
    // BEFORE replaces the peers, whose results the documentation needs.
    if x.setting("BEFORE").is_some() {
        return compare.run("production").exec();
    }
    let Compare { program, server, .. } = &compare;
    let benchmark = x.release().join("d-engine-bench");
    cmd!(x, "{program} embedded {REPORT} -d-engine {server} -bench {benchmark} -- --readers 1,1000").run()?;
    compare.run("shared").args([REPORT, "-rounds=3"]).run()?;
    compare.run("production").args([REPORT, "-picture=docs/images/latency.svg"]).run()?;
    compare.run("growth").args([REPORT, "pods=200000"]).run()?;
    languages::command(x, &compare)?.arg("-report=bench/languages.json").run()?;
    cmd!(x, "{program} publish").exec()
}

/// The flag for the binary that a variable names.
fn flag(x: &Checkout, variable: &str) -> Option<String> {
    x.setting(variable).map(|binary| format!("-{}={binary}", variable.to_lowercase()))
}

/// `peers` with the binary in BEFORE, or else with the servers other than etcd, which it installs.
fn peers<'a>(x: &Checkout, compare: &Compare<'a>) -> Result<Cmd<'a>> {
    let command = compare.run("peers").args(flag(x, "PLAIN"));
    if let Some(before) = flag(x, "BEFORE") {
        return Ok(command.arg(before));
    }
    let directory = x.cache.join("bench");
    cmd!(x, "go install {NATS_SERVER}").env("GOBIN", &directory).run()?;
    Ok(command.arg("-nats").arg(directory.join("nats-server")).arg("-zookeeper").arg(zookeeper(x)?))
}

/// Downloads ZooKeeper's server, and returns the directory with its jars.
fn zookeeper(x: &Checkout) -> Result<PathBuf> {
    let jars = x.cache.join("bench/zookeeper");
    copy_dependencies(x, cmd!(x, "mvn --batch-mode --quiet --file bench/zookeeper"), &jars)?;
    Ok(jars)
}

/// Makes a Maven command fill a directory with the jars that its project depends on.
fn copy_dependencies(x: &Checkout, maven: Cmd, jars: &Path) -> Result<()> {
    // Jars of another version must not stay on the class path.
    x.remove_path(jars)?;
    maven.arg("dependency:copy-dependencies").arg(format!("-DoutputDirectory={}", jars.display())).run_to_stderr()
}

/// The end of the line below a table: the machine and the version of etcd.
fn conditions(x: &Checkout) -> Result<String> {
    let version = x.cmd(newest_etcd(x)?).arg("--version").read()?;
    Ok(format!(
        "{} cores shared by clients and servers; {}",
        process::cores(),
        version.lines().next().unwrap_or_default()
    ))
}
