//! A proposal: the commands of one caller on their way into a log entry, and the recipient of their responses.
//!
//! A caller can *withdraw* (cancel) a command while the command is still queued. A withdrawn command is never proposed,
//! and gets no response.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::answer::{Answer, ProposeError};
use super::completion_queue::{OperationTag, SharedCompletionQueue};
use crate::consensus::types::COMMAND_OVERHEAD_BYTES;
use crate::feature_level::FeatureLevel;
use crate::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, PROPOSAL_OVERHEAD_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryRequirements {
    pub(crate) level: FeatureLevel,
    /// Whether the command must be the first of its entry, because the commands of an entry share a limit on the size
    /// of their responses, and this command may need all of it.
    pub(crate) must_be_first: bool,
    /// If set, the command is proposed only in this term.
    pub(crate) term: Option<u64>,
}

impl EntryRequirements {
    pub(crate) const NONE: Self = Self { level: FeatureLevel::Base, must_be_first: false, term: None };
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProposalLoad {
    /// Memory, which counts towards `raft.backpressure.max_pending_bytes`.
    pub(crate) bytes: usize,
    /// Time to replicate and apply them, expressed in bytes: their memory, plus the state machine's extra cost.
    pub(crate) cost: usize,
}

impl ProposalLoad {
    /// The load of one encoded command. A fixed overhead is added, so that the limit also bounds tiny commands.
    pub(crate) fn of(command: &[u8], extra_cost: u32) -> Self {
        let bytes = command.len() + PROPOSAL_OVERHEAD_BYTES;
        Self { bytes, cost: bytes + extra_cost as usize }
    }
}

impl std::ops::AddAssign for ProposalLoad {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.cost += other.cost;
    }
}

pub(super) struct Command {
    pub(super) tag: OperationTag,
    pub(super) encoded: Bytes,
    /// The state machine's estimate of the work to apply the command, beyond its size. Expressed in bytes.
    pub(super) extra_cost: u32,
}

impl Command {
    pub(super) fn load(&self) -> ProposalLoad {
        ProposalLoad::of(&self.encoded, self.extra_cost)
    }
}

pub(super) enum Recipient {
    /// The caller of a single command; `None` once the command has been moved into an entry.
    One(Option<oneshot::Sender<Answer>>),
    /// The completion queue of a caller with many commands. It also knows which commands the caller has withdrawn.
    Many(Arc<SharedCompletionQueue>),
}

/// Commands of one caller, in order. Any commands that remain when the proposal is dropped fail with `Stopped`.
pub(super) struct Proposal {
    pub(super) commands: VecDeque<Command>,
    pub(super) requirements: EntryRequirements,
    /// Notified when the log entry with the command is committed, which is before it is applied. Set only for a
    /// proposal of a single command.
    pub(super) committed: Option<oneshot::Sender<()>>,
    recipient: Recipient,
}

impl Proposal {
    pub(super) fn new(commands: VecDeque<Command>, requirements: EntryRequirements, recipient: Recipient) -> Self {
        Self { commands, requirements, committed: None, recipient }
    }

    pub(super) fn load(&self) -> ProposalLoad {
        let mut load = ProposalLoad::default();
        self.commands.iter().for_each(|command| load += command.load());
        load
    }

    /// Whether this is a single command whose caller has withdrawn it, by dropping the response's receiver.
    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(&self.recipient, Recipient::One(sender) if sender.as_ref().is_none_or(oneshot::Sender::is_closed))
    }

    pub(super) fn respond(mut self, results: &mut impl Iterator<Item = Answer>) {
        self.respond_to_remaining(results);
    }

    fn respond_to_remaining(&mut self, results: &mut impl Iterator<Item = Answer>) {
        let mut answers = mem::take(&mut self.commands).into_iter().map(|command| command.tag).zip(results);
        match &mut self.recipient {
            Recipient::One(sender) => {
                if let (Some((_, answer)), Some(sender)) = (answers.next(), sender.take()) {
                    let _ = sender.send(answer);
                }
            }
            Recipient::Many(completions) => completions.respond(answers),
        }
    }

    pub(super) fn fail(self, error: &ProposeError) {
        self.respond(&mut std::iter::repeat_with(|| Err(error.clone())));
    }

    pub(super) fn fail_unless_withdrawn(mut self, error: &ProposeError) {
        if let Recipient::Many(completions) = &self.recipient {
            let mut queue = completions.lock_for_dequeue();
            self.commands.retain(|command| queue.mark_dequeued(command.tag.serial));
        }
        self.fail(error);
    }

    /// Splits off and returns the first `count` commands. The channels of a single command move with that command.
    pub(super) fn split_to(&mut self, count: usize) -> Self {
        let commands = match count == self.commands.len() {
            true => mem::take(&mut self.commands),
            false => self.commands.drain(..count).collect(),
        };
        let (recipient, committed) = match &mut self.recipient {
            Recipient::One(_) if count == 0 => (Recipient::One(None), None),
            Recipient::One(sender) => (Recipient::One(sender.take()), self.committed.take()),
            Recipient::Many(completions) => (Recipient::Many(completions.clone()), None),
        };
        Self { commands, requirements: self.requirements, committed, recipient }
    }

    /// Splits off the first commands, while they fit into the log entry that `budget` describes, and until their cost
    /// reaches `cost_max`. Returns the commands that the caller still waits for, and the load of all commands that were
    /// split off, including withdrawn ones. `None` if the first command does not fit, or must be the first of an entry
    /// that already has commands.
    pub(super) fn take_prefix(&mut self, budget: &mut EntryBudget, cost_max: usize) -> Option<(Self, ProposalLoad)> {
        if self.requirements.must_be_first && !budget.is_empty() {
            return None;
        }
        let (mut count, mut load) = (0, ProposalLoad::default());
        for command in &self.commands {
            if load.cost >= cost_max || !budget.try_reserve(&command.encoded) {
                break;
            }
            count += 1;
            load += command.load();
        }
        if count == 0 {
            return None;
        }
        let mut taken = self.split_to(count);
        match &taken.recipient {
            // A withdrawn command is left out. That is safe: no client was told that it was applied.
            Recipient::One(_) if taken.is_withdrawn() => taken.commands.clear(),
            Recipient::One(_) => {}
            Recipient::Many(completions) => {
                let mut queue = completions.lock_for_dequeue();
                taken.commands.retain(|command| !queue.is_caller_gone() && queue.mark_dequeued(command.tag.serial));
            }
        }
        Some((taken, load))
    }
}

impl Drop for Proposal {
    /// Commands are left only if openraft, or the task that batches commands into entries, has stopped.
    fn drop(&mut self) {
        if !self.commands.is_empty() {
            self.respond_to_remaining(&mut std::iter::repeat(Err(ProposeError::Stopped)));
        }
    }
}

/// The commands and bytes in a log entry so far, which count against the limits of a batch.
#[derive(Default)]
pub(super) struct EntryBudget {
    commands: usize,
    bytes: usize,
}

impl EntryBudget {
    fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Reserves space for a command, if it fits. The first command fits whatever its size.
    fn try_reserve(&mut self, command: &Bytes) -> bool {
        let bytes = self.bytes + command.len() + COMMAND_OVERHEAD_BYTES;
        let fits = self.is_empty() || (self.commands < BATCH_COMMANDS_MAX && bytes <= BATCH_BYTES_MAX);
        if fits {
            (self.commands, self.bytes) = (self.commands + 1, bytes);
        }
        fits
    }
}
