//! The invariants of the store between log entries. If a node continued after a violation, replicas could diverge.

use bytes::Bytes;
use d_engine_proto::{LeaseId, Revision, limits};

use super::store::Store;
use crate::state_machine::StoreTime;
use crate::storage::versions::{KeyVersion, RecordKey};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvariantViolation {
    #[error("the compacted revision is ahead of the current one")]
    CompactedAhead,
    #[error("key \"{}\" breaks the rule: {rule}", key.escape_ascii())]
    Key { key: Bytes, rule: &'static str },
    /// A lease, session, user or role breaks a rule, or its on-disk record cannot be decoded.
    #[error("{key:?} breaks the rule: {message}")]
    Record { key: RecordKey, message: String },
    /// The leases disagree with their indexes or totals: for example, an expiry deadline or an attached key refers to a
    /// lease that does not exist.
    #[error("a lease is missing to which a key or a deadline belongs")]
    LeaseMissing,
    /// The sessions as a whole disagree with their deadlines or their byte total, or there are too many.
    #[error("the session table is inconsistent, or has too many sessions")]
    SessionTable,
}

impl Store {
    pub(super) fn validate(&self) -> Result<(), InvariantViolation> {
        if self.compacted() > self.revision() {
            return Err(InvariantViolation::CompactedAhead);
        }
        let mut previous: Option<&KeyVersion> = None;
        let mut leased_key_count = 0;
        for version in self.keys.iter() {
            let violation = |rule| Err(InvariantViolation::Key { key: version.to_bytes().0, rule });
            let ordered = version.create_revision <= version.mod_revision && version.mod_revision <= self.revision();
            if version.create_revision == Revision(0) || !ordered {
                return violation("0 < create revision <= mod revision <= the store's revision");
            }
            // A revision changes a key at most once, so there cannot be more changes than revisions since the creation.
            if version.version == 0 || version.version - 1 > version.mod_revision.get() - version.create_revision.get()
            {
                return violation("1 <= version <= mod revision - create revision + 1");
            }
            if version.key().is_empty() || version.key().len() as u64 > limits::KEY_BYTES_MAX {
                return violation("a key's length is within its bounds");
            }
            if previous.is_some_and(|previous| previous.key() >= version.key()) {
                return violation("keys ascend");
            }
            if version.lease != LeaseId(0) {
                if !self.leases.contains(version.lease) || !self.leases.is_attached(version.lease, version.key()) {
                    return violation("a leased key is known to its lease");
                }
                leased_key_count += 1;
            }
            previous = Some(version);
        }
        if self.leases.attached_count() != leased_key_count {
            return Err(InvariantViolation::LeaseMissing);
        }
        let now = StoreTime(self.state.store_time);
        self.leases.validate(now, self.state.last_lease)?;
        self.sessions.validate(now, self.state.last_session)?;
        self.auth_store.validate()
    }
}
