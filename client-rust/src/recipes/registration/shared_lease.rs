//! The lease that a client's registrations with the same TTL share. It is replaced only when the cluster has ended it.

use std::any::Any;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_proto::{LeaseId, v1};
use futures_util::future::join;

use crate::calls::{CallPolicy, ClaimId, Hold};
use crate::client::Client;
use crate::lease::LeaseKeeper;
use crate::protocol::{Idempotency, Unary};
use crate::recipes::lease_id::draw_lease_id;
use crate::requests::ttl_ms;
use crate::topology::ServedBy;
use crate::types::{Error, HoldState, LossReason};

/// A fleet that has lost its leases spreads the grants over a quarter of the TTL, but over no more than this.
const JITTER_MAX: Duration = Duration::from_secs(3);

/// The lease of a client's registrations with one TTL. It is revoked when the last registration drops this.
pub(super) struct SharedLease {
    client: Client,
    pub(super) ttl: Duration,
    /// Locked during a grant, for which the other registrations wait.
    current: tokio::sync::Mutex<Option<(LeaseKeeper, ClaimId)>>,
}

impl SharedLease {
    pub(super) fn of(client: &Client, ttl: Duration) -> Arc<Self> {
        let mut leases = client.shared().registration_leases.lock();
        if let Some(Ok(lease)) = leases.get(&ttl).and_then(Weak::upgrade).map(Arc::downcast) {
            return lease;
        }
        leases.retain(|_, lease| lease.strong_count() > 0);
        let lease = Arc::new(Self { client: client.clone(), ttl, current: tokio::sync::Mutex::default() });
        leases.insert(ttl, Arc::downgrade(&lease) as Weak<dyn Any + Send + Sync>);
        lease
    }

    pub(super) fn jitter_max(&self) -> Duration {
        JITTER_MAX.min(self.ttl / 4)
    }

    /// Returns the lease, and grants one unless it is alive. A registration that `is_recovering` waits for a random time
    /// before a grant. It must have had a response just before, or a fleet would wait during the outage instead of after.
    pub(super) async fn get(&self, is_recovering: bool) -> Result<Arc<Hold>, Error> {
        let mut current = self.current.lock().await;
        if let Some((keeper, _)) = current.as_ref().filter(|(keeper, _)| keeper.is_alive()) {
            return Ok(Arc::clone(keeper.hold()));
        }
        if is_recovering {
            tokio::time::sleep(jitter(&self.client, self.jitter_max())).await;
        }
        let keeper = self.grant(draw_lease_id()).await?;
        Ok(self.install(&mut current, keeper))
    }

    /// Grants the first lease with the ID `lease`, and runs `write` at the same time, so that both share a commit.
    /// Returns `None`, and does neither, if a lease was granted before.
    pub(super) async fn grant_with<T>(
        &self,
        lease: LeaseId,
        write: impl Future<Output = T>,
    ) -> Option<(Result<Arc<Hold>, Error>, T)> {
        let mut current = self.current.lock().await;
        if current.is_some() {
            return None;
        }
        let (granted, written) = join(self.grant(lease), write).await;
        Some((granted.map(|keeper| self.install(&mut current, keeper)), written))
    }

    async fn grant(&self, lease: LeaseId) -> Result<LeaseKeeper, Error> {
        let (client, sent) = (&self.client, Moment::now());
        let request = v1::LeaseGrantRequest { ttl_ms: ttl_ms(self.ttl), lease: lease.get(), session: None };
        let ttl = Duration::from_millis(background_call(client, request, Idempotency::NotIdempotent).await?.ttl_ms);
        let keeper = LeaseKeeper::adopt(client.clone(), lease, ttl, sent, client.call_timeout()).await;
        keeper.hold().defer_expiry(Duration::MAX);
        Ok(keeper)
    }

    fn install(&self, current: &mut Option<(LeaseKeeper, ClaimId)>, keeper: LeaseKeeper) -> Arc<Hold> {
        let (claims, hold) = (&self.client.shared().claims, Arc::clone(keeper.hold()));
        // Closing the client revokes the leases of its claims. The lost lease is left to expire: keys are still on it.
        if let Some((_, lost)) = current.replace((keeper, claims.add_registration(Arc::clone(&hold)))) {
            claims.remove(lost);
        }
        hold
    }

    /// Returns whether the caller is the last registration. If so, later registrations get another lease.
    pub(super) fn retire(self: &Arc<Self>) -> bool {
        let mut leases = self.client.shared().registration_leases.lock();
        let is_last = Arc::strong_count(self) == 1;
        if is_last {
            leases.remove(&self.ttl);
        }
        is_last
    }

    /// Ends `hold`, revokes its lease, and returns whether that lease is certainly gone. One that has lapsed or was
    /// replaced is left to expire.
    pub(super) async fn revoke(&self, hold: &Arc<Hold>) -> Result<bool, Error> {
        let current = self.current.lock().await;
        let claim = current.as_ref().filter(|(keeper, _)| Arc::ptr_eq(keeper.hold(), hold)).map(|(_, claim)| *claim);
        drop(current);
        hold.end(HoldState::Released);
        if let Some(claim) = claim {
            Box::pin(self.client.shared().revoke_briefly(claim)).await?;
        }
        Ok(hold.actual_state().loss().is_some_and(LossReason::is_lease_gone) || (claim.is_some() && !hold.has_lapsed()))
    }
}

impl Drop for SharedLease {
    fn drop(&mut self) {
        let Some((keeper, claim)) = self.current.get_mut().take() else { return };
        keeper.hold().end(HoldState::Released);
        let shared = self.client.shared();
        match keeper.hold_state().loss() {
            None => shared.abandon_claim(claim, self.client.clone()),
            // The client revokes it.
            Some(LossReason::ClientClosed) => {}
            // A server that was rolled back may have given its ID to another client.
            Some(_) => shared.claims.remove(claim),
        }
    }
}

/// Makes a call that does not count as the application's. It would otherwise delay closing the client, and keep that from
/// releasing locks. Keys must have the prefix of the namespace.
pub(super) async fn background_call<R: Unary>(
    client: &Client,
    request: R,
    idempotency: Idempotency,
) -> Result<R::Reply, Error> {
    let policy = CallPolicy { served_by: ServedBy::Leader, idempotency, timeout: client.call_timeout() };
    Box::pin(client.shared().internal_call(request, policy, &client.deadline(policy.timeout)))
        .await
        .map(|(reply, _)| reply)
}

pub(super) fn jitter(client: &Client, max: Duration) -> Duration {
    max.mul_f64(client.shared().state.lock().rng.f64())
}
