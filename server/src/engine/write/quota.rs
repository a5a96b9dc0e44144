//! The storage quota, `store.max_bytes`. A store at its quota accepts no command that would make it larger. All other
//! commands are accepted, so that keys can be deleted.
//!
//! Commands are rejected before they are proposed, not when they are applied: members need not agree on the quota, and
//! every command in the log is applied, even one that was in flight when the store reached the quota.

use std::sync::atomic::Ordering;

use d_engine_proto::LeaseId;
use d_engine_proto::v1::command::Command;

use crate::engine::{Engine, EngineError};
use crate::state_machine::kv::{KeyAccess, Store, any_key_access};
use crate::storage::versions::KeyVersion;

impl Engine {
    /// Sets the quota, in bytes as [`Store::bytes`] counts them; 0 means no quota, which is the default.
    pub(crate) fn set_storage_quota(&self, bytes_max: u64) {
        self.inner.store_bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// The quota; 0: there is none.
    pub(in crate::engine) fn store_bytes_max(&self) -> u64 {
        self.inner.store_bytes_max.load(Ordering::Relaxed)
    }

    /// Whether writes have to pass [`check_quota_and_headroom`](Self::check_quota_and_headroom). Called before every
    /// write.
    pub(crate) fn is_near_storage_limit(&self) -> bool {
        self.is_over_quota() || self.inner.headroom.may_reject_writes()
    }

    pub(in crate::engine) fn is_over_quota(&self) -> bool {
        let max = self.store_bytes_max();
        max != 0 && self.inner.kv.bytes() >= max
    }

    /// Whether to report the quota alarm. After an operator has disarmed it, it stays off until a write is rejected
    /// again.
    pub(crate) fn is_quota_alarm_raised(&self) -> bool {
        self.is_over_quota() && !self.inner.alarm_disarmed.load(Ordering::Relaxed)
    }

    /// Disarms the alarm, and returns whether it was on.
    pub(crate) fn disarm_quota_alarm(&self) -> bool {
        self.is_quota_alarm_raised() && !self.inner.alarm_disarmed.swap(true, Ordering::Relaxed)
    }

    /// Rejects a command that would grow a store at its quota, or for which a voter has no disk space or memory.
    pub(in crate::engine) fn check_quota_and_headroom(&self, command: &Command) -> Result<(), EngineError> {
        self.check_quota(command)?;
        self.inner.headroom.admit(command)
    }

    /// Rejects a command that would grow a store at its quota.
    pub(in crate::engine) fn check_quota(&self, command: &Command) -> Result<(), EngineError> {
        if self.is_over_quota() && self.inner.kv.with_store(|store| may_grow_store(store, command)) {
            self.inner.alarm_disarmed.store(false, Ordering::Relaxed);
            return Err(EngineError::StoreFull { bytes: self.inner.kv.bytes(), max: self.store_bytes_max() });
        }
        Ok(())
    }
}

/// Whether a command may make the store larger: it grants a lease, creates a key, or gives a key a longer value or a
/// lease that it lacks.
///
/// Any other put is accepted at the quota. So a client that has won a client-side leader election can still rewrite its
/// key, and a retried put still gets the response to its first attempt. Opening a session is accepted too, because a
/// client needs one to delete keys, and sessions have their own limit.
pub(in crate::engine) fn may_grow_store(store: &Store, command: &Command) -> bool {
    let grows = |access: KeyAccess<'_>| match access {
        KeyAccess::Put { key, value, lease, ttl_ms } => {
            put_grows_store(store, key, value, lease) || (ttl_ms != 0 && !store.key_has_ttl(key))
        }
        // An existing counter grows by a few digits at most.
        KeyAccess::Increment { key, .. } => store.current_version(key).is_none(),
        KeyAccess::Read(_) | KeyAccess::Delete(_) => false,
    };
    matches!(command, Command::LeaseGrant(_)) || any_key_access(command, grows)
}

fn put_grows_store(store: &Store, key: &[u8], value: &[u8], lease: u64) -> bool {
    let grows = |old: &KeyVersion| value.len() > old.value().len() || (lease != 0 && old.lease == LeaseId(0));
    store.current_version(key).is_none_or(grows)
}
