//! `d-engine etcd`: a server that is configured like etcd. The binary also runs it when it is called `etcd`.
//!
//! ```text
//! flags, ETCD_* variables, YAML file ── sources ──► Settings ── translate ──► RaftNodeConfig ──► server::serve
//! ```
//! Only this module knows etcd's flags. The server that it starts is an ordinary one.

mod flags;
mod sources;
#[cfg(test)]
mod tests;
mod translate;

use std::ffi::OsString;
use std::path::Path;

use clap::Args;
use d_engine_common::text;
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::services::ETCD_VERSION;
use d_engine_server::tls::check_client_certificate;

use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::logging::LogFormat;
use crate::output;
use crate::server::{self, Startup};
use flags::Treatment;
use sources::{Settings, Task};

pub(crate) const ABOUT: &str = "\
Run a server that takes etcd's flags, ETCD_* variables and YAML file

The binary also runs this command when it is called `etcd`. The settings are translated into d-engine's configuration: \
add --check-config to print the result and exit. A flag that has no meaning in d-engine is ignored with a warning. A \
flag that affects safety or security and cannot be honoured stops the start.

--check-client-cert FILE implies --check-config, and fails if the server would reject the client certificate in FILE.

The server converts a data directory that `etcdutl snapshot restore` has written. It rejects one on which etcd has run: \
restore a snapshot instead.";

#[derive(Debug, Args)]
pub(crate) struct EtcdArgs {
    /// Flags of etcd 3.4 to 3.7; `d-engine etcd --help` lists them
    #[arg(value_name = "FLAG", trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<OsString>,
}

impl EtcdArgs {
    /// The flags, if the binary is called `etcd` or its first argument is. They bypass the parser of the other commands,
    /// which has other rules, and options and variables of its own.
    pub(crate) fn of_process() -> Option<Self> {
        let mut arguments = std::env::args_os();
        let is_called_etcd = Path::new(&arguments.next()?).file_name().is_some_and(|name| name == "etcd");
        (is_called_etcd || arguments.next()? == "etcd").then(|| Self { flags: arguments.collect() })
    }
}

/// Runs a server until it is told to stop.
pub(crate) fn run(args: EtcdArgs, format: OutputFormat) -> Result<(), Failure> {
    let not_text = |what: &str| Failure::Usage(format!("{what} is not valid UTF-8"));
    let arguments = args.flags.into_iter().map(|flag| flag.into_string().map_err(|_| not_text("an argument")));
    let arguments: Vec<_> = arguments.collect::<Result<_, _>>()?;
    let mut environment = Vec::new();
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.to_str().filter(|name| name.starts_with("ETCD_")) {
            environment.push((name.to_owned(), value.into_string().map_err(|_| not_text(name))?));
        }
    }
    let (task, settings) = Settings::read(&arguments, &environment)?;
    match task {
        Task::Help => output::bytes(help().as_bytes()),
        // Tools read the first line.
        Task::Version => output::bytes(
            format!("etcd Version: {ETCD_VERSION}\nd-engine Version: {}\n", env!("CARGO_PKG_VERSION")).as_bytes(),
        ),
        Task::Serve | Task::CheckConfig => {
            let base = RaftNodeConfig::new().map_err(|error| Failure::Usage(format!("configuration: {error}")))?;
            let config = translate::translate(&settings, base)?;
            check_client_certificates(&settings, &config)?;
            server::serve(&config, &startup(&settings, task)?, format)
        }
    }
}

fn check_client_certificates(settings: &Settings, config: &RaftNodeConfig) -> Result<(), Failure> {
    for file in &settings.client_certificates {
        if config.tls.client_ca_file.is_none() {
            let problem = "clients are not asked for a certificate; that needs an https URL and --trusted-ca-file";
            return Err(Failure::Usage(format!("--check-client-cert: {problem}")));
        }
        check_client_certificate(config, file).map_err(|error| Failure::Server(error.to_string()))?;
        output::message(&format!("d-engine: the client certificate {} is accepted", text::path(file)));
    }
    Ok(())
}

/// The startup options that the flags set besides the configuration.
fn startup(settings: &Settings, task: Task) -> Result<Startup, Failure> {
    let log_format = match settings.get("log-format") {
        Some(given) if given.value.eq_ignore_ascii_case("console") => LogFormat::Text,
        Some(given) if !given.value.eq_ignore_ascii_case("json") => return Err(given.invalid("json or console")),
        _ => LogFormat::Json,
    };
    let log_level = match settings.get("log-level") {
        None if settings.enabled("debug")?.is_some() => "debug",
        None => "info",
        Some(given) => match given.value.to_ascii_lowercase().as_str() {
            "debug" => "debug",
            "info" => "info",
            "warn" => "warn",
            "error" | "dpanic" | "panic" | "fatal" => "error",
            _ => return Err(given.invalid("debug, info, warn, error, panic or fatal")),
        },
    };
    Ok(Startup { log_format, log_level, only_checks: task == Task::CheckConfig, is_etcd: true, status_file: None })
}

fn help() -> String {
    let list = |is_listed: fn(Treatment) -> bool| {
        let mut names: Vec<_> = flags::all().filter(|flag| is_listed(flag.treatment)).map(|flag| flag.name).collect();
        names.sort_unstable();
        names.iter().map(|name| format!("  --{name}\n")).collect::<String>()
    };
    format!(
        "{ABOUT}\n\nUsage: d-engine etcd [--check-config] [--check-client-cert FILE]... [FLAG]...\n\n\
         Translated; docs/reference/etcd.md has the details:\n{}\nIgnored:\n{}\nNot supported:\n{}",
        list(|treatment| treatment == Treatment::Translated),
        list(|treatment| treatment == Treatment::Ignored),
        list(|treatment| matches!(treatment, Treatment::Unsupported(_))),
    )
}
