//! Fault injection for tests: pauses an operation of a pipeline at an armed [fault point](crate::faults), and then
//! resumes it on the same path.

use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::Pipeline;
use super::table::{PendingOperation, Stage, Telemetry};
use crate::consensus::OperationTag;
use crate::engine::EngineError;

type Resume = Box<dyn FnOnce(&mut Pipeline, Telemetry) + Send>;

/// The faults in progress. Each yields its operation's tag, and either the continuation or the injected error.
pub(super) type Paused = FuturesUnordered<Abortable<BoxFuture<'static, (OperationTag, Result<Resume, EngineError>)>>>;

impl Pipeline {
    /// Runs `resume` at once, unless a test has set a fault at `point` for this operation's gRPC method. Then the
    /// operation waits in the pipeline's table of operations in flight, until the fault is over.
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
        // A fault may pause the operation forever, so the operation is `cancellable`: its client can cancel it.
        let stage = Stage::Running { handle, cancellable: true };
        // The deadline is a placeholder, because the table never times out an operation in the stage `Running`.
        let (deadline, bytes) = (self.now, 0);
        let tag = self.table.insert(id, PendingOperation::new(deadline, telemetry, bytes, stage));
        let resume: Resume = Box::new(resume);
        self.paused
            .push(Abortable::new(fault.map(move |outcome| (tag, outcome.map(|()| resume))).boxed(), registration));
    }

    /// Resumes or rejects an operation whose fault is over. Returns whether there is more to poll.
    pub(super) fn poll_paused(&mut self, context: &mut Context<'_>) -> bool {
        let Poll::Ready(Some(ended)) = self.paused.poll_next_unpin(context) else { return false };
        // `ended` is an error if the client has cancelled the operation, which then already has its response.
        if let Ok((tag, outcome)) = ended
            && let Some(pending) = self.table.remove_by_tag(tag)
        {
            match outcome {
                Ok(resume) => resume(self, pending.telemetry),
                Err(error) => self.queue_response(tag.id, pending.telemetry, Err(error)),
            }
        }
        true
    }
}
