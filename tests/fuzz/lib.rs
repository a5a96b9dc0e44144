//! Helps targets to generate a valid file, and to let the fuzzer's input change it.

use prost::encoding::{bytes, uint64};

/// A protobuf message with these numeric and length-delimited fields, each after its tag.
pub fn message(numbers: &[(u32, u64)], parts: &[(u32, &[u8])]) -> Vec<u8> {
    let mut encoded = Vec::new();
    numbers.iter().for_each(|(tag, number)| uint64::encode(*tag, number, &mut encoded));
    parts.iter().for_each(|(tag, part)| bytes::encode(*tag, &part.to_vec(), &mut encoded));
    encoded
}

/// A valid file.
pub struct Seed {
    content: Vec<u8>,
    /// The offsets that are worth changing: all but those deep in a run of zeros, which is padding.
    offsets: Vec<usize>,
}

impl Seed {
    pub fn new(content: Vec<u8>) -> Self {
        let is_used = |offset: &usize| content[offset.saturating_sub(16)..=*offset].iter().any(|byte| *byte != 0);
        Self { offsets: (0..content.len()).filter(is_used).collect(), content }
    }

    /// The file after `edits`. Each has three bytes: two choose an offset, and the third is written there. Two bytes
    /// that are left over choose where the file is cut.
    pub fn edited(&self, edits: &[u8]) -> Vec<u8> {
        let offset = |low, high| self.offsets[usize::from(u16::from_le_bytes([low, high])) % self.offsets.len()];
        let mut content = self.content.clone();
        for edit in edits.chunks(3) {
            match *edit {
                [low, high, byte] => content[offset(low, high)] = byte,
                [low, high] => content.truncate(offset(low, high)),
                _ => {}
            }
        }
        content
    }
}
