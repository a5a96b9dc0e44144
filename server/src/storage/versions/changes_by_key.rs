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
    /// Returns one page of the changes that match the query: whole revisions, until the returned changes reach
    /// `bytes_max`. Returns `None` if the interval is so large that the caller should read the revision index instead.
    pub(super) fn run_by_scanning_versions(&self, database: &Database) -> Result<Option<ChangesPage>, StorageError> {
        // `covered` is the last revision of the page. It is lowered whenever the page grows too large.
        let (first, mut covered) = (*self.revisions.start(), *self.revisions.end());
        let (estimate, step_bytes) =
            (database.estimate_version_bytes(self.start, self.end), self.bytes_max.max(1) as u64);
        // `estimate` is the size of the interval's versions on disk, and `step_bytes` the size of a page. Each page
        // scans the whole interval, and at worst all versions are returned. Compare the cost of all those scans with
        // the size of the index from revision `first` on.
        if estimate.saturating_mul(estimate.div_ceil(step_bytes)) > database.estimate_index_bytes(first) {
            return Ok(None);
        }
        // The estimate does not include unflushed data, so abandon a scan that turns out to be much longer.
        let mut scan_bytes_left = step_bytes.saturating_add(2 * estimate);

        let (lower, upper) = encoding::version_key_range(self.start, self.end);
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
            // Drop the newest revisions until the page fits. The first revision is returned whole, however large it is.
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
