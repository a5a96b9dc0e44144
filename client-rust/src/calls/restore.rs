//! Moves a client to the cluster that was restored in place of its own, if `follow_restore` is set.
//!
//! Nothing that began on the old cluster may continue unnoticed on the new one. Kept leases are lost when the client
//! moves. Calls and watches remember the [`Generation`] in which they began, and fail once it is over.

use std::sync::atomic::Ordering;

use super::shared::{Shared, State};
use crate::types::{Error, ErrorKind, Outcome};

/// How many restores a client has followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Generation(u32);

impl Shared {
    pub(crate) fn generation(&self) -> Generation {
        Generation(self.restores.load(Ordering::Acquire))
    }

    pub(crate) fn check_generation(&self, operation: &'static str, begun: Generation) -> Result<(), Error> {
        if self.generation() == begun {
            return Ok(());
        }
        let message = "the cluster was restored in the meantime; new requests go to the restored cluster";
        Err(Error::new(operation, ErrorKind::WrongCluster, Outcome::NotApplied, message))
    }

    /// Whether work that started in the generation `begun` failed because of a restore that the client has followed, or
    /// expects to.
    pub(crate) fn is_followed_restore(&self, error: &Error, begun: Generation) -> bool {
        error.kind() == ErrorKind::WrongCluster
            && self.settings.follow_restore
            && (self.state.lock().topology.has_seen_restore() || self.generation() != begun)
    }

    /// To be called when only nodes of other clusters respond. Returns whether the client has moved to one of them.
    pub(super) fn follow_restore(&self, state: &mut State) -> bool {
        if !self.settings.follow_restore || !state.topology.adopt_restored() {
            return false;
        }
        // Under the lock of the state, so that no call finds a route to the new cluster before this.
        self.restores.fetch_add(1, Ordering::Release);
        self.max_revision_seen.store(0, Ordering::Relaxed);
        self.network.refresh_requested.notify_one();
        true
    }
}
