//! Rolls keys back to the values that they had at a revision or a time, by ordinary writes.
//!
//! The history alone gives the plan: a key's newest change has its current version, and its oldest change after the
//! target has the version to return to.

mod target;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d_engine_client::{Client, Consistency, Error, HistoryBegin, HistoryGap, KeyChange, KeyValue, Revision};
use jiff::Timestamp;

pub use self::target::Target;
use crate::review::{Difference, Plan, ReviewError, Scope};
use crate::transactions::commit;
use crate::units::{self, format_time};

/// How far the time of a change may be ahead of this machine's clock before a time no longer selects a state.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Why keys cannot be rolled back. Nothing was written, unless a [`ReviewError`] says otherwise.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RollbackError {
    /// Changes after the target may be missing from the history.
    #[error("the history does not reach back to {target}: {}", describe_begin(*target, *begin))]
    HistoryTooShort { target: Target, begin: HistoryBegin },
    /// The target lies between a backup and its restore.
    #[error(
        "the state at {target} is unknown, because the cluster was restored at {} from a backup of revision {}",
        format_time(gap.before_time),
        gap.after_revision
    )]
    Lost { target: Target, gap: HistoryGap },
    /// A change has this time, which is in the future, so it may have been made before the target's time.
    #[error(
        "a change has the time {}, which is in the future: the cluster's clock is or was ahead, or this machine's is \
         behind",
        format_time(*.0)
    )]
    FutureChange(SystemTime),
    #[error("the rollback of {} does not fit into one transaction", units::keys(*keys))]
    TooLarge { keys: u64 },
    /// The keys have changed, or a request failed.
    #[error(transparent)]
    Review(#[from] ReviewError),
}

impl From<Error> for RollbackError {
    fn from(error: Error) -> Self {
        Self::Review(error.into())
    }
}

fn describe_begin(target: Target, begin: HistoryBegin) -> String {
    match (begin.time, target) {
        (Some(time), _) => {
            format!("it begins after revision {}, and has times from {}", begin.revision, format_time(time))
        }
        (None, Target::Revision(_)) => format!("it begins after revision {}", begin.revision),
        (None, Target::Time(_)) => "it has no times, because no history rule covers all of these keys".to_owned(),
    }
}

/// Fails with [`RollbackError::Lost`] if the target lies in a gap of the history.
pub fn check_gaps(target: Target, gaps: &[HistoryGap]) -> Result<(), RollbackError> {
    let gap = gaps.iter().find(|gap| match target {
        Target::Revision(revision) => gap.contains(revision),
        Target::Time(time) => gap.after_time < time && time < gap.before_time,
    });
    gap.map_or(Ok(()), |gap| Err(RollbackError::Lost { target, gap: *gap }))
}

/// A rollback that is planned, and not yet written.
#[derive(Debug)]
pub struct Rollback {
    /// The target as a revision.
    pub to: Revision,
    /// The writes.
    pub plan: Plan,
    /// The keys that differ but stay as they are, because they have had a lease or a TTL at or since the target. In
    /// byte order.
    pub skipped: Vec<Bytes>,
}

/// The two ends of a key's history since the target.
struct Span {
    current: Option<KeyValue>,
    at_target: Option<Bytes>,
    had_lease: bool,
}

impl Rollback {
    /// Compares the keys with their state at the target. Holds two values in memory for each key that has changed since.
    ///
    /// # Errors
    /// [`RollbackError`], except `TooLarge`. Of [`ReviewError`], only `FutureRevision` and `Call`.
    pub async fn plan(client: &Client, scope: Scope, target: Target) -> Result<Self, RollbackError> {
        let history = client.history_range(scope.range()).consistency(Consistency::Linearizable);
        let mut pages = match target {
            Target::Revision(revision) => history.after_revision(revision).pages(),
            Target::Time(_) => history.pages(),
        };
        let is_undone = |change: &KeyChange| match target {
            Target::Revision(_) => true,
            Target::Time(time) => change.time.is_some_and(|changed| changed > time),
        };
        let mut spans = BTreeMap::new();
        let (mut current, mut begin) = (Revision(0), HistoryBegin { revision: Revision(0), time: None });
        let (mut oldest_undone, mut newest_kept) = (None, None);
        while newest_kept.is_none()
            && let Some(page) = pages.next().await?
        {
            (current, begin) = (page.header.revision, page.begin);
            check_gaps(target, &page.gaps)?;
            if let (Target::Time(_), Some(newest)) = (target, page.changes.first().and_then(|change| change.time))
                && SystemTime::try_from(Timestamp::now()).is_ok_and(|now| newest > now + CLOCK_SKEW_MAX)
            {
                return Err(RollbackError::FutureChange(newest));
            }
            for change in page.changes {
                if !is_undone(&change) {
                    newest_kept = Some(change);
                    break;
                }
                oldest_undone = Some(change.revision);
                extend_span(&mut spans, &change);
            }
        }
        let to = match target {
            Target::Revision(revision) if revision > current => {
                return Err(ReviewError::FutureRevision { revision, current }.into());
            }
            Target::Revision(revision) => Some(revision).filter(|revision| begin.revision <= *revision),
            Target::Time(time) => match newest_kept {
                Some(kept) if kept.time.is_some() && begin.revision <= kept.revision => Some(kept.revision),
                _ if begin.time.is_none_or(|begin| begin > time) => None,
                _ => Some(oldest_undone.map_or(current, |oldest| Revision(oldest.get().saturating_sub(1)))),
            },
        };
        let to = to.ok_or(RollbackError::HistoryTooShort { target, begin })?;

        let (mut differences, mut skipped) = (BTreeMap::new(), Vec::new());
        for (key, Span { current, at_target, had_lease }) in spans {
            if current.as_ref().map(|kv| &kv.value) == at_target.as_ref() {
                continue;
            }
            if had_lease {
                skipped.push(key);
            } else {
                differences.insert(key, Difference { before: current, after: at_target, ttl: None });
            }
        }
        Ok(Self { to, plan: Plan { revision: current, scopes: vec![scope], differences }, skipped })
    }

    /// Fails unless the rollback fits into one transaction: 64 keys and 1 MiB, or a single larger value.
    pub fn check_size(&self) -> Result<(), RollbackError> {
        match self.plan.is_one_transaction() {
            true => Ok(()),
            false => Err(RollbackError::TooLarge { keys: self.plan.differences.len() as u64 }),
        }
    }

    /// Writes the rollback in one transaction, unless its keys have changed after the revision `reviewed`: that of the
    /// plan that the user has seen. Returns the revision of the write; `None` if nothing differs. Dropping the future
    /// leaves the outcome unknown.
    ///
    /// # Errors
    /// [`RollbackError::TooLarge`] and [`RollbackError::Review`].
    pub async fn apply(&self, client: &Client, reviewed: Revision) -> Result<Option<Revision>, RollbackError> {
        self.check_size()?;
        let changes = self.plan.reviewed_changes(client, reviewed).await?;
        if changes.is_empty() {
            return Ok(None);
        }
        let written = commit(client, &changes).await?.ok_or(ReviewError::Conflict)?;
        self.plan.confirm(client, written).await?;
        Ok(Some(written))
    }
}

/// Adds a change that is older than all those before it. Bytes are copied, because a slice would keep its whole page in
/// memory.
fn extend_span(spans: &mut BTreeMap<Bytes, Span>, change: &KeyChange) {
    let key = Bytes::copy_from_slice(&change.key);
    let span = spans.entry(key.clone()).or_insert_with(|| {
        let current = change.kv.as_ref().map(|kv| KeyValue { key, value: Bytes::copy_from_slice(&kv.value), ..*kv });
        Span { current, at_target: None, had_lease: false }
    });
    span.at_target = change.previous.as_ref().map(|kv| Bytes::copy_from_slice(&kv.value));
    span.had_lease |= change.kv.iter().chain(&change.previous).any(|kv| kv.lease.is_some());
}
