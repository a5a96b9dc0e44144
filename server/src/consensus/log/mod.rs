//! The Raft log of this node: an entry is written, applied once it is committed, and purged once a snapshot covers it.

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
