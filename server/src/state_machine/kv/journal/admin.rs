//! Validates and applies the changes that an administrator makes to the rules and the journal.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1::{self, change_history_request::Change as Request};
use d_engine_proto::{ErrorCode, limits};
use prost::Message;

use super::{advance_clock, contains, enforce_limit, forget_finished_erasures};
use crate::limits::JOURNAL_ERASURES_BYTES_MAX;
use crate::state_machine::kv::error::KvError;
use crate::state_machine::kv::store::Store;
use crate::state_machine::kv::validation::{require_field, validate_key, validate_range_bounds};
use crate::storage::versions::Change;

/// Why a request about the history was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// The prefix of a rule is empty or too long.
    #[error(
        "the prefix has {0} bytes: that of a history rule must have 1 to {max}",
        max = limits::HISTORY_PREFIX_BYTES_MAX
    )]
    Prefix(usize),
    /// The retention of a rule, in milliseconds, is out of bounds.
    #[error("the retention is {0} ms: it must be between one second and 100 years")]
    Retention(u64),
    /// The size limit, in bytes, is too low.
    #[error("the size limit is {0} bytes: it must be at least {min}", min = limits::HISTORY_BYTES_MIN)]
    Limit(u64),
    /// The page token is not one that a response had.
    #[error("page is malformed: pass the next_page of the previous response unchanged")]
    Page,
    /// The cluster has as many rules as it may have.
    #[error("the cluster has {} history rules (history_rules_max): drop one first", limits::HISTORY_RULES_MAX)]
    TooManyRules,
    /// The erasures that still hide changes take as much space as they may.
    #[error("too many keys were erased one by one: erase a prefix that includes them, which replaces those erasures")]
    TooManyErasures,
    /// The command lacks the time and the author that a rule needs.
    #[error("a history rule was added while the write was in flight, or the members' clocks are not known yet: retry")]
    NotStamped,
}

impl HistoryError {
    pub(in crate::state_machine::kv) fn code(&self) -> ErrorCode {
        match self {
            Self::Prefix(_) | Self::Retention(_) | Self::Limit(_) | Self::Page => ErrorCode::InvalidArgument,
            Self::TooManyRules | Self::TooManyErasures => ErrorCode::FailedPrecondition,
            Self::NotStamped => ErrorCode::Unavailable,
        }
    }
}

pub(in crate::state_machine::kv) fn validate_change(request: &v1::ChangeHistoryRequest) -> Result<(), KvError> {
    let retentions = limits::HISTORY_RETENTION_MS_MIN..=limits::HISTORY_RETENTION_MS_MAX;
    match require_field(request.change.as_ref(), "change")? {
        Request::Keep(v1::KeepHistory { prefix, .. }) | Request::Drop(prefix)
            if !(1..=limits::HISTORY_PREFIX_BYTES_MAX).contains(&(prefix.len() as u64)) =>
        {
            Err(HistoryError::Prefix(prefix.len()).into())
        }
        Request::Keep(keep) if !retentions.contains(&keep.retention_ms) => {
            Err(HistoryError::Retention(keep.retention_ms).into())
        }
        Request::LimitBytes(bytes) if *bytes < limits::HISTORY_BYTES_MIN => Err(HistoryError::Limit(*bytes).into()),
        Request::Erase(range) => validate_key(&range.start, "start").and_then(|()| validate_range_bounds(Some(range))),
        Request::Keep(_) | Request::Drop(_) | Request::LimitBytes(_) => Ok(()),
    }
}

impl Store {
    /// Applies a valid change whose stamp has this time. An error leaves the store unchanged.
    pub(in crate::state_machine::kv) fn change_history(
        &mut self,
        request: Request,
        stamp_unix_ms: u64,
        changes: &mut Vec<Change>,
    ) -> Result<v1::ChangeHistoryResponse, HistoryError> {
        let (store_ms, revision, limit_bytes) = (self.store_ms(), self.revision(), self.journal_bytes_max());
        let mut summary = match self.state.journal.as_deref() {
            Some(summary) if !summary.rules.is_empty() => summary.clone(),
            _ => v1::StoredJournal { limit_bytes, stamp_unix_ms, stamp_store_ms: store_ms, ..Default::default() },
        };
        let time_unix_ms = advance_clock(&mut summary, store_ms);
        let mut response = v1::ChangeHistoryResponse::default();
        match request {
            Request::Keep(_) if time_unix_ms == 0 => return Err(HistoryError::NotStamped),
            Request::Keep(keep) => {
                let begin = v1::HistoryBegin { revision: revision.get(), time_unix_ms };
                response.existed = set_rule(&mut summary.rules, keep, begin)?;
            }
            Request::Drop(prefix) => {
                response.existed = summary.rules.extract_if(.., |rule| rule.prefix == prefix).count() > 0;
            }
            Request::LimitBytes(bytes) => summary.limit_bytes = bytes,
            Request::Erase(range) => {
                // The copies do not keep the log entry in memory.
                let (start, end) = (Bytes::copy_from_slice(&range.start), Bytes::copy_from_slice(&range.end));
                let erasure = v1::StoredErasure {
                    range: Some(v1::KeyRange { start, end }),
                    revision: revision.next().get(),
                    time_unix_ms,
                };
                summary.erasures.retain(|older| !older.range.as_ref().is_some_and(|older| contains(&range, older)));
                summary.erasures.push(erasure);
                forget_finished_erasures(&mut summary);
                if summary.erasures.iter().map(Message::encoded_len).sum::<usize>() > JOURNAL_ERASURES_BYTES_MAX {
                    return Err(HistoryError::TooManyErasures);
                }
                response.remaining_keys = self.keys.count(&range.into()) as u64;
                // Compacting to the current revision is not enough: a watch from there reports what that revision
                // replaced.
                self.raise_revision(revision.next(), changes);
                self.has_erased = true;
            }
        }
        enforce_limit(&mut summary);
        if summary.rules.is_empty() {
            summary = v1::StoredJournal { limit_bytes: summary.limit_bytes, ..Default::default() };
        }
        self.state.journal = Some(Arc::new(summary));
        Ok(response)
    }
}

/// Returns whether the rule existed. A new rule gets `begin`.
fn set_rule(
    rules: &mut Vec<v1::StoredRule>,
    v1::KeepHistory { prefix, retention_ms }: v1::KeepHistory,
    begin: v1::HistoryBegin,
) -> Result<bool, HistoryError> {
    let found = rules.binary_search_by(|rule| rule.prefix.cmp(&prefix));
    match found {
        Ok(index) => rules[index].retention_ms = retention_ms,
        Err(index) => {
            let mut slots = (0..).take_while(|slot| u64::from(*slot) < limits::HISTORY_RULES_MAX);
            let slot =
                slots.find(|slot| rules.iter().all(|rule| rule.slot != *slot)).ok_or(HistoryError::TooManyRules)?;
            let prefix = Bytes::copy_from_slice(&prefix);
            rules.insert(index, v1::StoredRule { prefix, retention_ms, slot, begin: Some(begin), spans: Vec::new() });
        }
    }
    Ok(found.is_ok())
}
