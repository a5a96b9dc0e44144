//! Versions of keys, as they are held in memory, and changes of keys.
//!
//! The store holds a version for every key. So each is a single allocation, with two words more than its numbers, and a
//! reference to it takes one word.

use std::fmt;
use std::ops::Deref;

use bytes::{Buf, Bytes};
use d_engine_proto::{LeaseId, Revision};
use triomphe::ThinArc;

/// A key and a value that together have no more bytes are joined on the stack.
const USUAL_BYTES: usize = 512;

/// A log entry whose deleted versions take more memory is a mass deletion. Unit tests exceed it all the time.
pub(super) const MASS_DELETION_BYTES: usize = if cfg!(test) { 256 } else { 4 << 20 };

/// What one put left under a key. Reference-counted, so that a clone costs nothing. Derefs to its numbers.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyVersion(ThinArc<Head, u8>);

/// The numbers of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionNumbers {
    /// Revision of the key's latest creation. Never after `mod_revision`.
    pub create_revision: Revision,
    /// Revision of this put.
    pub mod_revision: Revision,
    /// Puts since creation, this one included. At least 1.
    pub version: u64,
    /// Lease the key is attached to; 0: none.
    pub lease: LeaseId,
}

/// Stands before the bytes of the key, which the value follows.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Head {
    numbers: VersionNumbers,
    key_bytes: usize,
}

impl KeyVersion {
    /// Copies key and value.
    #[must_use]
    pub fn new(key: &[u8], value: &[u8], numbers: VersionNumbers) -> Self {
        let head = Head { numbers, key_bytes: key.len() };
        let length = key.len() + value.len();
        let (mut usual, mut large) = ([0; USUAL_BYTES], Vec::new());
        let both = match usual.get_mut(..length) {
            Some(both) => both,
            None => {
                large.resize(length, 0);
                &mut large[..]
            }
        };
        both[..key.len()].copy_from_slice(key);
        both[key.len()..].copy_from_slice(value);
        Self(ThinArc::from_header_and_slice(head, both))
    }

    /// What the deletion of `key` by `revision` leaves.
    pub(crate) fn tombstone(key: &[u8], revision: Revision) -> Self {
        let (create_revision, lease) = (Revision(0), LeaseId(0));
        Self::new(key, &[], VersionNumbers { create_revision, mod_revision: revision, version: 0, lease })
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.0.header.header.key_bytes]
    }

    /// The value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.0.slice[self.0.header.header.key_bytes..]
    }

    /// A copy with an empty value.
    pub(crate) fn without_value(&self) -> Self {
        Self::new(self.key(), &[], **self)
    }

    /// Bytes of its allocation, roughly.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.slice.len() + size_of::<Head>() + 2 * size_of::<usize>()
    }

    /// Whether it stands for the deletion of its key.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.version == 0
    }

    /// The value, which keeps the memory of the whole version.
    #[must_use]
    pub fn to_value(&self) -> Bytes {
        let mut value = Bytes::from_owner(Both(self.clone()));
        value.advance(self.key().len());
        value
    }

    /// As [`to_value`](Self::to_value), with the key.
    #[must_use]
    pub fn to_bytes(&self) -> (Bytes, Bytes) {
        let mut value = Bytes::from_owner(Both(self.clone()));
        let key = value.split_to(self.key().len());
        (key, value)
    }
}

impl Deref for KeyVersion {
    type Target = VersionNumbers;

    fn deref(&self) -> &VersionNumbers {
        &self.0.header.header.numbers
    }
}

impl fmt::Debug for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = self.to_bytes();
        f.debug_struct("KeyVersion")
            .field("key", &key)
            .field("value", &value)
            .field("numbers", &self.0.header.header.numbers)
            .finish()
    }
}

/// The bytes of a version, one behind the other.
struct Both(KeyVersion);

impl AsRef<[u8]> for Both {
    fn as_ref(&self) -> &[u8] {
        &self.0.0.slice
    }
}

/// The first bytes of a key. Of two keys whose prefixes differ, the one with the smaller prefix is the smaller.
///
/// Stored beside a reference to a key, it decides most comparisons without a look at the key, which would be a cache
/// miss.
#[must_use]
pub fn prefix(key: &[u8]) -> u64 {
    if let Some(first) = key.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    let mut bytes = [0; 8];
    bytes[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(bytes)
}

/// What one revision did to one key. A revision changes a key at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What it left; for a deletion, a tombstone with nothing but the revision and the key. The tombstone of a
    /// [shared deletion](Self::shared_deletion) has no key.
    left: KeyVersion,
    /// What the key held before the revision; `None` if it did not exist. Its own revision is smaller.
    pub before: Option<KeyVersion>,
}

impl Change {
    /// A put, by the revision of `after`.
    #[must_use]
    pub fn put(after: KeyVersion, before: Option<KeyVersion>) -> Self {
        Self { left: after, before }
    }

    /// A deletion of `key`, by `revision`.
    #[must_use]
    pub fn deletion(key: &[u8], revision: Revision, before: Option<KeyVersion>) -> Self {
        Self { left: KeyVersion::tombstone(key, revision), before }
    }

    /// A deletion that allocates nothing: its key is that of `before`, and `tombstone`, which has the empty key, serves
    /// all deletions of its revision. It must be [unshared](Self::unshared) before it leaves this crate, or loses `before`.
    pub(crate) fn shared_deletion(tombstone: &KeyVersion, before: KeyVersion) -> Self {
        Self { left: tombstone.clone(), before: Some(before) }
    }

    /// A copy whose [`left`](Self::left) has the key.
    pub(crate) fn unshared(&self) -> Self {
        Self { left: self.left_with_key(), before: self.before.clone() }
    }

    /// As [`left`](Self::left), also for a shared deletion, whose key it copies.
    #[inline]
    pub(super) fn left_with_key(&self) -> KeyVersion {
        if self.left.key().is_empty() && self.left.is_deletion() {
            return KeyVersion::tombstone(self.key(), self.revision());
        }
        self.left.clone()
    }

    /// The key changed.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        match self.left.key() {
            [] => self.before.as_ref().map_or(&[], KeyVersion::key),
            key => key,
        }
    }

    /// The revision that changed it.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.left.mod_revision
    }

    /// What the revision left under the key; `None` for a deletion.
    #[must_use]
    pub fn after(&self) -> Option<&KeyVersion> {
        if self.left.is_deletion() { None } else { Some(&self.left) }
    }

    /// What the revision left, as events report it: for a deletion, the key and the revision alone.
    #[must_use]
    pub fn left(&self) -> &KeyVersion {
        &self.left
    }

    /// A copy that does not keep in memory what the key held before.
    #[must_use]
    pub fn without_before(&self) -> Self {
        Self { left: self.left_with_key(), before: None }
    }

    /// Bytes of the values before and after it.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.left.value().len() + self.before.as_ref().map_or(0, |before| before.value().len())
    }

    /// Takes over what a later change of the same key by the same revision left.
    pub fn end_as(&mut self, later: &Self) {
        self.left = later.left_with_key();
    }
}

/// Whether the changes of a log entry delete so much that they must be shared instead of copied: they may be the whole
/// store, on a node whose memory is full.
pub(crate) fn is_mass_deletion(changes: &[Change]) -> bool {
    let mut bytes = 0;
    changes.iter().filter(|change| change.left.is_deletion()).any(|change| {
        bytes += change.before.as_ref().map_or(0, KeyVersion::memory_bytes);
        bytes > MASS_DELETION_BYTES
    })
}

/// Divides the changes of a log entry by revision, without visiting each change.
pub(crate) fn by_revision(mut changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let revision = changes.first()?.revision();
        changes.split_off(..changes.partition_point(|change| change.revision() == revision))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_value_are_told_apart_and_outlive_their_version() {
        for (key, value) in [("key", "value"), ("key", ""), ("k", "eyvalue")] {
            let numbers = VersionNumbers {
                create_revision: Revision(1),
                mod_revision: Revision(2),
                version: 2,
                lease: LeaseId(3),
            };
            let version = KeyVersion::new(key.as_bytes(), value.as_bytes(), numbers);
            assert_eq!((version.key(), version.value()), (key.as_bytes(), value.as_bytes()));
            assert_eq!(*version, numbers);
            let (apart, alone) = (version.to_bytes(), version.to_value());
            drop(version);
            assert_eq!(apart, (Bytes::from(key), Bytes::from(value)));
            assert_eq!(alone, value);
        }
    }
}
