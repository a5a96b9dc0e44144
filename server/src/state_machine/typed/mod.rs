//! State machines that live in memory and take typed commands. The application implements [`Machine`], and [`Adapter`]
//! makes a [`StateMachine`](super::StateMachine) of it.

mod adapter;
pub(crate) mod codec;
pub(crate) mod format;
mod strict;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{StateDigest, StoreTime};

pub(crate) use adapter::Adapter;

/// Application state that a [`Replica`](crate::embedded::Replica) keeps in memory and replicates. The engine keeps the
/// log, the snapshots and the membership, and deduplicates retries.
///
/// Commands, responses and snapshots are encoded as MessagePack, with the names of fields and variants. A later version
/// of the application may add variants, and fields with `#[serde(default)]`. A node stops at a command or snapshot that
/// it cannot decode, or that has an unknown field. Test an implementation with
/// [`check_machine`](super::contract::check_machine).
pub trait Machine: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the application, such as `"ledger"`. A node rejects clusters, data directories and backups with another
    /// name, so never change it. The empty name, `"custom"` and `"d-engine-kv"` are reserved.
    const NAME: &'static str;

    /// A change to the state; usually an enum.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. Use a `Result` if the application can reject commands.
    type Response: Serialize + DeserializeOwned;

    /// Applies a committed command. It runs on every member, and again when a restarted node replays its log. So it must
    /// be deterministic, also across versions of the application: no I/O, clock, randomness or `HashMap` order.
    ///
    /// A panic stops the node.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Response;

    /// Writes the whole state; by default with `Serialize`. Commands wait meanwhile, and reads go on.
    ///
    /// # Errors
    /// If the state cannot be encoded. The node keeps its log, and tries again later.
    fn save(&self, snapshot: &mut dyn Write) -> io::Result<()> {
        codec::write(self, snapshot)
    }

    /// Replaces the whole state with what [`save`](Self::save) wrote, perhaps on another node or in an earlier version;
    /// by default with `Deserialize`.
    ///
    /// # Errors
    /// If the snapshot cannot be decoded. The node stops.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        *self = codec::read_strictly(snapshot)?;
        Ok(())
    }

    /// A hash of the state, with which `d-engine check` compares the members. Equal states must have equal digests in
    /// every process, because a member that differs from the quorum is stopped. By default there is none.
    fn digest(&self) -> Option<StateDigest> {
        None
    }
}

/// What [`Machine::apply`] may depend on besides the state and the command. It is the same on every member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Context {
    /// When the leader accepted the command. It never decreases.
    pub time: StoreTime,
}
