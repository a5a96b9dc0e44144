//! The operations behind etcd's API: *plans* (transactions), *selections* (range reads) and *forget* (compaction). A
//! selection at revision 0 reads the current state. Any member serves these operations.

use std::future::ready;
use std::sync::Arc;

use d_engine_proto::v1::plan_result::Result as Outcome;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, plan_step::Step};
use d_engine_proto::{ErrorCode, LeaseId, Revision};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::auth::audit::is_denial;
use super::read::responses::{MemoryAllowance, WHOLE_POOL_COST};
use super::read::{RangeRead, read_barrier};
use super::write::OnFollower;
use super::{Deadline, Engine, EngineError, WAITING_IN_QUEUE, deadline_exceeded};
use crate::limits::{ACCEPT_PLANS_PAUSE, CALL_TIMEOUT_MAX};
use crate::state_machine::kv::{self, CollectedRange, KvError, ReadMemoryBudget, ReadPoint, RequiredPermission};
use crate::work::{cooperative_yield, return_after_yield};

/// Bytes that a range at a past revision holds before it leaves further values on disk until they are sent.
const DEFER_AFTER_BYTES: usize = 16 << 20;
/// Bytes of all selections at past revisions in one plan, which are held in memory in full. A plan on the current state
/// takes about as much at its limits on response bytes (`PLAN_ANSWER_BYTES_MAX`) and on keys read (`PLAN_KEYS_MAX`).
const PLAN_PAST_BYTES_MAX: usize = 64 << 20;

impl Engine {
    /// Ensures that the store's revision is at least 1, as it is in a new etcd cluster. If it is 0, an empty plan uses
    /// up the first revision, unless the caller may not even send an empty plan: that caller's request will be denied,
    /// and must change nothing.
    pub(crate) async fn ensure_first_revision(&self, deadline: Deadline) -> Result<(), EngineError> {
        cooperative_yield().await;
        if self.revision() > Revision(0) {
            return Ok(());
        }
        // Boxed, because every request of etcd's API starts here, and its future would otherwise include this one.
        Box::pin(async {
            let authorize = || ready(self.authorize_requirement(RequiredPermission::Authenticated));
            match self.retry_denial_after_catch_up(deadline, authorize).await {
                Ok(_) if self.revision() == Revision(0) => {
                    self.with_all_permissions().plan(v1::Plan::default(), deadline).await.map(drop)
                }
                Err(error) if !is_denial(&error) => Err(error),
                _ => Ok(()),
            }
        })
        .await
    }

    /// A linearizable read barrier: returns once this node has applied every entry that was committed when this was
    /// called.
    pub(crate) async fn wait_for_read_barrier(&self, deadline: Deadline) -> Result<(), EngineError> {
        cooperative_yield().await;
        self.check_running()?;
        self.retry_while_not_applied(deadline, || {
            read_barrier(self.consensus(), v1::Consistency::Linearizable, deadline)
        })
        .await
        .map(drop)
    }

    /// The consistency of a read. It is linearizable if the request asks for that, or if the server's read policy
    /// forbids eventual reads: etcd's API has no way to tell clients about the policy.
    fn etcd_read_consistency(&self, linearizable: bool) -> v1::Consistency {
        consistency_for(linearizable || self.inner.config.read_policy.choose(v1::Consistency::Eventual).is_err())
    }

    /// Reads a range of any size, linearizably or from this node's own state. `build_response` runs on a thread
    /// where it blocks no other task. The header has the current revision even if a past revision is read.
    pub(crate) async fn select<T: Send + 'static>(
        &self,
        selection: v1::Selection,
        linearizable: bool,
        deadline: Deadline,
        build_response: fn(Option<v1::ResponseHeader>, v1::Selected) -> T,
    ) -> Result<T, EngineError> {
        cooperative_yield().await;
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = RangeRead::<v1::Selection, _, _> {
            evaluate_current: |store, selection, _| store.select(selection),
            evaluate_past: |store, selection, _| store.select(selection),
            build_response,
            is_small,
            allowance: MemoryAllowance::UNLIMITED,
        };
        self.read_with_retry(self.etcd_read_consistency(linearizable), options, deadline, selection, read).await
    }

    /// As [`select`](Self::select), but gives `build_response` references into the store, and may *defer* values of a
    /// past revision: they stay on disk until [`read_deferred`](Self::read_deferred) loads them for sending.
    pub(crate) async fn read_range_by_reference<T: Send + 'static>(
        &self,
        selection: v1::Selection,
        linearizable: bool,
        deadline: Deadline,
        mut allowance: MemoryAllowance,
        build_response: fn(Option<v1::ResponseHeader>, CollectedRange) -> T,
    ) -> Result<T, EngineError> {
        // A range at a past revision may be far larger than the current store, and not all of it can stay on disk: its
        // keys must be in memory, and so must its values if it is sorted by value. So an allowance above the size of a
        // whole response pool is cut to the memory that the node can spare.
        let is_limited_by_memory = selection.revision != 0 && allowance.bytes_max > WHOLE_POOL_COST.own_bytes;
        if is_limited_by_memory {
            allowance.bytes_max = self.response_memory_limit().max(WHOLE_POOL_COST.own_bytes);
        }
        let bytes_max = allowance.bytes_max;
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = RangeRead::<v1::Selection, _, _> {
            evaluate_current: |store, selection, allowance| {
                store.collect_range(selection, ReadMemoryBudget::with_bytes_max(allowance.bytes_max))
            },
            evaluate_past: |store, selection, allowance| {
                store.collect_range(
                    selection,
                    ReadMemoryBudget { bytes_max: allowance.bytes_max, defer_after_bytes: DEFER_AFTER_BYTES },
                )
            },
            build_response,
            is_small,
            allowance,
        };
        match self.read_with_retry(self.etcd_read_consistency(linearizable), options, deadline, selection, read).await {
            Err(EngineError::Refused(KvError::AnswerTooLarge)) if is_limited_by_memory => {
                let message = format!(
                    "the range at a past revision needs more than the {} MiB of memory that this node can spare: set a \
                     smaller limit, or read a narrower range",
                    bytes_max >> 20
                );
                // The code is not `ResourceExhausted`, which etcd's clients see as "too many requests".
                Err(EngineError::of(ErrorCode::InvalidArgument, v1::Outcome::NotApplied, message))
            }
            result_or_error => result_or_error,
        }
    }

    /// The hash of all keys and values in this node's state, at a past revision or now (0). The header has the current
    /// revision.
    pub(crate) async fn hash_keys(
        &self,
        revision: Revision,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, u32), EngineError> {
        cooperative_yield().await;
        self.authorize_admin()?;
        let options = v1::ReadOptions { revision: revision.get(), ..v1::ReadOptions::default() };
        let read = RangeRead::<(), _, _> {
            evaluate_current: |store, (), _| Ok(store.hash_keys()),
            evaluate_past: |store, (), _| store.hash_keys(),
            allowance: MemoryAllowance::UNLIMITED,
            build_response: |header, hash| (header, hash),
            is_small: false,
        };
        self.read_with_retry(v1::Consistency::Eventual, options, deadline, (), read).await
    }

    /// Applies a plan.
    ///
    /// # Errors
    /// As [`put`](Self::put), but any member accepts the request; `Unavailable` while a member is too old to apply it.
    pub(crate) async fn plan(
        &self,
        plan: v1::Plan,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        let reads_past_revision = reads_past_revision(&plan);
        let plan_copy = reads_past_revision.then(|| plan.clone());
        let (header, reply) =
            return_after_yield(self.propose(Command::Plan(plan), OnFollower::ForwardAndRetry, deadline).await).await?;
        let Reply::Plan(mut reply) = reply else { return Err(EngineError::unexpected_reply()) };
        // The state machine leaves selections at past revisions empty, so this node now reads them from its history.
        if let Some(plan) = plan_copy {
            let (selections, result_slots) = past_selections(&plan, &mut reply);
            let selections = &selections;
            let read = |allowance| async move {
                let _slot = self.acquire_past_plan_slot(deadline).await?;
                self.read_past_selections(selections, allowance, deadline).await
            };
            // No memory is charged here, because the caller charges the whole response to a response pool.
            let (selected, _) =
                Box::pin(self.response_pools().read_any_size(deadline, read, |_| None)).await.map_err(|error| {
                    // The plan's writes have been applied, and only its response is lost.
                    EngineError::of(ErrorCode::Unavailable, v1::Outcome::Applied, error.to_string())
                })?;
            result_slots.into_iter().zip(selected).for_each(|(slot, selected)| *slot = selected);
        }
        Ok((header, reply))
    }

    /// Checks the permissions for a plan without applying it. A denial is written to the audit log.
    pub(crate) async fn authorize_etcd_txn(&self, plan: &v1::Plan, deadline: Deadline) -> Result<(), EngineError> {
        let check = || self.inner.kv.with_store(|store| self.authorize_key_access(store, plan)).map(drop);
        let permitted = self.authorize_linearizably(deadline, check).await;
        permitted.inspect_err(|error| self.audit_permission_check("Kv/Txn", Some(plan), Err(error)))
    }

    /// Evaluates a read-only plan against a single state: linearizably, or from this node's own state. The plan is
    /// shared, so that a caller can read again without copying it.
    pub(crate) async fn read_plan(
        &self,
        plan: Arc<v1::Plan>,
        linearizable: bool,
        deadline: Deadline,
        allowance: MemoryAllowance,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        self.check_request_size(prost::Message::encoded_len(&*plan))?;
        let plan_copy = reads_past_revision(&plan).then(|| Arc::clone(&plan));
        let read = RangeRead::<Arc<v1::Plan>, _, _> {
            evaluate_current: |store, plan, allowance| store.read_plan(plan, allowance.bytes_max),
            // Never runs: the default `options` below read the current state.
            evaluate_past: |_, _, _| Err(KvError::NotReadOnly.into()),
            allowance: allowance.clone(),
            build_response: |header, reply| (header, reply),
            is_small: false,
        };
        let _slot = if plan_copy.is_some() { Some(self.acquire_past_plan_slot(deadline).await?) } else { None };
        let options = v1::ReadOptions::default();
        let consistency = self.etcd_read_consistency(linearizable);
        let (header, mut reply) = self.read_with_retry(consistency, options, deadline, plan, read).await?;
        if let Some(plan) = plan_copy {
            let (selections, result_slots) = past_selections(&plan, &mut reply);
            let selected = self.read_past_selections(&selections, allowance, deadline).await?;
            result_slots.into_iter().zip(selected).for_each(|(slot, selected)| *slot = selected);
        }
        Ok((header, reply))
    }

    /// Compacts the history before a revision, which must be later than the oldest remaining revision.
    ///
    /// # Errors
    /// As [`plan`](Self::plan); `Compacted` and `FutureRevision`.
    pub(crate) async fn forget(
        &self,
        before: Revision,
        deadline: Deadline,
    ) -> Result<Option<v1::ResponseHeader>, EngineError> {
        // Without `raise`, a future revision is rejected, instead of becoming the store's revision.
        let forget = v1::Forget { before: before.get(), raise: false };
        return_after_yield(self.propose(Command::Forget(forget), OnFollower::ForwardAndRetry, deadline).await)
            .await
            .map(|(header, _)| header)
    }

    /// The IDs of all existing leases, in order, except the implicit leases of keys with a TTL.
    pub(crate) async fn all_leases(
        &self,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, Vec<LeaseId>), EngineError> {
        cooperative_yield().await;
        self.wait_for_read_barrier(deadline).await?;
        // After that barrier, an eventual read is up to date. The default options ask for the current store, so the
        // read point is never `Past`.
        match self.wait_for_read_point(v1::Consistency::Eventual, v1::ReadOptions::default(), deadline).await?.0 {
            ReadPoint::Current(store) => {
                let leases: Vec<_> = store.leases(LeaseId(0)).map(|lease| lease.id).collect();
                self.authorize_lease_list(&store, &leases)?;
                Ok((self.header(store.revision()), leases))
            }
            ReadPoint::Past(_) => Err(KvError::PastLeases.into()),
        }
    }

    /// Enables plans on a cluster that this node has just formed, while all members are up. Otherwise the first plan of
    /// a client would raise the cluster's feature level. That needs a response from every member, and a member may be
    /// down by then. Returns once plans are enabled, or once that is not this node's job.
    pub(crate) async fn enable_etcd_commands(&self) {
        // Until there is a leader, this node may not know the members, and would check none of them.
        if self.consensus().leader_changes().wait_for(Option::is_some).await.is_err() {
            return;
        }
        // `has_formed_cluster` is true only in the process that bootstrapped the cluster, and stays true there. So that
        // node retries until it succeeds, and a node that joined or restarted returns at once.
        while self.consensus().has_formed_cluster() {
            // This compaction removes nothing. `raise` makes a compaction unconditional, so it is never rejected. It
            // needs the same feature level as a plan, so committing it raises the cluster's level.
            let no_op = Command::Forget(v1::Forget { before: 0, raise: true });
            if self.propose(no_op, OnFollower::ForwardAndRetry, Instant::now() + CALL_TIMEOUT_MAX).await.is_ok() {
                if self.consensus().membership().members.len() > 1 {
                    tracing::info!("requests from etcd clients now need only a quorum of the members");
                }
                return;
            }
            tokio::time::sleep(ACCEPT_PLANS_PAUSE).await;
        }
    }

    pub(super) fn check_request_size(&self, bytes: usize) -> Result<(), EngineError> {
        let max = self.inner.config.request_bytes_max;
        if bytes > max { Err(EngineError::TooLarge { bytes, max: max as u64 }) } else { Ok(()) }
    }

    /// Limits how many plans read past revisions at the same time: each holds a part of its response in memory while
    /// it waits for its next read.
    async fn acquire_past_plan_slot(&self, deadline: Deadline) -> Result<SemaphorePermit<'_>, EngineError> {
        let slot = tokio::time::timeout_at(deadline, self.inner.past_txn_slots.acquire()).await;
        slot.ok().and_then(Result::ok).ok_or_else(|| deadline_exceeded(WAITING_IN_QUEUE))
    }

    /// Reads the selections at past revisions, which a plan's reply leaves empty. They share the allowance.
    async fn read_past_selections(
        &self,
        selections: &[v1::Selection],
        mut allowance: MemoryAllowance,
        deadline: Deadline,
    ) -> Result<Vec<v1::Selected>, EngineError> {
        // An allowance below `PLAN_PAST_BYTES_MAX` is a first attempt: on `AnswerTooLarge`, the caller retries with
        // more. At that limit no retry can help, so the error becomes `PlanTooLarge`.
        let is_last_attempt = allowance.bytes_max >= PLAN_PAST_BYTES_MAX;
        allowance.bytes_max = allowance.bytes_max.min(PLAN_PAST_BYTES_MAX);
        let mut results = Vec::with_capacity(selections.len());
        for selection in selections {
            let revision = selection.revision;
            let options = v1::ReadOptions { revision, min_revision: revision, ..v1::ReadOptions::default() };
            let read = RangeRead::<v1::Selection, (v1::Selected, usize), _> {
                evaluate_current: |store, selection, &MemoryAllowance { bytes_max, .. }| {
                    store
                        .collect_range(selection, ReadMemoryBudget::with_bytes_max(bytes_max))?
                        .into_selected(selection.keys_only, bytes_max)
                },
                evaluate_past: |store, selection, &MemoryAllowance { bytes_max, .. }| {
                    Ok(store
                        .collect_range(selection, ReadMemoryBudget::with_bytes_max(bytes_max))?
                        .into_selected(selection.keys_only, bytes_max)?)
                },
                build_response: |_, selected| selected,
                is_small: kv::names_one_key(selection),
                allowance: allowance.clone(),
            };
            let result =
                self.read_with_retry(v1::Consistency::Eventual, options, deadline, selection.clone(), read).await;
            let (selected, bytes) = result.map_err(|error| match error {
                EngineError::Refused(KvError::AnswerTooLarge) if is_last_attempt => KvError::PlanTooLarge.into(),
                error => error,
            })?;
            allowance.bytes_max -= bytes;
            results.push(selected);
        }
        Ok(results)
    }
}

fn consistency_for(linearizable: bool) -> v1::Consistency {
    if linearizable { v1::Consistency::Linearizable } else { v1::Consistency::Eventual }
}

fn reads_past_revision(plan: &v1::Plan) -> bool {
    plan.then.iter().chain(&plan.otherwise).any(|step| match &step.step {
        Some(Step::Select(selection)) => selection.revision != 0,
        Some(Step::Plan(nested)) => reads_past_revision(nested),
        _ => false,
    })
}

/// The selections at past revisions among the executed steps, and the slots in `reply` that receive their results.
fn past_selections<'a>(
    plan: &v1::Plan,
    reply: &'a mut v1::PlanReply,
) -> (Vec<v1::Selection>, Vec<&'a mut v1::Selected>) {
    let (mut selections, mut result_slots) = (Vec::new(), Vec::new());
    let steps = if reply.succeeded { &plan.then } else { &plan.otherwise };
    for (step, result) in steps.iter().zip(&mut reply.results) {
        match &step.step {
            Some(Step::Select(selection)) if selection.revision != 0 => {
                if let Some(Outcome::Select(selected)) = &mut result.result {
                    selections.push(selection.clone());
                    result_slots.push(selected);
                }
            }
            Some(Step::Plan(nested)) => {
                if let Some(Outcome::Plan(reply)) = &mut result.result {
                    let (nested_selections, nested_slots) = past_selections(nested, reply);
                    selections.extend(nested_selections);
                    result_slots.extend(nested_slots);
                }
            }
            _ => {}
        }
    }
    (selections, result_slots)
}
