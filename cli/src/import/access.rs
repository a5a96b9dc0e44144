//! Users, roles and permissions. They are validated before anything is written, and copied after the keys. If etcd has
//! authentication enabled, the cluster gets the user `root` and enables it before the first key.
//!
//! The copy is a series of writes, so it can be interrupted. It adds only what is missing, so that another run finishes
//! it.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_client::{Client, KeyRange};
use d_engine_proto::etcd::{self, permission::Type};
use d_engine_proto::limits;
use d_engine_proto::v1::{self, AccessMode, access_change::Change, password::Form};
use serde::Serialize;

use super::passwords::{Entry, Passwords, PasswordsFile};
use super::source::{Accounts, EtcdError, FIRST, Source};
use crate::access::ROOT;
use crate::failure::Failure;
use crate::password;

#[derive(Debug, Serialize)]
pub(super) struct Copied {
    users: usize,
    roles: usize,
    users_without_password: Vec<String>,
    users_are_on: bool,
}

/// Checks that users and roles can be copied, and writes nothing. Returns false if they are not meant to be copied:
/// there is no passwords file, and either etcd does not show them or the cluster already enforces its own.
pub(super) async fn check(
    source: &Source,
    client: &Client,
    file: &PasswordsFile,
    warn: impl Fn(&str),
) -> Result<bool, Failure> {
    let accounts = match source.accounts().await {
        Ok(accounts) => accounts,
        Err(EtcdError::Rejected { .. }) if !file.is_given() => {
            check_not_exposed(source, client).await?;
            warn("users and roles are not copied: etcd shows them only to a user with the role root");
            return Ok(false);
        }
        Err(EtcdError::Rejected { .. }) => {
            let problem = "--passwords-file needs an --etcd-user with the role root: etcd does not list its users";
            return Err(Failure::Usage(problem.to_owned()));
        }
        Err(error) => return Err(error.into()),
    };
    let present = client.access(None).await?;
    if let Some(own) = not_in_etcd(&present, &accounts).filter(|_| present.mode() == AccessMode::On && !file.is_given())
    {
        warn(&format!("users and roles are not copied: d-engine has authentication enabled, and its own {own}"));
        return Ok(false);
    }
    let passwords = validate(source, &accounts, &present, file).await?;
    for line in &passwords.unused {
        warn(&format!("{} is ignored: etcd has no such user", file.location(*line)));
    }
    for (user, entry) in &passwords.of_user {
        if source.password_of(user).is_some_and(|used| used != entry.password) {
            warn(&format!("{}: the password of user {user} differs from the one in etcd", file.location(entry.line)));
        }
    }
    Ok(true)
}

/// Fails if etcd requires authentication and the cluster does not.
pub(super) async fn check_not_exposed(source: &Source, client: &Client) -> Result<(), Failure> {
    if source.is_auth_enabled().await? && client.access(None).await?.mode() != AccessMode::On {
        return Err(exposed());
    }
    Ok(())
}

fn exposed() -> Failure {
    let problem = "authentication is enabled in etcd but not in d-engine, so every client could read the imported keys. \
                   Pass --etcd-user root, with whose password the import enables authentication, or run `d-engine auth \
                   enable` first. To import the keys unprotected, pass --without-users";
    Failure::Usage(problem.to_owned())
}

/// Enables authentication if only etcd has it enabled. Returns root's password in that case, which the import needs
/// from now on. Other users follow at the end, so that one that is deleted in etcd meanwhile is not copied.
pub(super) async fn protect(source: &Source, client: &Client, file: &PasswordsFile) -> Result<Option<String>, Failure> {
    let (accounts, present) = (source.accounts().await?, client.access(None).await?);
    if !accounts.auth_enabled || present.mode() == AccessMode::On {
        return Ok(None);
    }
    let passwords = validate(source, &accounts, &present, file).await?;
    let root_password = passwords.of_user.get(ROOT).ok_or_else(exposed)?.password;
    let is_due = |change: &Change| match change {
        Change::AddUser(added) => added.user == ROOT,
        Change::GiveRole(granted) => granted.user == ROOT && granted.role == ROOT,
        // The passwords of existing users are replaced only while authentication is disabled.
        change => matches!(change, Change::SetPassword(_)),
    };
    let changes = missing(&accounts, &present, &passwords).into_iter().map(|(_, change)| change).filter(is_due);
    for change in changes.chain([Change::SetMode(AccessMode::On.into())]) {
        client.change_access(change).await?;
    }
    Ok(Some(root_password.to_owned()))
}

/// Copies the users and roles that etcd has now, and enables authentication if etcd has enabled it meanwhile.
pub(super) async fn copy(source: &Source, client: &Client, file: &PasswordsFile) -> Result<Copied, Failure> {
    let incomplete = |problem: String| {
        Failure::Partial(format!(
            "the keys were imported, but the users and roles are incomplete: {problem}. To finish, run the import \
             again with --replace"
        ))
    };
    let read = async {
        let (accounts, present) = (source.accounts().await?, client.access(None).await?);
        let passwords = validate(source, &accounts, &present, file).await?;
        Ok::<_, Failure>((accounts, present, passwords))
    };
    let (accounts, present, passwords) = read.await.map_err(|failure| incomplete(failure.to_string()))?;
    let enables = accounts.auth_enabled && present.mode() != AccessMode::On;
    let mut changes = missing(&accounts, &present, &passwords);
    changes.extend(enables.then(|| ("enable authentication".to_owned(), Change::SetMode(AccessMode::On.into()))));
    for (action, change) in changes {
        let changed = client.change_access(change).await;
        changed.map_err(|error| incomplete(format!("cannot {action}: {}", error.message())))?;
    }
    let had_password: BTreeSet<_> =
        present.users.iter().filter(|user| user.has_password).map(|user| &user.name).collect();
    let lacks_password =
        |user: &&String| !had_password.contains(*user) && !passwords.of_user.contains_key(user.as_str());
    Ok(Copied {
        users: accounts.users.len(),
        roles: accounts.roles.len(),
        users_without_password: accounts.users.keys().filter(lacks_password).cloned().collect(),
        users_are_on: enables || present.mode() == AccessMode::On,
    })
}

/// Finds whatever would stop the copy halfway or lock a user out, and returns the users' passwords.
async fn validate<'a>(
    source: &'a Source,
    accounts: &Accounts,
    present: &v1::ShowAccessResponse,
    file: &'a PasswordsFile,
) -> Result<Passwords<'a>, Failure> {
    const OR_SKIP: &str = "or pass --without-users to import only keys and leases";
    if let Some(own) = not_in_etcd(present, accounts) {
        return Err(Failure::Usage(format!("d-engine has its own {own}, which etcd lacks. Remove it, {OR_SKIP}")));
    }
    check_limits(accounts).map_err(|problem| Failure::Usage(format!("{problem}. Change that in etcd, {OR_SKIP}")))?;
    let mut passwords = file.assign(|name| accounts.users.contains_key(name))?;
    for (user, entry) in &passwords.of_user {
        if password::is_padded(entry.password) && !source.accepts(user, entry.password).await? {
            return Err(Failure::Usage(format!(
                "{}: the password of user {user} begins or ends with a space or an invisible character, and etcd does \
                 not accept it. Write USER:PASSWORD without spaces",
                file.location(entry.line)
            )));
        }
    }
    if accounts.auth_enabled && present.mode() != AccessMode::On && !passwords.of_user.contains_key(ROOT) {
        let password = source.password_of(ROOT).ok_or_else(exposed)?;
        password::check(password).map_err(|problem| {
            Failure::Usage(format!("root's password in etcd {problem}: put a new one into --passwords-file"))
        })?;
        // No message names this line.
        passwords.of_user.insert(ROOT, Entry { line: 0, password });
    }
    Ok(passwords)
}

/// Checks what etcd allows and d-engine does not.
fn check_limits(accounts: &Accounts) -> Result<(), String> {
    let within = |owner: &str, count: usize, what: &str, limit: u64| match count as u64 <= limit {
        true => Ok(()),
        false => Err(format!("{owner} has {count} {what}, but d-engine allows at most {limit}")),
    };
    within("etcd", accounts.users.len(), "users", limits::USERS_MAX)?;
    within("etcd", accounts.roles.len(), "roles", limits::USERS_MAX)?;
    for (name, roles) in &accounts.users {
        let user = format!("user {name}");
        within(&user, name.len(), "bytes in its name", limits::USER_NAME_BYTES_MAX)?;
        within(&user, roles.len(), "roles", limits::USER_ROLES_MAX)?;
    }
    for (name, permissions) in &accounts.roles {
        let role = format!("role {name}");
        within(&role, name.len(), "bytes in its name", limits::USER_NAME_BYTES_MAX)?;
        within(&role, permissions.len(), "permissions", limits::ROLE_GRANTS_MAX)?;
        for v1::KeyRange { start, end } in permissions.iter().filter_map(|permission| grant(permission).range) {
            within(&role, start.len().max(end.len()), "bytes in the key of a permission", limits::KEY_BYTES_MAX + 1)?;
            if !end.is_empty() && end <= start {
                return Err(format!("{role} has a permission whose range ends at or before its start"));
            }
        }
    }
    Ok(())
}

/// Names something that the cluster has and etcd lacks. An interrupted import leaves no such thing, and merging two
/// sets of users could give one user the permissions of another.
fn not_in_etcd(present: &v1::ShowAccessResponse, accounts: &Accounts) -> Option<String> {
    let user = present.users.iter().find_map(|user| {
        let Some(roles) = accounts.users.get(&user.name) else { return Some(format!("user {}", user.name)) };
        let role = user.roles.iter().find(|role| !roles.contains(*role))?;
        Some(format!("role {role} for user {}", user.name))
    });
    user.or_else(|| {
        present.roles.iter().find_map(|role| {
            let Some(permissions) = accounts.roles.get(&role.name) else { return Some(format!("role {}", role.name)) };
            let grants: Vec<_> = permissions.iter().map(grant).collect();
            role.grants.iter().any(|held| !grants.contains(held)).then(|| format!("permission for role {}", role.name))
        })
    })
}

/// The changes that the cluster lacks, each with words for its error.
fn missing(accounts: &Accounts, present: &v1::ShowAccessResponse, passwords: &Passwords<'_>) -> Vec<(String, Change)> {
    let present_roles: BTreeMap<_, _> = present.roles.iter().map(|role| (&role.name, &role.grants)).collect();
    let present_users: BTreeMap<_, _> = present.users.iter().map(|user| (&user.name, user)).collect();
    let mut changes = Vec::new();
    for (role, permissions) in &accounts.roles {
        let held = present_roles.get(role);
        if held.is_none() {
            changes.push((format!("add role {role}"), Change::AddRole(role.clone())));
        }
        for grant in permissions.iter().map(grant).filter(|grant| held.is_none_or(|held| !held.contains(grant))) {
            let grant = v1::RoleGrant { role: role.clone(), grant: Some(grant) };
            changes.push((format!("grant a permission to role {role}"), Change::Grant(grant)));
        }
    }
    for (user, roles) in &accounts.users {
        let entry = passwords.of_user.get(user.as_str());
        let password = entry.map(|entry| v1::Password { form: Some(Form::Text(entry.password.to_owned())) });
        let with_password = v1::UserPassword { user: user.clone(), password, keep_old: false };
        let held = present_users.get(user);
        match held {
            None => changes.push((format!("add user {user}"), Change::AddUser(with_password))),
            // Once authentication is in use, a new password would invalidate the tokens of running clients.
            Some(held) if entry.is_some() && (!held.has_password || present.mode() != AccessMode::On) => {
                changes.push((format!("set the password of user {user}"), Change::SetPassword(with_password)));
            }
            Some(_) => {}
        }
        for role in roles.iter().filter(|role| held.is_none_or(|held| !held.roles.contains(*role))) {
            let granted = v1::UserRole { user: user.clone(), role: role.clone() };
            changes.push((format!("grant role {role} to user {user}"), Change::GiveRole(granted)));
        }
    }
    changes
}

fn grant(permission: &etcd::Permission) -> v1::Grant {
    let (read, write) = match permission.perm_type() {
        Type::Read => (true, false),
        Type::Write => (false, true),
        Type::Readwrite => (true, true),
    };
    let etcd::Permission { key, range_end, .. } = permission.clone();
    let range = match () {
        () if range_end.is_empty() => KeyRange::key(key),
        () if range_end == FIRST && key == FIRST => KeyRange::all(),
        () if range_end == FIRST => KeyRange::from(key),
        () => KeyRange::between(key, range_end),
    };
    v1::Grant { range: Some(range.into()), read, write }
}

impl Copied {
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("imported {} users and {} roles", self.users, self.roles)];
        if !self.users_without_password.is_empty() {
            let names = self.users_without_password.join(", ");
            lines.push(format!("users without a password (set one with `d-engine user passwd`): {names}"));
        }
        let state = if self.users_are_on { "enabled" } else { "disabled; to enable it, run `d-engine auth enable`" };
        lines.push(format!("authentication is {state}"));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_etcd_lacks_names_the_user_or_role() {
        let problem = |roles: usize, permission: etcd::Permission| {
            let users = [("ci".to_owned(), (0..roles).map(|role| role.to_string()).collect())].into();
            check_limits(&Accounts { auth_enabled: true, users, roles: [("team".to_owned(), vec![permission])].into() })
        };
        let range = |key: &'static str, end: &'static str| etcd::Permission {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        };
        assert_eq!(problem(100, range("a", "b")), Ok(()));
        assert!(problem(101, range("a", "b")).unwrap_err().starts_with("user ci has 101 roles"));
        assert!(problem(1, range("b", "a")).unwrap_err().starts_with("role team has a permission"));
    }
}
