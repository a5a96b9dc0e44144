//! Mirrors etcd's leases: each has a counterpart with the same id in the cluster, which the import keeps alive, because
//! etcd's clients renew only the lease in etcd.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use d_engine_client::{Client, ErrorKind, LeaseId};
use d_engine_proto::limits;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::source::Source;
use crate::failure::Failure;

/// Calls at once.
const CALLS_MAX: usize = 64;
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Leases {
    client: Client,
    source: Rc<Source>,
    /// By etcd's id.
    known: Rc<RefCell<BTreeMap<i64, MirroredLease>>>,
}

#[derive(Clone, Copy)]
struct MirroredLease {
    id: LeaseId,
    ttl: Duration,
    renewed: Instant,
}

impl Leases {
    pub(super) fn new(client: Client, source: Rc<Source>) -> Self {
        Self { client, source, known: Rc::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.known.borrow().len()
    }

    /// Revokes all leases of the cluster, which deletes their keys; returns how many had keys.
    pub(super) async fn clear(&self) -> Result<u64, Failure> {
        self.known.borrow_mut().clear();
        let found = self.client.leases().all().await?;
        let calls = stream::iter(found).map(|lease| self.revoke(lease.lease));
        calls.buffer_unordered(CALLS_MAX).try_fold(0, async |all, deleted| Ok(all + u64::from(deleted > 0))).await
    }

    /// The counterpart of a lease of etcd; `None` if that lease has ended, in which case a deletion of its keys
    /// follows.
    pub(super) async fn counterpart(&self, lease: i64) -> Result<Option<LeaseId>, Failure> {
        if let Some(kept) = self.known.borrow().get(&lease) {
            return Ok(Some(kept.id));
        }
        let Some(ttl) = self.source.time_to_live(lease).await? else { return Ok(None) };
        let ttl = ttl.clamp(Duration::from_secs(1), Duration::from_millis(limits::LEASE_TTL_MS_MAX));
        let renewed = Instant::now();
        let grant = self.client.grant_lease(ttl);
        // A negative id cannot be kept: the cluster assigns another one, which no client renews after the import.
        let id = match u64::try_from(lease).map(LeaseId) {
            Ok(id) => match grant.id(id).await {
                Ok(_) => id,
                // Another key of this lease was written at the same time.
                Err(error) if error.kind() == ErrorKind::LeaseExists => id,
                Err(error) => return Err(error.into()),
            },
            Err(_) => grant.await?.lease,
        };
        let kept = *self.known.borrow_mut().entry(lease).or_insert(MirroredLease { id, ttl, renewed });
        if kept.id != id {
            // Another key of this lease, whose id is negative, was written at the same time.
            self.revoke(id).await?;
        }
        Ok(Some(kept.id))
    }

    /// Grants counterparts of leases that have no keys yet, and revokes those whose lease and keys are gone.
    pub(super) async fn reconcile(&self) -> Result<(), Failure> {
        let there = self.source.leases().await?;
        let known = self.known.borrow().clone();
        let new = there.iter().filter(|lease| !known.contains_key(lease)).copied();
        let opened = stream::iter(new).map(async |lease| self.counterpart(lease).await.map(drop));
        opened.buffer_unordered(CALLS_MAX).try_collect::<()>().await?;
        for (lease, kept) in known.into_iter().filter(|(lease, _)| !there.contains(lease)) {
            match self.client.lease_time_to_live(kept.id).await {
                // The deletion of its keys is still on its way.
                Ok(left) if left.key_count > 0 => continue,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => {}
                Err(error) => return Err(error.into()),
            }
            self.known.borrow_mut().remove(&lease);
            self.revoke(kept.id).await?;
        }
        Ok(())
    }

    /// Renews each lease in time. Returns only when one has expired that should not have, with the reason.
    pub(super) async fn keep(&self) -> Result<String, Failure> {
        loop {
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            if !self.renew(|kept| kept.renewed.elapsed() > kept.ttl / 3).await? {
                return Ok("a lease expired in d-engine".to_owned());
            }
        }
    }

    /// Renews every lease, due or not. Returns whether all of them were alive.
    pub(super) async fn renew_all(&self) -> Result<bool, Failure> {
        self.renew(|_| true).await
    }

    /// Returns whether all leases that were due were alive.
    async fn renew(&self, is_due: impl Fn(&MirroredLease) -> bool) -> Result<bool, Failure> {
        let due: Vec<_> = self
            .known
            .borrow()
            .iter()
            .filter(|(_, kept)| is_due(kept))
            .map(|(lease, kept)| (*lease, kept.id))
            .collect();
        let renewals = stream::iter(due).map(async |(lease, id)| {
            let renewed = Instant::now();
            let answer = self.client.renew_lease(id).await;
            let mut known = self.known.borrow_mut();
            match (answer, known.get_mut(&lease)) {
                // Revoked here meanwhile.
                (_, None) => Ok(true),
                (Ok(_), Some(kept)) => {
                    kept.renewed = renewed;
                    Ok(true)
                }
                (Err(error), Some(_)) if error.kind() == ErrorKind::LeaseNotFound => Ok(false),
                (Err(error), Some(_)) => Err(Failure::from(error)),
            }
        });
        renewals.buffer_unordered(CALLS_MAX).try_fold(true, async |all, alive| Ok(all && alive)).await
    }

    /// Returns how many keys were deleted with it.
    async fn revoke(&self, lease: LeaseId) -> Result<u64, Failure> {
        match self.client.revoke_lease(lease).await {
            Ok(revoked) => Ok(revoked.deleted),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(0),
            Err(error) => Err(error.into()),
        }
    }
}
