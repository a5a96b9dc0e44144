//! Messages of a node, for the tests of this module.

use d_engine_proto::v1;
use d_engine_proto::v1::watch_response::Kind;

use super::MAILBOX_BYTES_MAX;
use crate::types::IntoBytes;

pub(super) fn event(revision: u64, key: &str) -> v1::WatchEvent {
    let kv = v1::KeyValue { key: key.into_bytes(), mod_revision: revision, ..v1::KeyValue::default() };
    v1::WatchEvent { kind: v1::watch_event::Kind::Put.into(), kv: Some(kv), previous: None }
}

pub(super) fn events(revisions: &[u64], incomplete: bool) -> v1::WatchEvents {
    v1::WatchEvents { events: revisions.iter().map(|revision| event(*revision, "k")).collect(), incomplete }
}

pub(super) fn created(from_revision: u64) -> Kind {
    Kind::Created(v1::WatchCreated { header: None, from_revision, is_stale: false })
}

/// An event that takes a quarter of a mailbox.
pub(super) fn big(revision: u64) -> Kind {
    let mut event = event(revision, "k");
    if let Some(kv) = &mut event.kv {
        kv.value = vec![0; MAILBOX_BYTES_MAX as usize / 4].into();
    }
    Kind::Events(v1::WatchEvents { events: vec![event], incomplete: false })
}
