//! What the holders of leases, locks, leaderships and runs believe, checked after every step.
//!
//! Two holders at once need bad luck besides a bug. So a run checks what rules them out: a holder was first in its queue,
//! and believes in its hold only for as long as the cluster must keep it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_client::{FencingToken, HoldState, LeaseId, LossReason};

use super::users;
use crate::clock;
use crate::cluster::Cluster;
use crate::oracle::{Cause, Oracle, expect};

/// A hold's state, and how long it is certain to last.
type Belief = (HoldState, Duration);

pub(super) struct Holder {
    pub(super) lease: u64,
    place: Option<QueueEntry>,
    acquired: Duration,
    may_lose_permission: bool,
    /// `None` once the application has dropped its handle.
    belief: Box<dyn Fn() -> Option<Belief>>,
}

/// A holder's key in a queue.
pub(super) struct QueueEntry {
    pub(super) key: Bytes,
    pub(super) token: FencingToken,
    /// `None` for the run of a job, which does not wait for the keys of finished runs.
    pub(super) permits: Option<u32>,
}

impl QueueEntry {
    fn check_turn(&self, oracle: &Oracle, holders: &[Holder]) -> Result<(), String> {
        let (Self { key, token, permits }, created) = (self, self.token.revision.get());
        if oracle.at(created)?.and_then(|mut keys| keys.remove(key)).is_none_or(|kv| kv.create_revision != created) {
            return Err(format!("the fencing token {token} is not the revision that created {key:?}"));
        }
        expect("the epoch of a fencing token", &token.epoch.get(), &oracle.epoch)?;
        expect("a fencing token, printed and parsed", &token.to_string().parse(), &Ok(*token))?;
        let queue = &key[..=key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        let earlier =
            oracle.state().keys.values().filter(|kv| kv.key.starts_with(queue) && kv.create_revision < created);
        if *permits == Some(2) && earlier.clone().any(|kv| !kv.value.starts_with(b"d-engine semaphore, 2 permits")) {
            return Err(format!("{key:?} holds a permit beside the claimant of a lock"));
        }
        let is_held =
            |lease| holders.iter().any(|it| it.lease == lease && matches!((it.belief)(), Some((HoldState::Held, _))));
        match earlier.filter(|kv| permits.is_some() || is_held(kv.lease)).count() {
            earlier if earlier < permits.unwrap_or(1) as usize => Ok(()),
            earlier => Err(format!("{key:?} is held, although {earlier} claimants are before it")),
        }
    }
}

impl Holder {
    /// Checks the holder for as long as its `handle` lives, and lets other actions use its lease.
    pub(super) fn add<T: 'static>(
        cluster: &Cluster,
        lease: LeaseId,
        place: Option<QueueEntry>,
        handle: &Rc<T>,
        ask: fn(&T) -> Belief,
    ) {
        cluster.check(|oracle| {
            place.as_ref().map_or(Ok(()), |place| place.check_turn(oracle, &cluster.workload.holders.borrow()))
        });
        let (lease, handle) = (lease.get(), Rc::downgrade(handle));
        let belief = Box::new(move || handle.upgrade().map(|handle| ask(&handle)));
        let (acquired, may_lose_permission) = (clock::elapsed(), users::is_restricted(cluster));
        cluster.workload.holders.borrow_mut().push(Self { lease, place, acquired, may_lose_permission, belief });
        cluster.workload.leases.borrow_mut().push(lease);
    }

    pub(super) fn exists(&self) -> bool {
        (self.belief)().is_some()
    }

    pub(super) fn check(&self, oracle: &mut Oracle) -> Result<(), String> {
        let Some((state, remaining)) = (self.belief)() else { return Ok(()) };
        let deletion = self.place.as_ref().and_then(|place| oracle.deletion(&place.key, place.token.revision.get()));
        let (lifetime, until) = (oracle.leases.get(self.lease)?, clock::elapsed() + remaining);
        let is_justified = match state {
            HoldState::Held => {
                lifetime.promise(until)?;
                // The renewals of a claimant that still waits do not check its key.
                let is_confirmed = deletion.is_none_or(|it| until <= it.time.max(self.acquired) + lifetime.ttl);
                let was_released = deletion.or(lifetime.end).is_some_and(|end| end.cause == Cause::Recipe);
                !remaining.is_zero() && is_confirmed && !was_released
            }
            HoldState::Lost(LossReason::Revoked) => lifetime.end.is_some(),
            HoldState::Lost(LossReason::KeyDeleted) => deletion.is_some(),
            HoldState::Lost(LossReason::PermissionLost) => self.may_lose_permission,
            HoldState::Released | HoldState::Lost(LossReason::Expired | LossReason::ClientClosed) => true,
            _ => false,
        };
        if is_justified {
            return Ok(());
        }
        let (lease, end) = (self.lease, lifetime.end);
        Err(format!(
            "the hold of lease {lease} is {state:?} until {until:?}; the end of its lease: {end:?}, and of its key: {deletion:?}"
        ))
    }
}
