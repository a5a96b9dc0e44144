//! Wait queues for locks and elections. To wait for the lock or election `name`, a client writes the key
//! `name/LEASE_ID`, attached to its lease. The client whose key has the lowest create revision holds the lock. etcd's
//! client libraries use the same keys, so a lock taken through such a library and a lock taken through this service
//! are mutually exclusive.

use bytes::Bytes;
use d_engine_proto::v1::compare::Relation;
use d_engine_proto::v1::{
    self, SelectionOrder, plan_check::Target, plan_result::Result as StepResult, plan_step::Step,
};
use d_engine_proto::{ErrorCode, LeaseId};
use tokio::time::Instant;
use tonic::Status;

use super::RequestContext;
use super::error::{LEASE_NOT_FOUND, STOPPED, etcd_status, to_status};
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::CALL_TIMEOUT_DEFAULT;
use crate::watch::{Update, VersionReadLimit};

/// The TTL of the lease that is granted to a caller without one. That lease is never renewed.
const LEASE_TTL_MS: u64 = 60_000;

/// A client's key in a queue. Dropping it before [`cancel_delete_on_drop`](Self::cancel_delete_on_drop) deletes the
/// key, because the client has disconnected or its request has failed.
pub(super) struct QueueEntry {
    engine: Engine,
    name: Bytes,
    pub(super) key: Bytes,
    /// The revision that created the key.
    pub(super) create_revision: u64,
    pub(super) lease: LeaseId,
    /// The revision at which this request wrote the key. A later request with the same lease writes the key again.
    mod_revision: u64,
    /// Whether the key stays in the queue when this entry is dropped.
    is_kept: bool,
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_kept, tokio::runtime::Handle::try_current()) {
            // The comparison leaves the key alone if a later request has rewritten it.
            let delete_own_key =
                if_matches(&self.key, Target::ModRevision(self.mod_revision.cast_signed()), delete_key_step(&self.key));
            // An earlier request with the same lease may have acquired the lock, and must keep it. So a key that this
            // request only rewrote is deleted only if it is not the oldest in the queue.
            let plan = if self.mod_revision > self.create_revision {
                if_older_key_exists(&self.name, self.create_revision, delete_own_key)
            } else {
                delete_own_key
            };
            let engine = self.engine.with_all_permissions();
            // If this fails, the key is deleted when its lease ends.
            runtime.spawn(async move { engine.plan(plan, single_operation_deadline()).await.map(drop) });
        }
    }
}

impl QueueEntry {
    /// Writes the lease's key into the queue for `name`.
    async fn create(engine: Engine, name: Bytes, lease: u64, value: Bytes) -> Result<Self, EngineError> {
        let key = Bytes::from([&prefix(&name)[..], format!("{lease:x}").as_bytes()].concat());
        let put = Step::Put(v1::PlanPut { key: key.clone(), value, lease, ..v1::PlanPut::default() });
        let step = |step| v1::PlanStep { step: Some(step) };
        // Both branches write the key. If the key already exists, the transaction first reads it, to learn its create
        // revision, which is its position in the queue.
        let mut plan = if_create_revision_equals(&key, 0, put.clone());
        plan.otherwise.push(step(put));
        let (header, reply) = engine.plan(plan, single_operation_deadline()).await?;
        let mod_revision = header.map_or(0, |header| header.revision);
        let found = reply.results.into_iter().find_map(|result| match result.result {
            Some(StepResult::Select(selected)) => selected.kvs.into_iter().next(),
            _ => None,
        });
        let create_revision = found.map_or(mod_revision, |found| found.create_revision);
        Ok(Self { engine, name, key, create_revision, lease: LeaseId(lease), mod_revision, is_kept: false })
    }

    /// As [`create`](Self::create), for a caller without a lease. A failed request leaves no lease behind.
    async fn create_with_new_lease(engine: Engine, name: Bytes, value: Bytes) -> Result<Self, EngineError> {
        // Checks permissions before the grant, so that a denied request changes nothing. The key depends on the lease's
        // ID, so the check covers all keys of the queue.
        let delete_whole_queue =
            Step::Delete(v1::PlanDeletion { range: Some(queue_key_range(&name)), return_previous: true });
        let plan = v1::Plan { then: vec![v1::PlanStep { step: Some(delete_whole_queue) }], ..v1::Plan::default() };
        // The transaction is only authorized, and never executed.
        engine.authorize_etcd_txn(&plan, single_operation_deadline()).await?;
        // With the lease ID 0, the store assigns an ID.
        let grant = v1::LeaseGrantRequest { ttl_ms: LEASE_TTL_MS, lease: 0, session: None };
        let lease = engine.grant_lease_anywhere(grant, single_operation_deadline()).await?.lease;
        let entry = Self::create(engine.clone(), name, lease, value).await;
        if entry.is_err() {
            // If the revocation fails too, the lease expires.
            let _ = engine
                .revoke_lease_anywhere(v1::LeaseRevokeRequest { lease, session: None }, single_operation_deadline())
                .await;
        }
        entry
    }

    /// Leaves the key in the queue, because the request has succeeded.
    pub(super) fn cancel_delete_on_drop(mut self) {
        self.is_kept = true;
    }
}

/// A new deadline for one read or write. A lock or campaign request as a whole has no deadline, because it may wait in
/// the queue for any length of time.
pub(super) fn single_operation_deadline() -> Deadline {
    Instant::now() + CALL_TIMEOUT_DEFAULT
}

pub(super) async fn read_linearizable(
    engine: &Engine,
    selection: v1::Selection,
    deadline: Deadline,
) -> Result<(Option<v1::ResponseHeader>, v1::Selected), EngineError> {
    let linearizable = true;
    engine.select(selection, linearizable, deadline, |header, selected| (header, selected)).await
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

pub(super) fn queue_key_range(name: &[u8]) -> v1::KeyRange {
    let start = prefix(name);
    // The end of the prefix's range: `0` follows `/` in ASCII.
    let end = [name, b"0"].concat();
    v1::KeyRange { start: start.into(), end: end.into() }
}

/// A range read of the key with the lowest create revision in the queue for `name`.
pub(super) fn select_oldest_key(name: &[u8]) -> v1::Selection {
    v1::Selection {
        range: Some(queue_key_range(name)),
        order: SelectionOrder::CreateRevision.into(),
        limit: 1,
        ..v1::Selection::default()
    }
}

/// A range read of the newest key in the queue for `name` that was created before `revision`.
fn select_newest_key_before(name: &[u8], revision: u64) -> v1::Selection {
    let create_revision_max = revision.saturating_sub(1).cast_signed();
    v1::Selection { descending: true, create_revision_max, ..select_oldest_key(name) }
}

pub(super) fn single_key_range(key: &Bytes) -> Option<v1::KeyRange> {
    Some(super::translate::key_range(key, &Bytes::new()))
}

pub(super) fn delete_key_step(key: &Bytes) -> Step {
    Step::Delete(v1::PlanDeletion { range: single_key_range(key), return_previous: false })
}

/// A transaction that executes `step` if the key has this create revision (0: does not exist), and otherwise reads the
/// key.
pub(super) fn if_create_revision_equals(key: &Bytes, revision: u64, step: Step) -> v1::Plan {
    if_matches(key, Target::CreateRevision(revision.cast_signed()), step)
}

/// A transaction that executes `step` if the key's field equals `target`, and otherwise reads the key.
fn if_matches(key: &Bytes, target: Target, step: Step) -> v1::Plan {
    let check = v1::PlanCheck { range: single_key_range(key), target: Some(target), ..v1::PlanCheck::default() };
    let read = Step::Select(v1::Selection { range: single_key_range(key), ..v1::Selection::default() });
    let steps = |step| vec![v1::PlanStep { step: Some(step) }];
    v1::Plan { checks: vec![check], then: steps(step), otherwise: steps(read) }
}

/// Wraps `plan`, so that it executes only if the queue for `name` has a key that was created before `revision`.
fn if_older_key_exists(name: &[u8], revision: u64, plan: v1::Plan) -> v1::Plan {
    // A comparison over a range must hold for every key in it. This one says that all keys were created at `revision`
    // or later, so it fails, and `otherwise` runs, if an older key exists.
    let target = Some(Target::CreateRevision(revision.cast_signed() - 1));
    let check = v1::PlanCheck { range: Some(queue_key_range(name)), relation: Relation::Greater.into(), target };
    let otherwise = vec![v1::PlanStep { step: Some(Step::Plan(plan)) }];
    v1::Plan { checks: vec![check], then: Vec::new(), otherwise }
}

impl RequestContext {
    /// Adds the lease's key to the queue for `name`. A key that is already queued keeps its position. If `lease` is 0,
    /// a new lease is granted.
    pub(super) async fn add_key_to_queue(&self, name: &Bytes, lease: i64, value: Bytes) -> Result<QueueEntry, Status> {
        let (engine, name) = (self.engine.clone(), name.clone());
        // Runs in a task, so that it completes even if the client disconnects. Dropping the entry then deletes the key.
        let creating = tokio::spawn(async move {
            match lease {
                0 => QueueEntry::create_with_new_lease(engine, name, value).await,
                lease => QueueEntry::create(engine, name, lease.cast_unsigned(), value).await,
            }
        });
        creating.await.map_err(|_| etcd_status(STOPPED))?.map_err(to_status)
    }

    /// Waits until all earlier keys are deleted, and returns the header of the read that confirmed it.
    pub(super) async fn wait_until_oldest_in_queue(
        &self,
        name: &[u8],
        entry: &QueueEntry,
    ) -> Result<Option<v1::ResponseHeader>, Status> {
        loop {
            let selection = select_newest_key_before(name, entry.create_revision);
            let (header, mut found) =
                read_linearizable(&self.engine, selection, single_operation_deadline()).await.map_err(to_status)?;
            let Some(predecessor) = found.kvs.pop() else { break };
            let from_revision = header.map_or(0, |header| header.revision) + 1;
            self.until_deleted(&predecessor.key, from_revision).await?;
        }
        let own_key = v1::Selection { range: single_key_range(&entry.key), ..v1::Selection::default() };
        let (header, found) =
            read_linearizable(&self.engine, own_key, single_operation_deadline()).await.map_err(to_status)?;
        // If the entry's lease has ended meanwhile, its key was deleted, and the client is no longer in the queue.
        if found.count == 0 { Err(etcd_status(LEASE_NOT_FOUND)) } else { Ok(header) }
    }

    /// Waits until `key` is deleted. May return early, so the caller must check again.
    async fn until_deleted(&self, key: &Bytes, from_revision: u64) -> Result<(), Status> {
        let create = v1::WatchCreate {
            range: single_key_range(key),
            from_revision,
            no_puts: true,
            ..v1::WatchCreate::default()
        };
        let version_read_limit = VersionReadLimit::default();
        let mut watch = match self.engine.watch_in(&create, &version_read_limit) {
            Ok(watch) => watch,
            // `from_revision` has been compacted meanwhile.
            Err(EngineError::Refused(_)) => return Ok(()),
            Err(error) => return Err(to_status(error)),
        };
        loop {
            match watch.next().await {
                // Puts are filtered out, so any event is the deletion.
                Some(Ok(Update::Bookmark(_))) => {}
                Some(Err(error)) if error.code() != ErrorCode::Compacted => return Err(to_status(error.into())),
                _ => return Ok(()),
            }
        }
    }
}
