//! The state of something that is held: a lock, a permit, a leadership or a lease that is kept alive.

use std::fmt;

use d_engine_common::guard;

use super::ErrorCause;
use super::error::{Error, Outcome};
use super::error_kind::ErrorKind;

/// Whether a lock, a permit, a leadership or a kept lease is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HoldState {
    /// It is held, as far as this client can know.
    Held,
    /// The holder has released it, or has begun to. If the release finds that it was gone already, it becomes `Lost`.
    Released,
    /// It ended before its holder released it, so another client may have it. This state is final.
    Lost(LossReason),
}

/// Why a lock, a permit, a leadership or a kept lease was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossReason {
    /// The TTL passed on the local clock without a confirmed renewal.
    Expired,
    /// The cluster no longer has the lease.
    Revoked,
    /// The holder's key was deleted. This is also the reason if the cluster does not say within half a second whether
    /// the lease went with it.
    KeyDeleted,
    /// The client may no longer renew the lease or read the holder's key.
    PermissionLost,
    /// The client was closed.
    ClientClosed,
    /// The cluster was restored from a backup, rolled back or replaced.
    ClusterRestored,
}

impl HoldState {
    /// The reason, if the state is `Lost`.
    #[must_use]
    pub fn loss(self) -> Option<LossReason> {
        match self {
            Self::Lost(reason) => Some(reason),
            Self::Held | Self::Released => None,
        }
    }

    /// The name that the state has in every language: `held`, `released`, or a reason such as `key_deleted`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().1
    }

    /// The number that stands for the state in language bindings.
    #[doc(hidden)]
    #[must_use]
    pub const fn number(self) -> i32 {
        self.row().0
    }

    const fn row(self) -> (i32, &'static str) {
        match self {
            Self::Held => (1, "held"),
            Self::Released => (2, "released"),
            Self::Lost(LossReason::Expired) => (3, "expired"),
            Self::Lost(LossReason::Revoked) => (4, "revoked"),
            Self::Lost(LossReason::KeyDeleted) => (5, "key_deleted"),
            Self::Lost(LossReason::PermissionLost) => (6, "permission_lost"),
            Self::Lost(LossReason::ClientClosed) => (7, "client_closed"),
            Self::Lost(LossReason::ClusterRestored) => (8, "cluster_restored"),
        }
    }

    /// Fails unless the state is `Held`. `noun` names what was held.
    pub(crate) fn check(self, operation: &'static str, noun: &str) -> Result<(), Error> {
        match self {
            Self::Held => Ok(()),
            Self::Released => Err(not_held(operation, format!("the {noun} was released"))),
            Self::Lost(reason) => Err(reason.error(operation, noun)),
        }
    }
}

impl LossReason {
    /// The loss that this error proves, if it is from a request for the holder's lease or key.
    pub(crate) fn of(error: &Error) -> Option<Self> {
        match error.kind() {
            ErrorKind::LeaseNotFound => Some(Self::Revoked),
            ErrorKind::WrongCluster if guard!("restore-lock") => Some(Self::ClusterRestored),
            // `Unauthenticated` proves no loss: the password file may get the new password within the TTL.
            _ => error.is_permission_denied().then_some(Self::PermissionLost),
        }
    }

    /// Whether nothing is left to revoke. A lease with the same ID would be that of another client.
    pub(crate) fn is_lease_gone(self) -> bool {
        matches!(self, Self::Revoked | Self::ClusterRestored)
    }

    pub(crate) fn error(self, operation: &'static str, noun: &str) -> Error {
        not_held(operation, format!("the {noun} was lost: {self}"))
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Expired => "its TTL expired without a confirmed renewal",
            Self::Revoked => "the lease was revoked",
            Self::KeyDeleted => "the holder's key was deleted",
            Self::PermissionLost => "the client no longer has permission for it",
            Self::ClientClosed => "the client was closed",
            Self::ClusterRestored => "the cluster was restored, rolled back or replaced",
        })
    }
}

fn not_held(operation: &'static str, message: String) -> Error {
    Error::new(operation, ErrorKind::LeaseNotFound, Outcome::NotApplied, message).with_cause(ErrorCause::HoldLost)
}

/// Whether a lease is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseState {
    /// The lease is alive and is being renewed on time.
    Alive,
    /// The lease is alive, but its renewal is overdue: two thirds of the TTL have passed since the last confirmed
    /// renewal.
    Suspect,
    /// The lease has ended or may have ended: its TTL has passed without a confirmed renewal, the server does not know
    /// it, another cluster (such as a restored one) has taken the place of its own, or it is no longer renewed. This
    /// state is final.
    Lost,
}
