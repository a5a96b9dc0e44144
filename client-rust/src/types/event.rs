//! Watch events: changes of keys, grouped into whole revisions.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::{Revision, v1};

use super::kv::KeyValue;

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchEvent {
    /// The key was written.
    Put {
        /// The key and its new value.
        kv: KeyValue,
        /// The key and value before, if the key existed and the watch asked for it.
        previous: Option<KeyValue>,
    },
    /// The key was deleted, possibly because its lease ended.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision that deleted it.
        revision: Revision,
        /// The key and value before, if the watch asked for it.
        previous: Option<KeyValue>,
    },
}

impl WatchEvent {
    /// Returns `None` for an event that no node of this version sends.
    pub(crate) fn from_wire(event: v1::WatchEvent) -> Option<Self> {
        let kind = event.kind();
        let (kv, previous) = (KeyValue::from(event.kv?), event.previous.map(KeyValue::from));
        match kind {
            v1::watch_event::Kind::Put => Some(Self::Put { kv, previous }),
            v1::watch_event::Kind::Delete => Some(Self::Delete { key: kv.key, revision: kv.mod_revision, previous }),
            v1::watch_event::Kind::Unspecified => None,
        }
    }

    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { kv, .. } => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// The revision of the change, shared by all events of a transaction.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put { kv, .. } => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }

    /// The previous key-value pair, if the key existed and the watch requested it.
    #[must_use]
    pub fn previous(&self) -> Option<&KeyValue> {
        match self {
            Self::Put { previous, .. } | Self::Delete { previous, .. } => previous.as_ref(),
        }
    }
}

/// The events of one or more complete revisions of the watched keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WatchUpdate {
    /// All changes up to this revision have been delivered with this update.
    pub revision: Revision,
    /// The events, in the order of revisions. Empty only if the watch also delivers [progress](crate::Watch::progress).
    pub events: WatchEvents,
}

/// The events of an update, as a shared slice: clones are cheap. Iterating by value yields clones of the events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WatchEvents(Arc<Vec<WatchEvent>>);

impl Deref for WatchEvents {
    type Target = [WatchEvent];

    fn deref(&self) -> &[WatchEvent] {
        &self.0
    }
}

impl From<Vec<WatchEvent>> for WatchEvents {
    fn from(events: Vec<WatchEvent>) -> Self {
        // An `Arc<[_]>` would copy them, and one deletion may have millions.
        Self(Arc::new(events))
    }
}

impl PartialEq<Vec<WatchEvent>> for WatchEvents {
    fn eq(&self, events: &Vec<WatchEvent>) -> bool {
        self[..] == events[..]
    }
}

impl IntoIterator for WatchEvents {
    type Item = WatchEvent;
    type IntoIter = std::vec::IntoIter<WatchEvent>;

    fn into_iter(self) -> Self::IntoIter {
        Vec::from(&self[..]).into_iter()
    }
}

impl<'a> IntoIterator for &'a WatchEvents {
    type Item = &'a WatchEvent;
    type IntoIter = std::slice::Iter<'a, WatchEvent>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
