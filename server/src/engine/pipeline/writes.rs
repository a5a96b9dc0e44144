//! Writes of a pipeline. Those that have begun are proposed together, and answered once their log entry is applied.

use std::mem;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command};
use d_engine_proto::{Revision, puts};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Pipeline;
use super::calls::Call;
use super::table::{Flight, Origin, Stage};
use crate::consensus::{ProposeError, Ticket};
use crate::engine::write::admission::{Admitted, Source};
use crate::engine::write::counter_key;
use crate::engine::{Deadline, EngineError, TURN, deadline_exceeded, operation};
use crate::state_machine::kv::{KeyAccess, any_access};

/// Commands are encoded into pieces of memory of this size, unless one is larger.
const BUFFER_BYTES: usize = 8 << 10;

/// Writes that wait until everything due has expired.
pub(super) struct HeldWrites {
    writes: Vec<(Ticket, Admitted)>,
    expired: BoxFuture<'static, Result<(), EngineError>>,
}

impl Pipeline {
    /// Admits a write, for the next time that the pipeline proposes.
    pub(super) fn begin_write(&mut self, id: u64, origin: Origin, command: Command, bytes: usize, deadline: Deadline) {
        if self.engine.must_wait(&command) {
            return self.wait_for_call(id, origin, Call::Write(command), bytes, deadline);
        }
        if self.buffer.capacity() == 0 {
            self.buffer.reserve(BUFFER_BYTES);
        }
        // An increment reads its key, but returns only a number.
        let returns_values = !matches!(command, Command::Increment(_))
            && any_access(&command, |access| match access {
                KeyAccess::Read(_) => true,
                KeyAccess::Put { .. } | KeyAccess::Increment { .. } | KeyAccess::Delete(_) => false,
            });
        let counter = counter_key(&command);
        let ((mut origin, trace), audit) = (origin.proposing(), OnceLock::new());
        let source = Source::Caller { forwards: false, trace, audit: &audit, buffer: &mut self.buffer };
        let admitted = self.engine.admit(command.into(), source);
        if let Some(event) = audit.into_inner() {
            origin.keep_event(event);
        }
        match admitted {
            Ok(write) => pass!(self, BEFORE_PROPOSE, id, origin, |this, origin| {
                let flight = Flight { returns_values, counter, ..Flight::new(deadline, origin, bytes, Stage::Write) };
                let ticket = this.insert(id, flight);
                this.writes.push((ticket, write));
            }),
            Err(error) => self.push(id, origin, Err(error)),
        }
    }

    /// Hands the writes that have begun to the proposer, once nothing is due.
    pub(super) fn propose(&mut self) {
        if self.writes.is_empty() || self.held_writes.is_some() {
            return;
        }
        let now = Deadline::now();
        // Rare: most operations have seconds left.
        if self.timer.earliest.is_some_and(|earliest| earliest <= now) {
            let in_time = |ticket: Ticket| self.table.find(ticket).is_some_and(|flight| flight.deadline > now);
            let due: Vec<_> = self.writes.extract_if(.., |(ticket, _)| !in_time(*ticket)).collect();
            due.into_iter().for_each(|(ticket, _)| self.finish(ticket, Err(deadline_exceeded(TURN))));
        }
        if self.engine.due_now().is_none() {
            self.engine.propose_all(self.writes.drain(..), &self.gathering);
            return;
        }
        let writes = mem::take(&mut self.writes);
        let deadlines = writes.iter().filter_map(|(ticket, _)| Some(self.table.get(ticket.id)?.deadline));
        let (engine, latest) = (self.engine.clone(), deadlines.max().unwrap_or(now));
        let expired = Box::pin(async move { engine.wait_for_expiry_now(latest).await });
        self.held_writes = Some(HeldWrites { writes, expired });
    }

    pub(super) fn poll_writes(&mut self, context: &mut Context<'_>) {
        if let Some(HeldWrites { expired, .. }) = &mut self.held_writes
            && let Poll::Ready(expired) = expired.poll_unpin(context)
        {
            let mut writes = self.held_writes.take().map(|held| held.writes).unwrap_or_default();
            match expired {
                Ok(()) => {
                    writes.retain(|(ticket, _)| self.table.holds(*ticket));
                    self.engine.propose_all(writes.into_iter(), &self.gathering);
                }
                Err(error) => writes.into_iter().for_each(|(ticket, _)| self.finish(ticket, Err(error.clone()))),
            }
        }
        let mut applied = mem::take(&mut self.applied);
        // Explained once: that may cost more than answering, and all commands of an entry fail alike.
        let mut explained: Option<(ProposeError, EngineError)> = None;
        while self.gathering.poll_take(context, &mut applied).is_ready() {
            // The same for all answers, apart from the revision.
            let header = self.engine.header(Revision(0));
            for (ticket, answer) in applied.drain(..) {
                match answer {
                    Ok(reply) => {
                        let Some(flight) = self.table.remove_held(ticket) else { continue };
                        let counter = flight.counter;
                        pass!(self, AFTER_COMMIT, ticket.id, flight.origin, |this, origin| {
                            pass!(this, BEFORE_REPLY, ticket.id, origin, |this, origin| this.push_applied(
                                ticket.id,
                                origin,
                                header,
                                reply,
                                counter.as_deref()
                            ));
                        });
                    }
                    Err(error) => {
                        explained.take_if(|(earlier, _)| *earlier != error);
                        let (_, error) =
                            explained.get_or_insert_with(|| (error.clone(), self.engine.explain_propose(error)));
                        self.finish(ticket, Err(error.clone()));
                    }
                }
            }
        }
        self.applied = applied;
    }

    /// Answers a write with the encoded reply of the state machine. That of a usual put needs no decoding.
    #[inline]
    fn push_applied(
        &mut self,
        id: u64,
        mut origin: Origin,
        header: Option<v1::ResponseHeader>,
        reply: Bytes,
        counter: Option<&[u8]>,
    ) {
        let Some(revision) = puts::reply(&reply) else {
            let result = self.engine.read_reply(reply).and_then(|(header, reply)| {
                operation::answer_to(header, self.engine.with_remaining_ttl(reply, header, counter))
            });
            return self.push(id, origin, result);
        };
        if let Some(event) = origin.take_event() {
            self.engine.write_event(Some(event), Ok(Revision(revision)));
        }
        self.answers.put(id, &origin, header.map(|header| v1::ResponseHeader { revision, ..header }).as_ref());
    }
}
