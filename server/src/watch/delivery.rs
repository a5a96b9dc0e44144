//! A batch of watch events, which is created once, encoded once, and shared by all watches of a group.
//!
//! On the wire, a delivery is one or more *frames*. A frame is the encoded `events` field of one `WatchResponse`.

use std::iter;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use d_engine_proto::{Revision, v1};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};

use super::blocking::block_in_place_if_many;
use super::filter::WatchOptions;
use super::selection::SelectedChanges;
use crate::limits::WATCH_FRAME_BYTES_MAX;
use crate::state_machine::kv::{key_only, key_value};
use crate::storage::versions::Change;

/// The memory that an event takes besides its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// The protobuf field number of `events` in `WatchResponse`. That message is encoded by hand, so that watches can share
/// everything but the `watch_id`.
const RESPONSE_EVENTS: u32 = 3;
/// The field number of the repeated event in `WatchEvents`, which is the type of `events`.
const EVENTS_EVENT: u32 = 1;
/// The field number of the flag in `WatchEvents` that says that the last revision continues in the next frame.
const EVENTS_INCOMPLETE: u32 = 2;

/// Space for the tag and the length of a frame. The length is known only at the frame's end.
const FRAME_HEADER_BYTES_MAX: usize = 11;

/// The events of whole revisions, in the order of revisions and, within one, of keys. Never empty.
#[derive(Debug)]
pub struct Delivery {
    changes: SelectedChanges,
    options: WatchOptions,
    first_revision: Revision,
    last_revision: Revision,
    bytes: usize,
    /// Whether several watches may send this delivery, so that its frames are worth caching.
    is_for_group: bool,
    frames: OnceLock<Vec<Bytes>>,
}

impl Delivery {
    pub(super) fn for_group(changes: Vec<Change>, options: WatchOptions) -> Option<Self> {
        Some(Self { is_for_group: true, ..Self::for_one_watch(SelectedChanges::Copied(changes), options)? })
    }

    pub(super) fn for_one_watch(changes: SelectedChanges, options: WatchOptions) -> Option<Self> {
        let (first_revision, last_revision) = (changes.get(0)?.revision(), changes.get(changes.len() - 1)?.revision());
        let bytes = changes.iter().map(|change| event_memory_bytes(change, options)).sum();
        Some(Self {
            changes,
            options,
            first_revision,
            last_revision,
            bytes,
            is_for_group: false,
            frames: OnceLock::new(),
        })
    }

    #[must_use]
    #[cfg(test)]
    pub(crate) fn first_revision(&self) -> Revision {
        self.first_revision
    }

    /// Revision of the last event. The delivery has all events of that revision.
    #[must_use]
    pub(crate) fn last_revision(&self) -> Revision {
        self.last_revision
    }

    #[must_use]
    pub(crate) fn event_count(&self) -> usize {
        self.changes.len()
    }

    #[cfg(test)]
    pub(super) fn changes(&self) -> &SelectedChanges {
        &self.changes
    }

    /// The events, as protocol messages. Skipping events costs nothing.
    pub(crate) fn events(&self) -> impl Iterator<Item = v1::WatchEvent> + '_ {
        Events { delivery: self, indexes: 0..self.changes.len() }
    }

    /// The `events` field of a `WatchResponse`, encoded once for all watches: a `watch_id` before it completes the
    /// message. Each frame is at most [`WATCH_FRAME_BYTES_MAX`] long, unless it holds a single event that is larger.
    #[must_use]
    pub fn frames(&self) -> &[Bytes] {
        if let Some(frames) = self.frames.get() {
            return frames;
        }
        let encode = || encode(&self.changes, self.options, WATCH_FRAME_BYTES_MAX);
        block_in_place_if_many(self.changes.len(), || self.frames.get_or_init(encode))
    }

    /// The next of the [`frames`](Self::frames). The caller starts with a `position` of 0, and passes it back
    /// unchanged. For a group, all frames are cached and `position` counts frames. For a single watch, only the next
    /// frame is encoded and `position` counts changes.
    #[inline]
    pub(crate) fn next_frame(&self, position: &mut usize) -> Option<Bytes> {
        if self.is_for_group {
            *position += 1;
            return self.frames().get(*position - 1).cloned();
        }
        let remaining = self.changes.len() - *position;
        block_in_place_if_many(remaining, || encode_frame(&self.changes, position, self.options, WATCH_FRAME_BYTES_MAX))
    }

    /// The memory that its events take at most, encoded form included.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The events whose revision is later than `revision`; `None` if there are none.
    pub(super) fn after(self: &Arc<Self>, revision: Revision) -> Option<Arc<Self>> {
        if self.first_revision > revision {
            return Some(Arc::clone(self));
        }
        let rest = self.changes.iter().filter(|change| change.revision() > revision).cloned().collect();
        Self::for_group(rest, self.options).map(Arc::new)
    }
}

struct Events<'a> {
    delivery: &'a Delivery,
    indexes: Range<usize>,
}

impl Iterator for Events<'_> {
    type Item = v1::WatchEvent;

    fn next(&mut self) -> Option<v1::WatchEvent> {
        Some(event(self.delivery.changes.get(self.indexes.next()?)?, self.delivery.options))
    }

    fn nth(&mut self, skipped: usize) -> Option<v1::WatchEvent> {
        self.indexes.start = self.indexes.start.saturating_add(skipped);
        self.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.indexes.size_hint()
    }
}

/// Encodes changes in frames of limited size, far below the 4 MiB that generated stubs accept.
fn encode(changes: &SelectedChanges, options: WatchOptions, frame_bytes_max: usize) -> Vec<Bytes> {
    let mut next = 0;
    iter::from_fn(|| encode_frame(changes, &mut next, options, frame_bytes_max)).collect()
}

/// Encodes the frame that begins with change `next`, and advances `next`. Only a revision that fits no frame is split.
fn encode_frame(changes: &SelectedChanges, next: &mut usize, options: WatchOptions, bytes_max: usize) -> Option<Bytes> {
    let (first, mut revision) = (*next, changes.get(*next)?.revision());
    let mut buffer = vec![0; FRAME_HEADER_BYTES_MAX];
    // Where the frame's last complete revision ends: an index into `changes`, and a length of `buffer`.
    let mut revision_end = None;
    while let Some(change) = changes.get(*next) {
        if change.revision() != revision {
            (revision, revision_end) = (change.revision(), Some((*next, buffer.len())));
        }
        let event = event(change, options);
        let event_bytes = message::encoded_len(EVENTS_EVENT, &event);
        if *next > first && buffer.len() - FRAME_HEADER_BYTES_MAX + event_bytes > bytes_max {
            // The frame is full. End it after its last complete revision, or else mark its only revision as continued.
            if let Some((end, length)) = revision_end {
                *next = end;
                buffer.truncate(length);
            } else {
                encode_key(EVENTS_INCOMPLETE, WireType::Varint, &mut buffer);
                buffer.put_u8(1);
            }
            break;
        }
        buffer.reserve(event_bytes);
        message::encode(EVENTS_EVENT, &event, &mut buffer);
        *next += 1;
    }
    let body_bytes = (buffer.len() - FRAME_HEADER_BYTES_MAX) as u64;
    // Write the header directly before the body, and cut off the unused start of the space reserved for it.
    let start = FRAME_HEADER_BYTES_MAX - key_len(RESPONSE_EVENTS) - encoded_len_varint(body_bytes);
    let mut header = &mut buffer[start..];
    encode_key(RESPONSE_EVENTS, WireType::LengthDelimited, &mut header);
    encode_varint(body_bytes, &mut header);
    let mut frame = Bytes::from(buffer.into_boxed_slice());
    frame.advance(start);
    Some(frame)
}

fn event(change: &Change, options: WatchOptions) -> v1::WatchEvent {
    let to_key_value = if options.keys_only { key_only } else { key_value };
    let (kind, kv) = match change.after() {
        Some(after) => (v1::watch_event::Kind::Put, to_key_value(after)),
        None => {
            let (key, mod_revision) = (Bytes::copy_from_slice(change.key()), change.revision().get());
            (v1::watch_event::Kind::Delete, v1::KeyValue { key, mod_revision, ..v1::KeyValue::default() })
        }
    };
    let previous = change.before.as_ref().filter(|_| options.previous).map(to_key_value);
    v1::WatchEvent { kind: kind as i32, kv: Some(kv), previous }
}

/// The memory that the event of a change takes. Keys and values count twice: as they are, and encoded.
fn event_memory_bytes(change: &Change, options: WatchOptions) -> usize {
    let key_bytes = change.key().len();
    let previous_bytes =
        change.before.as_ref().filter(|_| options.previous).map_or(0, |before| key_bytes + before.value().len());
    EVENT_OVERHEAD_BYTES + 2 * (key_bytes + change.written().value().len() + previous_bytes)
}

#[cfg(test)]
mod tests {
    use d_engine_proto::LeaseId;
    use prost::Message;

    use super::*;
    use crate::storage::versions::{KeyVersion, VersionNumbers};
    use crate::watch::tests::seeded;

    fn change(random: &mut fastrand::Rng, revision: u64) -> Change {
        let (create_revision, mod_revision) = (Revision(1), Revision(revision));
        let numbers = VersionNumbers { create_revision, mod_revision, version: 1, lease: LeaseId(9) };
        let mut version = || KeyVersion::new(b"k", &vec![b'v'; random.usize(..200)], numbers);
        let (after, before) = (version(), version());
        match random.u32(..3) {
            0 => Change::deletion(b"k", mod_revision, Some(before)),
            1 => Change::put(after, Some(before)),
            _ => Change::put(after, None),
        }
    }

    fn decode(watch_id: u64, body: &Bytes) -> v1::WatchEvents {
        let mut whole = Vec::new();
        prost::encoding::uint64::encode(1, &watch_id, &mut whole);
        whole.extend_from_slice(body);
        let response = v1::WatchResponse::decode(&whole[..]).unwrap();
        assert_eq!(response.watch_id, watch_id);
        match response.kind {
            Some(v1::watch_response::Kind::Events(events)) => events,
            other => panic!("{other:?}"),
        }
    }

    /// Encodes random changes with random frame size limits. The frames must contain every event exactly once. If a
    /// revision exceeds the limit, it is split, and all of its frames but the last are marked `incomplete`.
    #[test]
    fn frames_keep_all_events_and_split_only_oversized_revisions() {
        let mut random = seeded();
        for _ in 0..200 {
            let mut changes = Vec::new();
            for revision in 1..random.u64(2..12) {
                changes.extend((0..random.usize(1..8)).map(|_| change(&mut random, revision)));
            }
            let (previous, keys_only) = (random.bool(), random.u32(..3) == 0);
            let options = WatchOptions { previous, puts: true, deletes: true, keys_only };
            let delivery = Delivery::for_group(changes.clone(), options).unwrap();
            let (events, skipped) = (delivery.events().collect::<Vec<_>>(), random.usize(..changes.len() + 2));
            assert_eq!(delivery.events().nth(skipped).as_ref(), events.get(skipped));
            let max = random.usize(1..2000);
            let frames: Vec<_> = encode(&delivery.changes, options, max).iter().map(|body| decode(77, body)).collect();
            let all: Vec<_> = frames.iter().flat_map(|frame| frame.events.clone()).collect();
            assert_eq!(all, changes.iter().map(|change| event(change, options)).collect::<Vec<_>>());
            let revision = |event: &v1::WatchEvent| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            for (position, frame) in frames.iter().enumerate() {
                let bytes: usize = frame.events.iter().map(|event| message::encoded_len(EVENTS_EVENT, event)).sum();
                assert!(bytes <= max || frame.events.len() == 1, "{bytes} > {max}");
                let next = frames.get(position + 1).map(|next| revision(&next.events[0]));
                let last = revision(&frame.events[frame.events.len() - 1]);
                assert_eq!(frame.incomplete, next == Some(last));
                let whole: usize = changes
                    .iter()
                    .filter(|change| change.revision().get() == last)
                    .map(|change| message::encoded_len(EVENTS_EVENT, &event(change, options)))
                    .sum();
                assert!(!frame.incomplete || whole > max, "a revision that fits is divided");
            }
        }
    }
}
