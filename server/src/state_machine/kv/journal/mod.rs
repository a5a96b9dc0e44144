//! History rules, and the *journal* of the changes that they keep: see `docs/internals/history.md`.
//!
//! The changes themselves are only on disk. Memory has a bounded *summary*, from which every member decides at the same
//! log entry which changes are visible.

mod admin;
mod read;

use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command};
use d_engine_proto::{LeaseId, Revision, defaults};
use siphasher::sip::SipHasher13;

use super::key_access::{KeyAccess, KeyOrRange, any_key_access};
use super::store::Store;
use crate::limits::{JOURNAL_GAPS_MAX, JOURNAL_SPANS_MAX};
use crate::storage::versions::{Change, KeptChange, Origin, split_by_revision};
pub use admin::HistoryError;
pub(super) use admin::validate_change;
pub(crate) use read::HistoryQuery;

/// A span covers at most this fraction of its rule's retention, and of the size limit.
const SPANS_PER_LIMIT: u64 = 64;

impl Store {
    #[inline]
    pub(crate) fn history_rules(&self) -> &[v1::StoredRule] {
        self.state.journal.as_ref().map_or(&[], |summary| &summary.rules)
    }

    pub(crate) fn journal_bytes(&self) -> u64 {
        kept_bytes(self.history_rules())
    }

    pub(crate) fn journal_bytes_max(&self) -> u64 {
        self.state.journal.as_ref().map_or(defaults::HISTORY_BYTES, |summary| summary.limit_bytes)
    }

    /// The bytes that were dropped at the size limit since there are rules.
    pub(crate) fn journal_evicted_bytes(&self) -> u64 {
        self.state.journal.as_ref().map_or(0, |summary| summary.evicted_bytes)
    }

    /// The store time, in milliseconds, at which the next kept changes expire.
    pub(crate) fn next_journal_expiry_ms(&self) -> Option<u64> {
        self.history_rules().iter().filter_map(next_expiry_ms).min()
    }

    #[inline]
    pub(super) fn keeps_journal_of(&self, key: &[u8]) -> bool {
        // Most keys differ in their first byte, and `starts_with` calls `memcmp`, which costs 2 % of applying a put.
        let covers =
            |prefix: &[u8]| prefix.first().is_none_or(|first| key.first() == Some(first) && key.starts_with(prefix));
        self.history_rules().iter().any(|rule| covers(&rule.prefix))
    }

    /// Whether a command is applied only with a stamp, because it changes the rules or may change a key below one.
    pub(crate) fn needs_stamp(&self, command: &Command) -> bool {
        let rules = self.history_rules();
        match command {
            Command::ChangeHistory(_) => true,
            _ if rules.is_empty() => false,
            Command::LeaseRevoke(revoke) => rules.iter().any(|rule| {
                let key = self.leases.first_key_from(LeaseId(revoke.lease), &rule.prefix);
                key.is_some_and(|key| key.starts_with(&rule.prefix))
            }),
            command => any_key_access(command, |access| match access {
                KeyAccess::Put { key, .. }
                | KeyAccess::Increment { key, .. }
                | KeyAccess::Delete(KeyOrRange::One(key)) => self.keeps_journal_of(key),
                KeyAccess::Delete(KeyOrRange::Range(range)) => {
                    rules.iter().any(|rule| overlap(&range_of_prefix(&rule.prefix), range))
                }
                KeyAccess::Read(_) => false,
            }),
        }
    }

    /// Sets the journal's clock to the time of a stamp, if it has one, and drops the changes that have expired.
    pub(super) fn apply_stamp(&mut self, stamp: &v1::Stamp) {
        if self.history_rules().is_empty() {
            return;
        }
        let store_ms = self.store_ms();
        let Some(summary) = self.state.journal.as_mut().map(Arc::make_mut) else { return };
        if stamp.time_unix_ms != 0 {
            (summary.stamp_unix_ms, summary.stamp_store_ms) = (stamp.time_unix_ms, store_ms);
        }
        for rule in &mut summary.rules {
            while next_expiry_ms(rule).is_some_and(|expiry_ms| expiry_ms <= store_ms) {
                drop_oldest_span(rule);
            }
        }
        forget_finished_erasures(summary);
    }

    /// Adds those of `changes` that a rule covers to `kept`. `author` is `None` for an expiry.
    pub(super) fn keep_changes(&mut self, changes: &[Change], author: Option<&str>, kept: &mut Vec<KeptChange>) {
        if self.history_rules().is_empty() || !changes.iter().any(|change| self.keeps_journal_of(change.key())) {
            return;
        }
        let store_ms = self.store_ms();
        let Some(summary) = self.state.journal.as_mut().map(Arc::make_mut) else { return };
        let (time_unix_ms, is_expiry) = (advance_clock(summary, store_ms), author.is_none());
        let origin = Arc::new(Origin { time_unix_ms, author: author.unwrap_or_default().to_owned(), is_expiry });
        let mut digest = SipHasher13::new();
        digest.write_u64(summary.digest);
        digest.write_u64(time_unix_ms);
        digest.write(origin.author.as_bytes());
        for changes in split_by_revision(changes) {
            for rule in &mut summary.rules {
                let first_kept = kept.len();
                // The changes of a revision are sorted by key. A transaction may create a key and delete it again.
                let covered = changes[changes.partition_point(|change| change.key() < &rule.prefix[..])..].iter();
                let covered = covered.take_while(|change| change.key().starts_with(&rule.prefix));
                let (slot, mut bytes) = (rule.slot, 0);
                for change in covered.filter(|change| change.after().is_some() || change.before.is_some()) {
                    let change = KeptChange { slot, change: change.clone(), origin: Arc::clone(&origin) };
                    bytes += change.bytes() as u64;
                    hash_change(&mut digest, &change.change);
                    // A revision that exceeds the limit by itself is dropped at once, and need not take memory.
                    if bytes <= summary.limit_bytes {
                        kept.push(change);
                    }
                }
                if bytes > summary.limit_bytes {
                    kept.truncate(first_kept);
                }
                if bytes > 0 {
                    let revision = changes[0].revision().get();
                    let span = v1::StoredSpan {
                        first_revision: revision,
                        last_revision: revision,
                        first_store_ms: store_ms,
                        last_store_ms: store_ms,
                        last_unix_ms: time_unix_ms,
                        bytes,
                    };
                    add_span(rule, span, summary.limit_bytes);
                }
            }
        }
        summary.digest = digest.finish();
        enforce_limit(summary);
    }

    /// Records that a restore at this Unix time has raised the revision from `backup` to the current one.
    pub(super) fn add_journal_gap(&mut self, backup: Revision, unix_time: Duration) {
        if self.history_rules().is_empty() {
            return;
        }
        let (store_ms, revision) = (self.store_ms(), self.revision());
        let Some(summary) = self.state.journal.as_mut().map(Arc::make_mut) else { return };
        let gap = v1::HistoryGap {
            after_revision: backup.get(),
            before_revision: revision.get(),
            after_unix_ms: advance_clock(summary, store_ms),
            before_unix_ms: u64::try_from(unix_time.as_millis()).unwrap_or(u64::MAX),
        };
        let gaps = &mut summary.gaps;
        gaps.push(gap);
        if gaps.len() > JOURNAL_GAPS_MAX {
            let v1::HistoryGap { after_revision, after_unix_ms, .. } = gaps.remove(0);
            gaps[0] = v1::HistoryGap { after_revision, after_unix_ms, ..gaps[0] };
        }
    }

    fn store_ms(&self) -> u64 {
        u64::try_from(self.state.store_time.as_millis()).unwrap_or(u64::MAX)
    }
}

/// The wall-clock time at a store time: that of the last stamp plus the store time since, but never less than before.
fn advance_clock(summary: &mut v1::StoredJournal, store_ms: u64) -> u64 {
    let unix_ms = summary.stamp_unix_ms.saturating_add(store_ms.saturating_sub(summary.stamp_store_ms));
    summary.latest_unix_ms = summary.latest_unix_ms.max(unix_ms);
    summary.latest_unix_ms
}

fn hash_change(hasher: &mut SipHasher13, change: &Change) {
    hasher.write_u64(change.revision().get());
    hasher.write(change.key());
    for version in [change.after(), change.before.as_ref()] {
        hasher.write_u64(version.map_or(0, |version| version.mod_revision.get()));
        hasher.write(version.map_or(&[], |version| version.value()));
    }
}

/// Appends the span of one revision, or extends the rule's last span by it.
fn add_span(rule: &mut v1::StoredRule, new: v1::StoredSpan, limit_bytes: u64) {
    let is_full = rule.spans.len() >= JOURNAL_SPANS_MAX;
    let fits = |last: &v1::StoredSpan| {
        last.bytes + new.bytes <= limit_bytes / SPANS_PER_LIMIT
            && new.last_store_ms.saturating_sub(last.first_store_ms) <= rule.retention_ms / SPANS_PER_LIMIT
    };
    match rule.spans.last_mut() {
        Some(last) if is_full || fits(last) => {
            let v1::StoredSpan { first_revision, first_store_ms, bytes, .. } = *last;
            *last = v1::StoredSpan { first_revision, first_store_ms, bytes: bytes + new.bytes, ..new };
        }
        _ => rule.spans.push(new),
    }
}

fn next_expiry_ms(rule: &v1::StoredRule) -> Option<u64> {
    rule.spans.first().map(|span| span.last_store_ms.saturating_add(rule.retention_ms))
}

/// Returns the size of the span. The rule must have one.
fn drop_oldest_span(rule: &mut v1::StoredRule) -> u64 {
    let span = rule.spans.remove(0);
    rule.begin = Some(v1::HistoryBegin { revision: span.last_revision, time_unix_ms: span.last_unix_ms });
    span.bytes
}

fn kept_bytes(rules: &[v1::StoredRule]) -> u64 {
    rules.iter().flat_map(|rule| &rule.spans).map(|span| span.bytes).sum()
}

fn enforce_limit(summary: &mut v1::StoredJournal) {
    let mut bytes = kept_bytes(&summary.rules);
    while bytes > summary.limit_bytes {
        // A span that exceeds the limit by itself goes first, with those before it, so that other rules lose nothing.
        let is_oversized = |rule: &v1::StoredRule| rule.spans.iter().any(|span| span.bytes > summary.limit_bytes);
        let rules = summary.rules.iter_mut().filter(|rule| !rule.spans.is_empty());
        let Some(rule) = rules.min_by_key(|rule| (!is_oversized(rule), rule.spans[0].last_revision)) else { break };
        let dropped = drop_oldest_span(rule);
        bytes -= dropped;
        summary.evicted_bytes += dropped;
    }
    forget_finished_erasures(summary);
}

fn forget_finished_erasures(summary: &mut v1::StoredJournal) {
    let v1::StoredJournal { rules, erasures, .. } = summary;
    erasures.retain(|erasure| rules.iter().any(|rule| hides_changes_of(erasure, rule)));
}

fn hides_changes_of(erasure: &v1::StoredErasure, rule: &v1::StoredRule) -> bool {
    rule.spans.first().is_some_and(|span| span.first_revision <= erasure.revision)
        && erasure.range.as_ref().is_some_and(|range| overlap(range, &range_of_prefix(&rule.prefix)))
}

fn range_of_prefix(prefix: &Bytes) -> v1::KeyRange {
    let end =
        prefix.iter().rposition(|byte| *byte != u8::MAX).map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
    v1::KeyRange { start: prefix.clone(), end: end.unwrap_or_default().into() }
}

fn is_before_end(key: &[u8], range: &v1::KeyRange) -> bool {
    range.end.is_empty() || key < &range.end[..]
}

fn overlap(a: &v1::KeyRange, b: &v1::KeyRange) -> bool {
    is_before_end(&a.start, b) && is_before_end(&b.start, a)
}

fn contains(outer: &v1::KeyRange, inner: &v1::KeyRange) -> bool {
    outer.start <= inner.start && (outer.end.is_empty() || !inner.end.is_empty() && inner.end <= outer.end)
}
