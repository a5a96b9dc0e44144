//! Executes plans, which are etcd's `Txn` requests. A plan's *checks* are etcd's comparisons, and its *steps* are the
//! operations of its two branches. All branches are chosen and all steps are checked before the first write, so a
//! rollback is rarely needed.

use std::hint;

use d_engine_proto::v1::compare::Relation;
use d_engine_proto::v1::{self, plan_check::Target, plan_result::Result as Outcome, plan_step::Step as PlanOperation};
use d_engine_proto::{LeaseId, Revision};

use super::budget::{EtcdTxnBudget, WITH_VALUE, key_value};
use super::command::LeaseAttachment;
use super::error::KvError;
use super::etcd_range::{self, non_empty_interval};
use super::keys::KeyTree;
use super::read::satisfies_relation;
use super::revision_writer::RevisionWriter;
use super::store::Store;
use super::validation::{require_field, validate_enum, validate_key};
use crate::limits::PLAN_ANSWER_BYTES_MAX;
use crate::storage::versions::{Change, KeyVersion};

/// The branch that the comparisons of a plan have selected, and the selected branches of its nested plans, in order.
struct ChosenBranch<'a> {
    succeeded: bool,
    steps: &'a [v1::PlanStep],
    nested: Vec<ChosenBranch<'a>>,
}

impl Store {
    /// Executes a read-only plan. Fails with [`KvError::AnswerTooLarge`] if it may need more than `bytes_max` of
    /// memory.
    pub(crate) fn read_plan(&self, plan: &v1::Plan, bytes_max: usize) -> Result<v1::PlanReply, KvError> {
        validate(plan)?;
        if may_write(plan) {
            return Err(KvError::NotReadOnly);
        }
        // The writer needs a mutable store, so it gets a cheap clone, which a read-only plan does not change.
        let (revision, mut changes) = (self.revision().next(), Vec::new());
        // In memory, small keys take several times their encoded size, so allow a quarter of the memory limit.
        let encoded_bytes = bytes_max as u64 / 4;
        let mut writer = RevisionWriter { store: &mut self.clone(), revision, changes: &mut changes };
        match writer.execute_plan(plan, &mut EtcdTxnBudget::for_read_only_txn(encoded_bytes)) {
            // The caller's memory limit was stricter than the fixed limit for all plans, which `PlanTooLarge` reports.
            Err(KvError::PlanTooLarge) if encoded_bytes < PLAN_ANSWER_BYTES_MAX => Err(KvError::AnswerTooLarge),
            reply => reply,
        }
    }

    /// Applies a validated plan. An error leaves all keys unchanged.
    pub(super) fn apply_etcd_txn(
        &mut self,
        plan: &v1::Plan,
        changes: &mut Vec<Change>,
    ) -> Result<v1::PlanReply, KvError> {
        self.consume_first_revision(changes);
        self.state.uses_etcd_commands = true;
        let (initial, mut budget) = (self.etcd_txn_budget, self.etcd_txn_budget);
        let reply = self.at_next_revision(changes, |writer| writer.execute_plan(plan, &mut budget));
        // A rejected plan is charged for the keys that it scanned, but not for its response.
        let remaining = if reply.is_ok() { budget } else { budget.refund_response_bytes(initial) };
        self.etcd_txn_budget = remaining.for_next_txn();
        reply
    }

    /// Advances a new store to revision 1, because etcd's clients treat revision 0 as the absence of a response. This
    /// records a deletion of the empty key, which no watch reports.
    fn consume_first_revision(&mut self, changes: &mut Vec<Change>) {
        if self.revision() == Revision(0) {
            self.at_next_revision(changes, |writer| writer.changes.push(Change::deletion(&[], writer.revision, None)));
        }
    }
}

fn may_write(plan: &v1::Plan) -> bool {
    plan.then.iter().chain(&plan.otherwise).any(|step| match &step.step {
        Some(PlanOperation::Select(_)) | None => false,
        Some(PlanOperation::Put(_) | PlanOperation::Delete(_)) => true,
        Some(PlanOperation::Plan(nested)) => may_write(nested),
    })
}

/// Checks a plan before it is proposed, and again when it is applied. Only the protobuf decoder's recursion limit
/// bounds the nesting here. The lower limit `txn_depth_max` is checked only when a client's request arrives: a stored
/// log may have deeper plans that were applied, so rejecting one here would make the members diverge.
pub(super) fn validate(plan: &v1::Plan) -> Result<(), KvError> {
    for check in &plan.checks {
        require_field(check.range.as_ref(), "range of a check")?;
        validate_enum::<Relation>(check.relation, "relation")?;
        require_field(check.target.as_ref(), "target of a check")?;
    }
    for step in plan.then.iter().chain(&plan.otherwise) {
        match require_field(step.step.as_ref(), "step")? {
            PlanOperation::Put(put) => validate_key(&put.key, "key")?,
            PlanOperation::Delete(deletion) => drop(require_field(deletion.range.as_ref(), "range")?),
            PlanOperation::Select(selection) => etcd_range::validate(selection)?,
            PlanOperation::Plan(nested) => validate(nested)?,
        }
    }
    Ok(())
}

fn choose_branch<'a>(
    keys: &KeyTree,
    plan: &'a v1::Plan,
    budget: &mut EtcdTxnBudget,
) -> Result<ChosenBranch<'a>, KvError> {
    let mut succeeded = true;
    for check in &plan.checks {
        succeeded = succeeded && comparison_holds(keys, check, budget)?;
    }
    let steps = if succeeded { &plan.then } else { &plan.otherwise };
    let mut nested = Vec::new();
    for step in steps {
        if let Some(PlanOperation::Plan(plan)) = &step.step {
            nested.push(choose_branch(keys, plan, budget)?);
        }
    }
    Ok(ChosenBranch { succeeded, steps, nested })
}

/// Whether a comparison holds for every key in its range. A range without keys is compared as one missing key.
fn comparison_holds(keys: &KeyTree, check: &v1::PlanCheck, budget: &mut EtcdTxnBudget) -> Result<bool, KvError> {
    let Some(interval) = non_empty_interval(check.range.as_ref()) else {
        return Ok(comparison_holds_for_key(check, None));
    };
    let mut found = false;
    for leaf in keys.leaves_in_interval(&interval) {
        // Following each pointer of a leaf is a cache miss, so prefetch them all in a loop so short that the CPU
        // overlaps the misses.
        hint::black_box(leaf.iter().fold(0, |bits, existing| bits | existing.version));
        for version in leaf {
            budget.charge_scanned_key()?;
            found = true;
            if !comparison_holds_for_key(check, Some(version)) {
                return Ok(false);
            }
        }
    }
    Ok(found || comparison_holds_for_key(check, None))
}

/// Compares as etcd does: numbers are signed, and every value comparison fails for a missing key.
fn comparison_holds_for_key(check: &v1::PlanCheck, existing: Option<&KeyVersion>) -> bool {
    // The version, the revisions and the lease ID of a missing key are all 0.
    let signed = |field: fn(&KeyVersion) -> u64| existing.map_or(0, field).cast_signed();
    let ordering = match (&check.target, existing) {
        (Some(Target::Value(value)), Some(existing)) => existing.value().cmp(value),
        (Some(Target::Value(_)), None) | (None, _) => return false,
        (Some(Target::Version(version)), _) => signed(|existing| existing.version).cmp(version),
        (Some(Target::CreateRevision(revision)), _) => signed(|existing| existing.create_revision.get()).cmp(revision),
        (Some(Target::ModRevision(revision)), _) => signed(|existing| existing.mod_revision.get()).cmp(revision),
        (Some(Target::Lease(lease)), _) => signed(|existing| existing.lease.get()).cmp(lease),
    };
    satisfies_relation(check.relation(), ordering)
}

impl RevisionWriter<'_> {
    /// Applies a validated plan. An error leaves the store unchanged.
    pub(super) fn execute_plan(
        &mut self,
        plan: &v1::Plan,
        budget: &mut EtcdTxnBudget,
    ) -> Result<v1::PlanReply, KvError> {
        let chosen = choose_branch(&self.store.keys, plan, budget)?;
        self.check_steps(&chosen)?;
        let first_change_index = self.changes.len();
        // The only error that can follow a write is a response that is too large, for which `before` keeps a copy of
        // the store to roll back to. A single step builds its response before it writes, so it needs no copy.
        let may_need_rollback = chosen.steps.len() > 1 || !chosen.nested.is_empty();
        let before = may_need_rollback.then(|| self.store.clone());
        let reply = self.execute(&chosen, first_change_index, budget);
        if let (Err(_), Some(before)) = (&reply, before) {
            *self.store = before;
            self.changes.truncate(first_change_index);
        }
        // A plan may write a key several times, but the history holds only one change for each key and revision.
        self.keep_last_change_per_key(first_change_index);
        reply
    }

    /// Checks the preconditions of all steps, before the first write.
    fn check_steps(&self, chosen: &ChosenBranch<'_>) -> Result<(), KvError> {
        let mut nested = chosen.nested.iter();
        for step in chosen.steps {
            match &step.step {
                Some(PlanOperation::Put(put)) => {
                    if put.lease != 0 {
                        self.store.leases.check_attachable(LeaseId(put.lease))?;
                    }
                    if (put.keep_value || put.keep_lease) && self.store.keys.get(&put.key).is_none() {
                        return Err(KvError::NothingToKeep);
                    }
                }
                Some(PlanOperation::Select(selection)) => self.check_readable(Revision(selection.revision))?,
                Some(PlanOperation::Plan(_)) => nested.next().map_or(Ok(()), |nested| self.check_steps(nested))?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that a revision is neither compacted nor in the future. 0 means the current revision.
    fn check_readable(&self, requested: Revision) -> Result<(), KvError> {
        let (current, minimum) = (self.store.revision(), self.store.compacted());
        if requested == Revision(0) {
            Ok(())
        } else if requested > current {
            Err(KvError::FutureRevision { requested, current })
        } else if requested < minimum {
            Err(KvError::Compacted { requested, minimum })
        } else {
            Ok(())
        }
    }

    /// Runs the steps of the chosen branch. The changes of the outermost plan begin at `first_change_index` in
    /// `self.changes`; those before it belong to earlier commands.
    fn execute(
        &mut self,
        chosen: &ChosenBranch<'_>,
        first_change_index: usize,
        budget: &mut EtcdTxnBudget,
    ) -> Result<v1::PlanReply, KvError> {
        let mut nested = chosen.nested.iter();
        let mut results = Vec::with_capacity(chosen.steps.len());
        for step in chosen.steps {
            let outcome = match &step.step {
                Some(PlanOperation::Put(put)) => Outcome::Put(self.execute_put(put, budget)?),
                Some(PlanOperation::Delete(deletion)) => Outcome::Delete(self.execute_delete(deletion, budget)?),
                // A read at an explicit revision may need the disk. So it gets an empty placeholder here, and the
                // caller performs the read afterwards.
                Some(PlanOperation::Select(selection)) if selection.revision != 0 => {
                    Outcome::Select(v1::Selected::default())
                }
                Some(PlanOperation::Select(selection)) => Outcome::Select(self.store.keys.select(selection, budget)?),
                Some(PlanOperation::Plan(_)) => match nested.next() {
                    Some(nested) => Outcome::Plan(self.execute(nested, first_change_index, budget)?),
                    None => continue,
                },
                None => continue,
            };
            // A step reports the new revision once the plan has changed a key, and the current revision until then.
            let revision = if self.changes.len() > first_change_index { self.revision } else { self.store.revision() };
            results.push(v1::PlanResult { revision: revision.get(), result: Some(outcome) });
        }
        Ok(v1::PlanReply { succeeded: chosen.succeeded, results })
    }

    fn execute_put(&mut self, put: &v1::PlanPut, budget: &mut EtcdTxnBudget) -> Result<v1::PlanPutResult, KvError> {
        let existing = self.store.keys.get(&put.key).cloned();
        let previous = existing.as_ref().filter(|_| put.return_previous);
        previous.map_or(Ok(()), |existing| budget.charge(existing, WITH_VALUE))?;
        let previous = previous.map(key_value);
        let (value, attachment) = match &existing {
            Some(existing) => (
                if put.keep_value { existing.value() } else { &put.value },
                if put.keep_lease { self.attachment_of(existing) } else { LeaseAttachment::new(put.lease, 0) },
            ),
            None => (&put.value[..], LeaseAttachment::new(put.lease, 0)),
        };
        self.put(&put.key, value, attachment)?;
        Ok(v1::PlanPutResult { previous })
    }

    /// The attachment that preserves a key's lease. An implicit lease ends with the put, so the key gets a new one.
    fn attachment_of(&self, existing: &KeyVersion) -> LeaseAttachment {
        match self.store.leases.implicit_lease_ttl_ms(existing.lease) {
            Some(ttl_ms) => LeaseAttachment::ImplicitLease { ttl_ms },
            None => LeaseAttachment::new(existing.lease.get(), 0),
        }
    }

    fn execute_delete(
        &mut self,
        deletion: &v1::PlanDeletion,
        budget: &mut EtcdTxnBudget,
    ) -> Result<v1::PlanDeletionResult, KvError> {
        let Some(interval) = non_empty_interval(deletion.range.as_ref()) else {
            return Ok(v1::PlanDeletionResult::default());
        };
        let mut previous = Vec::new();
        for version in self.store.keys.in_interval(&interval) {
            budget.charge_scanned_key()?;
            if deletion.return_previous {
                budget.charge(version, WITH_VALUE)?;
                previous.push(key_value(version));
            }
        }
        Ok(v1::PlanDeletionResult { deleted: self.delete_range(&interval), previous })
    }
}
