//! Encodes the responses of a watch stream while they are sent.
//!
//! A watch that accepts fragments (etcd's `fragment` option) allows the events of one revision to be split across
//! messages. For any other watch, they are one message, even if they delete the whole store. gRPC puts a message's
//! length before its content, so a large message is measured first, and then encoded in *chunks*: the
//! buffers that are passed to the transport one at a time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use d_engine_proto::etcd::{self, event::EventType};
use d_engine_proto::{limits, v1};
use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use prost::Message;
use prost::encoding::message;
use tonic::Status;

use crate::services::etcd::translate::to_etcd_key_value;
use crate::watch::{Delivery, block_in_place_if_many};

/// The most bytes of events in one message, for watches that accept fragments.
const FRAGMENT_BYTES: usize = 2 << 20;
/// For a watch that accepts no fragments, a message ends at the next revision boundary once it has this many bytes of
/// events. These bytes and the largest possible event together fit in the 4 MiB that most clients accept: a larger
/// message would end the watch.
const UNFRAGMENTED_BYTES: usize = 512 << 10;
// The terms after the first bound the size of one event, which may carry both a new and a previous key-value pair.
const _: () =
    assert!(UNFRAGMENTED_BYTES as u64 + 2 * limits::REQUEST_BYTES_MAX + 4 * limits::KEY_BYTES_MAX + 1024 < 4 << 20);
/// A chunk ends once it has this many bytes. Small messages share a chunk.
const CHUNK_BYTES: usize = 32 << 10;
const EVENTS_FIELD: u32 = 11;

/// A response, which becomes several messages if its events are large.
pub(super) struct PendingResponse {
    /// The response without its events.
    pub(super) base: etcd::WatchResponse,
    pub(super) delivery: Option<Arc<Delivery>>,
    pub(super) accepts_fragments: bool,
}

impl From<etcd::WatchResponse> for PendingResponse {
    fn from(base: etcd::WatchResponse) -> Self {
        Self { base, delivery: None, accepts_fragments: false }
    }
}

pub(super) struct ResponseEncoder<S> {
    responses: Fuse<S>,
    partial: Option<PartlyEncoded>,
    /// An error to return after the bytes that were encoded before it.
    error: Option<Status>,
}

impl<S: Stream> ResponseEncoder<S> {
    pub(super) fn new(responses: S) -> Self {
        Self { responses: responses.fuse(), partial: None, error: None }
    }
}

impl<S: Stream<Item = Result<PendingResponse, Status>> + Unpin> Stream for ResponseEncoder<S> {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && self.error.is_none() {
            let partial = match self.partial.take() {
                Some(partial) => Ok(partial),
                None => match self.responses.poll_next_unpin(context) {
                    Poll::Ready(Some(pending)) => {
                        pending.map(|pending| PartlyEncoded { pending, next_event: 0, message_end: 0 })
                    }
                    Poll::Pending if chunk.is_empty() => return Poll::Pending,
                    Poll::Ready(None) | Poll::Pending => break,
                },
            };
            match partial.and_then(|partial| partial.encode(&mut chunk)) {
                Ok(rest) => self.partial = rest,
                Err(status) => self.error = Some(status),
            }
        }
        Poll::Ready(if chunk.is_empty() { self.error.take().map(Err) } else { Some(Ok(chunk.into())) })
    }
}

struct PartlyEncoded {
    pending: PendingResponse,
    /// The first event that is not encoded yet.
    next_event: usize,
    /// The first event that is not part of the current message.
    message_end: usize,
}

impl PartlyEncoded {
    /// Appends the next part to `chunk`, and returns `self` if events remain.
    fn encode(mut self, chunk: &mut Vec<u8>) -> Result<Option<Self>, Status> {
        let PendingResponse { base, delivery, accepts_fragments } = &self.pending;
        let event_count = delivery.as_ref().map_or(0, |delivery| delivery.event_count());
        let first_event = self.next_event;
        let events = delivery.iter().flat_map(move |delivery| delivery.events().skip(first_event)).map(to_etcd_event);
        if first_event == self.message_end {
            // Measuring many events takes long.
            let start = block_in_place_if_many(event_count - first_event, || {
                MessageStart::of(base.clone(), events, *accepts_fragments)
            });
            let encoded_bytes = start.response.encoded_len();
            let length = u32::try_from(encoded_bytes + start.remaining_bytes).map_err(|_| {
                Status::resource_exhausted("the events of one revision exceed 4 GiB: set `fragment` for this watch")
            })?;
            // The gRPC envelope: the compression flag and the length.
            chunk.reserve(5 + encoded_bytes);
            chunk.put_u8(0);
            chunk.put_u32(length);
            start.response.encode_raw(chunk);
            self.next_event += start.response.events.len();
            self.message_end = self.next_event + start.remaining_events;
        } else {
            for event in events.take(self.message_end - first_event) {
                message::encode(EVENTS_FIELD, &event, chunk);
                self.next_event += 1;
                if chunk.len() >= CHUNK_BYTES {
                    break;
                }
            }
        }
        Ok((self.next_event < event_count).then_some(self))
    }
}

/// The first chunk of a message, and the size of the rest.
struct MessageStart {
    /// The response with the events of the first chunk. For most messages, those are all events.
    response: etcd::WatchResponse,
    remaining_events: usize,
    remaining_bytes: usize,
}

impl MessageStart {
    /// Decides how many of the events the next message has. A revision is split only for a watch that accepts
    /// fragments.
    fn of(response: etcd::WatchResponse, events: impl Iterator<Item = etcd::Event>, accepts_fragments: bool) -> Self {
        let (mut start, mut bytes, mut last_revision) =
            (Self { response, remaining_events: 0, remaining_bytes: 0 }, 0, 0);
        for event in events {
            let (size, revision) =
                (message::encoded_len(EVENTS_FIELD, &event), event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            let is_full = if accepts_fragments {
                bytes > 0 && bytes + size > FRAGMENT_BYTES
            } else {
                bytes >= UNFRAGMENTED_BYTES && revision != last_revision
            };
            if is_full {
                start.response.fragment = accepts_fragments;
                // Some clients resume after the revision in the header, so the header names the last revision in this
                // message. A fragment's header is left alone, because clients keep the first fragment's header for the
                // whole response.
                if let (false, Some(header)) = (accepts_fragments, &mut start.response.header) {
                    header.revision = last_revision;
                }
                break;
            }
            if bytes < CHUNK_BYTES {
                start.response.events.push(event);
            } else {
                start.remaining_events += 1;
                start.remaining_bytes += size;
            }
            (bytes, last_revision) = (bytes + size, revision);
        }
        start
    }
}

fn to_etcd_event(event: v1::WatchEvent) -> etcd::Event {
    let kind = match event.kind() {
        v1::watch_event::Kind::Delete => EventType::Delete,
        _ => EventType::Put,
    };
    etcd::Event {
        r#type: kind.into(),
        kv: event.kv.map(to_etcd_key_value),
        prev_kv: event.previous.map(to_etcd_key_value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each event is a revision and a value size in KiB. Returns each message's header revision, fragment flag and
    /// event revisions.
    fn split_into_messages(mut events: &[(i64, usize)], accepts_fragments: bool) -> Vec<(i64, bool, Vec<i64>)> {
        let put = |&(mod_revision, kibibytes): &(i64, usize)| {
            let kv = etcd::KeyValue { mod_revision, value: vec![0; kibibytes << 10].into(), ..Default::default() };
            etcd::Event { kv: Some(kv), ..Default::default() }
        };
        let header = Some(etcd::ResponseHeader { revision: 4, ..Default::default() });
        let (base, mut sent) = (etcd::WatchResponse { header, ..Default::default() }, Vec::new());
        while !events.is_empty() {
            let MessageStart { response, remaining_events, .. } =
                MessageStart::of(base.clone(), events.iter().map(put), accepts_fragments);
            let taken = events.split_off(..response.events.len() + remaining_events).unwrap();
            sent.push((
                response.header.unwrap().revision,
                response.fragment,
                taken.iter().map(|event| event.0).collect(),
            ));
        }
        sent
    }

    #[test]
    fn large_batch_is_split_at_revision_boundaries_unless_fragments_are_enabled() {
        let events = [(1, 1500), (1, 1500), (2, 3000), (3, 10), (4, 10)];
        let whole = [(1, false, vec![1, 1]), (2, false, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(split_into_messages(&events, false), whole);
        let parts = [(4, true, vec![1]), (4, true, vec![1]), (4, true, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(split_into_messages(&events, true), parts);
        let small = [(1, 10), (2, 10), (4, 3000)];
        assert_eq!(split_into_messages(&small, false), [(4, false, vec![1, 2, 4])]);
    }
}
