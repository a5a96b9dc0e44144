//! Commands of one caller on their way into a log entry, and where their responses go.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::answer::{Answer, ProposeError};
use super::gathering::{Shared, Ticket};
use crate::consensus::types::COMMAND_OVERHEAD_BYTES;
use crate::feature_level::FeatureLevel;
use crate::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, PROPOSAL_OVERHEAD_BYTES};

/// What a command needs of the log entry that carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryNeeds {
    pub(crate) level: FeatureLevel,
    /// That the command is the first one of its entry, so that the whole answer budget is free.
    pub(crate) first_place: bool,
    /// The only term that the entry may have.
    pub(crate) term: Option<u64>,
}

impl EntryNeeds {
    pub(crate) const NOTHING: Self = Self { level: FeatureLevel::Base, first_place: false, term: None };
}

/// What pending commands take of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Memory, which counts towards `raft.backpressure.max_pending_bytes`.
    pub(crate) bytes: usize,
    /// Time to replicate and apply them, expressed in bytes: their memory, plus the state machine's extra cost.
    pub(crate) cost: usize,
}

impl Load {
    /// The load of one encoded command.
    pub(crate) fn of(command: &[u8], extra_cost: u32) -> Self {
        let bytes = command.len() + PROPOSAL_OVERHEAD_BYTES;
        Self { bytes, cost: bytes + extra_cost as usize }
    }
}

impl std::ops::AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.cost += other.cost;
    }
}

/// A command of a proposal.
pub(super) struct Command {
    pub(super) ticket: Ticket,
    pub(super) encoded: Bytes,
    /// See [`StateMachine::extra_cost`](crate::state_machine::StateMachine::extra_cost).
    pub(super) extra_cost: u32,
}

impl Command {
    pub(super) fn load(&self) -> Load {
        Load::of(&self.encoded, self.extra_cost)
    }
}

/// Who gets the responses.
pub(super) enum Recipient {
    /// The caller of a single command; `None` once the command has moved on to an entry.
    One(Option<oneshot::Sender<Answer>>),
    Many(Arc<Shared>),
}

/// Commands of one caller, in their order. Those that are left when this is dropped fail with `Stopped`.
pub(super) struct Proposal {
    pub(super) commands: VecDeque<Command>,
    pub(super) needs: EntryNeeds,
    /// Notified when the entry is committed, which is before it is applied.
    pub(super) committed: Option<oneshot::Sender<()>>,
    recipient: Recipient,
}

impl Proposal {
    pub(super) fn new(commands: VecDeque<Command>, needs: EntryNeeds, recipient: Recipient) -> Self {
        Self { commands, needs, committed: None, recipient }
    }

    pub(super) fn load(&self) -> Load {
        let mut load = Load::default();
        self.commands.iter().for_each(|command| load += command.load());
        load
    }

    /// Whether this is a single command whose sender has stopped waiting.
    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(&self.recipient, Recipient::One(sender) if sender.as_ref().is_none_or(oneshot::Sender::is_closed))
    }

    /// Responds to each command with the next one of `results`.
    pub(super) fn answer(mut self, results: &mut impl Iterator<Item = Answer>) {
        self.answer_remaining(results);
    }

    fn answer_remaining(&mut self, results: &mut impl Iterator<Item = Answer>) {
        let mut answers = mem::take(&mut self.commands).into_iter().map(|command| command.ticket).zip(results);
        match &mut self.recipient {
            Recipient::One(sender) => {
                if let (Some((_, answer)), Some(sender)) = (answers.next(), sender.take()) {
                    // The caller may have stopped waiting.
                    let _ = sender.send(answer);
                }
            }
            Recipient::Many(gathering) => gathering.answer(answers),
        }
    }

    pub(super) fn fail(self, error: &ProposeError) {
        self.answer(&mut std::iter::repeat_with(|| Err(error.clone())));
    }

    /// Fails the commands of a queued proposal, except those that were withdrawn.
    pub(super) fn reject(mut self, error: &ProposeError) {
        if let Recipient::Many(gathering) = &self.recipient {
            let mut leaving = gathering.leaving();
            self.commands.retain(|command| leaving.take(command.ticket.serial));
        }
        self.fail(error);
    }

    /// Splits off the first `count` commands.
    pub(super) fn split_to(&mut self, count: usize) -> Self {
        let commands = match count == self.commands.len() {
            true => mem::take(&mut self.commands),
            false => self.commands.drain(..count).collect(),
        };
        let (recipient, committed) = match &mut self.recipient {
            Recipient::One(_) if count == 0 => (Recipient::One(None), None),
            Recipient::One(sender) => (Recipient::One(sender.take()), self.committed.take()),
            Recipient::Many(gathering) => (Recipient::Many(gathering.clone()), None),
        };
        Self { commands, needs: self.needs, committed, recipient }
    }

    /// Splits off the first commands, while they fit into `room` and until they cost `cost_max`. Returns those that
    /// the caller still waits for, and the load of all of them; `None` if the first one does not fit.
    pub(super) fn cut(&mut self, room: &mut Room, cost_max: usize) -> Option<(Self, Load)> {
        if self.needs.first_place && !room.is_empty() {
            return None;
        }
        let (mut count, mut load) = (0, Load::default());
        for command in &self.commands {
            if load.cost >= cost_max || !room.take(&command.encoded) {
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
            // No client was told that it was applied.
            Recipient::One(_) if taken.is_withdrawn() => taken.commands.clear(),
            Recipient::One(_) => {}
            Recipient::Many(gathering) => {
                let mut leaving = gathering.leaving();
                taken.commands.retain(|command| !leaving.closed() && leaving.take(command.ticket.serial));
            }
        }
        Some((taken, load))
    }
}

impl Drop for Proposal {
    /// Commands are left only if openraft or the proposer has stopped.
    fn drop(&mut self) {
        if !self.commands.is_empty() {
            self.answer_remaining(&mut std::iter::repeat(Err(ProposeError::Stopped)));
        }
    }
}

/// What a log entry holds so far.
#[derive(Default)]
pub(super) struct Room {
    commands: usize,
    bytes: usize,
}

impl Room {
    fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Takes the room for a command, if it fits. The first command fits whatever its size.
    fn take(&mut self, command: &Bytes) -> bool {
        let bytes = self.bytes + command.len() + COMMAND_OVERHEAD_BYTES;
        let fits = self.is_empty() || (self.commands < BATCH_COMMANDS_MAX && bytes <= BATCH_BYTES_MAX);
        if fits {
            (self.commands, self.bytes) = (self.commands + 1, bytes);
        }
        fits
    }
}
