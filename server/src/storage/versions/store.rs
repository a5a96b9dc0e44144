//! The history as its users see it: what it takes, and how it is read.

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
use super::history::{self, ChangesQuery, Found};
use super::write_behind::{Bounds, WriteBehind};
use super::{
    Change, Corruption, Cursor, KeyVersion, RecordKey, ScanOrder, StoreState, Submission, generations, loader,
};
use crate::storage::space::HistoryUsage;
use crate::storage::{LogPosition, StorageError, descriptors};

/// The versions on disk. Dropping it without [`flush`](Self::flush) loses what was not written, as a crash would.
pub struct VersionStore {
    /// `None`: closed.
    open: Option<Open>,
    recovered: StoreState,
    path: PathBuf,
}

pub(super) struct Open {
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
    /// Opens the directory, creating it if it does not exist.
    ///
    /// # Errors
    /// [`StorageError::Foreign`], [`StorageError::NewerFormat`], [`StorageError::OlderFormat`],
    /// [`StorageError::Corrupt`], [`StorageError::Locked`] or [`StorageError::Io`].
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::open_bounded(&crate::storage::directory::resolve(path)?, Bounds::default())
    }

    pub(super) fn open_bounded(path: &Path, bounds: Bounds) -> Result<Self, StorageError> {
        let (database, recovered) = Database::open(path)?;
        let database = Arc::new(database);
        let write_behind = WriteBehind::start(Arc::clone(&database), &recovered, bounds)?;
        Ok(Self { open: Some(Open { write_behind, database }), recovered, path: path.into() })
    }

    /// A stand-in for a closed store that others may still use: every call fails.
    pub(crate) fn closed(path: &Path) -> Self {
        Self { open: None, recovered: StoreState::default(), path: path.into() }
    }

    pub(super) fn parts(&self) -> Result<&Open, StorageError> {
        self.open.as_ref().ok_or_else(|| {
            let (action, message) = ("use history in", "the node has stopped".to_owned());
            StorageError::Io { action, path: self.path().to_owned(), message }
        })
    }

    /// As [`open`](Self::open), after completing an [`install`](Self::install) whose directory does not have the plain
    /// name yet.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_newest(path: &Path) -> Result<Self, StorageError> {
        generations::finish_install(path)?;
        Self::open(path)
    }

    /// Replaces the directory `path` by a copy of `from`, which [`checkpoint`](Self::checkpoint) made, and opens the
    /// copy. A crash leaves one or the other, whole. If `path` is open, its owner [retires](Self::retire) it.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn install(path: &Path, from: &Path) -> Result<Self, StorageError> {
        Self::install_validated(path, from, |_| Ok(())).map(|(installed, ())| installed)
    }

    /// As [`install`](Self::install), but `path` is replaced only once `validate` has accepted the copy.
    pub(crate) fn install_validated<T>(
        path: &Path,
        from: &Path,
        validate: impl FnOnce(&Self) -> Result<T, StorageError>,
    ) -> Result<(Self, T), StorageError> {
        let copy = descriptors::retry(|| generations::prepare(path, from))?;
        // Closed again before the rename: RocksDB finds its files by their paths.
        let validated = validate(&descriptors::retry(|| Self::open(&copy))?)?;
        let installed = generations::switch_to(&copy)?;
        Ok((descriptors::retry(|| Self::open(&installed))?, validated))
    }

    /// Where readers note corruption. A reader of a past revision does so itself: a version may be missing only because a
    /// compaction has overtaken the read.
    pub(crate) fn corruption(&self) -> Corruption {
        self.open.as_ref().map(|open| open.database.corruption.clone()).unwrap_or_default()
    }

    /// Removes the directory once this store is dropped: another one has replaced it.
    pub fn retire(&self) {
        if let Some(open) = &self.open {
            open.database.retire();
        }
    }

    /// Whether a directory that this one has replaced is still open, because somebody reads it.
    pub(crate) fn has_open_predecessor(&self, path: &Path) -> bool {
        self.open.is_some() && generations::is_other_open(path, &self.path)
    }

    /// Where the directory is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens with bounds so small that a short test crosses all of them many times.
    #[cfg(test)]
    pub(crate) fn open_tiny(path: &Path) -> Result<Self, StorageError> {
        let bounds = Bounds {
            queue_bytes_max: 8 << 10,
            table_bytes: 4 << 10,
            gather: Duration::from_millis(10),
            clean_bytes: 64,
        };
        Self::open_bounded(path, bounds)
    }

    /// The state that was durable when the directory was opened.
    #[must_use]
    pub fn recovered(&self) -> &StoreState {
        &self.recovered
    }

    /// Queues the effects of one log entry. Waits while the queue is full.
    ///
    /// Once a submission raises `compacted`, the versions that only older revisions show are removed in the background,
    /// also after a restart. Everything from revision `compacted` on stays whole: the keys, the changes, and the
    /// versions that those changes replaced. A reader of a past revision has to check afterwards that it was not
    /// compacted meanwhile.
    ///
    /// The `before` of a change must be the version that the submissions so far left under the key: the removal relies
    /// on it.
    ///
    /// # Errors
    /// [`StorageError::Io`] once anything could not be written; nothing is written from then on.
    pub fn submit(&self, submission: Submission) -> Result<(), StorageError> {
        self.parts()?.write_behind.submit(submission)
    }

    /// Whether [`submit`](Self::submit) would wait now.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.write_behind.is_full())
    }

    /// The encoded records that were durable when the directory was opened: leases, then sessions, in the order of ids.
    /// To be called before anything is submitted. Blocks on the disk.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    pub fn recovered_records(&self) -> Result<Vec<(RecordKey, Bytes)>, StorageError> {
        history::records(&self.parts()?.database)
    }

    /// The changes of the keys from `start` (inclusive) to `end` (exclusive; `None`: to the last) that were made by the
    /// revisions from `first` to `last` inclusive, in the order of revisions and, within one, of keys.
    ///
    /// Also returns the revision up to which the changes are complete. That is `last`, unless it is not written yet, or
    /// more than `bytes_max` bytes were looked through or are returned: then no further revision is begun, but one that
    /// alone has more is still returned whole. If `first` is not written yet, a revision before it is returned.
    /// `before` is filled in only if asked for.
    ///
    /// Blocks on the disk. The caller checks afterwards that `first` was not compacted meanwhile: the history
    /// of compacted revisions has holes.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    pub fn changes(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        first: Revision,
        last: Revision,
        before: bool,
        bytes_max: usize,
    ) -> Result<(Vec<Change>, Revision), StorageError> {
        let query = ChangesQuery { start, end, revisions: first..=last, before, bytes_max, has_memory: &|| true };
        self.find_changes(query).map(|found| (found.changes, found.through))
    }

    /// As [`changes`](Self::changes), but stops before memory runs out.
    pub(crate) fn find_changes(&self, mut query: ChangesQuery<'_>) -> Result<Found, StorageError> {
        let Open { write_behind, database } = self.parts()?;
        // Before the database is read: what is written later must not count as covered.
        query.revisions = *query.revisions.start()..=write_behind.written().min(*query.revisions.end());
        let is_everything = query.start.is_empty() && query.end.is_none();
        let by_key = if is_everything { None } else { query.run_by_key(database).transpose() };
        by_key.unwrap_or_else(|| query.run(database)).inspect_err(|error| database.corruption.note(error))
    }

    /// The last log entry whose submission is durable.
    #[must_use]
    pub fn durable(&self) -> Option<LogPosition> {
        self.open.as_ref()?.write_behind.durable()
    }

    /// Waits until `revision` can be read from here, and returns the last revision that can: a smaller one if `timeout`
    /// passed first. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Io`] when it never will be.
    pub fn wait_written(&self, revision: Revision, timeout: Duration) -> Result<Revision, StorageError> {
        self.parts()?.write_behind.wait_written(revision, timeout)
    }

    /// Receives the error after which nothing can be written any more; `None` until then.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        match self.parts() {
            Ok(open) => open.write_behind.failure(),
            Err(closed) => watch::channel(Some(closed)).1,
        }
    }

    /// Makes everything submitted before the call durable. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Io`] when the disk refuses.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.parts()?.write_behind.flush()
    }

    /// As [`flush`](Self::flush), without waiting. If the disk refuses, [`failure`](Self::failure) reports that.
    pub(crate) fn begin_flush(&self) {
        if let Some(open) = &self.open {
            open.write_behind.begin_flush();
        }
    }

    /// Removes the versions that the compactions so far have released. If that leaves at least `garbage_bytes_min` of
    /// garbage, or an earlier process may have left some, also returns its space to the disk, except what a checkpoint
    /// still links. Submitting goes on.
    ///
    /// The result is [`StorageError::Io`] if the disk lacks the space to rewrite the tables. The channel closes without
    /// a result if the store is closed first.
    pub(crate) fn reclaim(&self, garbage_bytes_min: u64) -> oneshot::Receiver<Result<(), StorageError>> {
        self.open.as_ref().map_or_else(|| oneshot::channel().1, |open| open.write_behind.reclaim(garbage_bytes_min))
    }

    /// Bytes in memory of all versions that were replaced or deleted since it was opened.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.write_behind.replaced_bytes())
    }

    /// Its disk space. Blocks on the disk.
    pub(crate) fn usage(&self) -> HistoryUsage {
        self.open.as_ref().map(|open| open.write_behind.usage()).unwrap_or_default()
    }

    /// Writes a copy of everything submitted before the call, and perhaps of some later submissions, into a new
    /// directory, which [`open`](Self::open) opens. Returns the state of the last submission in the copy, which holds
    /// nothing of later ones. Large files are hard links, so the copy costs little disk space until this store has
    /// rewritten them. It is durable on return. Blocks; submitting goes on.
    ///
    /// After an error, the caller has to remove `into`.
    ///
    /// # Errors
    /// [`StorageError::Io`], also when `into` exists.
    pub fn checkpoint(&self, into: &Path) -> Result<StoreState, StorageError> {
        // The checkpoint flushes only what is written, not what is still queued.
        self.flush()?;
        self.parts()?.database.checkpoint(into).inspect_err(|error| self.corruption().note(error))
    }

    /// The error for records that are sound by themselves but contradict each other.
    #[must_use]
    pub fn contradiction(&self, message: String) -> StorageError {
        StorageError::Corrupt { what: "history".to_owned(), path: self.path().to_owned(), message }
    }

    /// The keys from `start` (inclusive) to `end` (exclusive; `None`: to the last) as of `revision`, which must be
    /// written and not compacted.
    #[must_use]
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>, revision: Revision, order: ScanOrder) -> Cursor<'_> {
        Cursor::new(self.parts().map(|open| &*open.database), start, end, revision, order)
    }

    /// Calls `take` with the newest version of every key that exists and that `keep` accepts, in ascending order. To be
    /// called before anything is submitted. Blocks on the disk.
    pub(crate) fn load(
        &self,
        keep: impl Fn(&KeyVersion) -> bool + Sync,
        take: impl FnMut(KeyVersion),
    ) -> Result<(), StorageError> {
        loader::load(&self.parts()?.database, &keep, take)
    }

    /// One key as of `revision`, which must be written and not compacted. Blocks on the disk.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    pub fn get(&self, key: &[u8], revision: Revision) -> Result<Option<KeyVersion>, StorageError> {
        history::version_at(&self.parts()?.database, key, revision)
    }

    /// The version that `revision` put under `key`, which must be written and not compacted. Blocks on the disk.
    pub(crate) fn version(&self, key: &[u8], revision: Revision) -> Result<KeyVersion, StorageError> {
        history::version(&self.parts()?.database, key, revision, &ReadOptions::default())
    }

    /// Visits the changes of these revisions, which must be written and not compacted, without reading any value. Blocks
    /// on the disk.
    pub(crate) fn for_each_indexed<E: From<StorageError>>(
        &self,
        revisions: RangeInclusive<Revision>,
        visit: impl FnMut(&IndexEntry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        history::for_each_indexed(&self.parts()?.database, revisions, visit)
    }

    /// Estimates the flushed bytes that a [`scan`](Self::scan) of this interval reads.
    pub(crate) fn version_bytes(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.open.as_ref().map_or(0, |open| open.database.version_bytes(start, end))
    }

    /// Estimates the flushed bytes that [`for_each_indexed`](Self::for_each_indexed) reads from `first` on.
    pub(crate) fn index_bytes(&self, first: Revision) -> u64 {
        self.open.as_ref().map_or(0, |open| open.database.index_bytes(first))
    }
}
