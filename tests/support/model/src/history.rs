//! History rules. The model drops nothing: it knows which changes a store must still have, and which it may have.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{
    self, change_history_request::Change, command::Command, plan_step::Step, txn_operation::Operation,
};
use d_engine_proto::{ErrorCode, defaults, limits};

use crate::{Event, Model, Refusal, millis, refuse, valid_range, within};

#[derive(Clone, Default)]
pub struct Journal {
    /// By prefix.
    pub rules: BTreeMap<Bytes, Rule>,
    /// By revision and key.
    origins: BTreeMap<(u64, Bytes), Origin>,
    /// The keys, and the revision up to which their changes are erased.
    erasures: Vec<(v1::KeyRange, u64)>,
    /// The time of the last stamp, and the store time at which it was applied, both in milliseconds.
    stamp: (u64, u64),
    latest_unix_ms: u64,
    /// At least the size of everything that was ever kept.
    bytes: u64,
    lowest_limit: Option<u64>,
}

#[derive(Clone)]
pub struct Rule {
    pub retention: Duration,
    /// The rule must still have the changes after this revision, unless the size limit was reached.
    pub begin: u64,
}

#[derive(Clone, Default)]
struct Origin {
    time_unix_ms: u64,
    author: String,
    expired: bool,
    store_time: Duration,
}

impl Journal {
    /// Continues from the summary of a store at this revision. Its earlier changes are unknown.
    pub fn resumed(summary: Option<&v1::StoredJournal>, revision: u64) -> Self {
        let Some(summary) = summary else { return Self::default() };
        let rule = |it: &v1::StoredRule| Rule { retention: Duration::from_millis(it.retention_ms), begin: revision };
        Self {
            rules: summary.rules.iter().map(|it| (it.prefix.clone(), rule(it))).collect(),
            stamp: (summary.stamp_unix_ms, summary.stamp_store_ms),
            latest_unix_ms: summary.latest_unix_ms,
            bytes: summary.rules.iter().flat_map(|rule| &rule.spans).map(|span| span.bytes).sum(),
            lowest_limit: Some(summary.limit_bytes),
            ..Self::default()
        }
    }

    fn may_be_changed_by_plan(&self, plan: &v1::Plan) -> bool {
        plan.then.iter().chain(&plan.otherwise).any(|step| match step.step.as_ref().unwrap() {
            Step::Put(put) => self.covers(&put.key),
            Step::Delete(delete) => self.touches(&delete.range),
            Step::Plan(nested) => self.may_be_changed_by_plan(nested),
            Step::Select(_) => false,
        })
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.rules.keys().any(|prefix| key.starts_with(prefix))
    }

    fn touches(&self, range: &Option<v1::KeyRange>) -> bool {
        let range = range.as_ref().unwrap();
        self.covers(&range.start) || self.rules.keys().any(|prefix| within(range, prefix))
    }

    fn may_be_changed_by(&self, txn: &v1::TxnRequest) -> bool {
        txn.then.iter().chain(&txn.otherwise).any(|operation| match operation.operation.as_ref().unwrap() {
            Operation::Put(v1::PutRequest { key, .. })
            | Operation::Delete(v1::DeleteRequest { key, .. })
            | Operation::Increment(v1::IncrementRequest { key, .. }) => self.covers(key),
            Operation::DeleteRange(delete) => self.touches(&delete.range),
            Operation::Txn(nested) => self.may_be_changed_by(nested),
            Operation::Get(_) | Operation::Range(_) => false,
        })
    }

    fn time(&mut self, now: Duration) -> u64 {
        self.latest_unix_ms = self.latest_unix_ms.max(self.stamp.0 + millis(now).saturating_sub(self.stamp.1));
        self.latest_unix_ms
    }
}

impl Model {
    /// A few minutes after a backup of this state was restored. A restore compacts the store, and keeps the journal.
    #[must_use]
    pub fn restored(&self) -> Self {
        let mut restored = self.clone();
        restored.state.compacted = u64::MAX;
        restored.state.now += Duration::from_secs(300);
        restored.apply_stamp(&v1::Stamp::default());
        restored
    }

    /// Whether a valid command is rejected without a stamp.
    pub(crate) fn needs_stamp(&self, command: &Command) -> bool {
        match command {
            Command::Put(v1::PutRequest { key, .. })
            | Command::Delete(v1::DeleteRequest { key, .. })
            | Command::CompareAndSwap(v1::CompareAndSwapRequest { key, .. })
            | Command::Increment(v1::IncrementRequest { key, .. }) => self.journal.covers(key),
            Command::DeleteRange(delete) => self.journal.touches(&delete.range),
            Command::Txn(txn) => self.journal.may_be_changed_by(txn),
            Command::Plan(plan) => self.journal.may_be_changed_by_plan(plan),
            Command::LeaseRevoke(revoke) => self.state.keys_of(revoke.lease).iter().any(|key| self.journal.covers(key)),
            Command::ChangeHistory(_) => true,
            _ => false,
        }
    }

    pub(crate) fn apply_stamp(&mut self, stamp: &v1::Stamp) {
        let (now, Journal { rules, origins, .. }) = (self.state.now, &mut self.journal);
        for (prefix, rule) in rules.iter_mut() {
            let is_expired = |key: &Bytes, origin: &Origin| {
                key.starts_with(prefix) && origin.store_time + rule.retention < now + Duration::from_millis(1)
            };
            let expired = origins.iter().rfind(|((_, key), origin)| is_expired(key, origin));
            rule.begin = rule.begin.max(expired.map_or(0, |((revision, _), _)| *revision));
        }
        if rules.is_empty() {
            origins.clear();
            self.journal.latest_unix_ms = 0;
        }
        if stamp.time_unix_ms != 0 || self.journal.rules.is_empty() {
            self.journal.stamp = (stamp.time_unix_ms, millis(now));
        }
    }

    /// Notes the origin of the events from `first` on. `author` is `None` for an expiry.
    pub(crate) fn keep(&mut self, first: usize, author: Option<&str>) {
        let (now, journal) = (self.state.now, &mut self.journal);
        for Event { revision, key, after, before } in &self.history[first..] {
            let rules = journal.rules.keys().filter(|prefix| key.starts_with(prefix)).count();
            if rules > 0 {
                let (expired, author) = (author.is_none(), author.unwrap_or_default().to_owned());
                let values: usize = after.iter().chain(before).map(|kv| kv.value.len()).sum();
                journal.bytes += (rules * (100 + 2 * key.len() + values + author.len())) as u64;
                let origin = Origin { time_unix_ms: journal.time(now), author, expired, store_time: now };
                journal.origins.insert((*revision, key.clone()), origin);
            }
        }
    }

    pub(crate) fn change_history(&mut self, change: &Change) -> Result<v1::ChangeHistoryResponse, Refusal> {
        let (state, journal) = (&mut self.state, &mut self.journal);
        let mut response = v1::ChangeHistoryResponse::default();
        match change {
            Change::Keep(_) if journal.rules.is_empty() && journal.stamp.0 == 0 => {
                return refuse(ErrorCode::Unavailable);
            }
            Change::Keep(v1::KeepHistory { prefix, retention_ms }) => {
                let begin = journal.rules.get(prefix).map(|rule| rule.begin);
                if begin.is_none() && journal.rules.len() as u64 == limits::HISTORY_RULES_MAX {
                    return refuse(ErrorCode::FailedPrecondition);
                }
                let retention = Duration::from_millis(*retention_ms);
                journal.rules.insert(prefix.clone(), Rule { retention, begin: begin.unwrap_or(state.revision) });
                response.existed = begin.is_some();
            }
            Change::Drop(prefix) => response.existed = journal.rules.remove(prefix).is_some(),
            Change::LimitBytes(bytes) => {
                journal.lowest_limit = Some(journal.lowest_limit.unwrap_or(*bytes).min(*bytes));
            }
            Change::Erase(range) => {
                state.revision += 1;
                state.compacted = state.revision;
                journal.erasures.push((range.clone(), state.revision));
                self.history.push(Event { revision: state.revision, key: Bytes::new(), after: None, before: None });
                response.remaining_keys = state.keys.keys().filter(|key| within(range, key)).count() as u64;
            }
        }
        journal.time(state.now);
        Ok(response)
    }

    /// Every change of a range after `after` and up to `through` that is not erased, newest first, as a history has it
    /// that has dropped nothing.
    pub fn changes(&self, range: &v1::KeyRange, after: u64, through: u64) -> Vec<v1::KeyChange> {
        let is_erased = |event: &Event| {
            self.journal.erasures.iter().any(|(keys, revision)| event.revision <= *revision && within(keys, &event.key))
        };
        let events = self.history.iter().rev().filter(|event| after < event.revision && event.revision <= through);
        let events = events.filter(|event| within(range, &event.key) && !is_erased(event));
        let change = |Event { revision, key, after, before }: &Event| {
            let origin = self.journal.origins.get(&(*revision, key.clone())).cloned().unwrap_or_default();
            let [kv, previous] =
                [after, before].map(|kv| kv.clone().map(|kv| v1::KeyValue { key: Bytes::new(), ..kv }));
            let Origin { time_unix_ms, author, expired, .. } = origin;
            v1::KeyChange { key: key.clone(), revision: *revision, kv, previous, time_unix_ms, author, expired }
        };
        events.filter(|event| event.after.is_some() || event.before.is_some()).map(change).collect()
    }

    /// Checks a history up to the revision `through` that a store in this model's state has returned: the changes of all
    /// its pages, and the begin of the last one.
    ///
    /// # Errors
    /// The first difference.
    pub fn check_history(
        &self,
        request: &v1::HistoryRequest,
        through: u64,
        found: &[v1::KeyChange],
        begin: v1::HistoryBegin,
    ) -> Result<(), String> {
        let (range, journal) = (request.range.as_ref().unwrap(), &self.journal);
        let has_room = journal.bytes <= journal.lowest_limit.unwrap_or(u64::MAX).min(defaults::HISTORY_BYTES);
        let rules = || journal.rules.iter().filter(move |_| has_room);
        let is_below = |prefix: &Bytes| {
            let end = end_of_prefix(prefix);
            range.start.starts_with(prefix) && (end.is_empty() || !range.end.is_empty() && range.end <= end)
        };
        let kept_begin = rules().filter(|(prefix, _)| is_below(prefix)).map(|(_, rule)| rule.begin).min();
        let overlaps = |keys: &v1::KeyRange| within(keys, &range.start) || within(range, &keys.start);
        let erased = journal.erasures.iter().filter(|(keys, _)| overlaps(keys)).map(|(_, revision)| *revision).max();
        let latest_begin = kept_begin.unwrap_or(u64::MAX).max(erased.unwrap_or(0)).min(self.state.compacted);
        if begin.revision > latest_begin {
            return Err(format!("the history begins at {}, and not by {latest_begin}", begin.revision));
        }
        let hidden = self.history.iter().rev().find(|event| {
            let is_erased =
                |(keys, revision): &(v1::KeyRange, u64)| event.revision <= *revision && within(keys, &event.key);
            (event.after.is_some() || event.before.is_some())
                && within(range, &event.key)
                && journal.erasures.iter().any(is_erased)
        });
        if let Some(event) = hidden.filter(|event| event.revision > begin.revision) {
            return Err(format!("the history begins at {}, before the erased {event:?}", begin.revision));
        }
        let mut found = found.iter().peekable();
        for expected in self.changes(range, request.after_revision, through) {
            let is_after_begin_time = begin.time_unix_ms != 0 && expected.time_unix_ms > begin.time_unix_ms;
            let Some(change) =
                found.next_if(|change| (change.revision, &change.key) == (expected.revision, &expected.key))
            else {
                if expected.revision > begin.revision || is_after_begin_time {
                    return Err(format!("{expected:?} is missing, although the history begins at {begin:?}"));
                }
                continue;
            };
            let is_kept = rules().any(|(prefix, rule)| change.key.starts_with(prefix) && rule.begin < change.revision);
            let plain = v1::KeyChange { time_unix_ms: 0, author: String::new(), expired: false, ..expected.clone() };
            if *change != expected && (is_kept || is_after_begin_time || *change != plain) {
                return Err(format!("found {change:?} instead of {expected:?}"));
            }
        }
        found.next().map_or(Ok(()), |change| Err(format!("{change:?} is erased, out of order, or was never made")))
    }
}

fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    match prefix {
        [] => Vec::new(),
        [rest @ .., u8::MAX] => end_of_prefix(rest),
        [rest @ .., last] => [rest, &[last + 1]].concat(),
    }
}

pub(crate) fn valid_change(change: &Change) -> bool {
    match change {
        Change::Keep(keep) => {
            (1..=1024).contains(&keep.prefix.len()) && (1000..=100 * 365 * 24 * 3_600_000).contains(&keep.retention_ms)
        }
        Change::Drop(prefix) => (1..=1024).contains(&prefix.len()),
        Change::Erase(range) => !range.start.is_empty() && valid_range(&Some(range.clone())),
        Change::LimitBytes(bytes) => *bytes >= 64 << 10,
    }
}
