//! The response to a range, encoded chunk by chunk as the client reads it. Until a key is encoded, the result holds
//! only a reference to it, and shares the key and its value with the store. A read at a past revision also needs values
//! that have since been overwritten, and loads only some of them into memory. The remaining values are *deferred*: they
//! are read from disk when they are encoded.

use std::collections::VecDeque;
use std::io::Write;
use std::{iter, mem};

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use bytes::{BufMut, Bytes};
use d_engine_proto::fields::{bytes_len, number_len, put_bytes, put_number};
use d_engine_proto::{etcd, v1};
use futures_util::stream::{self, BoxStream, StreamExt};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;

use super::super::{to_etcd_header, translate};
use crate::engine::{GRPC_ENVELOPE_BYTES, ResponseMemory, SMALL_RESPONSE_BYTES_MAX};
use crate::state_machine::kv::{CollectedRange, borrowed_key_value, key_only, key_value};
use crate::storage::versions::KeyVersion;

/// A chunk ends with the first key that brings it to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes of a response that the connection may buffer.
const SEND_BUFFER_BYTES: usize = 512 << 10;
/// Bytes of the keys and values in one message of `RangeStream`.
const MESSAGE_BYTES: usize = 3 << 19;
const KVS_FIELD: u32 = 2;

/// Reads a key version with its deferred value from disk. Blocks.
type DeferredReader = Box<dyn Fn(&KeyVersion) -> Result<KeyVersion, Status> + Send>;
/// The chunks or messages of a response. The stream ends after an error.
type PartStream<T> = BoxStream<'static, Result<T, Status>>;

pub(in super::super) struct RangeResult {
    /// The response without its keys.
    summary: etcd::RangeResponse,
    /// The keys that are not encoded yet.
    versions: std::vec::IntoIter<KeyVersion>,
    /// The index of the next version in the whole result.
    next_index: usize,
    /// The index and the length of each deferred value, in ascending order of the index.
    deferred: VecDeque<(usize, usize)>,
    reader: Option<DeferredReader>,
    with_values: bool,
    kvs_bytes: usize,
    /// The memory of all versions, whether or not they are shared with the store.
    held_bytes: usize,
    /// The part of `held_bytes` that is not shared with the store.
    own_bytes: usize,
    /// The memory of the largest version, including its deferred value.
    largest_bytes: usize,
}

impl RangeResult {
    pub(super) fn with_values(header: Option<v1::ResponseHeader>, collected: CollectedRange) -> Self {
        let with_values = true;
        Self::new(header, collected, with_values)
    }

    pub(super) fn keys_only(header: Option<v1::ResponseHeader>, collected: CollectedRange) -> Self {
        let with_values = false;
        Self::new(header, collected, with_values)
    }

    /// Computes the encoded size and the memory of a range. Takes time in proportion to the number of keys.
    pub(super) fn new(header: Option<v1::ResponseHeader>, collected: CollectedRange, with_values: bool) -> Self {
        let CollectedRange { versions, deferred, own_bytes, count, more } = collected;
        let (mut kvs_bytes, mut held_bytes, mut largest_bytes) = (0, 0, 0);
        let mut remaining_deferred = deferred.iter().peekable();
        for (index, version) in versions.iter().enumerate() {
            let deferred_bytes = remaining_deferred.next_if(|(at, _)| *at == index).map_or(0, |(_, bytes)| *bytes);
            // A version whose value is deferred holds no value, so the size of the value's field is added to it.
            kvs_bytes += bytes_len(protobuf_len(version, with_values) + bytes_len(deferred_bytes));
            held_bytes += version.memory_bytes();
            largest_bytes = (version.memory_bytes() + deferred_bytes).max(largest_bytes);
        }
        let summary = translate::range_response(to_etcd_header(header), v1::Selected { kvs: Vec::new(), more, count });
        let (versions, next_index, reader) = (versions.into_iter(), 0, None);
        Self {
            summary,
            versions,
            next_index,
            deferred,
            reader,
            with_values,
            kvs_bytes,
            held_bytes,
            own_bytes,
            largest_bytes,
        }
    }

    pub(super) fn with_deferred_value_reader(
        mut self,
        reader: impl Fn(&KeyVersion) -> Result<KeyVersion, Status> + Send + 'static,
    ) -> Self {
        if !self.deferred.is_empty() {
            self.reader = Some(Box::new(reader));
        }
        self
    }

    /// The memory that the result holds until it is sent; `None` if it is small enough to be encoded at once.
    pub(super) fn memory_cost(&self) -> Option<ResponseMemory> {
        let list_bytes =
            self.versions.len() * size_of::<KeyVersion>() + self.deferred.len() * size_of::<(usize, usize)>();
        let buffer_bytes = self.kvs_bytes.min(SEND_BUFFER_BYTES + self.largest_bytes);
        // As the response is sent, the node subtracts the sent bytes from `shared_bytes` (memory shared with the
        // store), or from `own_bytes` if `shared_bytes` is 0. Sending a deferred value frees none of `own_bytes`, so a
        // result with deferred values reports at least one shared byte.
        let shared_bytes = (self.held_bytes - self.own_bytes).max(self.deferred.len().min(1));
        (!self.is_small())
            .then_some(ResponseMemory { own_bytes: list_bytes + buffer_bytes + self.own_bytes, shared_bytes })
    }

    /// The next key with its value. Blocks on a disk read if the value was deferred.
    fn next_version(&mut self) -> Result<Option<KeyVersion>, Status> {
        let is_deferred = self.deferred.front().is_some_and(|(index, _)| *index == self.next_index);
        let Some(version) = self.versions.next() else { return Ok(None) };
        self.next_index += 1;
        if !is_deferred {
            return Ok(Some(version));
        }
        self.deferred.pop_front();
        let reader = self.reader.as_ref().ok_or_else(|| Status::internal("the range has no reader for its values"))?;
        reader(&version).map(Some)
    }

    /// Builds a stream that calls `next` for each part, on a blocking thread if any value is deferred.
    fn into_parts<T: Send + 'static>(
        mut self,
        mut next: impl FnMut(&mut Self) -> Result<Option<T>, Status> + Send + 'static,
    ) -> PartStream<T> {
        let is_in_memory = self.deferred.is_empty();
        let parts = iter::from_fn(move || next(&mut self).transpose());
        if is_in_memory {
            return stream::iter(parts).boxed();
        }
        let parts = stream::try_unfold(parts, |mut parts| async move {
            let read = crate::work::spawn_blocking(move || (parts.next(), parts)).await;
            let (part, parts) = read.map_err(|_| Status::unavailable("the read was aborted"))?;
            Ok::<_, Status>(part.transpose()?.map(|part| (part, parts)))
        });
        parts.boxed()
    }

    /// Whether the response is encoded at once, and not charged to the node's memory budget for responses.
    pub(super) fn is_small(&self) -> bool {
        self.kvs_bytes <= SMALL_RESPONSE_BYTES_MAX
    }

    /// The chunks of the gRPC message, including its envelope. A small response is one chunk.
    ///
    /// # Errors
    /// If the message is larger than gRPC allows.
    pub(super) fn into_protobuf(mut self) -> Result<PartStream<Bytes>, Status> {
        let length = self.summary.encoded_len() + self.kvs_bytes;
        let too_large = |_| Status::resource_exhausted("the response exceeds 4 GiB: request the range in pages");
        let message_length = u32::try_from(length).map_err(too_large)?;
        let capacity = (GRPC_ENVELOPE_BYTES + length).min(2 * CHUNK_BYTES);
        let mut chunk = Vec::with_capacity(capacity);
        chunk.put_u8(0);
        chunk.put_u32(message_length);
        // The fields are written in the order of their numbers, as etcd does.
        etcd::RangeResponse { header: self.summary.header.take(), ..Default::default() }.encode_raw(&mut chunk);
        let mut is_done = false;
        Ok(self.into_parts(move |result| {
            if is_done {
                return Ok(None);
            }
            chunk.reserve(capacity.saturating_sub(chunk.len()));
            let end = chunk.len() + CHUNK_BYTES;
            while chunk.len() < end
                && let Some(version) = result.next_version()?
            {
                put_protobuf(&mut chunk, &version, result.with_values);
            }
            is_done = result.versions.len() == 0;
            if is_done {
                result.summary.encode_raw(&mut chunk);
            }
            Ok(Some(mem::take(&mut chunk).into()))
        }))
    }

    /// The chunks of the response as JSON, for the HTTP gateway. As in etcd, fields that are 0, false or empty are
    /// omitted. The result must have at least one key.
    pub(in super::super) fn into_json(self, header_json: &[u8]) -> PartStream<Bytes> {
        let mut chunk = [br#"{"header":"#, header_json, br#","kvs":["#].concat();
        self.into_parts(move |result| {
            if result.versions.len() == 0 {
                return Ok(None);
            }
            chunk.reserve(2 * CHUNK_BYTES);
            while chunk.len() < CHUNK_BYTES
                && let Some(version) = result.next_version()?
            {
                put_json(&mut chunk, &version, result.with_values);
                chunk.push(if result.versions.len() == 0 { b']' } else { b',' });
            }
            if result.versions.len() == 0 {
                chunk.extend_from_slice(if result.summary.more { br#","more":true"# } else { b"" });
                put_json_number(&mut chunk, "count", result.summary.count);
                chunk.push(b'}');
            }
            Ok(Some(mem::take(&mut chunk).into()))
        })
    }

    pub(in super::super) fn header(&self) -> etcd::ResponseHeader {
        self.summary.header.unwrap_or_default()
    }

    /// The messages of `RangeStream`. Everything but the keys is in the last one.
    pub(in super::super) fn into_range_stream_messages(mut self) -> PartStream<etcd::RangeStreamResponse> {
        let (mut summary, with_values) = (Some(mem::take(&mut self.summary)), self.with_values);
        let to_key_value = if with_values { key_value } else { key_only };
        // The version that did not fit into the last message.
        let mut overflow: Option<KeyVersion> = None;
        self.into_parts(move |result| {
            if summary.is_none() {
                return Ok(None);
            }
            let (mut kvs, mut bytes) = (Vec::new(), 0);
            while let Some(version) = if overflow.is_some() { overflow.take() } else { result.next_version()? } {
                bytes += version.key().len() + borrowed_key_value(&version, with_values).value.len();
                if bytes > MESSAGE_BYTES && !kvs.is_empty() {
                    overflow = Some(version);
                    break;
                }
                kvs.push(translate::to_etcd_key_value(to_key_value(&version)));
            }
            let last_message_fields = summary.take_if(|_| overflow.is_none()).unwrap_or_default();
            let range_response = Some(etcd::RangeResponse { kvs, ..last_message_fields });
            Ok(Some(etcd::RangeStreamResponse { range_response }))
        })
    }
}

fn protobuf_len(version: &KeyVersion, with_value: bool) -> usize {
    let kv = borrowed_key_value(version, with_value);
    let numbers: usize = [kv.create_revision, kv.mod_revision, kv.version, kv.lease].into_iter().map(number_len).sum();
    bytes_len(kv.key.len()) + bytes_len(kv.value.len()) + numbers
}

/// Appends a key to `RangeResponse.kvs`. The numbers 1 to 6 are the field numbers of etcd's `KeyValue`.
fn put_protobuf(out: &mut Vec<u8>, version: &KeyVersion, with_value: bool) {
    let kv = borrowed_key_value(version, with_value);
    encode_key(KVS_FIELD, WireType::LengthDelimited, out);
    encode_varint(protobuf_len(version, with_value) as u64, out);
    put_bytes(out, 1, kv.key);
    put_number(out, 2, kv.create_revision);
    put_number(out, 3, kv.mod_revision);
    put_number(out, 4, kv.version);
    put_bytes(out, 5, kv.value);
    put_number(out, 6, kv.lease);
}

fn put_json(out: &mut Vec<u8>, version: &KeyVersion, with_value: bool) {
    let kv = borrowed_key_value(version, with_value);
    out.extend_from_slice(br#"{"key":"#);
    put_base64(out, kv.key);
    put_json_number(out, "create_revision", kv.create_revision.cast_signed());
    put_json_number(out, "mod_revision", kv.mod_revision.cast_signed());
    put_json_number(out, "version", kv.version.cast_signed());
    if !kv.value.is_empty() {
        out.extend_from_slice(br#","value":"#);
        put_base64(out, kv.value);
    }
    put_json_number(out, "lease", kv.lease.cast_signed());
    out.push(b'}');
}

fn put_json_number(out: &mut Vec<u8>, name: &str, number: i64) {
    if number != 0 {
        // Writing to a vector does not fail.
        let _ = write!(out, r#","{name}":"{number}""#);
    }
}

fn put_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    // Writing to a vector does not fail.
    let _ = EncoderWriter::new(&mut *out, &STANDARD).write_all(bytes);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision};

    use super::super::super::gateway;
    use super::*;
    use crate::services::methods::ETCD_DESCRIPTORS;
    use crate::storage::versions::VersionNumbers;

    fn json(name: &str, message: &impl Message) -> Vec<u8> {
        let mut json = Vec::new();
        gateway::write_json(
            ETCD_DESCRIPTORS.get_message_by_name(name).unwrap(),
            message.encode_to_vec().into(),
            &mut json,
        )
        .unwrap();
        json
    }

    async fn all<T>(parts: PartStream<T>) -> Vec<T> {
        parts.map(Result::unwrap).collect().await
    }

    #[tokio::test]
    async fn streamed_encodings_match_generated_encoders() {
        let header = Some(v1::ResponseHeader { cluster_id: u64::MAX, revision: 9, node_id: 2, term: 3, epoch: 0 });
        let version = |index: u64| {
            let (create_revision, mod_revision) = (Revision(index + 1), Revision(index << 20));
            let lease = LeaseId(if index == 1 { u64::MAX } else { index % 3 });
            let value = vec![0xfb; [0, 1, 2, 127, 128, 70_000][usize::try_from(index % 6).unwrap()]];
            let numbers = VersionNumbers { create_revision, mod_revision, version: 1, lease };
            KeyVersion::new(&index.to_be_bytes(), &value, numbers)
        };
        for (key_count, with_values, more) in
            [(0, true, false), (1, true, true), (150, true, false), (150, false, true)]
        {
            let versions: Vec<_> = (0..key_count).map(version).collect();
            let selected = v1::Selected { kvs: Vec::new(), more, count: key_count };
            let mut collected =
                CollectedRange { versions: versions.clone(), more, count: key_count, ..CollectedRange::default() };
            // Defer every fifth value, so that it is loaded only while the response is encoded.
            for (index, version) in collected.versions.iter_mut().enumerate().skip(1).step_by(5).filter(|_| with_values)
            {
                collected.deferred.push_back((index, version.value().len()));
                *version = version.without_value();
            }
            let result = || {
                RangeResult::new(header, collected.clone(), with_values)
                    .with_deferred_value_reader(move |deferred| Ok(version(deferred.create_revision.get() - 1)))
            };
            let kvs = versions.iter().map(if with_values { key_value } else { key_only }).collect();
            let expected = translate::range_response(to_etcd_header(header), v1::Selected { kvs, ..selected.clone() });

            let message = all(result().into_protobuf().unwrap()).await.concat();
            let length = u32::try_from(expected.encoded_len()).unwrap().to_be_bytes();
            assert!(message == [&[0][..], &length, &expected.encode_to_vec()].concat());

            let mut merged = etcd::RangeStreamResponse::default();
            all(result().into_range_stream_messages())
                .await
                .iter()
                .for_each(|message| merged.merge(&message.encode_to_vec()[..]).unwrap());
            assert!(merged.range_response.as_ref() == Some(&expected));

            if key_count > 0 {
                let header = json("etcdserverpb.ResponseHeader", &result().header());
                let chunks = all(result().into_json(&header)).await.concat();
                assert!(chunks == json("etcdserverpb.RangeResponse", &expected));
            }
        }
    }
}
