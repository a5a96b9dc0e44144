//! The event of the simple watch API.

use bytes::Bytes;

/// A change of one key. No further variants will be added.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchEvent {
    /// The key was written, with this value.
    Put(Bytes, Bytes),
    /// The key was deleted, or its lease or TTL ended.
    Delete(Bytes),
}

impl WatchEvent {
    /// The key that changed.
    pub const fn key(&self) -> &Bytes {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}
