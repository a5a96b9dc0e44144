//! The validated content of a file to import.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::format;
use crate::request_size::{OPERATION_OVERHEAD_BYTES, check_put};
use crate::units;

/// Where a key is in its file, counted from 1.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    /// In an export.
    Line(usize),
    /// JSON is often a single line.
    Entry(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(number) => write!(f, "line {number}"),
            Self::Entry(number) => write!(f, "entry {number}"),
        }
    }
}

/// What a file says about one key.
#[derive(Debug)]
pub struct Entry {
    /// Where it says that.
    pub place: Place,
    /// The key's value.
    pub value: Bytes,
}

/// Keys and values that are all within the limits of a request.
#[derive(Debug, Default)]
pub struct Document {
    /// By key.
    pub entries: BTreeMap<Bytes, Entry>,
    /// The prefix of each export in the file.
    pub prefixes: Vec<Vec<u8>>,
    /// Why keys may be missing from the file; `None` if it is known to be complete.
    pub incomplete: Option<String>,
    /// What the import leaves out or may have misread, for the user.
    pub warnings: Vec<String>,
}

impl Document {
    pub(super) fn add(&mut self, place: Place, key: Vec<u8>, value: Vec<u8>) -> Result<(), String> {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        let bytes = (key.len() + value.len()) as u64 + OPERATION_OVERHEAD_BYTES;
        check_put(&key, &value, bytes).map_err(|problem| format!("{place}: {problem}"))?;
        match self.entries.insert(key.clone(), Entry { place, value: value.clone() }) {
            Some(first) if first.value != value => Err(format!(
                "{place}: key {} already has a different value in {}. Remove one of them",
                format::escape_key(&key),
                first.place
            )),
            _ => Ok(()),
        }
    }

    /// Replaces the prefix `from` of every key with `to`. Either may be empty.
    ///
    /// # Errors
    /// If a key lacks the prefix, or is invalid afterwards.
    pub fn replace_prefix(&mut self, from: &[u8], to: &[u8]) -> Result<(), String> {
        for (key, Entry { place, value }) in std::mem::take(&mut self.entries) {
            let Some(rest) = key.strip_prefix(from) else {
                let (key, from) = (format::escape_key(&key), format::escape_key(from));
                return Err(format!("{place}: key {key} does not begin with the prefix to strip, {from}"));
            };
            self.add(place, [to, rest].concat(), value.into())?;
        }
        for prefix in &mut self.prefixes {
            *prefix = [to, prefix.strip_prefix(from).unwrap_or_default()].concat();
        }
        // The export of one prefix must not come to prune the whole store.
        if self.prefixes.iter().any(Vec::is_empty) {
            self.prefixes.clear();
        }
        Ok(())
    }
}

/// The warning about keys that were left out because they have a lease.
pub fn skipped_leased(count: u64) -> String {
    format!("skipped {} with a lease or a TTL; --include-leased copies such keys as permanent keys", units::keys(count))
}
