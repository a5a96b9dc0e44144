//! `d-engine auth`: enables authentication and checks permissions.

use clap::{Subcommand, ValueEnum, value_parser};
use d_engine_proto::v1::{self, AccessMode, access_change::Change};
use serde_json::json;

use super::{KeysArgs, change, header, keys, not_shown, restricted_to, restriction};
use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::{output, table};

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enable authentication; requires a user `root` with the role `root`
    Enable {
        /// Do not deny requests yet: the servers only log and count the requests that they would deny
        #[arg(long)]
        dry_run: bool,
    },
    /// Disable authentication; users and roles are kept, but not enforced
    Disable,
    /// Show whether authentication is enabled
    Status,
    /// List the users with permission to read or write a key or a whole range; requires the role `root`
    Who {
        #[command(flatten)]
        keys: KeysArgs,
    },
    /// Check whether a user may read or write a key or a whole range; exits with 3 if not
    Can {
        /// Name of the user
        user: String,
        /// Permission to check
        #[arg(value_name = "read|write", ignore_case = true, hide_possible_values = true)]
        #[arg(value_parser = trimmed(value_parser!(Right)))]
        right: Right,
        #[command(flatten)]
        keys: KeysArgs,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Right {
    Read,
    Write,
}

pub(crate) async fn run(command: AuthCommand, args: &ClientArgs) -> Result<(), Failure> {
    let switch =
        async |mode: AccessMode| change(&args.client()?, Change::SetMode(mode.into()), mode_text(mode), args).await;
    match command {
        AuthCommand::Enable { dry_run: true } => switch(AccessMode::Rehearsal).await,
        AuthCommand::Enable { dry_run: false } => {
            switch(AccessMode::On).await?;
            if !args.speaks_tls() {
                output::message(
                    "d-engine: without TLS, authentication only prevents accidents: passwords travel in clear text, \
                     and any client that the nodes serve can impersonate a member",
                );
            }
            Ok(())
        }
        AuthCommand::Disable => switch(AccessMode::Off).await,
        AuthCommand::Status => status(args).await,
        AuthCommand::Who { keys } => who(&keys, args).await,
        AuthCommand::Can { user, right, keys } => can(&user, right, &keys, args).await,
    }
}

fn mode_text(mode: AccessMode) -> &'static str {
    match mode {
        AccessMode::Off => "authentication is disabled",
        AccessMode::Rehearsal => {
            "authentication is in dry-run mode: requests that would be denied are logged, but allowed"
        }
        AccessMode::On => "authentication is enabled",
    }
}

async fn status(args: &ClientArgs) -> Result<(), Failure> {
    let shown = args.client()?.access(None).await?;
    let mode = match shown.mode() {
        AccessMode::Off => "off",
        AccessMode::Rehearsal => "rehearsal",
        AccessMode::On => "on",
    };
    let json = json!({ "header": header(&shown), "mode": mode, "access_revision": shown.access_revision });
    args.output.print(&json, mode_text(shown.mode()))
}

async fn who(keys: &KeysArgs, args: &ClientArgs) -> Result<(), Failure> {
    let range = keys.range(args.encoding)?;
    let client = args.client()?;
    let visible = client.access(None).await?;
    if let Some(caller) = restricted_to(&visible) {
        let own = "To check your own permissions, run `d-engine auth can`";
        return Err(Failure::Denied(format!("{}. {own}", restriction(caller))));
    }
    let shown = client.access(Some(range)).await?;
    match args.output {
        OutputFormat::Json => {
            let user = |user: &v1::UserAccess| json!({ "name": user.name, "read": user.reads, "write": user.writes });
            output::json(&json!({
                "header": header(&shown),
                "users": shown.users.iter().map(user).collect::<Vec<_>>(),
            }))
        }
        OutputFormat::Table => {
            let told = |may: bool| if may { "yes" } else { "no" }.to_owned();
            let row = |user: &v1::UserAccess| [user.name.clone(), told(user.reads), told(user.writes)];
            table::print(["USER", "READ", "WRITE"], shown.users.iter().map(row))
        }
    }
}

async fn can(name: &str, right: Right, typed: &KeysArgs, args: &ClientArgs) -> Result<(), Failure> {
    let range = typed.range(args.encoding)?;
    let client = args.client()?;
    let shown = client.access(Some(range.clone())).await?;
    let user = shown.users.iter().find(|user| user.name == name);
    let may = user.is_some_and(|user| if right == Right::Read { user.reads } else { user.writes });
    if user.is_none() {
        let visible = client.access(None).await?;
        if !visible.users.iter().any(|user| user.name == name) {
            return Err(not_shown(format!("user {name}"), &visible));
        }
    }
    let right = if right == Right::Read { "read" } else { "write" };
    let answer = if may { "may" } else { "may not" };
    let told = format!("user {name} {answer} {right} {}", keys(&range.into(), args.encoding));
    match args.output {
        OutputFormat::Json => output::json(&json!({ "header": header(&shown), "allowed": may }))?,
        OutputFormat::Table if may => output::line(&told)?,
        OutputFormat::Table => {}
    }
    if may { Ok(()) } else { Err(Failure::ConditionFailed(told)) }
}
