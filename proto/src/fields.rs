//! Reads and writes protobuf messages field by field. This is for the few messages that occur hundreds of thousands of
//! times a second, where the generated types cost more than the rest of a request.
//!
//! ```
//! use d_engine_proto::fields::{Field, Fields, put_bytes, put_message, put_number};
//!
//! let mut message = Vec::new();
//! put_number(&mut message, 1, 300);
//! put_message(&mut message, 2, |inner| put_bytes(inner, 1, b"key"));
//!
//! let mut fields = Fields::of(&message);
//! assert_eq!(fields.next(), Some(Ok((1, Field::Number(300)))));
//! let Some(Ok((2, Field::Bytes(inner)))) = fields.next() else { panic!("a message in the message") };
//! assert_eq!(Fields::of(inner).next(), Some(Ok((1, Field::Bytes(b"key")))));
//! assert_eq!(fields.next(), None);
//! ```

/// The bytes are not a protobuf message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the bytes are no protobuf message")
    }
}

impl std::error::Error for Malformed {}

/// The value of a field, by wire type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    /// An integer of any kind, a boolean or an enumeration.
    Number(u64),
    /// Eight bytes.
    Fixed64(u64),
    /// Four bytes.
    Fixed32(u32),
    /// Bytes, text, a message, or packed numbers.
    Bytes(&'a [u8]),
}

/// The fields of a message with their numbers, in wire order. Ends after an error.
#[derive(Clone, Debug)]
pub struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// The fields of an encoded message.
    #[must_use]
    pub fn of(message: &'a [u8]) -> Self {
        Self(message)
    }

    /// How many bytes follow.
    #[must_use]
    pub fn rest(&self) -> usize {
        self.0.len()
    }

    /// Reads the number of `field`, which is below 2048, if that field comes next. Otherwise returns 0, which also
    /// stands for a missing field.
    ///
    /// If the fields of a message are in order, this and the next three functions are faster than the iterator. They
    /// leave a field that is elsewhere to it.
    #[must_use]
    #[inline(always)]
    pub fn next_number(&mut self, field: u32) -> u64 {
        self.next_of(field << 3, Self::varint).unwrap_or_default()
    }

    /// The same for a number of eight bytes.
    #[must_use]
    #[inline(always)]
    pub fn next_fixed64(&mut self, field: u32) -> u64 {
        self.next_of(field << 3 | 1, Self::array).map(u64::from_le_bytes).unwrap_or_default()
    }

    /// The same for bytes, which are empty if the field is missing.
    #[must_use]
    #[inline(always)]
    pub fn next_bytes(&mut self, field: u32) -> &'a [u8] {
        self.next_of(field << 3 | 2, Self::bytes).unwrap_or_default()
    }

    /// The same for a message, which may be present and empty.
    #[must_use]
    #[inline(always)]
    pub fn next_part(&mut self, field: u32) -> Option<&'a [u8]> {
        self.next_of(field << 3 | 2, Self::bytes)
    }

    #[inline(always)]
    fn next_of<T>(&mut self, key: u32, read: impl Fn(&mut Self) -> Option<T>) -> Option<T> {
        let ([low, ..], [high, ..]) = (key.to_le_bytes(), (key >> 7).to_le_bytes());
        let rest = if high == 0 { self.0.strip_prefix(&[low]) } else { self.0.strip_prefix(&[low | 0x80, high]) }?;
        let mut fields = Self(rest);
        let value = read(&mut fields)?;
        *self = fields;
        Some(value)
    }

    #[inline(always)]
    fn read(&mut self) -> Option<(u32, Field<'a>)> {
        let key = self.varint()?;
        let number = u32::try_from(key >> 3).ok().filter(|number| *number != 0)?;
        let field = match key & 7 {
            0 => Field::Number(self.varint()?),
            1 => Field::Fixed64(u64::from_le_bytes(self.array()?)),
            2 => Field::Bytes(self.bytes()?),
            5 => Field::Fixed32(u32::from_le_bytes(self.array()?)),
            _ => return None,
        };
        Some((number, field))
    }

    #[inline(always)]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    #[inline(always)]
    fn varint(&mut self) -> Option<u64> {
        let seven = |byte: u8, shift: u32| u64::from(byte & 0x7f) << shift;
        let (value, rest) = match self.0 {
            [a @ ..0x80, rest @ ..] => (u64::from(*a), rest),
            [a, b @ ..0x80, rest @ ..] => (seven(*a, 0) | seven(*b, 7), rest),
            [a, b, c @ ..0x80, rest @ ..] => (seven(*a, 0) | seven(*b, 7) | seven(*c, 14), rest),
            // As `put_message` writes lengths.
            [a, b, c, d @ ..0x80, rest @ ..] => (seven(*a, 0) | seven(*b, 7) | seven(*c, 14) | seven(*d, 21), rest),
            _ => return self.long_varint(),
        };
        self.0 = rest;
        Some(value)
    }

    #[cold]
    fn long_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        let mut shift = 0;
        for (index, &byte) in self.0.iter().enumerate() {
            // Only one bit of the tenth byte fits.
            if shift == 63 && byte > 1 {
                return None;
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                self.0 = &self.0[index + 1..];
                return Some(value);
            }
            shift += 7;
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, Field<'a>), Malformed>;

    // Inlined, because the caller knows the kind of field it wants, and the enumeration is then optimised away.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.read();
        if field.is_none() {
            self.0 = &[];
        }
        Some(field.ok_or(Malformed))
    }
}

/// Bytes of a field that holds this number, if the field's own number is below 16; none for 0, which is left out.
#[must_use]
pub fn number_len(value: u64) -> usize {
    if value == 0 { 0 } else { 1 + prost::encoding::encoded_len_varint(value) }
}

/// Bytes of a field that holds this many bytes, if the field's own number is below 16; none for an empty one, which is
/// left out.
#[must_use]
pub fn bytes_len(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { 1 + prost::length_delimiter_len(bytes) + bytes }
}

/// Appends a number; nothing if it is 0, which a missing field stands for.
#[inline]
pub fn put_number(message: &mut Vec<u8>, field: u32, value: u64) {
    if value != 0 {
        put_varint(message, u64::from(field) << 3);
        put_varint(message, value);
    }
}

/// Appends bytes; nothing if there are none.
#[inline]
pub fn put_bytes(message: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_varint(message, u64::from(field) << 3 | 2);
        put_varint(message, bytes.len() as u64);
        message.extend_from_slice(bytes);
    }
}

/// Bytes in which [`put_message`] writes a length, whatever it is.
const LENGTH_BYTES: usize = 4;

/// Appends a message of up to 256 MiB, whose fields `write` appends.
///
/// The length prefix is known only afterwards, so it is padded to a fixed size, which every protobuf reader accepts.
#[inline]
pub fn put_message(message: &mut Vec<u8>, field: u32, write: impl FnOnce(&mut Vec<u8>)) {
    put_varint(message, u64::from(field) << 3 | 2);
    let start = message.len() + LENGTH_BYTES;
    message.extend_from_slice(&[0; LENGTH_BYTES]);
    write(message);
    let length = (message.len() - start) as u64;
    debug_assert!(length < 1 << (7 * LENGTH_BYTES), "no message is so long");
    let seven = |shift: u32| (length >> shift & 0x7f) as u8;
    message[start - LENGTH_BYTES..start].copy_from_slice(&[
        seven(0) | 0x80,
        seven(7) | 0x80,
        seven(14) | 0x80,
        seven(21),
    ]);
}

#[inline]
fn put_varint(message: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        message.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    message.push((value & 0x7f) as u8);
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::v1;

    #[test]
    fn a_field_is_read_only_if_it_is_the_next_one() {
        for number in numbers().filter(|number| *number != 0) {
            let mut message = Vec::new();
            prost::encoding::fixed64::encode(1, &number, &mut message);
            put_number(&mut message, 2, number);
            put_bytes(&mut message, 4, b"bytes");
            let mut fields = Fields::of(&message);
            assert_eq!((fields.next_number(1), fields.next_bytes(1), fields.next_fixed64(2)), (0, &[][..], 0));
            assert_eq!((fields.next_fixed64(1), fields.next_number(2)), (number, number));
            // Fields of greater numbers have longer keys.
            let high = [&[0x82, 1, 2][..], b"in", &[0x88, 1, 5]].concat();
            let mut high = Fields::of(&high);
            assert_eq!((high.next_part(15), high.next_part(16), high.next_number(17)), (None, Some(&b"in"[..]), 5));
            // One that is missing, and one that is truncated.
            assert_eq!((fields.next_number(3), fields.rest()), (0, 7));
            let mut cut = Fields::of(&message[message.len() - 7..message.len() - 1]);
            assert_eq!((cut.next_bytes(4), cut.next()), (&[][..], Some(Err(Malformed))));
            assert_eq!((fields.next_bytes(4), fields.next()), (&b"bytes"[..], None));
        }
    }

    fn numbers() -> impl Iterator<Item = u64> {
        (0..64).flat_map(|bits| [1 << bits, (1 << bits) - 1]).chain([u64::MAX])
    }

    #[test]
    fn written_fields_are_read_by_the_generated_types() {
        for number in numbers() {
            let expected = v1::ResponseHeader { revision: number, ..Default::default() };
            let mut header = Vec::new();
            put_number(&mut header, 3, number);
            assert_eq!(header, expected.encode_to_vec());
        }
        for length in [0, 1, 127, 128, 20_000, 3 << 20] {
            let key = vec![b'k'; length];
            let mut response = Vec::new();
            put_message(&mut response, 2, |kv| {
                put_bytes(kv, 1, &key);
                put_number(kv, 5, 9);
            });
            let kv = Some(v1::KeyValue { key: key.into(), version: 9, ..Default::default() });
            assert_eq!(v1::GetResponse::decode(&response[..]), Ok(v1::GetResponse { header: None, kv }));
        }
    }

    #[test]
    fn fields_written_by_the_generated_types_are_read() {
        for number in numbers() {
            let header = v1::ResponseHeader { cluster_id: number, revision: number, ..Default::default() };
            let expected = [(1, Field::Fixed64(number)), (3, Field::Number(number))];
            let expected: Vec<_> = expected.into_iter().filter(|_| number != 0).map(Ok).collect();
            assert_eq!(Fields::of(&header.encode_to_vec()).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn truncated_and_malformed_fields_are_refused_once() {
        let kv = v1::KeyValue { key: "key".into(), lease: u64::MAX, ..Default::default() };
        let whole = v1::GetResponse { header: None, kv: Some(kv) }.encode_to_vec();
        for length in 1..whole.len() {
            let fields: Vec<_> = Fields::of(&whole[..length]).collect();
            assert_eq!(fields, [Err(Malformed)], "{length}");
        }
        let too_long = [&[8][..], &[0xff; 9], &[2]].concat();
        for malformed in [&[0][..], &[3, 0], &[8, 0x80], &[10, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01], &too_long] {
            assert_eq!(Fields::of(malformed).collect::<Vec<_>>(), [Err(Malformed)], "{malformed:?}");
        }
    }
}
