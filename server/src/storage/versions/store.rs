//! The interface for writing and reading the MVCC history on disk. A submission is first queued, then *written*
//! (readable from RocksDB), and then *durable*.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::Revision;
use rocksdb::ReadOptions;
use tokio::sync::{oneshot, watch};

use super::database::Database;
use super::encoding::IndexEntry;
use super::history::{self, ChangesPage, ChangesQuery};
use super::write_behind::{BufferLimits, WriteBehind};
use super::{CorruptionFlag, Cursor, KeyVersion, RecordKey, ScanOrder, StoreState, Submission, generations, loader};
use crate::storage::space::VersionsUsage;
use crate::storage::{LogPosition, StorageError, descriptors};

/// The MVCC history on disk. Dropping it without [`flush`](Self::flush) loses the unwritten changes, as a crash would.
pub struct VersionStore {
    /// `None`: closed.
    open: Option<OpenStore>,
    /// The state that was durable when the directory was opened.
    recovered: StoreState,
    path: PathBuf,
}

pub(super) struct OpenStore {
    // Dropped before the database, which its threads use.
    write_behind: WriteBehind,
    pub(super) database: Arc<Database>,
}

impl fmt::Debug for VersionStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VersionStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl VersionStore {
    /// Opens the directory, creating it if it does not exist. Fails if it is foreign, of another format, corrupt or locked.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::open_with_limits(&crate::storage::file_system::absolute_path(path)?, BufferLimits::default())
    }

    pub(super) fn open_with_limits(path: &Path, limits: BufferLimits) -> Result<Self, StorageError> {
        let (database, recovered) = Database::open(path)?;
        let database = Arc::new(database);
        let write_behind = WriteBehind::start(Arc::clone(&database), &recovered, limits)?;
        Ok(Self { open: Some(OpenStore { write_behind, database }), recovered, path: path.into() })
    }

    /// A placeholder for a closed store that others may still hold: every call fails.
    pub(crate) fn closed(path: &Path) -> Self {
        Self { open: None, recovered: StoreState::default(), path: path.into() }
    }

    pub(super) fn open_store(&self) -> Result<&OpenStore, StorageError> {
        self.open.as_ref().ok_or_else(|| {
            let (action, message) = ("use history in", "the node has stopped".to_owned());
            StorageError::Io { action, path: self.path().to_owned(), message }
        })
    }

    /// As [`open`](Self::open), but first completes any [`install`](Self::install).
    pub(crate) fn open_newest(path: &Path) -> Result<Self, StorageError> {
        generations::finish_install(path)?;
        Self::open(path)
    }

    /// Replaces the directory `path` with a copy of `from`, which [`checkpoint`](Self::checkpoint) made, and opens the
    /// copy. A crash leaves either the complete old directory or the complete new one. If `path` is open, its owner
    /// must [retire](Self::retire) it.
    ///
    /// `path` is replaced only once `validate` has accepted the copy.
    pub(crate) fn install<T>(
        path: &Path,
        from: &Path,
        validate: impl FnOnce(&Self) -> Result<T, StorageError>,
    ) -> Result<(Self, T), StorageError> {
        let copy = descriptors::retry_on_fd_exhaustion(|| generations::stage_copy(path, from))?;
        // Closed again before the rename: RocksDB finds its files by their paths.
        let validated = validate(&descriptors::retry_on_fd_exhaustion(|| Self::open(&copy))?)?;
        let installed = generations::activate_staged_copy(&copy)?;
        Ok((descriptors::retry_on_fd_exhaustion(|| Self::open(&installed))?, validated))
    }

    /// The flag that records that this history was found corrupt. A read of a past revision (`scan`, `get` or
    /// `version`) does not set the flag, because a missing version may also be due to a concurrent compaction. The
    /// caller of that read sets the flag once it has ruled out a compaction.
    pub(crate) fn corruption_flag(&self) -> CorruptionFlag {
        self.open.as_ref().map(|open| open.database.corruption.clone()).unwrap_or_default()
    }

    /// Removes the directory once this store is dropped. Call this after another store has replaced it.
    pub(crate) fn retire(&self) {
        if let Some(open) = &self.open {
            open.database.remove_on_drop();
        }
    }

    /// Whether a directory that this store has replaced is still open, because it has readers. `path` is the path that
    /// was passed to `install`, without the number of an installed directory.
    pub(crate) fn is_replaced_store_still_open(&self, path: &Path) -> bool {
        self.open.is_some() && generations::is_other_generation_open(path, &self.path)
    }

    /// The path of the directory.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Opens with limits so small that a short test exceeds all of them many times.
    #[cfg(test)]
    pub(crate) fn open_tiny(path: &Path) -> Result<Self, StorageError> {
        let limits = BufferLimits {
            queue_bytes_max: 8 << 10,
            table_bytes: 4 << 10,
            buffer_time: Duration::from_millis(10),
            gc_chunk_bytes: 64,
        };
        Self::open_with_limits(path, limits)
    }

    /// The state that was durable when the directory was opened.
    #[must_use]
    pub fn recovered(&self) -> &StoreState {
        &self.recovered
    }

    /// Queues the effects of one log entry. Waits while the queue is full.
    ///
    /// Once a submission raises `compacted`, the oldest readable revision, the versions that are visible only at older
    /// revisions are removed in the background, even across a restart. Everything from revision `compacted` on is kept:
    /// the keys, the changes, and the versions that those changes replaced. A reader of a past revision has to check
    /// afterwards that the revision was not compacted meanwhile.
    ///
    /// A change's previous version (`Change::before`) must be the key's version after all earlier submissions, because
    /// the removal relies on it.
    ///
    /// # Errors
    /// [`StorageError::Io`] after any write has failed; nothing is written from then on.
    pub fn submit(&self, submission: Submission) -> Result<(), StorageError> {
        self.open_store()?.write_behind.submit(submission)
    }

    /// Whether [`submit`](Self::submit) would wait now.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.write_behind.is_full())
    }

    /// The encoded records that were durable when the directory was opened: leases, then sessions, then users and
    /// roles, each kind sorted by ID. To be called before anything is submitted. Blocks on the disk.
    pub(crate) fn recovered_records(&self) -> Result<Vec<(RecordKey, Bytes)>, StorageError> {
        history::read_records(&self.open_store()?.database)
    }

    #[cfg(test)]
    pub(crate) fn changes(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        first: Revision,
        last: Revision,
        before: bool,
        bytes_max: usize,
    ) -> Result<(Vec<super::Change>, Revision), StorageError> {
        let query = ChangesQuery {
            start,
            end,
            revisions: first..=last,
            includes_previous: before,
            bytes_max,
            has_memory: &|| true,
        };
        self.find_changes(query).map(|found| (found.changes, found.through))
    }

    /// The changes that match `query`, sorted by revision and then by key.
    ///
    /// Also returns the revision up to which the changes are complete. That is the last revision of the query, unless
    /// it is not written yet, memory runs low, or more than `bytes_max` bytes were scanned or are returned. In that
    /// case no further revision is started, but a single revision that exceeds the limit is still returned whole. If
    /// the first revision is not written yet, the returned revision is before it.
    ///
    /// Blocks on the disk. The caller checks afterwards that the first revision was not compacted meanwhile: the
    /// history of compacted revisions has holes.
    pub(crate) fn find_changes(&self, mut query: ChangesQuery<'_>) -> Result<ChangesPage, StorageError> {
        let OpenStore { write_behind, database } = self.open_store()?;
        // Read the written revision before the database: later writes must not count as covered.
        query.revisions = *query.revisions.start()..=write_behind.written().min(*query.revisions.end());
        let is_everything = query.start.is_empty() && query.end.is_none();
        // For a narrow key interval, scanning its versions may be cheaper than reading the revision index.
        let scanned = if is_everything { None } else { query.run_by_scanning_versions(database).transpose() };
        scanned
            .unwrap_or_else(|| query.run_by_revision_index(database))
            .inspect_err(|error| database.corruption.set_if_corrupt(error))
    }

    /// The last log entry whose submission is durable.
    #[must_use]
    pub(crate) fn durable(&self) -> Option<LogPosition> {
        self.open.as_ref()?.write_behind.durable()
    }

    /// Waits until `revision` is readable, and returns the last readable revision, which is smaller if `timeout` passed
    /// first. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Io`] if writing has failed, so that the revision will never be readable.
    pub fn wait_written(&self, revision: Revision, timeout: Duration) -> Result<Revision, StorageError> {
        self.open_store()?.write_behind.wait_written(revision, timeout)
    }

    /// Subscribes to the error that has stopped all writes; `None` while there is none.
    #[must_use]
    pub(crate) fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        match self.open_store() {
            Ok(open) => open.write_behind.failure(),
            Err(closed) => watch::channel(Some(closed)).1,
        }
    }

    /// Makes everything submitted before the call durable. Blocks.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.open_store()?.write_behind.flush()
    }

    /// As [`flush`](Self::flush), without waiting. [`failure`](Self::failure) reports any error.
    pub(crate) fn begin_flush(&self) {
        if let Some(open) = &self.open {
            open.write_behind.begin_flush();
        }
    }

    /// Removes the versions that earlier compactions have made obsolete. Removed versions are *garbage*: they still
    /// take disk space. If there is at least `garbage_bytes_min` of garbage, or an earlier process may have left some,
    /// also frees that space, except for files that a checkpoint still links. Submissions continue meanwhile.
    ///
    /// The result is [`StorageError::Io`] if the disk lacks the space to rewrite the tables. The channel closes without
    /// a result if the store is closed first.
    pub(crate) fn reclaim(&self, garbage_bytes_min: u64) -> oneshot::Receiver<Result<(), StorageError>> {
        self.open.as_ref().map_or_else(|| oneshot::channel().1, |open| open.write_behind.reclaim(garbage_bytes_min))
    }

    /// Removes the values that the submissions so far have erased from the files, in the background. A failure is
    /// logged.
    pub(crate) fn purge_erased(&self) {
        if let Some(open) = &self.open {
            open.write_behind.purge_erased();
        }
    }

    /// Blocks until the work of all earlier calls of [`purge_erased`](Self::purge_erased) has ended.
    pub(crate) fn wait_purged(&self) {
        if let Some(open) = &self.open {
            open.write_behind.wait_purged();
        }
    }

    /// Bytes in memory of all versions that were replaced or deleted since the store was opened.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.write_behind.replaced_bytes())
    }

    pub(crate) fn usage(&self) -> VersionsUsage {
        self.open.as_ref().map(|open| open.write_behind.usage()).unwrap_or_default()
    }

    /// Writes a copy of everything submitted before the call, and perhaps of some later submissions, into a new
    /// directory that [`open`](Self::open) can open. Returns the state of the last submission in the copy, which holds
    /// nothing of later ones. Large files are hard links, so the copy takes little disk space until this store has
    /// rewritten them. Durable on return. Blocks, but submissions continue.
    ///
    /// Fails if `into` exists. After an error, the caller has to remove `into`.
    pub(crate) fn checkpoint(&self, into: &Path) -> Result<StoreState, StorageError> {
        // The checkpoint flushes only what is written, not what is still queued.
        self.flush()?;
        self.open_store()?.database.checkpoint(into).inspect_err(|error| self.corruption_flag().set_if_corrupt(error))
    }

    /// The error for records that are individually valid, but inconsistent with each other.
    #[must_use]
    pub(crate) fn contradiction(&self, message: String) -> StorageError {
        StorageError::Corrupt { what: "history".to_owned(), path: self.path().to_owned(), message }
    }

    /// The keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded) as of `revision`, which must be
    /// written and not compacted.
    #[must_use]
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>, revision: Revision, order: ScanOrder) -> Cursor<'_> {
        Cursor::new(self.open_store().map(|open| &*open.database), start, end, revision, order)
    }

    /// Calls `visit` with the newest version of every key that exists and that `filter` accepts, in ascending order. To
    /// be called before anything is submitted. Blocks on the disk.
    pub(crate) fn load(
        &self,
        filter: impl Fn(&KeyVersion) -> bool + Sync,
        visit: impl FnMut(KeyVersion),
    ) -> Result<(), StorageError> {
        loader::load(&self.open_store()?.database, &filter, visit)
    }

    /// One key as of `revision`, which must be written and not compacted. Blocks on the disk.
    pub(crate) fn get(&self, key: &[u8], revision: Revision) -> Result<Option<KeyVersion>, StorageError> {
        history::read_visible_version(&self.open_store()?.database, key, revision)
    }

    /// The version that `revision` put under `key`, which must be written and not compacted. Blocks on the disk.
    pub(crate) fn version(&self, key: &[u8], revision: Revision) -> Result<KeyVersion, StorageError> {
        history::read_exact_version(&self.open_store()?.database, key, revision, &ReadOptions::default())
    }

    /// Visits the changes of these revisions, which must be written and not compacted, without reading any value.
    /// Blocks on the disk.
    pub(crate) fn for_each_index_entry<E: From<StorageError>>(
        &self,
        revisions: RangeInclusive<Revision>,
        visit: impl FnMut(&IndexEntry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        history::for_each_index_entry(&self.open_store()?.database, revisions, visit)
    }

    /// Estimates the flushed bytes that a [`scan`](Self::scan) of this interval reads.
    pub(crate) fn estimate_version_bytes(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.open.as_ref().map_or(0, |open| open.database.estimate_version_bytes(start, end))
    }

    /// Estimates the flushed bytes that [`for_each_index_entry`](Self::for_each_index_entry) reads from `first` on.
    pub(crate) fn estimate_index_bytes(&self, first: Revision) -> u64 {
        self.open.as_ref().map_or(0, |open| open.database.estimate_index_bytes(first))
    }
}
