//! Reads at a past revision.
//!
//! The versions at revision R are those of the current store that were put up to R, and those put up to R that a later
//! change has replaced. No key is in both sets, and only its first change after R names it in the second. So one pass
//! over the changes since R corrects a page and a count of the current store, without any state for each key. The newest
//! changes are in memory, and the index of the history lists the others without their values.
//!
//! A compaction may overtake a read. The store has the new oldest revision before the history hears of it and removes
//! anything, so a read that still finds its revision readable *afterwards* has seen all of it.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_proto::{Revision, v1};
use parking_lot::RwLock;

use super::budget::AnswerBudget;
use super::command::RangeQuery;
use super::error::{KvError, ReadError};
use super::interval::Interval;
use super::picker::{Picked, Picker};
use super::read::Source;
use super::recent::Recent;
use super::store::Store;
use crate::limits::CALL_TIMEOUT_DEFAULT;
use crate::storage::versions::{Cursor, KeyVersion, ScanOrder, VersionStore};

/// Bytes of recent changes that are taken at once: no entry is applied meanwhile.
const RECENT_STEP_BYTES: usize = 256 << 10;
/// Versions of one key that are followed back in memory before a seek on disk is cheaper.
const RECENT_VERSIONS_MAX: usize = 64;
/// Rough cost of scanning the versions on disk, for each key and each byte. A byte of the index costs 1.
const SCANNED_KEY_COST: u64 = 2000;
const SCANNED_BYTE_COST: u64 = 4;

/// A past revision that exists, but may not have been written behind yet.
pub struct PastRevision {
    pub(super) revision: Revision,
    /// A copy of the store at a later revision.
    pub(super) later: Arc<Store>,
    pub(super) recent: Arc<Recent>,
    /// Has or will have every change up to `later`.
    pub(super) versions: Arc<VersionStore>,
    /// Tells whether the revision is still readable.
    pub(super) current: Arc<RwLock<Store>>,
}

impl fmt::Debug for PastRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PastRevision").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl PastRevision {
    /// Waits until the revision can be read. Blocks the thread, and so does reading from the result.
    ///
    /// # Errors
    /// [`ReadError::NotWritten`] when `timeout` passes first, [`ReadError::Storage`] when it never will be.
    pub fn wait(self, timeout: Duration) -> Result<PastStore, ReadError> {
        let past = self.in_memory().with_disk(timeout, None);
        past.history(past.revision())?;
        // A read may need later changes to be written, too.
        Ok(past.with_disk(timeout.max(CALL_TIMEOUT_DEFAULT), None))
    }

    /// A store whose reads fail with [`ReadError::GivenUp`] if they need the disk.
    pub(crate) fn in_memory(self) -> PastStore {
        PastStore { at: self, timeout: None, asked: None }
    }
}

/// The store as of a past revision. Every read may block on the disk; headers are left to the caller. A read during which
/// the revision was compacted is refused with [`KvError::Compacted`]. Drop it soon, since it keeps a copy of the store.
pub struct PastStore {
    at: PastRevision,
    /// How long a read waits for the history to be written; `None`: it must not use the disk.
    timeout: Option<Duration>,
    /// Dead once nobody waits for the answer; `None`: somebody always does.
    asked: Option<Weak<()>>,
}

impl fmt::Debug for PastStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PastStore").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

/// The version that a change replaced.
enum Replaced<'a> {
    InMemory(&'a KeyVersion),
    OnDisk(Revision),
}

impl PastStore {
    /// Lets reads use the disk. They end with [`ReadError::GivenUp`] once what `asked` points to is gone: a scan of the
    /// whole history may take minutes.
    pub(crate) fn with_disk(self, timeout: Duration, asked: Option<Weak<()>>) -> Self {
        Self { timeout: Some(timeout), asked, ..self }
    }

    /// The revision it shows.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.at.revision
    }

    /// The store that reads start from.
    pub(super) fn later(&self) -> &Store {
        &self.at.later
    }

    /// The whole version of a key whose value was [deferred](Picked::deferred).
    pub(crate) fn read_deferred(&self, version: &KeyVersion) -> Result<KeyVersion, ReadError> {
        self.unless_compacted(self.load(version.key(), version.mod_revision))
    }

    /// Picks from an interval, in the way that costs least.
    pub(super) fn pick_from(&self, interval: &Interval, mut picker: Picker<'_>) -> Result<Picked, ReadError> {
        if let Some(key) = interval.one_key() {
            let version = self.version(key)?;
            version.iter().try_for_each(|version| picker.add_past(version))?;
            Ok(picker.finish(version.is_some().into()))
        } else if self.is_scan_cheaper(interval) {
            self.pick_by_scan(interval, picker)
        } else {
            self.pick_by_changes(interval, picker)
        }
    }

    /// Whether an interval is small, and very much has changed since.
    fn is_scan_cheaper(&self, interval: &Interval) -> bool {
        let PastRevision { revision, later, recent, versions, .. } = &self.at;
        if *revision >= recent.start() {
            return false;
        }
        let bytes = versions.version_bytes(&interval.start, interval.end.as_deref());
        let cost = SCANNED_KEY_COST * later.keys.count(interval) as u64 + SCANNED_BYTE_COST * bytes;
        cost < versions.index_bytes(revision.next())
    }

    pub(super) fn pick_by_scan(&self, interval: &Interval, mut picker: Picker<'_>) -> Result<Picked, ReadError> {
        let (mut cursor, mut count) = (self.scan(interval)?, 0);
        while let Some(version) = self.advance(&mut cursor)? {
            count += 1;
            picker.add_past(&version)?;
        }
        picker.load(|key, revision| self.load(key, revision))?;
        Ok(picker.finish(count))
    }

    pub(super) fn pick_by_changes(&self, interval: &Interval, mut picker: Picker<'_>) -> Result<Picked, ReadError> {
        let (keys, revision) = (&self.at.later.keys, self.revision());
        picker.add_current(keys.interval(interval).filter(|version| version.mod_revision <= revision), || Ok(()))?;
        let mut net_deleted = 0;
        self.for_each_later_change(|key, deletes, replaced| {
            if !interval.contains(key) {
                return Ok(());
            }
            net_deleted += i64::from(replaced.is_some()) - i64::from(!deletes);
            match replaced.filter(|_| picker.may_want(key)) {
                Some(Replaced::InMemory(version)) if version.mod_revision <= revision => picker.add_past(version)?,
                Some(Replaced::OnDisk(put)) if put <= revision && picker.decides_by_index() => {
                    picker.add_indexed(key, put)?;
                }
                Some(Replaced::OnDisk(put)) if put <= revision => picker.add_past(&self.load(key, put)?)?,
                _ => {}
            }
            Ok(())
        })?;
        picker.load(|key, revision| self.load(key, revision))?;
        Ok(picker.finish((keys.count(interval) as u64).saturating_add_signed(net_deleted)))
    }

    /// Visits each change between this revision and the copy of the store: its key, whether it is a deletion, and what it
    /// replaced.
    fn for_each_later_change(
        &self,
        mut visit: impl FnMut(&[u8], bool, Option<Replaced<'_>>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let (mut done, last) = (self.revision(), self.at.later.revision());
        while done < last {
            self.check_asked()?;
            let entries = self.at.recent.after_revision_within(done, RECENT_STEP_BYTES).unwrap_or_default();
            if let Some(newest) = entries.last().and_then(|changes| changes.last()) {
                let changes = entries.iter().flat_map(|changes| changes.iter());
                for change in changes.filter(|change| done < change.revision() && change.revision() <= last) {
                    visit(change.key(), change.after().is_none(), change.before.as_ref().map(Replaced::InMemory))?;
                }
                done = newest.revision();
                continue;
            }
            // Either memory has dropped the next changes, or those of the last entry are not published yet.
            let start = self.at.recent.start();
            let until = if done < start { start.min(last) } else { last };
            self.history(until)?.for_each_indexed(done.next()..=until, |entry| {
                self.check_asked()?;
                visit(entry.key, entry.deletes, entry.before.map(Replaced::OnDisk))
            })?;
            done = until;
        }
        Ok(())
    }

    /// One key. If it does not exist now or was created later, only the disk knows whether it was deleted since.
    fn version(&self, key: &[u8]) -> Result<Option<KeyVersion>, ReadError> {
        let mut next = self.at.later.keys.get(key).cloned();
        for _ in 0..RECENT_VERSIONS_MAX {
            let Some(version) = next else { break };
            if version.mod_revision <= self.revision() {
                return Ok(Some(version));
            }
            next = self.at.recent.replaced_by(&version);
        }
        Ok(self.history(self.revision())?.get(key, self.revision())?)
    }

    fn load(&self, key: &[u8], put: Revision) -> Result<KeyVersion, ReadError> {
        self.check_asked()?;
        Ok(self.history(put)?.version(key, put)?)
    }

    /// The history, once `needed` is written.
    fn history(&self, needed: Revision) -> Result<&VersionStore, ReadError> {
        let written = self.at.versions.wait_written(needed, self.timeout.ok_or(ReadError::GivenUp)?)?;
        if written < needed {
            return Err(ReadError::NotWritten { requested: needed, written });
        }
        Ok(&self.at.versions)
    }

    pub(super) fn scan(&self, interval: &Interval) -> Result<Cursor<'_>, ReadError> {
        Ok(self.history(self.revision())?.scan(
            &interval.start,
            interval.end.as_deref(),
            self.revision(),
            ScanOrder::Ascending,
        ))
    }

    /// The next version of a scan.
    pub(super) fn advance(&self, cursor: &mut Cursor<'_>) -> Result<Option<KeyVersion>, ReadError> {
        self.check_asked()?;
        Ok(cursor.advance()?)
    }

    fn check_asked(&self) -> Result<(), ReadError> {
        if self.asked.as_ref().is_some_and(|asked| asked.strong_count() == 0) {
            Err(ReadError::GivenUp)
        } else {
            Ok(())
        }
    }

    /// What was read, an error included, means nothing if the revision was compacted meanwhile.
    pub(super) fn unless_compacted<T>(&self, answer: Result<T, ReadError>) -> Result<T, ReadError> {
        let minimum = self.at.current.read().compacted();
        if self.revision() < minimum {
            return Err(KvError::Compacted { requested: self.revision(), minimum }.into());
        }
        if let Err(ReadError::Storage(error)) = &answer {
            self.at.versions.corruption().note(error);
        }
        answer
    }
}

impl Source for &PastStore {
    type Error = ReadError;

    fn get(&self, key: &[u8]) -> Result<Option<KeyVersion>, ReadError> {
        self.version(key)
    }

    fn range(&self, query: &RangeQuery, budget: &mut AnswerBudget) -> Result<v1::RangeResponse, ReadError> {
        Ok(self.page(query, budget)?.into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use d_engine_proto::LeaseId;

    use super::*;
    use crate::state_machine::kv::Room;
    use crate::storage::versions::{Change, StoreState, Submission, VersionNumbers};

    const KEYS: usize = 200;
    const GENEROUS: Duration = Duration::from_secs(60);

    /// Every revision puts every key, with the revision as value, and gives up all but the last few revisions: the
    /// history is cleaned while it is read.
    fn put_all(revision: Revision, held: &mut [Option<KeyVersion>]) -> Vec<Change> {
        let (create_revision, version, lease) = (Revision(1), revision.get(), LeaseId(0));
        let numbers = VersionNumbers { create_revision, mod_revision: revision, version, lease };
        let put = |(number, held): (usize, &mut Option<KeyVersion>)| {
            let put = KeyVersion::new(&number.to_be_bytes(), &revision.get().to_be_bytes(), numbers);
            let before = held.replace(put.clone());
            Change::put(put, before)
        };
        held.iter_mut().enumerate().map(put).collect()
    }

    #[test]
    fn a_read_that_a_compaction_overtakes_is_refused_and_never_wrong() {
        let directory = tempfile::tempdir().unwrap();
        let versions = Arc::new(VersionStore::open_tiny(directory.path()).unwrap());
        let current = Arc::new(RwLock::new(Store::default()));
        let (done, pause) = (AtomicBool::new(false), parking_lot::Mutex::new(()));
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut held = vec![None; KEYS];
                for revision in (1..).map(Revision).take_while(|_| !done.load(Ordering::Relaxed)) {
                    let changes = Arc::new(put_all(revision, &mut held));
                    let compacted = Revision(revision.get().saturating_sub(2));
                    let state = StoreState { revision, compacted, ..StoreState::default() };
                    let Ok(store) = Store::restore(state.clone(), &[]) else { return };
                    let running = pause.lock();
                    // As the state machine does it: first the store.
                    *current.write() = store;
                    versions.submit(Submission { changes, records: Vec::new(), state }).unwrap();
                    parking_lot::MutexGuard::unlock_fair(running);
                }
            });
            let (mut whole, mut refused) = (0, 0);
            // Ends once both have been seen often enough.
            while whole < 100 || refused < 100 {
                // The writer may win every race. Then it pauses for the remaining reads.
                let _paused = (refused >= 100).then(|| pause.lock());
                let revision = current.read().compacted();
                if revision == Revision(0) {
                    continue;
                }
                let past = PastRevision {
                    revision,
                    later: Arc::default(),
                    recent: Arc::new(Recent::after(Revision(0))),
                    versions: Arc::clone(&versions),
                    current: Arc::clone(&current),
                };
                let Ok(past) = past.wait(GENEROUS) else { panic!("revision {revision} was never written") };
                let (all, selection) = (v1::KeyRange::default().into(), v1::Selection::default());
                match past.unless_compacted(past.pick_by_scan(&all, Picker::new(&selection, Room::of(usize::MAX)))) {
                    Ok(page) => {
                        whole += 1;
                        let is_right = |version: &KeyVersion| version.value() == revision.get().to_be_bytes();
                        let right = page.versions.len() == KEYS && page.versions.iter().all(is_right);
                        done.fetch_or(!right, Ordering::Relaxed);
                        assert!(right, "{} keys at {revision}", page.versions.len());
                    }
                    Err(ReadError::Refused(KvError::Compacted { requested, minimum })) => {
                        refused += 1;
                        assert!(requested == revision && minimum > revision);
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            done.store(true, Ordering::Relaxed);
        });
    }
}
