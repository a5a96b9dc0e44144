//! Serves a lagging watch on a narrow key interval: finds the interval's past changes by scanning its MVCC versions,
//! which are adjacent on disk.
//!
//! The alternative is the revision index, which lists the changes to all keys in revision order. Each watch would have
//! to read all of those changes, however few keys it covers.

use std::collections::BTreeMap;

use d_engine_proto::Revision;
use rocksdb::ReadOptions;

use super::database::Database;
use super::history::{ChangesPage, ChangesQuery, ENTRY_OVERHEAD_BYTES, read_error};
use super::{Change, KeyVersion, encoding};
use crate::storage::StorageError;

impl ChangesQuery<'_> {
    /// As [`run_by_index`](Self::run_by_index), but only the changes returned count towards `bytes_max`. `None` if the
    /// interval is so large that the index is cheaper.
    pub(super) fn run_by_scanning_versions(&self, database: &Database) -> Result<Option<ChangesPage>, StorageError> {
        let (first, mut covered) = (*self.revisions.start(), *self.revisions.end());
        let (estimate, step_bytes) = (database.version_bytes(self.start, self.end), self.bytes_max.max(1) as u64);
        // Each page of results scans the whole interval. At worst all versions are returned, which takes one page for
        // every `step_bytes`.
        if estimate.saturating_mul(estimate.div_ceil(step_bytes)) > database.index_bytes(first) {
            return Ok(None);
        }
        // The estimate does not include unflushed data.
        let mut scan_bytes_left = step_bytes.saturating_add(2 * estimate);

        let (lower, upper) = encoding::version_bounds(self.start, self.end);
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(lower);
        options.set_iterate_upper_bound(upper);
        let mut iterator = database.rocks().raw_iterator_opt(options);
        iterator.seek_to_first();
        let (mut found, mut bytes) = (BTreeMap::<Revision, Vec<Change>>::new(), 0);
        let mut previous: Option<KeyVersion> = None;
        while let Some((version_key, record)) = iterator.item() {
            let Some(left) = scan_bytes_left.checked_sub((version_key.len() + record.len()) as u64) else {
                return Ok(None);
            };
            scan_bytes_left = left;
            let mut change = encoding::decode_change(version_key, record)
                .map_err(|malformed| database.corrupt_version_error(version_key, &malformed))?;
            change.before = previous.filter(|previous| self.includes_previous && previous.key() == change.key());
            previous = change.after().cloned();
            if (first..=covered).contains(&change.revision()) {
                bytes += bytes_of(&change);
                found.entry(change.revision()).or_default().push(change);
            }
            // The first revision is returned whole, however large it is.
            while bytes > self.bytes_max
                && found.len() > 1
                && let Some((revision, changes)) = found.pop_last()
            {
                bytes -= changes.iter().map(bytes_of).sum::<usize>();
                covered = Revision(revision.get() - 1);
            }
            iterator.next();
        }
        iterator.status().map_err(|error| read_error(database, &error))?;
        Ok(Some(ChangesPage::new(found.into_values().flatten().collect(), covered)))
    }
}

fn bytes_of(change: &Change) -> usize {
    ENTRY_OVERHEAD_BYTES + change.key().len() + change.value_bytes()
}
