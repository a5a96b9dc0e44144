//! `d-engine-lead`: traffic for the one active replica, and for nobody else.
//!
//! Each subcommand is a module with its `Arguments` and a `run` that ends when its work is done or a signal asks for
//! it.

mod agent;
mod client;
mod command;
mod controller;
mod decision;
mod election;
mod http;
mod plan;
mod port;
mod proxy;
mod signals;

use std::error::Error;
use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use d_engine_common::program_log::{self, LastLines};
use tracing_subscriber::EnvFilter;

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
    /// Forward connections to the active replica, and close them on failover
    Proxy(proxy::Arguments),
    /// Show what the controller would change in a cluster and why, without changing it (dry run)
    Plan(plan::Arguments),
}

/// The error that ended a subcommand, with its causes.
type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
async fn main() -> ExitCode {
    let Cli { command } = Cli::parse();
    let last_lines = start_logging();
    let done = match command {
        Command::Controller(arguments) => controller::run(arguments).await,
        Command::Agent(arguments) => agent::run(arguments).await,
        Command::Proxy(arguments) => proxy::run(arguments).await,
        Command::Plan(arguments) => plan::run(arguments).await,
    };
    drop(last_lines);
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            program_log::last_message(&format!("d-engine-lead: {}", with_causes(&*failure)));
            ExitCode::FAILURE
        }
    }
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

/// An error and its causes in one line; a cause that the line contains already is left out.
fn with_causes(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !line.contains(&text) {
            line = format!("{line}: {text}");
        }
        cause = error.source();
    }
    line
}
