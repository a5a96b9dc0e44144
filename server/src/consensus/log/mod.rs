//! The Raft log of this node: an entry is written, applied once it is committed, and purged once a snapshot covers it.
//! Within `consensus`, this module may depend only on `failure`, `types` and `snapshots`.
//!
//! - `store`: `Log`, openraft's log store, which writes to the disk with group commit.
//! - `window`: the in-memory cache of the most recent entries.
//! - `flusher`: background fsyncs, for the persistence strategy that acknowledges entries before the fsync.
//! - `applier`: applies committed entries to the state machine, and publishes its progress as `ApplyProgress`. `Raft`
//!   and `RaftSnapshot` are aliases of openraft's types.
//! - `compaction`: the task that builds snapshots and purges the log; `Compactor` is its handle.
//! - `conflict`: stops the node if a leader's log contradicts entries that are committed here.
//! - `write_times`: measures the disk's write latency, so that timeouts can allow for a slow disk. `VoteWriteTiming` is
//!   that measurement for a vote.

mod applier;
mod compaction;
pub(crate) mod conflict;
mod flusher;
mod store;
mod window;
mod write_times;

pub(crate) use applier::{Applier, ApplyProgress, Raft, RaftSnapshot, to_raft_snapshot};
pub use compaction::SnapshotError;
pub(crate) use compaction::{CompactionTask, Compactor, SnapshotPolicy};
pub(crate) use store::Log;
pub(crate) use write_times::{LogWriteTimes, VoteWriteTiming};
