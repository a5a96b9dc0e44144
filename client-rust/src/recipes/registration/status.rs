//! The status that the task of a registration reports to its handle.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::calls::Hold;
use crate::types::Error;

/// Whether the key of a [`Registration`](crate::Registration) is present. Only `Closed` is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RegistrationState {
    /// The key exists and belongs to this registration, as far as the client can know.
    Registered = 1,
    /// The key was deleted, or its lease may have ended. If need be, it is written again as soon as the cluster responds.
    Pending = 2,
    /// Another registration or client has written the key. This registration writes it again only once it is deleted.
    Superseded = 3,
    /// The last attempt failed for a reason that needs an operator, such as a missing permission. The registration
    /// tries again every few seconds.
    Failed = 4,
    /// The registration or its client was closed.
    Closed = 5,
}

impl RegistrationState {
    /// Every state, for language bindings.
    #[doc(hidden)]
    pub const ALL: &'static [Self] = &[Self::Registered, Self::Pending, Self::Superseded, Self::Failed, Self::Closed];

    /// The name that the state has in every language, such as `registered`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Registered => "registered",
            Self::Pending => "pending",
            Self::Superseded => "superseded",
            Self::Failed => "failed",
            Self::Closed => "closed",
        }
    }
}

impl fmt::Display for RegistrationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Clone, Debug)]
pub(super) enum Status {
    Registered {
        value: Bytes,
        hold: Arc<Hold>,
    },
    /// With the error of the last attempt, if that failed.
    Pending(Option<Error>),
    Superseded(Error),
    Failed(Error),
    /// With the result of deleting the key.
    Closed(Result<(), Error>),
}

impl Status {
    /// Resolves when the lease of a registered key has lapsed or ended, and never for another status.
    pub(super) async fn lease_lapsed(&self) {
        match self {
            Self::Registered { hold, .. } => hold.lapsed().await,
            _ => std::future::pending().await,
        }
    }

    /// Reads the lease's clock, so that a process that was paused sees `Pending` before the task runs again.
    pub(super) fn state(&self) -> RegistrationState {
        match self {
            Self::Registered { hold, .. } if !hold.remaining().is_zero() => RegistrationState::Registered,
            Self::Registered { .. } | Self::Pending(_) => RegistrationState::Pending,
            Self::Superseded(_) => RegistrationState::Superseded,
            Self::Failed(_) => RegistrationState::Failed,
            Self::Closed(_) => RegistrationState::Closed,
        }
    }
}
