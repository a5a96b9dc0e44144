//! Ends an attempt before its timeout if its node is deposed or silent.
//!
//! An attempt gets a share of its call's timeout, so a call with a long timeout would wait long for such a node. A cap on
//! that share would resend every request to a cluster that is merely slow. So an attempt ends early only on evidence: a
//! new leader is known, or the connection was dropped. An overdue response triggers the refreshes that reveal both.

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::defaults;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::call::ATTEMPT_TIMEOUT_DIVISOR;
use super::shared::Shared;
use crate::connection::SUSPECT_AFTER;
use crate::protocol::Failure;
use crate::topology::Route;

/// The first attempt of a call with the default timeout. Longer attempts may end early from then on.
pub(super) const SHORT_ATTEMPT: Duration =
    Duration::from_millis(defaults::CLIENT_CALL_TIMEOUT_MS / ATTEMPT_TIMEOUT_DIVISOR as u64);

/// How long an attempt waits for its response despite each kind of evidence.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grace {
    pub(super) new_leader: Duration,
    pub(super) dropped_connection: Duration,
}

impl Shared {
    /// The grace after so many attempts of the call have timed out. For a dropped connection, it doubles with each: an
    /// overloaded node may be silent for a while every time. A slow link that is busy with requests is silent, too.
    pub(super) fn grace(&self, timeouts: u32) -> Grace {
        let doubled = SHORT_ATTEMPT * (1 << timeouts.min(16));
        Grace { new_leader: SHORT_ATTEMPT, dropped_connection: doubled.max(self.time_to_send()) }
    }

    /// Resolves when an attempt over `route` has become pointless. Only for requests that are safe to repeat: the failure
    /// leaves their outcome unknown.
    pub(super) async fn until_obsolete(&self, route: &Route, begun: Instant, grace: Grace) -> Failure {
        let ready = || self.network.connections.ready(&route.address);
        let mut used = route.connection.clone();
        if used.is_none() && !grace.new_leader.is_zero() {
            // The attempt connects first. Its connection cannot count as silent sooner than this.
            sleep_until(begun + SUSPECT_AFTER).await;
            used = ready();
        }
        if !grace.new_leader.is_zero() {
            sleep_until(begun + grace.new_leader).await;
        }
        let grace_ends = begun + grace.dropped_connection;
        loop {
            // Each refresh ends with a notification.
            let changed = self.changed.notified();
            let ready = ready();
            let is_dropped = used.as_ref().is_some_and(|used| ready.as_ref().is_none_or(|now| !Arc::ptr_eq(now, used)));
            used = used.or(ready);
            let is_in_grace = Instant::now() < grace_ends;
            if (is_dropped && !is_in_grace) || self.state.lock().topology.has_new_leader(route) {
                return Failure::TimedOut { sent: true, after: begun.elapsed() };
            }
            if is_in_grace {
                let _ = timeout_at(grace_ends, changed).await;
            } else {
                changed.await;
            }
        }
    }
}
