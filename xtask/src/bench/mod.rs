//! The benchmarks: see bench/README.md.

mod dns;
mod languages;
mod limiters;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use xshell::{Cmd, cmd};

use crate::Forwarded;
use crate::checkout::Checkout;
use crate::compatibility::{kubernetes_binaries, newest_etcd};
use crate::languages::{Language, go, rust};
use crate::process::{self, CmdExt as _};

/// Not in `bench/etcd/go.mod`, where it could change the dependencies that etcd is built with.
const NATS_SERVER: &str = "github.com/nats-io/nats-server/v2@v2.15.3";

#[derive(Subcommand)]
pub enum Task {
    /// Builds the server and the benchmarks
    Build,
    /// Measures the Rust client, failovers and the embedded engine; or runs `d-engine-bench` with the arguments
    Figures(Forwarded),
    /// Runs `peers` and `production`, and writes bench/report.json and a chart; with arguments, only `peers`
    Compare(Forwarded),
    /// The same, but shorter, only with etcd and without the chart
    Quick(Forwarded),
    /// Compares with etcd, ZooKeeper and NATS, or with the binary in BEFORE. SERVER names a binary to measure, and skips cargo
    Peers(Forwarded),
    /// Compares with etcd under production conditions, and with BEFORE in `stalls`. SERVER names a binary to measure, and
    /// skips cargo
    Production(Forwarded),
    /// Compares with etcd how costs grow with the data. SERVER names a binary to measure, and skips cargo
    Growth(Forwarded),
    /// Compares the clients of all languages with etcd's
    Languages {
        /// The duration of each measurement
        #[arg(default_value_t = 3)]
        seconds: u32,
        languages: Vec<Language>,
    },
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
    /// Compares the etcd API, and a kube-apiserver on it, with etcd
    EtcdApi(Forwarded),
    /// Updates the instruction counts of the hot paths
    GuardUpdate,
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        let release = x.release();
        match self {
            Self::Build => build(x),
            Self::Figures(Forwarded { args }) => {
                build(x)?;
                cmd!(x, "{release}/d-engine-bench").args(&args).run()?;
                if args.is_empty() {
                    cmd!(x, "{release}/d-engine-bench embedded").run()?;
                }
                Ok(())
            }
            Self::Compare(Forwarded { args }) => compare(x, &rivals(x)?, "-picture=docs/images/latency.svg", &args),
            Self::Quick(Forwarded { args }) => {
                compare(x, &["-rounds=2", "-seconds=0.5", "-rest=1s"].map(str::to_owned), "-quick", &args)
            }
            Self::Peers(Forwarded { args }) => with_go_client(x, "peers")?.args(rivals(x)?).args(args).exec(),
            Self::Production(Forwarded { args }) => with_go_client(x, "production")?.args(before(x)).args(args).exec(),
            Self::Growth(Forwarded { args }) => beside_etcd(x, "growth")?.args(args).exec(),
            Self::Languages { seconds, languages } => languages::measure(x, seconds, languages),
            Self::Limiters { seconds } => limiters::measure(x, seconds),
            Self::Dns { rounds, seconds } => dns::measure(x, rounds, seconds),
            Self::EtcdApi(Forwarded { args }) => {
                build_server(x)?;
                let (etcd, kubernetes) = (newest_etcd(x)?, kubernetes_binaries(x)?);
                let x =
                    x.at("bench/etcd").with_path(kubernetes)?.with_path(etcd.with_file_name(""))?.with_path(release)?;
                cmd!(x, "go run -mod=readonly ./api {args...}").exec()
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

fn compare(x: &Checkout, on_loopback: &[String], in_production: &str, args: &[String]) -> Result<()> {
    with_go_client(x, "peers")?.arg("-report=bench/report.json").args(on_loopback).args(args).run()?;
    if args.is_empty() { beside_etcd(x, "production")?.arg(in_production).exec() } else { Ok(()) }
}

/// The flag for the binary in BEFORE.
fn before(x: &Checkout) -> Option<String> {
    x.setting("BEFORE").map(|binary| format!("-before={binary}"))
}

/// The flags of `peers` for the binary in BEFORE, or else for the servers other than etcd, which it installs.
fn rivals(x: &Checkout) -> Result<Vec<String>> {
    if let Some(flag) = before(x) {
        return Ok(vec![flag]);
    }
    let directory = x.cache.join("bench");
    cmd!(x, "go install {NATS_SERVER}").env("GOBIN", &directory).run()?;
    // Jars of another version must not stay on the class path.
    let jars = directory.join("zookeeper");
    x.remove_path(&jars)?;
    cmd!(x, "mvn --batch-mode --quiet --file bench/zookeeper dependency:copy-dependencies -DoutputDirectory={jars}")
        .run()?;
    Ok(vec![format!("-nats={}/nats-server", directory.display()), format!("-zookeeper={}", jars.display())])
}

/// Like [`beside_etcd`], for a benchmark that links the Go client.
fn with_go_client<'a>(x: &'a Checkout, name: &str) -> Result<Cmd<'a>> {
    // With SERVER, the Go client uses the library of the last `make go`.
    if x.setting("SERVER").is_none() {
        go::build(x)?;
    }
    beside_etcd(x, name)
}

/// Builds a benchmark in `bench/etcd`, and returns its command with the binaries of both servers.
fn beside_etcd<'a>(x: &'a Checkout, name: &str) -> Result<Cmd<'a>> {
    let (etcd, server, binary) = (newest_etcd(x)?, server(x, "SERVER")?, x.cache.join("bench").join(name));
    cmd!(x, "go build -C bench/etcd -mod=readonly -o {binary} ./{name}").run()?;
    Ok(cmd!(x, "{binary} -d-engine {server} -etcd {etcd}"))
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
