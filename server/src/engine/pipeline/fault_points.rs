//! Pauses an operation at an armed [fault point](crate::faults), and then resumes it on the same path.

use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::Pipeline;
use super::table::{Flight, Origin, Stage};
use crate::consensus::Ticket;
use crate::engine::EngineError;

type Resume = Box<dyn FnOnce(&mut Pipeline, Origin) + Send>;

pub(super) type Paused = FuturesUnordered<Abortable<BoxFuture<'static, (Ticket, Result<Resume, EngineError>)>>>;

impl Pipeline {
    pub(super) fn pass(
        &mut self,
        point: &str,
        id: u64,
        origin: Origin,
        resume: impl FnOnce(&mut Self, Origin) + Send + 'static,
    ) {
        let Some(fault) = crate::faults::armed(point, origin.method) else { return resume(self, origin) };
        let (handle, registration) = AbortHandle::new_pair();
        // A test that silences an operation must be able to cancel it.
        let ticket =
            self.table.insert(id, Flight::new(self.now, origin, 0, Stage::Call { handle, withdrawable: true }));
        let resume: Resume = Box::new(resume);
        self.paused
            .push(Abortable::new(fault.map(move |passed| (ticket, passed.map(|()| resume))).boxed(), registration));
    }

    /// Resumes or rejects an operation whose fault is over. Returns whether there is more to poll.
    pub(super) fn poll_paused(&mut self, context: &mut Context<'_>) -> bool {
        let Poll::Ready(Some(ended)) = self.paused.poll_next_unpin(context) else { return false };
        if let Ok((ticket, passed)) = ended
            && let Some(flight) = self.table.remove_held(ticket)
        {
            match passed {
                Ok(resume) => resume(self, flight.origin),
                Err(error) => self.push(ticket.id, flight.origin, Err(error)),
            }
        }
        true
    }
}
