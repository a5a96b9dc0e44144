//! Serves a lagging watch on a narrow key interval: finds the interval's past changes by scanning its MVCC versions,
//! which are adjacent on disk.
//!
//! The alternative is the revision index, which lists the changes to all keys in revision order. Each watch would have
//! to read all of those changes, however few keys it covers.

use std::collections::BTreeMap;

use d_engine_proto::Revision;

use super::database::{Database, bounded};
use super::history::{ChangesPage, ChangesQuery, ENTRY_OVERHEAD_BYTES, read_error};
use super::{Change, KeyVersion, encoding};
use crate::storage::StorageError;

impl ChangesQuery<'_> {
    /// Returns one page of the changes that match the query: whole revisions, until the returned changes reach
    /// `bytes_max`. Returns `None` if the interval is so large that the caller should read the revision index instead.
    pub(super) fn run_by_scanning_versions(&self, database: &Database) -> Result<Option<ChangesPage>, StorageError> {
        // The page's first and last revision. `last` is lowered whenever the page grows too large.
        let (first, mut last) = (*self.revisions.start(), *self.revisions.end());
        let (disk_bytes, page_size) =
            (database.estimate_version_bytes(self.start, self.end), self.bytes_max.max(1) as u64);
        // At worst, the watch needs `disk_bytes / page_size` pages, and each page scans the whole interval again. Use
        // the revision index if reading it from revision `first` on costs less than all those scans.
        if disk_bytes.saturating_mul(disk_bytes.div_ceil(page_size)) > database.estimate_index_bytes(first) {
            return Ok(None);
        }
        // `disk_bytes` does not include unflushed data, so abandon a scan that turns out to be much longer.
        let mut scan_bytes_left = page_size.saturating_add(2 * disk_bytes);

        let (lower, upper) = encoding::version_key_range(self.start, self.end);
        let mut iterator = database.rocks().raw_iterator_opt(bounded(lower, upper));
        iterator.seek_to_first();
        let (mut page, mut filled_bytes) = (BTreeMap::<Revision, Vec<Change>>::new(), 0);
        // The version that was scanned last; `None` after a tombstone. The versions of a key are stored oldest first,
        // so this is the version that the next change replaced, if both have the same key.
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
            if (first..=last).contains(&change.revision()) {
                filled_bytes += bytes_of(&change);
                page.entry(change.revision()).or_default().push(change);
            }
            // Drop the newest revisions until the page fits. The first revision is returned whole, however large it is.
            while filled_bytes > self.bytes_max
                && page.len() > 1
                && let Some((revision, changes)) = page.pop_last()
            {
                filled_bytes -= changes.iter().map(bytes_of).sum::<usize>();
                last = Revision(revision.get() - 1);
            }
            iterator.next();
        }
        iterator.status().map_err(|error| read_error(database, &error))?;
        Ok(Some(ChangesPage::new(page.into_values().flatten().collect(), last)))
    }
}

fn bytes_of(change: &Change) -> usize {
    ENTRY_OVERHEAD_BYTES + change.key().len() + change.value_bytes()
}
