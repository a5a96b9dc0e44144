//! Keys, values and key ranges.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use d_engine_proto::{LeaseId, Revision, v1};

/// Types that can be passed as a key or a value. Owned bytes are moved, and borrowed bytes are copied.
pub trait IntoBytes {
    /// Converts this into bytes.
    fn into_bytes(self) -> Bytes;
}

macro_rules! into_bytes {
    ($($owned:ty),*; $($borrowed:ty),*) => {
        $(impl IntoBytes for $owned {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        })*
        $(impl IntoBytes for &$borrowed {
            fn into_bytes(self) -> Bytes {
                Bytes::copy_from_slice(self.as_ref())
            }
        })*
    };
}

into_bytes!(Bytes, Vec<u8>, String, Box<[u8]>; [u8], str, Vec<u8>, String);

impl<const N: usize> IntoBytes for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

impl IntoBytes for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

/// A key and its value, as of one revision of the store.
///
/// The key and the value are slices of the received message and keep all of it in memory, up to a megabyte. Copy
/// long-lived data with [`Bytes::copy_from_slice`]; a [`Cache`](crate::Cache) does that itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. Empty in responses that omit values.
    pub value: Bytes,
    /// Revision that created the key. A put after a deletion creates it anew.
    pub create_revision: Revision,
    /// Revision that last changed the key.
    pub mod_revision: Revision,
    /// The key's version: the number of changes since its creation, starting at 1.
    pub version: u64,
    /// The lease to which the key is attached.
    pub lease: Option<LeaseId>,
}

impl From<v1::KeyValue> for KeyValue {
    fn from(kv: v1::KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            create_revision: Revision(kv.create_revision),
            mod_revision: Revision(kv.mod_revision),
            version: kv.version,
            lease: (kv.lease != 0).then_some(LeaseId(kv.lease)),
        }
    }
}

/// A range of keys in byte order, from a first key (inclusive) to an end (exclusive).
///
/// In a read, an empty prefix, start or end means no bound. A deletion rejects it, because it is usually a variable that
/// was not set: delete with [`all`](Self::all) or [`from`](Self::from) instead. Ranges with the same bounds are equal.
#[derive(Clone, Debug, Default)]
pub struct KeyRange {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// Whether the caller has asked for a range without an end, rather than passed an empty value.
    is_open: bool,
}

impl KeyRange {
    /// The `end` with which a deletion that is passed to [`Client::request`](crate::Client::request) reaches the last key.
    /// A `start` of one zero byte is the first key. The client replaces it with the protocol's empty bound.
    ///
    /// It is not etcd's single zero byte, which is also what an empty key becomes as an inclusive end.
    pub const OPEN_END: &'static [u8] = b"\0open";
    pub(crate) const FIRST_KEY: &'static [u8] = b"\0";

    /// Every key.
    #[must_use]
    pub fn all() -> Self {
        Self { is_open: true, ..Self::default() }
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl IntoBytes) -> Self {
        let start = prefix.into_bytes();
        // The end is the first key after all those with the prefix: without its trailing 0xff bytes, and with the last
        // byte that is left incremented. If no byte is left, the range has no end.
        let keep = start.iter().rposition(|&byte| byte != u8::MAX).map_or(0, |last| last + 1);
        let mut end = start[..keep].to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Self { is_open: end.is_empty() && !start.is_empty(), start, end: end.into() }
    }

    /// A single key.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// client.put("limits", "10").await?;
    /// client.put("limits/cpu", "2").await?;
    /// let limits = client.cache(KeyRange::key("limits")).await?;
    /// assert_eq!(limits.len()?, 1);
    /// # Ok(()) }) }
    /// ```
    pub fn key(key: impl IntoBytes) -> Self {
        let start = key.into_bytes();
        // The next key in byte order is the same key followed by a zero byte.
        let end = [&start[..], &[0]].concat();
        Self::between(start, end)
    }

    /// `start` and all keys after it.
    pub fn from(start: impl IntoBytes) -> Self {
        let start = start.into_bytes();
        Self { is_open: !start.is_empty(), start, end: Bytes::new() }
    }

    /// The keys from `start` (inclusive) to `end` (exclusive). The server rejects an `end` before `start`.
    pub fn between(start: impl IntoBytes, end: impl IntoBytes) -> Self {
        Self { start: start.into_bytes(), end: end.into_bytes(), is_open: false }
    }

    /// The start of the range (inclusive). Empty means no lower bound.
    #[must_use]
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// The end of the range (exclusive). Empty means no upper bound.
    #[must_use]
    pub fn end(&self) -> &Bytes {
        &self.end
    }

    pub(crate) fn of(message: Option<&v1::KeyRange>) -> Self {
        message.map(|range| Self::between(&range.start, &range.end)).unwrap_or_default()
    }

    /// The message for a deletion, in which only a deliberately open range has no empty bound.
    pub(crate) fn for_deletion(self) -> v1::KeyRange {
        if !self.is_open {
            return self.into();
        }
        let start = if self.start.is_empty() { Bytes::from_static(Self::FIRST_KEY) } else { self.start };
        v1::KeyRange { start, end: Bytes::from_static(Self::OPEN_END) }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let first = (&self.start).max(&other.start);
        self.contains(first) && other.contains(first)
    }
}

impl PartialEq for KeyRange {
    fn eq(&self, other: &Self) -> bool {
        (&self.start, &self.end) == (&other.start, &other.end)
    }
}

impl Eq for KeyRange {}

impl Hash for KeyRange {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.start, &self.end).hash(state);
    }
}

impl From<KeyRange> for v1::KeyRange {
    fn from(range: KeyRange) -> Self {
        Self { start: range.start, end: range.end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_interval_holds_exactly_the_keys_with_that_prefix() {
        let seed = 3;
        let mut rng = fastrand::Rng::with_seed(seed);
        let alphabet = [0u8, 1, b'a', 0xfe, 0xff];
        let mut word = |longest| -> Vec<u8> {
            let length = rng.usize(0..=longest);
            (0..length).map(|_| alphabet[rng.usize(0..alphabet.len())]).collect()
        };
        for _ in 0..20_000 {
            let (prefix, key) = (word(3), word(5));
            let range = KeyRange::prefix(&prefix);
            assert_eq!(range.contains(&key), key.starts_with(&prefix), "seed {seed}: {prefix:?} and {key:?}");
        }
    }

    #[test]
    fn the_interval_of_a_key_holds_no_other() {
        let range = KeyRange::key("a");
        let keys = [&b""[..], b"Z", b"a", b"a\0", b"a\0\0", b"aa", b"b"];
        let held: Vec<_> = keys.into_iter().filter(|key| range.contains(key)).collect();
        assert_eq!(held, [b"a"]);
    }

    #[test]
    fn bytes_come_in_many_shapes() {
        let expected = Bytes::from_static(b"key");
        assert_eq!("key".into_bytes(), expected);
        assert_eq!(b"key".into_bytes(), expected);
        assert_eq!((&b"key"[..]).into_bytes(), expected);
        assert_eq!(b"key".to_vec().into_bytes(), expected);
        assert_eq!(String::from("key").into_bytes(), expected.to_vec());
        assert_eq!(IntoBytes::into_bytes(&expected), expected);
    }
}
