//! What clients of etcd ask for, in this engine's own terms: plans (transactions), selections (range reads) and the
//! rest. Any member answers.

use std::future::ready;
use std::sync::Arc;

use d_engine_proto::v1::plan_result::Result as Outcome;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, plan_step::Step};
use d_engine_proto::{ErrorCode, LeaseId, Revision};

use super::auth::audit::is_denial;
use super::read::{Reading, read_barrier};
use super::write::OnFollower;
use super::{Deadline, Engine, EngineError};
use crate::config::Profile;
use crate::consensus::Member;
use crate::limits::{ACCEPT_PLANS_PAUSE, CALL_TIMEOUT_DEFAULT, REQUEST_BYTES_MAX};
use crate::state_machine::kv::{self, KvError, Need, PastStore, ReadPoint, Store};
use crate::storage::versions::KeyVersion;

impl Engine {
    /// Makes sure that the store has a revision. If it has none yet, an empty plan uses up the first one, unless the
    /// caller may not send even that: its request will be denied, and must change nothing.
    ///
    /// # Errors
    /// As [`plan`](Self::plan).
    pub async fn have_revision(&self, deadline: Deadline) -> Result<(), EngineError> {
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
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = Reading { current: Store::select, past: PastStore::select, range: range_of, finish, is_small };
        self.read_with_retry(self.policy_of(linearizable), options, deadline, selection, read).await
    }

    /// As [`select`](Self::select), but gives `finish` the keys separately, as references into the store.
    pub(crate) async fn pick<T: Send + 'static>(
        &self,
        selection: v1::Selection,
        linearizable: bool,
        deadline: Deadline,
        finish: fn(Option<v1::ResponseHeader>, (Vec<KeyVersion>, v1::Selected)) -> T,
    ) -> Result<T, EngineError> {
        let options = v1::ReadOptions { revision: selection.revision, ..v1::ReadOptions::default() };
        let is_small = kv::names_one_key(&selection);
        let read = Reading { current: Store::pick, past: PastStore::pick, range: range_of, finish, is_small };
        self.read_with_retry(self.policy_of(linearizable), options, deadline, selection, read).await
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
        self.permit_admin()?;
        let options = v1::ReadOptions { revision: revision.get(), ..v1::ReadOptions::default() };
        let read = Reading {
            current: |store: &Store, (): &()| Ok(store.hash_keys()),
            past: |store: &PastStore, (): &()| store.hash_keys(),
            range: |_| None,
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
        let (header, reply) = self.propose(Command::Plan(plan), OnFollower::ForwardAndRetry, deadline).await?;
        let Reply::Plan(mut reply) = reply else { return Err(EngineError::unexpected_reply()) };
        if let Some(plan) = kept {
            self.read_the_past(&plan, &mut reply, deadline).await.map_err(|error| {
                // What it wrote stays, and only its answer is missing.
                let detail = v1::ErrorDetail::of(ErrorCode::Unavailable, v1::Outcome::Applied);
                EngineError::rejected(detail, error.to_string())
            })?;
        }
        Ok((header, reply))
    }

    /// Checks the permissions for a plan without applying it. A denial is written to the audit log.
    pub(crate) async fn permit_plan(&self, plan: &v1::Plan, deadline: Deadline) -> Result<(), EngineError> {
        let permit = || self.inner.kv.with_store(|store| self.permit_touches(store, plan)).map(drop);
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
        self.read_shared_plan(Arc::new(plan), linearizable, deadline).await
    }

    /// As [`read_plan`](Self::read_plan), for a caller that may read again: no attempt copies the plan.
    pub(crate) async fn read_shared_plan(
        &self,
        plan: Arc<v1::Plan>,
        linearizable: bool,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, v1::PlanReply), EngineError> {
        self.check_request_size(prost::Message::encoded_len(&*plan))?;
        let kept = reads_the_past(&plan).then(|| Arc::clone(&plan));
        let read = Reading::<Arc<v1::Plan>, _, _> {
            current: |store, plan| store.read_plan(plan),
            past: |_, _| Err(KvError::NotReadOnly.into()),
            range: |_| None,
            finish: |header, reply| (header, reply),
            is_small: false,
        };
        let options = v1::ReadOptions::default();
        let policy = self.policy_of(linearizable);
        let (header, mut reply) = self.read_with_retry(policy, options, deadline, plan, read).await?;
        if let Some(plan) = kept {
            self.read_the_past(&plan, &mut reply, deadline).await?;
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
        self.propose(Command::Forget(forget), OnFollower::ForwardAndRetry, deadline).await.map(|(header, _)| header)
    }

    /// Every lease that was granted, in the order of their ids.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn all_leases(
        &self,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, Vec<LeaseId>), EngineError> {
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
            if self.propose(nothing, OnFollower::ForwardAndRetry, Deadline::now() + CALL_TIMEOUT_DEFAULT).await.is_ok()
            {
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

    /// Answers the selections of past revisions, which the plan left out.
    async fn read_the_past(
        &self,
        plan: &v1::Plan,
        reply: &mut v1::PlanReply,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        let mut left_out = Vec::new();
        past_selections(plan, reply, &mut left_out);
        for (selection, selected) in left_out {
            let revision = selection.revision;
            let options = v1::ReadOptions { revision, min_revision: revision, ..v1::ReadOptions::default() };
            let read = Reading {
                current: Store::select,
                past: PastStore::select,
                range: range_of,
                finish: |_, selected| selected,
                is_small: false,
            };
            *selected = self.read_with_retry(policy(false), options, deadline, selection.clone(), read).await?;
        }
        Ok(())
    }
}

fn range_of(selection: &v1::Selection) -> Option<&v1::KeyRange> {
    selection.range.as_ref()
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
    plan: &'a v1::Plan,
    reply: &'a mut v1::PlanReply,
    found: &mut Vec<(&'a v1::Selection, &'a mut v1::Selected)>,
) {
    let steps = if reply.succeeded { &plan.then } else { &plan.otherwise };
    for (step, result) in steps.iter().zip(&mut reply.results) {
        match &step.step {
            Some(Step::Select(selection)) if selection.revision != 0 => {
                if let Some(Outcome::Select(selected)) = &mut result.result {
                    found.push((selection, selected));
                }
            }
            Some(Step::Plan(nested)) => {
                if let Some(Outcome::Plan(reply)) = &mut result.result {
                    past_selections(nested, reply, found);
                }
            }
            _ => {}
        }
    }
}
