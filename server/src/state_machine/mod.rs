//! Replicated state machines, which turn committed entries into responses deterministically. [`kv`] is the built-in
//! key-value store; an application may provide its own state machine.
//!
//! A state machine knows nothing of Raft, gRPC or clocks: time arrives inside the entry, as [`StoreTime`].

mod checked;
pub mod contract;
pub mod kv;
mod name;
pub(crate) mod typed;

pub(crate) use checked::{ContractChecked, check_applied_state, check_applied_state_after_open};
/// Another name for the key-value store, so called because the store keeps its MVCC history in RocksDB.
pub use kv::KvStateMachine as RocksDBStateMachine;
pub(crate) use name::{KV_STORE_NAME, are_state_machines_compatible, is_custom_state_machine};
#[doc(hidden)]
pub use typed::MachineVersions;
pub use typed::{Context, Machine, codec};

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::storage::{LogPosition, StorageError};

/// The cluster's logical clock: the total time for which the cluster has had a leader. It never runs ahead of real
/// time, and pauses while there is no leader. A new leader continues from the time of the last log entry. Wall clocks
/// play no part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreTime(pub Duration);

impl StoreTime {
    /// The moment `time` later.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time).min(Self::END.0))
    }

    /// The moment `time` earlier.
    #[must_use]
    pub fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }

    /// The moment `milliseconds` later.
    #[must_use]
    pub fn after_ms(self, milliseconds: u64) -> Self {
        self.after(Duration::from_millis(milliseconds))
    }

    /// Converts to nanoseconds, the stored form.
    #[must_use]
    pub fn as_nanos(self) -> u64 {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX)
    }

    /// Converts from nanoseconds, the stored form.
    #[must_use]
    pub const fn from_nanos(nanoseconds: u64) -> Self {
        Self(Duration::from_nanos(nanoseconds))
    }

    /// The greatest time that can be stored, which is centuries away.
    const END: Self = Self::from_nanos(u64::MAX);
}

/// A committed log entry. Between two restarts, the state machine receives each entry exactly once, in log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The term and index of the entry.
    pub position: LogPosition,
    /// The payload of the entry.
    pub content: EntryContent,
}

/// The payload of a committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    /// The no-op entry with which a leader begins its term.
    Blank,
    /// A batch of commands, applied in order, each succeeding or failing by itself.
    Commands {
        /// Store time of the batch; never earlier than that of the previous batch.
        store_time: StoreTime,
        /// The commands, as they were proposed.
        commands: Vec<Bytes>,
    },
    /// The cluster's membership. The state machine stores these opaque bytes, and returns them from
    /// [`StateMachine::applied`].
    Membership(Bytes),
}

/// The progress of a state machine through the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last entry applied.
    pub position: Option<LogPosition>,
    /// The store time of the last batch applied.
    pub store_time: StoreTime,
    /// The last membership applied, with its position.
    pub membership: Option<(LogPosition, Bytes)>,
}

/// A hash of a state, by which `d-engine check` compares members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// The version of the hash function. Change it whenever a release computes another hash for the same state. Hashes
    /// of different versions are not compared, so a rolling upgrade does not stop a member because of a hash mismatch.
    pub version: u32,
    /// The same on every member that has applied the same entries.
    pub hash: u64,
}

/// A replicated state machine. Implementations must be deterministic: the same entries give the same responses and the
/// same state on every node, regardless of its hardware, clock or load.
///
/// The effects, position, store time and membership of an entry become durable together or not at all. They may become
/// durable late: after a crash, the entries after [`applied`](Self::applied) are replayed.
///
/// The node checks `applied` after every `apply` and `restore`, and stops with [`StorageError::BrokenContract`] if the
/// position, the store time or the membership is wrong. Only a state machine that never uses the store time may leave
/// it at zero.
///
/// A panic in a method that returns a `Result` counts as the error [`StorageError::Panicked`].
pub trait StateMachine: Send + Sync + 'static {
    /// Names the commands and snapshots that this state machine understands, such as `"job-queue"`. A node joins no
    /// cluster, opens no data directory and installs no snapshot that has another name, so keep the name across
    /// versions.
    ///
    /// The default, `"custom"`, matches every name except that of the key-value store, so that an application can
    /// introduce its name in a rolling upgrade.
    ///
    /// A wrapper that delegates [`applied`](Self::applied) to the key-value store has the empty name by default. The
    /// empty name matches every name, so the wrapper can share a cluster with nodes that run the unwrapped store.
    fn state_machine_name(&self) -> &'static str {
        name::default_name(|| drop(self.applied()))
    }

    /// The progress of this state machine. Right after opening, this is the state that had become durable.
    fn applied(&self) -> AppliedState;

    /// The last entry whose effects are durable. The log is purged no further.
    ///
    /// A state machine that lives only in memory returns `None`, and does nothing in [`flush`](Self::flush). The log is
    /// then purged up to the last snapshot, which the next start [restores](Self::restore).
    fn durable(&self) -> Option<LogPosition>;

    /// Applies the next entry and returns one response for each of its commands. Called by one thread at a time.
    ///
    /// An invalid command must get an error response in the application's own format, since a failure here would repeat
    /// on every replica.
    ///
    /// # Errors
    /// Only if the state machine cannot continue: the node stops serving.
    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError>;

    /// Whether [`apply`](Self::apply) may be slow or wait for the disk with this entry, which is the next one. If so,
    /// `apply` is called on a blocking thread, and heartbeats and reads continue meanwhile. Called before every entry,
    /// so it must be very cheap. The default is `false`.
    fn may_block(&self, _entry: &CommittedEntry) -> bool {
        false
    }

    /// Estimates how long a command takes to apply beyond what its size suggests, in units of 10 nanoseconds. The
    /// leader uses the estimate to share the log fairly between clients. Called for every command before it is
    /// proposed, and may run while `apply` does, so it must be very cheap. The default is 0.
    fn extra_cost(&self, _command: &[u8]) -> u32 {
        0
    }

    /// Serves a read-only query from the current state. Runs directly on the thread that serves the request, so it must
    /// be fast. May run while `apply` does.
    ///
    /// # Errors
    /// Only for a failing disk.
    fn query(&self, query: Bytes) -> Result<Bytes, StorageError>;

    /// Makes everything applied durable, as far as possible: before the process ends, and before the log is purged.
    ///
    /// # Errors
    /// If a disk operation fails.
    fn flush(&self) -> Result<(), StorageError>;

    /// Writes a snapshot of the state into files below `directory`, which exists and is empty, and returns the
    /// snapshot's position. The snapshot is the state after one entry: either the last one applied before the call, or
    /// a later one. It may contain only files and directories; files may be links to files that are never written
    /// again. The caller makes the files durable and records their checksums. May take long and run while `apply` does,
    /// which should not wait for it.
    ///
    /// # Errors
    /// If a disk operation fails. The node keeps running, and tries again later.
    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError>;

    /// Replaces the state with a snapshot that [`save`](Self::save) wrote, on this node or another. On return,
    /// `applied` reports what `save` returned, and queries see the new state. A crash must leave either the complete
    /// old state or the complete new one. `directory` is not changed, and not needed afterwards. Never runs while
    /// `apply` does.
    ///
    /// # Errors
    /// If a disk operation fails or the snapshot is invalid. The node stops, with the old state or the new one, and
    /// keeps its log. The next start tries again.
    fn restore(&self, directory: &Path) -> Result<(), StorageError>;

    /// Hashes the current state, for the consistency check. A member whose hash differs from that of a quorum stops, so
    /// use neither a randomly seeded hasher nor the order of a `HashMap`. With the default, `None`, members are not
    /// compared.
    ///
    /// Called once when the node starts, and after each log entry that requests a check. Such an entry reaches `apply`
    /// as a batch without commands. It runs on a blocking thread, and the next `apply` waits for it.
    fn state_digest(&self) -> Option<StateDigest> {
        None
    }

    /// The version of the application's state machine that this node supports, and the version that the cluster has
    /// agreed on. Both are 0 except for a typed state machine (a [`Machine`]).
    #[doc(hidden)]
    fn machine_versions(&self) -> MachineVersions {
        MachineVersions::default()
    }
}
