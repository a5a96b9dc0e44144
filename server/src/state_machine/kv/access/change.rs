//! Applies changes to users and roles, following etcd's rules.

use std::sync::{Arc, OnceLock};

use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, AccessMode, password::Form};
use d_engine_proto::{ErrorCode, limits};

use super::{AuthStore, MODE_RECORD, ROOT, Role, User};

/// How many passwords of a user can be valid at once: during a rotation, the new one and the previous one.
const PASSWORDS_MAX: usize = 2;

/// Why a change to users or roles is rejected. Where etcd has the same error, the text is etcd's, because its clients
/// compare error texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// Authentication cannot be enabled without a user who could disable it again.
    #[error("root user does not exist")]
    NoRoot,
    /// The user `root` lacks the role `root`, so no user could disable authentication again.
    #[error("root user does not have root role")]
    PowerlessRoot,
    /// The user name is empty.
    #[error("user name is empty")]
    UserEmpty,
    /// The role name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// A user with this name already exists.
    #[error("user name already exists")]
    UserExists,
    /// A role with this name already exists.
    #[error("role name already exists")]
    RoleExists,
    /// No user has this name.
    #[error("user name not found")]
    UserNotFound,
    /// No role has this name.
    #[error("role name not found")]
    RoleNotFound,
    /// The user does not have this role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role has no grant for this range.
    #[error("permission is not granted to the role")]
    NotGranted,
    /// The grant allows neither reading nor writing. Also returned if the grant, or the whole change, is missing.
    #[error("permission not given")]
    NothingGranted,
    /// The change would delete the user or the role `root`, or take that role from that user, while authentication is
    /// enabled. Also returned for a grant whose range is empty.
    #[error("invalid auth management")]
    Invalid,
    /// A limit is reached.
    #[error("the change exceeds the limit {0} (see the limits in the documentation)")]
    Limit(&'static str),
    /// The password is in plain text, but should have been hashed before it was proposed.
    #[error("a password in the log has to be hashed")]
    PlainPassword,
    /// An empty password, with which the user could not authenticate.
    #[error("the new password is empty")]
    PasswordEmpty,
    /// The password hash has an unsupported format or cost.
    #[error("the hashed password is not a bcrypt hash ($2a$, $2b$ or $2y$) with a cost from 4 to 14")]
    PasswordHash,
}

impl AccessError {
    /// The error code that clients receive.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Self::NoRoot
            | Self::PowerlessRoot
            | Self::UserExists
            | Self::RoleExists
            | Self::UserNotFound
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::NotGranted => ErrorCode::FailedPrecondition,
            Self::UserEmpty
            | Self::RoleEmpty
            | Self::NothingGranted
            | Self::Invalid
            | Self::Limit(_)
            | Self::PlainPassword
            | Self::PasswordEmpty
            | Self::PasswordHash => ErrorCode::InvalidArgument,
        }
    }
}

impl AuthStore {
    /// Applies a change. An error leaves users and roles unchanged. Each handler below returns whether it changed
    /// anything.
    pub(in super::super) fn apply_change(&mut self, change: &v1::AccessChange) -> Result<(), AccessError> {
        let change = change.change.as_ref().ok_or(AccessError::NothingGranted)?;
        let has_changed = match change {
            Change::SetMode(mode) => return self.set_mode(AccessMode::try_from(*mode).unwrap_or_default()),
            Change::AddUser(user) => self.add_user(user)?,
            Change::DeleteUser(name) => self.delete_user(name)?,
            Change::SetPassword(user) => self.set_password(user)?,
            Change::GiveRole(v1::UserRole { user, role }) => self.grant_role(user, role)?,
            Change::TakeRole(v1::UserRole { user, role }) => self.revoke_role(user, role)?,
            Change::AddRole(name) => self.add_role(name)?,
            Change::DeleteRole(name) => self.delete_role(name)?,
            Change::Grant(v1::RoleGrant { role, grant }) => self.grant(role, grant.as_ref())?,
            Change::Revoke(v1::RoleGrant { role, grant }) => self.revoke(role, grant.as_ref())?,
        };
        if has_changed {
            self.revision += 1;
            self.dirty.push((MODE_RECORD, Some(self.to_record())));
        }
        Ok(())
    }

    fn is_enabled(&self) -> bool {
        self.mode == AccessMode::On
    }

    /// Sets the authentication mode. Any mode but `Off`, the dry run too, requires the user `root` with the role
    /// `root`.
    fn set_mode(&mut self, mode: AccessMode) -> Result<(), AccessError> {
        if mode == self.mode {
            return Ok(());
        }
        if mode == AccessMode::Off {
            // As in etcd, disabling authentication increments the auth revision, and enabling it does not.
            self.revision += 1;
        } else if !self.user(ROOT).ok_or(AccessError::NoRoot)?.is_root() {
            return Err(AccessError::PowerlessRoot);
        }
        self.mode = mode;
        self.dirty.push((MODE_RECORD, Some(self.to_record())));
        Ok(())
    }

    fn next_id(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn add_user(&mut self, added: &v1::UserPassword) -> Result<bool, AccessError> {
        check_name(&added.user, AccessError::UserEmpty)?;
        if self.users.contains_key(&*added.user) {
            return Err(AccessError::UserExists);
        }
        if self.users.len() as u64 >= limits::USERS_MAX {
            return Err(AccessError::Limit("users_max"));
        }
        let password = stored_password(added.password.as_ref())?;
        let id = self.next_id();
        let password = password.map(|password| v1::StoredPassword { number: self.next_id(), ..password });
        let user = User {
            id,
            name: (*added.user).into(),
            roles: Vec::new(),
            passwords: password.into_iter().collect(),
            password_revision: self.revision + 1,
            allowed: OnceLock::new(),
        };
        self.put_user(user);
        Ok(true)
    }

    fn delete_user(&mut self, name: &str) -> Result<bool, AccessError> {
        if self.is_enabled() && name == ROOT {
            return Err(AccessError::Invalid);
        }
        let user = self.user(name).cloned().ok_or(AccessError::UserNotFound)?;
        self.remove_user(&user);
        self.dirty.push((user.id, None));
        Ok(true)
    }

    fn set_password(&mut self, request: &v1::UserPassword) -> Result<bool, AccessError> {
        let user = self.user(&request.user).cloned().ok_or(AccessError::UserNotFound)?;
        let password = stored_password(request.password.as_ref())?;
        let password = password.map(|password| v1::StoredPassword { number: self.next_id(), ..password });
        // Passwords are ordered newest first, so `take` drops the oldest.
        let kept_passwords = user.passwords.iter().filter(|_| request.keep_old).cloned();
        let passwords = password.into_iter().chain(kept_passwords).take(PASSWORDS_MAX).collect();
        // The auth revision of this change: `apply_change` increments it afterwards.
        let password_revision = self.revision + 1;
        self.replace_user(&user, |changed| {
            (changed.passwords, changed.password_revision) = (passwords, password_revision);
        });
        Ok(true)
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Result<bool, AccessError> {
        let user = self.user(name).cloned().ok_or(AccessError::UserNotFound)?;
        // The role `root` can be granted without being created first.
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AccessError::RoleNotFound);
        }
        let Err(index) = user.roles.binary_search_by(|assigned| (**assigned).cmp(role)) else { return Ok(false) };
        if user.roles.len() as u64 >= limits::USER_ROLES_MAX {
            return Err(AccessError::Limit("user_roles_max"));
        }
        self.replace_user(&user, |changed| changed.roles.insert(index, role.into()));
        Ok(true)
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<bool, AccessError> {
        if self.is_enabled() && (name, role) == (ROOT, ROOT) {
            return Err(AccessError::Invalid);
        }
        let user = self.user(name).cloned().ok_or(AccessError::UserNotFound)?;
        let index =
            user.roles.binary_search_by(|assigned| (**assigned).cmp(role)).map_err(|_| AccessError::RoleNotGranted)?;
        self.replace_user(&user, |changed| drop(changed.roles.remove(index)));
        Ok(true)
    }

    fn add_role(&mut self, name: &str) -> Result<bool, AccessError> {
        check_name(name, AccessError::RoleEmpty)?;
        if self.roles.contains_key(name) {
            return Err(AccessError::RoleExists);
        }
        // `USERS_MAX` also limits the number of roles, which are counted separately.
        if self.roles.len() as u64 >= limits::USERS_MAX {
            return Err(AccessError::Limit("users_max"));
        }
        let id = self.next_id();
        self.put_role(name, Role { id, grants: Vec::new() });
        Ok(true)
    }

    fn delete_role(&mut self, name: &str) -> Result<bool, AccessError> {
        if self.is_enabled() && name == ROOT {
            return Err(AccessError::Invalid);
        }
        let role = self.roles.remove(name).ok_or(AccessError::RoleNotFound)?;
        self.dirty.push((role.id, None));
        for user in self.users_with_role(name) {
            self.replace_user(&user, |changed| changed.roles.retain(|role| **role != *name));
        }
        Ok(true)
    }

    fn grant(&mut self, name: &str, grant: Option<&v1::Grant>) -> Result<bool, AccessError> {
        let grant = grant.filter(|grant| grant.read || grant.write).ok_or(AccessError::NothingGranted)?;
        let range = grant.range.clone().unwrap_or_default();
        if !range.end.is_empty() && range.end <= range.start {
            return Err(AccessError::Invalid);
        }
        let longest = range.start.len().max(range.end.len()) as u64;
        // The range of a single key ends at that key plus a zero byte, so a bound may be one byte longer than a key.
        if longest > limits::KEY_BYTES_MAX + 1 {
            return Err(AccessError::Limit("key_bytes_max"));
        }
        let mut role = self.role(name)?;
        let grant = v1::Grant { range: Some(range), ..*grant };
        match find_grant(&role, grant.range.as_ref()) {
            Ok(index) => role.grants[index] = grant,
            Err(_) if role.grants.len() as u64 >= limits::ROLE_GRANTS_MAX => {
                return Err(AccessError::Limit("role_grants_max"));
            }
            Err(index) => role.grants.insert(index, grant),
        }
        self.put_role(name, role);
        Ok(true)
    }

    fn revoke(&mut self, name: &str, grant: Option<&v1::Grant>) -> Result<bool, AccessError> {
        let mut role = self.role(name)?;
        let range = grant.and_then(|grant| grant.range.clone()).unwrap_or_default();
        let index = find_grant(&role, Some(&range)).map_err(|_| AccessError::NotGranted)?;
        role.grants.remove(index);
        self.put_role(name, role);
        Ok(true)
    }

    fn role(&self, name: &str) -> Result<Role, AccessError> {
        self.roles.get(name).map(|role| Role::clone(role)).ok_or(AccessError::RoleNotFound)
    }

    fn users_with_role(&self, role: &str) -> Vec<Arc<User>> {
        self.users().filter(|user| user.has_role(role)).cloned().collect()
    }

    /// Adds or replaces a role, and resets the cached permissions of its users.
    fn put_role(&mut self, name: &str, role: Role) {
        self.dirty.push((role.id, Some(role.to_record(name))));
        self.roles.insert(name.into(), Arc::new(role));
        for user in self.users_with_role(name) {
            // The copy differs only in that it has no cached permissions.
            self.insert_user(user.changed(|_| {}));
        }
    }

    fn put_user(&mut self, user: User) {
        self.dirty.push((user.id, Some(user.to_record())));
        self.insert_user(user);
    }

    /// Removes the user first, so that the ID of a password that `change` drops no longer identifies the user.
    fn replace_user(&mut self, user: &User, change: impl FnOnce(&mut User)) {
        self.remove_user(user);
        self.put_user(user.changed(change));
    }

    fn remove_user(&mut self, user: &User) {
        self.users.remove(&user.name);
        for id in user.ids() {
            self.by_id.remove(&id);
        }
    }
}

impl User {
    /// A copy of the user with `change` applied, and without its cached permissions (`allowed`).
    fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut changed = Self {
            id: self.id,
            name: Arc::clone(&self.name),
            roles: self.roles.clone(),
            passwords: self.passwords.clone(),
            password_revision: self.password_revision,
            allowed: OnceLock::new(),
        };
        change(&mut changed);
        changed
    }
}

fn check_name(name: &str, error_if_empty: AccessError) -> Result<(), AccessError> {
    match name.len() as u64 {
        0 => Err(error_if_empty),
        bytes if bytes > limits::USER_NAME_BYTES_MAX => Err(AccessError::Limit("user_name_bytes_max")),
        _ => Ok(()),
    }
}

/// The hash to store; `None` for a user without a password.
fn stored_password(password: Option<&v1::Password>) -> Result<Option<v1::StoredPassword>, AccessError> {
    match password.and_then(|password| password.form.as_ref()) {
        None => Ok(None),
        Some(Form::Stored(stored)) => Ok(Some(stored.clone())),
        Some(Form::Text(_)) => Err(AccessError::PlainPassword),
    }
}

/// Binary search for the grant of a range: its index, or the index at which to insert it.
fn find_grant(role: &Role, range: Option<&v1::KeyRange>) -> Result<usize, usize> {
    let bounds = |range: Option<&v1::KeyRange>| range.map(|range| (range.start.clone(), range.end.clone()));
    role.grants.binary_search_by(|grant| bounds(grant.range.as_ref()).cmp(&bounds(range)))
}
