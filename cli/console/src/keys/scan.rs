//! Reads one page of keys: by folder, as if `/` made folders, or as a flat list that a search can filter.
//!
//! A page of folders never reads more than it shows: after the first key of a folder, reading continues behind the
//! folder. So a folder with a million keys costs as much as one with a single key. The store has no index for
//! substrings, so a search reads key names in order, for a limited time per page.

use std::time::{Duration, Instant};

use d_engine_client::{Bytes, Client, Error, KeyRange, Revision};

use crate::access::ReadableRanges;
use crate::search::Search;

pub(super) const SEPARATOR: u8 = b'/';
const ROWS_MAX: usize = 100;
const SEARCH_KEYS_PER_REQUEST: usize = 5000;
/// After this time a page ends early, and the next page continues from there.
const READING_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Row {
    Folder(Bytes),
    Key(Bytes),
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) rows: Vec<Row>,
    pub(super) next: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Scan {
    pub(super) prefix: Vec<u8>,
    /// The keys with the prefix that the user may read.
    pub(super) readable: ReadableRanges,
    /// The first key of the page.
    pub(super) from: Vec<u8>,
    /// Filters the keys by their names as they are listed. Folders are not filtered.
    pub(super) search: Search,
    /// The number of leading bytes that the page omits from each name.
    pub(super) omitted: usize,
    pub(super) by_folder: bool,
    /// The revision to read; 0 means the current one.
    pub(super) revision: Revision,
}

impl Scan {
    pub(super) async fn read(&self, client: &Client) -> Result<Listing, Error> {
        let begun = Instant::now();
        let mut rows = Vec::new();
        let mut next = Some(self.from.clone());
        while let Some(from) = &next
            && rows.len() < ROWS_MAX
            && begun.elapsed() < READING_TIME_MAX
        {
            let remaining = ROWS_MAX - rows.len();
            let limit = if self.search.is_empty() { remaining } else { SEARCH_KEYS_PER_REQUEST };
            let (kvs, rest) = self.readable.page(client, from, limit, self.revision).await?;
            let keys = kvs.into_iter().map(|kv| kv.key);
            next = if self.by_folder {
                fold(&self.prefix, keys, rest, &mut rows)
            } else {
                // Copied: a key is a slice of a response, which would stay in memory as a whole.
                let mut found = keys.filter(|key| self.search.matches(&key[self.omitted..]));
                rows.extend(found.by_ref().take(remaining).map(|key| Row::Key(Bytes::copy_from_slice(&key))));
                found.next().map(|key| key.to_vec()).or(rest)
            };
        }
        Ok(Listing { rows, next })
    }
}

/// The prefix up to and including its last separator.
pub(super) fn folder_of(prefix: &[u8]) -> &[u8] {
    &prefix[..prefix.iter().rposition(|byte| *byte == SEPARATOR).map_or(0, |last| last + 1)]
}

/// Adds keys to the rows, as folders where a separator follows, and returns where to continue. `rest` is the key at
/// which the response ended.
fn fold(
    prefix: &[u8],
    keys: impl Iterator<Item = Bytes>,
    rest: Option<Vec<u8>>,
    rows: &mut Vec<Row>,
) -> Option<Vec<u8>> {
    for key in keys {
        let separator = key[prefix.len()..].iter().position(|byte| *byte == SEPARATOR);
        let row = match separator {
            Some(at) => Row::Folder(Bytes::copy_from_slice(&key[..=prefix.len() + at])),
            None => Row::Key(Bytes::copy_from_slice(&key)),
        };
        if rows.last() != Some(&row) {
            rows.push(row);
        }
    }
    match rows.last() {
        Some(Row::Folder(folder)) => rest.map(|rest| rest.max(KeyRange::prefix(folder).end().to_vec())),
        _ => rest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::key_text;

    fn folded(prefix: &str, keys: &[&str], rest: Option<&str>) -> (Vec<String>, Option<String>) {
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes()));
        let mut rows = Vec::new();
        let next = fold(prefix.as_bytes(), keys, rest.map(Vec::from), &mut rows);
        let text = |row: &Row| match row {
            Row::Folder(folder) => format!("folder {}", key_text(folder)),
            Row::Key(key) => key_text(key),
        };
        (rows.iter().map(text).collect(), next.map(|next| key_text(&next)))
    }

    #[test]
    fn keys_with_a_separator_become_folders_and_reading_continues_behind_the_last() {
        let (rows, next) = folded("a/", &["a/", "a/1", "a/b/1", "a/b/2", "a/c", "a/d/1"], Some("a/d/2"));
        assert_eq!(rows, ["a/", "a/1", "folder a/b/", "a/c", "folder a/d/"]);
        assert_eq!(next.as_deref(), Some("a/d0"), "the first key that is not in the folder");
        let (rows, next) = folded("", &["a", "/x", "b//"], Some("c"));
        assert_eq!((rows, next.as_deref()), (vec!["a".into(), "folder /".into(), "folder b/".into()], Some("c")));
        assert_eq!(folded("co", &["config/a", "cow"], None).1, None);
    }
}
