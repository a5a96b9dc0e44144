//! Collects the answers to many proposed commands of one caller, so that one log entry wakes the caller once. It also
//! tells the proposer whether the caller is still waiting, and which commands were withdrawn.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use d_engine_common::guard;
use parking_lot::Mutex;

use super::answer::Answer;

/// Identifies an operation, such as a proposal, to its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OperationTag {
    /// Chosen by the caller.
    pub(crate) id: u64,
    /// Increases with each proposal of one [`CompletionQueue`].
    pub(crate) serial: u64,
}

/// Collects the answers to a caller's proposals. Once it is dropped, the commands that are still queued are not
/// proposed.
#[derive(Debug, Default)]
pub(crate) struct CompletionQueue(Arc<SharedCompletionQueue>);

impl CompletionQueue {
    /// Appends the available answers to `answers`. If there are none, the next answer wakes the task.
    pub(crate) fn poll_take(&self, context: &mut Context<'_>, answers: &mut Vec<(OperationTag, Answer)>) -> Poll<()> {
        let mut state = self.0.state.lock();
        if state.answers.is_empty() {
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                waker => *waker = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        // Swapped, not copied: there may be many.
        if answers.is_empty() {
            mem::swap(answers, &mut state.answers);
        } else {
            answers.append(&mut state.answers);
        }
        Poll::Ready(())
    }

    pub(crate) fn shrink(&self) {
        self.0.state.lock().answers.shrink_to_fit();
    }

    /// Withdraws (cancels) the proposal whose [`OperationTag`] has this `serial`, unless a log entry may already hold
    /// it. Returns whether the proposal was withdrawn: then the command is never proposed, and gets no answer.
    #[must_use]
    pub(crate) fn withdraw(&self, serial: u64) -> bool {
        let mut state = self.0.state.lock();
        // A proposal that failed while it was queued counts as dequeued too. It already has an answer, even if the
        // caller has not taken that yet, so it cannot be withdrawn.
        let is_still_queued = state.last_dequeued.is_none_or(|last_dequeued| serial > last_dequeued);
        if is_still_queued {
            state.withdrawn.insert(serial);
        }
        is_still_queued
    }

    pub(super) fn shared(&self) -> &Arc<SharedCompletionQueue> {
        &self.0
    }
}

impl Drop for CompletionQueue {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.closed = true;
        let (answers, waker) = (mem::take(&mut state.answers), state.waker.take());
        // Unlocks first, so that no destructor runs under the lock.
        drop(state);
        drop((answers, waker));
    }
}

#[derive(Debug, Default)]
pub(super) struct SharedCompletionQueue {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    answers: Vec<(OperationTag, Answer)>,
    waker: Option<Waker>,
    /// The serial of the last dequeued proposal. One caller's proposals are dequeued in the order of their serials.
    last_dequeued: Option<u64>,
    withdrawn: BTreeSet<u64>,
    closed: bool,
}

impl SharedCompletionQueue {
    /// Appends answers, and wakes the caller. Always consumes all of `answers`, even if the caller is gone. All
    /// callers with commands in one log entry take their answers in turn from one underlying iterator, so an answer
    /// that is left over would go to the next caller.
    pub(super) fn respond(&self, answers: impl Iterator<Item = (OperationTag, Answer)>) {
        let mut state = self.state.lock();
        if state.closed {
            drop(state);
            if guard!("others-answer") {
                answers.for_each(drop);
            }
            return;
        }
        state.answers.extend(answers);
        let waker = if state.answers.is_empty() { None } else { state.waker.take() };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Locks the state while proposals are dequeued, so that none can be withdrawn meanwhile.
    pub(super) fn lock_for_dequeue(&self) -> DequeueGuard<'_> {
        DequeueGuard(self.state.lock())
    }
}

pub(super) struct DequeueGuard<'a>(parking_lot::MutexGuard<'a, State>);

impl DequeueGuard<'_> {
    pub(super) fn is_caller_gone(&self) -> bool {
        self.0.closed
    }

    /// Records that a proposal is dequeued. Returns false if it was withdrawn.
    pub(super) fn mark_dequeued(&mut self, serial: u64) -> bool {
        let state = &mut *self.0;
        state.last_dequeued = Some(serial);
        let mut is_still_wanted = true;
        while let Some(withdrawn) = state.withdrawn.first().copied().filter(|withdrawn| *withdrawn <= serial) {
            is_still_wanted &= withdrawn != serial;
            state.withdrawn.pop_first();
        }
        is_still_wanted
    }
}
