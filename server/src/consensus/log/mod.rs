//! The Raft log of this node: an entry is written, applied once it is committed, and purged once a snapshot covers it.
//! May use `failure`, `types` and `snapshots`.

mod applier;
mod compaction;
pub(crate) mod conflict;
mod flusher;
mod stalls;
mod store;
mod window;
mod write_times;

pub(crate) use applier::{Applied, Applier, Raft, RaftSnapshot, to_raft_snapshot};
pub(crate) use compaction::{CompactionTask, Compactor};
pub use compaction::{SnapshotError, SnapshotPolicy};
pub(crate) use stalls::StallMonitor;
pub(crate) use store::Log;
pub(crate) use write_times::{StoredVote, WriteTimes};
