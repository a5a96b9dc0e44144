//! State machines that live in memory and take typed commands. The application implements [`Machine`], and
//! [`MachineAdapter`] makes a [`StateMachine`](super::StateMachine) of it.

mod adapter;
pub mod codec;
mod exact;
pub(crate) mod format;
mod strict;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{StateDigest, StoreTime};

pub(crate) use adapter::MachineAdapter;

/// Application state that a [`Replica`](crate::embedded::Replica) keeps in memory and replicates. The engine keeps the
/// log, the snapshots and the membership, and deduplicates retries.
///
/// Commands, responses and snapshots are [encoded](codec) with the names of fields and variants. A node stops at a
/// command or snapshot that it cannot decode, or that has an unknown field. So a later release of the application
/// raises [`VERSION`](Self::VERSION) when it adds a variant or a field, and gives the field
/// `#[serde(default, skip_serializing_if = "Option::is_none")]`. Test an implementation with
/// [`check_machine`](super::contract::check_machine).
pub trait Machine: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the application, such as `"ledger"`. A node rejects clusters, data directories and backups with
    /// another name, so never change it. The empty name, `"custom"` and `"d-engine-kv"` are reserved.
    const NAME: &'static str;

    /// The highest version of the commands, the rules and the state that this code supports. Raise it with each change
    /// to them.
    ///
    /// Once every member supports a higher version, the cluster agrees on it through the log, and [`Context::version`]
    /// changes at the same entry everywhere. From then on, a node with a lower version can neither join nor start.
    const VERSION: u32 = 0;

    /// A change to the state; usually an enum.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. Use a `Result` if the application can reject commands.
    type Response: Serialize + DeserializeOwned;

    /// Applies a committed command. It runs on every member, and again when a restarted node replays its log. So it
    /// must be deterministic: no I/O, clock, randomness or `HashMap` order. A changed rule must depend on
    /// [`Context::version`].
    ///
    /// A panic stops the node.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Response;

    /// The version that introduced a command, or a field that is set in it. Until the cluster has agreed on that
    /// version, the command is rejected, with an error that says that it was not applied.
    fn required_version(_command: &Self::Command) -> u32 {
        0
    }

    /// The earliest time at which something in this state expires, and the command that expires it. The leader executes
    /// that command once [`Context::time`] has reached the time, and repeats it for as long as this method returns a
    /// time that has passed.
    ///
    /// The command should expire everything that is due. Other commands may be applied between this call and that
    /// command, so `apply` must check again what is due. The leader calls this method up to a hundred times a second,
    /// on one of the node's threads: keep it short.
    fn next_timer(&self) -> Option<(StoreTime, Self::Command)> {
        None
    }

    /// A copy of the state, which is then saved while further commands are applied. Implement it as
    /// `Some(self.clone())` if that is much faster than encoding, as with `Arc`s or persistent collections.
    fn clone_for_snapshot(&self) -> Option<Self> {
        None
    }

    /// Writes the whole state; by default with [`codec::write`]. Without
    /// [`clone_for_snapshot`](Self::clone_for_snapshot), this node's commands wait meanwhile, and so do the
    /// linearizable reads that follow them.
    ///
    /// # Errors
    /// If the state cannot be encoded, or would not be restored unchanged. The node keeps its log, raises the alarm
    /// `snapshot_failed`, and tries again later.
    fn save(&self, snapshot: &mut dyn Write) -> io::Result<()> {
        codec::write(self, snapshot)
    }

    /// Replaces the whole state with what [`save`](Self::save) wrote, perhaps on another node or in an earlier version;
    /// by default with [`codec::read`], which resets fields with `#[serde(skip)]`.
    ///
    /// # Errors
    /// If the snapshot cannot be decoded. The node stops.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        *self = codec::read(snapshot)?;
        Ok(())
    }

    /// A hash of the state, with which `d-engine check` compares the members. Equal states must have equal digests in
    /// every process, because a member that differs from the quorum is stopped. Only members with the same
    /// [`VERSION`](Self::VERSION) are compared. By default there is none.
    fn digest(&self) -> Option<StateDigest> {
        None
    }
}

/// The inputs on which [`Machine::apply`] may depend besides the state and the command. They are the same on every
/// member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Context {
    /// The store time at which the leader accepted the command: the total time for which the cluster had had a leader.
    /// It never decreases.
    pub time: StoreTime,
    /// The highest [`Machine::VERSION`] that all members supported at this entry. It never decreases.
    pub version: u32,
    /// The Raft term of the leader that put the command into the log.
    pub term: u64,
    /// The index of the log entry. The commands of one entry share it.
    pub index: u64,
}

/// The version of this node's [`Machine`], and that of its cluster. Both are 0 for any other state machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineVersions {
    pub(crate) supported: u32,
    pub(crate) agreed: u32,
}
