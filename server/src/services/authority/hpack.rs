//! Replaces an invalid `:authority` in header blocks, in every encoding of HPACK (RFC 7541, whose sections are cited).
//!
//! The new value is as long as the old one, because both ends evict fields from the dynamic table by their length
//! (section 4). Everything else stays as it is, so no other field has to be decoded.

use axum::http::uri::Authority;

/// The index of `:authority` in the static table, and the first index of the dynamic table (appendix A).
const STATIC_AUTHORITY: usize = 1;
const FIRST_DYNAMIC: usize = 62;

/// Rewrites the header blocks of one connection, which must be passed in order.
#[derive(Default)]
pub(crate) struct HpackRewriter {
    /// Which entries of the dynamic table have the name `:authority`; the lowest bit is the newest entry. 128 bits are
    /// enough, because the table has at most 4096 bytes, and an entry takes at least 32.
    authorities: u128,
}

impl HpackRewriter {
    /// Returns the next block with its invalid authorities replaced. `None`: the block is malformed.
    pub(crate) fn repair(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let mut repaired = Vec::with_capacity(block.len());
        let mut rest = Reader(block);
        while let [first_byte, ..] = *rest.0 {
            let field = rest.0;
            // The bytes of this field that have been read so far.
            let consumed = |rest: &Reader<'_>| &field[..field.len() - rest.0.len()];
            // The first byte selects the field's representation (section 6). In order: a reference to a table entry, a
            // literal that is added to the dynamic table, a table size update, and a literal that is not added. `bits`
            // is the width of the integer in that byte.
            let (bits, is_literal, is_added_to_table) = match first_byte {
                0x80.. => (7, false, false),
                0x40..0x80 => (6, true, true),
                0x20..0x40 => (5, false, false),
                ..0x20 => (4, true, false),
            };
            let index = rest.integer(bits)?;
            if !is_literal {
                repaired.extend_from_slice(consumed(&rest));
                continue;
            }
            // Index 0 means that the name follows as a string.
            let is_authority = match index {
                0 => rest.string()?.decoded()? == b":authority",
                1..FIRST_DYNAMIC => index == STATIC_AUTHORITY,
                _ => self.authorities.checked_shr(u32::try_from(index - FIRST_DYNAMIC).ok()?)? & 1 == 1,
            };
            if is_added_to_table {
                self.authorities = self.authorities << 1 | u128::from(is_authority);
            }
            let bytes_before_value = consumed(&rest);
            let value = rest.string()?;
            let authority = if is_authority { value.decoded()? } else { Vec::new() };
            if authority.is_empty() || Authority::try_from(&authority[..]).is_ok() {
                repaired.extend_from_slice(consumed(&rest));
            } else {
                repaired.extend_from_slice(bytes_before_value);
                put_placeholder(&mut repaired, authority.len());
            }
        }
        Some(repaired)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// An integer that begins in the last `bits` bits of a byte (section 5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let max = (1 << bits) - 1;
        let mut number = usize::from(*self.0.split_off_first()?) & max;
        if number < max {
            return Some(number);
        }
        // h2 has the same limit on an integer's length.
        for shift in [0, 7, 14, 21] {
            let byte = usize::from(*self.0.split_off_first()?);
            number += (byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// A string literal (section 5.2).
    fn string(&mut self) -> Option<Literal<'a>> {
        let is_huffman = self.0.first()? & 0x80 != 0;
        let length = self.integer(7)?;
        Some(Literal { is_huffman, bytes: self.0.split_off(..length)? })
    }
}

/// Appends a string of this length that is a valid authority.
fn put_placeholder(block: &mut Vec<u8>, length: usize) {
    let low_byte = |number: usize| number.to_le_bytes()[0];
    block.push(low_byte(length.min(0x7f)));
    if let Some(mut remainder) = length.checked_sub(0x7f) {
        while remainder >= 0x80 {
            block.push(low_byte(remainder) | 0x80);
            remainder >>= 7;
        }
        block.push(low_byte(remainder));
    }
    block.resize(block.len() + length, b'x');
}

struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

/// Indexed by a Huffman code's length in bits: the characters with such a code, in the order of the codes (appendix B).
const SHORT_CODES: [&[u8]; 16] = [
    b"",
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
    b"^}",
    b"<`{",
];

/// The number of codes of 16 bits, 17 bits, and so on. No character with such a long code is valid in an authority.
const LONG_CODES: [usize; 15] = [0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29, 0, 4];

impl Literal<'_> {
    /// The string, with a zero for each character that has a long code.
    fn decoded(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }
        let mut characters = Vec::new();
        // The code is canonical: codes of one length are consecutive, and the next length continues after them with one
        // more bit. `offset` is the distance of the current code from the first code of its length.
        let (mut length, mut offset) = (0, 0);
        for bit in self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from(byte >> shift & 1))) {
            length += 1;
            offset = 2 * offset + bit;
            let short_codes = SHORT_CODES.get(length).copied();
            let code_count =
                short_codes.map(<[u8]>::len).or_else(|| LONG_CODES.get(length - SHORT_CODES.len()).copied())?;
            if offset < code_count {
                characters.push(short_codes.map_or(0, |characters| characters[offset]));
                (length, offset) = (0, 0);
            } else {
                offset -= code_count;
            }
        }
        // The remaining bits are padding.
        Some(characters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(block: &[u8]) -> Vec<u8> {
        HpackRewriter::default().repair(block).unwrap()
    }

    #[test]
    fn authority_header_is_found_in_every_name_encoding() {
        let huffman = b"\x00\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
        for name in [&b"\x41"[..], b"\x01", b"\x11", b"\x40\x0a:authority", b"\x10\x0a:authority", huffman] {
            let block = |value: &[u8]| [b"\x3f\xe1\x1f\x83", name, value, b"\x86"].concat();
            assert_eq!(repaired(&block(b"\x07a:1,b:2")), block(b"\x07xxxxxxx"), "{name:?}");
            assert_eq!(repaired(&block(b"\x08[::1]:80")), block(b"\x08[::1]:80"), "{name:?}");
        }
    }

    #[test]
    fn authority_header_is_found_through_dynamic_table() {
        let mut rewriter = HpackRewriter::default();
        // Afterwards `te` has the index 62, and `:authority` 63.
        rewriter.repair(b"\x41\x01#\x40\x02te\x01#").unwrap();
        assert_eq!(rewriter.repair(b"\x0f\x2f\x01#\x0f\x30\x01#").unwrap(), b"\x0f\x2f\x01#\x0f\x30\x01x");
    }

    #[test]
    fn the_placeholder_is_as_long_as_the_decoded_value() {
        // `#initially=[127.0.0.1:2379]`, as curl sends it.
        let curl = b"\x41\x96\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\x84\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f\xff\xe7";
        assert_eq!(repaired(curl), [&b"\x41\x1b"[..], &[b'x'; 27]].concat());
        // A backslash, whose code has 19 bits, and `a`.
        assert_eq!(repaired(b"\x41\x83\xff\xfe\x03"), b"\x41\x02xx");
        let long = |character| [&[0x41, 0x7f, 0x83, 1][..], &[character; 0x7f + 3 + 128]].concat();
        assert_eq!(repaired(&long(b'#')), long(b'x'));
    }
}
