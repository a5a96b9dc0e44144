//! The benchmarks: see bench/README.md.

mod dns;
mod languages;
mod limiters;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use xshell::cmd;

use crate::Forwarded;
use crate::checkout::Checkout;
use crate::compatibility::{kubernetes_binaries, newest_etcd};
use crate::languages::{Language, go, rust};
use crate::process::{self, CmdExt as _};

#[derive(Subcommand)]
pub enum Task {
    /// Builds the server and the benchmarks
    Build,
    /// Measures the embedded engine, failovers, restarts and snapshots; or runs `d-engine-bench` with the arguments
    Figures(Forwarded),
    /// Compares with etcd, and writes bench/report.json and two charts; with arguments, only on loopback
    Compare(Forwarded),
    /// The same, but shorter, with fewer rows and without charts
    Quick(Forwarded),
    /// Compares with etcd under production conditions. SERVER names a binary to measure, and skips cargo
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
                for what in ["embedded", "rolling", "restart", "snapshot"].iter().filter(|_| args.is_empty()) {
                    cmd!(x, "{release}/d-engine-bench {what}").run()?;
                }
                Ok(())
            }
            Self::Compare(Forwarded { args }) => {
                compare(x, "--picture docs/images/etcd.svg", "-picture docs/images/latency.svg", &args)
            }
            Self::Quick(Forwarded { args }) => {
                compare(x, "--rounds 3 --seconds 0.5 --kills 1 --keys 0", "-quick", &args)
            }
            Self::Production(Forwarded { args }) => production(x, &args),
            Self::Growth(Forwarded { args }) => beside_etcd(x, "growth", &args),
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

fn compare(x: &Checkout, on_loopback: &str, in_production: &str, args: &[String]) -> Result<()> {
    let (etcd, release, options) = (newest_etcd(x)?, x.release(), on_loopback.split(' '));
    build(x)?;
    cmd!(x, "{release}/d-engine-compare --etcd etcd --etcd {etcd} --report bench/report.json {options...} {args...}")
        .run()?;
    if args.is_empty() {
        production(x, &in_production.split(' ').map(str::to_owned).collect::<Vec<_>>())
    } else {
        Ok(())
    }
}

fn production(x: &Checkout, args: &[String]) -> Result<()> {
    // With SERVER, the Go client uses the library of the last `make go`.
    if x.setting("SERVER").is_none() {
        go::build(x)?;
    }
    beside_etcd(x, "production", args)
}

/// Runs a benchmark in `bench/etcd` with the binaries of both servers.
fn beside_etcd(x: &Checkout, name: &str, args: &[String]) -> Result<()> {
    let (etcd, server, binary) = (newest_etcd(x)?, server(x, "SERVER")?, x.cache.join("bench").join(name));
    cmd!(x, "go build -C bench/etcd -mod=readonly -o {binary} ./{name}").run()?;
    cmd!(x, "{binary} -d-engine {server} -etcd {etcd} {args...}").exec()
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
