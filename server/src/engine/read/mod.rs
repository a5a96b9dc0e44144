//! The read path. A read first passes the read barrier of its consistency (`ReadIndex`, the leader lease, or none). It
//! is then served from memory if it is at the current revision, and from the history on disk if it is at a past one.

mod history;
pub(super) mod joining;
pub(super) mod local;
pub(super) mod responses;
pub(super) mod rule;
pub(super) mod watches;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_proto::v1::answer::Reply;
use d_engine_proto::{Revision, v1};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;

use crate::consensus::{Consensus, Role};
use crate::engine::read::responses::{MemoryAllowance, ResponseMemory};
use crate::engine::read::rule::{ReadAction, ReadBlocker, ReadTime, next_read_action};
use crate::engine::{
    Deadline, Engine, EngineError, WAITING_FOR_QUORUM, WAITING_IN_QUEUE, availability, deadline_exceeded,
};
use crate::limits::CALL_TIMEOUT_DEFAULT;
use crate::state_machine::kv::{AccessesKeys, KvError, PastRevision, PastStore, ReadError, ReadPoint, Store};
use crate::storage::versions::KeyVersion;

const ABORTED: &str = "the read was aborted";
/// Completes the error message "timed out while waiting for".
const WAITING_FOR_HISTORY: &str = "the history to be read";

impl Engine {
    /// Reads a range with the functions in `read`. While there is no leader, retries until the deadline.
    pub(super) async fn read_with_retry<Request, Response, T>(
        &self,
        consistency: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
        request: Request,
        read: RangeRead<Request, Response, T>,
    ) -> Result<T, EngineError>
    where
        Request: AccessesKeys + Clone + Send + 'static,
        Response: 'static,
        T: Send + 'static,
    {
        self.check_running()?;
        self.retry_while_not_applied(deadline, || {
            self.read_range(consistency, options, deadline, request.clone(), read.clone())
        })
        .await
    }

    /// Reads on a blocking thread, unless the response is small: the other tasks of this thread, heartbeats included,
    /// must not wait.
    async fn read_range<Request, Response, T>(
        &self,
        consistency: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
        request: Request,
        read: RangeRead<Request, Response, T>,
    ) -> Result<T, EngineError>
    where
        Request: AccessesKeys + Send + 'static,
        Response: 'static,
        T: Send + 'static,
    {
        let point = self.wait_for_read_point(consistency, options, deadline).await?.0;
        let permitted = match &point {
            ReadPoint::Current(store) => self.authorize_key_access(store, &request),
            ReadPoint::Past(_) => self.inner.kv.with_store(|store| self.authorize_key_access(store, &request)),
        };
        self.write_audit_event(
            self.audit_event("Kv/Range", Some(&request)),
            permitted.as_ref().map(|_| self.revision()),
        );
        permitted?;
        let RangeRead { evaluate_current, evaluate_past, build_response, is_small, allowance } = read;
        match point {
            ReadPoint::Current(store) => {
                let header = self.header(store.revision());
                let read = move || {
                    evaluate_current(&store, &request, &allowance).map(|response| build_response(header, response))
                };
                if is_small {
                    return Ok(read()?);
                }
                self.read_blocking(&self.inner.range_slots, deadline, move |_, _| Ok(read()?)).await
            }
            ReadPoint::Past(revision) => {
                let header = self.header(self.revision());
                let read = move |store: &PastStore| {
                    evaluate_past(store, &request, &allowance).map(|response| build_response(header, response))
                };
                self.read_past(revision, is_small, deadline, read).await
            }
        }
    }

    /// Reads at a past revision: on this thread if it is of one key and needs no disk, otherwise on a blocking thread.
    pub(super) async fn read_past<T: Send + 'static>(
        &self,
        revision: PastRevision,
        is_one_key: bool,
        deadline: Deadline,
        read: impl Fn(&PastStore) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let store = revision.into_memory_only_store();
        if is_one_key {
            match read(&store) {
                // The read needs the disk, which a memory-only store does not access.
                Err(ReadError::GivenUp) => {}
                done => return done.map_err(past_read_error),
            }
        }
        let read = move |timeout, caller| read(&store.allow_disk_reads(timeout, Some(caller)));
        self.read_blocking(&self.inner.past_range_slots, deadline, read).await
    }

    /// Reads from the disk for a pipeline. A pipeline is not polled while its client reads nothing, and a read that is
    /// not polled would hold up the queues for threads and memory. So the read gets its own task, which stores a large
    /// response where the memory pool can drop it.
    pub(super) async fn read_for_pipeline<F: Future<Output = Result<Reply, EngineError>> + Send>(
        &self,
        read: impl Fn(Self) -> F + Send + Sync + 'static,
        deadline: Deadline,
    ) -> Result<Reply, EngineError> {
        let engine = self.clone();
        let reading = async move {
            let read = || read(engine.clone());
            let cost_of = |reply: &Reply| ResponseMemory::if_large(reply.encoded_len());
            let (reply, permit) = engine.response_pools().read(deadline, read, cost_of).await?;
            let reply = Arc::new(Mutex::new(Some(reply)));
            if let Some(permit) = &permit {
                let reply = Arc::clone(&reply);
                // The pool calls this closure to free the response if the client stalls.
                permit.begin_sending(move || *reply.lock() = None);
            }
            Ok::<_, EngineError>((reply, permit))
        };
        // Dropping the `JoinSet` cancels the read.
        let mut task = JoinSet::new();
        task.spawn(reading.in_current_span());
        let (reply, _permit) =
            task.join_next().await.and_then(Result::ok).ok_or_else(|| self.unavailable(ABORTED))??;
        let reply = reply.lock().take();
        reply.ok_or_else(|| self.unavailable("the client read too slowly while other requests needed the memory"))
    }

    /// Reads a value that a range read at `revision` has left on disk (*deferred*) to save memory. Blocks on the disk.
    pub(crate) fn read_deferred(&self, revision: Revision, version: &KeyVersion) -> Result<KeyVersion, EngineError> {
        let ReadPoint::Past(past) = self.inner.kv.at(revision)? else { return Err(self.unavailable(ABORTED)) };
        let caller_alive = None;
        past.into_memory_only_store()
            .allow_disk_reads(CALL_TIMEOUT_DEFAULT, caller_alive)
            .read_deferred(version)
            .map_err(past_read_error)
    }

    /// Reads on a blocking thread, once one of the `slots` is free. `read` gets the caller's remaining time, and a weak
    /// reference that can no longer be upgraded once the caller has stopped waiting.
    async fn read_blocking<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        deadline: Deadline,
        read: impl FnOnce(Duration, Weak<()>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let Ok(Ok(slot)) = tokio::time::timeout_at(deadline, Arc::clone(slots).acquire_owned()).await else {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let caller_alive = Arc::new(());
        let caller = Arc::downgrade(&caller_alive);
        // The slot is released only when this task receives the result, so that results cannot pile up before they are
        // charged to the memory pool.
        let reading = crate::work::spawn_blocking(move || (read(timeout, caller), slot));
        match tokio::time::timeout_at(deadline, reading).await {
            Ok(Ok((result, _slot))) => result.map_err(past_read_error),
            Ok(Err(_)) => Err(self.unavailable(ABORTED)),
            Err(_) => Err(deadline_exceeded(WAITING_FOR_HISTORY)),
        }
    }

    /// Passes the read barrier of `consistency`, and waits until nothing else blocks the read. Returns where to read,
    /// and the store time of the read.
    pub(super) async fn wait_for_read_point(
        &self,
        consistency: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
    ) -> Result<(ReadPoint, ReadTime), EngineError> {
        let read_time = read_barrier(self.consensus(), consistency, deadline).await?;
        loop {
            let store = self.inner.kv.current();
            match next_read_action(&store, options, read_time) {
                ReadAction::Wait(blocker) => self.wait_for(blocker, deadline).await?,
                ReadAction::ReadVersions => {
                    self.check_has_joined(&store)?;
                    // The requested revision may have been ahead of `store`, and be the current one by now. Then the
                    // loop checks the current store again.
                    if let past @ ReadPoint::Past(_) = self.inner.kv.at(Revision(options.revision))? {
                        return Ok((past, read_time));
                    }
                }
                ReadAction::Serve | ReadAction::NotJoined => {
                    // This rejects `NotJoined`, except for a read by the embedding application in a new cluster.
                    self.check_has_joined(&store)?;
                    return Ok((ReadPoint::Current(store), read_time));
                }
            }
        }
    }

    /// Waits until the store has reached the read's minimum revision, or has removed the leases and sessions that had
    /// expired at the read's store time, whichever `blocker` names.
    pub(super) async fn wait_for(&self, blocker: ReadBlocker, deadline: Deadline) -> Result<(), EngineError> {
        match blocker {
            ReadBlocker::Revision(minimum) => self.wait_for_revision(minimum, deadline).await,
            ReadBlocker::Expiry(now) => self.wait_for_expiry(now, deadline).await,
        }
    }

    pub(super) fn check_running(&self) -> Result<(), EngineError> {
        if self.inner.stopped.load(Ordering::Acquire) { Err(self.unavailable("it has stopped")) } else { Ok(()) }
    }

    pub(super) fn effective_consistency(&self, requested: v1::Consistency) -> Result<v1::Consistency, EngineError> {
        self.check_running()?;
        self.inner.config.read_policy.choose(requested)
    }

    pub(super) async fn wait_for_revision(&self, minimum: Revision, deadline: Deadline) -> Result<(), EngineError> {
        let mut revisions = self.inner.kv.revisions();
        if *revisions.borrow() >= minimum {
            return Ok(());
        }
        match tokio::time::timeout_at(deadline, revisions.wait_for(|applied| *applied >= minimum)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(self.unavailable("it is shutting down")),
            Err(_) => Err(self.revision_not_applied_error(minimum)),
        }
    }

    pub(super) fn revision_not_applied_error(&self, minimum: Revision) -> EngineError {
        let applied = *self.inner.kv.revisions().borrow();
        EngineError::Behind { node: self.inner.consensus.node_id(), applied, minimum }
    }
}

/// The functions that evaluate a range read against the current or a past state, and that build its response.
/// `Response` is the result of the evaluation, and `T` is that result combined with the response header.
pub(super) struct RangeRead<Request, Response, T> {
    pub(super) evaluate_current: fn(&Store, &Request, &MemoryAllowance) -> Result<Response, KvError>,
    pub(super) evaluate_past: fn(&PastStore, &Request, &MemoryAllowance) -> Result<Response, ReadError>,
    pub(super) build_response: fn(Option<v1::ResponseHeader>, Response) -> T,
    /// Whether the read is cheap enough to run without a blocking thread.
    pub(super) is_small: bool,
    pub(super) allowance: MemoryAllowance,
}

impl<Request, Response, T> Clone for RangeRead<Request, Response, T> {
    fn clone(&self) -> Self {
        Self { allowance: self.allowance.clone(), ..*self }
    }
}

/// The read barrier: waits until a read with this consistency may access the store, and returns the read's store time.
pub(super) async fn read_barrier(
    consensus: &Consensus,
    consistency: v1::Consistency,
    deadline: Deadline,
) -> Result<ReadTime, EngineError> {
    let confirmed = async {
        if consistency == v1::Consistency::Eventual {
            return Ok(None);
        }
        if consistency == v1::Consistency::Lease
            && let Some(now) = consensus.confirm_read_by_lease().await?
        {
            return Ok(Some(now));
        }
        consensus.confirm_read().await.map(Some)
    };
    if consistency == v1::Consistency::Lease && consensus.role() != Role::Leader {
        return Err(availability::not_leader(consensus));
    }
    match tokio::time::timeout_at(deadline, confirmed).await {
        Ok(confirmed) => confirmed.map_err(|error| availability::read_error(consensus, error)),
        Err(_) => Err(deadline_exceeded(WAITING_FOR_QUORUM)),
    }
}

fn past_read_error(error: ReadError) -> EngineError {
    match error {
        ReadError::Refused(rejected) => rejected.into(),
        ReadError::Storage(error) => EngineError::Storage(Arc::new(error)),
        ReadError::NotWritten { .. } | ReadError::GivenUp => deadline_exceeded(WAITING_FOR_HISTORY),
    }
}
