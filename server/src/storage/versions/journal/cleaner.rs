//! Removes the journal's invisible changes: those before the begin of their rule, those of a dropped rule, and erased
//! ones. The remaining work follows from the written state, so a restart loses none.

use std::collections::BTreeMap;
use std::sync::Arc;

use d_engine_proto::{Revision, limits, v1};
use rocksdb::ReadOptions;

use super::{KeptChange, by_key_head, by_key_key, by_revision_key, decode_key};
use crate::storage::StorageError;
use crate::storage::versions::database::Database;
use crate::storage::versions::history::read_error;
use crate::storage::versions::{StoreState, encoding};

/// The changes that one chunk visits, beyond twice as many as its batch adds.
const CHUNK_CHANGES: usize = if cfg!(test) { 4 } else { 1000 };

pub(in crate::storage::versions) struct JournalCleaner {
    /// The last summary that was written.
    summary: Option<Arc<v1::StoredJournal>>,
    /// For each slot that may have records, those by revision that are still to be removed.
    expired: BTreeMap<u32, Sweep>,
    /// The erasures up to this revision are done, apart from `erasing`.
    erased_through: u64,
    /// For each rule, the records by key that one erasure has still to visit.
    erasing: Vec<Sweep>,
}

/// An interval of stored keys, in which the changes up to a revision are removed.
struct Sweep {
    slot: u32,
    next: Vec<u8>,
    end: Vec<u8>,
    through: Revision,
    /// Whether no record can follow `end`, because the slot has no rule.
    is_last: bool,
}

#[derive(Default)]
pub(in crate::storage::versions) struct JournalGarbage {
    pub(in crate::storage::versions) keys: Vec<Vec<u8>>,
    pub(in crate::storage::versions) bytes: usize,
}

impl JournalCleaner {
    pub(in crate::storage::versions) fn new(at_open: &StoreState) -> Self {
        let slots = (0..).take_while(|slot| at_open.uses_journal && u64::from(*slot) < limits::HISTORY_RULES_MAX);
        let expired = slots.map(|slot| (slot, Sweep::from_start(slot))).collect();
        let mut cleaner = Self { summary: None, expired, erased_through: 0, erasing: Vec::new() };
        cleaner.note_written(at_open, &[]);
        cleaner
    }

    /// Allows removing what is invisible in `state`. The batch with that state and with `added` must be written.
    pub(in crate::storage::versions) fn note_written(&mut self, state: &StoreState, added: &[KeptChange]) {
        self.summary.clone_from(&state.journal);
        for kept in added {
            self.expired.entry(kept.slot).or_insert_with(|| Sweep::from_start(kept.slot));
        }
        for sweep in self.expired.values_mut() {
            let mut rules = state.journal.iter().flat_map(|summary| &summary.rules);
            let begin = rules.find(|rule| rule.slot == sweep.slot).and_then(|rule| rule.begin);
            sweep.through = begin.map_or(state.revision, |begin| Revision(begin.revision));
            sweep.end = by_revision_key(sweep.slot, sweep.through.next(), &[]);
            sweep.is_last = begin.is_none();
        }
    }

    pub(in crate::storage::versions) fn has_work(&self) -> bool {
        self.next_erasure().is_some() || !self.erasing.is_empty() || self.expired.values().any(Sweep::has_work)
    }

    /// The next removals, for a batch that adds this many changes. The caller must write them before the next call.
    pub(in crate::storage::versions) fn next_chunk(
        &mut self,
        database: &Database,
        added: usize,
    ) -> Result<JournalGarbage, StorageError> {
        if self.erasing.is_empty()
            && let Some(erasure) = self.next_erasure().cloned()
        {
            let rules = self.summary.iter().flat_map(|summary| &summary.rules);
            self.erasing = rules.map(|rule| Sweep::of_erasure(rule.slot, &erasure)).collect();
            self.erased_through = erasure.revision;
        }
        let (mut garbage, mut visits_left) = (JournalGarbage::default(), CHUNK_CHANGES + 2 * added);
        for sweep in self.erasing.iter_mut().chain(self.expired.values_mut()).filter(|sweep| sweep.has_work()) {
            sweep.advance(database, &mut visits_left, &mut garbage)?;
        }
        self.erasing.retain(Sweep::has_work);
        self.expired.retain(|_, sweep| sweep.has_work() || !sweep.is_last);
        Ok(garbage)
    }

    fn next_erasure(&self) -> Option<&v1::StoredErasure> {
        self.summary.as_ref()?.erasures.iter().find(|erasure| erasure.revision > self.erased_through)
    }
}

impl Sweep {
    fn from_start(slot: u32) -> Self {
        let next = by_revision_key(slot, Revision(0), &[]);
        Self { slot, end: next.clone(), next, through: Revision(0), is_last: false }
    }

    fn of_erasure(slot: u32, erasure: &v1::StoredErasure) -> Self {
        let v1::KeyRange { start, end } = erasure.range.clone().unwrap_or_default();
        let (next, end) = encoding::version_key_range(&start, Some(&end[..]).filter(|end| !end.is_empty()));
        let [next, end] = [next, end].map(|bound| [&by_key_head(slot)[..], &bound].concat());
        Self { slot, next, end, through: Revision(erasure.revision), is_last: true }
    }

    fn has_work(&self) -> bool {
        self.next < self.end
    }

    fn advance(
        &mut self,
        database: &Database,
        visits_left: &mut usize,
        garbage: &mut JournalGarbage,
    ) -> Result<(), StorageError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(self.end.clone());
        let mut records = database.rocks().raw_iterator_opt(options);
        records.seek(&self.next);
        while let Some(stored_key) = records.key() {
            let Some(left) = visits_left.checked_sub(1) else {
                self.next = stored_key.to_vec();
                return Ok(());
            };
            *visits_left = left;
            let (revision, key) =
                decode_key(stored_key).map_err(|malformed| database.corrupt_version_error(stored_key, &malformed))?;
            if revision <= self.through {
                let by_key = by_key_key(self.slot, revision, &key);
                let record = database.rocks().get_pinned(&by_key).map_err(|error| read_error(database, &error))?;
                garbage.bytes += record.map_or(0, |record| record.len());
                garbage.keys.extend([by_revision_key(self.slot, revision, &key), by_key]);
            }
            records.next();
        }
        records.status().map_err(|error| read_error(database, &error))?;
        self.next.clone_from(&self.end);
        Ok(())
    }
}
