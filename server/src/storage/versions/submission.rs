//! The data that the state machine submits to the MVCC history on disk after each log entry.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{Epoch, LeaseId, Revision, SessionId, v1};

use super::{Change, KeptChange};
use crate::feature_level::FeatureLevel;
use crate::storage::LogPosition;

/// A record that the state machine keeps beside the versions: stored, replaced and removed as a whole.
#[derive(Clone)]
pub struct Record {
    /// The lease, session, user or role that the record describes.
    pub key: RecordKey,
    /// The new value; `None` removes the record.
    pub value: Option<Arc<dyn RecordValue>>,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The key of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKey {
    /// A lease.
    Lease(LeaseId),
    /// A client session.
    Session(SessionId),
    /// A user or a role, by the numeric ID of its record. Record 0 holds the authentication mode.
    Access(u64),
}

/// The value of a record. It is encoded by the writer thread, and only if no later value has replaced it by then.
pub trait RecordValue: Send + Sync {
    /// The bytes to store.
    fn encode(&self) -> Vec<u8>;
}

/// The effects of one log entry.
#[derive(Debug, Default)]
pub struct Submission {
    /// Sorted by revision and then by key. In an `Arc`, because watches read the same list.
    pub changes: Arc<Vec<Change>>,
    /// Each record at most once.
    pub records: Vec<Record>,
    /// The changes that history rules keep.
    pub kept: Vec<KeptChange>,
    /// The state after the entry.
    pub state: StoreState,
}

/// The state of the store after one log entry, apart from its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreState {
    /// The last entry applied.
    pub position: Option<LogPosition>,
    /// The greatest store time of the log entries applied so far.
    pub store_time: Duration,
    /// The last membership applied, with its position.
    pub membership: Option<(LogPosition, Bytes)>,
    /// The store's revision. No change has a greater one.
    pub revision: Revision,
    /// The oldest revision that can be read. Never after `revision`.
    pub compacted: Revision,
    /// The greatest lease ID used so far.
    pub last_lease: LeaseId,
    /// The greatest session ID assigned so far.
    pub last_session: SessionId,
    /// The restore epoch: 0 at first, and greater after each restore from a backup.
    pub epoch: Epoch,
    /// Whether a command above the base feature level was applied, such as an etcd transaction. If so, every
    /// member supports the commands of etcd's API. An increment of a counter does not set this flag.
    pub uses_etcd_commands: bool,
    /// Whether users or roles were ever changed. If so, every member supports them.
    pub uses_auth: bool,
    /// Whether an `Increment` command was ever applied. If so, every member can apply increments.
    pub uses_counters: bool,
    /// Whether a change of the history rules was ever in the log. If so, every member supports them.
    pub uses_journal: bool,
    /// The history rules, and the summary of the changes that they keep; `None` before the first change of them.
    pub journal: Option<Arc<v1::StoredJournal>>,
}

impl StoreState {
    /// The highest feature level that was [recorded](Self::raise_feature_level).
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        match self {
            Self { uses_journal: true, .. } => FeatureLevel::History,
            Self { uses_counters: true, .. } => FeatureLevel::Counters,
            Self { uses_auth: true, .. } => FeatureLevel::Users,
            Self { uses_etcd_commands: true, .. } => FeatureLevel::Etcd,
            _ => FeatureLevel::Base,
        }
    }

    /// Records that the log has had a command of this feature level.
    pub(crate) fn raise_feature_level(&mut self, level: FeatureLevel) {
        match level {
            FeatureLevel::Base => {}
            FeatureLevel::Etcd => self.uses_etcd_commands = true,
            // `Bcrypt` needs no flag of its own: the store derives that level from its users' password hashes.
            FeatureLevel::Users | FeatureLevel::Bcrypt => (self.uses_etcd_commands, self.uses_auth) = (true, true),
            FeatureLevel::Counters => self.uses_counters = true,
            FeatureLevel::History => self.uses_journal = true,
        }
    }
}
