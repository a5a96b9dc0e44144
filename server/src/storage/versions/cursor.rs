//! Reads keys as of one revision: for each key in an interval, the newest version that is not newer than the revision.
//!
//! A key that changed often has many versions; the cursor reads a few in a row and then jumps, so that its cost
//! follows the number of keys rather than the number of versions.

use std::fmt;

use d_engine_proto::Revision;
use rocksdb::{DBRawIterator, ReadOptions};

use super::KeyVersion;
use super::database::Database;
use super::encoding;
use crate::storage::StorageError;

/// Neighbouring versions read one by one before a jump is cheaper.
const STEPS_BEFORE_JUMP: u32 = 8;

/// Which end of an interval comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScanOrder {
    /// The smallest key.
    #[default]
    Ascending,
    /// The largest key.
    Descending,
}

/// The keys from `start` (inclusive) to `end` (exclusive; `None`: to the last) as of one revision.
///
/// Reading blocks on the disk.
pub struct Cursor<'a> {
    /// An error if the store is closed.
    walk: Result<Walk<'a>, StorageError>,
}

impl fmt::Debug for Cursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").finish_non_exhaustive()
    }
}

impl<'a> Cursor<'a> {
    /// `database` is an error if the store is closed.
    pub(super) fn new(
        database: Result<&'a Database, StorageError>,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
        order: ScanOrder,
    ) -> Self {
        // A read to the last key would only fill the cache with what comes last.
        let fills_cache = end.is_some();
        Self { walk: database.map(|database| Walk::new(database, start, end, revision, order, fills_cache)) }
    }

    /// Ascends, and leaves the block cache as it is: for keys that are read once.
    pub(super) fn uncached(database: &'a Database, start: &[u8], end: Option<&[u8]>, revision: Revision) -> Self {
        Self { walk: Ok(Walk::new(database, start, end, revision, ScanOrder::Ascending, false)) }
    }

    /// The next key that exists at the revision.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    pub fn advance(&mut self) -> Result<Option<KeyVersion>, StorageError> {
        self.walk.as_mut().map_err(|closed| closed.clone())?.advance()
    }
}

struct Walk<'a> {
    database: &'a Database,
    iterator: DBRawIterator<'a>,
    revision: Revision,
    order: ScanOrder,
    started: bool,
    /// The encoded key at which the iterator is; a scratch buffer.
    escaped: Vec<u8>,
    /// Where to jump; a scratch buffer.
    target: Vec<u8>,
    /// The candidate version: its full key and its record.
    found_key: Vec<u8>,
    found_record: Vec<u8>,
}

impl<'a> Walk<'a> {
    fn new(
        database: &'a Database,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
        order: ScanOrder,
        fills_cache: bool,
    ) -> Self {
        let (lower, upper) = encoding::version_bounds(start, end);
        let mut options = ReadOptions::default();
        options.fill_cache(fills_cache);
        options.set_iterate_lower_bound(lower);
        options.set_iterate_upper_bound(upper);
        Self {
            database,
            iterator: database.rocks().raw_iterator_opt(options),
            revision,
            order,
            started: false,
            escaped: Vec::new(),
            target: Vec::new(),
            found_key: Vec::new(),
            found_record: Vec::new(),
        }
    }

    fn advance(&mut self) -> Result<Option<KeyVersion>, StorageError> {
        if !self.started {
            self.started = true;
            match self.order {
                ScanOrder::Ascending => self.iterator.seek_to_first(),
                ScanOrder::Descending => self.iterator.seek_to_last(),
            }
        }
        while self.enter_key()? {
            let found = match self.order {
                ScanOrder::Ascending => self.newest_upwards()?,
                ScanOrder::Descending => self.newest_downwards()?,
            };
            if found {
                let version = encoding::decode_version(&self.found_key, &self.found_record)
                    .map_err(|malformed| self.database.corrupt_version(&self.found_key, &malformed))?;
                if version.is_some() {
                    return Ok(version);
                }
            }
        }
        Ok(None)
    }

    /// Remembers the key at which the iterator is; false at the end.
    fn enter_key(&mut self) -> Result<bool, StorageError> {
        let Some(full) = self.iterator.key() else {
            return self.end_of_iterator();
        };
        let (escaped, _) = split(self.database, full)?;
        self.escaped.clear();
        self.escaped.extend_from_slice(escaped);
        Ok(true)
    }

    /// From the oldest version of a key upwards; leaves the iterator at the next key.
    fn newest_upwards(&mut self) -> Result<bool, StorageError> {
        let mut steps = 0;
        loop {
            match self.revision_here()? {
                None => return Ok(steps > 0),
                Some(revision) if revision > self.revision => {
                    self.jump_up(Revision(u64::MAX));
                    return Ok(steps > 0);
                }
                Some(_) if steps == STEPS_BEFORE_JUMP => {
                    self.jump_down(self.revision);
                    // A jump that failed must not let the candidate of the last step pass for the newest.
                    let landed = self.revision_here()?.is_some();
                    self.take_candidate();
                    self.jump_up(Revision(u64::MAX));
                    return Ok(landed);
                }
                Some(_) => {
                    self.take_candidate();
                    steps += 1;
                    self.iterator.next();
                }
            }
        }
    }

    /// From the newest version of a key downwards; leaves the iterator at the key before.
    fn newest_downwards(&mut self) -> Result<bool, StorageError> {
        let mut steps = 0;
        loop {
            match self.revision_here()? {
                None => return Ok(false),
                Some(revision) if revision > self.revision => {
                    steps += 1;
                    if steps == STEPS_BEFORE_JUMP {
                        self.jump_down(self.revision);
                    } else {
                        self.iterator.prev();
                    }
                }
                Some(_) => {
                    self.take_candidate();
                    // No change ever has revision 0.
                    self.jump_down(Revision(0));
                    return Ok(true);
                }
            }
        }
    }

    /// The revision of the version at which the iterator is; `None` once it has left the key.
    fn revision_here(&self) -> Result<Option<Revision>, StorageError> {
        let Some(full) = self.iterator.key() else {
            self.end_of_iterator()?;
            return Ok(None);
        };
        let (escaped, revision) = split(self.database, full)?;
        Ok((escaped == self.escaped).then_some(revision))
    }

    fn take_candidate(&mut self) {
        if let Some((key, record)) = self.iterator.item() {
            self.found_key.clear();
            self.found_key.extend_from_slice(key);
            self.found_record.clear();
            self.found_record.extend_from_slice(record);
        }
    }

    /// To the first version from `revision` of this key on, or the first of the next key.
    fn jump_up(&mut self, revision: Revision) {
        self.aim(revision);
        self.iterator.seek(&self.target);
    }

    /// To the last version up to `revision` of this key, or the last of the key before.
    fn jump_down(&mut self, revision: Revision) {
        self.aim(revision);
        self.iterator.seek_for_prev(&self.target);
    }

    fn aim(&mut self, revision: Revision) {
        self.target.clear();
        self.target.extend_from_slice(&self.escaped);
        self.target.extend_from_slice(&revision.get().to_be_bytes());
    }

    /// An iterator that stopped either reached the end or failed.
    fn end_of_iterator(&self) -> Result<bool, StorageError> {
        match self.iterator.status() {
            Ok(()) => Ok(false),
            Err(error) => Err(self.database.failed("read history in", &error)),
        }
    }
}

fn split<'b>(database: &Database, full: &'b [u8]) -> Result<(&'b [u8], Revision), StorageError> {
    encoding::split_version_key(full).map_err(|malformed| database.corrupt_version(full, &malformed))
}
