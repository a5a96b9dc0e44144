//! Writes the keys of responses, and reads those of a range, field by field.
//!
//! Of the instructions in client and server together, the generated types would add 7 % for writing the response to a
//! get, about 60 % for writing a range of 1000 keys, and 7 % for reading that range.
//!
//! The generated types can read what is written here, and the other way round.

use bytes::Bytes;
use prost::Message;

use crate::fields::{Field, Fields, bytes_len, number_len, put_bytes, put_message, put_number};
use crate::v1;

/// Field of every response that holds its header.
const HEADER: u32 = 1;
/// Field of a response that holds a key, or each of its keys.
const KEY_VALUE: u32 = 2;

/// A [`v1::KeyValue`] that borrows its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValue<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value; empty where only the key is asked for.
    pub value: &'a [u8],
    /// Revision that created the key.
    pub create_revision: u64,
    /// Revision of the last put.
    pub mod_revision: u64,
    /// Number of puts since.
    pub version: u64,
    /// The lease it is attached to; 0: none.
    pub lease: u64,
}

impl KeyValue<'_> {
    /// Appends it to a response.
    #[inline]
    pub fn write(&self, response: &mut Vec<u8>) {
        let Self { key, value, create_revision, mod_revision, version, lease } = *self;
        put_message(response, KEY_VALUE, |kv| {
            put_bytes(kv, 1, key);
            put_bytes(kv, 2, value);
            put_number(kv, 3, create_revision);
            put_number(kv, 4, mod_revision);
            put_number(kv, 5, version);
            put_number(kv, 6, lease);
        });
    }

    /// Bytes that it takes in a response of the generated types.
    #[must_use]
    pub fn len_in_response(&self) -> usize {
        let Self { key, value, create_revision, mod_revision, version, lease } = *self;
        let numbers: usize = [create_revision, mod_revision, version, lease].into_iter().map(number_len).sum();
        let kv = bytes_len(key.len()) + bytes_len(value.len()) + numbers;
        // Even an empty one takes two bytes.
        bytes_len(kv).max(2)
    }
}

/// Reads `kv`, a part of `whole`, whose memory the result shares.
fn key_value(whole: &Bytes, kv: &[u8]) -> Option<v1::KeyValue> {
    let mut read = v1::KeyValue::default();
    for field in Fields::of(kv) {
        match field.ok()? {
            (1, Field::Bytes(key)) => read.key = whole.slice_ref(key),
            (2, Field::Bytes(value)) => read.value = whole.slice_ref(value),
            (3, Field::Number(revision)) => read.create_revision = revision,
            (4, Field::Number(revision)) => read.mod_revision = revision,
            (5, Field::Number(version)) => read.version = version,
            (6, Field::Number(lease)) => read.lease = lease,
            _ => {}
        }
    }
    Some(read)
}

/// Reads the response to a range into `range`, which has to be empty. `response` is a part of `answer`, whose memory the
/// result shares. `None` if it is malformed.
#[must_use]
#[inline]
pub fn range_response(range: &mut v1::RangeResponse, answer: &Bytes, response: &[u8]) -> Option<()> {
    for field in Fields::of(response) {
        match field.ok()? {
            (HEADER, Field::Bytes(bytes)) => range.header = Some(v1::ResponseHeader::decode(bytes).ok()?),
            (KEY_VALUE, Field::Bytes(kv)) => range.kvs.push(key_value(answer, kv)?),
            (3, Field::Number(count)) => range.count = Some(count),
            (4, Field::Number(more)) => range.more = more != 0,
            (5, Field::Bytes(next)) => range.next = answer.slice_ref(next),
            _ => {}
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_field_by_field_gives_the_same_as_decoding() {
        let header = Some(v1::ResponseHeader { cluster_id: 1 << 63, epoch: 1, revision: 900, node_id: 3, term: 7 });
        let kv = |key: &'static str| v1::KeyValue {
            key: key.into(),
            value: vec![1; 200].into(),
            create_revision: 5,
            mod_revision: 900,
            version: 4,
            lease: 17,
        };
        let kvs = vec![kv("a"), v1::KeyValue::default(), kv("c")];
        let range = v1::RangeResponse { header, kvs, count: Some(0), more: true, next: "d".into() };
        let bytes = Bytes::from(range.encode_to_vec());
        let mut read = v1::RangeResponse::default();
        assert_eq!((range_response(&mut read, &bytes, &bytes), read), (Some(()), range));
    }

    #[test]
    fn written_answers_match_the_generated_types_in_content_and_length() {
        for length in [0, 1, 100, 127, 128, 20_000] {
            for number in [0, 1, 127, 128, u64::MAX] {
                let (key, value) = (vec![b'k'; length], vec![b'v'; 2 * length]);
                let (create_revision, mod_revision, version, lease) = (number, number / 2, 3 & number, number);
                let kv = KeyValue { key: &key, value: &value, create_revision, mod_revision, version, lease };
                let mut response = Vec::new();
                kv.write(&mut response);
                let (key, value) = (key.clone().into(), value.clone().into());
                let whole = v1::KeyValue { key, value, create_revision, mod_revision, version, lease };
                let alone = v1::GetResponse { header: None, kv: Some(whole) };
                assert_eq!(v1::GetResponse::decode(&response[..]).as_ref(), Ok(&alone));
                assert_eq!(kv.len_in_response(), alone.encoded_len(), "{length} {number}");
            }
        }
    }
}
