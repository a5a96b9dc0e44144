//! What clients of etcd ask for, in this engine's own terms: plans (transactions), selections (range reads) and the
//! rest. Any member answers.

use std::future::ready;
use std::sync::Arc;

use d_engine_proto::v1::plan_result::Result as Outcome;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, plan_step::Step};
use d_engine_proto::{ErrorCode, LeaseId, Revision};
use tokio::sync::SemaphorePermit;

use super::auth::audit::is_denial;
use super::read::responses::{Allowance, WHOLE_POOL};
use super::read::{Reading, read_barrier};
use super::write::OnFollower;
use super::{Deadline, Engine, EngineError, TURN, deadline_exceeded};
use crate::config::Profile;
use crate::consensus::Member;
use crate::limits::{ACCEPT_PLANS_PAUSE, CALL_TIMEOUT_MAX, REQUEST_BYTES_MAX};
use crate::state_machine::kv::{self, KvError, Need, Picked, ReadPoint, Room};
use crate::work::{cooperate, deliver};

/// Bytes that a range at a past revision holds before it leaves further values on disk until they are sent.
const DEFER_AFTER_BYTES: usize = 16 << 20;
/// Bytes of all selections at past revisions in one plan, which are held whole. That is about what a plan takes at
/// both `PLAN_ANSWER_BYTES_MAX` and `PLAN_KEYS_MAX`.
const PLAN_PAST_BYTES_MAX: usize = 64 << 20;

#[doc(hidden)]
impl Engine {
    /// Makes sure that the store has a revision. If it has none yet, an empty plan uses up the first one, unless the
    /// caller may not send even that: its request will be denied, and must change nothing.
    ///
    /// # Errors
    /// As [`plan`](Self::plan).
    pub async fn have_revision(&self, deadline: Deadline) -> Result<(), EngineError> {
        cooperate().await;
        if self.revision() > Revision(0) {
            return Ok(());
        }
        // Boxed, as every call of etcd's clients begins with this, and would carry its size.
        Box::pin(async {
            match self.recheck_denial(deadline, || ready(self.permit_need(Need::Name))).await {
                Ok(_) if self.revision() == Revision(0) => {
                    self.trusted().plan(v1::Plan::default(), deadline).await.map(drop)
                }
                Err(error) if !is_denial(&error) => Err(error),
                _ => Ok(()),
            }
        })
        .await
    }

    /// Returns once this node has applied what was committed when this was called.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn catch_up(&self, deadline: Deadline) -> Result<(), EngineError> {
        cooperate().await;
        self.check_running()?;
        self.retry(deadline, || read_barrier(self.consensus(), policy(true), deadline)).await.map(drop)
    }

    /// Linearizable if asked for, or if the server's fixed policy promises more than a local read: etcd's clients
    /// cannot be told about the policy.
    fn policy_of(&self, linearizable: bool) -> v1::Consistency {
        policy(linearizable || self.inner.config.read_policy.choose(policy(false)).is_err())
    }

    /// Reads a range of any size, linearizably or from this node's own state. `finish` builds the answer on a thread
    /// where it blocks nobody. The header has the current revision even if a past one is read.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn select<T: Send + 'static>(
        &self,
        selection: v1::Selection,
        linearizable: bool,
        deadline: Deadline,
        finish: fn(Option<v1::ResponseHeader>, v1::Selected) -> T,
    ) -> Result<T, EngineError> {
        cooperate().await;
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = Reading::<v1::Selection, _, _> {
            current: |store, selection, _| store.select(selection),
            past: |store, selection, _| store.select(selection),
            finish,
            is_small,
            allowance: Allowance::UNLIMITED,
        };
        self.read_with_retry(self.policy_of(linearizable), options, deadline, selection, read).await
    }

    /// As [`select`](Self::select), but gives `finish` references into the store, and may defer values: see
    /// [`read_deferred`](Self::read_deferred).
    pub(crate) async fn pick<T: Send + 'static>(
        &self,
        selection: v1::Selection,
        linearizable: bool,
        deadline: Deadline,
        mut allowance: Allowance,
        finish: fn(Option<v1::ResponseHeader>, Picked) -> T,
    ) -> Result<T, EngineError> {
        // Old keys, and old values that are sorted, cannot be deferred, and may be far larger than the current store.
        let is_limited_by_memory = selection.revision != 0 && allowance.bytes_max > WHOLE_POOL.own_bytes;
        if is_limited_by_memory {
            allowance.bytes_max = self.response_capacity().max(WHOLE_POOL.own_bytes);
        }
        let bytes_max = allowance.bytes_max;
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = Reading::<v1::Selection, _, _> {
            current: |store, selection, allowance| store.pick(selection, Room::of(allowance.bytes_max)),
            past: |store, selection, allowance| {
                store.pick(selection, Room { bytes_max: allowance.bytes_max, defer_after_bytes: DEFER_AFTER_BYTES })
            },
            finish,
            is_small,
            allowance,
        };
        match self.read_with_retry(self.policy_of(linearizable), options, deadline, selection, read).await {
            Err(EngineError::Refused(KvError::AnswerTooLarge)) if is_limited_by_memory => {
                let message = format!(
                    "the range at a past revision needs more than the {} MiB of memory that this node can spare: set a \
                     smaller limit, or read a narrower range",
                    bytes_max >> 20
                );
                // Not `ResourceExhausted`, which etcd's clients see as "too many requests".
                let detail = v1::ErrorDetail::of(ErrorCode::InvalidArgument, v1::Outcome::NotApplied);
                Err(EngineError::rejected(detail, message))
            }
            picked => picked,
        }
    }

    /// The hash of all keys and values in this node's state, at a past revision or now (0). The header has the current
    /// revision.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn hash_keys(
        &self,
        revision: Revision,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, u32), EngineError> {
        cooperate().await;
        self.permit_admin()?;
        let options = v1::ReadOptions { revision: revision.get(), ..v1::ReadOptions::default() };
        let read = Reading::<(), _, _> {
            current: |store, (), _| Ok(store.hash_keys()),
            past: |store, (), _| store.hash_keys(),
            allowance: Allowance::UNLIMITED,
            finish: |header, hash| (header, hash),
            is_small: false,
        };
        self.read_with_retry(policy(false), options, deadline, (), read).await
    }

    /// Applies a plan.
    ///
    /// # Errors
    /// As [`put`](Self::put), but any member may be asked; `Unavailable` as long as a member is too old to apply it.
    pub async fn plan(
        &self,
        plan: v1::Plan,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        let reads_the_past = reads_the_past(&plan);
        let kept = reads_the_past.then(|| plan.clone());
        let (header, reply) =
            deliver(self.propose(Command::Plan(plan), OnFollower::ForwardAndRetry, deadline).await).await?;
        let Reply::Plan(mut reply) = reply else { return Err(EngineError::unexpected_reply()) };
        if let Some(plan) = kept {
            let (selections, places) = past_selections(&plan, &mut reply);
            let selections = &selections;
            let read = |allowance| async move {
                let _slot = self.past_plan_slot(deadline).await?;
                self.read_the_past(selections, allowance, deadline).await
            };
            // The caller charges the whole response.
            let (selected, _) =
                Box::pin(self.responses().read_any_size(deadline, read, |_| None)).await.map_err(|error| {
                    // What it wrote stays, and only its answer is missing.
                    let detail = v1::ErrorDetail::of(ErrorCode::Unavailable, v1::Outcome::Applied);
                    EngineError::rejected(detail, error.to_string())
                })?;
            places.into_iter().zip(selected).for_each(|(place, selected)| *place = selected);
        }
        Ok((header, reply))
    }

    /// Checks the permissions for a plan without applying it. A denial is written to the audit log.
    pub(crate) async fn permit_plan(&self, plan: &v1::Plan, deadline: Deadline) -> Result<(), EngineError> {
        let permit = || self.inner.kv.with_store(|store| self.permit_accesses(store, plan)).map(drop);
        let permitted = self.permit_current(deadline, permit).await;
        permitted.inspect_err(|error| self.write_check("Kv/Txn", Some(plan), Err(error)))
    }

    /// Answers a plan that cannot write, from a single state: linearizably, or from this node's own.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn read_plan(
        &self,
        plan: v1::Plan,
        linearizable: bool,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        deliver(self.read_shared_plan(Arc::new(plan), linearizable, deadline, Allowance::UNLIMITED).await).await
    }

    /// As [`read_plan`](Self::read_plan), for a caller that may read again: no attempt copies the plan.
    pub(crate) async fn read_shared_plan(
        &self,
        plan: Arc<v1::Plan>,
        linearizable: bool,
        deadline: Deadline,
        allowance: Allowance,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        self.check_request_size(prost::Message::encoded_len(&*plan))?;
        let kept = reads_the_past(&plan).then(|| Arc::clone(&plan));
        let read = Reading::<Arc<v1::Plan>, _, _> {
            current: |store, plan, allowance| store.read_plan_within(plan, allowance.bytes_max),
            past: |_, _, _| Err(KvError::NotReadOnly.into()),
            allowance: allowance.clone(),
            finish: |header, reply| (header, reply),
            is_small: false,
        };
        let _slot = if kept.is_some() { Some(self.past_plan_slot(deadline).await?) } else { None };
        let options = v1::ReadOptions::default();
        let policy = self.policy_of(linearizable);
        let (header, mut reply) = self.read_with_retry(policy, options, deadline, plan, read).await?;
        if let Some(plan) = kept {
            let (selections, places) = past_selections(&plan, &mut reply);
            let selected = self.read_the_past(&selections, allowance, deadline).await?;
            places.into_iter().zip(selected).for_each(|(place, selected)| *place = selected);
        }
        Ok((header, reply))
    }

    /// Forgets the history before a revision, which must not be the oldest one left already.
    ///
    /// # Errors
    /// As [`plan`](Self::plan); `Compacted` and `FutureRevision`.
    pub async fn forget(
        &self,
        before: Revision,
        deadline: Deadline,
    ) -> Result<Option<v1::ResponseHeader>, EngineError> {
        let forget = v1::Forget { before: before.get(), raise: false };
        deliver(self.propose(Command::Forget(forget), OnFollower::ForwardAndRetry, deadline).await)
            .await
            .map(|(header, _)| header)
    }

    /// Every lease that was granted, in the order of their ids.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn all_leases(
        &self,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, Vec<LeaseId>), EngineError> {
        cooperate().await;
        self.catch_up(deadline).await?;
        match self.read_point(policy(false), v1::ReadOptions::default(), deadline).await?.0 {
            ReadPoint::Current(store) => {
                let leases: Vec<_> = store.leases(LeaseId(0)).map(|lease| lease.id).collect();
                self.permit_leases(&store, &leases)?;
                Ok((self.header(store.revision()), leases))
            }
            ReadPoint::Past(_) => Err(KvError::PastLeases.into()),
        }
    }

    /// Has the members of a cluster that this node has just formed accept plans, while all of them are up: otherwise the
    /// first plan would need an answer from each, whenever it comes. Returns once that is done, or is not for this node
    /// to do.
    pub(crate) async fn accept_plans(&self) {
        // Until there is a leader, the members may be unknown here, and nobody would be asked.
        if self.consensus().leader_changes().wait_for(Option::is_some).await.is_err() {
            return;
        }
        while self.consensus().has_formed_cluster() {
            let nothing = Command::Forget(v1::Forget { before: 0, raise: true });
            if self.propose(nothing, OnFollower::ForwardAndRetry, Deadline::now() + CALL_TIMEOUT_MAX).await.is_ok() {
                if self.consensus().membership().members.len() > 1 {
                    tracing::info!("requests from etcd clients now need only a quorum of the members");
                }
                return;
            }
            tokio::time::sleep(ACCEPT_PLANS_PAUSE).await;
        }
    }

    /// Checks a request against `etcd.request_bytes_max`. A raised limit applies only while every member has a name:
    /// versions that know no names could not receive the log entry.
    pub(super) fn check_request_size(&self, bytes: usize) -> Result<(), EngineError> {
        let is_current = |(member, _): &(Member, bool)| {
            !member.has_started() || Profile::parse(&member.application_address).is_some()
        };
        let mut max = self.inner.tuning.request_bytes_max;
        if bytes > REQUEST_BYTES_MAX && !self.consensus().membership().members.values().all(is_current) {
            max = max.min(REQUEST_BYTES_MAX);
        }
        if bytes > max { Err(EngineError::TooLarge { bytes, max: max as u64 }) } else { Ok(()) }
    }

    async fn past_plan_slot(&self, deadline: Deadline) -> Result<SemaphorePermit<'_>, EngineError> {
        let slot = tokio::time::timeout_at(deadline, self.inner.past_plans.acquire()).await;
        slot.ok().and_then(Result::ok).ok_or_else(|| deadline_exceeded(TURN))
    }

    /// Answers the selections of past revisions that a plan left out. They share the allowance.
    async fn read_the_past(
        &self,
        selections: &[v1::Selection],
        mut allowance: Allowance,
        deadline: Deadline,
    ) -> Result<Vec<v1::Selected>, EngineError> {
        let is_last_attempt = allowance.bytes_max >= PLAN_PAST_BYTES_MAX;
        allowance.bytes_max = allowance.bytes_max.min(PLAN_PAST_BYTES_MAX);
        let mut all = Vec::with_capacity(selections.len());
        for selection in selections {
            let revision = selection.revision;
            let options = v1::ReadOptions { revision, min_revision: revision, ..v1::ReadOptions::default() };
            let read = Reading::<v1::Selection, (v1::Selected, usize), _> {
                current: |store, selection, &Allowance { bytes_max, .. }| {
                    store.pick(selection, Room::of(bytes_max))?.into_selected(selection.keys_only, bytes_max)
                },
                past: |store, selection, &Allowance { bytes_max, .. }| {
                    Ok(store.pick(selection, Room::of(bytes_max))?.into_selected(selection.keys_only, bytes_max)?)
                },
                finish: |_, selected| selected,
                is_small: kv::names_one_key(selection),
                allowance: allowance.clone(),
            };
            let read = self.read_with_retry(policy(false), options, deadline, selection.clone(), read).await;
            let (selected, bytes) = read.map_err(|error| match error {
                EngineError::Refused(KvError::AnswerTooLarge) if is_last_attempt => KvError::PlanTooLarge.into(),
                error => error,
            })?;
            allowance.bytes_max -= bytes;
            all.push(selected);
        }
        Ok(all)
    }
}

fn policy(linearizable: bool) -> v1::Consistency {
    if linearizable { v1::Consistency::Linearizable } else { v1::Consistency::Eventual }
}

fn reads_the_past(plan: &v1::Plan) -> bool {
    plan.then.iter().chain(&plan.otherwise).any(|step| match &step.step {
        Some(Step::Select(selection)) => selection.revision != 0,
        Some(Step::Plan(nested)) => reads_the_past(nested),
        _ => false,
    })
}

/// The selections of past revisions among the steps that were applied, with the places of their answers.
fn past_selections<'a>(
    plan: &v1::Plan,
    reply: &'a mut v1::PlanReply,
) -> (Vec<v1::Selection>, Vec<&'a mut v1::Selected>) {
    let (mut selections, mut places) = (Vec::new(), Vec::new());
    let steps = if reply.succeeded { &plan.then } else { &plan.otherwise };
    for (step, result) in steps.iter().zip(&mut reply.results) {
        match &step.step {
            Some(Step::Select(selection)) if selection.revision != 0 => {
                if let Some(Outcome::Select(selected)) = &mut result.result {
                    selections.push(selection.clone());
                    places.push(selected);
                }
            }
            Some(Step::Plan(nested)) => {
                if let Some(Outcome::Plan(reply)) = &mut result.result {
                    let (nested_selections, nested_places) = past_selections(nested, reply);
                    selections.extend(nested_selections);
                    places.extend(nested_places);
                }
            }
            _ => {}
        }
    }
    (selections, places)
}
