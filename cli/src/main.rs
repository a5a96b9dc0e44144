//! The `d-engine` command: one binary that runs a server and talks to a cluster.
//!
//! `commands` lists the subcommands. Each is a module that takes the shared options from `args`, prints through
//! `output` and fails through `failure`, which maps every failure to an exit code. Nothing here decides anything about
//! the cluster.

#![warn(clippy::print_stderr, reason = "it panics where standard error is full or closed: output::message does not")]

mod access;
mod args;
mod bench;
mod cert;
mod certificate;
mod change;
mod check;
mod cluster_directory;
mod commands;
mod compact;
mod console;
mod env;
mod etcd;
mod failure;
mod follow;
mod guarded;
mod history;
mod import;
mod init;
mod input;
mod kubernetes;
mod kv;
mod lease;
mod lock;
mod logging;
mod manual;
mod member;
mod once;
mod otlp;
mod output;
mod password;
mod register;
mod render;
mod runtime;
mod server;
mod settings;
mod snapshot;
mod status;
mod systemd;
mod table;
mod top;
mod umask;
mod watch;

use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use d_engine_common::secret::hidden;
use d_engine_common::text::visible;

use args::OutputFormat;
use commands::{Cli, exit_server};

// On Apple's systems, the system's own: jemalloc was not measured there.
#[cfg(not(target_vendor = "apple"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if let Some(etcd) = etcd::EtcdArgs::of_process() {
        exit_server(etcd::run(etcd, OutputFormat::Table), |failure| failure.report(""));
    }
    if let Some(cluster) = server::test_cluster::TestClusterArgs::of_process() {
        exit_server(cluster.run(), |failure| failure.report(""));
    }
    let Cli { client, command } = Cli::try_parse().unwrap_or_else(|error| exit_with_usage_error(&error));
    commands::run(command, &client).unwrap_or_else(|failure| failure.report(&client.hint(&failure)))
}

/// Reports the error and exits as clap does, but shows invisible characters and hides secrets.
fn exit_with_usage_error(error: &clap::Error) -> ! {
    if error.kind() == ErrorKind::InvalidUtf8 {
        output::message(
            "d-engine: an argument is not valid UTF-8. In a key or a value, write such bytes as \\xNN, or read the value \
             from standard input (-) or from a file (--file)",
        );
        std::process::exit(error.exit_code());
    }
    let text = error.render().to_string();
    let shown: Vec<_> = text.lines().map(|line| visible(&hidden(line))).collect();
    if text.lines().eq(&shown) {
        error.exit();
    }
    output::message(&shown.join("\n"));
    std::process::exit(error.exit_code());
}
