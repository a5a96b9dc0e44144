//! Whether somebody may do something.

use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::{self, AccessMode, Denial};
use d_engine_proto::{ErrorCode, LeaseId, SessionId};

use super::{Access, User};
use crate::state_machine::kv::error::KeyText;
use crate::state_machine::kv::key_access::{AccessesKeys, KeyAccess, Keys, keys_of_command};
use crate::state_machine::kv::store::Store;

/// Who sent a command, as the log has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Author(pub(crate) u64);

/// What can be done with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    Read,
    Write,
}

/// What an operation takes.
#[derive(Clone, Copy)]
pub(crate) enum Need<'a> {
    /// An authenticated caller.
    Name,
    Keys(Right, Keys<'a>),
    /// The right to all keys of a lease.
    Lease(Right, LeaseId),
    /// Whoever may do everything.
    Admin,
}

/// Why a request is denied while authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no credentials.
    #[error("authentication is enabled and the request has no credentials")]
    Nobody,
    /// The token is not valid, or no longer.
    #[error("the token is invalid or has expired, or it was revoked by a password change or by deleting the user")]
    Token,
    /// The certificate names no user.
    #[error("authentication is enabled and no user matches a name in the client certificate")]
    UnknownUser,
    /// The user lacks a permission.
    #[error("{0}")]
    Right(String),
}

impl Author {
    /// Whoever may do everything: the program around a node, a member, or somebody whom `tls.access_file` allows it.
    pub(crate) const TRUSTED: Self = Self(1);
    /// Users and passwords have greater numbers.
    pub(super) const LAST_RESERVED: u64 = 1;

    /// Whether it is a user, whose roles decide what it may do.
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

    /// Whether it is unknown who it is.
    pub(crate) fn is_of_nobody(&self) -> bool {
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
    /// Users and roles.
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// See [`v1::StoredSession::owner`]. `None`: there is no such session.
    pub(crate) fn session_owner(&self, session: SessionId) -> Option<u64> {
        self.sessions.owner(session)
    }

    /// Refuses a command whose author may not give it. Which keys that takes is known only now.
    pub(crate) fn check_author(&self, author: Author, command: Option<&Command>) -> Result<(), Denied> {
        if self.access.mode() == AccessMode::On { self.check_command(author, command) } else { Ok(()) }
    }

    /// Whether an author may give a command while users are switched on.
    pub(crate) fn check_command(&self, author: Author, command: Option<&Command>) -> Result<(), Denied> {
        if author == Author::TRUSTED {
            return Ok(());
        }
        match command {
            // The nodes themselves send these.
            Some(Command::Tick(_) | Command::StateCheck(_) | Command::LeaseReview(_) | Command::LeaseRenewals(_))
            | None => Ok(()),
            Some(Command::LeaseRevoke(revoke)) => {
                self.check_login(author, Need::Lease(Right::Write, LeaseId(revoke.lease)))
            }
            Some(command) => match keys_of_command(command) {
                Some(operation) => self.check_accesses(author, operation),
                None => self.check_login(author, Need::Admin),
            },
        }
    }

    /// Refuses an operation on keys that a user may not do.
    pub(crate) fn check_accesses(&self, login: Author, operation: &dyn AccessesKeys) -> Result<(), Denied> {
        let user = self.user_of(login)?;
        let mut checked = Ok(());
        operation.visit_accesses(&mut |access| {
            if checked.is_ok() {
                checked = needs(access).into_iter().flatten().try_for_each(|need| self.check_need(user, need));
            }
        });
        checked
    }

    /// Refuses a user who lacks something.
    pub(crate) fn check_login(&self, login: Author, need: Need<'_>) -> Result<(), Denied> {
        self.check_need(self.user_of(login)?, need)
    }

    fn user_of(&self, login: Author) -> Result<&User, Denied> {
        let unknown = if login == Author::default() { Denied::Nobody } else { Denied::Token };
        self.access.login(login.0).map(|user| &**user).ok_or(unknown)
    }

    fn check_need(&self, user: &User, need: Need<'_>) -> Result<(), Denied> {
        let name = &user.name;
        let denied = |what: String| {
            Err(Denied::Right(format!("user {name:?} may not {what}: none of the user's roles allows it")))
        };
        match need {
            _ if user.is_root() => Ok(()),
            Need::Name => Ok(()),
            Need::Keys(right, keys) if self.access.allows(user, right, keys) => Ok(()),
            Need::Keys(right, keys) => denied(format!("{right} {keys}")),
            Need::Lease(right, lease) => match self.first_key_beyond(user, right, lease) {
                // Its name is none of the user's business.
                Some(_) => denied(format!("{right} all keys of lease {lease}")),
                None => Ok(()),
            },
            Need::Admin => denied("perform this operation, which requires the role root".to_owned()),
        }
    }

    /// A key of a lease to which a user has no right. Skips all keys that one interval of the user's covers: a lease may
    /// have very many.
    fn first_key_beyond(&self, user: &User, right: Right, lease: LeaseId) -> Option<KeyText> {
        let allowed = self.access.allowed(user);
        let covered = if right == Right::Read { &allowed.reads } else { &allowed.writes };
        let mut next = self.leases.next_key(lease, &[]);
        while let Some(key) = next {
            let Some(around) = covered.around(key) else { return Some(KeyText::new(key)) };
            next = self.leases.next_key(lease, around.end.as_ref()?);
        }
        None
    }
}

/// What it takes to do something with keys: for a put under a lease, also the right to end that.
fn needs(access: KeyAccess<'_>) -> [Option<Need<'_>>; 2] {
    match access {
        KeyAccess::Read(keys) => [Some(Need::Keys(Right::Read, keys)), None],
        KeyAccess::Delete(keys) => [Some(Need::Keys(Right::Write, keys)), None],
        KeyAccess::Increment { key, .. } => [Some(Need::Keys(Right::Write, Keys::One(key))), None],
        KeyAccess::Put { key, lease, .. } => {
            let lease = (lease != 0).then_some(Need::Lease(Right::Write, LeaseId(lease)));
            [Some(Need::Keys(Right::Write, Keys::One(key))), lease]
        }
    }
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Read { "read" } else { "write" })
    }
}

impl From<&v1::Command> for Author {
    fn from(command: &v1::Command) -> Self {
        Self(command.author)
    }
}
