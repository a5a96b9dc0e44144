//! The `d-engine` command: one binary that runs a server and talks to a cluster.
//!
//! Each subcommand is a module; each prints through `output` and fails through `failure`, which maps every failure to
//! an exit code. Nothing here decides anything about the cluster: that is the client's or the server's part.

#![warn(clippy::print_stderr, reason = "it panics where standard error is full or closed: output::message does not")]

mod access;
mod args;
mod bench;
mod cert;
mod change;
mod check;
mod cluster_directory;
mod compact;
mod completion;
mod console;
mod env;
mod etcd;
mod failure;
mod follow;
mod guarded;
mod history;
mod import;
mod init;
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
mod server;
mod settings;
mod signals;
mod snapshot;
mod status;
mod systemd;
mod table;
mod top;
mod txn;
mod umask;
mod watch;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use args::{Cli, ClientArgs, Command, OutputFormat};
use d_engine_cli_common::supervisor;
use d_engine_common::secret::hidden;
use d_engine_common::text::visible;
use failure::Failure;
use server::LogFormat;

// On Apple's systems, the system's own: jemalloc was not measured there.
#[cfg(not(target_vendor = "apple"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if let Some(etcd) = etcd::EtcdArgs::of_process() {
        exit_server(etcd::run(etcd, OutputFormat::Table), |failure| failure.report_with(""));
    }
    let Cli { client, command } = Cli::try_parse().unwrap_or_else(|error| exit_with_usage_error(&error));
    match run(command, &client) {
        Ok(code) => code,
        Err(failure) => failure.report(&client),
    }
}

/// Ends a process that may have run a node. A thread may still be in RocksDB, loading data or waiting for the disk, so
/// exit handlers must not run.
fn exit_server(result: Result<(), Failure>, report: impl FnOnce(&Failure) -> ExitCode) -> ! {
    let code = result.err().map_or(0, |failure| {
        report(&failure);
        failure.exit_code()
    });
    let _ = std::io::stdout().flush();
    // In an instrumented build, an exit handler writes the profile.
    if code == 0 && std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(0);
    }
    d_engine_server::node::exit_immediately(code.into())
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

fn run(command: Command, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let report = |failure: &Failure| failure.report(args);
    let done = match command {
        Command::Server(server) => exit_server(server::run(&server, args.output), report),
        Command::Etcd(etcd) => exit_server(etcd::run(etcd, args.output), report),
        Command::Kubernetes(command) => exit_server(kubernetes::run(command, args), report),
        Command::Init(init) => init::run(&init, args.output).map_err(Failure::after_write),
        Command::Cert(command) => cert::run(command, args.output),
        Command::Completion { shell } => output::bytes(completion::script(shell).as_bytes()),
        Command::Manual(command) => manual::run(&command),
        Command::Kv(command) => block_on(kv::run(command, args)),
        Command::History(command) => block_on(history::run(command, args)),
        Command::Watch(watch) => block_on(watch::run(watch, args)),
        Command::Lease(command) => block_on(lease::run(command, args)),
        Command::Lock(lock) => return block_on(lock::lock(lock, args)),
        Command::Elect(elect) => return block_on(lock::elect(elect, args)),
        Command::Register(register) => return block_on(register::run(register, args)),
        Command::Render(render) => return block_on(render::run(render, args)),
        Command::Env(env) => return block_on(env::run(env, args)),
        Command::Once(once) => return block_on(once::once(once, args)),
        Command::Jobs(jobs) => block_on(once::jobs(jobs, args)),
        Command::Supervise(work) => return block_on(async { Ok(supervisor::run(work).await?) }),
        Command::Watchdog(watchdog) => block_on(register::watchdog::run(watchdog)),
        Command::Compact(compact) => block_on(compact::run(compact, args)).map_err(Failure::after_write),
        Command::Check => block_on(check::run(args)),
        Command::Bench(bench) => block_on(bench::run(bench, args)),
        Command::Snapshot(command) => snapshot::run(command, args),
        Command::Import(import) => block_on(import::run(import, args)).map_err(Failure::after_write),
        Command::Console(console) => return block_on(console::run(console, args)),
        Command::Status(status) => block_on(status::run(status, args)),
        Command::Top(top) => block_on(top::run(top, args)),
        Command::Member(command) => block_on(member::run(command, args)),
        Command::User(command) => block_on(access::user::run(command, args)),
        Command::Role(command) => block_on(access::role::run(command, args)),
        Command::Auth(command) => block_on(access::auth::run(command, args)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

/// Runs a command that talks to a cluster, on this thread.
fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    /// How long background tasks may take to end, such as leaving a queue: the runtime would abort them.
    const TASKS_TIMEOUT: Duration = Duration::from_secs(2);
    static NO_TASKS: Notify = Notify::const_new();

    let _logging = logging::start(LogFormat::Text, "warn", None, None)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_park(|| {
            if Handle::current().metrics().num_alive_tasks() == 0 {
                NO_TASKS.notify_waiters();
            }
        })
        .build()
        .map_err(Failure::io("cannot start the runtime"))?;
    let result = runtime.block_on(command);
    let _ = runtime.block_on(async { timeout(TASKS_TIMEOUT, NO_TASKS.notified()).await });
    // Do not wait for what still runs on other threads.
    runtime.shutdown_background();
    result
}
