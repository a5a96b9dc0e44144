//! A run that a caller has won, and the recording of its result.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::clock::Moment;

use super::claim::lease_ended;
use super::claimant::printable;
use super::cluster_clock::ClusterClock;
use super::job::{JobKeys, RunRecord, RunStatus, store};
use super::job_history::History;
use super::lock::LockGuard;
use super::waits::pause;
use crate::calls::{CLEANUP_TIMEOUT, Hold, HoldUse, KeyState, bounded};
use crate::client::Client;
use crate::lease::LeaseKeeper;
use crate::requests::{Compare, GetResponse, Op, Relation, Txn, TxnResult};
use crate::types::{Error, ErrorKind, HoldState, LossReason, Outcome};

const OPERATION: &str = "finish";

/// A run that the caller has won. It dereferences to the [`LockGuard`] of its lease, which has the fencing token and
/// reports a loss.
///
/// A run lasts through outages, until the cluster says that its lease is gone. It expires by its own clock, like a lock,
/// only with [`takeover`](crate::Once::takeover), or from its [`next_time`](crate::Once::next_time) on unless runs may
/// [overlap](crate::Once::overlap). Even then its lease is renewed until the run is finished or dropped, so that no
/// other run starts beside it if the cluster has kept the lease.
///
/// Dropping it without [`execute`](Self::execute) or [`finish`](Self::finish) abandons the run.
#[derive(Debug)]
#[must_use = "dropping it abandons the run"]
pub struct JobRun {
    pub(super) guard: LockGuard,
    pub(super) keys: JobKeys,
    pub(super) retention: Option<Duration>,
    pub(super) retry_for: Duration,
    pub(super) warning: Option<String>,
    pub(super) record: RunRecord,
    pub(super) clock: ClusterClock,
    pub(super) _use: HoldUse,
}

impl Deref for JobRun {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}

impl JobRun {
    /// The record of this run as it started.
    #[must_use]
    pub fn record(&self) -> &RunRecord {
        &self.record
    }

    /// For how long the run stays held without a further renewal. Used by `d-engine once`.
    #[doc(hidden)]
    #[must_use]
    pub fn until_expiry(&self) -> Duration {
        self.guard.claim.hold().until_expiry()
    }

    /// Runs `work` [while the run is held](LockGuard::while_held), and [records](Self::finish) its result. If the run is
    /// lost or the client is closed, the work is dropped and the run is abandoned.
    ///
    /// # Errors
    /// `LeaseNotFound` if the run was lost or the client was closed; otherwise the error of the work; otherwise as
    /// [`finish`](Self::finish).
    pub async fn execute<T, E: From<Error> + Display>(&self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        // A closing client also waits until the result is recorded.
        let _running = self.guard.claim.begin_work();
        let Some(result) = self.while_held(work).await else {
            let stop = self.hold_state().check("execute", "run").err().unwrap_or_else(lease_ended);
            // A run that cannot be released expires.
            let _ = self.guard.claim.release("run", None).await;
            return Err(stop.into());
        };
        let outcome = result.as_ref().map(drop).map_err(E::to_string);
        match self.finish(outcome).await {
            Err(error) if result.is_ok() || error.kind() == ErrorKind::LeaseNotFound => Err(error.into()),
            _ => result,
        }
    }

    /// Records the result, and releases the run's lease. Only the first call records anything. It succeeds once the
    /// result is recorded: a release that fails is retried in the background. A closing client still records a success
    /// while it [waits for the work](LockGuard::begin_work). A failure then abandons the run.
    ///
    /// It waits for the call timeout, or for longer with [`retry_for`](crate::Once::retry_for), or else for an hour with
    /// [`takeover`](crate::Once::takeover). After that, or if the future is dropped, the run is no longer held, and the
    /// client keeps trying to record the result for up to an hour, until it is closed.
    ///
    /// # Errors
    /// `LeaseNotFound` if the run was lost; `DeadlineExceeded` if the result is not recorded yet; otherwise as
    /// [`Client::put`].
    pub async fn finish(&self, result: Result<(), String>) -> Result<(), Error> {
        if self.actual_state() == HoldState::Lost(LossReason::Expired) {
            return self.guard.claim.release("run", None).await;
        }
        self.finish_within(result, self.guard.claim.client().call_timeout().max(self.retry_for)).await
    }

    /// Like [`finish`](Self::finish), with a timeout of its own.
    ///
    /// # Errors
    /// The same as for [`finish`](Self::finish).
    pub async fn finish_within(&self, result: Result<(), String>, budget: Duration) -> Result<(), Error> {
        let (claim, begun) = (&self.guard.claim, Moment::now());
        let (client, shared) = (claim.client(), claim.client().shared());
        let (delayed_release, mut recorded) = (shared.claims.delay_release(claim.id), None);
        let (stop, was_held) = (self.check().err(), claim.hold().end(HoldState::Released));
        // A failure after the work was told to stop is usually just that stop, and recording it would prevent a takeover.
        if let Some(stop) = stop.filter(|_| was_held && result.is_err()) {
            drop(delayed_release);
            recorded = Some(Err(stop));
        } else if was_held {
            let recording = self.recording(result);
            let renewals = LeaseKeeper::start(client.clone(), self.lease(), claim.hold().ttl(), begun);
            renewals.hold().defer_expiry(Duration::MAX);
            let task = shared.network.tasks.spawn(async move {
                let _keeps_lease = (delayed_release, renewals);
                recording.retry_until(begun + budget.max(CLEANUP_TIMEOUT)).await
            });
            let waiting = Box::pin(async { tokio::time::timeout(bounded(budget), task).await });
            recorded = Some(match shared.network.tasks.with_runtime(waiting).await {
                Ok(ended) => ended.unwrap_or_else(|_| Err(shared.explain(Error::closed(OPERATION).in_doubt()))),
                Err(_) => Err(not_recorded(budget)),
            });
        } else {
            drop(delayed_release);
        }
        let left = budget.saturating_sub(Moment::now().since(begun)).min(client.call_timeout());
        let released = claim.release("run", Some(left)).await;
        match recorded {
            // The release knows the reason of a loss.
            Some(Err(_)) if self.actual_state().loss().is_some() => released,
            Some(recorded) => recorded,
            None => released,
        }
    }

    fn recording(&self, result: Result<(), String>) -> Recording {
        let (status, error) = match result {
            Ok(()) => (RunStatus::Succeeded, String::new()),
            Err(error) => (RunStatus::Failed, printable(error.as_bytes())),
        };
        Recording {
            client: self.guard.claim.client().clone(),
            keys: self.keys.clone(),
            retention: self.retention,
            hold: Arc::clone(self.guard.claim.hold()),
            holder: self.key(),
            record: RunRecord { ended: Some(self.clock.now()), status, error, ..self.record.clone() },
        }
    }
}

fn not_recorded(budget: Duration) -> Error {
    let message =
        format!("the cluster did not record the result within {budget:?}: it is retried until the client is closed");
    Error::new(OPERATION, ErrorKind::DeadlineExceeded, Outcome::Unknown, message)
}

/// A run's result that is being written to the store. The write is idempotent.
struct Recording {
    client: Client,
    keys: JobKeys,
    retention: Option<Duration>,
    hold: Arc<Hold>,
    /// The key of the run, in the namespace of the client.
    holder: Bytes,
    record: RunRecord,
}

impl Recording {
    async fn retry_until(&self, end: Moment) -> Result<(), Error> {
        let (generation, mut retries) = (self.client.shared().generation(), 0);
        loop {
            self.client.shared().check_generation(OPERATION, generation)?;
            match self.write().await {
                // No retry succeeds while the quota is exceeded, and the run would block the job meanwhile.
                Err(error) if error.kind() == ErrorKind::ResourceExhausted && error.retry_after().is_none() => {
                    return Err(error);
                }
                Err(error) if error.may_be_temporary() && Moment::now() < end => {
                    pause(&self.client, &mut retries).await;
                }
                written => return written,
            }
        }
    }

    async fn write(&self) -> Result<(), Error> {
        let Self { client, keys, retention, hold, holder, record } = self;
        if let Some(key) = hold.key.get().filter(|_| hold.has_lapsed())
            && let KeyState::Lost(reason) = key.verify(client.shared(), &client.deadline(client.call_timeout())).await?
        {
            return Err(reason.error(OPERATION, "run"));
        }
        // A cluster that was rolled back can give another run the same key and revision.
        let still_held = Txn::new()
            .when(Compare::create_revision(holder, Relation::Equal, record.token.revision))
            .when(Compare::value(holder, Relation::Equal, &record.holder));
        let client = client.within(client.call_timeout());
        let (mut key, mut replaces, mut value) = (&keys.record, record.token.revision, record.encode());
        // If an overlapping run has replaced the record, the result goes into the history. The timeout ends the loop.
        loop {
            let write = Txn::new()
                .when(Compare::mod_revision(key, Relation::Equal, replaces))
                .then(store(key, value, *retention))
                .otherwise(Op::get(&keys.history));
            let response = client.txn(still_held.clone().then(Op::txn(write))).await?;
            let Some(TxnResult::Txn(write)) = response.results.first() else {
                return Err(LossReason::KeyDeleted.error(OPERATION, "run"));
            };
            let Some(TxnResult::Get(GetResponse { kv: Some(stored), .. })) = write.results.first() else {
                return Ok(());
            };
            let mut history = History::decode(&stored.value);
            history.finish(record);
            (key, replaces, value) = (&keys.history, stored.mod_revision, history.encode());
        }
    }
}
