//! Reads the changes of a key interval newest first, from the journal or from the versions that compaction has left.
//!
//! Both are stored by key and by revision. A search first walks the interval's keys, which costs nothing for the
//! changes of other keys. If there are too many, it walks back through the revisions instead, and skips the other keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use d_engine_proto::{Revision, limits, v1};
use rocksdb::{DBRawIterator, Snapshot};

use super::database::{Database, bounded};
use super::encoding::{self, DecodeError};
use super::history::{index_read_options, index_record_at, read_error};
use super::journal::{self, Origin};
use super::{Change, VersionStore};
use crate::storage::StorageError;

/// The work of one walk, in bytes read. Tiny in unit tests, so that both walks are cut short often.
const WALK_COST_MAX: usize = if cfg!(test) { 12 << 10 } else { 8 << 20 };
/// The cost of visiting a record by key, which may take a seek, beyond its size.
const BY_KEY_COST: usize = 1024;
/// The cost of visiting a change by revision, beyond its key.
const BY_REVISION_COST: usize = 128;

/// The place of a change in the order of changes. With an empty key, a bound before all changes of the revision.
pub(crate) type ChangePosition = (Revision, Vec<u8>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum ChangeSource {
    /// The journal of the rule with this slot.
    Journal(u32),
    Versions,
}

/// A search for the newest changes of the keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded).
pub(crate) struct ChangeSearch<'a> {
    pub(crate) source: ChangeSource,
    pub(crate) start: &'a [u8],
    pub(crate) end: Option<&'a [u8]>,
    /// Only later revisions count.
    pub(crate) after: Revision,
    /// Only earlier positions count.
    pub(crate) before: &'a ChangePosition,
    /// At least 1.
    pub(crate) count_max: usize,
}

#[derive(Default)]
pub(crate) struct FoundChanges {
    /// Newest first.
    pub(crate) positions: Vec<ChangePosition>,
    /// The `before` of the search that continues this one; `None` if nothing is left. It names no key outside the
    /// interval, because it reaches a client that may not read such keys.
    pub(crate) resume: Option<ChangePosition>,
}

/// A view of the history directory that later writes and removals do not change. All methods block on the disk.
pub(crate) struct ChangeReader<'a> {
    database: &'a Database,
    snapshot: Snapshot<'a>,
}

impl VersionStore {
    /// A view of everything that is written.
    pub(crate) fn change_reader(&self) -> Result<ChangeReader<'_>, StorageError> {
        let database = &*self.open_store()?.database;
        Ok(ChangeReader { database, snapshot: database.rocks().snapshot() })
    }
}

impl ChangeReader<'_> {
    pub(crate) fn find(&self, search: &ChangeSearch<'_>) -> Result<FoundChanges, StorageError> {
        match self.walk_keys(search)? {
            Some(found) => Ok(found),
            None => self.walk_revisions(search),
        }
    }

    /// The change at a position that exists in `source`.
    pub(crate) fn read(&self, source: ChangeSource, position: &ChangePosition) -> Result<v1::KeyChange, StorageError> {
        let (revision, key) = (position.0, &position.1[..]);
        let stored_key = source.stored_key(key, revision);
        let record = self.snapshot.get(&stored_key).map_err(|error| read_error(self.database, &error))?;
        let record = self.decoded(&stored_key, record.ok_or(DecodeError::Missing))?;
        let change = match source {
            ChangeSource::Journal(_) => self.decoded(&stored_key, journal::decode_change(&stored_key, &record))?,
            ChangeSource::Versions => {
                let mut change: Change = self.decoded(&stored_key, encoding::decode_change(&stored_key, &record))?;
                let mut older = self.records(source.stored_key(key, Revision(0)), stored_key);
                older.seek_to_last();
                if let Some((stored_key, record)) = self.item(&older)? {
                    change.before = self.decoded(stored_key, encoding::decode_version(stored_key, record))?;
                }
                journal::change_message(&change, &Origin::default())
            }
        };
        Ok(v1::KeyChange { key: Bytes::copy_from_slice(key), ..change })
    }

    /// `None`: the interval has too many keys or changes.
    fn walk_keys(&self, search: &ChangeSearch<'_>) -> Result<Option<FoundChanges>, StorageError> {
        let (source, head) = (search.source, search.source.head());
        let (lower, upper) = encoding::version_key_range(search.start, search.end);
        let mut records = self.records([&head[..], &lower].concat(), [&head[..], &upper].concat());
        let position_of = |stored_key: &[u8]| {
            let decoded = encoding::decode_version_key(&stored_key[head.len()..]);
            self.decoded(stored_key, decoded).map(|(key, revision)| (revision, key))
        };
        // Changes before `horizon` may have been left out of `newest`.
        let (mut newest, mut horizon, mut cost) = (BTreeSet::new(), None::<ChangePosition>, 0);
        records.seek_to_last();
        while let Some((stored_key, record)) = self.item(&records)? {
            cost += BY_KEY_COST + stored_key.len() + record.len();
            let (_, key) = position_of(stored_key)?;
            let revision_max = search.before.0.get().saturating_sub(u64::from(key >= search.before.1));
            records.seek_for_prev(source.stored_key(&key, Revision(revision_max)));
            let mut key_bytes = 0;
            while let Some((stored_key, record)) = self.item(&records)? {
                let position = position_of(stored_key)?;
                if position.1 != key || position.0 <= search.after || horizon.as_ref() > Some(&position) {
                    break;
                }
                cost += BY_KEY_COST + stored_key.len() + record.len();
                key_bytes += (stored_key.len() + record.len()) as u64;
                // The key's older changes would not fit into the page.
                let fills_page = key_bytes > limits::RANGE_PAGE_BYTES_MAX;
                if fills_page {
                    horizon = Some(position.clone());
                }
                newest.insert(position);
                if newest.len() > search.count_max {
                    newest.pop_first();
                    horizon = horizon.max(newest.first().cloned());
                }
                records.prev();
            }
            // No change has revision 0, so this moves on to the previous key.
            records.seek_for_prev(source.stored_key(&key, Revision(0)));
            if cost > WALK_COST_MAX && records.valid() {
                return Ok(None);
            }
        }
        let positions = newest.into_iter().rev().take_while(|position| horizon.as_ref() <= Some(position)).collect();
        Ok(Some(FoundChanges { positions, resume: horizon }))
    }

    fn walk_revisions(&self, search: &ChangeSearch<'_>) -> Result<FoundChanges, StorageError> {
        let (mut found, mut cost) = (FoundChanges::default(), 0);
        // Returns whether the walk continues.
        let mut visit = |revision: Revision, key: &[u8]| {
            if (revision, key) >= (search.before.0, &search.before.1[..]) {
                return true;
            }
            if revision <= search.after {
                return false;
            }
            // The deletion of the empty key only takes up a revision.
            let is_before_start = key.is_empty() || key < search.start;
            let passed_end = search.end.filter(|end| key >= *end);
            if !is_before_start && passed_end.is_none() {
                found.positions.push((revision, key.to_vec()));
            }
            cost += BY_REVISION_COST + key.len();
            if found.positions.len() >= search.count_max || cost > WALK_COST_MAX {
                let resume_key = if is_before_start { &[][..] } else { passed_end.unwrap_or(key) };
                found.resume = Some((revision, resume_key.to_vec()));
            }
            found.resume.is_none()
        };
        let (revision, key) = search.before;
        if let ChangeSource::Journal(slot) = search.source {
            let lower = journal::by_revision_key(slot, search.after.next(), &[]);
            let mut records = self.records(lower, journal::by_revision_key(slot, *revision, key));
            records.seek_to_last();
            while let Some((stored_key, record)) = self.item(&records)? {
                self.decoded(stored_key, encoding::verified_body(stored_key, record))?;
                let (revision, key) = self.decoded(stored_key, journal::decode_key(stored_key))?;
                if !visit(revision, &key) {
                    break;
                }
                records.prev();
            }
        } else {
            let options = index_read_options(encoding::index_start_key(search.after.next()));
            let mut records = self.snapshot.raw_iterator_opt(options);
            // An index record is stored under its last change, so the first one from `before` on may hold earlier ones.
            records.seek([&encoding::index_start_key(*revision)[..], key].concat());
            if self.item(&records)?.is_none() {
                records.seek_to_last();
            }
            while let Some(entries) = index_record_at(self.database, &records)? {
                if !entries.iter().rev().all(|entry| visit(entry.revision, entry.key)) {
                    break;
                }
                records.prev();
            }
        }
        Ok(found)
    }

    fn records(&self, lower: Vec<u8>, upper: Vec<u8>) -> DBRawIterator<'_> {
        self.snapshot.raw_iterator_opt(bounded(lower, upper))
    }

    fn item<'b>(&self, records: &'b DBRawIterator<'_>) -> Result<Option<StoredRecord<'b>>, StorageError> {
        records.status().map(|()| records.item()).map_err(|error| read_error(self.database, &error))
    }

    fn decoded<T>(&self, stored_key: &[u8], result: Result<T, DecodeError>) -> Result<T, StorageError> {
        result.map_err(|malformed| self.database.corrupt_version_error(stored_key, &malformed))
    }
}

type StoredRecord<'a> = (&'a [u8], &'a [u8]);

impl ChangeSource {
    fn head(self) -> Vec<u8> {
        match self {
            Self::Journal(slot) => journal::by_key_head(slot).to_vec(),
            Self::Versions => Vec::new(),
        }
    }

    fn stored_key(self, key: &[u8], revision: Revision) -> Vec<u8> {
        let mut stored_key = self.head();
        encoding::put_version_key(&mut stored_key, key, revision);
        stored_key
    }
}
