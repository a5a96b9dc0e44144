//! `d-engine-lead`: routes traffic to the one active replica, and to no other.
//!
//! Each subcommand is a module with its `Arguments` and a `run` that ends when its work is done or a signal asks for
//! it.

mod agent;
mod client;
mod controller;
mod decision;
mod election;
mod failover;
mod failure;
mod http;
mod plan;
mod port;
mod proxy;

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use d_engine_cli_common::causes::with_causes;
use d_engine_cli_common::supervisor::{self, SuperviseArgs};
use d_engine_common::program_log::{self, LastLines};
use tokio::runtime::{Builder, Runtime};
use tracing_subscriber::EnvFilter;

use crate::failure::Failure;

/// Routes traffic to the one active replica, with or without Kubernetes.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Maintain a companion Service for each annotated Kubernetes Service that routes only to its active replica
    Controller(controller::Arguments),
    /// Run leader election for the replica on this machine, and report its role to a load balancer or a hook
    Agent(agent::Arguments),
    /// Ask the primary's agent to step down, and wait until another replica is active
    Failover(failover::Arguments),
    /// Forward connections to the active replica, and close them on failover
    Proxy(proxy::Arguments),
    /// Show what the controller would change in a cluster and why, without changing it (dry run)
    Plan(plan::Arguments),
    /// Run and terminate a hook or a health check
    #[command(hide = true)]
    Supervise(SuperviseArgs),
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Controller(arguments) => block_on(controller::run(arguments)),
        Command::Agent(arguments) => block_on(agent::run(arguments)),
        Command::Failover(arguments) => block_on(failover::run(arguments)),
        Command::Proxy(arguments) => block_on(proxy::run(arguments)),
        Command::Plan(arguments) => block_on(plan::run(arguments)),
        Command::Supervise(arguments) => supervise(arguments),
    };
    done.unwrap_or_else(|failure| {
        program_log::last_message(&format!("d-engine-lead: {}", with_causes(&*failure)));
        ExitCode::FAILURE
    })
}

fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<ExitCode, Failure> {
    let runtime = Runtime::new()?;
    let _last_lines = start_logging();
    runtime.block_on(command).map(|()| ExitCode::SUCCESS)
}

/// Starts no threads, because it runs for every health check.
fn supervise(arguments: SuperviseArgs) -> Result<ExitCode, Failure> {
    Ok(Builder::new_current_thread().enable_all().build()?.block_on(supervisor::run(arguments))?)
}

/// Logs to standard error what `D_ENGINE_LOG` asks for, or else `info`.
fn start_logging() -> LastLines {
    // At `info`, the Kubernetes library puts a span with the Service before each line.
    let filter = EnvFilter::try_from_env("D_ENGINE_LOG").unwrap_or_else(|_| EnvFilter::new("info,kube_runtime=warn"));
    let terminal = std::io::stderr().is_terminal();
    let (lines, last_lines) = program_log::writer(std::io::stderr(), "on standard error");
    program_log::report_panics(&lines);
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(lines).with_ansi(terminal).init();
    last_lines
}
