//! The write latency of the log's disk, which is measured so that timeouts can allow for a slow disk.

use std::time::Duration;

use crate::clock::Moment;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogWriteTimes {
    /// When the write in progress began.
    pub(super) began: Option<Moment>,
    pub(crate) last_write_duration: Duration,
    /// The timing of the last write of this node's Raft vote; `None` if this process has stored no vote.
    pub(crate) last_vote_write: Option<VoteWriteTiming>,
}

impl LogWriteTimes {
    /// For how long a write has been in progress; zero if there is none.
    pub(crate) fn pending_write_duration(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| Moment::now().since(began))
    }

    pub(super) fn end_write(&mut self) -> Duration {
        (self.last_write_duration, self.began) = (self.pending_write_duration(), None);
        self.last_write_duration
    }
}

/// The term of a vote, when the vote reached the disk, and how long the write took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteWriteTiming {
    pub(crate) term: u64,
    pub(crate) at: Moment,
    pub(crate) took: Duration,
}
