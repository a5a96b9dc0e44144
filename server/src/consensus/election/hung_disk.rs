//! A leader whose disk hangs hands over to a voter whose disk works.
//!
//! A write that does not return, as on network storage that fails, is no error. The other members hear their leader and
//! elect nobody, and yet no client is served:
//! ```text
//! leader A                                   voters B and C
//! a write to the log hangs
//! heartbeats, entry X ─────────────────────► on both disks: committed
//! applies X only once its own disk has it: answers no write, and no read that has to show it
//! ```
//! That X is committed without this disk also proves that the others can elect a leader without this node. If they
//! cannot, it stays leader.
//!
//! openraft blocks once it waits for the disk to store the vote for the successor. By then this node has given up its
//! lease, and refuses requests for a leader by itself: see `Leadership::lease_was_given_up`.
//!
//! If the disk of a single node hangs, or the disks of a majority, nothing is committed, nobody else can lead, and
//! every node looks healthy. All that can be done is to log it, which each node does for its own disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_common::reached;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::transfer::Transfer;
use crate::consensus::types::to_position;
use crate::limits::LOG_STALL_MAX;
use crate::storage::LogPosition;

/// Pause between two checks of the disk.
const ROUND: Duration = Duration::from_millis(500);

/// Watches over the disk that the log is on.
pub(crate) struct HungDisk {
    pub(crate) transfer: Transfer,
    /// The last entry that is on it.
    pub(crate) durable: watch::Receiver<Option<LogPosition>>,
    /// When the write that is under way began.
    pub(crate) write_began: Arc<Mutex<Option<Instant>>>,
}

impl HungDisk {
    /// Runs until the log is closed.
    pub(crate) async fn run(mut self) {
        let mut is_logged = false;
        while self.durable.has_changed().is_ok() {
            tokio::time::sleep(ROUND).await;
            let hangs = self.write_began.lock().is_some_and(|began| began.elapsed() >= LOG_STALL_MAX);
            if hangs && !is_logged {
                tracing::warn!(
                    "the disk of the Raft log is hung: a write has been pending for {LOG_STALL_MAX:?}, and this node \
                     acknowledges no writes until it completes; check the disk, and the network if the storage is \
                     remote"
                );
            }
            is_logged = hangs;
            self.durable.mark_unchanged();
            if !self.holds_others_up() {
                continue;
            }
            // A disk that is only slow writes something now and then: its leader stays.
            let hangs = tokio::time::timeout(LOG_STALL_MAX, self.durable.changed()).await.is_err();
            if hangs && self.holds_others_up() {
                is_logged = true;
                reached!("transfer/hung-disk");
                tracing::warn!(
                    "the disk of the Raft log is hung: it has stored nothing for {LOG_STALL_MAX:?} while a quorum has \
                     made progress; transferring leadership"
                );
                // The next leader may be unknown here until the disk goes on. If there is none, the membership manager
                // tries again.
                let _ = self.transfer.run(None).await;
            }
        }
    }

    /// Whether this node leads, and its disk lacks what the others have committed.
    fn holds_others_up(&self) -> bool {
        let (committed, term) = {
            let metrics = self.transfer.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader {
                return false;
            }
            (metrics.local_committed.as_ref().map(to_position), metrics.current_term)
        };
        committed > *self.durable.borrow() && !self.transfer.leadership.transfer_has_failed(term)
    }
}
