//! The reads of a pipeline. A round is one read barrier that all waiting reads share, or one shared wait for leases and
//! sessions to expire. The queues here hold only tags; the reads themselves are in the `OperationTable`.

use std::collections::VecDeque;
use std::mem;
use std::task::{Context, Poll};

use d_engine_proto::Revision;
use d_engine_proto::v1::{self, Consistency};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;

use super::answers::ReadResult;
use super::table::OperationTable;
use crate::consensus::{OperationTag, Role};
use crate::engine::operation::{Query, with_header};
use crate::engine::read::read_barrier;
use crate::engine::read::rule::{ReadAction, ReadBlocker, ReadTime, next_read_action};
use crate::engine::{Deadline, Engine, EngineError, MemoryPermit, ResponseMemory};
use crate::limits::{PIPELINE_OPERATIONS_MAX, PIPELINE_ROUNDS_MAX};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvError, Store, check_response_size};

/// The event that a read waits for.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    /// Space for its response in the output buffer.
    OutputSpace(ReadTime),
    /// A permit from the node's memory pool, because its response is large.
    Memory(ResponseMemory, ReadTime),
    /// The read barrier. A linearizable read needs a quorum's confirmation. A lease read waits here in two cases. If
    /// the leader lease is not valid, it needs that confirmation too. If the leader has not yet applied up to the
    /// commit index that it has sent to followers, it waits for that: a follower may already have shown those entries.
    Barrier(Consistency),
    /// A change of the store: it must reach the read's minimum revision, or expire overdue leases and sessions.
    Store(ReadBlocker, ReadTime),
}

pub(super) enum ReadAttempt {
    Done(Result<ReadResult, EngineError>),
    Blocked(Wait),
    NeedsVersions,
}

/// Whether the leader lease allows a read without waiting.
enum LeaseCheck {
    /// It does, at this store time.
    ReadableAt(StoreTime),
    /// This node leads, but the read has to wait: see [`Wait::Barrier`].
    NeedsBarrier,
    /// This node does not lead, so the read fails with this error.
    NotLeader(EngineError),
}

/// The waiting reads, by their tags, and the state that the reads of one client message share.
pub(super) struct Reads {
    /// The cached response header, and the store revision for which it was built.
    header: Option<(Revision, Option<v1::ResponseHeader>)>,
    /// The cached check of the leader lease. `None` until the first lease read of a message makes the check.
    lease_check: Option<LeaseCheck>,
    /// Reads that have passed their barrier, and can be tried now.
    ready: VecDeque<(OperationTag, ReadTime)>,
    /// Reads that will share the next read barrier.
    awaiting_barrier: Vec<OperationTag>,
    /// Whether a read in `awaiting_barrier` is linearizable. Then the shared barrier must not rely on the leader lease.
    needs_quorum: bool,
    /// Reads that wait until the leases and sessions that are due at `expiry_time` have expired.
    awaiting_expiry: Vec<OperationTag>,
    expiry_time: StoreTime,
    /// The latest deadline of the reads for the next round. The pipeline enforces each operation's own deadline.
    latest_deadline: Option<Deadline>,
    rounds: FuturesUnordered<BoxFuture<'static, Round>>,
    failed: VecDeque<(Vec<OperationTag>, EngineError)>,
    /// Reads that wait until the store reaches their minimum revision.
    pub(super) revision_waiters: Vec<(Revision, OperationTag, ReadTime)>,
    revisions: WatchStream<Revision>,
    /// Reads that wait for memory. Only the first has requested its permit, which `pending_permit` will receive.
    awaiting_memory: VecDeque<(OperationTag, ResponseMemory, ReadTime)>,
    pending_permit: Option<oneshot::Receiver<MemoryPermit>>,
    /// The permit for the first read in `ready`. It is held only until the response is built, because the outgoing
    /// message is charged to the pool separately when it is sent.
    permit: Option<MemoryPermit>,
}

struct Round {
    reads: Vec<OperationTag>,
    read_time: Result<ReadTime, EngineError>,
}

impl Reads {
    pub(super) fn new(revisions: watch::Receiver<Revision>) -> Self {
        Self {
            header: None,
            lease_check: None,
            ready: VecDeque::new(),
            awaiting_barrier: Vec::new(),
            needs_quorum: false,
            awaiting_expiry: Vec::new(),
            expiry_time: StoreTime::default(),
            latest_deadline: None,
            rounds: FuturesUnordered::new(),
            failed: VecDeque::new(),
            revision_waiters: Vec::new(),
            revisions: WatchStream::from_changes(revisions),
            awaiting_memory: VecDeque::new(),
            pending_permit: None,
            permit: None,
        }
    }

    /// Reads that arrive later must not reuse either value: the leader lease may have ended, or the term changed.
    pub(super) fn clear_cached_lease_check_and_header(&mut self) {
        (self.header, self.lease_check) = (None, None);
    }

    /// Serves a read at once if it needs no barrier, unless the output buffer is full.
    pub(super) fn begin(&mut self, engine: &Engine, query: &Query, is_output_full: bool) -> ReadAttempt {
        let read_time = match query.check().and_then(|()| engine.effective_consistency(query.options().consistency())) {
            Ok(Consistency::Eventual) => None,
            Ok(Consistency::Lease) => match self.lease_check.get_or_insert_with(|| check_leader_lease(engine)) {
                LeaseCheck::ReadableAt(now) => Some(*now),
                LeaseCheck::NeedsBarrier => return ReadAttempt::Blocked(Wait::Barrier(Consistency::Lease)),
                LeaseCheck::NotLeader(error) => return ReadAttempt::Done(Err(error.clone())),
            },
            Ok(consistency) => return ReadAttempt::Blocked(Wait::Barrier(consistency)),
            Err(error) => return ReadAttempt::Done(Err(error)),
        };
        if is_output_full {
            ReadAttempt::Blocked(Wait::OutputSpace(read_time))
        } else {
            self.read(engine, query, read_time)
        }
    }

    /// Serves a read from memory once it has passed its barrier, if the store has the requested state.
    pub(super) fn read(&mut self, engine: &Engine, query: &Query, read_time: ReadTime) -> ReadAttempt {
        let kv = &engine.inner.kv;
        match query {
            Query::Get(_) => kv.with_store(|store| self.read_from(store, engine, query, read_time)),
            // These reads may take long, so they use a snapshot: `with_store` blocks the applying of entries.
            _ => self.read_from(&kv.current(), engine, query, read_time),
        }
    }

    fn read_from(&mut self, store: &Store, engine: &Engine, query: &Query, read_time: ReadTime) -> ReadAttempt {
        match next_read_action(store, query.options(), read_time) {
            ReadAction::Serve => {
                if let Err(error) = engine.authorize_key_access(store, query.keys()) {
                    return ReadAttempt::Done(Err(error));
                }
                let header = self.cached_header(store, engine);
                let found = read_in_memory(query, store, header).map_err(EngineError::from);
                // Without a permit for a large response's memory, the result is discarded, and the read runs again once
                // it has one.
                if let Some(cost) = found.as_ref().ok().and_then(ReadResult::cost)
                    && self.permit.take().or_else(|| engine.response_pools().try_acquire(cost)).is_none()
                {
                    return ReadAttempt::Blocked(Wait::Memory(cost, read_time));
                }
                ReadAttempt::Done(found)
            }
            ReadAction::Wait(blocker) => ReadAttempt::Blocked(Wait::Store(blocker, read_time)),
            ReadAction::ReadVersions => ReadAttempt::NeedsVersions,
            // Fail at once, so that the client asks another member.
            ReadAction::NotJoined => ReadAttempt::Done(Err(engine.not_joined_error())),
        }
    }

    fn cached_header(&mut self, store: &Store, engine: &Engine) -> Option<v1::ResponseHeader> {
        match self.header {
            Some((revision, header)) if revision == store.revision() => header,
            _ => {
                let header = engine.header_of(store);
                self.header = Some((store.revision(), header));
                header
            }
        }
    }

    /// Queues an operation of the table until the event that it waits for.
    pub(super) fn park(&mut self, tag: OperationTag, deadline: Deadline, wait: Wait) {
        self.latest_deadline = self.latest_deadline.max(Some(deadline));
        match wait {
            Wait::OutputSpace(read_time) => self.ready.push_back((tag, read_time)),
            Wait::Memory(cost, read_time) => self.awaiting_memory.push_back((tag, cost, read_time)),
            Wait::Barrier(consistency) => {
                self.needs_quorum |= consistency != Consistency::Lease;
                self.awaiting_barrier.push(tag);
            }
            Wait::Store(ReadBlocker::Revision(minimum), read_time) => {
                self.revision_waiters.push((minimum, tag, read_time));
            }
            Wait::Store(ReadBlocker::Expiry(now), _) => {
                self.expiry_time = self.expiry_time.max(now);
                self.awaiting_expiry.push(tag);
            }
        }
    }

    pub(super) fn next_ready(&mut self) -> Option<(OperationTag, ReadTime)> {
        if self.ready.is_empty() {
            // If a memory permit is left over, its read has timed out or was cancelled.
            self.permit = None;
        }
        self.ready.pop_front()
    }

    pub(super) fn next_failed(&mut self) -> Option<(Vec<OperationTag>, EngineError)> {
        self.failed.pop_front()
    }

    pub(super) fn has_work_to_start(&self) -> bool {
        self.is_round_due() || self.should_request_permit()
    }

    fn should_request_permit(&self) -> bool {
        !self.awaiting_memory.is_empty() && self.pending_permit.is_none() && self.permit.is_none()
    }

    fn is_round_due(&self) -> bool {
        let has_waiting_reads = !self.awaiting_barrier.is_empty() || !self.awaiting_expiry.is_empty();
        has_waiting_reads && self.rounds.len() < PIPELINE_ROUNDS_MAX
    }

    /// Requests a permit for the first read that waits for memory. Then begins one round for the reads that wait for a
    /// barrier and one for those that wait for expiry, unless too many rounds are in flight.
    pub(super) fn start_waits(&mut self, engine: &Engine, table: &OperationTable) {
        self.drop_stale_tags(table);
        if self.should_request_permit() {
            while self.awaiting_memory.front().is_some_and(|(tag, ..)| !table.is_pending(*tag)) {
                self.awaiting_memory.pop_front();
            }
            self.pending_permit =
                self.awaiting_memory.front().map(|(_, cost, _)| engine.response_pools().acquire_for_pipeline(*cost));
        }
        if !self.is_round_due() {
            return;
        }
        let deadline = self.latest_deadline.take().unwrap_or_else(Instant::now);
        if !self.awaiting_barrier.is_empty() {
            let reads = mem::take(&mut self.awaiting_barrier);
            let needs_quorum = mem::take(&mut self.needs_quorum);
            let consistency = if needs_quorum { Consistency::Linearizable } else { Consistency::Lease };
            let engine = engine.clone();
            self.rounds.push(Box::pin(async move {
                let read_time = read_barrier(engine.consensus(), consistency, deadline).await;
                Round { reads, read_time }
            }));
        }
        if !self.awaiting_expiry.is_empty() {
            let (reads, now) = (mem::take(&mut self.awaiting_expiry), mem::take(&mut self.expiry_time));
            let engine = engine.clone();
            self.rounds.push(Box::pin(async move {
                let read_time = engine.wait_for_expiry(now, deadline).await.map(|()| Some(now));
                Round { reads, read_time }
            }));
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        if let Some(pending_permit) = &mut self.pending_permit
            && let Poll::Ready(permit) = pending_permit.poll_unpin(context)
        {
            (self.pending_permit, self.permit) = (None, permit.ok());
            if let Some((tag, _, read_time)) = self.awaiting_memory.pop_front() {
                self.ready.push_front((tag, read_time));
            }
        }
        while let Poll::Ready(Some(Round { reads, read_time })) = self.rounds.poll_next_unpin(context) {
            match read_time {
                Ok(read_time) => self.ready.extend(reads.into_iter().map(|tag| (tag, read_time))),
                Err(error) => self.failed.push_back((reads, error)),
            }
        }
    }

    pub(super) fn poll_revision_waiters(&mut self, context: &mut Context<'_>) {
        // Poll until `Pending`, because only that registers the waker for the next revision. No revision is missed: the
        // stream also reports a change that happened before this call.
        while !self.revision_waiters.is_empty()
            && let Poll::Ready(Some(current)) = self.revisions.poll_next_unpin(context)
        {
            let reached = self.revision_waiters.extract_if(.., |(minimum, ..)| *minimum <= current);
            self.ready.extend(reached.map(|(_, tag, read_time)| (tag, read_time)));
        }
    }

    /// Drops reads that timed out or were cancelled while they waited for a revision: that revision may never come, and
    /// until then each new revision wakes the pipeline.
    pub(super) fn drop_stale_revision_waiters(&mut self, table: &OperationTable) {
        self.revision_waiters.retain(|(_, tag, _)| table.is_pending(*tag));
    }

    /// Frees the memory of the queues. Must be called only while no operation is in flight, when any tags left in
    /// the queues are stale.
    pub(super) fn shrink(&mut self) {
        (self.ready, self.awaiting_barrier, self.awaiting_expiry, self.revision_waiters) = Default::default();
        (self.awaiting_memory, self.pending_permit, self.permit) = Default::default();
    }

    /// Bounds the number of stale tags, which operations leave behind when they time out or are cancelled.
    fn drop_stale_tags(&mut self, table: &OperationTable) {
        const QUEUE_LENGTH_MAX: usize = 2 * PIPELINE_OPERATIONS_MAX;
        for tags in [&mut self.awaiting_barrier, &mut self.awaiting_expiry] {
            if tags.len() > QUEUE_LENGTH_MAX {
                tags.retain(|tag| table.is_pending(*tag));
            }
        }
        if self.revision_waiters.len() > QUEUE_LENGTH_MAX {
            self.drop_stale_revision_waiters(table);
        }
        if self.awaiting_memory.len() > QUEUE_LENGTH_MAX {
            self.awaiting_memory.retain(|(tag, ..)| table.is_pending(*tag));
        }
        if self.ready.len() > QUEUE_LENGTH_MAX {
            self.ready.retain(|(tag, _)| table.is_pending(*tag));
        }
    }
}

/// Evaluates a read against `store`. `Get` and `Range`, the most frequent reads, return the store's own key versions,
/// which are later encoded without building a protobuf response first.
fn read_in_memory(query: &Query, store: &Store, header: Option<v1::ResponseHeader>) -> Result<ReadResult, KvError> {
    Ok(match query {
        Query::Get(request) => {
            ReadResult::Key(header, store.current_version(&request.key).map(check_response_size).transpose()?.cloned())
        }
        Query::Range(request) => ReadResult::Page(header, store.page(request)?),
        query => ReadResult::Other(Box::new(with_header(query.evaluate(store)?, header))),
    })
}

fn check_leader_lease(engine: &Engine) -> LeaseCheck {
    match engine.consensus().read_by_lease() {
        Some(now) => LeaseCheck::ReadableAt(now),
        None if engine.consensus().role() != Role::Leader => LeaseCheck::NotLeader(engine.not_leader()),
        None => LeaseCheck::NeedsBarrier,
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn parked_read_is_retried_once_min_revision_is_reached() {
        let revisions = watch::Sender::new(Revision(1));
        let mut reads = Reads::new(revisions.subscribe());
        for minimum in [3, 5, 4] {
            let tag = OperationTag { id: minimum, serial: minimum };
            reads.park(tag, Instant::now(), Wait::Store(ReadBlocker::Revision(Revision(minimum)), None));
        }
        for (current, expected) in [(2, vec![]), (4, vec![3, 4]), (9, vec![5])] {
            revisions.send_replace(Revision(current));
            reads.poll_revision_waiters(&mut Context::from_waker(Waker::noop()));
            let tried: Vec<_> = std::iter::from_fn(|| reads.next_ready()).map(|(tag, _)| tag.id).collect();
            assert_eq!(tried, expected, "at revision {current}");
        }
    }
}
