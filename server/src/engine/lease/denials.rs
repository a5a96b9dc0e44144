//! Decides whether a denied renewal ends a keep-alive stream, of d-engine's API or of etcd's.
//!
//! A client may renew all its leases on one stream, and it can lose the permission for just one of them: another user
//! only has to attach a key that this client may not write. Neither protocol has an error for a single lease, so a
//! denied lease gets the TTL 0, at which clients give it up. Only a stream with several leases needs that; any other
//! stream ends with the denial, as in etcd.

use std::time::Duration;

use d_engine_common::guard;
use futures_util::{Stream, StreamExt};
use tokio::sync::watch;

use crate::engine::{Engine, EngineError};

/// After the only lease seen on a stream was denied, how long to wait for a renewal of another lease before ending the
/// stream. A short wait suffices, because clients send all renewals that are due together.
const OTHER_LEASES_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(super) struct KeepAliveDenials {
    has_several_leases: watch::Receiver<bool>,
}

impl KeepAliveDenials {
    /// Wraps a stream of lease IDs to notice when a second lease appears. The returned stream must still be polled
    /// while `ends_stream` waits, or that lease would not be seen.
    pub(super) fn track_leases(leases: impl Stream<Item = u64>) -> (Self, impl Stream<Item = u64>) {
        let (mut first_lease, has_several) = (None, watch::Sender::new(false));
        let denials = Self { has_several_leases: has_several.subscribe() };
        let leases = leases.inspect(move |lease| {
            let differs_from_first = *first_lease.get_or_insert(*lease) != *lease;
            if differs_from_first && !*has_several.borrow() {
                has_several.send_replace(true);
            }
        });
        (denials, leases)
    }

    /// Whether the error of one lease's renewal ends the stream. If not, that lease gets the TTL 0.
    pub(super) async fn ends_stream(&self, engine: &Engine, error: &EngineError) -> bool {
        if !is_per_lease_denial(engine, error) {
            return true;
        }
        let second_lease = async { self.has_several_leases.clone().wait_for(|has_several| *has_several).await.is_ok() };
        let has_other_leases = tokio::time::timeout(OTHER_LEASES_TIMEOUT, second_lease).await == Ok(true);
        !has_other_leases
    }
}

/// Whether an error denies certain leases to a caller that may still renew others, because its credentials are valid.
pub(super) fn is_per_lease_denial(engine: &Engine, error: &EngineError) -> bool {
    error.detail().permission_denied && engine.check_credentials().is_ok() && guard!("lease-denial")
}
