//! The state of a lock, a permit, a leadership or a kept lease.

use d_engine_client::{HoldState, LossReason};

/// Whether something is held, was released, or why it was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, uniffi::Enum)]
pub enum NativeHoldState {
    /// It is held.
    Held,
    /// The application has released it.
    Released,
    /// Lost: it could not be renewed in time.
    Expired,
    /// Lost: its lease was revoked.
    Revoked,
    /// Lost: the holder's key was deleted.
    KeyDeleted,
    /// Lost: the holder may no longer read its key or renew its lease.
    PermissionLost,
    /// Lost: its client was closed.
    ClientClosed,
    /// Lost: the cluster was restored from a backup.
    ClusterRestored,
}

impl From<HoldState> for NativeHoldState {
    fn from(state: HoldState) -> Self {
        match state {
            HoldState::Held => Self::Held,
            HoldState::Released => Self::Released,
            HoldState::Lost(LossReason::Revoked) => Self::Revoked,
            HoldState::Lost(LossReason::KeyDeleted) => Self::KeyDeleted,
            HoldState::Lost(LossReason::PermissionLost) => Self::PermissionLost,
            HoldState::Lost(LossReason::ClientClosed) => Self::ClientClosed,
            HoldState::Lost(LossReason::ClusterRestored) => Self::ClusterRestored,
            HoldState::Lost(_) => Self::Expired,
        }
    }
}
