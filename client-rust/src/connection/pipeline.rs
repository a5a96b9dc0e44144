//! The stream that carries the operations of one connection, many to a message.
//!
//! ```text
//!   callers --> queue --(one message takes what waits)--> stream --> node
//!   callers <-- slot of each, by its id <---------------- answers <--+
//! ```
//!
//! An operation in the queue was certainly not sent, and removing it ends it. An operation that was put into a message
//! counts as sent, whatever became of the message. Each operation has one slot, which gets exactly one reply: the
//! answer, a timeout, or the end of the pipeline, whichever comes first. Anything later finds no slot and is ignored.
//! However a pipeline ends, even with its runtime, every slot gets a reply. An operation that was sent and times out
//! before its call ends gets a second slot, for a late answer.
//!
//! The queue has no limit of its own: the client limits the calls in flight (`calls::in_flight`), and operations of
//! callers that are gone are removed. The pipeline knows nothing of sessions, retries, or the choice of a node.

mod stream;

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::fields::Malformed;
use d_engine_proto::limits;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::stream::PipelineTask;
use super::address::Address;
use super::channels::{CUMULATIVE_SILENCE_MAX, Connection, ReceivedBytes};
use super::throughput::Throughput;
use super::{Network, SUSPECT_AFTER};
use crate::protocol::frame::{self, ENVELOPE_BYTES, Received};
use crate::protocol::{Failure, Problem};

const SWEEP_GAP: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) enum Reply {
    Answer(Bytes, Instant),
    Failed(Failure),
    /// The node has no pipeline, so nothing was executed. Use a unary call.
    Unary,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry {
    /// The deadline of the attempt, which is extended while a response may be arriving.
    pub(crate) attempt: Instant,
    pub(crate) node: Instant,
    /// The deadline of the whole call, which is never extended.
    pub(crate) call: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubmitError {
    /// The pipeline accepts no more operations. The next connection has a new one.
    Closed,
    Unary,
}

/// The pipeline of one connection. Its first operation opens the stream.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    state: Mutex<PipelineState>,
    /// Wakes [`enforce_deadlines`](Self::enforce_deadlines): there is an earlier deadline, or nothing is left to do.
    deadlines_changed: Notify,
}

#[derive(Debug, Default)]
struct PipelineState {
    phase: Phase,
    last_id: u64,
    pending: HashMap<u64, Pending, BuildHasherDefault<IdHasher>>,
    /// The second slots of operations that have timed out, until their handles take them.
    late: HashMap<u64, oneshot::Receiver<Reply>, BuildHasherDefault<IdHasher>>,
    /// Pending operations that were not sent yet, in the order of their ids.
    queue: VecDeque<Queued>,
    /// Invariant: the sum of [`Queued::bytes`] of `queue`.
    queued_bytes: usize,
    /// Operations to be cancelled on the node: at most one entry for each that was in flight.
    cancels: Vec<u64>,
    /// Wakes the request side of the stream while it has nothing to send.
    sender: Option<Waker>,
    /// Whether the request side has already yielded to other callers before the next message.
    yielded: bool,
    /// When to check the deadlines again. Invariant: not after the earliest deadline of `pending`.
    sweep_at: Option<Instant>,
    /// When an operation first timed out since the last message of the node.
    silent_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Open,
    Draining,
    Ended,
    Unary,
}

#[derive(Debug)]
struct Queued {
    id: u64,
    operation: Vec<u8>,
    deadline: Instant,
}

struct Sweep {
    expired: Vec<(Pending, bool)>,
    is_overdue: bool,
}

#[derive(Debug)]
struct Pending {
    slot: oneshot::Sender<Reply>,
    begun: Instant,
    /// When the operation times out, unless its answer may be on the way.
    deadline: Instant,
    /// When the operation times out in any case. Invariant: not before `deadline`.
    call_ends: Instant,
    /// Whether the node keeps working on the operation after `deadline`, so that no response is due then.
    outlives_attempt: bool,
    cancelled: bool,
}

impl Pipeline {
    pub(crate) fn submit(
        network: &Arc<Network>,
        address: &Address,
        connection: Arc<Connection>,
        operation: Vec<u8>,
        now: Instant,
        Expiry { attempt: deadline, node, call: call_ends }: Expiry,
    ) -> Result<OperationHandle, SubmitError> {
        let pipeline = &connection.pipeline;
        let received_bytes = connection.received_bytes();
        let (slot, reply) = oneshot::channel();
        let pending =
            Pending { slot, begun: now, deadline, call_ends, outlives_attempt: node > deadline, cancelled: false };
        let (id, first, sender) = {
            let mut state = pipeline.state.lock();
            let first = match state.phase {
                Phase::Idle => true,
                Phase::Open => false,
                Phase::Draining | Phase::Ended => return Err(SubmitError::Closed),
                Phase::Unary => return Err(SubmitError::Unary),
            };
            state.phase = Phase::Open;
            let id = state.add(operation, pending, node);
            let check_at = deadline.min(now + SUSPECT_AFTER);
            if state.sweep_at.is_none_or(|at| check_at < at) {
                state.sweep_at = Some(check_at);
                pipeline.deadlines_changed.notify_one();
            }
            (id, first, state.sender.take())
        };
        if first {
            let task = PipelineTask {
                network: Arc::clone(network),
                address: address.clone(),
                connection: Arc::clone(&connection),
            };
            network.tasks.spawn(task.run());
        }
        if let Some(sender) = sender {
            sender.wake();
        }
        Ok(OperationHandle { connection, received_bytes, id, reply, over: false })
    }

    pub(crate) fn drain(&self) {
        let sender = {
            let mut state = self.state.lock();
            match state.phase {
                Phase::Idle => state.phase = Phase::Ended,
                Phase::Open => state.phase = Phase::Draining,
                Phase::Draining | Phase::Ended | Phase::Unary => {}
            }
            state.sender.take()
        };
        self.deadlines_changed.notify_one();
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    /// Ends the pipeline, with the reply `queued` for operations that were not sent and `sent` for the others.
    fn end(&self, phase: Phase, queued: impl Fn() -> Reply, sent: impl Fn() -> Reply) {
        let mut left = {
            let mut state = self.state.lock();
            if matches!(state.phase, Phase::Ended | Phase::Unary) {
                return;
            }
            std::mem::replace(&mut *state, PipelineState { phase, ..PipelineState::default() })
        };
        for (id, pending) in std::mem::take(&mut left.pending) {
            send_reply(pending.slot, if left.is_queued(id) { queued() } else { sent() });
        }
        if let Some(sender) = left.sender {
            sender.wake();
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Ended | Phase::Unary)
    }

    fn fail(&self, queued: &Failure, sent: &Failure) {
        self.end(Phase::Ended, || Reply::Failed(queued.clone()), || Reply::Failed(sent.clone()));
    }

    /// Delivers the answers in a message. Returns whether the node is stopping.
    fn deliver(&self, message: &Bytes) -> Result<bool, Malformed> {
        let now = Instant::now();
        let mut answers = Vec::new();
        let mut draining = false;
        let read = frame::received(message).try_for_each(|received| {
            match received? {
                Received::Answer(id, answer) => answers.push((id, answer)),
                Received::Draining => draining = true,
            }
            Ok(())
        });
        let replies: Vec<_> = {
            let mut state = self.state.lock();
            state.silent_since = None;
            // Answers to operations that were given up or never sent are ignored.
            let replies = answers.into_iter().filter_map(|(id, answer)| Some((state.answered(id)?, answer))).collect();
            self.notify_if_drained(&state);
            replies
        };
        // Outside the lock, so that the woken callers do not wait for it.
        for (slot, answer) in replies {
            send_reply(slot, Reply::Answer(answer, now));
        }
        read.map(|()| draining)
    }

    fn withdraw(&self, id: u64) -> bool {
        let withdrawn = {
            let mut state = self.state.lock();
            let withdrawn = state.withdraw(id);
            self.notify_if_drained(&state);
            withdrawn
        };
        withdrawn.is_some()
    }

    /// Asks the node to cancel an operation in flight. With `forget`, its answer is ignored.
    fn cancel(&self, id: u64, forget: bool) {
        let sender = {
            let mut state = self.state.lock();
            if forget {
                state.late.remove(&id);
            }
            let Some(pending) = state.pending.get_mut(&id) else { return };
            if !std::mem::replace(&mut pending.cancelled, true) {
                state.cancels.push(id);
            }
            if forget {
                state.pending.remove(&id);
                self.notify_if_drained(&state);
            }
            state.sender.take()
        };
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    fn notify_if_drained(&self, state: &PipelineState) {
        if state.is_drained() {
            self.deadlines_changed.notify_one();
        }
    }

    /// Times out operations, and requests a refresh of the member list while an answer is overdue. Returns when the
    /// pipeline is drained.
    async fn enforce_deadlines(&self, network: &Network, address: &Address, connection: &Connection) {
        let mut throughput = Throughput::new(connection.received_bytes(), Instant::now());
        loop {
            let sweep_at = {
                let state = self.state.lock();
                if state.is_drained() {
                    return;
                }
                state.sweep_at
            };
            match sweep_at {
                None => self.deadlines_changed.notified().await,
                Some(at) => tokio::select! {
                    () = tokio::time::sleep_until(at) => {
                        let busy_since = throughput.sample(connection.received_bytes(), Instant::now());
                        self.sweep(network, address, connection, busy_since);
                        tokio::time::sleep(SWEEP_GAP).await;
                    }
                    () = self.deadlines_changed.notified() => {}
                },
            }
        }
    }

    /// Times out expired operations, and discards a silent connection. `busy_since` is the result of
    /// [`Throughput::sample`].
    fn sweep(&self, network: &Network, address: &Address, connection: &Connection, busy_since: Option<Instant>) {
        let now = Instant::now();
        let Sweep { expired, is_overdue } = {
            let mut state = self.state.lock();
            if let Some(since) = busy_since {
                state.extend_deadlines(since, now);
            }
            state.sweep(now)
        };
        // A node answers even an operation that times out. Behind an HTTP/2 proxy, the connection outlives the node.
        if expired.iter().any(|(_, sent)| *sent) && !connection.channel.is_in_process() {
            let is_due = expired.iter().any(|(pending, sent)| *sent && !pending.outlives_attempt);
            let silent_since = {
                let mut state = self.state.lock();
                state.silent_since = state.silent_since.or(is_due.then_some(now));
                state.silent_since
            };
            if silent_since.is_some_and(|since| now >= since + CUMULATIVE_SILENCE_MAX.max(connection.silence_allowed()))
            {
                network.connections.discard(address, connection);
            }
        }
        for (pending, sent) in expired {
            // The time that the operation was allowed. A late check by this process says nothing about the node.
            let after = pending.deadline.saturating_duration_since(pending.begun);
            send_reply(pending.slot, Reply::Failed(Failure::TimedOut { sent, after }));
        }
        if is_overdue {
            network.refresh_requested.notify_one();
        }
    }
}

impl PipelineState {
    fn is_drained(&self) -> bool {
        self.phase == Phase::Draining && self.pending.is_empty()
    }

    fn add(&mut self, operation: Vec<u8>, pending: Pending, deadline: Instant) -> u64 {
        self.last_id += 1;
        let queued = Queued { id: self.last_id, operation, deadline };
        self.queued_bytes += queued.bytes();
        self.queue.push_back(queued);
        self.pending.insert(self.last_id, pending);
        self.last_id
    }

    fn is_queued(&self, id: u64) -> bool {
        self.queue.front().is_some_and(|first| first.id <= id)
    }

    fn answered(&mut self, id: u64) -> Option<oneshot::Sender<Reply>> {
        if self.is_queued(id) {
            return None;
        }
        self.pending.remove(&id).map(|pending| pending.slot)
    }

    fn withdraw(&mut self, id: u64) -> Option<Pending> {
        let index = self.queue.binary_search_by_key(&id, |queued| queued.id).ok()?;
        self.queued_bytes -= self.queue.remove(index)?.bytes();
        self.pending.remove(&id)
    }

    /// Extends the deadlines of operations that were sent, have reached their deadline, and had begun by `since`. The
    /// connection has been busy receiving from then on, so their answers may be on the way, and the answer to a retry
    /// would only arrive behind them.
    fn extend_deadlines(&mut self, since: Instant, now: Instant) {
        let first_queued = self.queue.front().map(|first| first.id);
        for (id, pending) in &mut self.pending {
            let was_sent = first_queued.is_none_or(|first| *id < first);
            if was_sent && pending.deadline <= now && pending.begun <= since {
                pending.deadline = pending.call_ends.min(now + SUSPECT_AFTER);
            }
        }
    }

    fn sweep(&mut self, now: Instant) -> Sweep {
        let expired = self.take_expired(now);
        let begun =
            self.pending.values().chain(expired.iter().map(|(pending, _)| pending)).map(|pending| pending.begun);
        let oldest = begun.min();
        let is_overdue = oldest.is_some_and(|begun| now.saturating_duration_since(begun) >= SUSPECT_AFTER);
        let suspect_at = if is_overdue { Some(now) } else { oldest }.map(|from| from + SUSPECT_AFTER);
        self.sweep_at = self.pending.values().map(|pending| pending.deadline).chain(suspect_at).min();
        Sweep { expired, is_overdue }
    }

    /// Returns each expired operation with whether it was sent.
    fn take_expired(&mut self, now: Instant) -> Vec<(Pending, bool)> {
        let is_expired = |pending: &Pending| pending.deadline <= now;
        let ids: Vec<_> = self.pending.iter().filter(|(_, pending)| is_expired(pending)).map(|(id, _)| *id).collect();
        let take_out = |id| match self.withdraw(id) {
            Some(pending) => Some((pending, false)),
            None => {
                let expired = self.pending.remove(&id)?;
                if now < expired.call_ends {
                    let (slot, reply) = oneshot::channel();
                    self.pending
                        .insert(id, Pending { slot, deadline: expired.call_ends, outlives_attempt: false, ..expired });
                    self.late.insert(id, reply);
                }
                Some((expired, true))
            }
        };
        ids.into_iter().filter_map(take_out).collect()
    }

    fn take(&mut self, batch: &mut Batch) {
        std::mem::swap(&mut self.cancels, &mut batch.cancels);
        batch.bytes = batch.cancels.len() * ENVELOPE_BYTES;
        if fits(batch.bytes + self.queued_bytes) {
            // The usual case: everything fits. Swapping keeps the lock short for callers that submit.
            std::mem::swap(&mut self.queue, &mut batch.queue);
            batch.bytes += std::mem::take(&mut self.queued_bytes);
            return;
        }
        while let Some(first) = self.queue.pop_front() {
            let bytes = first.bytes();
            if batch.bytes > 0 && !fits(batch.bytes + bytes) {
                self.queue.push_front(first);
                break;
            }
            self.queued_bytes -= bytes;
            batch.bytes += bytes;
            batch.queue.push_back(first);
        }
    }
}

fn fits(bytes: usize) -> bool {
    bytes as u64 <= limits::PIPELINE_BATCH_BYTES_MAX
}

impl Queued {
    /// Upper bound for its size in a message, as envelopes are counted at their longest.
    fn bytes(&self) -> usize {
        self.operation.len() + ENVELOPE_BYTES
    }
}

#[derive(Debug, Default)]
struct Batch {
    cancels: Vec<u64>,
    queue: VecDeque<Queued>,
    bytes: usize,
}

impl Batch {
    fn message(&mut self, now: Instant) -> Vec<u8> {
        let mut message = Vec::with_capacity(self.bytes);
        self.cancels.drain(..).for_each(|id| frame::cancel(&mut message, id));
        for Queued { id, operation, deadline } in self.queue.drain(..) {
            let rest = deadline.saturating_duration_since(now);
            // 0 would mean the server's default.
            let timeout_us = u64::try_from(rest.as_micros()).unwrap_or(u64::MAX).max(1);
            frame::send(&mut message, &operation, id, timeout_us);
        }
        message
    }
}

fn send_reply(slot: oneshot::Sender<Reply>, reply: Reply) {
    let _ = slot.send(reply);
}

/// Hashes ids for the table of pending operations. The ids are a sequence chosen here, so a general hasher, which has
/// to withstand keys chosen by others, would only be slower.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, id: u64) {
        // Fibonacci hashing (Knuth, The Art of Computer Programming, 6.4).
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// A submitted operation. Dropping it gives the operation up: if it was sent, the node is asked to cancel it; otherwise
/// it is never sent.
#[derive(Debug)]
pub(crate) struct OperationHandle {
    pub(crate) connection: Arc<Connection>,
    /// The bytes received on the connection before the operation was submitted.
    pub(crate) received_bytes: ReceivedBytes,
    id: u64,
    reply: oneshot::Receiver<Reply>,
    over: bool,
}

impl OperationHandle {
    /// Waits for the reply, which comes no later than a few milliseconds after the deadline. Dropping the future loses
    /// nothing.
    pub(crate) async fn reply(&mut self) -> Reply {
        let reply = (&mut self.reply).await;
        self.over = true;
        if matches!(reply, Ok(Reply::Failed(_)))
            && let Some(late) = self.connection.pipeline.state.lock().late.remove(&self.id)
        {
            (self.reply, self.over) = (late, false);
        }
        // Does not happen: a pipeline sends a reply to every slot.
        reply
            .unwrap_or_else(|_| Reply::Failed(Failure::Lost(Problem::text("the connection closed without a response"))))
    }

    /// Whether no further [`reply`](Self::reply) follows. One may follow a timeout.
    pub(crate) fn is_over(&self) -> bool {
        self.over
    }

    /// Withdraws the operation. Returns true if nothing of it was sent, nor ever will be.
    pub(crate) fn withdraw(&mut self) -> bool {
        let withdrawn = self.connection.pipeline.withdraw(self.id);
        self.over |= withdrawn;
        withdrawn
    }

    /// Asks the node to cancel the operation, which still gets a reply.
    pub(crate) fn cancel(&self) {
        self.connection.pipeline.cancel(self.id, false);
    }
}

impl Drop for OperationHandle {
    fn drop(&mut self) {
        let pipeline = &self.connection.pipeline;
        if !self.over && !pipeline.withdraw(self.id) {
            pipeline.cancel(self.id, true);
        }
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
