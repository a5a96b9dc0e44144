//! Batches commands into log entries: proposes what the [queue](super::queue) selects, and delivers the responses.
//!
//! No command waits for others to arrive: an idle system adds no delay, and a busy system fills its batches while
//! earlier batches are in flight. The queue is bounded in bytes. Beyond that bound, a proposal is rejected at once, so
//! the caller knows that it was not applied.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use d_engine_common::guard;
use openraft::errors::ClientWriteError;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::answer::{Answer, ProposeError};
use super::completion_queue::{CompletionQueue, OperationTag};
use super::flow::ProposalFlow;
use super::proposal::{Command, EntryRequirements, Proposal, Recipient};
use super::queue::{Queue, Reservation};
use crate::consensus::election::{LeaderInfo, Leadership, Role};
use crate::consensus::failure::FatalError;
use crate::consensus::log::Raft;
use crate::consensus::types::{CommandBatch, ProposalCallback, WriteResult};
use crate::feature_level::FeatureLevel;
use crate::limits::COMMAND_BYTES_MAX;
use crate::metrics::Metrics;
use crate::state_machine::{StateMachine, StoreTime};

/// The handle through which callers queue commands. A [`Batcher`] task submits them to openraft.
pub(crate) struct Proposer {
    shared: Arc<Shared>,
    leadership: Arc<Leadership>,
    state_machine: Arc<dyn StateMachine>,
    pending_bytes_max: usize,
}

/// A single command that was accepted. If `answer` is dropped while the command is queued, it is never proposed.
pub(crate) struct PendingProposal {
    /// Ready once the command is committed, which may be long before it is applied.
    pub(crate) committed: oneshot::Receiver<()>,
    pub(crate) answer: oneshot::Receiver<Answer>,
}

struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    queue: Queue,
    /// The entries that were proposed and are not applied yet, by [`InFlight::id`].
    unapplied: BTreeMap<u64, CommandBatch>,
    is_closed: bool,
}

impl Proposer {
    /// Starts the batching task; it ends when the proposer is dropped.
    pub(crate) fn start(
        raft: Raft,
        leadership: Arc<Leadership>,
        state_machine: Arc<dyn StateMachine>,
        metrics: Arc<Metrics>,
        pending_bytes_max: usize,
        fatal_error: &FatalError,
    ) -> Self {
        let state = State { queue: Queue::new(pending_bytes_max), unapplied: BTreeMap::new(), is_closed: false };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() });
        let leader = leadership.subscribe();
        let batcher = Batcher { raft, leader, leadership: leadership.clone(), metrics, shared: shared.clone() };
        tokio::spawn(fatal_error.guard("the proposer", batcher.run()));
        Self { shared, leadership, state_machine, pending_bytes_max }
    }

    pub(crate) fn propose(
        &self,
        flow: ProposalFlow,
        command: Bytes,
        requirements: EntryRequirements,
    ) -> oneshot::Receiver<Answer> {
        let (proposal, answer) = self.single_command_proposal(command, requirements);
        self.push(flow, proposal);
        answer
    }

    pub(crate) fn propose_lease_command(&self, command: Bytes) -> PendingProposal {
        let (mut proposal, answer) = self.single_command_proposal(command, EntryRequirements::NONE);
        let (sender, committed) = oneshot::channel();
        proposal.committed = Some(sender);
        self.push(ProposalFlow::Leases, proposal);
        PendingProposal { committed, answer }
    }

    /// Proposes many commands, in the order of `OperationTag::serial`. All responses, rejections included, go to
    /// `completion_queue`. All commands of one completion queue must be in the same flow.
    pub(crate) fn propose_all(
        &self,
        flow: ProposalFlow,
        commands: VecDeque<(OperationTag, Bytes)>,
        requirements: EntryRequirements,
        completion_queue: &CompletionQueue,
    ) {
        let commands = commands.into_iter().map(|(tag, command)| self.command(tag, command)).collect();
        self.push(flow, Proposal::new(commands, requirements, Recipient::Many(completion_queue.shared().clone())));
    }

    fn single_command_proposal(
        &self,
        command: Bytes,
        requirements: EntryRequirements,
    ) -> (Proposal, oneshot::Receiver<Answer>) {
        let (sender, answer) = oneshot::channel();
        let command = self.command(OperationTag { id: 0, serial: 0 }, command);
        (Proposal::new([command].into(), requirements, Recipient::One(Some(sender))), answer)
    }

    fn command(&self, tag: OperationTag, encoded: Bytes) -> Command {
        Command { tag, extra_cost: self.state_machine.extra_cost(&encoded), encoded }
    }

    /// Queues a proposal and wakes the batcher. Commands that cannot be queued get their error response at once.
    fn push(&self, flow: ProposalFlow, mut proposal: Proposal) {
        if self.leadership.role() != Role::Leader {
            return proposal.fail(&ProposeError::NotLeader);
        }
        while let Some(at) = proposal.commands.iter().position(|command| command.encoded.len() > COMMAND_BYTES_MAX) {
            let bytes = proposal.commands[at].encoded.len();
            // Move the oversized command to the front and reject it alone. The other commands keep their order.
            proposal.commands.make_contiguous()[..=at].rotate_right(1);
            proposal.split_to(1).fail(&ProposeError::TooLarge { bytes });
        }
        let now = Instant::now();
        let mut state = self.shared.state.lock();
        if state.is_closed {
            drop(state);
            return proposal.fail(&ProposeError::NotLeader);
        }
        let rejected = state.queue.push(flow, proposal, now);
        drop(state);
        self.shared.changed.notify_one();
        if let Some(rejected) = rejected {
            rejected.fail(&ProposeError::Overloaded { pending_bytes_max: self.pending_bytes_max });
        }
    }

    pub(crate) fn pending_bytes(&self) -> usize {
        self.shared.state.lock().queue.bytes()
    }

    pub(crate) fn for_each_unapplied_command(&self, visit: impl FnMut(&[u8])) {
        let batches: Vec<CommandBatch> = self.shared.state.lock().unapplied.values().cloned().collect();
        batches.iter().flat_map(CommandBatch::commands).for_each(visit);
    }
}

impl Drop for Proposer {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_one();
    }
}

/// An entry in flight: taken from the queue, and not yet applied or failed. Dropping it releases its reservation in the
/// queue, also if openraft drops the entry without a response.
struct InFlight {
    shared: Arc<Shared>,
    id: u64,
    reservation: Reservation,
    /// Set only if the entry was applied. The queue adapts its limit on work in flight to that entry's latency.
    applied_at: Option<Instant>,
}

impl InFlight {
    fn end(mut self, is_applied: bool) {
        self.applied_at = is_applied.then(Instant::now);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.queue.finish(&self.reservation, self.applied_at);
        // `_batch` outlives the lock, so that its memory is not freed while the lock is held.
        let (_batch, has_queued_commands) = (state.unapplied.remove(&self.id), state.queue.has_queued());
        drop(state);
        if has_queued_commands {
            self.shared.changed.notify_one();
        }
    }
}

struct Batcher {
    raft: Raft,
    leader: watch::Receiver<Option<LeaderInfo>>,
    leadership: Arc<Leadership>,
    metrics: Arc<Metrics>,
    shared: Arc<Shared>,
}

impl Batcher {
    async fn run(mut self) {
        for id in 0.. {
            let Some((proposals, reservation)) = self.next_entry().await else { return };
            let in_flight = InFlight { shared: self.shared.clone(), id, reservation, applied_at: None };
            // The leader lease is suspended while leadership is being transferred. openraft would then reject the
            // entry, or never respond.
            if self.leadership.is_lease_suspended(self.leadership.term().get()) {
                drop(in_flight);
                proposals.into_iter().for_each(|proposal| proposal.fail(&ProposeError::NotLeader));
            } else if !proposals.is_empty() {
                self.submit(proposals, in_flight).await;
            }
        }
    }

    /// Waits until commands are queued and the queue allows another entry in flight. Returns that entry's proposals,
    /// which are empty if their callers have cancelled them all; `None` once the proposer is gone.
    async fn next_entry(&mut self) -> Option<(Vec<Proposal>, Reservation)> {
        loop {
            let is_leaderless = self.leader.borrow_and_update().is_none();
            let (rejected, has_queued) = {
                let mut state = self.shared.state.lock();
                if state.is_closed {
                    return None;
                }
                if state.queue.has_queued()
                    && let Some(entry) = state.queue.next_entry(Instant::now())
                {
                    return Some(entry);
                }
                // On a partitioned leader, no quorum acknowledges the entries in flight, so the queue never has room
                // for another entry. Once no leader is known, the queued commands are rejected: they were certainly not
                // applied.
                let rejected = if is_leaderless { state.queue.drain() } else { Vec::new() };
                (rejected, state.queue.has_queued())
            };
            rejected.into_iter().for_each(|proposal| proposal.fail_unless_withdrawn(&ProposeError::NotLeader));
            tokio::select! {
                biased;
                () = self.shared.changed.notified() => {}
                changed = self.leader.changed(), if has_queued => changed.ok()?,
            }
            // Tokio runs a woken task next, ahead of the other connections whose commands could share the entry. So a
            // busy batcher yields to those connections first.
            let is_busy = !self.shared.state.lock().unapplied.is_empty();
            if is_busy {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn submit(&self, mut proposals: Vec<Proposal>, in_flight: InFlight) {
        let term_time = self.leadership.store_clock.term_time();
        // Lets the simulation change the term after the store time was read. A real thread can be preempted anywhere,
        // but a simulated one only where it yields.
        #[cfg(simulation)]
        tokio::task::yield_now().await;
        // The entry is appended only in the term of its store time (`with_leader` below), so a proposal that requires
        // another term is rejected here.
        let term = term_time.map(|term_time| term_time.term);
        let requires_other_term =
            |proposal: &mut Proposal| proposal.requirements.term.is_some() && proposal.requirements.term != term;
        proposals.extract_if(.., requires_other_term).for_each(|proposal| proposal.fail(&ProposeError::NotLeader));
        if proposals.is_empty() {
            return;
        }
        let store_time = term_time.map_or_else(StoreTime::default, |term_time| term_time.store_time);
        let mut commands = Vec::with_capacity(proposals.iter().map(|proposal| proposal.commands.len()).sum());
        for proposal in &proposals {
            commands.extend(proposal.commands.iter().map(|command| &command.encoded));
        }
        self.metrics.batch(commands.len());
        let level = proposals.iter().map(|proposal| proposal.requirements.level).max().unwrap_or(FeatureLevel::Base);
        let encoded = CommandBatch::encode_for_level(level, store_time, commands.into_iter());
        self.shared.state.lock().unapplied.insert(in_flight.id, encoded.clone());
        let committed = proposals.iter_mut().filter_map(|proposal| proposal.committed.take()).collect();
        let respond_to_all = move |result: WriteResult| {
            in_flight.end(result.is_ok());
            match result {
                Ok(response) => {
                    // The state machine returns one response per command, in order. Each proposal takes its own.
                    let mut answers = response.data.0.into_iter().map(Ok);
                    proposals.into_iter().for_each(|proposal| proposal.respond(&mut answers));
                }
                Err(error) => {
                    let error = to_propose_error(error);
                    proposals.into_iter().for_each(|proposal| proposal.fail(&error));
                }
            }
        };
        let write =
            self.raft.write(encoded).responder(ProposalCallback { committed, completed: Box::new(respond_to_all) });
        let write = match term_time {
            Some(term_time) if guard!("stamp-term") => write.with_leader(term_time.term),
            _ => write,
        };
        // An error means that openraft has stopped. It drops the callback, and so every proposal is answered with
        // `Stopped`.
        if let Err(error) = write.await {
            tracing::warn!(%error, "a batch was proposed to a stopped node");
        }
    }
}

impl Drop for Batcher {
    /// Drops the queued proposals, each of which then responds with `Stopped`.
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        let queued = state.queue.drain();
        drop(state);
        drop(queued);
    }
}

fn to_propose_error(error: ClientWriteError<crate::consensus::types::TypeConfig>) -> ProposeError {
    match error {
        // Rejected before the entry was appended.
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        // The entry was appended, and other logs may hold it: a truncation here proves nothing about those logs.
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::LeadershipLost,
        // These errors are for membership changes and preconditions, neither of which is proposed here.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::LeadershipLost
        }
    }
}
