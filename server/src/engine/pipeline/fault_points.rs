//! Fault injection for tests: pauses an operation of a pipeline at an armed [fault point](crate::faults), and then
//! resumes it on the same path.

use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::Pipeline;
use super::table::{PendingOperation, Stage, Telemetry};
use crate::consensus::Ticket;
use crate::engine::EngineError;

type Resume = Box<dyn FnOnce(&mut Pipeline, Telemetry) + Send>;

pub(super) type Paused = FuturesUnordered<Abortable<BoxFuture<'static, (Ticket, Result<Resume, EngineError>)>>>;

impl Pipeline {
    pub(super) fn pass_fault_point(
        &mut self,
        point: &str,
        id: u64,
        telemetry: Telemetry,
        resume: impl FnOnce(&mut Self, Telemetry) + Send + 'static,
    ) {
        let Some(fault) = crate::faults::take_armed_fault(point, telemetry.method) else {
            return resume(self, telemetry);
        };
        let (handle, registration) = AbortHandle::new_pair();
        // A test that silences an operation must be able to cancel it.
        let ticket = self
            .table
            .insert(id, PendingOperation::new(self.now, telemetry, 0, Stage::Running { handle, withdrawable: true }));
        let resume: Resume = Box::new(resume);
        self.paused
            .push(Abortable::new(fault.map(move |passed| (ticket, passed.map(|()| resume))).boxed(), registration));
    }

    /// Resumes or rejects an operation whose fault is over. Returns whether there is more to poll.
    pub(super) fn poll_paused(&mut self, context: &mut Context<'_>) -> bool {
        let Poll::Ready(Some(ended)) = self.paused.poll_next_unpin(context) else { return false };
        if let Ok((ticket, passed)) = ended
            && let Some(pending) = self.table.remove_by_ticket(ticket)
        {
            match passed {
                Ok(resume) => resume(self, pending.telemetry),
                Err(error) => self.push(ticket.id, pending.telemetry, Err(error)),
            }
        }
        true
    }
}
