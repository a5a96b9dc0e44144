//! `d-engine user`: users, their passwords and their roles.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use d_engine_client::Client;
use d_engine_common::text::visible;
use d_engine_proto::limits;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, password::Form};
use serde_json::json;

use super::{
    ROLE_COLUMNS, ROOT, apply, change, header, not_shown, print_done, rejection, restricted_to, role_json, role_rows,
    warn_if_restricted,
};
use crate::args::{ClientArgs, OutputFormat, path};
use crate::failure::Failure;
use crate::{output, password, table};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user
    Add {
        /// Name of the user
        user: String,
        #[command(flatten)]
        password: PasswordArgs,
        /// Set no password: the user authenticates with a client certificate or a JWT
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
        /// Also grant this role, which must exist; can be repeated
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
    },
    /// Delete a user and invalidate its tokens
    Delete {
        /// Name of the user
        user: String,
    },
    /// Change a user's password and invalidate the tokens issued for earlier passwords
    Passwd {
        /// Name of the user
        user: String,
        #[command(flatten)]
        password: PasswordArgs,
        /// Keep the previous password valid until the next change
        #[arg(long)]
        keep_old: bool,
    },
    /// Show a user's roles and permissions
    Get {
        /// Name of the user
        user: String,
    },
    /// List the users
    List,
    /// Grant a role to a user
    GrantRole {
        /// Name of the user
        user: String,
        /// Name of the role; `root` has all permissions
        role: String,
    },
    /// Revoke a role from a user
    RevokeRole {
        /// Name of the user
        user: String,
        /// Name of the role
        role: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PasswordArgs {
    /// Read the new password from this one-line file; `-` reads standard input [default: prompt for it]
    #[arg(long, value_name = "PATH", value_parser = path())]
    new_password_file: Option<PathBuf>,
}

impl PasswordArgs {
    fn read(&self, user: &str) -> Result<v1::Password, Failure> {
        let password = match &self.new_password_file {
            Some(path) => password::read_file(path)?,
            None => {
                const OPTION: &str = "--new-password-file";
                // etcdctl takes `user add NAME:PASSWORD`, so what follows a colon is not repeated.
                let prompt = match user.contains(':') {
                    true => "New password (the colon and what follows it are part of the user name)".to_owned(),
                    false => format!("New password for {}", visible(user)),
                };
                let typed = password::ask(&prompt, OPTION)?;
                if password::ask("Repeat the password", OPTION)? != typed {
                    return Err(Failure::Usage("the passwords do not match".to_owned()));
                }
                typed
            }
        };
        password::check(&password).map_err(|problem| Failure::Usage(format!("the new password {problem}")))?;
        if password::is_padded(&password) {
            output::message("d-engine: warning: the space at the start or end of the new password is part of it");
        }
        Ok(v1::Password { form: Some(Form::Text(password)) })
    }
}

pub(crate) async fn run(command: UserCommand, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let (request, done) = match command {
        UserCommand::Add { user, password, no_password, role } => {
            check_roles(&client, &role).await?;
            let password = if no_password { None } else { Some(password.read(&user)?) };
            return add(&client, &user, password, &role, args).await;
        }
        UserCommand::Delete { user } => (Change::DeleteUser(user.clone()), format!("user {user} deleted")),
        UserCommand::Passwd { user, password, keep_old } => {
            let password = Some(password.read(&user)?);
            let kept = if keep_old { "; the previous password stays valid until the next change" } else { "" };
            let done = format!("password of user {user} set{kept}");
            (Change::SetPassword(v1::UserPassword { user, password, keep_old }), done)
        }
        UserCommand::Get { user } => return get(&client, &user, args).await,
        UserCommand::List => return list(&client, args).await,
        UserCommand::GrantRole { user, role } => {
            (Change::GiveRole(role_of(&user, &role)), format!("role {role} granted to user {user}"))
        }
        UserCommand::RevokeRole { user, role } => {
            (Change::TakeRole(role_of(&user, &role)), format!("role {role} revoked from user {user}"))
        }
    };
    change(&client, request, &done, args).await
}

fn role_of(user: &str, role: &str) -> v1::UserRole {
    v1::UserRole { user: user.to_owned(), role: role.to_owned() }
}

/// Fails if a new user could not be granted all of these roles. Adding the user and granting each role are separate
/// writes, so this is checked before the first.
async fn check_roles(client: &Client, roles: &[String]) -> Result<(), Failure> {
    if roles.len() as u64 > limits::USER_ROLES_MAX {
        return Err(Failure::Usage(format!("a user can have at most {} roles", limits::USER_ROLES_MAX)));
    }
    if roles.iter().all(|role| role == ROOT) {
        return Ok(());
    }
    let shown = client.access(None).await?;
    let is_missing = |role: &&String| *role != ROOT && !shown.roles.iter().any(|known| known.name == **role);
    match roles.iter().find(is_missing) {
        // A caller that cannot see all roles cannot add users either, and the server will say so.
        Some(role) if restricted_to(&shown).is_none() => Err(rejection::no_such_role(role)),
        _ => Ok(()),
    }
}

async fn add(
    client: &Client,
    user: &str,
    password: Option<v1::Password>,
    roles: &[String],
    args: &ClientArgs,
) -> Result<(), Failure> {
    let added = v1::UserPassword { user: user.to_owned(), password, keep_old: false };
    let mut done = vec![(apply(client, Change::AddUser(added)).await?, format!("user {user} added"))];
    for (granted, role) in roles.iter().enumerate() {
        let header = client.change_access(Change::GiveRole(role_of(user, role))).await.map_err(|error| {
            Failure::Partial(format!(
                "user {user} was added, but granting the role {role} failed: {}. Outcome: partly applied. Grant these \
                 roles with `d-engine user grant-role`: {}",
                error.message(),
                roles[granted..].join(", ")
            ))
        })?;
        done.push((header, format!("role {role} granted to user {user}")));
    }
    // Printed last, so that a closed standard output does not leave the user without its roles.
    done.into_iter().try_for_each(|(header, line)| print_done(header, &line, args))
}

async fn get(client: &Client, name: &str, args: &ClientArgs) -> Result<(), Failure> {
    let shown = client.access(None).await?;
    let Some(user) = shown.users.iter().find(|user| user.name == name) else {
        return Err(not_shown(format!("user {name}"), &shown));
    };
    // `root` can be given without having been added.
    let role = |name: &String| {
        let known = shown.roles.iter().find(|role| role.name == *name).cloned();
        known.unwrap_or_else(|| v1::RoleAccess { name: name.clone(), grants: Vec::new() })
    };
    let roles: Vec<_> = user.roles.iter().map(role).collect();
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": header(&shown),
            "user": user_json(user),
            "roles": roles.iter().map(role_json).collect::<Vec<_>>(),
        })),
        OutputFormat::Table => {
            warn_of_legacy_hash(std::slice::from_ref(user));
            table::print(ROLE_COLUMNS, roles.iter().flat_map(|role| role_rows(role, args.encoding)))
        }
    }
}

async fn list(client: &Client, args: &ClientArgs) -> Result<(), Failure> {
    let shown = client.access(None).await?;
    warn_if_restricted(&shown);
    if args.output == OutputFormat::Json {
        let (complete, users) =
            (restricted_to(&shown).is_none(), shown.users.iter().map(user_json).collect::<Vec<_>>());
        return output::json(&json!({ "complete": complete, "header": header(&shown), "users": users }));
    }
    warn_of_legacy_hash(&shown.users);
    let rows = shown.users.iter().map(|user| {
        let password = match user {
            v1::UserAccess { legacy_password_hash: true, .. } => "yes (legacy hash)",
            v1::UserAccess { has_password: true, .. } => "yes",
            _ => "no",
        };
        [user.name.clone(), password.to_owned(), user.roles.join(", ")]
    });
    table::print(["USER", "PASSWORD", "ROLES"], rows)
}

fn warn_of_legacy_hash(users: &[v1::UserAccess]) {
    if users.iter().any(|user| user.legacy_password_hash) {
        output::message(
            "d-engine: a password has the legacy hash, which also matches repetitions of the password. Set it \
             again with `d-engine user passwd USER`",
        );
    }
}

fn user_json(user: &v1::UserAccess) -> serde_json::Value {
    json!({ "name": user.name, "has_password": user.has_password, "legacy_password_hash": user.legacy_password_hash, "roles": user.roles })
}
