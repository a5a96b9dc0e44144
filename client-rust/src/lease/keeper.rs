//! Keeps one lease alive. Its [`Hold`] tracks for how long the lease is certain to live.

use std::future::IntoFuture;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_proto::LeaseId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tracing::Instrument;

use super::RenewLease;
use super::renewal::{LoseOnDrop, run_keeper};
use super::requests::LeaseRevokeResponse;
use crate::calls::{Hold, WorkGuard};
use crate::client::Client;
use crate::types::{Error, ErrorKind, Header, HoldState, LeaseState, LossReason};

/// Keeps a lease alive until it is dropped.
///
/// The keeper renews the lease every third of its TTL. The lease is considered lost when no renewal sent within the
/// last TTL was confirmed. A lost lease is never granted again: its keys are gone, and the application must reacquire
/// whatever they represented.
///
/// Dropping the keeper stops the renewals, and the lease expires; [`revoke`](Self::revoke) ends it at once. The keeper
/// keeps its client alive. Calling [`close`](Client::close) on the client loses the lease, but does not revoke it:
/// its keys stay until the TTL has passed.
#[derive(Debug)]
#[must_use = "dropping it stops the renewals, and the lease ends"]
pub struct LeaseKeeper {
    client: Client,
    hold: Arc<Hold>,
    renewals: AbortHandle,
    revoked: OnceLock<LeaseRevokeResponse>,
}

impl LeaseKeeper {
    /// Keeps a lease that was just granted or renewed by a request begun at `sent`: the lease lives for at least `ttl`
    /// from then on. As the request may have waited for a leader, a short lease could seem to be over before it has
    /// begun. If a third of the TTL has passed, the lease is renewed first, within what is left of `timeout`.
    pub(crate) async fn adopt(client: Client, lease: LeaseId, ttl: Duration, sent: Moment, timeout: Duration) -> Self {
        let mut confirmed = sent;
        let again = Moment::now();
        let took = again.since(sent);
        // An answer that takes longer than the TTL would be of no use.
        let rest = timeout.saturating_sub(took).min(ttl);
        if took > ttl / 3 && client.renew_lease(lease).timeout(rest).await.is_ok() {
            confirmed = again;
        }
        Self::start(client.uncancelled(), lease, ttl, confirmed)
    }

    pub(crate) fn start(client: Client, lease: LeaseId, ttl: Duration, confirmed: Moment) -> Self {
        let hold = Hold::new(lease, ttl, confirmed, client.shared().claims.ended().clone());
        let hold = Arc::new(hold.with_renewal_ttl_max(client.settings().renewal_ttl_max));
        // The lease gets a root span: a span ends only after its children, and the caller's must not last as long as
        // the lease.
        let span = tracing::debug_span!(parent: None, "d_engine_lease", %lease);
        let work = run_keeper(Arc::clone(client.shared()), LoseOnDrop(Arc::clone(&hold))).instrument(span);
        let renewals = client.shared().network.tasks.spawn(work).abort_handle();
        Self { client, hold, renewals, revoked: OnceLock::new() }
    }

    pub(crate) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    /// The ID of the lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.hold.lease
    }

    /// Returns the TTL of the lease.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.hold.ttl()
    }

    /// The current state, according to the local clock.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        self.hold.lease_state()
    }

    /// Whether the lease is held, was revoked by this keeper, or is lost and why. It never waits. A revocation by another
    /// client shows with the next renewal, within a third of the TTL.
    #[must_use]
    pub fn hold_state(&self) -> HoldState {
        self.hold.state()
    }

    /// See [`LockGuard::actual_state`](crate::LockGuard::actual_state).
    #[doc(hidden)]
    #[must_use]
    pub fn actual_state(&self) -> HoldState {
        self.hold.actual_state()
    }

    /// Checks that the lease is held, without waiting.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not. The message gives the reason.
    pub fn check(&self) -> Result<(), Error> {
        self.hold.state().check("keep_lease", "lease")
    }

    /// Makes closing the client wait for work, as [`LockGuard::begin_work`](crate::LockGuard::begin_work) does.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not held, or the client is closing. The work must not begin then.
    pub fn begin_work(&self) -> Result<WorkGuard, Error> {
        let work = self.client.shared().begin_work(&self.hold);
        self.check().map(|()| work)
    }

    /// Whether the lease is alive now, according to the local clock: `Alive` or `Suspect`.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.state() != LeaseState::Lost
    }

    /// Returns the minimum remaining lifetime of the lease if no further renewal is confirmed.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.hold.remaining()
    }

    /// Returns a receiver that holds the current state and is notified of changes. After a process was paused, a change
    /// arrives only once its timers run again, and up to 5 seconds later if the machine was suspended;
    /// [`state`](Self::state) is always current.
    #[must_use]
    pub fn states(&self) -> watch::Receiver<LeaseState> {
        self.hold.lease_states()
    }

    /// Resolves when the lease is lost. It is safe to drop the future.
    pub async fn lost(&self) {
        self.client.shared().network.tasks.with_runtime(Box::pin(self.hold.ended())).await;
        self.client.shared().notice_loss(&self.hold);
    }

    /// Revokes the lease and deletes its keys. The lease is no longer held from this moment, even if the request fails.
    /// This method is idempotent. If an earlier call failed but took effect, the response is empty.
    ///
    /// # Errors
    /// `LeaseNotFound` if the lease had been [lost](Self::hold_state). Otherwise the same as for
    /// [`Client::revoke_lease`]: then retry, or let the lease expire.
    pub async fn revoke(&self) -> Result<LeaseRevokeResponse, Error> {
        self.end(None).await
    }

    /// Like [`revoke`](Self::revoke), with `budget` as the timeout.
    ///
    /// # Errors
    /// The same as for [`revoke`](Self::revoke).
    pub async fn revoke_within(&self, budget: Duration) -> Result<LeaseRevokeResponse, Error> {
        self.end(Some(budget)).await
    }

    async fn end(&self, budget: Option<Duration>) -> Result<LeaseRevokeResponse, Error> {
        if let Some(response) = self.revoked.get() {
            return Ok(*response);
        }
        let shared = self.client.shared();
        let is_first = self.hold.end(HoldState::Released);
        let _reservation = shared.in_flight.reserve();
        let mut result = Ok(LeaseRevokeResponse { header: Header::default(), deleted: 0 });
        let loss = self.hold.actual_state().loss();
        if loss == Some(LossReason::Expired) && budget.is_none() {
            // The cluster is probably unreachable, and the holder must learn of its loss now.
            shared.network.tasks.spawn(self.client.revoke_lease(self.id()).into_future());
        } else if !loss.is_some_and(LossReason::is_lease_gone) {
            let revoke = |timeout| self.client.revoke_lease(self.id()).timeout(timeout).into_future();
            match shared.time_release(budget, is_first || self.hold.is_overdue(), revoke).await {
                Ok(response) => result = Ok(response),
                Err(error) => {
                    if let Some(reason) = LossReason::of(&error).filter(|_| is_first) {
                        self.hold.lost_before_release(reason);
                    }
                    if error.kind() != ErrorKind::LeaseNotFound {
                        result = Err(error);
                    }
                }
            }
        }
        if let Some(reason) = self.hold.actual_state().loss() {
            return Err(reason.error("revoke", "lease"));
        }
        result.map(|response| *self.revoked.get_or_init(|| response))
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.client.shared().notice_loss(&self.hold);
        self.renewals.abort();
    }
}

/// A request to grant a lease and keep it alive. Await it to get the [`LeaseKeeper`].
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct KeepLease {
    client: Client,
    ttl: Duration,
    lease: LeaseId,
    timeout: Duration,
}

impl KeepLease {
    /// Sets the lease ID. By default, the server chooses an ID that was never used.
    pub fn id(mut self, lease: LeaseId) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the timeout for creating the keeper, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for KeepLease {
    type Output = Result<LeaseKeeper, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            // The time counts from the first attempt: if the grant was sent twice, the first copy may be the one that
            // was applied.
            let sent = Moment::now();
            let granted = self.client.grant_lease(self.ttl).id(self.lease).timeout(self.timeout).await?;
            Ok(LeaseKeeper::adopt(self.client, granted.lease, granted.ttl, sent, self.timeout).await)
        }
        .boxed()
    }
}

/// A request to keep an existing lease alive. Await it to get the [`LeaseKeeper`].
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct KeepAlive {
    renewal: RenewLease,
    timeout: Duration,
}

impl KeepAlive {
    /// Sets the timeout for creating the keeper, including retries.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { renewal: self.renewal.timeout(timeout), timeout }
    }
}

impl IntoFuture for KeepAlive {
    type Output = Result<LeaseKeeper, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let client = self.renewal.client().clone();
            let sent = Moment::now();
            let renewed = self.renewal.await?;
            Ok(LeaseKeeper::adopt(client, renewed.lease, renewed.ttl, sent, self.timeout).await)
        }
        .boxed()
    }
}

impl Client {
    /// Keeps an existing lease alive, even one granted by another client, for as long as the returned keeper lives. The
    /// first renewal checks that the lease exists.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// let keeper = client.keep_alive(lease).await?;
    /// assert!(keeper.is_alive());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`renew_lease`](Self::renew_lease).
    pub fn keep_alive(&self, lease: LeaseId) -> KeepAlive {
        KeepAlive { renewal: self.renew_lease(lease), timeout: self.call_timeout() }
    }

    /// Grants a lease and keeps it alive for as long as the returned keeper lives.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let keeper = client.keep_lease(Duration::from_secs(10)).await?;
    /// client.put("services/api/node1", "10.0.0.1:8080").lease(keeper.id()).await?;
    /// tokio::select! {
    ///     () = keeper.lost() => println!("the lease was not renewed in time: the registration is gone"),
    ///     () = std::future::ready(()) => println!("the work is done, the registration ends with the keeper"),
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`grant_lease`](Self::grant_lease).
    pub fn keep_lease(&self, ttl: Duration) -> KeepLease {
        KeepLease { client: self.clone(), ttl, lease: LeaseId(0), timeout: self.call_timeout() }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::observe::{Notice, Observer};

    #[derive(Clone, Default)]
    struct Notices(Arc<Mutex<Vec<Notice>>>);

    impl Observer for Notices {
        fn noticed(&self, notice: &Notice) {
            self.0.lock().push(notice.clone());
        }
    }

    #[tokio::test]
    async fn a_loss_is_reported_although_the_keeper_is_dropped_at_once() {
        let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = node.local_addr().unwrap().to_string();
        let notices = Notices::default();
        let client = Client::builder().endpoints([endpoint]).observer(notices.clone()).build().unwrap();
        drop(LeaseKeeper::start(client, LeaseId(7), Duration::ZERO, Moment::now()));
        assert!(matches!(notices.0.lock()[..], [Notice::LeaseLost(LeaseId(7))]));
    }

    /// A warning about lost leases must not appear whenever an application ends.
    #[tokio::test]
    async fn a_lease_that_ends_with_its_client_is_no_loss_to_tell_of() {
        // It never answers.
        let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = node.local_addr().unwrap().to_string();
        let notices = Notices::default();
        let client = Client::builder().endpoints([endpoint]).observer(notices.clone()).build().unwrap();
        let keeper = LeaseKeeper::start(client.clone(), LeaseId(7), Duration::from_secs(3600), Moment::now());
        assert!(client.close_within(Duration::from_secs(60)).await, "its tasks go on");
        assert_eq!(keeper.state(), LeaseState::Lost);
        assert_eq!(notices.0.lock().len(), 0);
    }
}
