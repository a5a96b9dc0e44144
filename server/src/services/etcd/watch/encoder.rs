//! Encodes the responses of a watch stream while they are sent.
//!
//! Unless a watch accepts fragments, all events of a revision are one message, also if they delete the whole store. So a
//! large message is measured first, and then encoded in pieces.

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

use crate::services::etcd::translate::key_value;
use crate::watch::{Delivery, block_if_many};

/// Bytes of the events in a message, for watches that accept fragments.
const FRAGMENT_BYTES: usize = 2 << 20;
/// For other watches, a message with this many bytes of events ends with the current revision. The largest event still
/// fits beside them in the 4 MiB that most clients accept: a larger message would end the watch.
const WHOLE_BYTES: usize = 512 << 10;
const _: () = assert!(WHOLE_BYTES as u64 + 2 * limits::REQUEST_BYTES_MAX + 4 * limits::KEY_BYTES_MAX + 1024 < 4 << 20);
/// A piece ends once it has this many bytes. Small messages share one.
const PIECE_BYTES: usize = 32 << 10;
/// The field number of `WatchResponse.events`.
const EVENTS: u32 = 11;

/// A response, which becomes several messages if its events are large.
pub(super) struct Answer {
    /// The response without its events.
    pub(super) about: etcd::WatchResponse,
    pub(super) delivery: Option<Arc<Delivery>>,
    /// Whether the watch accepts parts of a revision.
    pub(super) splits: bool,
}

impl From<etcd::WatchResponse> for Answer {
    fn from(about: etcd::WatchResponse) -> Self {
        Self { about, delivery: None, splits: false }
    }
}

/// Turns a stream of answers into the bytes of gRPC messages.
pub(super) struct Encoder<S> {
    answers: Fuse<S>,
    unsent: Option<Unsent>,
    /// Follows the bytes that were encoded before it.
    error: Option<Status>,
}

impl<S: Stream> Encoder<S> {
    pub(super) fn new(answers: S) -> Self {
        Self { answers: answers.fuse(), unsent: None, error: None }
    }
}

impl<S: Stream<Item = Result<Answer, Status>> + Unpin> Stream for Encoder<S> {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES && self.error.is_none() {
            let unsent = match self.unsent.take() {
                Some(unsent) => Ok(unsent),
                None => match self.answers.poll_next_unpin(context) {
                    Poll::Ready(Some(answer)) => answer.map(|answer| Unsent { answer, next: 0, message_end: 0 }),
                    Poll::Pending if piece.is_empty() => return Poll::Pending,
                    Poll::Ready(None) | Poll::Pending => break,
                },
            };
            match unsent.and_then(|unsent| unsent.encode(&mut piece)) {
                Ok(rest) => self.unsent = rest,
                Err(status) => self.error = Some(status),
            }
        }
        Poll::Ready(if piece.is_empty() { self.error.take().map(Err) } else { Some(Ok(piece.into())) })
    }
}

struct Unsent {
    answer: Answer,
    /// The first event that is not encoded yet.
    next: usize,
    /// The first event that is not part of the current message.
    message_end: usize,
}

impl Unsent {
    /// Encodes some more, and returns what is left.
    fn encode(mut self, piece: &mut Vec<u8>) -> Result<Option<Self>, Status> {
        let Answer { about, delivery, splits } = &self.answer;
        let count = delivery.as_ref().map_or(0, |delivery| delivery.event_count());
        let first = self.next;
        let events = delivery.iter().flat_map(move |delivery| delivery.events().skip(first)).map(event);
        if first == self.message_end {
            let head = block_if_many(count - first, || Head::of(about.clone(), events, *splits));
            let encoded_bytes = head.response.encoded_len();
            let length = u32::try_from(encoded_bytes + head.later_bytes).map_err(|_| {
                Status::resource_exhausted("the events of one revision exceed 4 GiB: set `fragment` for this watch")
            })?;
            // Not compressed, and the length.
            piece.reserve(5 + encoded_bytes);
            piece.put_u8(0);
            piece.put_u32(length);
            head.response.encode_raw(piece);
            self.next += head.response.events.len();
            self.message_end = self.next + head.later_events;
        } else {
            for event in events.take(self.message_end - first) {
                message::encode(EVENTS, &event, piece);
                self.next += 1;
                if piece.len() >= PIECE_BYTES {
                    break;
                }
            }
        }
        Ok((self.next < count).then_some(self))
    }
}

/// The beginning of a message.
struct Head {
    /// With the events of the first piece, which for most messages are all.
    response: etcd::WatchResponse,
    later_events: usize,
    later_bytes: usize,
}

impl Head {
    /// Decides how many of the events the next message has. A revision is split only for a watch that accepts fragments.
    fn of(response: etcd::WatchResponse, events: impl Iterator<Item = etcd::Event>, splits: bool) -> Self {
        let (mut head, mut bytes, mut last) = (Self { response, later_events: 0, later_bytes: 0 }, 0, 0);
        for event in events {
            let (size, revision) =
                (message::encoded_len(EVENTS, &event), event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            let is_full = if splits {
                bytes > 0 && bytes + size > FRAGMENT_BYTES
            } else {
                bytes >= WHOLE_BYTES && revision != last
            };
            if is_full {
                head.response.fragment = splits;
                // Some clients resume after the revision in the header. Those that accept fragments keep the first header
                // for all of them.
                if let (false, Some(header)) = (splits, &mut head.response.header) {
                    header.revision = last;
                }
                break;
            }
            if bytes < PIECE_BYTES {
                head.response.events.push(event);
            } else {
                head.later_events += 1;
                head.later_bytes += size;
            }
            (bytes, last) = (bytes + size, revision);
        }
        head
    }
}

fn event(event: v1::WatchEvent) -> etcd::Event {
    let kind = match event.kind() {
        v1::watch_event::Kind::Delete => EventType::Delete,
        _ => EventType::Put,
    };
    etcd::Event { r#type: kind.into(), kv: event.kv.map(key_value), prev_kv: event.previous.map(key_value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages as the revisions that their headers name, whether more is to come, and the revisions of their events.
    fn divided(mut events: &[(i64, usize)], splits: bool) -> Vec<(i64, bool, Vec<i64>)> {
        let put = |&(mod_revision, kibibytes): &(i64, usize)| {
            let kv = etcd::KeyValue { mod_revision, value: vec![0; kibibytes << 10].into(), ..Default::default() };
            etcd::Event { kv: Some(kv), ..Default::default() }
        };
        let header = Some(etcd::ResponseHeader { revision: 4, ..Default::default() });
        let (about, mut sent) = (etcd::WatchResponse { header, ..Default::default() }, Vec::new());
        while !events.is_empty() {
            let Head { response, later_events, .. } = Head::of(about.clone(), events.iter().map(put), splits);
            let taken = events.split_off(..response.events.len() + later_events).unwrap();
            sent.push((
                response.header.unwrap().revision,
                response.fragment,
                taken.iter().map(|event| event.0).collect(),
            ));
        }
        sent
    }

    #[test]
    fn a_large_delivery_is_divided_between_revisions_unless_the_watch_takes_parts_of_them() {
        let events = [(1, 1500), (1, 1500), (2, 3000), (3, 10), (4, 10)];
        let whole = [(1, false, vec![1, 1]), (2, false, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(divided(&events, false), whole);
        let parts = [(4, true, vec![1]), (4, true, vec![1]), (4, true, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(divided(&events, true), parts);
        let small = [(1, 10), (2, 10), (4, 3000)];
        assert_eq!(divided(&small, false), [(4, false, vec![1, 2, 4])]);
    }
}
