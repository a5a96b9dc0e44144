//! A voter whose disk was rolled back helps to elect only a leader that has what the voter has lost.
//!
//! Its log lacks entries that it has acknowledged, so its vote could elect a leader without them:
//! ```text
//! leader A                      voter B                              voter C, behind
//! entry X ────────────────────► acknowledges it: X is committed
//!                               is restored from last week's image
//! fails                         votes for C  ◄────────────────────── vote for me
//!                                                                    leads without X
//! ```
//! Only a leader remembers what a member has acknowledged. Each of its heartbeats names such an entry, so a member that
//! does not have the entry learns of its loss from the first one, and records it on disk. If that leader is gone, or is
//! itself the member that was rolled back, no member knows: `log::conflict` may then detect the loss.
//!
//! With `MemFirst`, a power cut may take the end of every log, and an acknowledgement promises no more than that.

use std::path::Path;
use std::sync::Arc;

use d_engine_common::{reached, without};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::consensus::Persistence;
use crate::consensus::failure::StartError;
use crate::consensus::types::{LogId, from_position, to_position};
use crate::storage::layout::ROLLED_BACK_FILE;
use crate::storage::position_file::PositionFile;
use crate::storage::{FileAccess, LogPosition, StorageError};
use crate::work::spawn_blocking;

/// Whether this node's log lacks entries that the node has acknowledged.
#[derive(Debug)]
pub(crate) struct SetBack {
    persistence: Persistence,
    /// The last of these entries, as far as the leader has said.
    lost: watch::Sender<Option<LogId>>,
    file: Mutex<PositionFile<1>>,
    access: FileAccess,
}

impl SetBack {
    /// Resumes from what an earlier run has recorded, unless the log, which ends at `log_end`, has it by now.
    pub(crate) async fn load(
        persistence: Persistence,
        data_directory: &Path,
        incarnation: u64,
        log_end: Option<LogPosition>,
        access: &FileAccess,
    ) -> Result<Arc<Self>, StartError> {
        let path = data_directory.join(ROLLED_BACK_FILE);
        let opened = spawn_blocking(access.guard(move || {
            let mut file = PositionFile::open(path, incarnation)?;
            let lost = file.positions().filter(|[lost]| Some(*lost) > log_end && !without!("rollback-record"));
            file.save(lost).map(|()| file)
        }));
        let file = opened.await.map_err(|error| StartError::Raft(error.to_string()))?.flatten().map_err(Arc::new)?;
        let lost = file.positions().map(|[lost]| from_position(lost)).inspect(warn_of_loss);
        Ok(Arc::new(Self {
            persistence,
            lost: watch::Sender::new(lost),
            file: Mutex::new(file),
            access: access.clone(),
        }))
    }

    /// To be called when the log lacks an entry that a leader's heartbeat has named. Returns once that is on disk. After
    /// an error, it holds until the node stops, and the next call tries again.
    pub(crate) async fn lacks(self: &Arc<Self>, acknowledged: LogId) -> Result<(), String> {
        if self.persistence != Persistence::DiskFirst {
            return Ok(());
        }
        let is_news = self.lost.send_if_modified(|lost| {
            let is_news = lost.is_none();
            *lost = (*lost).max(Some(acknowledged));
            is_news
        });
        let this = Arc::clone(self);
        let saved = spawn_blocking(move || {
            let saved = this.save();
            // Only now: an operator who reads this may restart the node.
            if is_news {
                reached!("rollback/detected");
                warn_of_loss(&acknowledged);
            }
            saved
        });
        saved.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// To be called when the log has this entry of the leader on disk.
    pub(crate) fn has(self: &Arc<Self>, acknowledged: Option<LogId>) {
        let is_over = self.lost.borrow().is_some_and(|lost| acknowledged >= Some(lost));
        if is_over {
            reached!("rollback/caught-up");
            self.lost.send_replace(None);
            tracing::info!("this node has caught up and can vote again");
            // If the file stays, the next start finds that the log has caught up.
            let this = Arc::clone(self);
            drop(spawn_blocking(move || this.save()));
        }
    }

    /// Whether a candidate whose log ends here has every entry that this node has lost.
    pub(crate) fn may_vote_for(&self, last_log: Option<LogId>) -> bool {
        last_log >= *self.lost.borrow()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.lost.borrow().is_none()
    }

    /// Follows whether it is over.
    pub(crate) fn follow(&self) -> watch::Receiver<Option<LogId>> {
        self.lost.subscribe()
    }

    /// Reads `lost` under the file's lock, so that the last call leaves the latest value. Blocks.
    fn save(&self) -> Result<(), StorageError> {
        let _access = self.access.enter()?;
        let mut file = self.file.lock();
        let lost = self.lost.borrow().map(|lost| [to_position(&lost)]);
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

    async fn start(directory: &Path, persistence: Persistence, log_end: u64) -> Arc<SetBack> {
        SetBack::load(persistence, directory, 1, Some(to_position(&entry(log_end))), &FileAccess::default())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn a_node_votes_again_once_it_has_everything_that_it_has_acknowledged() {
        let directory = tempfile::tempdir().unwrap();
        let set_back = start(directory.path(), Persistence::DiskFirst, 1).await;
        set_back.has(None);
        assert!(set_back.is_over());
        set_back.lacks(entry(5)).await.unwrap();
        set_back.lacks(entry(7)).await.unwrap();
        for caught_up_to in [None, Some(entry(5)), Some(entry(6))] {
            set_back.has(caught_up_to);
            assert!(!set_back.is_over(), "{caught_up_to:?}");
        }
        set_back.has(Some(entry(7)));
        assert!(set_back.is_over());
    }

    #[tokio::test]
    async fn a_restart_remembers_the_loss_until_the_log_reaches_it() {
        let directory = tempfile::tempdir().unwrap();
        start(directory.path(), Persistence::DiskFirst, 1).await.lacks(entry(7)).await.unwrap();
        assert!(!start(directory.path(), Persistence::DiskFirst, 6).await.is_over());
        assert!(start(directory.path(), Persistence::DiskFirst, 7).await.is_over());
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn after_a_power_cut_with_mem_first_a_node_may_vote_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let set_back = start(directory.path(), Persistence::MemFirst { entries: 1, interval: Duration::ZERO }, 1).await;
        set_back.lacks(entry(5)).await.unwrap();
        assert!(set_back.is_over());
    }
}
