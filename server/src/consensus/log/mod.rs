//! The way of an entry on this node: it is written to the log, applied once it is committed, and purged once a snapshot
//! has what it did. May use `failure`, `types` and `snapshots`.

mod applier;
mod compaction;
pub(crate) mod conflict;
mod flusher;
mod stalls;
mod store;
mod window;
mod write_times;

pub(crate) use applier::{Applied, Applier, Raft, RaftSnapshot, to_raft_snapshot};
pub(crate) use compaction::{Compaction, Compactor};
pub use compaction::{SnapshotError, SnapshotPolicy};
pub(crate) use stalls::Stalls;
pub(crate) use store::Log;
pub(crate) use write_times::{StoredVote, WriteTimes};
