//! The leases behind locks, leaderships and registrations. Closing a client revokes them, so that others need not wait
//! until they expire.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, Revision, v1};
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::call::CallPolicy;
use super::closing::RELEASE_TIMEOUT;
use super::hold::Hold;
use super::holder_key::KeyState;
use super::outage::UNREACHABLE_TIMEOUT;
use super::settings::bounded;
use super::shared::{CloseOnDrop, Shared};
use crate::protocol::Idempotency;
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind, LossReason};

const REVOCATIONS_MAX: usize = 64;
/// How many claimants of one client join one queue at the same time. A burst of tasks would otherwise join out of key
/// order, and each would have to read the keys of most of the others.
pub(crate) const JOINING_MAX: usize = 16;
/// How many scheduled times one client claims at the same time. With thousands of jobs that are due together, leases
/// would otherwise expire behind the requests of the other claims.
const JOB_CLAIMS_MAX: usize = 64;
/// The number of semaphores that limit joining. Lock names share them by hash, so that no state is kept per name.
const JOIN_LIMITERS: u8 = 64;
/// A claim that is released this soon after it began or had its turn is brief. No server is rolled back and issues its
/// lease ID again in that time, so the lease is revoked without reading the holder's key first.
const BRIEF_CLAIM_MAX: Duration = Duration::from_millis(100);

/// For how long a release, a deregistration or the result of a job is retried in the background.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3600);

/// The claims of one client that have not been released yet, of both holders and waiters.
#[derive(Debug)]
pub(crate) struct Claims {
    entries: Mutex<HashMap<ClaimId, Arc<Entry>>>,
    last_id: AtomicU64,
    /// Cancelled when closing the client ends all claims and kept leases, before the first lock is released.
    ended: CancellationToken,
    /// Cancelled when the client begins to close, which ends its registrations. At the latest, it is cancelled with
    /// `ended`.
    closing: CancellationToken,
    join_limiters: Vec<Arc<Semaphore>>,
    pub(crate) job_limiter: Arc<Semaphore>,
    releasing: Mutex<BTreeMap<ClaimId, Bytes>>,
}

/// Identifies a claim within its client. Its lease would not, since a rolled-back server issues lease IDs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClaimId(u64);

#[derive(Debug)]
struct Entry {
    hold: Arc<Hold>,
    is_registration: bool,
    /// Ends a claim whose lease may be another client's, in place of a revocation.
    withdrawal: Option<v1::TxnRequest>,
    start: Mutex<Start>,
    /// Whether a revocation may have been sent. It is locked during a release, so that releases of one claim run one at
    /// a time.
    revoking: Arc<tokio::sync::Mutex<bool>>,
    is_retried: AtomicBool,
    /// Whether the one release after the client was closed has failed.
    is_given_up: AtomicBool,
}

/// When a claim began or, if it has waited, had its turn.
#[derive(Clone, Copy, Debug)]
struct Start {
    moment: Moment,
    /// The revision at which a waiter last saw its key; 0 for a claim that has not waited.
    present_at: Revision,
}

impl Claims {
    pub(super) fn new(closed: &CancellationToken) -> Self {
        let join_limiters = (0..JOIN_LIMITERS).map(|_| Arc::new(Semaphore::new(JOINING_MAX))).collect();
        let ended = closed.child_token();
        Self {
            entries: Mutex::default(),
            last_id: AtomicU64::new(0),
            closing: ended.child_token(),
            ended,
            join_limiters,
            job_limiter: Arc::new(Semaphore::new(JOB_CLAIMS_MAX)),
            releasing: Mutex::default(),
        }
    }

    /// Limits how many claimants join the queue of `name` at the same time.
    pub(crate) fn join_limiter(&self, name: &[u8]) -> Arc<Semaphore> {
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        let [byte, ..] = hasher.finish().to_le_bytes();
        Arc::clone(&self.join_limiters[usize::from(byte % JOIN_LIMITERS)])
    }

    pub(crate) fn add(&self, hold: Arc<Hold>) -> ClaimId {
        self.insert(hold, false, None)
    }

    pub(crate) fn add_registration(&self, hold: Arc<Hold>) -> ClaimId {
        self.insert(hold, true, None)
    }

    /// Adds a key whose lease is not known to be this client's. Its release sends `withdrawal`, and revokes nothing.
    pub(crate) fn add_pending(&self, lease: LeaseId, is_registration: bool, withdrawal: v1::TxnRequest) -> ClaimId {
        let hold = Hold::new(lease, Duration::ZERO, Moment::now(), self.ended.clone());
        self.insert(Arc::new(hold), is_registration, Some(withdrawal))
    }

    /// Records that a waiter's turn has come, and that its key existed at the revision `present_at`.
    pub(crate) fn record_turn(&self, id: ClaimId, present_at: Revision) {
        if let Some(entry) = self.entries.lock().get(&id) {
            *entry.start.lock() = Start { moment: Moment::now(), present_at };
        }
    }

    fn insert(&self, hold: Arc<Hold>, is_registration: bool, withdrawal: Option<v1::TxnRequest>) -> ClaimId {
        let id = ClaimId(self.last_id.fetch_add(1, Ordering::Relaxed));
        let entry = Entry {
            hold,
            is_registration,
            withdrawal,
            start: Mutex::new(Start { moment: Moment::now(), present_at: Revision(0) }),
            revoking: Arc::default(),
            is_retried: AtomicBool::new(false),
            is_given_up: AtomicBool::new(false),
        };
        self.entries.lock().insert(id, Arc::new(entry));
        id
    }

    pub(crate) fn remove(&self, id: ClaimId) {
        self.entries.lock().remove(&id);
        self.releasing.lock().remove(&id);
    }

    /// Records that the release of a claim of `name` begins. Returns false if the claim has already been released.
    pub(crate) fn record_release(&self, id: ClaimId, name: &[u8]) -> bool {
        let entries = self.entries.lock();
        let is_present = entries.contains_key(&id);
        if is_present {
            self.releasing.lock().insert(id, Bytes::copy_from_slice(name));
        }
        is_present
    }

    /// The claims of `name`, in any namespace, whose release has begun and not ended.
    pub(crate) fn releasing(&self, name: &[u8]) -> Vec<ClaimId> {
        self.releasing.lock().iter().filter(|(_, other)| **other == name).map(|(id, _)| *id).collect()
    }

    /// Whether the release of this hold's claim has begun and not ended.
    pub(super) fn is_releasing(&self, hold: &Arc<Hold>) -> bool {
        let entries = self.entries.lock();
        self.releasing.lock().keys().any(|id| entries.get(id).is_some_and(|entry| Arc::ptr_eq(&entry.hold, hold)))
    }

    /// Makes releases of the claim wait until the guard is dropped. `None` if a release has begun.
    pub(crate) fn delay_release(&self, id: ClaimId) -> Option<OwnedMutexGuard<bool>> {
        Arc::clone(&self.entries.lock().get(&id)?.revoking).try_lock_owned().ok()
    }

    fn contains(&self, id: ClaimId) -> bool {
        self.entries.lock().contains_key(&id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    pub(super) fn has_registrations(&self) -> bool {
        self.entries.lock().values().any(|entry| entry.is_registration)
    }

    pub(crate) fn closing(&self) -> &CancellationToken {
        &self.closing
    }

    pub(crate) fn ended(&self) -> &CancellationToken {
        &self.ended
    }
}

impl Shared {
    /// Deletes the keys of all registrations. Unlike a lock, they protect no write that is in flight.
    pub(super) async fn deregister(self: &Arc<Self>, deadline: Instant) {
        self.revoke_claims(|entry| entry.is_registration, deadline).await;
    }

    pub(super) async fn end_claims(self: &Arc<Self>, deadline: Instant) {
        self.claims.ended.cancel();
        let holds = self.work.holds().into_iter().filter(|_| guard!("running-work"));
        let working: BTreeSet<u64> = holds.map(|hold| hold.lease.get()).collect();
        self.revoke_claims(|entry| !entry.is_registration && !working.contains(&entry.hold.lease.get()), deadline)
            .await;
    }

    /// Revokes the leases of the chosen claims. A lease whose revocation is not confirmed by `deadline` is left to
    /// expire.
    async fn revoke_claims(self: &Arc<Self>, is_chosen: impl Fn(&Entry) -> bool, deadline: Instant) {
        let mut ids = Vec::new();
        for (id, entry) in self.claims.entries.lock().iter().filter(|(_, entry)| is_chosen(entry)) {
            entry.hold.give_up();
            ids.push(*id);
        }
        let revoke = |id| self.revoke_briefly(id).map(drop);
        let _ = timeout_at(deadline, stream::iter(ids).for_each_concurrent(REVOCATIONS_MAX, revoke)).await;
    }

    /// A release for which closing the client waits. In an outage, a long call timeout must not delay the exit.
    pub(crate) async fn revoke_briefly(self: &Arc<Self>, id: ClaimId) -> Result<(), Error> {
        let budget = self.settings.call_timeout.min(RELEASE_TIMEOUT);
        self.time_release(Some(budget), true, |timeout| self.revoke_claim(id, timeout)).await
    }

    /// Revokes the lease of a claim in the background, and retries through an outage: a cluster that comes back gives the
    /// lease its whole TTL again. Only the first attempt keeps the `client` from being dropped or closed.
    pub(crate) fn abandon_claim(self: &Arc<Self>, id: ClaimId, client: impl Send + 'static) {
        let Some(entry) = self.claims.entries.lock().get(&id).cloned() else { return };
        let (shared, generation) = (Arc::clone(self), self.generation());
        let keeps_open = (client, self.in_flight.reserve());
        self.network.tasks.spawn(async move {
            let (end, timeout) = (Instant::now() + CLEANUP_TIMEOUT, shared.settings.call_timeout);
            let mut result = shared.revoke_briefly(id).await;
            drop(keeps_open);
            if entry.is_retried.swap(true, Ordering::Relaxed) {
                return;
            }
            let mut retries = 0;
            while let Err(error) = result {
                tracing::debug!(%error, "could not revoke a lease");
                if shared.closed().run_until_cancelled(tokio::time::sleep(shared.backoff(retries))).await.is_none() {
                    return;
                }
                // In a restored cluster, the ID may be that of another client's lease.
                if !error.may_be_temporary() || Instant::now() >= end || shared.generation() != generation {
                    return shared.claims.remove(id);
                }
                (result, retries) = (shared.revoke(id, &entry, timeout).await, retries + 1);
            }
        });
    }

    /// Revokes the lease of a claim that is no longer held, even while the client rejects new calls. If the claim turns
    /// out to have been lost, its hold is marked as lost.
    pub(crate) async fn revoke_claim(self: &Arc<Self>, id: ClaimId, timeout: Duration) -> Result<(), Error> {
        let Some(entry) = self.claims.entries.lock().get(&id).cloned() else { return Ok(()) };
        let (begun, result) = (Instant::now(), self.revoke(id, &entry, timeout).await);
        let is_closed = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Closed);
        if is_closed && !self.claims.contains(id) {
            // The client has released the claim while this release waited for its turn.
            return Ok(());
        }
        let reopens = is_closed && !entry.is_given_up.load(Ordering::Relaxed);
        let Some(CloseOnDrop(reopened)) = &reopens.then(|| self.reopen_for(&entry.hold)).flatten() else {
            return result;
        };
        reopened.claims.entries.lock().insert(id, Arc::clone(&entry));
        // One attempt, in the time that is left: the application is about to exit.
        let timeout = timeout.saturating_sub(begun.elapsed()).max(UNREACHABLE_TIMEOUT.min(timeout));
        let revoke = |timeout| reopened.revoke(id, &entry, timeout);
        let result = Box::pin(reopened.time_release(Some(timeout), true, revoke)).await;
        // A claim that is missing counts as released.
        match result {
            Ok(()) => self.claims.remove(id),
            Err(_) => entry.is_given_up.store(true, Ordering::Relaxed),
        }
        result
    }

    async fn revoke(self: &Arc<Self>, id: ClaimId, entry: &Entry, timeout: Duration) -> Result<(), Error> {
        const OPERATION: &str = "release";
        if self.closed().is_cancelled() {
            return Err(Error::closed(OPERATION));
        }
        let (hold, deadline) = (&entry.hold, self.deadline(Instant::now() + bounded(timeout)));
        let turn = deadline.wait(entry.revoking.lock()).await;
        let mut revoking = turn.map_err(|ended| ended.error(OPERATION, || Error::deadline_exceeded(OPERATION)))?;
        let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NotIdempotent, timeout };
        if let Some(withdrawal) = &entry.withdrawal {
            if self.claims.contains(id) {
                Box::pin(self.internal_call(withdrawal.clone(), policy, &deadline)).await?;
                self.claims.remove(id);
            }
            return Ok(());
        }
        let mut is_gone =
            !self.claims.contains(id) || hold.actual_state().loss().is_some_and(LossReason::is_lease_gone);
        // After an earlier revocation, a missing key or lease does not prove a loss.
        let is_first = !*revoking;
        let record_loss = |reason| {
            if is_first {
                hold.lost_before_release(reason);
            }
        };
        let start = *entry.start.lock();
        let is_brief = is_first && Moment::now().since(start.moment) < BRIEF_CLAIM_MAX;
        // The watch may not have reported a deletion yet, and the lease ID may have passed to another client.
        let key = hold.key.get().or(hold.waiter_key.get().filter(|_| !is_first || hold.has_lapsed()));
        is_gone |= key.is_none() && hold.has_lapsed();
        if let Some(key) = key.filter(|_| !is_gone && !is_brief) {
            let verified = match key.verify(self, &deadline).await {
                Ok(KeyState::Present(_)) => Ok(false),
                Ok(KeyState::Lost(reason)) => {
                    record_loss(reason);
                    match reason {
                        // This is also the reason if the diagnosis has timed out.
                        LossReason::KeyDeleted => key.is_rolled_back(self, &deadline).await,
                        reason => Ok(reason.is_lease_gone()),
                    }
                }
                Err(error) => Err(error),
            };
            match verified {
                Ok(is_lease_gone) => is_gone = is_lease_gone,
                Err(error) if error.kind().is_transient() => {
                    return Err(error.for_operation(OPERATION, "could not read the holder's key"));
                }
                // No retry would help, and others wait for the name.
                Err(error) => tracing::debug!(%error, "could not read a holder's key before its release"),
            }
        }
        if !is_gone {
            *revoking = true;
            let request = v1::LeaseRevokeRequest { lease: hold.lease.get(), ..Default::default() };
            match self.internal_call(request, policy, &deadline).await {
                Ok((reply, _)) => {
                    // A monotonic read must not show the key again.
                    self.record_revision(reply.header.as_ref().map_or(0, |header| header.revision));
                    if let Some(key) = hold.key.get().filter(|_| is_brief)
                        && key.was_gone_before(self, &reply, start.present_at, &deadline).await
                    {
                        record_loss(LossReason::KeyDeleted);
                    }
                }
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => record_loss(LossReason::Revoked),
                Err(error) => {
                    if let Some(reason) = LossReason::of(&error).filter(|_| is_brief) {
                        record_loss(reason);
                    }
                    return Err(error);
                }
            }
        }
        self.claims.remove(id);
        Ok(())
    }
}
