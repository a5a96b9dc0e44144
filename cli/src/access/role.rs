//! `d-engine role`: roles, and what they allow.

use clap::{Subcommand, ValueEnum, value_parser};
use d_engine_client::KeyRange;
use d_engine_proto::v1::{self, access_change::Change};
use serde_json::json;

use super::{
    KeysArgs, ROLE_COLUMNS, change, header, keys, not_shown, restricted_to, rights, role_json, role_rows,
    warn_if_restricted,
};
use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::Failure;
use crate::{output, table};

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role without permissions
    Add {
        /// Name of the role
        role: String,
    },
    /// Delete a role and revoke it from all users
    Delete {
        /// Name of the role
        role: String,
    },
    /// Show the permissions of a role
    Get {
        /// Name of the role
        role: String,
    },
    /// List the roles and their permissions
    List,
    /// Grant a role permission to read or write a key, a prefix or a range
    GrantPermission {
        /// Name of the role
        role: String,
        /// Permission to grant; `write` alone does not allow reading previous values
        #[arg(value_name = "read|write|readwrite", ignore_case = true, hide_possible_values = true)]
        #[arg(value_parser = trimmed(value_parser!(Permission)))]
        permission: Permission,
        #[command(flatten)]
        keys: KeysArgs,
    },
    /// Revoke a permission; the key, prefix or range must be exactly the one that was granted
    RevokePermission {
        /// Name of the role
        role: String,
        #[command(flatten)]
        keys: KeysArgs,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Permission {
    Read,
    Write,
    #[value(name = "readwrite")]
    ReadWrite,
}

pub(crate) async fn run(command: RoleCommand, args: &ClientArgs) -> Result<(), Failure> {
    let grant = |permission: Permission, range: KeyRange| {
        let (read, write) = (permission != Permission::Write, permission != Permission::Read);
        v1::Grant { range: Some(range.into()), read, write }
    };
    let (request, done) = match command {
        RoleCommand::Add { role } => (Change::AddRole(role.clone()), format!("role {role} added")),
        RoleCommand::Delete { role } => (Change::DeleteRole(role.clone()), format!("role {role} deleted")),
        RoleCommand::Get { role } => return show(Some(&role), args).await,
        RoleCommand::List => return show(None, args).await,
        RoleCommand::GrantPermission { role, permission, keys: typed } => {
            let grant = grant(permission, typed.range(args.encoding)?);
            let range = grant.range.clone().unwrap_or_default();
            let done = format!("role {role} may {} {}", rights(&grant), keys(&range, args.encoding));
            (Change::Grant(v1::RoleGrant { role, grant: Some(grant) }), done)
        }
        RoleCommand::RevokePermission { role, keys: typed } => {
            let grant = grant(Permission::ReadWrite, typed.range(args.encoding)?);
            let range = grant.range.clone().unwrap_or_default();
            let done = format!("permission for {} revoked from role {role}", keys(&range, args.encoding));
            (Change::Revoke(v1::RoleGrant { role, grant: Some(grant) }), done)
        }
    };
    change(&args.client()?, request, &done, args).await
}

async fn show(name: Option<&str>, args: &ClientArgs) -> Result<(), Failure> {
    let mut shown = args.client()?.access(None).await?;
    if let Some(name) = name {
        shown.roles.retain(|role| role.name == name);
        if shown.roles.is_empty() {
            return Err(not_shown(format!("role {name}"), &shown));
        }
    } else {
        warn_if_restricted(&shown);
    }
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": header(&shown),
            "complete": name.is_some() || restricted_to(&shown).is_none(),
            "roles": shown.roles.iter().map(role_json).collect::<Vec<_>>(),
        })),
        OutputFormat::Table => {
            table::print(ROLE_COLUMNS, shown.roles.iter().flat_map(|role| role_rows(role, args.encoding)))
        }
    }
}
