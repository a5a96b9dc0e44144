//! One timer for the deadlines of all operations in a pipeline.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep};

use crate::engine::Deadline;
use crate::limits::PIPELINE_DEADLINES_PAUSE;

/// Wakes the pipeline to *check* its deadlines, which is a scan of all operations for those that have timed out.
pub(super) struct Timer {
    /// A lower bound on the deadlines of the operations; `None` if there is nothing to check. The pipeline updates this
    /// and `last_checked` after each check.
    pub(super) earliest_deadline: Option<Deadline>,
    pub(super) last_checked: Instant,
    /// Created when it is first needed, and reset from then on.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    pub(super) fn new(now: Instant) -> Self {
        Self { earliest_deadline: None, last_checked: now, sleep: None }
    }

    pub(super) fn add_deadline(&mut self, deadline: Deadline) {
        self.earliest_deadline =
            Some(self.earliest_deadline.map_or(deadline, |earliest_deadline| earliest_deadline.min(deadline)));
    }

    /// When to check the deadlines: at the earliest one, but at least `PIPELINE_DEADLINES_PAUSE` after the last check.
    fn next_check(&self) -> Option<Deadline> {
        Some(self.earliest_deadline?.max(self.last_checked + PIPELINE_DEADLINES_PAUSE))
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(next_check) = self.next_check() else { return Poll::Pending };
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(next_check)));
        if sleep.deadline() != next_check {
            sleep.as_mut().reset(next_check);
        }
        sleep.as_mut().poll(context)
    }
}
