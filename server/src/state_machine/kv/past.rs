//! Reads the key-value store at a past revision (an MVCC snapshot read).
//!
//! A read uses three sources: a clone of the store at a later revision (the *newer store*), the *cache* of recent
//! changes in memory, and the *history* on disk. The history is written in the background, and holds every version and
//! an *index*: a list of the changes by revision, which is unrelated to the Raft log index.
//!
//! The versions at revision R are two sets: the current versions that were written up to R, and the versions written up
//! to R that a later change has replaced. No key is in both sets, and only a key's first change after R contributes to
//! the second set. So a page and a count of the current store can be corrected in one pass over the changes since R,
//! without per-key state. The newest changes are in the cache, and the index lists the older ones without their values.
//!
//! A compaction may race with a read. The store advances its compacted revision before the history removes anything, so
//! a read is complete if its revision is still readable *after* the read.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_proto::{Revision, v1};
use parking_lot::RwLock;

use super::budget::ResponseBudget;
use super::change_cache::ChangeCache;
use super::collector::{CollectedRange, RangeCollector};
use super::command::RangeQuery;
use super::error::{KvError, ReadError};
use super::interval::KeyInterval;
use super::read::KeySource;
use super::store::Store;
use crate::storage::versions::{Cursor, KeyVersion, ScanOrder, VersionStore};

/// Bytes of changes that are fetched from the cache in one step. No log entry can be applied during a step.
const CACHE_STEP_BYTES: usize = 256 << 10;
/// The number of versions of one key that are followed back in the cache before a seek on disk is cheaper.
const CACHED_VERSIONS_MAX: usize = 64;
/// Rough cost of scanning the versions on disk, for each key and each byte, relative to reading one byte of the
/// history's index.
const SCANNED_KEY_COST: u64 = 2000;
const SCANNED_BYTE_COST: u64 = 4;

/// A valid past revision, which may not have been written to the history yet.
pub(crate) struct PastRevision {
    pub(super) revision: Revision,
    pub(super) newer_store: Arc<Store>,
    pub(super) change_cache: Arc<ChangeCache>,
    /// The history, which has or will have every change up to `newer_store`.
    pub(super) versions: Arc<VersionStore>,
    /// The live store, for checking that the revision has not been compacted.
    pub(super) current: Arc<RwLock<Store>>,
}

impl fmt::Debug for PastRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PastRevision").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl PastRevision {
    /// Waits until the revision can be read. Blocks the thread, as do reads from the result.
    #[cfg(test)]
    pub(crate) fn wait(self, timeout: Duration) -> Result<PastStore, ReadError> {
        let not_cancellable = None;
        let past = self.into_memory_only_store().allow_disk_reads(timeout, not_cancellable.clone());
        past.wait_for_versions(past.revision())?;
        // A read may also have to wait for later changes to be written. Allow it at least the default timeout of a
        // request, even if `timeout` is short.
        Ok(past.allow_disk_reads(timeout.max(crate::limits::CALL_TIMEOUT_DEFAULT), not_cancellable))
    }

    /// A store whose reads fail with [`ReadError::GivenUp`] if they need the disk.
    pub(crate) fn into_memory_only_store(self) -> PastStore {
        PastStore { past: self, timeout: None, requester: None }
    }
}

/// The store at a past revision. Every read may block on the disk, and leaves the response header to the caller. A read
/// fails with [`KvError::Compacted`] if the revision is compacted meanwhile. Drop this soon, since it holds a clone of
/// the store.
pub(crate) struct PastStore {
    past: PastRevision,
    /// How long a read waits for the history to be written; `None`: it must not use the disk.
    timeout: Option<Duration>,
    /// A cancellation token: reads fail once their requester has dropped the `Arc`. `None`: they cannot be cancelled.
    requester: Option<Weak<()>>,
}

impl fmt::Debug for PastStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PastStore").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

enum Replaced<'a> {
    InMemory(&'a KeyVersion),
    /// Only the revision at which the version was put is known; its value has to be loaded from the history.
    OnDisk(Revision),
}

impl PastStore {
    /// Allows reads to use the disk. A scan of the whole history may take minutes, so reads fail with
    /// [`ReadError::GivenUp`] once the target of `requester` is dropped.
    pub(crate) fn allow_disk_reads(self, timeout: Duration, requester: Option<Weak<()>>) -> Self {
        Self { timeout: Some(timeout), requester, ..self }
    }

    #[must_use]
    pub(crate) fn revision(&self) -> Revision {
        self.past.revision
    }

    pub(super) fn newer_store(&self) -> &Store {
        &self.past.newer_store
    }

    /// Loads the complete version of a key whose value was [deferred](CollectedRange::deferred).
    pub(crate) fn read_deferred(&self, version: &KeyVersion) -> Result<KeyVersion, ReadError> {
        self.fail_if_compacted_meanwhile(self.load(version.key(), version.mod_revision))
    }

    /// Collects the keys of an interval with the cheapest strategy: a point lookup, a scan, or a pass over later
    /// changes.
    pub(super) fn collect_interval(
        &self,
        interval: &KeyInterval,
        mut collector: RangeCollector<'_>,
    ) -> Result<CollectedRange, ReadError> {
        if let Some(key) = interval.one_key() {
            let version = self.version(key)?;
            version.iter().try_for_each(|version| collector.add_past_version(version))?;
            Ok(collector.finish(version.is_some().into()))
        } else if self.is_scan_cheaper(interval) {
            self.collect_by_scan(interval, collector)
        } else {
            self.collect_by_changes(interval, collector)
        }
    }

    /// Whether scanning the interval on disk is cheaper than reading the later changes: the interval is small, and very
    /// much has changed.
    fn is_scan_cheaper(&self, interval: &KeyInterval) -> bool {
        let PastRevision { revision, newer_store, change_cache, versions, .. } = &self.past;
        // If the cache has all later changes, reading them needs no disk.
        if *revision >= change_cache.start_revision() {
            return false;
        }
        let bytes = versions.estimate_version_bytes(&interval.start, interval.end.as_deref());
        let cost = SCANNED_KEY_COST * newer_store.keys.count(interval) as u64 + SCANNED_BYTE_COST * bytes;
        cost < versions.estimate_index_bytes(revision.next())
    }

    pub(super) fn collect_by_scan(
        &self,
        interval: &KeyInterval,
        mut collector: RangeCollector<'_>,
    ) -> Result<CollectedRange, ReadError> {
        let (mut cursor, mut count) = (self.scan(interval)?, 0);
        while let Some(version) = self.next_scanned_version(&mut cursor)? {
            count += 1;
            collector.add_past_version(&version)?;
        }
        collector.load_missing_versions(|key, revision| self.load(key, revision))?;
        Ok(collector.finish(count))
    }

    /// Collects an interval from the keys that have not changed since this revision, plus the versions that later
    /// changes have replaced.
    pub(super) fn collect_by_changes(
        &self,
        interval: &KeyInterval,
        mut collector: RangeCollector<'_>,
    ) -> Result<CollectedRange, ReadError> {
        let (keys, revision) = (&self.past.newer_store.keys, self.revision());
        collector.add_current_versions(
            keys.scan_interval(interval).filter(|version| version.mod_revision <= revision),
            || Ok(()),
        )?;
        // Keys deleted minus keys created since this revision. Adding it to the newer store's count gives the past
        // count.
        let mut net_deleted = 0;
        self.for_each_later_change(|key, is_deletion, replaced| {
            if !interval.contains(key) {
                return Ok(());
            }
            // One if the key existed before the change, minus one if it exists afterwards.
            net_deleted += i64::from(replaced.is_some()) - i64::from(!is_deletion);
            match replaced.filter(|_| collector.may_include_key(key)) {
                Some(Replaced::InMemory(version)) if version.mod_revision <= revision => {
                    collector.add_past_version(version)?;
                }
                // Only the versions that end up in the result are loaded.
                Some(Replaced::OnDisk(put_at)) if put_at <= revision && collector.can_select_by_index_entry() => {
                    collector.add_index_entry(key, put_at)?;
                }
                Some(Replaced::OnDisk(put_at)) if put_at <= revision => {
                    collector.add_past_version(&self.load(key, put_at)?)?;
                }
                // The change created the key, the collector excludes the key, or the replaced version is too new.
                _ => {}
            }
            Ok(())
        })?;
        collector.load_missing_versions(|key, revision| self.load(key, revision))?;
        Ok(collector.finish((keys.count(interval) as u64).saturating_add_signed(net_deleted)))
    }

    /// Visits each change between this revision and the newer store, with its key, whether it is a deletion, and the
    /// version that it replaced.
    fn for_each_later_change(
        &self,
        mut visit: impl FnMut(&[u8], bool, Option<Replaced<'_>>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let (mut visited_through, last) = (self.revision(), self.past.newer_store.revision());
        while visited_through < last {
            self.check_cancelled()?;
            let entries = self.past.change_cache.changes_after(visited_through, CACHE_STEP_BYTES).unwrap_or_default();
            if let Some(newest) = entries.last().and_then(|changes| changes.last()) {
                let changes = entries.iter().flat_map(|changes| changes.iter());
                for change in changes.filter(|change| visited_through < change.revision() && change.revision() <= last)
                {
                    visit(change.key(), change.after().is_none(), change.before.as_ref().map(Replaced::InMemory))?;
                }
                visited_through = newest.revision();
                continue;
            }
            // The cache lacks the next changes, so read them from the history's index. If the cache has evicted them,
            // read only up to where the cache begins. Otherwise the cache does not have them yet, because the store is
            // updated before the cache.
            let cache_start = self.past.change_cache.start_revision();
            let were_evicted = visited_through < cache_start;
            let until = if were_evicted { cache_start.min(last) } else { last };
            self.wait_for_versions(until)?.for_each_index_entry(visited_through.next()..=until, |entry| {
                self.check_cancelled()?;
                visit(entry.key, entry.deletes, entry.prev_revision.map(Replaced::OnDisk))
            })?;
            visited_through = until;
        }
        Ok(())
    }

    /// Looks up one key, by following its versions back from the newer store through the cache. If the key does not
    /// exist now or was created later, only the history knows whether it was deleted since this revision.
    fn version(&self, key: &[u8]) -> Result<Option<KeyVersion>, ReadError> {
        let mut next = self.past.newer_store.keys.get(key).cloned();
        for _ in 0..CACHED_VERSIONS_MAX {
            let Some(version) = next else { break };
            if version.mod_revision <= self.revision() {
                return Ok(Some(version));
            }
            next = self.past.change_cache.previous_version_of(&version);
        }
        Ok(self.wait_for_versions(self.revision())?.get(key, self.revision())?)
    }

    fn load(&self, key: &[u8], put_at: Revision) -> Result<KeyVersion, ReadError> {
        self.check_cancelled()?;
        Ok(self.wait_for_versions(put_at)?.version(key, put_at)?)
    }

    /// Waits until revision `needed` is written, and returns the history.
    fn wait_for_versions(&self, needed: Revision) -> Result<&VersionStore, ReadError> {
        let written = self.past.versions.wait_written(needed, self.timeout.ok_or(ReadError::GivenUp)?)?;
        if written < needed {
            return Err(ReadError::NotWritten { requested: needed, written });
        }
        Ok(&self.past.versions)
    }

    pub(super) fn scan(&self, interval: &KeyInterval) -> Result<Cursor<'_>, ReadError> {
        let versions = self.wait_for_versions(self.revision())?;
        Ok(versions.scan(&interval.start, interval.end.as_deref(), self.revision(), ScanOrder::Ascending))
    }

    pub(super) fn next_scanned_version(&self, cursor: &mut Cursor<'_>) -> Result<Option<KeyVersion>, ReadError> {
        self.check_cancelled()?;
        Ok(cursor.advance()?)
    }

    fn check_cancelled(&self) -> Result<(), ReadError> {
        if self.requester.as_ref().is_some_and(|requester| requester.strong_count() == 0) {
            Err(ReadError::GivenUp)
        } else {
            Ok(())
        }
    }

    /// Discards the result of a read, even an error, if the revision was compacted meanwhile.
    pub(super) fn fail_if_compacted_meanwhile<T>(&self, result: Result<T, ReadError>) -> Result<T, ReadError> {
        let minimum = self.past.current.read().compacted();
        if self.revision() < minimum {
            return Err(KvError::Compacted { requested: self.revision(), minimum }.into());
        }
        if let Err(ReadError::Storage(error)) = &result {
            self.past.versions.corruption_flag().set_if_corrupt(error);
        }
        result
    }
}

impl KeySource for &PastStore {
    type Error = ReadError;

    fn get(&self, key: &[u8]) -> Result<Option<KeyVersion>, ReadError> {
        self.version(key)
    }

    fn range(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<v1::RangeResponse, ReadError> {
        Ok(self.page(query, budget)?.into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use d_engine_proto::LeaseId;

    use super::*;
    use crate::state_machine::kv::ReadMemoryBudget;
    use crate::storage::versions::{Change, StoreState, Submission, VersionNumbers};

    const KEYS: usize = 200;
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    /// Puts every key, with the revision as its value. The test compacts all but the last few revisions, so the history
    /// is compacted while it is read.
    fn put_all(revision: Revision, existing: &mut [Option<KeyVersion>]) -> Vec<Change> {
        let (create_revision, version, lease) = (Revision(1), revision.get(), LeaseId(0));
        let numbers = VersionNumbers { create_revision, mod_revision: revision, version, lease };
        let put_key = |(key_number, existing): (usize, &mut Option<KeyVersion>)| {
            let after = KeyVersion::new(&key_number.to_be_bytes(), &revision.get().to_be_bytes(), numbers);
            let before = existing.replace(after.clone());
            Change::put(after, before)
        };
        existing.iter_mut().enumerate().map(put_key).collect()
    }

    #[test]
    fn read_racing_with_compaction_is_correct_or_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let versions = Arc::new(VersionStore::open_tiny(directory.path()).unwrap());
        let current = Arc::new(RwLock::new(Store::default()));
        let (done, writer_lock) = (AtomicBool::new(false), parking_lot::Mutex::new(()));
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut existing = vec![None; KEYS];
                for revision in (1..).map(Revision).take_while(|_| !done.load(Ordering::Relaxed)) {
                    let changes = Arc::new(put_all(revision, &mut existing));
                    let compacted = Revision(revision.get().saturating_sub(2));
                    let state = StoreState { revision, compacted, ..StoreState::default() };
                    let Ok(store) = Store::restore(state.clone(), &[]) else { return };
                    let writer_guard = writer_lock.lock();
                    // Update the store before the history, as the state machine does.
                    *current.write() = store;
                    versions.submit(Submission { changes, records: Vec::new(), kept: Vec::new(), state }).unwrap();
                    parking_lot::MutexGuard::unlock_fair(writer_guard);
                }
            });
            let (mut succeeded, mut rejected) = (0, 0);
            // Run until both outcomes have occurred often enough.
            while succeeded < 100 || rejected < 100 {
                // The compaction may win every race. After 100 rejections, pause the writer for each read.
                let _paused = (rejected >= 100).then(|| writer_lock.lock());
                let revision = current.read().compacted();
                // Nothing has been compacted yet.
                if revision == Revision(0) {
                    continue;
                }
                let past = PastRevision {
                    revision,
                    newer_store: Arc::default(),
                    change_cache: Arc::new(ChangeCache::empty_at(Revision(0))),
                    versions: Arc::clone(&versions),
                    current: Arc::clone(&current),
                };
                let Ok(past) = past.wait(LONG_TIMEOUT) else { panic!("revision {revision} was never written") };
                let (all, selection) = (v1::KeyRange::default().into(), v1::Selection::default());
                match past.fail_if_compacted_meanwhile(past.collect_by_scan(
                    &all,
                    RangeCollector::new(&selection, ReadMemoryBudget::with_bytes_max(usize::MAX)),
                )) {
                    Ok(page) => {
                        succeeded += 1;
                        let has_expected_value = |version: &KeyVersion| version.value() == revision.get().to_be_bytes();
                        let is_correct = page.versions.len() == KEYS && page.versions.iter().all(has_expected_value);
                        done.fetch_or(!is_correct, Ordering::Relaxed);
                        assert!(is_correct, "{} keys at {revision}", page.versions.len());
                    }
                    Err(ReadError::Refused(KvError::Compacted { requested, minimum })) => {
                        rejected += 1;
                        assert!(requested == revision && minimum > revision);
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            done.store(true, Ordering::Relaxed);
        });
    }
}
