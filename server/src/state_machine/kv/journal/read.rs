//! Reads a page of the history: from the journal as far as a rule reaches, and then from what compaction has left.

use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{Revision, limits, v1};

use super::{HistoryError, contains, is_before_end, overlap, range_of_prefix};
use crate::state_machine::kv::error::{KvError, ReadError};
use crate::state_machine::kv::machine::KvStateMachine;
use crate::state_machine::kv::store::Store;
use crate::state_machine::kv::validation::{validate_range_bounds, validate_read};
use crate::storage::StorageError;
use crate::storage::versions::{ChangePosition, ChangeReader, ChangeSearch, ChangeSource};

/// A valid request for a page of the history.
#[derive(Clone, Debug)]
pub(crate) struct HistoryQuery {
    range: v1::KeyRange,
    after: Revision,
    /// The newest revision of the history; `None`: the current one.
    pub(crate) revision: Option<Revision>,
    /// The last position of the previous page.
    before: Option<ChangePosition>,
    changes_max: usize,
}

impl HistoryQuery {
    pub(crate) fn new(request: &v1::HistoryRequest) -> Result<Self, KvError> {
        validate_range_bounds(request.range.as_ref())?;
        validate_read(request.read.as_ref())?;
        let (range, after) = (request.range.clone().unwrap_or_default(), Revision(request.after_revision));
        let (revision, before) = match &request.page[..] {
            [] => (request.read.map(|read| Revision(read.revision)).filter(|revision| revision.get() != 0), None),
            page => {
                let (revision, before) = decode_page(page, &range).ok_or(HistoryError::Page)?;
                (Some(revision), Some(before))
            }
        };
        let limit = if request.limit == 0 { u64::MAX } else { request.limit };
        let changes_max = usize::try_from(limit.min(limits::HISTORY_PAGE_CHANGES_MAX)).unwrap_or(usize::MAX);
        Ok(Self { range, after, revision, before, changes_max })
    }
}

/// In a page token, the key that is the end of the range.
const RANGE_END: &[u8] = &[u8::MAX];

/// A page token is the newest revision of the history, and the revision and the key of the position before which the
/// next page continues.
///
/// The token must not show a namespace's prefix, with which the range starts. So a key is the number of bytes to remove
/// from the end of the range's start, and the bytes to append. The empty key has no bytes.
fn encode_page(newest: Revision, (revision, key): &ChangePosition, range: &v1::KeyRange) -> Bytes {
    let key = match &key[..] {
        [] => Vec::new(),
        key if key == range.end => RANGE_END.to_vec(),
        key => {
            let shared = range.start.iter().zip(key).take_while(|(a, b)| a == b).count();
            [&((range.start.len() - shared) as u64).to_be_bytes()[..], &key[shared..]].concat()
        }
    };
    [&newest.get().to_be_bytes()[..], &revision.get().to_be_bytes(), &key].concat().into()
}

fn decode_page(page: &[u8], range: &v1::KeyRange) -> Option<(Revision, ChangePosition)> {
    let (newest, rest) = page.split_first_chunk()?;
    let (revision, key) = rest.split_first_chunk()?;
    let [newest, revision] = [newest, revision].map(|bytes| Revision(u64::from_be_bytes(*bytes)));
    let key = match key {
        [] => Vec::new(),
        RANGE_END => range.end.to_vec(),
        key => {
            let (removed, appended) = key.split_first_chunk()?;
            let shared = range.start.len().checked_sub(usize::try_from(u64::from_be_bytes(*removed)).ok()?)?;
            [&range.start[..shared], appended].concat()
        }
    };
    (revision <= newest).then_some((newest, (revision, key)))
}

impl KvStateMachine {
    /// One page of the history up to `newest`, which the store must have reached. The response has no header. Blocks on
    /// the disk, and for up to `timeout` until that revision is written.
    pub(crate) fn read_history(
        &self,
        query: &HistoryQuery,
        newest: Revision,
        timeout: Duration,
    ) -> Result<v1::HistoryResponse, ReadError> {
        let versions = self.versions();
        let written = versions.wait_written(newest, timeout)?;
        if written < newest {
            return Err(ReadError::NotWritten { requested: newest, written });
        }
        // The reader comes first, so that it still has everything that is visible in the store.
        let reader = versions.change_reader()?;
        let page = self.current().history_page(&reader, query, newest);
        Ok(page.inspect_err(|error| self.corruption().set_if_corrupt(error))?)
    }
}

impl Store {
    /// The rules, with the size of the kept changes. The response has no header.
    pub(crate) fn show_history(&self) -> v1::ShowHistoryResponse {
        let rules = self.history_rules().iter().map(|rule| v1::HistoryRule {
            prefix: rule.prefix.clone(),
            retention_ms: rule.retention_ms,
            begin: self.kept_begin(&range_of_prefix(&rule.prefix)),
        });
        let (size_bytes, limit_bytes) = (self.journal_bytes(), self.journal_bytes_max());
        v1::ShowHistoryResponse { header: None, rules: rules.collect(), size_bytes, limit_bytes }
    }

    fn history_page(
        &self,
        reader: &ChangeReader<'_>,
        query: &HistoryQuery,
        newest: Revision,
    ) -> Result<v1::HistoryResponse, StorageError> {
        let (compacted, range) = (self.compacted(), &query.range);
        let kept = self.kept_begin(range).unwrap_or(v1::HistoryBegin { revision: compacted.get(), time_unix_ms: 0 });
        let begin = v1::HistoryBegin { revision: kept.revision.min(compacted.get()), ..kept };
        let gaps = self.state.journal.iter().flat_map(|summary| &summary.gaps);
        let gaps = gaps.filter(|gap| gap.before_revision > begin.revision).copied().collect();
        let mut page = v1::HistoryResponse { begin: Some(begin), gaps, ..Default::default() };
        let (mut before, mut bytes) = (query.before.clone().unwrap_or((newest.next(), Vec::new())), 0);
        let journal = self.oldest_rule_over(range).map(|rule| (ChangeSource::Journal(rule.slot), begin_of(rule)));
        for (source, source_begin) in journal.into_iter().chain([(ChangeSource::Versions, compacted)]) {
            let after = source_begin.max(query.after).min(newest);
            let source_end = (after.next(), Vec::new());
            if before <= source_end {
                continue;
            }
            let (start, end) = (&range.start[..], Some(&range.end[..]).filter(|end| !end.is_empty()));
            // One more than fits shows whether another page follows.
            let count_max = query.changes_max - page.changes.len() + 1;
            let found = reader.find(&ChangeSearch { source, start, end, after, before: &before, count_max })?;
            for position in found.positions {
                if let Some(change) = self.visible_change(reader, source, &position)? {
                    bytes += prost::encoding::message::encoded_len(2, &change) as u64;
                    let is_too_large = bytes > limits::RANGE_PAGE_BYTES_MAX && !page.changes.is_empty();
                    if is_too_large || page.changes.len() == query.changes_max {
                        return Ok(v1::HistoryResponse { next_page: encode_page(newest, &before, range), ..page });
                    }
                    page.changes.push(change);
                }
                before = position;
            }
            if let Some(resume) = found.resume {
                return Ok(v1::HistoryResponse { next_page: encode_page(newest, &resume, range), ..page });
            }
            before = source_end;
        }
        Ok(page)
    }

    /// The change at a position that was found in `source`; `None` if it is erased, or left no trace.
    fn visible_change(
        &self,
        reader: &ChangeReader<'_>,
        source: ChangeSource,
        position: &ChangePosition,
    ) -> Result<Option<v1::KeyChange>, StorageError> {
        let (revision, key) = (position.0, &position.1[..]);
        let is_erased = |erasure: &v1::StoredErasure| {
            let has_key = |range: &v1::KeyRange| &range.start[..] <= key && is_before_end(key, range);
            revision.get() <= erasure.revision && erasure.range.as_ref().is_some_and(has_key)
        };
        if self.erasures().iter().any(is_erased) {
            return Ok(None);
        }
        let change = reader.read(source, position)?;
        if change.kv.is_none() && change.previous.is_none() {
            return Ok(None);
        }
        // A rule that covers only a part of the range still knows the time and the author.
        let mut rules = self.history_rules().iter();
        match (source, rules.find(|rule| key.starts_with(&rule.prefix) && begin_of(rule) < revision)) {
            (ChangeSource::Versions, Some(rule)) => reader.read(ChangeSource::Journal(rule.slot), position).map(Some),
            _ => Ok(Some(change)),
        }
    }

    /// Of the rules that cover all of `range`, the one that reaches back furthest.
    fn oldest_rule_over(&self, range: &v1::KeyRange) -> Option<&v1::StoredRule> {
        let rules = self.history_rules().iter().filter(|rule| contains(&range_of_prefix(&rule.prefix), range));
        rules.min_by_key(|rule| rule.begin.map(|begin| (begin.revision, begin.time_unix_ms)))
    }

    /// Where the journal of all of `range` begins; `None` if no rule covers it.
    fn kept_begin(&self, range: &v1::KeyRange) -> Option<v1::HistoryBegin> {
        let begin = self.oldest_rule_over(range)?.begin?;
        let erasures = self.erasures().iter();
        let erasures = erasures.filter(|erasure| erasure.range.as_ref().is_some_and(|erased| overlap(erased, range)));
        Some(erasures.fold(begin, |begin, erasure| v1::HistoryBegin {
            revision: begin.revision.max(erasure.revision),
            time_unix_ms: begin.time_unix_ms.max(erasure.time_unix_ms),
        }))
    }

    fn erasures(&self) -> &[v1::StoredErasure] {
        self.state.journal.as_ref().map_or(&[], |summary| &summary.erasures)
    }
}

fn begin_of(rule: &v1::StoredRule) -> Revision {
    Revision(rule.begin.map_or(0, |begin| begin.revision))
}
