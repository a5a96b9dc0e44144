//! The validated content of a file to import.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use d_engine_cli_common::units;

use super::batch::Change;
use super::format;

/// Where a key is in its file, counted from 1.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place {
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

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) place: Place,
    pub(super) value: Bytes,
}

/// Keys and values that are all within the limits of a request.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) entries: BTreeMap<Bytes, Entry>,
    /// The prefix of each export in the file.
    pub(super) prefixes: Vec<Vec<u8>>,
    /// Why keys may be missing from the file; `None` if it is known to be complete.
    pub(super) incomplete: Option<String>,
    /// What the import leaves out, for the user.
    pub(super) warnings: Vec<String>,
}

impl Document {
    pub(super) fn add(&mut self, place: Place, key: Vec<u8>, value: Vec<u8>) -> Result<(), String> {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        Change::put(key.clone(), value.clone(), None).check().map_err(|problem| format!("{place}: {problem}"))?;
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
    pub(super) fn replace_prefix(&mut self, from: &[u8], to: &[u8]) -> Result<(), String> {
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
pub(super) fn skipped_leased(count: u64) -> String {
    format!("skipped {} with a lease or a TTL; --include-leased copies such keys as permanent keys", units::keys(count))
}
