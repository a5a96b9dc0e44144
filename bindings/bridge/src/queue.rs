//! The completion queue, through which other languages submit and cancel operations and receive their answers.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::io::{Read, Write};
use std::mem::{Discriminant, discriminant};
use std::ops::{ControlFlow, Deref};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_client::{CancellationToken, ErrorKind};
use d_engine_proto::fields::put_number;
use d_engine_proto::v1::{self, operation};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::backlog::{Backlog, Entry};
use crate::codes;
use crate::core::{Core, Request, Submission};
use crate::error::BridgeError;
use crate::messages::{ClientRequest, Operation, Operations, Reply};
use crate::ready::{self, Reader};
use crate::runtime::{IoThread, without_blocking};
use crate::trace;

/// Limit of the operations of one queue that are in flight or whose answers wait to be drained. Further ones are
/// rejected. One wait or release of each kind on each handle does not count, so that a host never has to retry those.
pub const OPERATIONS_MAX: usize = 1 << 17;

// Fields of `v1::AnswerBatch` and `v1::Answer`.
const ANSWERS: u8 = 1;
const ID: u32 = 1;

/// Size of an answer's length prefix. It is fixed, since the length is known only after the answer is encoded behind
/// it. Five bytes reach 32 GiB, as the answer to `WatchFromSnapshot` has all keys.
const LENGTH_BYTES: usize = 5;

/// The driver yields after it has started or completed this many operations. Its thread also renews the leases of other
/// clients.
const OPERATIONS_PER_TURN_MAX: usize = 512;

/// A completion queue that the host drains. Threads may share it.
#[derive(Debug)]
pub struct Queue {
    submitter: Submitter,
    /// Readable as long as answers wait, or the queue has ended.
    ready: Reader,
}

/// The side of a completion queue that accepts operations. Dropping it closes the queue.
#[derive(Debug)]
pub struct Submitter {
    shared: Arc<Shared>,
    backlog: Backlog,
    io_thread: IoThread,
    /// The driver owns the core, and drops it when the queue ends.
    core: Weak<dyn DynCore>,
}

/// The result of [`Queue::drain`].
#[derive(Debug, PartialEq, Eq)]
pub enum Drained {
    /// An encoded `AnswerBatch`, with at least one answer.
    Answers(Vec<u8>),
    /// There was no answer in time.
    Nothing,
    /// The queue was closed, and all answers were drained.
    Ended,
}

struct Shared {
    state: Mutex<State>,
    /// Called when answers begin to wait, and when the queue has ended.
    notify: Box<dyn Fn(&mut State) + Send + Sync>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("state", &self.state).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct State {
    /// Operations and cancellations that the driver has not taken yet.
    inbox: Vec<Accepted>,
    /// Their entry in the backlog.
    entry: Option<Entry>,
    /// Number of calls that run on the threads of their submitters. The driver stays to take them over.
    on_submitters: usize,
    /// Such calls that have outlasted the wait, and that the driver has not taken yet.
    started: Vec<Started>,
    /// The encoded answers that wait to be drained, and their number.
    answers: Vec<u8>,
    answered: usize,
    /// Number of accepted operations whose answers were not drained yet.
    operations: usize,
    /// The slots of those operations, and the slots of the answers that wait to be drained.
    slots: HashSet<Slot>,
    answered_slots: Vec<Slot>,
    driver: Option<Waker>,
    closed: bool,
    /// The queue was dropped, so it will never be drained.
    abandoned: bool,
}

/// An operation on its way to the driver.
#[derive(Debug)]
struct Accepted {
    id: u64,
    /// `None`: cancel the operation with this id.
    submission: Option<Submission>,
    /// The slot that it asks for. Once it is in the inbox, the slot that it has.
    slot: Option<Slot>,
    /// The queue had no room for it, which the driver responds.
    is_rejected: bool,
}

/// Room for one operation beyond [`OPERATIONS_MAX`]: a kind of request, and its handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Slot(Discriminant<ClientRequest>, u64);

impl Slot {
    fn of(id: u64, request: &ClientRequest) -> Option<Self> {
        use ClientRequest as Of;
        let handle = match request {
            Of::NextUpdate(of)
            | Of::Lost(of)
            | Of::Release(of)
            | Of::Forget(of)
            | Of::NextLeader(of)
            | Of::WatchCache(of)
            | Of::WaitRegistered(of)
            | Of::NextTerm(of) => of.handle,
            Of::Finish(of) => of.handle,
            // The operations that fill the queue may be waiting for this update.
            Of::CommitUpdate(of) => of.handle,
            Of::EndBlock(of) => of.handle,
            Of::NextState(of) => of.handle,
            Of::Reach(of) => of.handle,
            Of::NextNotice(_) | Of::Close(_) => 0,
            // It opens a handle at once. Leader-only work must not fail to start because of a passing overload.
            Of::Candidate(_) => id,
            _ => return None,
        };
        Some(Self(discriminant(request), handle))
    }
}

impl Accepted {
    /// `None` if the operation has no id or no known request.
    fn of(operation: Operation) -> Option<Self> {
        let Operation { id, timeout_us, trace, traceparent, request, namespace, client_request } = operation;
        let timeout = (timeout_us != 0).then(|| Duration::from_micros(timeout_us));
        let slot = client_request.as_ref().filter(|_| request.is_none()).and_then(|request| Slot::of(id, request));
        let request = match (request, client_request) {
            (Some(operation::Request::Cancel(_)), _) => None,
            (Some(request), _) => Some(Request::Protocol(request)),
            (None, client_request) => Some(Request::Client(client_request?)),
        };
        let trace = trace.map_or_else(|| trace::parse_traceparent(&traceparent), |trace| trace::span(&trace));
        let submission = request.map(|request| Submission { request, timeout, namespace, trace });
        (id != 0).then_some(Self { id, submission, slot, is_rejected: false })
    }
}

/// A call that its submitter has started.
struct Started {
    id: u64,
    token: CancellationToken,
    call: BoxFuture<'static, Reply>,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Started").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A [`Core`] of any type, whose calls can move between threads.
trait DynCore: Send + Sync {
    fn start(self: Arc<Self>, id: u64, submission: Submission) -> Started;
}

impl<C: Core> DynCore for C {
    fn start(self: Arc<Self>, id: u64, submission: Submission) -> Started {
        let token = CancellationToken::new();
        let cancel = token.clone();
        let call = AssertUnwindSafe(async move { C::call(&self, submission, cancel).await });
        Started { id, token, call: call.catch_unwind().map(|reply| reply.unwrap_or_else(|_| panicked())).boxed() }
    }
}

impl Queue {
    /// Opens a queue whose operations `core` answers.
    ///
    /// # Errors
    /// [`BridgeError::NoRuntime`] if the system cannot create the queue's pipe.
    pub fn open(core: impl Core) -> Result<Self, BridgeError> {
        let (ready, writer) = ready::pipe().map_err(|error| BridgeError::NoRuntime(error.to_string()))?;
        // There are never more than two bytes in the pipe: that answers wait, and that the queue has ended.
        let notify = move |state: &mut State| {
            if !state.abandoned {
                let _ = (&writer).write_all(&[1]);
            }
        };
        Ok(Self { submitter: Submitter::start(core, Box::new(notify)), ready })
    }

    /// Takes all answers that are ready; waits up to `timeout` for the first.
    pub fn drain(&self, timeout: Duration) -> Drained {
        let begun = Instant::now();
        loop {
            if let Some(drained) = self.take() {
                return drained;
            }
            let left = timeout.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Drained::Nothing;
            }
            // Some systems reject more than 24 days. The result does not matter: the loop looks for answers itself.
            let left = Timespec::try_from(left.min(Duration::from_hours(1))).ok();
            let _ = poll(&mut [PollFd::new(&self.ready, PollFlags::IN)], left.as_ref());
        }
    }

    /// The descriptor for an event loop: readable as long as [`drain`](Self::drain) has answers, or the queue has
    /// ended. Only poll it: the queue itself reads and closes it.
    #[must_use]
    pub fn descriptor(&self) -> i32 {
        ready::descriptor(&self.ready)
    }

    fn take(&self) -> Option<Drained> {
        let mut state = self.shared.state.lock();
        let drained = state.take()?;
        if !state.has_ended() {
            // Reset under the lock, so that no later signal is lost.
            let _ = (&self.ready).read(&mut [0; 8]);
        }
        Some(drained)
    }
}

impl Deref for Queue {
    type Target = Submitter;

    fn deref(&self) -> &Submitter {
        &self.submitter
    }
}

impl Drop for Queue {
    /// Abandons the operations in flight; their outcomes stay unknown.
    fn drop(&mut self) {
        self.shared.state.lock().abandoned = true;
    }
}

impl Submitter {
    /// Opens a queue that needs no draining. It calls `post` with each encoded `AnswerBatch`, and with `None` once it has
    /// ended. `post` runs on the I/O thread, and must neither block nor use the queue.
    pub fn open(core: impl Core, post: impl Fn(Option<Vec<u8>>) + Send + Sync + 'static) -> Self {
        let notify = move |state: &mut State| match state.take() {
            Some(Drained::Answers(answers)) => post(Some(answers)),
            Some(Drained::Ended) => post(None),
            Some(Drained::Nothing) | None => {}
        };
        Self::start(core, Box::new(notify))
    }

    fn start(core: impl Core, notify: Box<dyn Fn(&mut State) + Send + Sync>) -> Self {
        let shared = Arc::new(Shared { state: Mutex::default(), notify });
        let (backlog, io_thread, core) = (core.backlog(), core.io_thread().clone(), Arc::new(core));
        let weak = Arc::downgrade(&core);
        // The task limits its turns itself. Tokio's budget would end them after far fewer calls.
        io_thread.spawn(tokio::task::unconstrained(drive(core, Arc::clone(&shared))));
        Self { shared, backlog, io_thread, core: weak }
    }

    /// Starts the operations of an encoded `OperationBatch`. The host chooses their ids, none of them 0 or in flight. A
    /// `cancel` cancels the operation with its id, and has no answer of its own. Timeouts count from here; an operation
    /// without one has the client's call timeout.
    ///
    /// # Errors
    /// After [`BridgeError::Closed`] and [`BridgeError::Malformed`] nothing was accepted, after [`BridgeError::Full`]
    /// only the cancellations. A batch with an operation that [does not count](OPERATIONS_MAX) is never rejected as
    /// full: its other operations get `QueueFull` as their answer.
    pub fn submit(&self, operations: &[u8]) -> Result<(), BridgeError> {
        self.begin(decode(operations)?)
    }

    /// Like [`submit`](Self::submit), for messages that are not encoded.
    ///
    /// # Errors
    /// As [`submit`](Self::submit).
    pub fn begin(&self, operations: impl IntoIterator<Item = Operation>) -> Result<(), BridgeError> {
        self.enqueue(accept(operations)?)
    }

    /// Like [`submit`](Self::submit), but a batch of one request of the protocol runs on this thread for up to
    /// `timeout`, which wakes fewer threads. If the request ends in time, this returns its response as an encoded
    /// `AnswerBatch`. Otherwise, and for any other batch, it returns `None`, and the responses are drained as usual.
    /// A `cancel` has no effect on the request until this returns.
    ///
    /// # Errors
    /// As [`submit`](Self::submit).
    pub fn submit_and_wait(&self, operations: &[u8], timeout: Duration) -> Result<Option<Vec<u8>>, BridgeError> {
        match <[Accepted; 1]>::try_from(accept(decode(operations)?)?) {
            Ok(
                [
                    Accepted {
                        id,
                        submission: Some(submission @ Submission { request: Request::Protocol(_), .. }),
                        ..
                    },
                ],
            ) => self.call_here(id, submission, timeout),
            Ok(batch) => self.enqueue(batch.into()).map(|()| None),
            Err(batch) => self.enqueue(batch).map(|()| None),
        }
    }

    /// Runs a call on this thread, and leaves it to the driver after `timeout`.
    fn call_here(&self, id: u64, submission: Submission, timeout: Duration) -> Result<Option<Vec<u8>>, BridgeError> {
        let core = self.core.upgrade().ok_or(BridgeError::Closed)?;
        {
            let mut state = self.shared.state.lock();
            if state.closed {
                return Err(BridgeError::Closed);
            }
            if state.counted() >= OPERATIONS_MAX {
                return Err(BridgeError::Full { operations: state.counted() });
            }
            state.operations += 1;
            state.on_submitters += 1;
        }
        let mut started = core.start(id, submission);
        let answer = match self.io_thread.poll_for(timeout, started.call.as_mut()) {
            Ok(Poll::Ready(reply)) => {
                let mut answer = Vec::new();
                put_answer(&mut answer, id, &reply);
                Some(answer)
            }
            Ok(Poll::Pending) | Err(_) => None,
        };
        let driver = {
            let mut state = self.shared.state.lock();
            state.on_submitters -= 1;
            match answer {
                Some(_) => state.operations -= 1,
                None => state.started.push(started),
            }
            let is_needed = answer.is_none() || state.closed;
            state.driver.take_if(|_| is_needed)
        };
        if let Some(driver) = driver {
            driver.wake();
        }
        Ok(answer)
    }

    fn enqueue(&self, mut batch: Vec<Accepted>) -> Result<(), BridgeError> {
        let (driver, taken) = {
            let mut state = self.shared.state.lock();
            if state.closed {
                return Err(BridgeError::Closed);
            }
            let taken = state.admit(&mut batch);
            state.inbox.extend(batch);
            state.entry = state.entry.take().or_else(|| self.backlog.enter());
            (state.driver.take(), taken)
        };
        if let Some(driver) = driver {
            driver.wake();
        }
        taken
    }

    /// Rejects further operations. Those in flight are still answered; then [`Queue::drain`] returns
    /// [`Drained::Ended`].
    pub fn close(&self) {
        let driver = {
            let mut state = self.shared.state.lock();
            state.closed = true;
            state.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    /// The number of operations that count against [`OPERATIONS_MAX`].
    fn counted(&self) -> usize {
        self.operations - self.slots.len()
    }

    /// Makes room for the operations of a batch. If there is none, only the cancellations are left in it: they make room.
    fn admit(&mut self, batch: &mut Vec<Accepted>) -> Result<(), BridgeError> {
        let (counted, slots_before) = (self.counted(), self.slots.len());
        for accepted in batch.iter_mut() {
            accepted.slot = accepted.slot.filter(|slot| self.slots.insert(*slot));
        }
        let calls = batch.iter().filter(|accepted| accepted.submission.is_some()).count();
        let with_slot = self.slots.len() - slots_before;
        if calls > with_slot && counted + calls - with_slot > OPERATIONS_MAX {
            if with_slot == 0 {
                batch.retain(|accepted| accepted.submission.is_none());
                return Err(BridgeError::Full { operations: counted });
            }
            for accepted in batch {
                accepted.is_rejected = accepted.slot.is_none();
            }
        }
        self.operations += calls;
        Ok(())
    }

    /// Whether the driver has more calls to take, now or later.
    fn has_calls_for_driver(&self) -> bool {
        !self.inbox.is_empty() || !self.started.is_empty() || self.on_submitters > 0
    }

    fn has_ended(&self) -> bool {
        self.closed && self.operations == 0
    }

    fn take(&mut self) -> Option<Drained> {
        if self.answered == 0 {
            return self.has_ended().then_some(Drained::Ended);
        }
        self.operations -= std::mem::take(&mut self.answered);
        for slot in self.answered_slots.drain(..) {
            self.slots.remove(&slot);
        }
        // The next answers will probably take as much memory.
        let next = Vec::with_capacity(self.answers.len().min(64 << 10));
        Some(Drained::Answers(std::mem::replace(&mut self.answers, next)))
    }
}

/// Runs all calls of a queue in one task, so that answers that arrive together are delivered together, with one lock
/// and one signal.
async fn drive<C: Core>(core: Arc<C>, shared: Arc<Shared>) {
    let core = &*core;
    // Calls that `calls` has not polled yet: it may return before it has polled all.
    let unpolled = &AtomicUsize::new(0);
    let mut entries = Vec::new();
    let mut calls = FuturesUnordered::new();
    let mut tokens: HashMap<u64, (CancellationToken, Option<Slot>)> = HashMap::new();
    let (mut inbox, mut started) = (VecDeque::new(), Vec::new());
    let (mut answers, mut answered, mut answered_slots) = (Vec::new(), 0, Vec::new());
    // Ready with `Continue` when the turn is used up.
    let mut turn = |context: &mut Context<'_>| {
        let (mut starts_left, mut completions_left) = (OPERATIONS_PER_TURN_MAX, OPERATIONS_PER_TURN_MAX);
        loop {
            let closed = {
                let mut state = shared.state.lock();
                if state.abandoned {
                    return Poll::Ready(ControlFlow::Break(()));
                }
                if answered > 0 {
                    let was_empty = state.answered == 0;
                    state.answered += answered;
                    state.answered_slots.append(&mut answered_slots);
                    if state.answers.is_empty() {
                        std::mem::swap(&mut state.answers, &mut answers);
                    } else {
                        state.answers.append(&mut answers);
                    }
                    answered = 0;
                    if was_empty {
                        (shared.notify)(&mut state);
                    }
                }
                inbox.extend(state.inbox.drain(..));
                started.append(&mut state.started);
                entries.extend(state.entry.take());
                match &mut state.driver {
                    Some(driver) => driver.clone_from(context.waker()),
                    driver => *driver = Some(context.waker().clone()),
                }
                state.closed
            };
            if completions_left == 0 || (starts_left == 0 && !inbox.is_empty()) {
                return Poll::Ready(ControlFlow::Continue(()));
            }
            // Before the inbox, which may cancel them.
            for Started { id, token, call } in started.drain(..) {
                tokens.insert(id, (token, None));
                calls.push(call.map(move |reply| (id, Ok(reply))).right_future());
            }
            let starts = inbox.len().min(starts_left);
            starts_left -= starts;
            for Accepted { id, submission, slot, is_rejected } in inbox.drain(..starts) {
                let Some(submission) = submission else {
                    if let Some((token, _)) = tokens.get(&id) {
                        token.cancel();
                    }
                    continue;
                };
                if is_rejected {
                    put_answer(&mut answers, id, &queue_full());
                    answered += 1;
                    continue;
                }
                let token = CancellationToken::new();
                tokens.insert(id, (token.clone(), slot));
                unpolled.fetch_add(1, Ordering::Relaxed);
                let call = AssertUnwindSafe(async move {
                    unpolled.fetch_sub(1, Ordering::Relaxed);
                    core.call(submission, token).await
                });
                calls.push(call.catch_unwind().map(move |reply| (id, reply)).left_future());
            }
            while completions_left > 0
                && let Poll::Ready(Some((id, reply))) = calls.poll_next_unpin(context)
            {
                completions_left -= 1;
                answered_slots.extend(tokens.remove(&id).and_then(|(_, slot)| slot));
                let reply = reply.unwrap_or_else(|_| panicked());
                let answers = &mut answers;
                without_blocking(reply.keys(), move || put_answer(answers, id, &reply));
                answered += 1;
            }
            if inbox.is_empty() && unpolled.load(Ordering::Relaxed) == 0 {
                entries.clear();
            }
            if answered == 0 && inbox.is_empty() {
                if closed && calls.is_empty() && !shared.state.lock().has_calls_for_driver() {
                    (shared.notify)(&mut shared.state.lock());
                    return Poll::Ready(ControlFlow::Break(()));
                }
                return Poll::Pending;
            }
        }
    };
    while poll_fn(&mut turn).await.is_continue() {
        // Unlike a mere wake-up, this also lets the runtime poll its sockets and timers.
        tokio::task::yield_now().await;
    }
}

fn decode(operations: &[u8]) -> Result<Vec<Operation>, BridgeError> {
    let batch = Operations::decode(Bytes::copy_from_slice(operations));
    Ok(batch.map_err(|error| BridgeError::Malformed(error.to_string()))?.operations)
}

fn accept(operations: impl IntoIterator<Item = Operation>) -> Result<Vec<Accepted>, BridgeError> {
    operations.into_iter().map(Accepted::of).collect::<Option<_>>().ok_or_else(|| {
        BridgeError::Malformed("an operation has no ID, or a request that this version does not know".to_owned())
    })
}

/// Appends an answer to a batch.
fn put_answer(answers: &mut Vec<u8>, id: u64, reply: &Reply) {
    answers.push(ANSWERS << 3 | 2);
    let length_at = answers.len();
    answers.extend_from_slice(&[0; LENGTH_BYTES]);
    put_number(answers, ID, id);
    reply.encode(answers);
    let length = answers.len() - length_at - LENGTH_BYTES;
    let seven = |shift: u32| (length >> shift).to_le_bytes()[0] & 0x7f;
    let encoded = [seven(0) | 0x80, seven(7) | 0x80, seven(14) | 0x80, seven(21) | 0x80, seven(28)];
    answers[length_at..length_at + LENGTH_BYTES].copy_from_slice(&encoded);
}

fn queue_full() -> Reply {
    let message = BridgeError::Full { operations: OPERATIONS_MAX }.to_string();
    codes::reply(ErrorKind::QueueFull, v1::Outcome::NotApplied, &message).into()
}

/// The answer to a call that panicked: a bug of the client must neither end the host's process nor leave a caller
/// waiting.
fn panicked() -> Reply {
    let message = "the client library panicked: please report this bug";
    codes::reply(ErrorKind::Internal, v1::Outcome::Unknown, message).into()
}
