//! The latest versions of one key, each with its diff from the previous version.

use std::collections::VecDeque;

use d_engine_client::{Bytes, Revision, WatchEvent};
use maud::{Markup, html};

use super::notation::ViewOptions;
use super::value::{block, difference};
use crate::app::App;
use crate::page::{counted, link};
use crate::revisions::Times;

/// Versions and bytes that are kept for a page.
const VERSIONS_MAX: usize = 100;
const BYTES_MAX: usize = 8 << 20;

/// The last versions that are kept, the newest at the end.
#[derive(Debug, Default)]
pub(super) struct Versions {
    versions: VecDeque<Version>,
    bytes: usize,
    /// The number of earlier versions that were dropped to stay within the limits.
    left_out: u64,
    /// The oldest revision that can be read. A version that was written before it is read there.
    pub(super) oldest: Revision,
}

#[derive(Debug)]
struct Version {
    revision: Revision,
    /// `None`: the key was deleted.
    value: Option<Bytes>,
    is_new: bool,
}

impl Version {
    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

impl Versions {
    pub(super) fn add(&mut self, event: &WatchEvent) {
        // Copied: a value is a slice of a message, which would stay in memory as a whole.
        let (value, is_new) = match event {
            WatchEvent::Put { kv, .. } => (Some(Bytes::copy_from_slice(&kv.value)), kv.version == 1),
            WatchEvent::Delete { .. } => (None, false),
        };
        let version = Version { revision: event.revision(), value, is_new };
        self.bytes += version.bytes();
        self.versions.push_back(version);
        while self.versions.len() > VERSIONS_MAX || (self.bytes > BYTES_MAX && self.versions.len() > 1) {
            self.bytes -= self.versions.pop_front().map_or(0, |oldest| oldest.bytes());
            self.left_out += 1;
        }
    }

    /// The newest first, each compared with the one before it.
    pub(super) fn show(&self, app: &App, key: &str, options: &ViewOptions, times: &Times) -> Markup {
        let types = &app.message_types;
        let before = std::iter::once(None).chain(self.versions.iter().map(Some));
        let pairs: Vec<_> = before.zip(&self.versions).collect();
        html! {
            section #history {
                h2 { "History" }
                ol.versions {
                    @for (newer, (before, version)) in pairs.into_iter().rev().enumerate() {
                        @let age = times.age(version.revision);
                        @let revision = version.revision.max(self.oldest).to_string();
                        li {
                            div.when {
                                strong { (age.time()) } " " (age.ago())
                                a.hint href=(link("key", &[("key", key), ("revision", &revision)])) { "revision " (version.revision) }
                                @if app.writable && newer > 0 && version.value.is_some() {
                                    a.button.small href=(link("key-restore", &[("key", key), ("from", &revision)])) { "Restore" }
                                }
                            }
                            @match (before.and_then(|before| before.value.as_ref()), &version.value) {
                                (_, None) => p.deleted { "Deleted" },
                                (Some(before), Some(value)) => (difference(before, value, options, types)),
                                (None, Some(value)) => {
                                    @if version.is_new { p.hint { "Created with this value:" } }
                                    (block(&options.render(value, types)))
                                }
                            }
                        }
                    }
                }
                p.hint {
                    @if self.left_out > 0 { (counted(self.left_out, "earlier version")) " not shown." }
                    @else if self.versions.is_empty() { "The history has no version of this key." }
                    @else if !self.versions[0].is_new { "Earlier versions have been compacted." }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use d_engine_client::KeyValue;

    use super::*;

    fn put(revision: u64, value: Vec<u8>) -> WatchEvent {
        let revision = Revision(revision);
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            value: value.into(),
            create_revision: Revision(1),
            mod_revision: revision,
            version: revision.get(),
            lease: None,
        };
        WatchEvent::Put { kv, previous: None }
    }

    #[test]
    fn a_key_that_is_written_all_the_time_takes_bounded_memory() {
        let mut versions = Versions::default();
        (1..=1000).for_each(|revision| versions.add(&put(revision, vec![b'v'])));
        assert_eq!((versions.versions.len(), versions.left_out), (VERSIONS_MAX, 1000 - VERSIONS_MAX as u64));
        (1001..=1020).for_each(|revision| versions.add(&put(revision, vec![b'v'; 1 << 20])));
        assert!(versions.bytes <= BYTES_MAX, "{}", versions.bytes);
        assert_eq!(versions.versions.back().map(|newest| newest.revision), Some(Revision(1020)));
    }
}
