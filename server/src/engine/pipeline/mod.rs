//! A *pipeline* is one client's stream of concurrent operations. This module runs the operations, tracks them until
//! their deadlines, and responds to each exactly once.
//!
//! An operation needs no task, timer or wake-up of its own:
//!
//! ```text
//! begin ─┬─ reads that can be served now ─────────────────────────────────┐   one leader lease check per message
//!        ├─ other reads ──► one round for all that wait ──► ready ────────┼─► responses
//!        ├─ writes ──► one message to the proposer ──► one wake-up per entry ┤
//!        └─ the rest ──► a call: its own future ──────────────────────────┘
//! ```
//!
//! A *round* is one read barrier that several reads share. Operations in flight are in a table by ID. Rounds and log
//! entries refer to an operation by its *tag*: the ID and a serial number. Once an operation has completed,
//! been cancelled or timed out, its tag is stale, and any result that arrives for it is dropped.
//!
//! Nothing here blocks or spawns: the pipeline's owner, which reads the client's messages, polls it.

/// Passes a fault point, at which a test may delay or reject the operation, and continues with a closure that gets the
/// pipeline and the operation's telemetry. Without the feature `fault-points`, only the closure's body remains.
macro_rules! pass_fault_point {
    ($pipeline:expr, $point:ident, $id:expr, $op_telemetry:expr, |$this:ident, $telemetry:ident| $resume:expr) => {{
        #[cfg(fault_points)]
        $pipeline.pass_fault_point(crate::faults::$point, $id, $op_telemetry, move |$this, $telemetry| $resume);
        #[cfg(not(fault_points))]
        {
            let ($telemetry, $this) = ($op_telemetry, &mut *$pipeline);
            $resume;
        }
    }};
}

mod answers;
mod calls;
#[cfg(fault_points)]
mod fault_points;
mod reads;
mod table;
mod timer;
mod writes;

use std::collections::VecDeque;
use std::mem;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::{self, Outcome};
use d_engine_proto::{ErrorCode, Revision};
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;
use tracing::Instrument;

use super::operation::{OperationKind, Query, header_of, method_of};
use super::write::admission::AdmittedWrite;
use super::write::{commit_timeout_error, revision_of};
use super::{Deadline, Engine, EngineError, WAITING_FOR_QUORUM, WAITING_IN_QUEUE, deadline_exceeded};
use crate::consensus::{Answer as ProposalResult, CompletionQueue, OperationTag};
use crate::limits::PIPELINE_CALLS_MAX;
pub(crate) use answers::{GRPC_ENVELOPE_BYTES, ResponseBatch, ResponseCount};
use answers::{ReadResult, ResponseBuffer};
use calls::SlowPathCall;
use reads::Reads;
use table::{OperationTable, PendingOperation, Stage, Telemetry};
use timer::Timer;
use writes::HeldWrites;

/// A client error after which responses could no longer be matched to operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolViolation {
    /// An operation with the id 0.
    #[error("an operation has no id: give each operation a unique id greater than 0")]
    NoId,
    #[error("operation {id} is already in flight: reuse an id only after its response has arrived")]
    InFlight { id: u64 },
}

/// The operations of one caller. Dropping it cancels those that can still be cancelled.
pub(crate) struct Pipeline {
    engine: Engine,
    table: OperationTable,
    reads: Reads,
    /// When the client's current message arrived.
    now: Instant,
    /// Writes to be proposed, in the order of the serial numbers of their tags.
    writes: Vec<(OperationTag, AdmittedWrite)>,
    /// Spare capacity for encoding commands. Each encoded command is split off, so the buffer's length stays 0.
    buffer: BytesMut,
    /// Writes that are not proposed until all overdue leases and sessions have expired.
    held_writes: Option<HeldWrites>,
    /// Collects the replies to the proposed writes.
    completion_queue: CompletionQueue,
    applied: Vec<(OperationTag, ProposalResult)>,
    /// Operations that wait for a free slot in `calls`.
    queued_calls: VecDeque<OperationTag>,
    /// The running calls, at most `calls_max`.
    calls: FuturesUnordered<Abortable<CallFuture>>,
    calls_max: usize,
    timer: Timer,
    responses: ResponseBuffer,
    #[cfg(fault_points)]
    paused: fault_points::Paused,
}

type CallFuture = BoxFuture<'static, (OperationTag, Result<Reply, EngineError>)>;

impl Pipeline {
    pub(crate) fn new(engine: Engine) -> Self {
        let now = Instant::now();
        Self {
            reads: Reads::new(engine.inner.kv.revisions()),
            engine,
            table: OperationTable::default(),
            now,
            writes: Vec::new(),
            buffer: BytesMut::new(),
            held_writes: None,
            completion_queue: CompletionQueue::default(),
            applied: Vec::new(),
            queued_calls: VecDeque::new(),
            calls: FuturesUnordered::new(),
            calls_max: PIPELINE_CALLS_MAX,
            timer: Timer::new(now),
            responses: ResponseBuffer::default(),
            #[cfg(fault_points)]
            paused: fault_points::Paused::new(),
        }
    }

    /// Sets how many calls may run at once. The default is [`PIPELINE_CALLS_MAX`].
    pub(crate) fn set_slow_path_concurrency(&mut self, calls_max: usize) {
        self.calls_max = calls_max;
    }

    /// Whether another operation may begin.
    pub(crate) fn has_room(&self) -> bool {
        self.table.has_room() && !self.is_output_full()
    }

    pub(crate) fn bytes_in_flight(&self) -> usize {
        self.table.bytes()
    }

    pub(crate) fn is_output_full(&self) -> bool {
        self.responses.is_full()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.table.len() == 0 && self.responses.is_empty()
    }

    /// Records the arrival of a message of operations, and returns its time. Its reads must not rely on a check of
    /// the leader lease that was made before they arrived.
    pub(crate) fn record_message_arrival(&mut self) -> Instant {
        self.reads.clear_cached_lease_check_and_header();
        self.now = Instant::now();
        self.now
    }

    /// Begins an operation of `bytes` bytes, which must complete within `timeout`. Its response is queued at once, or
    /// by a later [`poll`](Self::poll).
    ///
    /// # Errors
    /// If the operation violates the protocol. The pipeline is unusable after that.
    pub(crate) fn begin(
        &mut self,
        operation: v1::Operation,
        bytes: usize,
        timeout: Duration,
    ) -> Result<(), ProtocolViolation> {
        let v1::Operation { id, request, trace, forward, timeout_us: _ } = operation;
        if id == 0 {
            return Err(ProtocolViolation::NoId);
        }
        if matches!(request, Some(v1::operation::Request::Cancel(_))) {
            self.cancel(id);
            return Ok(());
        }
        if self.table.contains(id) {
            return Err(ProtocolViolation::InFlight { id });
        }
        // A request that only a newer version knows is decoded as a missing one.
        let Some(request) = request else {
            let error = EngineError::unknown_operation();
            self.queue_response(id, Telemetry::new("unknown", self.now, trace.as_ref()), Err(error));
            return Ok(());
        };
        let deadline = self.now + timeout;
        let telemetry = Telemetry::new(method_of(&request), self.now, trace.as_ref());
        // A client sets `forward` if it cannot reach the leader.
        if forward && self.engine.must_forward(&request) {
            self.queue_call(id, telemetry, SlowPathCall::Forwarded(request), bytes, deadline);
            return Ok(());
        }
        pass_fault_point!(self, RECEIVED, id, telemetry, |this, telemetry| match OperationKind::of(request) {
            OperationKind::Command(command) => this.begin_write(id, telemetry, command, bytes, deadline),
            OperationKind::Query(query) => this.begin_read(id, telemetry, query, bytes, deadline),
            OperationKind::Other(request) =>
                this.queue_call(id, telemetry, SlowPathCall::Other(request), bytes, deadline),
        });
        Ok(())
    }

    /// As [`begin`](Self::begin), for a get without a trace. Gets are frequent enough to justify a fast path.
    pub(crate) fn get(
        &mut self,
        id: u64,
        request: v1::GetRequest,
        bytes: usize,
        timeout: Duration,
    ) -> Result<(), ProtocolViolation> {
        if id == 0 {
            return Err(ProtocolViolation::NoId);
        }
        if self.table.contains(id) {
            return Err(ProtocolViolation::InFlight { id });
        }
        let parent_trace = None;
        let (telemetry, deadline) = (Telemetry::new("Kv/Get", self.now, parent_trace), self.now + timeout);
        pass_fault_point!(self, RECEIVED, id, telemetry, |this, telemetry| this.begin_read(
            id,
            telemetry,
            Query::Get(request),
            bytes,
            deadline
        ));
        Ok(())
    }

    /// Responds to an operation with an error. Only its id and the kind of its request are read.
    pub(crate) fn reject(&mut self, operation: v1::Operation, error: EngineError) -> Result<(), ProtocolViolation> {
        let (id, method) = (operation.id, operation.request.as_ref().map_or("", method_of));
        if method.is_empty() || id == 0 || self.table.contains(id) {
            // `begin` handles a cancellation, a missing request and a protocol violation
            // before it uses the size or the timeout.
            let (bytes, timeout) = (0, Duration::ZERO);
            return self.begin(operation, bytes, timeout);
        }
        let (accessed_keys, parent_trace) = (None, None);
        self.engine.audit_permission_check(method, accessed_keys, Err(&error));
        self.queue_response(id, Telemetry::new(method, self.now, parent_trace), Err(error));
        Ok(())
    }

    fn begin_read(&mut self, id: u64, mut telemetry: Telemetry, query: Query, bytes: usize, deadline: Deadline) {
        if let Some(event) = self.engine.audit_event(telemetry.method, Some(query.keys())) {
            telemetry.set_audit_event(event);
        }
        match self.reads.begin(&self.engine, &query, self.responses.is_full()) {
            reads::ReadAttempt::Done(result) => self.push_read_result(id, telemetry, result),
            reads::ReadAttempt::Blocked(wait) => {
                let stage = Stage::Read(query.into_owned());
                let tag = self.insert(id, PendingOperation::new(deadline, telemetry, bytes, stage));
                self.reads.park(tag, deadline, wait);
            }
            reads::ReadAttempt::NeedsVersions => {
                self.queue_call(id, telemetry, SlowPathCall::HistoricalRead(query.into_owned()), bytes, deadline);
            }
        }
    }

    fn queue_call(&mut self, id: u64, telemetry: Telemetry, call: SlowPathCall, bytes: usize, deadline: Deadline) {
        let stage = Stage::Queued(Box::new(call));
        let tag = self.insert(id, PendingOperation::new(deadline, telemetry, bytes, stage));
        self.queued_calls.push_back(tag);
    }

    fn insert(&mut self, id: u64, pending: PendingOperation) -> OperationTag {
        self.timer.add_deadline(pending.deadline);
        self.table.insert(id, pending)
    }

    /// Cancels an operation if it has had no effect and can still be stopped. Any other ID is ignored.
    fn cancel(&mut self, id: u64) {
        let cancelled = match self.table.get(id) {
            Some(PendingOperation { stage: Stage::Read(_) | Stage::Queued(_), .. }) => true,
            // `withdraw` succeeds only if no log entry may hold the write yet.
            Some(PendingOperation { stage: Stage::Write, serial, .. }) => self.completion_queue.withdraw(*serial),
            Some(PendingOperation { stage: Stage::Running { handle, cancellable: true }, .. }) => {
                handle.abort();
                true
            }
            Some(PendingOperation { stage: Stage::Running { .. }, .. }) | None => false,
        };
        if cancelled && let Some(pending) = self.table.remove(id) {
            let detail = v1::ErrorDetail::of(ErrorCode::Cancelled, Outcome::NotApplied);
            let message = "the operation was cancelled".to_owned();
            let error = v1::OperationError { detail: Some(detail), message };
            self.responses.push_reply(id, pending.telemetry, &Reply::Error(error));
        }
    }

    /// Drives all operations, and collects their responses while the output buffer has space.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        loop {
            self.propose();
            self.reads.start_waits(&self.engine, &self.table);
            self.poll_writes(context);
            self.reads.poll(context);
            while let Some((reads, error)) = self.reads.next_failed() {
                reads.into_iter().for_each(|tag| self.complete_operation(tag, Err(error.clone())));
            }
            self.serve_ready_reads();
            // This is polled last, since reads that were just tried may be waiting for a revision now.
            self.reads.poll_revision_waiters(context);
            self.serve_ready_reads();
            self.poll_calls(context);
            #[cfg(fault_points)]
            if self.poll_paused(context) {
                continue;
            }
            let timer_fired = self.poll_deadlines(context);
            // Completed operations may have unblocked others, which have to be polled too.
            if !timer_fired && !self.reads.has_work_to_start() && !self.has_writes_to_propose() {
                break;
            }
        }
        // The term may change before the next poll.
        self.reads.clear_cached_lease_check_and_header();
    }

    pub(crate) fn take_response_batch(&mut self) -> Option<ResponseBatch> {
        self.responses.take()
    }

    fn serve_ready_reads(&mut self) {
        while !self.is_output_full()
            && let Some((tag, read_time)) = self.reads.next_ready()
        {
            let Some(PendingOperation { stage: Stage::Read(query), deadline, .. }) = self.table.find(tag) else {
                continue;
            };
            match self.reads.read(&self.engine, query, read_time) {
                reads::ReadAttempt::Done(result) => {
                    if let Some(pending) = self.table.remove_by_tag(tag) {
                        self.push_read_result(tag.id, pending.telemetry, result);
                    }
                }
                reads::ReadAttempt::Blocked(wait) => self.reads.park(tag, *deadline, wait),
                reads::ReadAttempt::NeedsVersions => {
                    if let Some(PendingOperation { stage, .. }) = self.table.find_mut(tag)
                        && let Stage::Read(query) = mem::take(stage)
                    {
                        *stage = Stage::Queued(Box::new(SlowPathCall::HistoricalRead(query)));
                        self.queued_calls.push_back(tag);
                    }
                }
            }
        }
    }

    /// Starts queued calls while there are free slots, and collects their responses.
    fn poll_calls(&mut self, context: &mut Context<'_>) {
        loop {
            while self.calls.len() < self.calls_max
                && let Some(tag) = self.queued_calls.pop_front()
            {
                self.start_call(tag);
            }
            match self.calls.poll_next_unpin(context) {
                // The call was aborted by `cancel`, which has already responded to the operation.
                Poll::Ready(Some(Err(_))) => {}
                Poll::Ready(Some(Ok((tag, result)))) => self.complete_operation(tag, result),
                Poll::Ready(None) | Poll::Pending => return,
            }
            // Stop collecting, because responses in the output buffer do not count against the node's limit on response
            // memory. The owner polls again once it has sent them.
            if self.is_output_full() {
                return;
            }
        }
    }

    /// Starts the queued call of an operation, if it is still in flight.
    fn start_call(&mut self, tag: OperationTag) {
        let Some(PendingOperation { stage, deadline, telemetry, .. }) = self.table.find_mut(tag) else { return };
        let (handle, registration) = AbortHandle::new_pair();
        if let Stage::Queued(call) = mem::take(stage) {
            *stage = Stage::Running { handle, cancellable: call.is_read() };
            let run = call.run(self.engine.clone(), *deadline).instrument(telemetry.span());
            let response = run.map(move |result| (tag, result)).boxed();
            self.calls.push(Abortable::new(response, registration));
        }
    }

    /// Fails the operations whose deadline has passed. Returns whether the timer fired: then it must be polled again,
    /// to register the waker for the next deadline.
    fn poll_deadlines(&mut self, context: &mut Context<'_>) -> bool {
        if self.timer.poll(context).is_pending() {
            return false;
        }
        self.check_deadlines(Instant::now());
        true
    }

    #[cfg(test)]
    pub(super) fn reads_awaiting_revision(&self) -> usize {
        self.reads.revision_waiters.len()
    }

    /// Fails each timed-out operation with an error for the stage that it was in, and updates the timer.
    fn check_deadlines(&mut self, now: Instant) {
        let (timed_out, earliest) = self.table.take_timed_out(now);
        self.reads.drop_stale_revision_waiters(&self.table);
        self.timer.earliest_deadline = earliest;
        self.timer.last_checked = now;
        for (id, pending) in timed_out {
            let error = match &pending.stage {
                Stage::Read(query) => {
                    let min_revision = Revision(query.options().min_revision);
                    let applied = self.engine.revision();
                    if min_revision > applied {
                        self.engine.revision_not_applied_error(min_revision)
                    } else {
                        deadline_exceeded(WAITING_FOR_QUORUM)
                    }
                }
                Stage::Queued(_) => deadline_exceeded(WAITING_IN_QUEUE),
                // A write that can still be withdrawn is in no log entry, so it certainly had no effect.
                Stage::Write if self.completion_queue.withdraw(pending.serial) => deadline_exceeded(WAITING_IN_QUEUE),
                // This error tells the client that the outcome is unknown.
                Stage::Write | Stage::Running { .. } => commit_timeout_error(),
            };
            self.queue_response(id, pending.telemetry, Err(error));
        }
        if self.is_idle() {
            // Frees the memory of a burst: the timer fires once more after the last operation.
            (self.writes, self.applied, self.queued_calls) = Default::default();
            self.completion_queue.shrink();
            self.reads.shrink();
        }
    }

    /// Responds to an operation, if it is still in flight.
    fn complete_operation(&mut self, tag: OperationTag, result: Result<Reply, EngineError>) {
        if let Some(pending) = self.table.remove_by_tag(tag) {
            pass_fault_point!(self, BEFORE_REPLY, tag.id, pending.telemetry, |this, telemetry| this
                .queue_response(tag.id, telemetry, result));
        }
    }

    /// Writes the audit event of an operation that is not in the table, and adds its response to the output buffer.
    fn queue_response(&mut self, id: u64, mut telemetry: Telemetry, result: Result<Reply, EngineError>) {
        if let Some(event) = telemetry.take_audit_event() {
            let outcome = result.as_ref().map(|reply| revision_of(header_of(reply).as_ref()));
            self.engine.write_audit_event(Some(event), outcome);
        }
        self.responses.push_reply(id, telemetry, &result.unwrap_or_else(|error| error_reply(&error)));
    }

    /// As [`queue_response`](Self::queue_response), for a read that was tried against the in-memory store.
    fn push_read_result(&mut self, id: u64, mut telemetry: Telemetry, result: Result<ReadResult, EngineError>) {
        if let Some(event) = telemetry.take_audit_event() {
            self.engine.write_audit_event(Some(event), result.as_ref().map(|_| self.engine.revision()));
        }
        pass_fault_point!(self, BEFORE_REPLY, id, telemetry, |this, telemetry| match result {
            Ok(found) => this.responses.push_read_result(id, telemetry, &found),
            Err(error) => this.responses.push_reply(id, telemetry, &error_reply(&error)),
        });
    }
}

fn error_reply(error: &EngineError) -> Reply {
    Reply::Error(v1::OperationError { detail: Some(error.detail()), message: error.to_string() })
}
