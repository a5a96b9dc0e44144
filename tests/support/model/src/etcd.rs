//! Transactions and range reads with etcd's semantics.

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, SelectionOrder, compare, plan_check::Target, plan_result, plan_step};

use crate::{Keys, Refusal, State, Step, millis, refuse, within};

pub fn select(keys: &Keys, selection: &v1::Selection) -> v1::Selected {
    let range = selection.range.clone().unwrap();
    let mut kvs: Vec<_> = keys.values().filter(|kv| within(&range, &kv.key)).cloned().collect();
    let count = kvs.len() as u64;
    let is_between = |revision: u64, min: i64, max: i64| {
        min <= revision.cast_signed() && (max == 0 || revision.cast_signed() <= max)
    };
    kvs.retain(|kv| {
        !selection.count_only
            && is_between(kv.mod_revision, selection.mod_revision_min, selection.mod_revision_max)
            && is_between(kv.create_revision, selection.create_revision_min, selection.create_revision_max)
    });
    kvs.sort_by(|one, other| {
        let ascending = match selection.order() {
            SelectionOrder::Key => one.key.cmp(&other.key),
            SelectionOrder::Version => one.version.cmp(&other.version),
            SelectionOrder::CreateRevision => one.create_revision.cmp(&other.create_revision),
            SelectionOrder::ModRevision => one.mod_revision.cmp(&other.mod_revision),
            SelectionOrder::Value => one.value.cmp(&other.value),
        };
        if selection.descending { ascending.reverse() } else { ascending }
    });
    let more = selection.limit != 0 && kvs.len() as u64 > selection.limit;
    if more {
        kvs.truncate(usize::try_from(selection.limit).unwrap());
    }
    if selection.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    v1::Selected { kvs, more, count }
}

/// The response to a plan that writes nothing, on the keys of a revision.
pub fn read_plan(keys: &Keys, revision: u64, plan: &v1::Plan) -> Option<v1::PlanReply> {
    let mut state = State { keys: keys.clone(), revision, ..Default::default() };
    Step::new(&mut state, &mut Vec::new(), revision + 1).plan(plan).ok()
}

impl Step<'_> {
    pub(crate) fn plan(&mut self, plan: &v1::Plan) -> Result<v1::PlanReply, Refusal> {
        let before = self.state.clone();
        self.nested_plan(&before, plan)
    }

    /// Comparisons and preconditions see the state `before` the outermost plan.
    fn nested_plan(&mut self, before: &State, plan: &v1::Plan) -> Result<v1::PlanReply, Refusal> {
        let succeeded = plan.checks.iter().all(|check| holds(check, &before.keys));
        let mut results = Vec::new();
        for step in if succeeded { &plan.then } else { &plan.otherwise } {
            let result = match step.step.as_ref().unwrap() {
                plan_step::Step::Put(put) => plan_result::Result::Put(self.planned_put(before, put)?),
                plan_step::Step::Delete(v1::PlanDeletion { range, return_previous }) => {
                    let request = v1::DeleteRangeRequest {
                        range: range.clone(),
                        return_previous: *return_previous,
                        session: None,
                    };
                    let v1::DeleteRangeResponse { deleted, previous, .. } = self.delete_range(&request)?;
                    plan_result::Result::Delete(v1::PlanDeletionResult { deleted, previous })
                }
                plan_step::Step::Select(selection) => plan_result::Result::Select(match selection.revision {
                    0 => select(&self.state.keys, selection),
                    past if past > before.revision => return refuse(ErrorCode::FutureRevision),
                    past if past < before.compacted => return refuse(ErrorCode::Compacted),
                    // The member that has proposed the plan reads it afterwards.
                    _ => v1::Selected::default(),
                }),
                plan_step::Step::Plan(nested) => plan_result::Result::Plan(self.nested_plan(before, nested)?),
            };
            let revision = if self.touched.is_empty() { before.revision } else { self.revision };
            results.push(v1::PlanResult { revision, result: Some(result) });
        }
        Ok(v1::PlanReply { succeeded, results })
    }

    fn planned_put(&mut self, before: &State, put: &v1::PlanPut) -> Result<v1::PlanPutResult, Refusal> {
        let v1::PlanPut { key, value, lease, return_previous, keep_value, keep_lease } = put.clone();
        if (keep_value || keep_lease) && !before.keys.contains_key(&key) {
            let is_attachable = lease == 0 || before.leases.get(&lease).is_some_and(|lease| !lease.own);
            return refuse(if is_attachable { ErrorCode::FailedPrecondition } else { ErrorCode::LeaseNotFound });
        }
        let mut request = v1::PutRequest { key, value, lease, return_previous, ..Default::default() };
        if let Some(held) = self.state.keys.get(&request.key) {
            if keep_value {
                request.value = held.value.clone();
            }
            match self.state.leases.get(&held.lease).filter(|_| keep_lease) {
                Some(lease) if lease.own => request.ttl_ms = millis(lease.ttl),
                Some(_) => request.lease = held.lease,
                None => {}
            }
        }
        Ok(v1::PlanPutResult { previous: self.put(&request)?.previous })
    }
}

fn holds(check: &v1::PlanCheck, keys: &Keys) -> bool {
    let (range, target) = (check.range.as_ref().unwrap(), check.target.as_ref().unwrap());
    let holds_for = |kv: &v1::KeyValue| {
        let ordering = match target {
            Target::Value(value) => kv.value.cmp(value),
            Target::Version(number) => kv.version.cast_signed().cmp(number),
            Target::CreateRevision(number) => kv.create_revision.cast_signed().cmp(number),
            Target::ModRevision(number) => kv.mod_revision.cast_signed().cmp(number),
            Target::Lease(number) => kv.lease.cast_signed().cmp(number),
        };
        match check.relation() {
            compare::Relation::Equal => ordering.is_eq(),
            compare::Relation::NotEqual => ordering.is_ne(),
            compare::Relation::Less => ordering.is_lt(),
            compare::Relation::Greater => ordering.is_gt(),
        }
    };
    let kvs: Vec<_> = keys.values().filter(|kv| within(range, &kv.key)).collect();
    if kvs.is_empty() {
        return !matches!(target, Target::Value(_)) && holds_for(&v1::KeyValue::default());
    }
    kvs.into_iter().all(holds_for)
}
