//! `d-engine env`: runs a command with keys as environment variables.

mod restart;
mod variables;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::parse_duration;

use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::follow::{FollowArgs, Prefixes};
use crate::kv::non_empty;
use variables::Mapping;

pub(crate) const ABOUT: &str = "\
Run a command with keys as environment variables

A variable's name is the key without PREFIX, in upper case and with `_` for punctuation: below app/, the key \
app/db/host sets DB_HOST. It overrides an inherited variable. Text loses its byte-order mark, and the line break after \
a single line. No shell is involved.

COMMAND does not start if no key has the prefix, if two keys give one name, or if a value contains a NUL byte. The same \
holds for names that make programs load or run code, such as PATH, LD_PRELOAD and NODE_OPTIONS. With --restart, such a \
change or an outage leaves the running command alone, and SIGHUP, SIGUSR1 and SIGUSR2 are passed on to it.";

const EXIT_CODES: &str = "\
Exit codes:
  the exit code of COMMAND, or 128 + n if signal n terminated it
  1         no key has the prefix
  2         invalid usage, or a key cannot become a variable
  126, 127  COMMAND could not be run, or was not found
Other failures have the exit codes that `d-engine --help` lists.";

const RESTART_OPTIONS: [&str; 3] = ["grace", "debounce", "follow_restore"];

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
#[command(mut_args(|arg| if RESTART_OPTIONS.contains(&arg.get_id().as_str()) { arg.requires("restart") } else { arg }))]
pub(crate) struct EnvArgs {
    /// Prefix of the keys, with its final separator, such as config/web/
    prefix: String,
    /// Let keys set these variables, although their values can run code
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    allow: Vec<String>,
    /// Pass the D_ENGINE_* variables with the user, the password and the client certificate on to COMMAND
    #[arg(long)]
    keep_credentials: bool,
    /// Restart COMMAND when a variable changes
    #[arg(long)]
    restart: bool,
    /// Grace period between SIGTERM and SIGKILL
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    grace: Duration,
    #[command(flatten)]
    follow: FollowArgs,
    /// Command to run and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn run(env: EnvArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let EnvArgs { prefix, allow, keep_credentials, restart, grace, follow, command: words } = env;
    let prefix = non_empty("PREFIX", &prefix, args)?;
    let mapping = Mapping::new(prefix.clone(), allow, keep_credentials)?;
    let source = Prefixes::new(vec![prefix], &follow, args)?;
    if restart {
        return restart::run(source, &mapping, &words, grace).await.map(ExitCode::from);
    }
    let variables = mapping.variables(&source.read().await?)?;
    let Some((program, arguments)) = words.split_first() else {
        return Err(Failure::Usage("no command follows `--`".to_owned()));
    };
    let mut command = Command::new(program);
    mapping.apply(&variables, &mut command);
    Err(Failure::Command { program: program.to_string_lossy().into_owned(), source: command.args(arguments).exec() })
}
