//! Reads keys from the MVCC history as of one revision: for each key in an interval, the newest version that is not
//! newer than the revision, which is called the *visible* version.
//!
//! A key that changed often has many versions. The cursor steps through a few and then seeks, so that its cost depends
//! on the number of keys, and not on the number of versions.

use std::fmt;

use d_engine_proto::Revision;
use rocksdb::DBRawIterator;

use super::KeyVersion;
use super::database::{Database, bounded};
use super::encoding;
use crate::storage::StorageError;

/// The number of adjacent versions that are stepped through before a seek is cheaper.
const STEPS_BEFORE_SEEK: u32 = 8;

/// The direction of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScanOrder {
    /// The smallest key first.
    #[default]
    Ascending,
    /// The largest key first.
    Descending,
}

/// The keys from `start` (inclusive) to `end` (exclusive; `None`: unbounded) as of one revision.
///
/// Reading blocks on the disk.
pub struct Cursor<'a> {
    scan: Result<Scan<'a>, StorageError>,
}

impl fmt::Debug for Cursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").finish_non_exhaustive()
    }
}

impl<'a> Cursor<'a> {
    pub(super) fn new(
        database: Result<&'a Database, StorageError>,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
        order: ScanOrder,
    ) -> Self {
        // An unbounded scan would only fill the block cache with its last blocks.
        let fills_cache = end.is_some();
        Self { scan: database.map(|database| Scan::new(database, start, end, revision, order, fills_cache)) }
    }

    /// An ascending scan that does not fill the block cache, for keys that are read once.
    pub(super) fn uncached(database: &'a Database, start: &[u8], end: Option<&[u8]>, revision: Revision) -> Self {
        let fills_cache = false;
        Self { scan: Ok(Scan::new(database, start, end, revision, ScanOrder::Ascending, fills_cache)) }
    }

    /// The next key that exists at the revision.
    pub fn advance(&mut self) -> Result<Option<KeyVersion>, StorageError> {
        self.scan.as_mut().map_err(|closed| closed.clone())?.advance()
    }
}

struct Scan<'a> {
    database: &'a Database,
    iterator: DBRawIterator<'a>,
    revision: Revision,
    order: ScanOrder,
    started: bool,
    encoded_key: Vec<u8>,
    target: Vec<u8>,
    /// The candidate version: its RocksDB key and value.
    candidate_key: Vec<u8>,
    candidate_record: Vec<u8>,
}

impl<'a> Scan<'a> {
    fn new(
        database: &'a Database,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
        order: ScanOrder,
        fills_cache: bool,
    ) -> Self {
        let (lower, upper) = encoding::version_key_range(start, end);
        let mut options = bounded(lower, upper);
        options.fill_cache(fills_cache);
        Self {
            database,
            iterator: database.rocks().raw_iterator_opt(options),
            revision,
            order,
            started: false,
            encoded_key: Vec::new(),
            target: Vec::new(),
            candidate_key: Vec::new(),
            candidate_record: Vec::new(),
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
        while self.remember_user_key()? {
            let found = match self.order {
                ScanOrder::Ascending => self.find_visible_forward()?,
                ScanOrder::Descending => self.find_visible_backward()?,
            };
            if found {
                let version = encoding::decode_version(&self.candidate_key, &self.candidate_record)
                    .map_err(|malformed| self.database.corrupt_version_error(&self.candidate_key, &malformed))?;
                // `None` is a tombstone: the key does not exist at this revision.
                if version.is_some() {
                    return Ok(version);
                }
            }
        }
        Ok(None)
    }

    /// Remembers the user key at the iterator's position; `false` at the end.
    fn remember_user_key(&mut self) -> Result<bool, StorageError> {
        let Some(version_key) = self.iterator.key() else {
            return self.end_of_iterator();
        };
        let (encoded_key, _) = split_version_key(self.database, version_key)?;
        self.encoded_key.clear();
        self.encoded_key.extend_from_slice(encoded_key);
        Ok(true)
    }

    /// Finds the key's visible version, starting at its oldest one, and returns whether there is one. Leaves the
    /// iterator at the next key.
    fn find_visible_forward(&mut self) -> Result<bool, StorageError> {
        let mut steps = 0;
        loop {
            match self.current_revision()? {
                None => return Ok(steps > 0),
                Some(revision) if revision > self.revision => {
                    // Skips the key's remaining versions, which are all too new.
                    self.seek_forward(Revision(u64::MAX));
                    return Ok(steps > 0);
                }
                Some(_) if steps == STEPS_BEFORE_SEEK => {
                    self.seek_backward(self.revision);
                    // The seek lands on the visible version, unless it fails. Then the candidate from the last step is
                    // an older version, and must not be returned.
                    let landed = self.current_revision()?.is_some();
                    self.save_candidate();
                    self.seek_forward(Revision(u64::MAX));
                    return Ok(landed);
                }
                Some(_) => {
                    self.save_candidate();
                    steps += 1;
                    self.iterator.next();
                }
            }
        }
    }

    /// Finds the key's visible version, starting at its newest one, and returns whether there is one. Leaves the
    /// iterator at the previous key.
    fn find_visible_backward(&mut self) -> Result<bool, StorageError> {
        let mut steps = 0;
        loop {
            match self.current_revision()? {
                None => return Ok(false),
                Some(revision) if revision > self.revision => {
                    steps += 1;
                    if steps == STEPS_BEFORE_SEEK {
                        self.seek_backward(self.revision);
                    } else {
                        self.iterator.prev();
                    }
                }
                Some(_) => {
                    self.save_candidate();
                    // No change ever has revision 0, so this seek moves on to the previous key.
                    self.seek_backward(Revision(0));
                    return Ok(true);
                }
            }
        }
    }

    /// The revision of the version at the iterator's position; `None` once the iterator has left the key.
    fn current_revision(&self) -> Result<Option<Revision>, StorageError> {
        let Some(version_key) = self.iterator.key() else {
            self.end_of_iterator()?;
            return Ok(None);
        };
        let (encoded_key, revision) = split_version_key(self.database, version_key)?;
        Ok((encoded_key == self.encoded_key).then_some(revision))
    }

    /// Copies the version at the iterator's position, as the newest visible version found so far.
    fn save_candidate(&mut self) {
        if let Some((key, record)) = self.iterator.item() {
            self.candidate_key.clear();
            self.candidate_key.extend_from_slice(key);
            self.candidate_record.clear();
            self.candidate_record.extend_from_slice(record);
        }
    }

    /// Seeks to this key's first version from `revision` on, or else to the first version of the next key.
    fn seek_forward(&mut self, revision: Revision) {
        self.set_seek_target(revision);
        self.iterator.seek(&self.target);
    }

    /// Seeks to this key's last version up to `revision`, or else to the last version of the previous key.
    fn seek_backward(&mut self, revision: Revision) {
        self.set_seek_target(revision);
        self.iterator.seek_for_prev(&self.target);
    }

    fn set_seek_target(&mut self, revision: Revision) {
        self.target.clear();
        self.target.extend_from_slice(&self.encoded_key);
        self.target.extend_from_slice(&revision.get().to_be_bytes());
    }

    /// For an iterator without a current item: returns its error, or `false` (no more keys) if it has reached the end.
    fn end_of_iterator(&self) -> Result<bool, StorageError> {
        match self.iterator.status() {
            Ok(()) => Ok(false),
            Err(error) => Err(self.database.convert_error("read history in", &error)),
        }
    }
}

fn split_version_key<'b>(database: &Database, version_key: &'b [u8]) -> Result<(&'b [u8], Revision), StorageError> {
    encoding::split_version_key(version_key)
        .map_err(|malformed| database.corrupt_version_error(version_key, &malformed))
}
