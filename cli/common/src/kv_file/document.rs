//! The validated content of a file to import.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::escape::escape_key;
use crate::request_size::{OPERATION_OVERHEAD_BYTES, check_put};

/// The location of a key in its file, counted from 1.
#[derive(Clone, Copy, Debug)]
pub enum FileLocation {
    /// The line number in a text file.
    Line(usize),
    /// The number of the entry, because JSON is often a single line.
    Entry(usize),
}

impl fmt::Display for FileLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(number) => write!(f, "line {number}"),
            Self::Entry(number) => write!(f, "entry {number}"),
        }
    }
}

/// The value of one key in a file, and its location.
#[derive(Debug)]
pub struct Entry {
    /// The location in the file.
    pub location: FileLocation,
    /// The key's value.
    pub value: Bytes,
    /// The TTL to write the key with.
    pub ttl: Option<Duration>,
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
    /// Warnings for the user about data that the import leaves out.
    pub warnings: Vec<String>,
}

impl Document {
    pub(super) fn add(
        &mut self,
        location: FileLocation,
        key: Vec<u8>,
        value: Vec<u8>,
        ttl: Option<Duration>,
    ) -> Result<(), String> {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        let bytes = (key.len() + value.len()) as u64 + OPERATION_OVERHEAD_BYTES;
        check_put(&key, &value, bytes).map_err(|problem| format!("{location}: {problem}"))?;
        match self.entries.insert(key.clone(), Entry { location, value: value.clone(), ttl }) {
            Some(first) if first.value != value || first.ttl.is_some() != ttl.is_some() => Err(format!(
                "{location}: key {} already has a different {} in {}. Remove one of them",
                escape_key(&key),
                if first.value == value { "TTL" } else { "value" },
                first.location
            )),
            _ => Ok(()),
        }
    }

    /// Replaces the prefix `from` of every key with `to`. Either may be empty.
    ///
    /// # Errors
    /// If a key lacks the prefix, or is invalid afterwards.
    pub fn replace_prefix(&mut self, from: &[u8], to: &[u8]) -> Result<(), String> {
        for (key, Entry { location, value, ttl }) in std::mem::take(&mut self.entries) {
            let Some(rest) = key.strip_prefix(from) else {
                let (key, from) = (escape_key(&key), escape_key(from));
                return Err(format!("{location}: key {key} does not begin with the prefix to strip, {from}"));
            };
            self.add(location, [to, rest].concat(), value.into(), ttl)?;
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
