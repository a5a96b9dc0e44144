//! Authorization: checks whether the principal of a request, which the log calls `author`, has the required
//! permissions.

use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::{self, AccessMode, Denial};
use d_engine_proto::{ErrorCode, LeaseId, SessionId};

use super::{AuthStore, User};
use crate::state_machine::kv::error::KeyText;
use crate::state_machine::kv::key_access::{AccessesKeys, KeyAccess, KeyOrRange, key_accesses_of};
use crate::state_machine::kv::store::Store;

/// The sender of a command, as recorded in the log: [`TRUSTED`](Self::TRUSTED), [`ANONYMOUS`](Self::ANONYMOUS), a user
/// ID, or a *password ID*, which identifies the password with which a user authenticated. These IDs are never reused,
/// so an ID stops matching any user once that user or password is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Principal(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyPermission {
    Read,
    Write,
}

#[derive(Clone, Copy)]
pub(crate) enum RequiredPermission<'a> {
    /// Any authenticated caller.
    Authenticated,
    Keys(KeyPermission, KeyOrRange<'a>),
    /// The permission on all keys that are attached to a lease.
    Lease(KeyPermission, LeaseId),
    /// An administrator, who has every permission.
    Admin,
}

/// Why a request is denied while authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no credentials.
    #[error("authentication is enabled and the request has no credentials")]
    Nobody,
    /// The token is invalid, expired or revoked.
    #[error("the token is invalid or has expired, or it was revoked by a password change or by deleting the user")]
    Token,
    /// No user matches the client certificate.
    #[error("authentication is enabled and no user matches a name in the client certificate")]
    UnknownUser,
    /// The user lacks a permission.
    #[error("{0}")]
    Right(String),
}

impl Principal {
    /// The sender of a request without credentials.
    pub(crate) const ANONYMOUS: Self = Self(0);
    /// The sender of a request that needs no check against roles: it comes from a member or the embedding application,
    /// or it is allowed by `tls.access_file`, which grants permissions to client certificates.
    pub(crate) const TRUSTED: Self = Self(1);
    /// User IDs and password IDs are greater than this.
    pub(super) const LAST_RESERVED: u64 = 1;

    pub(crate) fn is_user(self) -> bool {
        self.0 > Self::LAST_RESERVED
    }
}

impl Denied {
    /// The error code that clients receive.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Nobody | Self::Token => ErrorCode::Unauthenticated,
            Self::UnknownUser | Self::Right(_) => ErrorCode::FailedPrecondition,
        }
    }

    /// Whether the request lacks valid credentials, as opposed to a permission.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Nobody | Self::Token)
    }

    pub(crate) fn to_wire(&self) -> Denial {
        match self {
            Self::Nobody => Denial::Nobody,
            Self::Token => Denial::Token,
            Self::UnknownUser => Denial::UnknownUser,
            Self::Right(_) => Denial::Right,
        }
    }

    pub(crate) fn from_wire(denial: Denial) -> Option<Self> {
        match denial {
            Denial::Unspecified => None,
            Denial::Nobody => Some(Self::Nobody),
            Denial::Token => Some(Self::Token),
            Denial::UnknownUser => Some(Self::UnknownUser),
            Denial::Right => Some(Self::Right(
                "the user did not have the required permission when the request was applied".to_owned(),
            )),
        }
    }
}

impl Store {
    pub(crate) fn auth_store(&self) -> &AuthStore {
        &self.auth_store
    }

    /// Identifies the caller that opened a session: 1 (`Principal::TRUSTED`), a user ID, a hash of a certificate's
    /// names, or 0 if unknown. `None` if the session does not exist.
    pub(crate) fn session_owner(&self, session: SessionId) -> Option<u64> {
        self.sessions.owner(session)
    }

    /// Denies a command whose author lacks a permission, if authentication is enabled. The check runs when the command
    /// is applied, because only then are the affected keys known.
    pub(crate) fn authorize_if_auth_enabled(&self, author: Principal, command: Option<&Command>) -> Result<(), Denied> {
        if self.auth_store.mode() == AccessMode::On { self.authorize_command(author, command) } else { Ok(()) }
    }

    /// Checks the author's permissions for a command as if authentication were enabled.
    pub(crate) fn authorize_command(&self, author: Principal, command: Option<&Command>) -> Result<(), Denied> {
        if author == Principal::TRUSTED {
            return Ok(());
        }
        match command {
            // These are internal commands, which the nodes themselves propose.
            Some(Command::Tick(_) | Command::StateCheck(_) | Command::LeaseReview(_) | Command::LeaseRenewals(_))
            | None => Ok(()),
            Some(Command::LeaseRevoke(revoke)) => self
                .authorize_requirement(author, RequiredPermission::Lease(KeyPermission::Write, LeaseId(revoke.lease))),
            Some(command) => match key_accesses_of(command) {
                Some(operation) => self.authorize_key_accesses(author, operation),
                None => self.authorize_requirement(author, RequiredPermission::Admin),
            },
        }
    }

    pub(crate) fn authorize_key_accesses(&self, author: Principal, operation: &dyn AccessesKeys) -> Result<(), Denied> {
        let user = self.user_of(author)?;
        let mut checked = Ok(());
        operation.visit_accesses(&mut |access| {
            if checked.is_ok() {
                checked = requirements_of(access)
                    .into_iter()
                    .flatten()
                    .try_for_each(|requirement| self.check_user(user, requirement));
            }
        });
        checked
    }

    pub(crate) fn authorize_requirement(
        &self,
        author: Principal,
        requirement: RequiredPermission<'_>,
    ) -> Result<(), Denied> {
        self.check_user(self.user_of(author)?, requirement)
    }

    fn user_of(&self, author: Principal) -> Result<&User, Denied> {
        let denial = if author == Principal::ANONYMOUS { Denied::Nobody } else { Denied::Token };
        self.auth_store.user_by_id(author.0).map(|user| &**user).ok_or(denial)
    }

    fn check_user(&self, user: &User, requirement: RequiredPermission<'_>) -> Result<(), Denied> {
        let name = &user.name;
        let denied = |what: String| {
            Err(Denied::Right(format!("user {name:?} may not {what}: none of the user's roles allows it")))
        };
        match requirement {
            _ if user.is_root() => Ok(()),
            RequiredPermission::Authenticated => Ok(()),
            RequiredPermission::Keys(permission, keys) if self.auth_store.allows(user, permission, keys) => Ok(()),
            RequiredPermission::Keys(permission, keys) => denied(format!("{permission} {keys}")),
            RequiredPermission::Lease(permission, lease) => match self.first_denied_key(user, permission, lease) {
                // The message must not reveal the name of the key.
                Some(_) => denied(format!("{permission} all keys of lease {lease}")),
                None => Ok(()),
            },
            RequiredPermission::Admin => denied("perform this operation, which requires the role root".to_owned()),
        }
    }

    /// The first key of a lease for which the user lacks the permission. A lease may have very many keys, so this skips
    /// all keys within a permitted interval at once.
    fn first_denied_key(&self, user: &User, permission: KeyPermission, lease: LeaseId) -> Option<KeyText> {
        let granted = self.auth_store.effective_permissions(user);
        let intervals = if permission == KeyPermission::Read { &granted.reads } else { &granted.writes };
        let mut next = self.leases.first_key_from(lease, &[]);
        while let Some(key) = next {
            let Some(interval) = intervals.interval_containing(key) else { return Some(KeyText::new(key)) };
            // An interval without an end permits all remaining keys, so `?` returns `None`: no key is denied.
            next = self.leases.first_key_from(lease, interval.end.as_ref()?);
        }
        None
    }
}

/// The permissions that a key access requires. A put with a lease also requires the permission to revoke that lease,
/// which is the permission to write all of the lease's keys.
fn requirements_of(access: KeyAccess<'_>) -> [Option<RequiredPermission<'_>>; 2] {
    match access {
        KeyAccess::Read(keys) => [Some(RequiredPermission::Keys(KeyPermission::Read, keys)), None],
        KeyAccess::Delete(keys) => [Some(RequiredPermission::Keys(KeyPermission::Write, keys)), None],
        KeyAccess::Increment { key, .. } => {
            [Some(RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(key))), None]
        }
        KeyAccess::Put { key, lease, .. } => {
            let lease = (lease != 0).then_some(RequiredPermission::Lease(KeyPermission::Write, LeaseId(lease)));
            [Some(RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(key))), lease]
        }
    }
}

impl std::fmt::Display for KeyPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Read { "read" } else { "write" })
    }
}

impl From<&v1::Command> for Principal {
    fn from(command: &v1::Command) -> Self {
        Self(command.author)
    }
}
