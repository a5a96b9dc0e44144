//! Durable storage: the Raft log with the vote and the node's identity ([`StorageEngine`]), and the MVCC history of the
//! key-value store ([`versions`]).
//!
//! This is the only module that uses RocksDB. It handles positions and bytes: `consensus` interprets the entries, and
//! `state_machine` interprets the keys.
//!
//! A [`StorageEngine`] is only a synchronous, crash-atomic record store. Group commit, the cache of recent entries and
//! openraft's completion callbacks are implemented once, for every engine, in `consensus`.

pub(crate) mod crash_points;
pub(crate) mod descriptors;
mod directory;
pub(crate) mod durable_file;
pub(crate) mod file_checksum;
mod file_io_gate;
mod file_system;
pub(crate) mod layout;
pub(crate) mod log_engine;
mod log_state;
mod memory;
pub(crate) mod memory_limit;
pub(crate) mod owner_file;
pub(crate) mod position_file;
pub(crate) mod quarantine;
mod record;
mod rocksdb_engine;
mod rocksdb_options;
mod rocksdb_records;
mod segment_engine;
pub(crate) mod space;
pub mod suite;
#[doc(hidden)]
pub mod versions;

use std::path::PathBuf;

use bytes::Bytes;
use d_engine_common::text;
use d_engine_proto::{LogIndex, NodeId, Term};

pub(crate) use directory::is_log_directory;
pub(crate) use file_io_gate::FileIoGate;
pub(crate) use file_system::{
    DirectoryLock, DiskSpace, create_dir_durably, disk_bytes, disk_space, io_error, lock_directory, restrict_to_owner,
};
#[doc(hidden)]
pub use layout::{allow_new_cluster, has_log, has_member_data};
#[doc(hidden)]
pub use log_engine::read_log_state;
pub use memory::MemoryStorageEngine;
pub use rocksdb_engine::RocksDBStorageEngine;
pub use segment_engine::SegmentStorageEngine;

/// Position of an entry in the log. Ordered as Raft compares logs: by term first, then by index. A term has at most one
/// leader, so the term also tells which node wrote the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Term of the leader that wrote the entry.
    pub term: Term,
    /// Index of the entry.
    pub index: LogIndex,
}

/// One entry of the log. The payload is opaque here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The term and index of the entry.
    pub position: LogPosition,
    /// The content, as `consensus` encodes it.
    pub payload: Bytes,
}

/// The vote that Raft keeps on disk (Raft paper, figure 2: `currentTerm` and `votedFor`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The term voted in.
    pub term: Term,
    /// The candidate or leader voted for.
    pub node_id: NodeId,
    /// Whether a quorum has granted the vote, so that `node_id` is the leader of the term.
    pub committed: bool,
}

/// The node that a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's ID, from its configuration.
    pub node_id: NodeId,
    /// Drawn at random when the directory is created, so a directory that replaces a lost one has another incarnation.
    pub incarnation: u64,
    /// The ID of the node's cluster; `None` until the node has formed or joined one.
    pub cluster_id: Option<u64>,
}

/// One step of a write. Steps take effect in order, all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageOperation {
    /// Appends an entry. Its index is the last entry's plus one; in an empty log, it may be any index greater than the
    /// purged one. Any other index fails the whole write with [`StorageError::Refused`].
    Append(LogRecord),
    /// Drops every entry after this index; `None` drops all.
    TruncateAfter(Option<LogIndex>),
    /// Drops every entry up to and including this one and remembers it as purged, even if the log does not hold it. If
    /// this index or a later one is purged already, nothing changes: the purged position never decreases.
    PurgeTo(LogPosition),
    /// Replaces the vote.
    SaveVote(Vote),
    /// Replaces the position known to be committed.
    SaveCommitted(LogPosition),
    /// Replaces the stored node ID, incarnation and cluster ID.
    SaveIdentity(Identity),
}

/// How durable a write is when [`StorageEngine::write`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Synced to disk: survives a power failure.
    Fsync,
    /// Written to the page cache: survives a crash of the process.
    OperatingSystem,
}

/// The metadata that a storage engine holds besides the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageState {
    /// `None` in a directory just created.
    pub identity: Option<Identity>,
    /// `None` before the first vote.
    pub vote: Option<Vote>,
    /// The position last saved as committed.
    pub committed: Option<LogPosition>,
    /// The last purged entry.
    pub purged: Option<LogPosition>,
    /// The last entry; `None` if the log holds none, whatever was purged.
    pub last: Option<LogPosition>,
}

/// The persistent state of a Raft node: log, vote and identity. Every implementation must pass the [`suite`].
///
/// Calls are synchronous and may block on the disk. Writes come from one thread at a time; reads from any. A read sees
/// all of a concurrent write or none of it.
pub trait StorageEngine: Send + Sync + 'static {
    /// Returns the metadata: everything except the entries.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    fn state(&self) -> Result<StorageState, StorageError>;

    /// The entries from `start` (inclusive) to `end` (exclusive) that the log holds, in order, without holes.
    /// Stops early once `bytes_max` payload bytes are read, but returns at least one entry if there is one. The result
    /// is empty if `end` is not after `start`.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] when an entry fails its checksum or one is missing in between.
    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError>;

    /// Applies the operations atomically and in order. On return they have the requested durability.
    ///
    /// After an error the content on disk is undefined until reopened, and every later write fails too, so the node
    /// stops acknowledging.
    ///
    /// # Errors
    /// [`StorageError::Io`], a full disk included; [`StorageError::Refused`].
    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError>;

    /// Makes all earlier writes durable, as if they had used [`Durability::Fsync`]. Another thread can write meanwhile,
    /// and is rarely blocked.
    ///
    /// After an error every later write fails too.
    ///
    /// # Errors
    /// [`StorageError::Io`], also when an earlier write failed.
    fn sync(&self) -> Result<(), StorageError>;

    /// Records that the last write is complete, so that its later corruption is not mistaken for a write that a crash
    /// has torn. Changes neither the entries nor the metadata. The writing thread calls this every few seconds while it
    /// is idle, so a write that is not durable yet may be left for a later call. By default it does nothing.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    fn seal(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// Why stored data cannot be used. Every message names the location and the remedy.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system or RocksDB returned an error.
    #[error("{action} {}: {message}", text::path(path))]
    Io {
        /// The failed action, such as "write log in".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error text of the operating system or RocksDB, and the remedy.
        message: String,
    },
    /// A checksum or an invariant does not hold.
    #[error(
        "corrupt {what} in {}: {message}; if the other voters are a quorum, remove the member, move its data \
         directory away and add it again; otherwise keep the directory, which may have the only copy of writes",
        text::path(path)
    )]
    Corrupt {
        /// The corrupt object, such as "log entry 17".
        what: String,
        /// The file or directory.
        path: PathBuf,
        /// The details of the corruption.
        message: String,
    },
    /// The data was written by a newer version.
    #[error(
        "{} has format {found}, but this version only reads formats up to {supported}: run the newer version that \
         wrote it",
        text::path(path)
    )]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format that this version reads.
        supported: u32,
    },
    /// The data was written in a format that is no longer supported.
    #[error(
        "{} has format {found}, but this version only reads formats {supported} and later: if the other voters are a \
         quorum, move the directory away, remove the member from the cluster and add it again; otherwise keep the \
         directory, which may have the only copy of writes",
        text::path(path)
    )]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The oldest format that this version reads.
        supported: u32,
    },
    /// The directory does not belong to d-engine.
    #[error("{} is not a d-engine data directory ({message}): choose an empty directory", text::path(path))]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The unexpected content.
        message: String,
    },
    /// The log of another storage engine.
    #[error(
        "{} was written by the storage engine {found}, not by {expected}: open it with {found}, or choose an empty \
         directory",
        text::path(path)
    )]
    OtherEngine {
        /// The directory.
        path: PathBuf,
        /// The engine that wrote it, as the configuration names it.
        found: &'static str,
        /// The engine that tried to open it.
        expected: &'static str,
    },
    /// The write would leave a hole in the log. None of it took effect.
    #[error(
        "rejected a write to the log in {}: {message}; this is a bug in d-engine, not a disk failure: restart the \
         node and report the bug",
        text::path(path)
    )]
    Refused {
        /// The directory of the log.
        path: PathBuf,
        /// The entry that would leave the hole.
        message: String,
    },
    /// Other members have lost committed entries: the leader's log conflicts with an entry that this node has
    /// committed. This node's data is intact, and must be kept.
    #[error(
        "this node committed entry {} in term {}, but the leader has entry {} of term {}: other members lost \
         committed writes, by a rolled-back disk or by a power failure with MemFirst; keep this data directory, which \
         may have the only copy of those writes: open it as a separate cluster with `d-engine snapshot restore \
         --from-data-dir`, at an address that no member has, recover the writes, and only then replace this member; \
         the file {} keeps it from starting, because the leader would overwrite those writes",
        committed.index,
        committed.term,
        leaders.index,
        leaders.term,
        layout::LOG_CONFLICT_FILE
    )]
    LostByOthers {
        /// The last entry that this node has committed.
        committed: LogPosition,
        /// The conflicting entry in the leader's log.
        leaders: LogPosition,
    },
    /// The directory is open in another process, or in another engine of this one.
    #[error(
        "{} is in use by another process, or by another engine in this process: stop that process or engine, or \
         choose another directory",
        text::path(path)
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// A method of the state machine or of the storage engine panicked.
    #[error("{method} panicked: {message}; this is a bug in that method")]
    Panicked {
        /// The method, such as `StateMachine::save`.
        method: &'static str,
        /// The message of the panic.
        message: String,
    },
    /// The application's state machine has violated the contract of its trait.
    #[error("{method} has a bug: {mistake}")]
    BrokenContract {
        /// The method, such as `StateMachine::apply`.
        method: &'static str,
        /// The violation, and the rule.
        mistake: String,
    },
}
