//! The in-memory representation of key versions and of changes.
//!
//! The store holds a version for every key, so versions are compact: each is a single allocation, with two words of
//! overhead besides its key, value and `VersionNumbers`, and a reference to it takes one word.

use std::fmt;
use std::ops::Deref;

use bytes::{Buf, Bytes};
use d_engine_proto::{LeaseId, Revision};
use triomphe::ThinArc;

/// A key and a value of up to this total length are concatenated on the stack.
const STACK_BUFFER_BYTES: usize = 512;

/// A log entry whose deleted versions take more memory than this is a mass deletion. The limit is tiny in unit tests,
/// so that they exercise mass deletions often.
pub(super) const MASS_DELETION_BYTES: usize = if cfg!(test) { 256 } else { 4 << 20 };

/// One MVCC version of a key, as a put wrote it. Reference-counted, so cloning is cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyVersion(ThinArc<Header, u8>);

/// The metadata of a version: its revisions, its count of puts and its lease.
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

/// The header of the allocation, which the key and then the value follow.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Header {
    numbers: VersionNumbers,
    key_bytes: usize,
}

impl KeyVersion {
    /// Copies key and value.
    #[must_use]
    pub fn new(key: &[u8], value: &[u8], numbers: VersionNumbers) -> Self {
        let header = Header { numbers, key_bytes: key.len() };
        let length = key.len() + value.len();
        let (mut on_stack, mut on_heap) = ([0; STACK_BUFFER_BYTES], Vec::new());
        let joined = match on_stack.get_mut(..length) {
            Some(joined) => joined,
            None => {
                on_heap.resize(length, 0);
                &mut on_heap[..]
            }
        };
        joined[..key.len()].copy_from_slice(key);
        joined[key.len()..].copy_from_slice(value);
        Self(ThinArc::from_header_and_slice(header, joined))
    }

    /// The tombstone for the deletion of `key` at `revision`. Version 0 marks it as a tombstone.
    pub(crate) fn tombstone(key: &[u8], revision: Revision) -> Self {
        let (create_revision, lease) = (Revision(0), LeaseId(0));
        Self::new(key, &[], VersionNumbers { create_revision, mod_revision: revision, version: 0, lease })
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        // The first `header` is the wrapper of `ThinArc`, and the second is this module's `Header`.
        &self.0.slice[..self.0.header.header.key_bytes]
    }

    /// The value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.0.slice[self.0.header.header.key_bytes..]
    }

    pub(crate) fn without_value(&self) -> Self {
        Self::new(self.key(), &[], **self)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.slice.len() + size_of::<Header>() + 2 * size_of::<usize>()
    }

    #[must_use]
    pub(crate) fn is_deletion(&self) -> bool {
        self.version == 0
    }

    /// The value, without a copy. It keeps the whole version in memory.
    #[must_use]
    pub(crate) fn to_value(&self) -> Bytes {
        let mut value = Bytes::from_owner(KeyAndValue(self.clone()));
        value.advance(self.key().len());
        value
    }

    /// As [`to_value`](Self::to_value), with the key.
    #[must_use]
    pub fn to_bytes(&self) -> (Bytes, Bytes) {
        let mut value = Bytes::from_owner(KeyAndValue(self.clone()));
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

struct KeyAndValue(KeyVersion);

impl AsRef<[u8]> for KeyAndValue {
    fn as_ref(&self) -> &[u8] {
        &self.0.0.slice
    }
}

/// The first eight bytes of a key, as a number. If the prefixes of two keys differ, they have the same order as the
/// keys.
///
/// Stored beside a reference to a key, the prefix decides most comparisons without reading the key, which would be a
/// cache miss.
#[must_use]
pub(crate) fn prefix(key: &[u8]) -> u64 {
    if let Some(first) = key.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    let mut bytes = [0; 8];
    bytes[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(bytes)
}

/// A put or a deletion of one key at one revision. A revision changes a key at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The version or tombstone that the change wrote. The tombstone of a [shared deletion](Self::shared_deletion) has
    /// no key.
    written: KeyVersion,
    /// The key's previous version, which has a smaller revision; `None` if the key did not exist.
    pub before: Option<KeyVersion>,
}

impl Change {
    /// A put at the revision of `after`.
    #[must_use]
    pub fn put(after: KeyVersion, before: Option<KeyVersion>) -> Self {
        Self { written: after, before }
    }

    #[must_use]
    pub(crate) fn deletion(key: &[u8], revision: Revision, before: Option<KeyVersion>) -> Self {
        Self { written: KeyVersion::tombstone(key, revision), before }
    }

    /// A *shared deletion*, which allocates nothing. All keys that one range deletion or the end of one lease deletes,
    /// however few, use the same `tombstone`. That tombstone has an empty key, so the change reads its key in `before`.
    ///
    /// [`written`](Self::written) returns the keyless tombstone. The change needs its own before `before` is cleared.
    pub(crate) fn shared_deletion(tombstone: &KeyVersion, before: KeyVersion) -> Self {
        Self { written: tombstone.clone(), before: Some(before) }
    }

    #[cfg(test)]
    pub(crate) fn unshared(&self) -> Self {
        Self { written: self.written_version(), before: self.before.clone() }
    }

    /// The version or tombstone that the change wrote, always with its key: a shared deletion gets a new tombstone.
    #[inline]
    pub(super) fn written_version(&self) -> KeyVersion {
        if self.written.key().is_empty() && self.written.is_deletion() {
            return KeyVersion::tombstone(self.key(), self.revision());
        }
        self.written.clone()
    }

    /// The changed key.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        match self.written.key() {
            [] => self.before.as_ref().map_or(&[], KeyVersion::key),
            key => key,
        }
    }

    /// The revision of the change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.written.mod_revision
    }

    /// The new version of the key; `None` for a deletion.
    #[must_use]
    pub fn after(&self) -> Option<&KeyVersion> {
        if self.written.is_deletion() { None } else { Some(&self.written) }
    }

    /// The version or tombstone that the change wrote. The tombstone of a shared deletion lacks the key.
    #[must_use]
    pub(crate) fn written(&self) -> &KeyVersion {
        &self.written
    }

    /// A copy without the previous version, so that it does not keep that version in memory.
    #[must_use]
    pub(crate) fn without_before(&self) -> Self {
        Self { written: self.written_version(), before: None }
    }

    #[must_use]
    pub(crate) fn value_bytes(&self) -> usize {
        self.written.value().len() + self.before.as_ref().map_or(0, |before| before.value().len())
    }

    /// Replaces the new version with that of a later change to the same key in the same revision.
    pub(crate) fn end_as(&mut self, later: &Self) {
        self.written = later.written_version();
    }
}

/// Whether the changes of a log entry are a *mass deletion*: the deleted versions take more than `MASS_DELETION_BYTES`.
///
/// For any other entry, the history's write buffer copies the changed keys, and watches copy the changes that match
/// them. A mass deletion may cover every key, on a node whose memory is already full, so such copies might not fit.
/// The write buffer, and any watch that matches many of the keys, keep a reference to the entry's own list instead.
pub(crate) fn is_mass_deletion(changes: &[Change]) -> bool {
    let mut bytes = 0;
    changes.iter().filter(|change| change.written.is_deletion()).any(|change| {
        bytes += change.before.as_ref().map_or(0, KeyVersion::memory_bytes);
        bytes > MASS_DELETION_BYTES
    })
}

/// Splits the changes of a log entry by revision, without visiting each change.
pub(crate) fn split_by_revision(mut changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let revision = changes.first()?.revision();
        changes.split_off(..changes.partition_point(|change| change.revision() == revision))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_value_round_trip_and_stay_valid_after_drop() {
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
            let (key_and_value, value_only) = (version.to_bytes(), version.to_value());
            drop(version);
            assert_eq!(key_and_value, (Bytes::from(key), Bytes::from(value)));
            assert_eq!(value_only, value);
        }
    }
}
