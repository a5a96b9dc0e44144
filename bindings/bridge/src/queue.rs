//! The completion queue, through which other languages submit and cancel operations and receive their answers.

mod answers;
mod driver;

use std::collections::HashSet;
use std::fmt;
use std::io::{Read, Write};
use std::mem::{Discriminant, discriminant};
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_client::CancellationToken;
use d_engine_proto::v1::operation;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use self::answers::AnswerBuffer;
use self::driver::{answer, drive};
use crate::backlog::{Backlog, BacklogGuard};
use crate::core::{Core, Request, Submission};
use crate::error::BridgeError;
use crate::messages::{ClientRequest, Operation, Operations, Reply};
use crate::ready::{self, Reader};
use crate::runtime::IoThread;
use crate::trace;

/// The maximum number of operations of one queue that are in flight or not yet drained. Further ones are rejected. One
/// wait or release of each kind per handle is exempt, so that a host never has to retry those.
pub const OPERATIONS_MAX: usize = 1 << 17;

/// A completion queue that the host drains. Threads may share it.
#[derive(Debug)]
pub struct Queue {
    submitter: Submitter,
    /// Readable while answers are pending, and once the queue has ended.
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
    /// No answer arrived before the timeout.
    Nothing,
    /// The queue was closed, and all answers were drained.
    Ended,
}

struct Shared {
    state: Mutex<State>,
    /// Called when the first answer becomes pending, and when the queue has ended.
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
    inbox: Vec<Incoming>,
    backlog_guard: Option<BacklogGuard>,
    /// The number of calls that run on their submitters' threads. The driver must stay alive to take them over.
    inline_calls: usize,
    /// Such calls whose submitters have stopped waiting, and that the driver has not taken yet.
    handed_over: Vec<InlineCall>,
    answers: AnswerBuffer,
    /// Number of accepted operations whose answers were not drained yet.
    operations: usize,
    /// The reserved slots that those operations occupy.
    slots: HashSet<ReservedSlot>,
    driver: Option<Waker>,
    closed: bool,
    /// The queue was dropped, so it will never be drained.
    abandoned: bool,
}

#[derive(Debug)]
struct Incoming {
    id: u64,
    /// `None`: cancel the operation with this id.
    submission: Option<Submission>,
    /// Before admission, the reserved slot that it is eligible for. Afterwards, the one that it occupies.
    slot: Option<ReservedSlot>,
    /// The queue was full, so the driver responds with an error.
    is_rejected: bool,
}

/// Capacity for one operation beyond [`OPERATIONS_MAX`], for each kind of request and handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ReservedSlot(Discriminant<ClientRequest>, u64);

impl ReservedSlot {
    fn new(id: u64, request: &ClientRequest) -> Option<Self> {
        use ClientRequest as Op;
        let handle = match request {
            Op::NextUpdate(request)
            | Op::Lost(request)
            | Op::Release(request)
            | Op::Forget(request)
            | Op::NextLeader(request)
            | Op::WatchCache(request)
            | Op::WaitRegistered(request)
            | Op::NextTerm(request) => request.handle,
            Op::Finish(request) => request.handle,
            // The operations that fill the queue may be waiting for this update.
            Op::CommitUpdate(request) => request.handle,
            Op::EndBlock(request) => request.handle,
            Op::NextState(request) => request.handle,
            Op::Reach(request) => request.handle,
            Op::NextNotice(_) | Op::Close(_) => 0,
            // It opens a handle at once. Leader-only work must not fail to start because of a transient overload.
            Op::Candidate(_) => id,
            _ => return None,
        };
        Some(Self(discriminant(request), handle))
    }
}

impl Incoming {
    /// `None` if the operation has no id or no known request.
    fn new(operation: Operation) -> Option<Self> {
        let Operation { id, timeout_us, trace, traceparent, request, namespace, client_request } = operation;
        let timeout = (timeout_us != 0).then(|| Duration::from_micros(timeout_us));
        let slot =
            client_request.as_ref().filter(|_| request.is_none()).and_then(|request| ReservedSlot::new(id, request));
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

struct InlineCall {
    id: u64,
    token: CancellationToken,
    call: BoxFuture<'static, (u64, Reply)>,
}

impl fmt::Debug for InlineCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineCall").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A type-erased [`Core`], whose calls can move between threads.
trait DynCore: Send + Sync {
    fn start(self: Arc<Self>, id: u64, submission: Submission) -> InlineCall;
}

impl<C: Core> DynCore for C {
    fn start(self: Arc<Self>, id: u64, submission: Submission) -> InlineCall {
        let token = CancellationToken::new();
        let cancel = token.clone();
        let call = answer(id, async move { C::call(&self, submission, cancel).await }).boxed();
        InlineCall { id, token, call }
    }
}

impl Queue {
    /// Opens a queue whose operations `core` answers.
    ///
    /// # Errors
    /// [`BridgeError::NoRuntime`] if the system cannot create the queue's pipe.
    pub fn open(core: impl Core) -> Result<Self, BridgeError> {
        let (ready, writer) = ready::pipe().map_err(|error| BridgeError::NoRuntime(error.to_string()))?;
        // The pipe never holds more than two bytes: one for pending answers, and one for the end of the queue.
        let notify = move |state: &mut State| {
            if !state.abandoned {
                let _ = (&writer).write_all(&[1]);
            }
        };
        Ok(Self { submitter: Submitter::start(core, Box::new(notify)), ready })
    }

    /// Takes all answers that are ready; waits up to `timeout` for the first.
    pub fn drain(&self, timeout: Duration) -> Drained {
        let start = Instant::now();
        loop {
            if let Some(drained) = self.take() {
                return drained;
            }
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Drained::Nothing;
            }
            // Some systems reject timeouts above 24 days. The result is ignored, because the loop checks for answers.
            let left = Timespec::try_from(left.min(Duration::from_hours(1))).ok();
            let _ = poll(&mut [PollFd::new(&self.ready, PollFlags::IN)], left.as_ref());
        }
    }

    /// The descriptor for an event loop: readable as long as [`drain`](Self::drain) has answers, or the queue has
    /// ended. Only poll it: the queue itself reads and closes it.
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
    pub fn begin(&self, operations: impl IntoIterator<Item = Operation>) -> Result<(), BridgeError> {
        self.enqueue(parse(operations)?)
    }

    /// Like [`submit`](Self::submit), but a batch of one request of the protocol runs on this thread for up to
    /// `timeout`, which wakes fewer threads. If the request ends in time, this returns its response as an encoded
    /// `AnswerBatch`. Otherwise, and for any other batch, it returns `None`, and the responses are drained as usual.
    /// A `cancel` has no effect on the request until this returns.
    pub fn submit_and_wait(&self, operations: &[u8], timeout: Duration) -> Result<Option<Vec<u8>>, BridgeError> {
        let mut batch = parse(decode(operations)?)?;
        if let [Incoming { id, submission, .. }] = &mut batch[..]
            && let Some(submission) =
                submission.take_if(|submission| matches!(submission.request, Request::Protocol(_)))
        {
            return self.call_inline(*id, submission, timeout);
        }
        self.enqueue(batch).map(|()| None)
    }

    /// Runs a call on this thread, and leaves it to the driver after `timeout`.
    fn call_inline(&self, id: u64, submission: Submission, timeout: Duration) -> Result<Option<Vec<u8>>, BridgeError> {
        let core = self.core.upgrade().ok_or(BridgeError::Closed)?;
        let mut state = self.lock_if_open()?;
        if state.counted() >= OPERATIONS_MAX {
            return Err(BridgeError::Full { operations: state.counted() });
        }
        state.operations += 1;
        state.inline_calls += 1;
        drop(state);

        let mut inline = core.start(id, submission);
        let answer = match self.io_thread.poll_for(timeout, inline.call.as_mut()) {
            Ok(Poll::Ready((_, reply))) => {
                let mut answer = AnswerBuffer::default();
                answer.push(id, &reply);
                Some(answer.encoded)
            }
            Ok(Poll::Pending) | Err(_) => None,
        };
        let mut state = self.shared.state.lock();
        state.inline_calls -= 1;
        match answer {
            Some(_) => state.operations -= 1,
            None => state.handed_over.push(inline),
        }
        if answer.is_none() || state.closed {
            unlock_and_wake_driver(state);
        }
        Ok(answer)
    }

    fn enqueue(&self, mut batch: Vec<Incoming>) -> Result<(), BridgeError> {
        let mut state = self.lock_if_open()?;
        let admitted = state.admit(&mut batch);
        state.inbox.extend(batch);
        state.backlog_guard = state.backlog_guard.take().or_else(|| self.backlog.enter());
        unlock_and_wake_driver(state);
        admitted
    }

    fn lock_if_open(&self) -> Result<MutexGuard<'_, State>, BridgeError> {
        Some(self.shared.state.lock()).filter(|state| !state.closed).ok_or(BridgeError::Closed)
    }

    /// Rejects further operations. Those in flight are still answered; then [`Queue::drain`] returns
    /// [`Drained::Ended`].
    pub fn close(&self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        unlock_and_wake_driver(state);
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    fn counted(&self) -> usize {
        self.operations - self.slots.len()
    }

    /// Reserves capacity for a batch. If the queue is full, only the cancellations stay in the batch, since they free
    /// capacity.
    fn admit(&mut self, batch: &mut Vec<Incoming>) -> Result<(), BridgeError> {
        let (counted, slots_before) = (self.counted(), self.slots.len());
        for incoming in batch.iter_mut() {
            incoming.slot = incoming.slot.filter(|slot| self.slots.insert(*slot));
        }
        let calls = batch.iter().filter(|incoming| incoming.submission.is_some()).count();
        let with_slot = self.slots.len() - slots_before;
        if calls > with_slot && counted + calls - with_slot > OPERATIONS_MAX {
            if with_slot == 0 {
                batch.retain(|incoming| incoming.submission.is_none());
                return Err(BridgeError::Full { operations: counted });
            }
            for incoming in batch {
                incoming.is_rejected = incoming.slot.is_none();
            }
        }
        self.operations += calls;
        Ok(())
    }

    fn has_calls_for_driver(&self) -> bool {
        !self.inbox.is_empty() || !self.handed_over.is_empty() || self.inline_calls > 0
    }

    fn has_ended(&self) -> bool {
        self.closed && self.operations == 0
    }

    fn take(&mut self) -> Option<Drained> {
        if self.answers.count == 0 {
            return self.has_ended().then_some(Drained::Ended);
        }
        self.operations -= std::mem::take(&mut self.answers.count);
        for slot in self.answers.slots.drain(..) {
            self.slots.remove(&slot);
        }
        // The next answers will probably take as much memory.
        let next = Vec::with_capacity(self.answers.encoded.len().min(64 << 10));
        Some(Drained::Answers(std::mem::replace(&mut self.answers.encoded, next)))
    }
}

fn unlock_and_wake_driver(mut state: MutexGuard<'_, State>) {
    let driver = state.driver.take();
    drop(state);
    if let Some(driver) = driver {
        driver.wake();
    }
}

fn decode(operations: &[u8]) -> Result<Vec<Operation>, BridgeError> {
    let batch = Operations::decode(Bytes::copy_from_slice(operations));
    Ok(batch.map_err(|error| BridgeError::Malformed(error.to_string()))?.operations)
}

fn parse(operations: impl IntoIterator<Item = Operation>) -> Result<Vec<Incoming>, BridgeError> {
    operations.into_iter().map(Incoming::new).collect::<Option<_>>().ok_or_else(|| {
        BridgeError::Malformed("an operation has no ID, or a request that this version does not know".to_owned())
    })
}
