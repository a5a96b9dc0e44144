//! The operations that a pipeline has in flight, by ID.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hasher};

use d_engine_proto::v1;
use futures_util::future::AbortHandle;
use tokio::time::Instant;
use tracing::Span;

use super::calls::SlowPathCall;
use crate::consensus::OperationTag;
use crate::engine::Deadline;
use crate::engine::auth::audit::AuditEvent;
use crate::engine::operation::Query;
use crate::limits::{PIPELINE_BYTES_MAX, PIPELINE_OPERATIONS_MAX, PIPELINE_RETURNING_MAX};
use crate::trace;

/// After a burst, a nearly empty table shrinks to the capacity for this many operations.
const RETAINED_CAPACITY: usize = 256;

/// The data that metrics, traces and the audit log need when an operation completes.
pub(crate) struct Telemetry {
    /// The name of the equivalent unary gRPC method, such as `Kv/Get`.
    pub(crate) method: &'static str,
    /// When the operation began.
    pub(crate) began: Instant,
    /// Set only if the operation is traced or audited, which is rare.
    trace_and_audit: Option<Box<TraceAndAudit>>,
}

struct TraceAndAudit {
    request_span: Span,
    proposal_span: Span,
    event: Option<Box<AuditEvent>>,
}

impl Default for TraceAndAudit {
    fn default() -> Self {
        Self { request_span: Span::none(), proposal_span: Span::none(), event: None }
    }
}

impl Telemetry {
    pub(super) fn new(method: &'static str, began: Instant, parent: Option<&v1::TraceContext>) -> Self {
        let request_span = trace::call(method, parent);
        let trace_and_audit =
            (!request_span.is_disabled()).then(|| Box::new(TraceAndAudit { request_span, ..TraceAndAudit::default() }));
        Self { method, began, trace_and_audit }
    }

    pub(super) fn set_audit_event(&mut self, event: Box<AuditEvent>) {
        self.trace_and_audit.get_or_insert_default().event = Some(event);
    }

    /// Takes the audit event, so that it is written only once.
    pub(super) fn take_audit_event(&mut self) -> Option<Box<AuditEvent>> {
        self.trace_and_audit.as_mut()?.event.take()
    }

    pub(super) fn span(&self) -> Span {
        self.trace_and_audit.as_ref().map_or_else(Span::none, |trace_and_audit| trace_and_audit.request_span.clone())
    }

    /// Begins the span that covers a write's Raft proposal. Returns that span's trace context, if the write is traced.
    pub(super) fn begin_proposal(mut self) -> (Self, Option<v1::TraceContext>) {
        let context = self.trace_and_audit.as_mut().and_then(|trace_and_audit| {
            trace_and_audit.proposal_span = trace_and_audit.request_span.in_scope(trace::propose);
            trace::context(&trace_and_audit.proposal_span)
        });
        (self, context)
    }

    pub(super) fn record_result(&self, code: &'static str) {
        if let Some(trace_and_audit) = &self.trace_and_audit {
            trace::ended(&trace_and_audit.request_span, code);
        }
    }
}

/// An operation in flight.
pub(super) struct PendingOperation {
    /// Distinguishes this operation from earlier ones with the same ID. Set by [`OperationTable::insert`].
    pub(super) serial: u64,
    pub(super) deadline: Deadline,
    pub(super) telemetry: Telemetry,
    /// The size that counts towards [`PIPELINE_BYTES_MAX`].
    pub(super) bytes: usize,
    /// Whether this is a write whose response contains values, and so may reach the maximum response size.
    pub(super) returns_values: bool,
    /// The key of an increment. It is kept because the response reports the key's remaining TTL.
    pub(super) counter_key: Option<Box<[u8]>>,
    pub(super) stage: Stage,
}

impl PendingOperation {
    pub(super) fn new(deadline: Deadline, telemetry: Telemetry, bytes: usize, stage: Stage) -> Self {
        Self { serial: 0, deadline, telemetry, bytes, returns_values: false, counter_key: None, stage }
    }
}

/// The stage of an operation in flight.
#[derive(Default)]
pub(super) enum Stage {
    /// A read that waits for its read barrier, for the store to apply more entries, or for memory for its response.
    Read(Query),
    /// A write that waits to be proposed, or for the state machine's reply. It is the default only so that `mem::take`
    /// has a placeholder to leave behind.
    #[default]
    Write,
    /// A call that waits for running calls to finish, because their number is limited.
    Queued(Box<SlowPathCall>),
    /// A running call, which enforces its own deadline.
    Running {
        handle: AbortHandle,
        /// Whether the call is read-only, so that it can be dropped at any time.
        cancellable: bool,
    },
}

/// Hashes IDs by multiplying with a random odd factor: clients choose the IDs, and must not be able to cause
/// collisions.
#[derive(Clone, Copy)]
struct IdHasher(u64);

impl Default for IdHasher {
    fn default() -> Self {
        Self(fastrand::u64(..) | 1)
    }
}

impl BuildHasher for IdHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for IdHasher {
    fn write_u64(&mut self, id: u64) {
        // The higher a bit of the product, the more bits of the id it depends on; the hash table picks its bucket by
        // the lowest bits. So the bytes are swapped.
        self.0 = self.0.wrapping_mul(id).swap_bytes();
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte) + 1));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
pub(super) struct OperationTable {
    operations: HashMap<u64, PendingOperation, IdHasher>,
    /// The sum of the sizes of all operations.
    bytes: usize,
    returning_values: usize,
    last_serial: u64,
}

impl OperationTable {
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether another operation may begin. The limit on writes that return values bounds the memory of responses.
    pub(super) fn has_room(&self) -> bool {
        self.operations.len() < PIPELINE_OPERATIONS_MAX
            && self.bytes < PIPELINE_BYTES_MAX
            && self.returning_values < PIPELINE_RETURNING_MAX
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.operations.contains_key(&id)
    }

    pub(super) fn get(&self, id: u64) -> Option<&PendingOperation> {
        self.operations.get(&id)
    }

    /// Adds an operation, whose id must be free, and gives it the next serial.
    pub(super) fn insert(&mut self, id: u64, pending: PendingOperation) -> OperationTag {
        self.last_serial += 1;
        let serial = self.last_serial;
        self.bytes += pending.bytes;
        self.returning_values += usize::from(pending.returns_values);
        self.operations.insert(id, PendingOperation { serial, ..pending });
        OperationTag { id, serial }
    }

    pub(super) fn is_pending(&self, tag: OperationTag) -> bool {
        self.find(tag).is_some()
    }

    /// Unlike [`get`](Self::get), does not return a later operation that reuses the tag's ID.
    pub(super) fn find(&self, tag: OperationTag) -> Option<&PendingOperation> {
        self.operations.get(&tag.id).filter(|pending| pending.serial == tag.serial)
    }

    pub(super) fn find_mut(&mut self, tag: OperationTag) -> Option<&mut PendingOperation> {
        self.operations.get_mut(&tag.id).filter(|pending| pending.serial == tag.serial)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<PendingOperation> {
        let pending = self.operations.remove(&id)?;
        Some(self.subtract_from_totals(pending))
    }

    pub(super) fn remove_by_tag(&mut self, tag: OperationTag) -> Option<PendingOperation> {
        let Entry::Occupied(entry) = self.operations.entry(tag.id) else { return None };
        if entry.get().serial != tag.serial {
            return None;
        }
        let pending = entry.remove();
        Some(self.subtract_from_totals(pending))
    }

    fn subtract_from_totals(&mut self, pending: PendingOperation) -> PendingOperation {
        self.bytes -= pending.bytes;
        self.returning_values -= usize::from(pending.returns_values);
        pending
    }

    /// Removes the operations whose deadline has passed, and returns them with the earliest remaining deadline. Running
    /// calls are skipped, because they enforce their own deadlines. Also shrinks a table that is mostly unused.
    pub(super) fn take_timed_out(&mut self, now: Instant) -> (Vec<(u64, PendingOperation)>, Option<Deadline>) {
        let mut next_deadline = None;
        let is_timed_out = |_: &u64, pending: &mut PendingOperation| {
            if matches!(pending.stage, Stage::Running { .. }) {
                return false;
            }
            if pending.deadline > now {
                next_deadline =
                    Some(next_deadline.map_or(pending.deadline, |next: Deadline| next.min(pending.deadline)));
            }
            pending.deadline <= now
        };
        let timed_out: Vec<_> = self.operations.extract_if(is_timed_out).collect();
        for (_, pending) in &timed_out {
            self.bytes -= pending.bytes;
            self.returning_values -= usize::from(pending.returns_values);
        }
        if self.operations.capacity() > RETAINED_CAPACITY.max(4 * self.operations.len()) {
            self.operations.shrink_to(RETAINED_CAPACITY);
        }
        (timed_out, next_deadline)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn pending(deadline: Deadline) -> PendingOperation {
        let telemetry = Telemetry::new("", deadline, None);
        PendingOperation { returns_values: true, ..PendingOperation::new(deadline, telemetry, 10, Stage::Write) }
    }

    #[test]
    fn stale_tag_does_not_match_a_reused_operation_id() {
        let mut table = OperationTable::default();
        let first = table.insert(7, pending(Instant::now()));
        assert!(table.is_pending(first));
        assert!(table.remove(7).is_some());
        let second = table.insert(7, pending(Instant::now()));
        assert!(!table.is_pending(first) && table.find_mut(first).is_none());
        assert!(table.remove_by_tag(first).is_none());
        assert!(table.remove_by_tag(second).is_some());
        assert_eq!((table.len(), table.bytes, table.returning_values), (0, 0, 0));
    }

    #[test]
    fn take_timed_out_removes_expired_operations_and_returns_next_deadline() {
        let mut table = OperationTable::default();
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        for (id, deadline) in [(1, now), (2, later), (3, later + Duration::from_secs(1))] {
            table.insert(id, pending(deadline));
        }
        let (timed_out, next) = table.take_timed_out(now);
        assert_eq!((timed_out.iter().map(|(id, _)| *id).collect::<Vec<_>>(), next), (vec![1], Some(later)));
        assert_eq!((table.len(), table.bytes, table.returning_values), (2, 20, 2));
    }
}
