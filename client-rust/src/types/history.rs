//! The history of keys: their changes, where it begins, and the rules that keep it.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d_engine_proto::{Revision, v1};

use super::kv::KeyValue;

/// One put or deletion in the history of a key. Only a change that a [`HistoryRule`] has kept has a time and an author.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The revision of the change, shared by all changes of a transaction.
    pub revision: Revision,
    /// The version that a put wrote, or `None` for a deletion. It has a `lease` if it had a lease or a TTL.
    pub kv: Option<KeyValue>,
    /// The version before the change, or `None` if the key did not exist.
    pub previous: Option<KeyValue>,
    /// The leader's wall clock, in whole milliseconds. It never decreases from one revision to the next.
    pub time: Option<SystemTime>,
    /// The user, or else the name in the client's certificate. `None` if there was neither, as for an expiry.
    pub author: Option<String>,
    /// Whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL.
    pub expired: bool,
}

impl From<v1::KeyChange> for KeyChange {
    fn from(change: v1::KeyChange) -> Self {
        Self {
            key: change.key,
            revision: Revision(change.revision),
            kv: change.kv.map(KeyValue::from),
            previous: change.previous.map(KeyValue::from),
            time: optional_time(change.time_unix_ms),
            author: Some(change.author).filter(|author| !author.is_empty()),
            expired: change.expired,
        }
    }
}

/// Where the history of some keys begins. Older changes may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HistoryBegin {
    /// No change after this revision is missing. 0 if none is missing at all.
    pub revision: Revision,
    /// No change after this time is missing, and a change without a time is older. `None` unless rules cover all of the
    /// keys.
    pub time: Option<SystemTime>,
}

impl From<v1::HistoryBegin> for HistoryBegin {
    fn from(begin: v1::HistoryBegin) -> Self {
        Self { revision: Revision(begin.revision), time: optional_time(begin.time_unix_ms) }
    }
}

/// The revisions and times between a backup and its restore. The old cluster may have changed keys then, so their state
/// is unknown. All bounds are exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HistoryGap {
    /// The revision of the backup.
    pub after_revision: Revision,
    /// The revision from which the restored cluster continued.
    pub before_revision: Revision,
    /// The time of the backup's last log entry.
    pub after_time: SystemTime,
    /// The time of the restore.
    pub before_time: SystemTime,
}

impl HistoryGap {
    /// Whether the revision was lost in the restore, or never issued.
    #[must_use]
    pub fn contains(&self, revision: Revision) -> bool {
        self.after_revision < revision && revision < self.before_revision
    }
}

impl From<v1::HistoryGap> for HistoryGap {
    fn from(gap: v1::HistoryGap) -> Self {
        Self {
            after_revision: Revision(gap.after_revision),
            before_revision: Revision(gap.before_revision),
            after_time: optional_time(gap.after_unix_ms).unwrap_or(SystemTime::UNIX_EPOCH),
            before_time: optional_time(gap.before_unix_ms).unwrap_or(SystemTime::UNIX_EPOCH),
        }
    }
}

/// A rule that keeps every change below a prefix, independently of compaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HistoryRule {
    /// The prefix. In a namespace, it is empty for a rule that covers the whole namespace.
    pub prefix: Bytes,
    /// How long a change is kept. If several rules cover a key, the longest retention applies.
    pub retention: Duration,
    /// Where the kept history of the whole prefix begins.
    pub begin: HistoryBegin,
}

impl From<v1::HistoryRule> for HistoryRule {
    fn from(rule: v1::HistoryRule) -> Self {
        Self {
            prefix: rule.prefix,
            retention: Duration::from_millis(rule.retention_ms),
            begin: rule.begin.unwrap_or_default().into(),
        }
    }
}

fn optional_time(unix_ms: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms)).filter(|_| unix_ms != 0)
}
