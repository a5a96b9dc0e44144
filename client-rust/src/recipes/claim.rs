//! A claim: joins a queue, waits for its turn, holds the name, and leaves the queue.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, Revision};
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;

use super::fencing::FencingToken;
use super::queue::Queue;
use super::queue_entry::{Blockers, QueueEntry};
use super::queue_join::join_queue;
use super::waits::{is_recoverable, is_zero, pause, with_outage, within};
use crate::calls::{ClaimId, Claims, Hold, HolderKey, KeyState, WorkGuard, while_held};
use crate::client::Client;
use crate::lease::LeaseKeeper;
use crate::requests::{Compare, Relation};
use crate::types::{Error, ErrorCause, ErrorKind, HoldState, LossReason, Outcome, WatchEvent};

/// A holder watches its key only after this time, so that a brief hold needs no watch. The watch misses no deletion.
const WATCH_DELAY: Duration = Duration::from_millis(10);

/// How long an attempt waits for its own client's releases of the same name.
const OWN_RELEASES_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct ClaimRequest {
    /// The operation and the object, as errors name them.
    pub(super) operation: &'static str,
    pub(super) noun: &'static str,
    pub(super) queue: Queue,
    /// At least 1.
    pub(super) permits: u32,
    /// The value of the claimant's key, which agrees with `permits`.
    pub(super) value: Bytes,
    pub(super) ttl: Duration,
}

/// The lease and the key of a claimant. Dropping it leaves the queue in the background.
#[derive(Debug)]
pub(crate) struct Claim {
    client: Client,
    queue: Queue,
    keeper: LeaseKeeper,
    /// Cancels the waiting. A claim that was won is not cancelled any more, so `client` is one without cancellation.
    cancel: Option<CancellationToken>,
    pub(super) id: ClaimId,
}

/// The claim that has won the name, or the claimants that blocked it.
type Attempt = Result<(Claim, FencingToken), (QueueEntry, Blockers)>;

impl Claim {
    /// Returns a claim if the name is free, or fails with an error of this `kind` that names the holders: `Locked`, or
    /// `DeadlineExceeded` for a timeout of zero.
    pub(super) async fn win_at_once(
        client: &Client,
        request: &ClaimRequest,
        kind: ErrorKind,
    ) -> Result<(Self, FencingToken), Error> {
        let (entry, blockers) = match Self::attempt(client, request).await? {
            Ok(won) => return Ok(won),
            Err(rejected) => rejected,
        };
        let cause = if kind == ErrorKind::DeadlineExceeded { ", and the timeout is zero" } else { "" };
        Err(Error::new(request.operation, kind, Outcome::NotApplied, entry.describe_holders(&blockers).await + cause))
    }

    /// Joins a queue unless a read shows that the name is held, and leaves it again unless it is this claimant's turn.
    async fn attempt(client: &Client, request: &ClaimRequest) -> Result<Attempt, Error> {
        let shared = client.shared();
        // The read would overtake the release of a guard that the application has just dropped.
        let deadline = client.deadline(OWN_RELEASES_TIMEOUT);
        let releasing = shared.claims.releasing(request.queue.name()).into_iter();
        let releases = join_all(releasing.map(|id| shared.revoke_claim(id, OWN_RELEASES_TIMEOUT)));
        // The caller that began a release learns of its failure.
        let _ = shared.network.tasks.with_runtime(Box::pin(deadline.wait(releases))).await;

        if let Some(rejected) = QueueEntry::preview(client, request).await? {
            return Ok(Err(rejected));
        }
        let (claim, mut entry) = join_queue(client, request, &mut None).await?;
        match claim.while_alive(entry.blockers()).await? {
            None => Ok(Ok(claim.won(request, entry.token))),
            Some(blockers) => {
                claim.leave(None).await?;
                Ok(Err((entry, blockers)))
            }
        }
    }

    /// Joins a queue, and waits for this claimant's turn. Dropping the future leaves the queue.
    ///
    /// It waits through outages, and joins again if it has lost its entry.
    pub(super) async fn win(
        client: &Client,
        request: &ClaimRequest,
        timeout: Option<Duration>,
    ) -> Result<(Self, FencingToken), Error> {
        // The error that keeps the claimant out of the queue.
        let mut outage = None;
        let wait = async {
            if is_zero(timeout) {
                return Self::win_at_once(client, request, ErrorKind::DeadlineExceeded).await;
            }
            let (mut lease, mut retries) = (None, 0);
            loop {
                let generation = client.shared().generation();
                let joined = join_queue(client, request, &mut lease).await;
                outage = None;
                let error = match joined {
                    Ok((claim, mut entry)) => match claim.while_alive(claim.wait_for_turn(request, &mut entry)).await {
                        Ok(()) => {
                            claim.claims().record_turn(claim.id, entry.present_at);
                            return Ok(claim.won(request, entry.token));
                        }
                        Err(error) => {
                            lease.take_if(|_| claim.hold().state().loss().is_some_and(LossReason::is_lease_gone));
                            error
                        }
                    },
                    Err(error) => error,
                };
                if !(is_recoverable(&error) || client.shared().is_followed_restore(&error, generation)) {
                    return Err(error);
                }
                outage = Some(error);
                pause(client, &mut retries).await;
            }
        };
        let result = within(client, request.operation, timeout, Box::pin(wait)).await;
        result.map_err(|timed_out| with_outage(timed_out, outage))
    }

    /// Grants the lease of a claimant, which then writes its key. Dropping the claim revokes the lease and thereby
    /// deletes the key.
    pub(super) async fn begin(client: &Client, request: &ClaimRequest) -> Result<Self, Error> {
        Ok(Self::new(client, request, client.keep_lease(request.ttl).await?))
    }

    pub(super) fn new(client: &Client, request: &ClaimRequest, keeper: LeaseKeeper) -> Self {
        Self {
            client: client.uncancelled(),
            queue: request.queue.clone(),
            id: client.shared().claims.add(Arc::clone(keeper.hold())),
            keeper,
            cancel: client.scope().cancel.clone(),
        }
    }

    /// Waits for this claimant's turn. The claimant keeps its position for as long as the cluster keeps its lease.
    async fn wait_for_turn(&self, request: &ClaimRequest, entry: &mut QueueEntry) -> Result<(), Error> {
        let (hold, mut retries) = (self.hold(), 0);
        let key = hold.waiter_key.get_or_init(|| self.holder_key(request, entry.token));
        hold.defer_expiry(Duration::MAX);
        loop {
            let round = async {
                if hold.has_lapsed() {
                    return self.verify(key, entry).await.map(|()| false);
                }
                let waiting = async {
                    let Some(blockers) = entry.blockers().await? else { return Ok::<_, Error>(hold.make_exclusive()) };
                    entry.wait_for_blockers(blockers).await?;
                    // The blockers may have given up, while an earlier claimant holds the name.
                    Ok(!guard!("queue-reread") && hold.make_exclusive())
                };
                tokio::select! {
                    biased;
                    is_turn = waiting => is_turn,
                    () = hold.lapsed() => Ok(false),
                }
            };
            match self.client.shared().network.tasks.with_runtime(Box::pin(round)).await {
                Ok(true) => return Ok(()),
                Ok(false) if !self.keeper.is_alive() => return Err(self.entry_lost_error()),
                Ok(false) => retries = 0,
                Err(error) if error.kind().is_transient() => pause(&self.client, &mut retries).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Checks after a lapse that the key is still this claimant's. The read also shows why no renewal is confirmed.
    async fn verify(&self, key: &HolderKey, entry: &mut QueueEntry) -> Result<(), Error> {
        let (hold, timeout) = (self.hold(), self.client.call_timeout());
        let _ = tokio::time::timeout(timeout, hold.confirmed()).await;
        match key.verify(self.client.shared(), &self.client.deadline(timeout)).await? {
            KeyState::Present(revision) => {
                entry.seen = revision;
                hold.verified();
            }
            KeyState::Lost(reason) => hold.lose(reason),
        }
        Ok(())
    }

    fn holder_key(&self, request: &ClaimRequest, token: FencingToken) -> HolderKey {
        let key = self.client.scope().namespace.join(&self.key());
        HolderKey { key, value: request.value.clone(), created: token.revision, lease: self.lease() }
    }

    /// Runs `work`, and fails if the lease ends. The lease's time counts from the sending of its last renewal, so if
    /// the lease is alive after `work` has read the queue, it was alive at the read.
    async fn while_alive<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let cancelled = async {
            match &self.cancel {
                Some(cancel) => cancel.cancelled().await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            result = work => result,
            () = self.keeper.lost() => return Err(self.entry_lost_error()),
            () = cancelled => return Err(Error::cancelled("claim")),
        };
        match result {
            Ok(_) if !self.keeper.is_alive() => Err(self.entry_lost_error()),
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => {
                // Otherwise the caller's next attempt, with the right number of permits, could be blocked by this
                // claim.
                let _ = self.leave(None).await;
                Err(error)
            }
            result => result,
        }
    }

    fn entry_lost_error(&self) -> Error {
        match self.hold().state().loss() {
            Some(LossReason::ClientClosed) => self.client.shared().explain(Error::closed("claim")),
            Some(reason) => reason.error("claim", "place in the queue"),
            None => lease_ended(),
        }
    }

    /// Makes the claimant a holder: from now on, its hold depends on its key as well as on its lease.
    pub(super) fn won(self, request: &ClaimRequest, token: FencingToken) -> (Self, FencingToken) {
        let (client, hold, key) = (self.client.clone(), Arc::clone(self.hold()), self.key());
        hold.key.get_or_init(|| self.holder_key(request, token));
        self.client.shared().network.tasks.spawn(async move {
            let Some(holder) = hold.key.get() else { return };
            tokio::select! {
                biased;
                () = hold.ended() => {}
                reason = watch_key(&client, &key, holder) => hold.lose(reason),
            }
        });
        (self, token)
    }

    pub(super) async fn key_is_gone(&self) {
        let (shared, hold) = (self.client.shared(), self.hold());
        if let Some(key) = hold.key.get() {
            hold.lose(shared.network.tasks.with_runtime(Box::pin(key.diagnose(shared))).await);
        }
    }

    pub(crate) async fn lost(&self) {
        self.keeper.lost().await;
    }

    pub(super) async fn while_held<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let _running = self.begin_work();
        while_held(self.hold(), self.lost(), work).await
    }

    pub(super) fn begin_work(&self) -> WorkGuard {
        self.client.shared().begin_work(self.hold())
    }

    /// Leaves the queue, within `budget` if there is one, or else later in the background. May be called again.
    pub(super) async fn leave(&self, budget: Option<Duration>) -> Result<(), Error> {
        let is_first = self.hold().end(HoldState::Released) || self.hold().is_overdue();
        self.claims().record_release(self.id, self.queue.name());
        let shared = self.client.shared();
        let _reservation = shared.in_flight.reserve();
        let revocation = shared.time_release(budget, is_first, |timeout| shared.revoke_claim(self.id, timeout));
        shared.network.tasks.with_runtime(Box::pin(revocation)).await.map_err(|error| {
            shared.abandon_claim(self.id, self.client.clone());
            shared.explain(error)
        })
    }

    /// Leaves the queue as a holder, and reports a loss in preference to a failed revocation. After an expiry, the
    /// cluster is probably unreachable, and a successor may be at work already, so the holder waits only if it passes a
    /// `budget`.
    pub(super) async fn release(&self, noun: &str, budget: Option<Duration>) -> Result<(), Error> {
        let left = match self.hold().actual_state() {
            HoldState::Lost(LossReason::Expired) if budget.is_none() => {
                self.leave_in_background();
                Ok(())
            }
            _ => self.leave(budget).await,
        };
        self.hold().actual_state().loss().map_or(left, |reason| Err(reason.error("release", noun)))
    }

    pub(super) fn leave_in_background(&self) {
        self.hold().end(HoldState::Released);
        if self.claims().record_release(self.id, self.queue.name()) {
            self.client.shared().abandon_claim(self.id, self.client.clone());
        }
    }

    pub(crate) fn still_first(&self, token: FencingToken) -> Compare {
        Compare::create_revision(self.key(), Relation::Equal, token.revision)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    fn claims(&self) -> &Claims {
        &self.client.shared().claims
    }

    pub(crate) fn key(&self) -> Bytes {
        self.queue.key(self.lease())
    }

    pub(crate) fn lease(&self) -> LeaseId {
        self.keeper.id()
    }

    pub(super) fn hold(&self) -> &Arc<Hold> {
        self.keeper.hold()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.leave_in_background();
    }
}

/// Watches the key of a holder, which is `key` in the client's namespace, until it is lost.
async fn watch_key(client: &Client, key: &Bytes, holder: &HolderKey) -> LossReason {
    tokio::time::sleep(WATCH_DELAY).await;
    let (mut seen, mut retries) = (holder.created, 0);
    while let Err(error) = wait_for_deletion(client, key, seen).await {
        tracing::debug!(%error, "the watch of a holder's key has ended");
        match holder.verify(client.shared(), &client.deadline(client.call_timeout())).await {
            Ok(KeyState::Present(revision)) => seen = revision,
            Ok(KeyState::Lost(reason)) => return reason,
            // No renewal counts while the key cannot be read.
            Err(_) => {}
        }
        pause(client, &mut retries).await;
    }
    holder.diagnose(client.shared()).await
}

pub(super) async fn wait_for_deletion(client: &Client, key: &Bytes, seen: Revision) -> Result<(), Error> {
    let mut watch = client.watch(key).from(seen.next()).deletes_only().keys_only().await?;
    while let Some(update) = watch.next().await {
        if update?.events.iter().any(|event| matches!(event, WatchEvent::Delete { .. })) {
            return Ok(());
        }
    }
    // Not reached: a watch ends only with an error.
    Err(lease_ended())
}

pub(crate) fn lease_ended() -> Error {
    let message = "the lease of this lock or leadership has expired or was revoked";
    Error::new("claim", ErrorKind::LeaseNotFound, Outcome::NotApplied, message).with_cause(ErrorCause::HoldLost)
}
