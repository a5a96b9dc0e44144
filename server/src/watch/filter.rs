//! The filter of a watch: its keys and options, and the changes that match them.

use bytes::Bytes;
use d_engine_proto::{Revision, limits, v1};

use super::WatchError;
use crate::state_machine::kv::{self, KeyInterval, KvError, Store};
use crate::storage::versions::Change;

/// Rejects a watch whose key, prefix or bound is longer than any key. Only for the native API: etcd accepts such a
/// watch.
pub(crate) fn check_key_limit(create: &v1::WatchCreate) -> Result<(), WatchError> {
    let Some(v1::KeyRange { start, end }) = &create.range else { return Ok(()) };
    // The range of one key ends at that key followed by a zero byte.
    for (field, bound, extra_bytes) in [("the watched key, prefix or range start", start, 0), ("the range end", end, 1)]
    {
        let bytes = bound.len() as u64;
        if bytes > limits::KEY_BYTES_MAX + extra_bytes {
            return Err(KvError::KeyTooLong { field, bytes }.into());
        }
    }
    Ok(())
}

/// The keys and options of a watch, without its start revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchFilter {
    /// The watched keys: a range that at least one possible key falls in.
    pub(super) interval: KeyInterval,
    pub(super) options: WatchOptions,
}

/// The kinds of changes to deliver, and the fields of each event. At least one of `puts` and `deletes` is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WatchOptions {
    /// Whether each event includes the key's previous version.
    pub(super) previous: bool,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) keys_only: bool,
}

impl WatchFilter {
    pub(super) fn from_request(create: &v1::WatchCreate) -> Result<Self, WatchError> {
        let read = v1::RangeRequest { range: create.range.clone(), ..v1::RangeRequest::default() };
        kv::validate_range(&read)?;
        if create.no_puts && create.no_deletes {
            return Err(WatchError::NothingLeft);
        }
        let v1::KeyRange { start, end } = create.range.as_ref().ok_or(KvError::Missing { field: "range" })?;
        // Copies: a slice would keep the buffer it was received in for as long as the watch lives.
        let start = Bytes::copy_from_slice(start);
        let end = (!end.is_empty()).then(|| Bytes::copy_from_slice(end));
        let options = WatchOptions {
            previous: create.previous,
            puts: !create.no_puts,
            deletes: !create.no_deletes,
            keys_only: create.keys_only,
        };
        Ok(Self { interval: KeyInterval { start, end }, options })
    }

    /// Whether this is a watch of one key that exists and was last changed before `first`, the next revision that the
    /// watch needs. Then the watch has missed nothing since, whatever happened to other keys or was compacted. A key
    /// that does not exist proves nothing: it may have been deleted, or put and deleted.
    pub(super) fn is_single_key_unchanged_from(&self, first: Revision, store: &Store) -> bool {
        let version = self.interval.one_key().and_then(|key| store.current_version(key));
        // A restore from a backup loses the newest revisions. If the client last saw one of those, the key may have
        // gone back to an older value, although its `mod_revision` is before `first`. So `first` must also be after
        // the last restore.
        store.is_revision_after_last_restore(first) && version.is_some_and(|current| current.mod_revision < first)
    }

    /// The changes that match and were made after a revision.
    pub(super) fn copy_matching(&self, changes: &[Change], after: Revision) -> Vec<Change> {
        let matches = |change: &&Change| change.revision() > after && self.interval.contains(change.key());
        self.options.copy_matching(changes.iter().filter(matches))
    }
}

impl WatchOptions {
    /// Copies the changes that are wanted, with the previous versions only if these are wanted too.
    pub(super) fn copy_matching<'a>(self, changes: impl Iterator<Item = &'a Change>) -> Vec<Change> {
        let wanted = changes.filter(|change| self.matches_event_type(change));
        wanted.map(|change| if self.previous { change.clone() } else { change.without_before() }).collect()
    }

    pub(super) fn matches_event_type(self, change: &Change) -> bool {
        // The deletion of the empty key only records a revision, and is never delivered.
        if change.after().is_some() { self.puts } else { self.deletes && !change.key().is_empty() }
    }
}
