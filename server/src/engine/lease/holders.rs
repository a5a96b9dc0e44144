//! Lease renewals with a *holder check*: the leader also checks that a lock's key still belongs to its *holder*, the
//! client that has acquired the lock. The key is attached to the holder's lease. The result is `Confirmed` (the client
//! still holds the lock), `Superseded` (see below), or `Unspecified` (the key is gone or was not checked, so the client
//! must read the key itself).
//!
//! The leader does the check, because a lagging follower would keep confirming a deleted key. The leader's store can
//! lag behind its log too, so the leader confirms no key that an unapplied command may delete or detach from its lease.
//!
//! A key alone does not identify its holder: a cluster that is restored from an older copy of its data assigns the same
//! lease IDs and revisions again. For example, in a cluster of one node:
//! ```text
//! client A    holds the lock's key name/…07, created at revision 5, with lease 7
//! the node    restarts from an older copy of its disk, which has neither that key nor that lease
//! client B    gets lease 7 and revision 5 again, and so the same key
//! ```
//! So each holder sends a random nonce, and its *lock age*: the time since it requested the lock. Of two holders with
//! the same key but different nonces, the leader confirms only the one with the lower lock age (B), and responds to the
//! other (A) with `Superseded`.

use std::collections::HashMap;
use std::time::Duration;

use d_engine_proto::LeaseId;
use d_engine_proto::v1::{self, HolderState};
use prost::Message;

use super::keeper::SWEEP_THRESHOLD_MIN;
use crate::clock::Moment;
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{
    KeyAccess, KeyInterval, KeyOrRange, KeyPermission, RequiredPermission, Store, any_key_access, key_of_put,
};

/// How often a follower forwards renewals, in microseconds. The period must divide one second evenly.
const BATCH_PERIOD_US: u32 = 50_000;
/// Renewals of leases with a shorter TTL are forwarded without waiting for a batch.
const BATCHED_TTL_MIN: Duration = Duration::from_secs(5);
/// How long a holder check waits for committed entries to be applied, which is cheaper than searching them for
/// deletions of the key.
const APPLY_TIMEOUT: Duration = Duration::from_millis(10);

/// The last holder that this node has confirmed for each lease.
#[derive(Default)]
pub(in crate::engine) struct LockHolders {
    by_lease: HashMap<LeaseId, Holder>,
    /// Above this many holders, those whose leases have ended are dropped.
    sweep_threshold: usize,
}

struct Holder {
    create_revision: u64,
    nonce: u64,
    /// The time from the holder's request for the lock until `checked_at`.
    lock_age: Duration,
    checked_at: Moment,
}

impl LockHolders {
    /// Decides whether `holder` still holds its lock.
    fn check(&mut self, store: &Store, lease: LeaseId, holder: &v1::LockHolder, now: Moment) -> HolderState {
        let &v1::LockHolder { create_revision, nonce, age_ms, .. } = holder;
        let stored = store.current_version(&holder.key);
        let stored = stored.filter(|stored| stored.lease == lease && stored.create_revision.get() == create_revision);
        // The value is compared only in the key's first version: a client that uses the lock for leader election may
        // have replaced the value since (etcd's `Proclaim`).
        let is_holders_key = stored.is_some_and(|stored| stored.version > 1 || holder.value == stored.value());
        if !is_holders_key {
            return HolderState::Unspecified;
        }
        let lock_age = Duration::from_millis(age_ms);
        // `holder` is superseded if another client was confirmed for the same key, and requested the lock no earlier
        // than `holder` did. The sum is that other client's lock age as of `now`.
        if let Some(last_confirmed) = self.by_lease.get(&lease)
            && last_confirmed.create_revision == create_revision
            && last_confirmed.nonce != nonce
            && last_confirmed.lock_age.saturating_add(now.since(last_confirmed.checked_at)) <= lock_age
        {
            return HolderState::Superseded;
        }
        self.by_lease.insert(lease, Holder { create_revision, nonce, lock_age, checked_at: now });
        if self.by_lease.len() > self.sweep_threshold {
            self.by_lease.retain(|lease, _| store.lease(*lease).is_some());
            self.sweep_threshold = SWEEP_THRESHOLD_MIN.max(2 * self.by_lease.len());
        }
        HolderState::Confirmed
    }
}

pub(in crate::engine) fn leases_of(renewals: &[v1::Renewal]) -> Vec<u64> {
    renewals.iter().map(|renewal| renewal.lease).collect()
}

/// A renewal that checks no holder. Its `id`, which matches a result to its renewal, is the lease ID.
pub(in crate::engine) fn renewal_without_holder(lease: u64) -> v1::Renewal {
    v1::Renewal { id: lease, lease, holder: None }
}

impl Engine {
    /// Renews leases and checks their holders. Must be called on the leader.
    pub(in crate::engine) async fn renew_and_check_lock_holders(
        &self,
        mut renewals: Vec<v1::Renewal>,
        deadline: Deadline,
    ) -> Result<Vec<v1::RenewalResult>, EngineError> {
        let ttls_ms = self.renew_as_leader(&leases_of(&renewals), deadline).await?;
        self.drop_unauthorized_holder_checks(&mut renewals);
        // A follower may apply a committed deletion before the leader does, and clients may already have read the
        // result there. So wait briefly until this node has applied every entry that it has announced to followers as
        // committed.
        let wait_result = tokio::time::timeout(APPLY_TIMEOUT, self.inner.consensus.confirm_read_by_lease()).await;
        // If the wait failed or the leader lease has expired (`None`), search the unapplied commands for deletions
        // instead. The store is read only afterwards, so that a deletion is found either in the log or in the store.
        let is_store_current = matches!(wait_result, Ok(Ok(Some(_))));
        if !is_store_current {
            self.inner
                .consensus
                .for_each_unapplied_command(|command| drop_holder_checks_affected_by(command, &mut renewals));
        }
        let (store, mut holders, now) = (self.inner.kv.current(), self.inner.lock_holders.lock(), Moment::now());
        let results = renewals.into_iter().zip(ttls_ms).map(|(v1::Renewal { id, lease, holder }, ttl_ms)| {
            let checked = holder.map(|holder| holders.check(&store, LeaseId(lease), &holder, now));
            let holder_state = checked.unwrap_or(HolderState::Unspecified);
            // A caller that may not renew these leases has already got an error from `renew_as_leader`.
            v1::RenewalResult { id, ttl_ms, denied: false, holder: holder_state.into() }
        });
        Ok(results.collect())
    }

    /// On a follower, sleeps until the next multiple of `BATCH_PERIOD_US`, so that the renewals of all its clients are
    /// forwarded in one packet. Does not sleep if any of the leases has a short TTL.
    pub(super) async fn wait_for_next_batch(&self, renewals: &[v1::Renewal]) {
        let can_wait = |store: &Store, renewal: &v1::Renewal| {
            store.lease(LeaseId(renewal.lease)).is_some_and(|lease| lease.ttl >= BATCHED_TTL_MIN)
        };
        if !self.is_leader() && self.inner.kv.with_store(|store| renewals.iter().all(|it| can_wait(store, it))) {
            let passed_us = self.inner.started.elapsed().subsec_micros() % BATCH_PERIOD_US;
            tokio::time::sleep(Duration::from_micros((BATCH_PERIOD_US - passed_us).into())).await;
        }
    }

    /// A holder check reveals the value of a key, and can get the real holder marked as superseded. So the check is
    /// dropped unless the caller may both read and write the key.
    pub(super) fn drop_unauthorized_holder_checks(&self, renewals: &mut [v1::Renewal]) {
        let is_denied = |permission, key: &[u8]| {
            self.authorize_requirement(RequiredPermission::Keys(permission, KeyOrRange::One(key))).is_err()
        };
        for renewal in renewals {
            renewal.holder.take_if(|holder| {
                is_denied(KeyPermission::Read, &holder.key) || is_denied(KeyPermission::Write, &holder.key)
            });
        }
    }
}

/// Removes the holder check from each renewal, so that the holder is not confirmed, if an encoded command may delete
/// the holder's key or detach it from its lease.
fn drop_holder_checks_affected_by(command: &[u8], renewals: &mut [v1::Renewal]) {
    let is_lock_key = |key: &[u8]| renewals.iter().filter_map(|it| it.holder.as_ref()).any(|holder| holder.key == key);
    // Most commands are puts of other keys, and decoding would copy their values.
    if key_of_put(command).is_some_and(|key| !is_lock_key(key)) {
        return;
    }
    let Ok(v1::Command { command: Some(command), .. }) = v1::Command::decode(command) else { return };
    for v1::Renewal { lease: holder_lease, holder, .. } in renewals {
        holder.take_if(|holder| {
            any_key_access(&command, |access| match access {
                KeyAccess::Delete(KeyOrRange::One(key)) => holder.key == key,
                KeyAccess::Delete(KeyOrRange::Range(range)) => KeyInterval::from(range.clone()).contains(&holder.key),
                KeyAccess::Put { key, lease, .. } => holder.key == key && lease != *holder_lease,
                KeyAccess::Read(_) | KeyAccess::Increment { .. } => false,
            })
        });
    }
}
