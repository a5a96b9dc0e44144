//! A vote restriction for a voter whose disk was rolled back to an older copy. The voter must not help to elect a
//! leader that lacks the entries that the voter has lost.
//!
//! The voter's log lacks entries that it has acknowledged, so its vote could elect a leader without them (time runs
//! downwards):
//! ```text
//! leader A                      voter B                              voter C, behind
//! entry X ────────────────────► acknowledges it: X is committed
//!                               is restored from last week's image
//! fails                         votes for C  ◄────────────────────── vote for me
//!                                                                    leads without X
//! ```
//! Only a leader remembers what a member has acknowledged. Each heartbeat names such an entry, so a member that lacks
//! the entry detects its loss at the first heartbeat, and records the loss on disk. If that leader is gone, or is
//! itself the member that was rolled back, no member knows of the loss. A member that has committed a lost entry may
//! still notice that the next leader's log conflicts with its own, and then stops.
//!
//! Until its log has the lost entries again, the voter votes only for a candidate whose log is at least as up to date
//! as the last lost entry.
//!
//! No loss is recorded with the persistence strategy `MemFirst`. It acknowledges entries before the fsync, so any
//! member may lose the end of its log in a power failure.

use std::path::Path;
use std::sync::Arc;

use d_engine_common::{guard, reached};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::consensus::Persistence;
use crate::consensus::failure::StartError;
use crate::consensus::types::{LogId, to_log_id, to_log_position};
use crate::storage::layout::ROLLED_BACK_FILE;
use crate::storage::position_file::PositionFile;
use crate::storage::{FileIoGate, LogPosition, StorageError};
use crate::work::spawn_blocking;

#[derive(Debug)]
pub(crate) struct DiskRollbackTracker {
    persistence: Persistence,
    /// The last lost entry, as far as the leader has reported. `None`: no entry is known to be missing.
    lost: watch::Sender<Option<LogId>>,
    /// The file that keeps `lost`, one log position, across restarts. It exists only while entries are missing.
    file: Mutex<PositionFile<1>>,
    io_gate: FileIoGate,
}

impl DiskRollbackTracker {
    /// Loads the loss that an earlier run has recorded, unless the log, which ends at `log_end`, has caught up since.
    /// A record from another `incarnation` is discarded, because it refers to a log that is gone.
    pub(crate) async fn load(
        persistence: Persistence,
        data_directory: &Path,
        incarnation: u64,
        log_end: Option<LogPosition>,
        io_gate: &FileIoGate,
    ) -> Result<Arc<Self>, StartError> {
        let path = data_directory.join(ROLLED_BACK_FILE);
        let opened = spawn_blocking(io_gate.unless_closed(move || {
            let mut file = PositionFile::open(path, incarnation)?;
            let lost = file.positions().filter(|[lost]| Some(*lost) > log_end && guard!("rollback-record"));
            file.save(lost).map(|()| file)
        }));
        let file = opened.await.map_err(|error| StartError::Raft(error.to_string()))?.flatten().map_err(Arc::new)?;
        let lost = file.positions().map(|[lost]| to_log_id(lost)).inspect(warn_of_loss);
        Ok(Arc::new(Self {
            persistence,
            lost: watch::Sender::new(lost),
            file: Mutex::new(file),
            io_gate: io_gate.clone(),
        }))
    }

    /// Records that the log lacks an entry that a leader's heartbeat has named, and returns once the record is on disk.
    /// After an error, the record stays in memory until the node stops, and the next call tries again.
    pub(crate) async fn record_lost_entry(self: &Arc<Self>, acknowledged: LogId) -> Result<(), String> {
        if self.persistence != Persistence::DiskFirst {
            return Ok(());
        }
        let is_first_report = self.lost.send_if_modified(|lost| {
            let is_first_report = lost.is_none();
            *lost = (*lost).max(Some(acknowledged));
            is_first_report
        });
        let this = Arc::clone(self);
        let saved = spawn_blocking(move || {
            let saved = this.save();
            // Logged only after the save: an operator who reads the warning may restart the node.
            if is_first_report {
                reached!("rollback/detected");
                warn_of_loss(&acknowledged);
            }
            saved
        });
        saved.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    pub(crate) fn record_durable(self: &Arc<Self>, durable: Option<LogId>) {
        let has_caught_up = self.lost.borrow().is_some_and(|lost| durable >= Some(lost));
        if has_caught_up {
            reached!("rollback/caught-up");
            self.lost.send_replace(None);
            tracing::info!("this node has caught up and can vote again");
            // If the file stays, the next start finds that the log has caught up.
            let this = Arc::clone(self);
            drop(spawn_blocking(move || this.save()));
        }
    }

    pub(crate) fn may_vote_for(&self, last_log: Option<LogId>) -> bool {
        last_log >= *self.lost.borrow()
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.lost.borrow().is_none()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<LogId>> {
        self.lost.subscribe()
    }

    /// Writes `lost` to the file. The value is read under the file's lock, so that concurrent calls leave the latest
    /// value on disk. Blocks.
    fn save(&self) -> Result<(), StorageError> {
        let _io_permit = self.io_gate.try_acquire()?;
        let mut file = self.file.lock();
        let lost = self.lost.borrow().map(|lost| [to_log_position(&lost)]);
        file.save(lost)
    }
}

fn warn_of_loss(lost: &LogId) {
    tracing::warn!(
        lost = lost.index(),
        "this node's disk was rolled back to an older state: its log lacks acknowledged entries up to this index; \
         until it has fetched them from a leader, the node votes only for a member that has them"
    );
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn entry(index: u64) -> LogId {
        LogId::new_term_index(1, index)
    }

    /// Loads the tracker as a starting node does, with incarnation 1 and a log whose last index is `log_end`.
    async fn start(directory: &Path, persistence: Persistence, log_end: u64) -> Arc<DiskRollbackTracker> {
        DiskRollbackTracker::load(
            persistence,
            directory,
            1,
            Some(to_log_position(&entry(log_end))),
            &FileIoGate::default(),
        )
        .await
        .unwrap()
    }

    #[tokio::test]
    async fn rolled_back_node_votes_again_after_recovering_acknowledged_entries() {
        let directory = tempfile::tempdir().unwrap();
        let rollback = start(directory.path(), Persistence::DiskFirst, 1).await;
        rollback.record_durable(None);
        assert!(rollback.has_caught_up());
        rollback.record_lost_entry(entry(5)).await.unwrap();
        rollback.record_lost_entry(entry(7)).await.unwrap();
        for caught_up_to in [None, Some(entry(5)), Some(entry(6))] {
            rollback.record_durable(caught_up_to);
            assert!(!rollback.has_caught_up(), "{caught_up_to:?}");
        }
        rollback.record_durable(Some(entry(7)));
        assert!(rollback.has_caught_up());
    }

    #[tokio::test]
    async fn recorded_log_loss_survives_restart_until_log_catches_up() {
        let directory = tempfile::tempdir().unwrap();
        start(directory.path(), Persistence::DiskFirst, 1).await.record_lost_entry(entry(7)).await.unwrap();
        assert!(!start(directory.path(), Persistence::DiskFirst, 6).await.has_caught_up());
        assert!(start(directory.path(), Persistence::DiskFirst, 7).await.has_caught_up());
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn log_loss_does_not_block_voting_with_mem_first() {
        let directory = tempfile::tempdir().unwrap();
        let rollback = start(directory.path(), Persistence::MemFirst { entries: 1, interval: Duration::ZERO }, 1).await;
        rollback.record_lost_entry(entry(5)).await.unwrap();
        assert!(rollback.has_caught_up());
    }
}
