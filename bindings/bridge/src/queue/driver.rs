//! The task that runs all calls of a queue. Answers that arrive together are thus delivered together, with one lock and
//! one notification.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use d_engine_client::{CancellationToken, ErrorKind};
use d_engine_proto::v1::Outcome;
use futures_util::future::{BoxFuture, Either};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::answers::AnswerBuffer;
use super::{Incoming, InlineCall, OPERATIONS_MAX, ReservedSlot, Shared, State};
use crate::backlog::BacklogGuard;
use crate::codes;
use crate::core::{Core, Submission};
use crate::error::BridgeError;
use crate::messages::Reply;
use crate::runtime::without_blocking;

/// The driver yields after it has started or completed this many operations, because its thread also renews the leases
/// of other clients.
const OPERATIONS_PER_TURN_MAX: usize = 512;

pub(super) async fn drive<C: Core>(core: Arc<C>, shared: Arc<Shared>) {
    let (core, unpolled) = (&*core, &AtomicUsize::new(0));
    let start = move |id, submission, token| {
        unpolled.fetch_add(1, Ordering::Relaxed);
        answer(id, async move {
            unpolled.fetch_sub(1, Ordering::Relaxed);
            core.call(submission, token).await
        })
    };
    let mut driver = Driver {
        shared: &shared,
        inbox: VecDeque::new(),
        handed_over: Vec::new(),
        calls: FuturesUnordered::new(),
        in_flight: HashMap::new(),
        unpolled,
        backlog_guards: Vec::new(),
        answers: AnswerBuffer::default(),
    };
    while poll_fn(|context| driver.poll_turn(context, &start)).await.is_continue() {
        // Unlike a mere wake-up, this also lets the runtime poll its sockets and timers.
        tokio::task::yield_now().await;
    }
}

/// Pairs the reply of a call with its ID. A panic becomes an error, because a bug in the client must neither abort the
/// host's process nor leave a caller waiting.
pub(super) fn answer(id: u64, call: impl Future<Output = Reply>) -> impl Future<Output = (u64, Reply)> {
    let message = "the client library panicked: please report this bug";
    let panicked = move |_| codes::error_reply(ErrorKind::Internal, Outcome::Unknown, message).into();
    AssertUnwindSafe(call).catch_unwind().map(move |reply| (id, reply.unwrap_or_else(panicked)))
}

struct Driver<'a, F> {
    shared: &'a Shared,
    inbox: VecDeque<Incoming>,
    handed_over: Vec<InlineCall>,
    calls: FuturesUnordered<Either<F, BoxFuture<'static, (u64, Reply)>>>,
    in_flight: HashMap<u64, (CancellationToken, Option<ReservedSlot>)>,
    /// The number of `calls` that were never polled. `FuturesUnordered` may return before it has polled all.
    unpolled: &'a AtomicUsize,
    /// Held until every operation from the inbox was polled once, and so is known to the client.
    backlog_guards: Vec<BacklogGuard>,
    answers: AnswerBuffer,
}

impl<F: Future<Output = (u64, Reply)>> Driver<'_, F> {
    /// Ready with `Continue` when the driver must yield, and with `Break` when the queue has ended.
    fn poll_turn(
        &mut self,
        context: &mut Context<'_>,
        start: &impl Fn(u64, Submission, CancellationToken) -> F,
    ) -> Poll<ControlFlow<()>> {
        let shared = self.shared;
        let (mut starts_left, mut completions_left) = (OPERATIONS_PER_TURN_MAX, OPERATIONS_PER_TURN_MAX);
        loop {
            let mut state = shared.state.lock();
            if state.abandoned {
                return Poll::Ready(ControlFlow::Break(()));
            }
            self.publish_answers(&mut state);
            self.take_operations(&mut state, context.waker());
            let closed = state.closed;
            drop(state);

            if completions_left == 0 || (starts_left == 0 && !self.inbox.is_empty()) {
                return Poll::Ready(ControlFlow::Continue(()));
            }
            starts_left -= self.start_calls(starts_left, start);
            completions_left -= self.poll_calls(completions_left, context);
            if self.inbox.is_empty() && self.unpolled.load(Ordering::Relaxed) == 0 {
                self.backlog_guards.clear();
            }
            if self.answers.count == 0 && self.inbox.is_empty() {
                if closed && self.calls.is_empty() && !shared.state.lock().has_calls_for_driver() {
                    (shared.notify)(&mut shared.state.lock());
                    return Poll::Ready(ControlFlow::Break(()));
                }
                return Poll::Pending;
            }
        }
    }

    fn publish_answers(&mut self, state: &mut State) {
        if self.answers.count > 0 {
            let was_empty = state.answers.count == 0;
            state.answers.append(&mut self.answers);
            if was_empty {
                (self.shared.notify)(state);
            }
        }
    }

    fn take_operations(&mut self, state: &mut State, waker: &Waker) {
        self.inbox.extend(state.inbox.drain(..));
        self.handed_over.append(&mut state.handed_over);
        self.backlog_guards.extend(state.backlog_guard.take());
        match &mut state.driver {
            Some(driver) => driver.clone_from(waker),
            driver => *driver = Some(waker.clone()),
        }
    }

    fn start_calls(&mut self, limit: usize, start: &impl Fn(u64, Submission, CancellationToken) -> F) -> usize {
        // Before the inbox, which may cancel them.
        for InlineCall { id, token, call } in self.handed_over.drain(..) {
            self.in_flight.insert(id, (token, None));
            self.calls.push(Either::Right(call));
        }
        let count = self.inbox.len().min(limit);
        for Incoming { id, submission, slot, is_rejected } in self.inbox.drain(..count) {
            match submission {
                None => self.in_flight.get(&id).into_iter().for_each(|(token, _)| token.cancel()),
                Some(_) if is_rejected => self.answers.push(id, &queue_full()),
                Some(submission) => {
                    let token = CancellationToken::new();
                    self.in_flight.insert(id, (token.clone(), slot));
                    self.calls.push(Either::Left(start(id, submission, token)));
                }
            }
        }
        count
    }

    fn poll_calls(&mut self, limit: usize, context: &mut Context<'_>) -> usize {
        for count in 0..limit {
            let Poll::Ready(Some((id, reply))) = self.calls.poll_next_unpin(context) else { return count };
            let answers = &mut self.answers;
            answers.slots.extend(self.in_flight.remove(&id).and_then(|(_, slot)| slot));
            without_blocking(reply.keys(), move || answers.push(id, &reply));
        }
        limit
    }
}

fn queue_full() -> Reply {
    let message = BridgeError::Full { operations: OPERATIONS_MAX }.to_string();
    codes::error_reply(ErrorKind::QueueFull, Outcome::NotApplied, &message).into()
}
