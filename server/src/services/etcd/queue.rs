//! Queues for locks and leaderships. Each client has a key of its own below the name, attached to a lease; the client
//! whose key was created first holds the lock. etcd's own client libraries do the same, so all of them exclude each
//! other.

use bytes::Bytes;
use d_engine_proto::v1::compare::Relation;
use d_engine_proto::v1::{self, SelectionOrder, plan_check::Target, plan_result::Result as Outcome, plan_step::Step};
use d_engine_proto::{ErrorCode, LeaseId};
use tonic::Status;

use super::Call;
use super::error::{LEASE_NOT_FOUND, STOPPED, status, to_status};
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::CALL_TIMEOUT_DEFAULT;
use crate::watch::{Lane, Update};

/// Time to live of the lease that a caller without one is granted. Nobody renews it.
const LEASE_TTL_MS: u64 = 60_000;

/// A place in a queue. It is given up when this is dropped before [`keep`](Self::keep), because the client is gone
/// then.
pub(super) struct Place {
    engine: Engine,
    name: Bytes,
    pub(super) key: Bytes,
    /// The revision that created the key.
    pub(super) revision: u64,
    pub(super) lease: LeaseId,
    /// The revision at which this call wrote the key. A later call with the same lease writes the key again.
    asked: u64,
    kept: bool,
}

impl Drop for Place {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.kept, tokio::runtime::Handle::try_current()) {
            let leave = if_still(&self.key, Target::ModRevision(self.asked.cast_signed()), delete(&self.key));
            // An earlier call with the same lease may have been told that it holds the lock.
            let plan = if self.asked > self.revision { unless_first(&self.name, self.revision, leave) } else { leave };
            let engine = self.engine.trusted();
            // Should it fail, the key ends with its lease.
            runtime.spawn(async move { engine.plan(plan, step_deadline()).await.map(drop) });
        }
    }
}

impl Place {
    /// Writes the key of the lease in the queue for `name`.
    async fn take(engine: Engine, name: Bytes, lease: u64, value: Bytes) -> Result<Self, EngineError> {
        let key = Bytes::from([&prefix(&name)[..], format!("{lease:x}").as_bytes()].concat());
        let put = Step::Put(v1::PlanPut { key: key.clone(), value, lease, ..v1::PlanPut::default() });
        let step = |step| v1::PlanStep { step: Some(step) };
        let mut plan = if_created(&key, 0, put.clone());
        plan.otherwise.push(step(put));
        let (header, reply) = engine.plan(plan, step_deadline()).await?;
        let asked = header.map_or(0, |header| header.revision);
        let found = reply.results.into_iter().find_map(|result| match result.result {
            Some(Outcome::Select(selected)) => selected.kvs.into_iter().next(),
            _ => None,
        });
        let revision = found.map_or(asked, |found| found.create_revision);
        Ok(Self { engine, name, key, revision, lease: LeaseId(lease), asked, kept: false })
    }

    /// As [`take`](Self::take), for a caller without a lease. A request that fails leaves no lease behind.
    async fn take_with_new_lease(engine: Engine, name: Bytes, value: Bytes) -> Result<Self, EngineError> {
        // Before the grant, so that a denied request changes nothing. The lease's ID may name any key of the queue.
        let any_key = Step::Delete(v1::PlanDeletion { range: created(&name, None).range, return_previous: true });
        let plan = v1::Plan { then: vec![v1::PlanStep { step: Some(any_key) }], ..v1::Plan::default() };
        engine.permit_plan(&plan, step_deadline()).await?;
        let grant = v1::LeaseGrantRequest { ttl_ms: LEASE_TTL_MS, lease: 0, session: None };
        let lease = engine.grant_lease_anywhere(grant, step_deadline()).await?.lease;
        let place = Self::take(engine.clone(), name, lease, value).await;
        if place.is_err() {
            // Should this fail too, the lease expires.
            let _ =
                engine.revoke_lease_anywhere(v1::LeaseRevokeRequest { lease, session: None }, step_deadline()).await;
        }
        place
    }

    pub(super) fn keep(mut self) {
        self.kept = true;
    }
}

/// Deadline of one step. The time between two steps is not limited.
pub(super) fn step_deadline() -> Deadline {
    Deadline::now() + CALL_TIMEOUT_DEFAULT
}

/// A read's header and what it found, as they are.
pub(super) fn as_is(
    header: Option<v1::ResponseHeader>,
    selected: v1::Selected,
) -> (Option<v1::ResponseHeader>, v1::Selected) {
    (header, selected)
}

/// The prefix of the keys of all clients in the queue for `name`.
fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Selects the key in the queue for `name` that was created first, or last up to a revision.
pub(super) fn created(name: &[u8], up_to: Option<u64>) -> v1::Selection {
    let start = prefix(name);
    // The first key after those with the prefix: `0` follows the slash.
    let end = [name, b"0"].concat();
    v1::Selection {
        range: Some(v1::KeyRange { start: start.into(), end: end.into() }),
        order: SelectionOrder::CreateRevision.into(),
        descending: up_to.is_some(),
        limit: 1,
        create_revision_max: up_to.map_or(0, u64::cast_signed),
        ..v1::Selection::default()
    }
}

pub(super) fn one(key: &Bytes) -> Option<v1::KeyRange> {
    Some(super::translate::keys(key, &Bytes::new()))
}

pub(super) fn delete(key: &Bytes) -> Step {
    Step::Delete(v1::PlanDeletion { range: one(key), return_previous: false })
}

/// Executes a step if a key still has this create revision; 0: if there is no such key. Otherwise reads the key.
pub(super) fn if_created(key: &Bytes, revision: u64, step: Step) -> v1::Plan {
    if_still(key, Target::CreateRevision(revision.cast_signed()), step)
}

fn if_still(key: &Bytes, target: Target, step: Step) -> v1::Plan {
    let check = v1::PlanCheck { range: one(key), target: Some(target), ..v1::PlanCheck::default() };
    let read = Step::Select(v1::Selection { range: one(key), ..v1::Selection::default() });
    let steps = |step| vec![v1::PlanStep { step: Some(step) }];
    v1::Plan { checks: vec![check], then: steps(step), otherwise: steps(read) }
}

/// Executes a plan if any key in the queue for `name` was created before this revision.
fn unless_first(name: &[u8], revision: u64, plan: v1::Plan) -> v1::Plan {
    let target = Some(Target::CreateRevision(revision.cast_signed() - 1));
    let check = v1::PlanCheck { range: created(name, None).range, relation: Relation::Greater.into(), target };
    let otherwise = vec![v1::PlanStep { step: Some(Step::Plan(plan)) }];
    v1::Plan { checks: vec![check], then: Vec::new(), otherwise }
}

impl Call {
    /// Takes a place in the queue for `name`, or returns the one that the lease already has.
    pub(super) async fn take_place(&self, name: &Bytes, lease: i64, value: Bytes) -> Result<Place, Status> {
        let lease = match lease {
            0 => None,
            lease => Some(lease.cast_unsigned()),
        };
        let (engine, name) = (self.engine.clone(), name.clone());
        // In a task, so that it is completed even if the caller goes away; the place is then given up when it is
        // dropped.
        let taking = tokio::spawn(async move {
            match lease {
                None => Place::take_with_new_lease(engine, name, value).await,
                Some(lease) => Place::take(engine, name, lease, value).await,
            }
        });
        taking.await.map_err(|_| status(STOPPED))?.map_err(to_status)
    }

    /// Returns once all earlier keys are gone, with the header of that moment.
    pub(super) async fn wait_for_turn(&self, name: &[u8], place: &Place) -> Result<Option<v1::ResponseHeader>, Status> {
        loop {
            let before = created(name, Some(place.revision.saturating_sub(1)));
            let (header, mut found) =
                self.engine.select(before, true, step_deadline(), as_is).await.map_err(to_status)?;
            let Some(last) = found.kvs.pop() else { break };
            let from_revision = header.map_or(0, |header| header.revision) + 1;
            self.until_deleted(&last.key, from_revision).await?;
        }
        let own = v1::Selection { range: one(&place.key), ..v1::Selection::default() };
        let (header, own) = self.engine.select(own, true, step_deadline(), as_is).await.map_err(to_status)?;
        // Its lease may have ended meanwhile.
        if own.count == 0 { Err(status(LEASE_NOT_FOUND)) } else { Ok(header) }
    }

    /// May return too early: the caller looks again.
    async fn until_deleted(&self, key: &Bytes, from_revision: u64) -> Result<(), Status> {
        let create = v1::WatchCreate { range: one(key), from_revision, no_puts: true, ..v1::WatchCreate::default() };
        let mut watch = match self.engine.watch_in(&create, &Lane::default()) {
            Ok(watch) => watch,
            // Compacted since.
            Err(EngineError::Refused(_)) => return Ok(()),
            Err(error) => return Err(to_status(error)),
        };
        loop {
            match watch.next().await {
                Some(Ok(Update::Bookmark(_))) => {}
                Some(Err(error)) if error.code() != ErrorCode::Compacted => return Err(to_status(error.into())),
                _ => return Ok(()),
            }
        }
    }
}
