//! The output buffer of a pipeline. Each response is encoded as soon as it is known, into the message that will carry
//! it. Frequent responses are written as protobuf by hand.

use std::collections::VecDeque;
use std::ptr;

use d_engine_proto::ErrorCode;
use d_engine_proto::fields::{put_message, put_number};
use d_engine_proto::v1::{self, answer::Reply};
use prost::Message as _;
use prost::encoding::message;
use tokio::time::Instant;

use super::table::Telemetry;
use crate::engine::ResponseMemory;
use crate::limits::PIPELINE_BATCH_BYTES_MAX;
use crate::state_machine::kv::{RangePage, borrowed_key_value};
use crate::storage::versions::KeyVersion;

// Protobuf field numbers. The first belongs to `v1::AnswerBatch`, and the others to `v1::Answer`.
const ANSWERS: u32 = 1;
const ID: u32 = 1;
const PUT: u32 = 5;
const GET: u32 = 6;
const RANGE: u32 = 8;
const HEADER: u32 = 1;

/// The result of a read from memory.
pub(super) enum ReadResult {
    /// The version of a key, if it exists. This is the common get, which needs no further allocation.
    Key(Option<v1::ResponseHeader>, Option<KeyVersion>),
    /// The versions of a range of keys.
    Page(Option<v1::ResponseHeader>, RangePage),
    Other(Box<Reply>),
}

impl ReadResult {
    /// The memory that the response counts against the node's limit on unsent responses; `None` if the response is too
    /// small to be counted.
    pub(super) fn cost(&self) -> Option<ResponseMemory> {
        ResponseMemory::if_large(match self {
            Self::Key(_, version) => version.as_ref().map_or(0, KeyVersion::memory_bytes),
            Self::Page(_, RangePage { versions, with_values: true, .. }) => {
                versions.iter().map(KeyVersion::memory_bytes).sum()
            }
            Self::Page(_, RangePage { versions, .. }) => versions.iter().map(|version| version.key().len()).sum(),
            Self::Other(reply) => reply.encoded_len(),
        })
    }
}

/// A count of consecutive responses in one message that have the same metric labels and start time. Most responses of a
/// message do.
pub(crate) struct ResponseCount {
    /// The name of the equivalent unary gRPC method, such as `Kv/Get`.
    pub(crate) method: &'static str,
    /// When the operations began.
    pub(crate) began: Instant,
    /// `Ok`, or the name of the error.
    pub(crate) code: &'static str,
    pub(crate) count: u64,
}

/// The size of the *envelope*, gRPC's prefix before each message. Each buffer begins with this many spare bytes, so
/// that the sender can fill in the envelope without copying the message.
pub(crate) const GRPC_ENVELOPE_BYTES: usize = 5;

/// Encoded responses that are sent together, as one gRPC message.
pub(crate) struct ResponseBatch {
    /// A `v1::AnswerBatch` behind its envelope.
    pub(crate) bytes: Vec<u8>,
    /// The counts of its responses, for the metrics.
    pub(crate) counts: Vec<ResponseCount>,
}

#[derive(Default)]
pub(super) struct ResponseBuffer {
    /// No message is empty, and only a message with a single response may exceed [`PIPELINE_BATCH_BYTES_MAX`].
    messages: VecDeque<ResponseBatch>,
    /// The total length of `messages`, without their envelopes.
    bytes: usize,
    /// The initial capacity of the next message: slightly more than the length of the last one.
    next_capacity: usize,
    header_cache: HeaderCache,
}

impl ResponseBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PIPELINE_BATCH_BYTES_MAX
    }

    pub(super) fn take(&mut self) -> Option<ResponseBatch> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes.len() - GRPC_ENVELOPE_BYTES;
        // Slightly more, because a message that outgrows its buffer is copied.
        self.next_capacity = (message.bytes.len() / 8 * 9).min(PIPELINE_BATCH_BYTES_MAX);
        Some(message)
    }

    pub(super) fn push_read_result(&mut self, id: u64, telemetry: Telemetry, result: &ReadResult) {
        match result {
            ReadResult::Key(header, version) => {
                self.push(id, &telemetry, "Ok", |answer, cache| {
                    put_message(answer, GET, |get| {
                        cache.write(get, header.as_ref());
                        if let Some(version) = version {
                            let with_value = true;
                            borrowed_key_value(version, with_value).write(get);
                        }
                    });
                });
            }
            ReadResult::Page(header, page) => {
                self.push(id, &telemetry, "Ok", |answer, cache| {
                    put_message(answer, RANGE, |range| {
                        cache.write(range, header.as_ref());
                        put_page(range, page);
                    });
                });
            }
            ReadResult::Other(reply) => self.push_reply(id, telemetry, reply),
        }
    }

    pub(super) fn push_put_response(&mut self, id: u64, telemetry: &Telemetry, header: Option<&v1::ResponseHeader>) {
        self.push(id, telemetry, "Ok", |answer, cache| put_message(answer, PUT, |put| cache.write(put, header)));
    }

    pub(super) fn push_reply(&mut self, id: u64, telemetry: Telemetry, reply: &Reply) {
        let code = match reply {
            Reply::Error(error) => {
                let code = error.detail.as_ref().and_then(|detail| ErrorCode::from_number(detail.code));
                code.map_or("unknown", |code| code.name())
            }
            _ => "Ok",
        };
        self.push(id, &telemetry, code, |answer, _| reply.encode(answer));
    }

    /// Appends the `v1::Answer` for operation `id`. `write` encodes its reply, and `code` is as in `ResponseCount`.
    fn push(
        &mut self,
        id: u64,
        telemetry: &Telemetry,
        code: &'static str,
        write: impl FnOnce(&mut Vec<u8>, &mut HeaderCache),
    ) {
        // This updates only the trace span. The metrics are recorded from `ResponseBatch::counts`.
        telemetry.record_result(code);
        if self.messages.is_empty() {
            self.messages.push_back(ResponseBatch::with_capacity(self.next_capacity));
        }
        let Some(message) = self.messages.back_mut() else { return };
        let start = message.bytes.len();
        put_message(&mut message.bytes, ANSWERS, |answer| {
            put_number(answer, ID, id);
            write(answer, &mut self.header_cache);
        });
        self.bytes += message.bytes.len() - start;
        let has_earlier_responses = start > GRPC_ENVELOPE_BYTES;
        if has_earlier_responses && message.bytes.len() - GRPC_ENVELOPE_BYTES > PIPELINE_BATCH_BYTES_MAX {
            // This response has made the message too long, so it moves to a new message.
            let mut next = ResponseBatch::with_capacity(message.bytes.len());
            next.bytes.extend_from_slice(&message.bytes[start..]);
            message.bytes.truncate(start);
            next.count_response(telemetry, code);
            self.messages.push_back(next);
        } else {
            message.count_response(telemetry, code);
        }
    }
}

impl ResponseBatch {
    fn with_capacity(bytes: usize) -> Self {
        let mut message = Vec::with_capacity(bytes.max(GRPC_ENVELOPE_BYTES));
        message.extend_from_slice(&[0; GRPC_ENVELOPE_BYTES]);
        Self { bytes: message, counts: Vec::new() }
    }

    fn count_response(&mut self, telemetry: &Telemetry, code: &'static str) {
        match self.counts.last_mut() {
            // The names are constants, so comparing addresses suffices: at worst, equal names are counted separately.
            Some(last)
                if ptr::eq(last.method, telemetry.method)
                    && ptr::eq(last.code, code)
                    && last.began == telemetry.began =>
            {
                last.count += 1;
            }
            _ => self.counts.push(ResponseCount { method: telemetry.method, began: telemetry.began, code, count: 1 }),
        }
    }
}

/// The header that was written last: most responses of a message have the same one.
#[derive(Default)]
struct HeaderCache {
    header: v1::ResponseHeader,
    bytes: Vec<u8>,
}

impl HeaderCache {
    /// Appends `header` to `response`. Encodes it only if it differs from the cached header.
    fn write(&mut self, response: &mut Vec<u8>, header: Option<&v1::ResponseHeader>) {
        let Some(header) = header else { return };
        if self.bytes.is_empty() || self.header != *header {
            self.header = *header;
            self.bytes.clear();
            message::encode(HEADER, header, &mut self.bytes);
        }
        response.extend_from_slice(&self.bytes);
    }
}

/// Appends the fields of a `v1::RangeResponse` other than its header. The key-value pairs are written straight from the
/// stored versions, and prost encodes the rest. `next` is the key at which the next page continues.
fn put_page(range: &mut Vec<u8>, page: &RangePage) {
    let RangePage { versions, with_values, count, next } = page;
    versions.iter().for_each(|version| borrowed_key_value(version, *with_values).write(range));
    let (more, next) = (next.is_some(), next.clone().unwrap_or_default());
    v1::RangeResponse { count: *count, more, next, ..v1::RangeResponse::default() }.encode_raw(range);
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision};

    use super::*;
    use crate::storage::versions::VersionNumbers;

    fn telemetry() -> Telemetry {
        Telemetry::new("Kv/Get", Instant::now(), None)
    }

    #[test]
    fn encoded_responses_decode_as_protobuf_messages() {
        let header = v1::ResponseHeader { cluster_id: 1 << 60, epoch: 2, revision: 300, node_id: 4, term: 5 };
        let (create_revision, mod_revision) = (Revision(1), Revision(200));
        let numbers = VersionNumbers { create_revision, mod_revision, version: 3, lease: LeaseId(9) };
        let version = KeyVersion::new(b"key", &[7; 300], numbers);
        let kv = v1::KeyValue {
            key: "key".into(),
            value: vec![7; 300].into(),
            create_revision: 1,
            mod_revision: 200,
            version: 3,
            lease: 9,
        };
        let mut answers = ResponseBuffer::default();
        answers.push_read_result(7, telemetry(), &ReadResult::Key(Some(header), Some(version.clone())));
        answers.push_read_result(8, telemetry(), &ReadResult::Key(None, None));
        let page =
            |with_values, count, next| RangePage { versions: vec![version.clone(); 2], with_values, count, next };
        let next_header = Some(v1::ResponseHeader { revision: 301, ..header });
        answers.push_read_result(9, telemetry(), &ReadResult::Page(next_header, page(true, None, Some("next".into()))));
        answers.push_read_result(10, telemetry(), &ReadResult::Page(Some(header), page(false, Some(0), None)));
        answers.push_put_response(11, &telemetry(), Some(&header));
        let message = answers.take().unwrap();
        assert!(answers.is_empty() && answers.bytes == 0);
        let found = v1::AnswerBatch::decode(&message.bytes[GRPC_ENVELOPE_BYTES..]).unwrap().answers;
        let put = Some(Reply::Put(v1::PutResponse { header: Some(header), ..Default::default() }));
        let fifth = v1::Answer { id: 11, reply: put };
        let get = |id, get| v1::Answer { id, reply: Some(Reply::Get(get)) };
        let first = get(7, v1::GetResponse { header: Some(header), kv: Some(kv.clone()) });
        let range = |id, header, kv: &v1::KeyValue, count, next: &'static str| {
            let (kvs, more, next) = (vec![kv.clone(); 2], !next.is_empty(), next.into());
            v1::Answer { id, reply: Some(Reply::Range(v1::RangeResponse { header, kvs, count, more, next })) }
        };
        let third = range(9, next_header, &kv, None, "next");
        let fourth = range(10, Some(header), &v1::KeyValue { value: "".into(), ..kv.clone() }, Some(0), "");
        assert_eq!(found, [first, get(8, v1::GetResponse::default()), third, fourth, fifth]);
    }

    #[test]
    fn batch_exceeds_size_limit_only_for_single_oversized_response() {
        let value = |bytes: usize| {
            let kv = Some(v1::KeyValue { value: vec![1; bytes].into(), ..Default::default() });
            Reply::Get(v1::GetResponse { header: None, kv })
        };
        let mut answers = ResponseBuffer::default();
        for (id, bytes) in (1..).zip([10, PIPELINE_BATCH_BYTES_MAX, 10, 20, PIPELINE_BATCH_BYTES_MAX / 2]) {
            answers.push_reply(id, telemetry(), &value(bytes));
        }
        let detail = v1::ErrorDetail { code: ErrorCode::Cancelled.number(), ..Default::default() };
        let error = v1::OperationError { detail: Some(detail), message: "cancelled".to_owned() };
        answers.push_reply(6, telemetry(), &Reply::Error(error));
        assert!(answers.is_full());
        let mut ids = Vec::new();
        while let Some(message) = answers.take() {
            let batch = v1::AnswerBatch::decode(&message.bytes[GRPC_ENVELOPE_BYTES..]).unwrap().answers;
            ids.push(batch.iter().map(|answer| answer.id).collect::<Vec<_>>());
            let rejected = message.counts.iter().flat_map(|group| (0..group.count).map(|_| group.code != "Ok"));
            assert!(rejected.eq(batch.iter().map(|answer| answer.id == 6)));
        }
        assert_eq!(ids, [vec![1], vec![2], vec![3, 4, 5, 6]]);
        assert_eq!(answers.bytes, 0);
    }
}
