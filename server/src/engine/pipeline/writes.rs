//! The writes of a pipeline. All admitted writes are proposed as one batch, and each gets its response once its log
//! entry is applied.

use std::mem;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command};
use d_engine_proto::{Revision, puts};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Pipeline;
use super::calls::SlowPathCall;
use super::table::{PendingOperation, Stage, Telemetry};
use crate::consensus::{OperationTag, ProposeError};
use crate::engine::write::admission::{AdmittedWrite, WriteSource};
use crate::engine::write::incremented_key;
use crate::engine::{Deadline, EngineError, WAITING_IN_QUEUE, deadline_exceeded, operation};
use crate::state_machine::kv::{KeyAccess, any_key_access};

/// Commands are encoded into shared buffers of this size, unless a command is larger.
const BUFFER_BYTES: usize = 8 << 10;

/// Writes that are held back until all overdue leases and sessions have expired. A lease or session is *overdue* if its
/// deadline has passed, but the log entry that removes it has not been applied yet.
pub(super) struct HeldWrites {
    writes: Vec<(OperationTag, AdmittedWrite)>,
    expiry_wait: BoxFuture<'static, Result<(), EngineError>>,
}

impl Pipeline {
    pub(super) fn begin_write(
        &mut self,
        id: u64,
        telemetry: Telemetry,
        command: Command,
        bytes: usize,
        deadline: Deadline,
    ) {
        // A write runs as its own future, outside the batch, if admitting it may have to wait for other members: for
        // example, to ask whether their releases support the command.
        if self.engine.admission_may_wait(&command) {
            return self.queue_call(id, telemetry, SlowPathCall::Write(command), bytes, deadline);
        }
        if self.buffer.capacity() == 0 {
            self.buffer.reserve(BUFFER_BYTES);
        }
        // The pipeline limits the writes in flight whose responses contain values, because those may be large. An
        // increment reads its key, but returns only a number.
        let returns_values = !matches!(command, Command::Increment(_))
            && any_key_access(&command, |access| match access {
                KeyAccess::Read(_) => true,
                KeyAccess::Put { .. } | KeyAccess::Increment { .. } | KeyAccess::Delete(_) => false,
            });
        // The response to an increment reports its key's remaining TTL, so remember the key until then.
        let counter_key = incremented_key(&command);
        let ((mut telemetry, trace), audit) = (telemetry.begin_proposal(), OnceLock::new());
        let source = WriteSource::Caller { forwards: false, trace, audit: &audit, buffer: &mut self.buffer };
        let admitted = self.engine.admit(command.into(), source);
        if let Some(event) = audit.into_inner() {
            telemetry.set_audit_event(event);
        }
        match admitted {
            Ok(write) => pass_fault_point!(self, BEFORE_PROPOSE, id, telemetry, |this, telemetry| {
                let pending = PendingOperation {
                    returns_values,
                    counter_key,
                    ..PendingOperation::new(deadline, telemetry, bytes, Stage::Write)
                };
                let tag = this.insert(id, pending);
                this.writes.push((tag, write));
            }),
            Err(error) => self.queue_response(id, telemetry, Err(error)),
        }
    }

    /// Whether writes are queued, and no earlier writes are held back, which they must not overtake.
    pub(super) fn has_writes_to_propose(&self) -> bool {
        !self.writes.is_empty() && self.held_writes.is_none()
    }

    /// Passes the queued writes to the proposer, which batches them into log entries. If a lease or session is overdue,
    /// the writes are held back until it has expired, so that they do not see its keys.
    pub(super) fn propose(&mut self) {
        if !self.has_writes_to_propose() {
            return;
        }
        let now = Instant::now();
        // Writes that have already timed out are not proposed. That is rare: most operations have seconds left.
        if self.timer.earliest_deadline.is_some_and(|earliest| earliest <= now) {
            let in_time = |tag: OperationTag| self.table.find(tag).is_some_and(|pending| pending.deadline > now);
            let timed_out: Vec<_> = self.writes.extract_if(.., |(tag, _)| !in_time(*tag)).collect();
            timed_out
                .into_iter()
                .for_each(|(tag, _)| self.complete_operation(tag, Err(deadline_exceeded(WAITING_IN_QUEUE))));
        }
        let is_expiry_overdue = self.engine.store_time_if_expiry_due().is_some();
        if !is_expiry_overdue {
            self.engine.propose_all(self.writes.drain(..), &self.completion_queue);
            return;
        }
        let writes = mem::take(&mut self.writes);
        let deadlines = writes.iter().filter_map(|(tag, _)| Some(self.table.get(tag.id)?.deadline));
        let (engine, latest_deadline) = (self.engine.clone(), deadlines.max().unwrap_or(now));
        let expiry_wait = Box::pin(async move { engine.wait_for_due_expiries(latest_deadline).await });
        self.held_writes = Some(HeldWrites { writes, expiry_wait });
    }

    /// Proposes the held writes once their wait is over, and responds to the writes whose results have arrived.
    pub(super) fn poll_writes(&mut self, context: &mut Context<'_>) {
        if let Some(HeldWrites { expiry_wait, .. }) = &mut self.held_writes
            && let Poll::Ready(wait_result) = expiry_wait.poll_unpin(context)
        {
            let mut writes = self.held_writes.take().map(|held| held.writes).unwrap_or_default();
            match wait_result {
                Ok(()) => {
                    writes.retain(|(tag, _)| self.table.is_pending(*tag));
                    self.engine.propose_all(writes.into_iter(), &self.completion_queue);
                }
                Err(error) => {
                    writes.into_iter().for_each(|(tag, _)| self.complete_operation(tag, Err(error.clone())));
                }
            }
        }
        let mut applied = mem::take(&mut self.applied);
        // The last proposal error is cached with the client error that it converts to: the conversion may cost more
        // than the response, and all commands of a log entry fail with the same error.
        let mut converted_error: Option<(ProposeError, EngineError)> = None;
        while self.completion_queue.poll_take(context, &mut applied).is_ready() {
            // The header is the same for all responses, apart from the revision, which `respond_to_write` fills in.
            let header = self.engine.header(Revision(0));
            for (tag, result) in applied.drain(..) {
                match result {
                    Ok(reply) => {
                        let Some(pending) = self.table.remove_by_tag(tag) else { continue };
                        let counter_key = pending.counter_key;
                        pass_fault_point!(self, AFTER_COMMIT, tag.id, pending.telemetry, |this, telemetry| {
                            pass_fault_point!(this, BEFORE_REPLY, tag.id, telemetry, |this, telemetry| this
                                .respond_to_write(tag.id, telemetry, header, reply, counter_key.as_deref()));
                        });
                    }
                    Err(error) => {
                        converted_error.take_if(|(cached, _)| *cached != error);
                        let (_, error) =
                            converted_error.get_or_insert_with(|| (error.clone(), self.engine.propose_error(error)));
                        self.complete_operation(tag, Err(error.clone()));
                    }
                }
            }
        }
        self.applied = applied;
    }

    /// Responds to a write with the encoded reply of the state machine. If the reply is that of a put and holds
    /// only a revision, a fast path skips the full decoding. `counter_key` is the key of an increment.
    #[inline]
    fn respond_to_write(
        &mut self,
        id: u64,
        mut telemetry: Telemetry,
        header: Option<v1::ResponseHeader>,
        reply: Bytes,
        counter_key: Option<&[u8]>,
    ) {
        let Some(revision) = puts::reply(&reply) else {
            let result = self.engine.decode_command_reply(reply).and_then(|(header, reply)| {
                if let Some(mut event) = telemetry.take_audit_event() {
                    event.add_effects(&reply);
                    telemetry.set_audit_event(event);
                }
                operation::command_reply_to_response(header, self.engine.with_remaining_ttl(reply, header, counter_key))
            });
            return self.queue_response(id, telemetry, result);
        };
        if let Some(event) = telemetry.take_audit_event() {
            self.engine.write_audit_event(Some(event), Ok(Revision(revision)));
        }
        self.responses.push_put_response(
            id,
            &telemetry,
            header.map(|header| v1::ResponseHeader { revision, ..header }).as_ref(),
        );
    }
}
