//! Differences that a person reviews before they are written, and the check that keeps them as they were reviewed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use d_engine_client::{Client, Consistency, Error, KeyChange, KeyRange, KeyValue, Revision};
use d_engine_proto::limits;
use futures_util::future::try_join_all;

use crate::kv_file::escape_key;
use crate::transactions::{Change, first_batch};

const READS_MAX: usize = 64;

/// The keys that a command is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
}

impl Scope {
    /// The range of its keys.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::key(key),
            Self::Prefix(prefix) => KeyRange::prefix(prefix),
        }
    }
}

/// The write that removes a [`Difference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A put of a key that does not exist.
    Create,
    /// A put of a key that exists.
    Update,
    /// A deletion.
    Delete,
}

/// A key that is not as it should be.
#[derive(Debug)]
pub struct Difference {
    /// The current version; `None` if the key does not exist.
    pub before: Option<KeyValue>,
    /// The value to write; `None` to delete the key.
    pub after: Option<Bytes>,
    /// The TTL to write. Without one, the key keeps its lease or its remaining TTL.
    pub ttl: Option<Duration>,
}

impl Difference {
    /// The write that removes it.
    #[must_use]
    pub fn action(&self) -> Action {
        match (&self.before, &self.after) {
            (None, _) => Action::Create,
            (_, Some(_)) => Action::Update,
            (_, None) => Action::Delete,
        }
    }

    fn change(&self, key: &Bytes, guard_puts: bool) -> Change {
        let guard = (key.clone(), self.before.as_ref().map_or(Revision(0), |kv| kv.mod_revision));
        let guards = if guard_puts || self.after.is_none() { vec![guard] } else { Vec::new() };
        let Some(value) = self.after.clone() else {
            return Change { delete: Some(key.clone()), guards, ..Change::default() };
        };
        let lease = self.before.as_ref().and_then(|kv| kv.lease).filter(|_| self.ttl.is_none());
        Change { ttl: self.ttl, guards, ..Change::put(key.clone(), value, lease) }
    }
}

/// The differences of some keys from what they should be.
#[derive(Debug)]
pub struct Plan {
    /// The revision at which the keys were compared.
    pub revision: Revision,
    /// The keys that were compared. They include those of all differences.
    pub scopes: Vec<Scope>,
    /// By key.
    pub differences: BTreeMap<Bytes, Difference>,
}

/// Why a plan may not be what was reviewed, or cannot be written. Nothing was written, except after
/// `Overlapped`, `Unconfirmed` and possibly `Call`.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ReviewError {
    /// A key has changed since the review.
    #[error("{}", describe(.0))]
    Changed(Box<KeyChange>),
    #[error("another client changed a key just before the write")]
    Conflict,
    /// The plan was written, although a key that it leaves alone changed between the check and the write.
    #[error("the changes were written at revision {written}, but {}, and stays so", describe(change))]
    Overlapped { written: Revision, change: Box<KeyChange> },
    /// The plan was written, but the history could not be read afterwards.
    #[error(
        "the changes were written at revision {written}, but the check for concurrent changes then failed: {}",
        source.message()
    )]
    Unconfirmed { written: Revision, source: Error },
    #[error("revision {reviewed} was lost when the cluster was restored from a backup of revision {backup}")]
    LostRevision { reviewed: Revision, backup: Revision },
    /// Changes since the review may be missing from the history.
    #[error(
        "cannot tell what has changed since revision {reviewed}, because the history begins after revision {begin}"
    )]
    HistoryTooShort { reviewed: Revision, begin: Revision },
    #[error("revision {revision} is in the future: the cluster is at revision {current}")]
    FutureRevision { revision: Revision, current: Revision },
    /// A put does not fit into a request together with its condition.
    #[error("cannot write key {} conditionally: {problem}", escape_key(key))]
    ValueTooLarge { key: Bytes, problem: String },
    #[error(transparent)]
    Call(#[from] Error),
}

fn describe(change: &KeyChange) -> String {
    let verb = match (&change.previous, &change.kv) {
        (None, _) => "created",
        (_, Some(_)) => "changed",
        (_, None) => "deleted",
    };
    let author = change.author.as_ref().map(|author| format!(" by {author}")).unwrap_or_default();
    format!("key {} was {verb}{author} at revision {}, after the review", escape_key(&change.key), change.revision)
}

/// Whether the key had neither a lease nor a TTL, before or after the change.
fn is_permanent(change: &KeyChange) -> bool {
    change.kv.iter().chain(&change.previous).any(|kv| kv.lease.is_none())
}

impl Plan {
    /// The number of keys with this action.
    #[must_use]
    pub fn count(&self, action: Action) -> usize {
        self.differences.values().filter(|difference| difference.action() == action).count()
    }

    /// The writes, whose puts overwrite whatever the keys have by then. A deletion spares a key that has changed.
    #[must_use]
    pub fn overwriting_changes(&self) -> Vec<Change> {
        self.changes(false)
    }

    /// Whether the [reviewed changes](Self::reviewed_changes) fit into one transaction.
    #[must_use]
    pub fn is_one_transaction(&self) -> bool {
        let changes = self.changes(true);
        first_batch(&changes).len() == changes.len()
    }

    /// The writes, provided that no key in the scopes was created, changed or deleted after the revision `reviewed`.
    /// Keys with a lease or a TTL come and go, so they count only if the plan writes them.
    ///
    /// Each write is conditional on its key, so a change after this check is not overwritten either. If one transaction
    /// has room for it, it is also conditional on the other keys that exist. A condition names a single key, so none
    /// can exclude a new key: call [`confirm`](Self::confirm) after the last write.
    ///
    /// # Errors
    /// [`ReviewError`], except `Conflict`, `Overlapped` and `Unconfirmed`.
    pub async fn reviewed_changes(&self, client: &Client, reviewed: Revision) -> Result<Vec<Change>, ReviewError> {
        let mut changes = self.changes(true);
        for change in &changes {
            change.check().map_err(|problem| {
                let key = change.put.as_ref().map(|(key, _)| key.clone()).unwrap_or_default();
                ReviewError::ValueTooLarge { key, problem }
            })?;
        }
        // Before the check, which then also covers these revisions.
        let guards = self.other_keys(client).await?;
        for scopes in self.scopes.chunks(READS_MAX) {
            let checks: Vec<_> = scopes.iter().map(|scope| self.check(client, scope, reviewed)).collect();
            try_join_all(checks).await?;
        }
        changes.push(Change { guards, ..Change::default() });
        let has_room = first_batch(&changes).len() == changes.len();
        if let (Some(others), Some(first)) = (changes.pop().filter(|_| has_room), changes.first_mut()) {
            first.guards.extend(others.guards);
        }
        Ok(changes)
    }

    /// Checks that no other permanent key in the scopes changed before the last of the
    /// [reviewed changes](Self::reviewed_changes) was written, at the revision `written`.
    ///
    /// # Errors
    /// [`ReviewError::Overlapped`] and [`ReviewError::Unconfirmed`].
    pub async fn confirm(&self, client: &Client, written: Revision) -> Result<(), ReviewError> {
        if written == self.revision.next() {
            return Ok(());
        }
        for scopes in self.scopes.chunks(READS_MAX) {
            let checks: Vec<_> = scopes.iter().map(|scope| self.confirm_scope(client, scope, written)).collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn confirm_scope(&self, client: &Client, scope: &Scope, written: Revision) -> Result<(), ReviewError> {
        let history = client.history_range(scope.range()).after_revision(self.revision).revision(written);
        let mut pages = history.consistency(Consistency::Linearizable).pages();
        while let Some(page) = pages.next().await.map_err(|source| ReviewError::Unconfirmed { written, source })? {
            let is_other = |change: &KeyChange| is_permanent(change) && !self.differences.contains_key(&change.key);
            if let Some(change) = page.changes.into_iter().find(is_other) {
                return Err(ReviewError::Overlapped { written, change: Box::new(change) });
            }
        }
        Ok(())
    }

    fn changes(&self, guard_puts: bool) -> Vec<Change> {
        let mut changes: Vec<_> =
            self.differences.iter().map(|(key, difference)| difference.change(key, guard_puts)).collect();
        // Keys that may expire come first, and deletes last: a renamed key is never missing under both names.
        changes.sort_by_key(|change| (change.delete.is_some(), change.lease.is_none()));
        changes
    }

    /// The permanent keys that the plan leaves alone, with their revisions; not all, if no transaction could hold them.
    async fn other_keys(&self, client: &Client) -> Result<Vec<(Bytes, Revision)>, Error> {
        let mut keys = Vec::new();
        if self.differences.is_empty() || self.scopes.len() as u64 > limits::TXN_OPERATIONS_MAX {
            return Ok(keys);
        }
        for scope in &self.scopes {
            let range = client.range(scope.range()).keys_only().limit(limits::TXN_OPERATIONS_MAX);
            let kvs = range.consistency(Consistency::Linearizable).await?.kvs.into_iter();
            let others = kvs.filter(|kv| kv.lease.is_none() && !self.differences.contains_key(&kv.key));
            keys.extend(others.map(|kv| (kv.key, kv.mod_revision)));
        }
        Ok(keys)
    }

    async fn check(&self, client: &Client, scope: &Scope, reviewed: Revision) -> Result<(), ReviewError> {
        // If this very plan was reviewed, the conditions of its writes suffice where there is no history.
        let needs_history = reviewed != self.revision;
        // A stale read may have made the plan older than the review.
        let since = reviewed.min(self.revision);
        let history = client.history_range(scope.range()).after_revision(since);
        let mut pages = history.consistency(Consistency::Linearizable).pages();
        let mut begin = Revision(0);
        while let Some(page) = pages.next().await? {
            if reviewed > page.header.revision {
                return Err(ReviewError::FutureRevision { revision: reviewed, current: page.header.revision });
            }
            if let Some(gap) = page.gaps.iter().find(|gap| gap.contains(reviewed)) {
                return Err(ReviewError::LostRevision { reviewed, backup: gap.after_revision });
            }
            let counts = |change: &KeyChange| is_permanent(change) || self.differences.contains_key(&change.key);
            if let Some(change) = page.changes.into_iter().find(counts) {
                return Err(ReviewError::Changed(Box::new(change)));
            }
            begin = page.begin.revision;
        }
        if begin > since && needs_history { Err(ReviewError::HistoryTooShort { reviewed, begin }) } else { Ok(()) }
    }
}
