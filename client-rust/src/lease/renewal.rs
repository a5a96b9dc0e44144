//! The task that renews a kept lease, and detects its loss.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::v1;
use tokio::time::Instant;

use crate::calls::{CHECK_INTERVAL, CallPolicy, Hold, KeyState, Renewed, Shared};
use crate::protocol::Idempotency;
use crate::topology::ServedBy;
use crate::types::{Error, HoldState, LossReason};

pub(super) struct LoseOnDrop(pub(super) Arc<Hold>);

impl Drop for LoseOnDrop {
    fn drop(&mut self) {
        self.0.end_renewals();
    }
}

pub(super) async fn run_keeper(shared: Arc<Shared>, guard: LoseOnDrop) {
    let (hold, _dependent) = (&guard.0, shared.dependents.add());
    tokio::select! {
        biased;
        () = until_unneeded(&shared, hold) => {}
        // A restored cluster may give this lease's locks to other clients at once, long before a renewal is due.
        () = shared.cluster_replaced.notified() => hold.lose(LossReason::ClusterRestored),
        reason = renew(&shared, hold) => hold.lose(reason),
    }
    shared.notice_loss(hold);
}

/// Returns when the hold has ended and no work runs under it any more: no successor may start while that work runs.
async fn until_unneeded(shared: &Shared, hold: &Hold) {
    tokio::select! {
        biased;
        () = hold.ended() => {}
        () = warn_of_lapses(shared, hold) => {}
    }
    shared.notice_loss(hold);
    match hold.state().loss() {
        Some(LossReason::ClientClosed) => shared.claims.ended().cancelled().await,
        // The cluster may have kept the lease through an outage.
        Some(LossReason::Expired) if hold.key.get().is_some() && guard!("expired-work") => {
            shared.claims.ended().run_until_cancelled(hold.unused()).await;
        }
        _ => {}
    }
}

async fn warn_of_lapses(shared: &Shared, hold: &Hold) {
    while hold.confirmed().await {
        hold.lapsed().await;
        if hold.state() == HoldState::Held {
            let subject = format!("{} may have expired", hold.describe());
            shared.warn(&subject, "no renewal was confirmed for a whole TTL; still trying");
        }
    }
}

async fn renew(shared: &Arc<Shared>, hold: &Arc<Hold>) -> LossReason {
    loop {
        let due = hold.until_renewal(shared.renewals.origin);
        if !due.is_zero() {
            tokio::time::sleep(due.min(CHECK_INTERVAL)).await;
            continue;
        }
        let loss = match shared.renewals.renew(hold).await {
            Renewed::Answered(sent, result) => confirm(shared, hold, sent, result).await,
            Renewed::NoStream => Box::pin(renew_by_call(shared, hold)).await,
        };
        if let Some(reason) = loss {
            return reason;
        }
    }
}

/// Renews the lease once, with a request that needs no control stream. Returns `None` unless the lease is lost.
async fn renew_by_call(shared: &Arc<Shared>, hold: &Hold) -> Option<LossReason> {
    // A response counts for as long as the lease is held.
    let timeout = hold.renewal_ttl() * 2 / 3;
    let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout };
    let request = v1::LeaseRenewRequest { lease: hold.lease.get() };
    match shared.internal_call(request, policy, &shared.deadline(Instant::now() + timeout)).await {
        Ok((answer, sent)) => {
            let mut result = v1::RenewalResult { ttl_ms: answer.ttl_ms, ..Default::default() };
            if let Some(key) = hold.key.get()
                && key.is_seen_by_leader(shared, &shared.deadline(Instant::now() + timeout / 2)).await
            {
                result.set_holder(v1::HolderState::Confirmed);
            }
            confirm(shared, hold, sent, result).await
        }
        Err(error) => failed(shared, hold, &error).await,
    }
}

/// Confirms a renewal that was sent at `sent`, or returns the loss that it shows. The lease of a lock may outlive the
/// holder's key, so its renewal counts only if the key is still there.
async fn confirm(shared: &Arc<Shared>, hold: &Hold, sent: Moment, result: v1::RenewalResult) -> Option<LossReason> {
    let ttl = Duration::from_millis(result.ttl_ms);
    match (result.holder(), hold.key.get()) {
        _ if result.denied => return Some(LossReason::PermissionLost),
        _ if ttl.is_zero() => return Some(LossReason::Revoked),
        (v1::HolderState::Superseded, _) => return Some(LossReason::ClusterRestored),
        (v1::HolderState::Confirmed, _) | (_, None) => {}
        (v1::HolderState::Unspecified, Some(key)) => {
            match Box::pin(key.verify(shared, &shared.deadline(Instant::now() + ttl))).await {
                Ok(KeyState::Present(_)) => {}
                Ok(KeyState::Lost(reason)) => return Some(reason),
                Err(error) => return failed(shared, hold, &error).await,
            }
        }
    }
    hold.confirm(sent, ttl);
    None
}

/// Returns the loss that the error of a renewal shows, or pauses before the next attempt.
async fn failed(shared: &Shared, hold: &Hold, error: &Error) -> Option<LossReason> {
    let loss = LossReason::of(error);
    if loss.is_none() {
        tracing::debug!(%error, "a renewal failed");
        // Once the lease has lapsed, this may go on for hours.
        tokio::time::sleep(shared.backoff(if hold.is_overdue() { u32::MAX } else { 0 })).await;
    }
    loss
}
