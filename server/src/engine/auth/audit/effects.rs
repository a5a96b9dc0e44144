//! The fields of an audit line that say what a command did, where its request leaves that open.

use d_engine_proto::v1::command_reply::Reply;
use d_engine_proto::v1::{self, command::Command, plan_result, plan_step::Step, txn_operation::Operation, txn_result};
use serde_json::{Map, Value};

use super::format_keys;
use crate::limits::AUDIT_KEYS_MAX;
use crate::state_machine::kv::KeyOrRange;

#[derive(Default)]
struct Effects {
    /// Whether the comparisons held; `None` without comparisons.
    succeeded: Option<bool>,
    written: Vec<String>,
    /// The keys and ranges in which a deletion found keys.
    deleted: Vec<String>,
    deleted_count: u64,
}

/// Whether the effects of a successful command depend on the store.
pub(super) fn depend_on_store(command: &Command) -> bool {
    use Command::{CompareAndSwap, Delete, DeleteRange, LeaseRevoke, Plan, Txn};
    matches!(command, Delete(_) | DeleteRange(_) | CompareAndSwap(_) | Txn(_) | Plan(_) | LeaseRevoke(_))
}

/// Adds the effects of a command with this reply to its line.
pub(super) fn describe(command: &Command, reply: &Reply, line: &mut Map<String, Value>) {
    let mut effects = Effects::default();
    match (command, reply) {
        (Command::Delete(request), Reply::Delete(response)) => {
            effects.delete(KeyOrRange::One(&request.key), response.deleted.into());
        }
        (Command::DeleteRange(request), Reply::DeleteRange(response)) => {
            effects.delete(KeyOrRange::range(request.range.as_ref()), response.deleted);
        }
        (Command::LeaseRevoke(_), Reply::LeaseRevoke(response)) => effects.deleted_count = response.deleted,
        (Command::CompareAndSwap(request), Reply::CompareAndSwap(response)) => {
            effects.succeeded = Some(response.succeeded);
            if response.succeeded {
                effects.write(&request.key);
            }
        }
        (Command::Txn(request), Reply::Txn(response)) => {
            effects.succeeded = (!request.compare.is_empty()).then_some(response.succeeded);
            effects.add_txn(request, response);
        }
        (Command::Plan(plan), Reply::Plan(reply)) => {
            effects.succeeded = (!plan.checks.is_empty()).then_some(reply.succeeded);
            effects.add_plan(plan, reply);
        }
        _ => return,
    }
    let Effects { succeeded, written, deleted, deleted_count } = effects;
    line.extend(succeeded.map(|succeeded| ("branch".to_owned(), if succeeded { "then" } else { "otherwise" }.into())));
    line.insert("written_count".to_owned(), written.len().into());
    line.insert("deleted_count".to_owned(), deleted_count.into());
    for (name, mut keys) in [("written", written), ("deleted", deleted)] {
        keys.truncate(AUDIT_KEYS_MAX);
        if !keys.is_empty() {
            line.insert(name.to_owned(), keys.into());
        }
    }
}

impl Effects {
    fn write(&mut self, key: &[u8]) {
        self.written.push(format_keys(KeyOrRange::One(key)));
    }

    fn delete(&mut self, keys: KeyOrRange<'_>, count: u64) {
        self.deleted.extend((count > 0).then(|| format_keys(keys)));
        self.deleted_count += count;
    }

    fn add_txn(&mut self, request: &v1::TxnRequest, response: &v1::TxnResponse) {
        use txn_result::Result::{Delete, DeleteRange, Txn};
        let branch = if response.succeeded { &request.then } else { &request.otherwise };
        for (operation, result) in branch.iter().zip(&response.results) {
            match (&operation.operation, &result.result) {
                (Some(Operation::Put(put)), _) => self.write(&put.key),
                (Some(Operation::Increment(increment)), _) => self.write(&increment.key),
                (Some(Operation::Delete(request)), Some(Delete(response))) => {
                    self.delete(KeyOrRange::One(&request.key), response.deleted.into());
                }
                (Some(Operation::DeleteRange(request)), Some(DeleteRange(response))) => {
                    self.delete(KeyOrRange::range(request.range.as_ref()), response.deleted);
                }
                (Some(Operation::Txn(request)), Some(Txn(response))) => self.add_txn(request, response),
                _ => {}
            }
        }
    }

    fn add_plan(&mut self, plan: &v1::Plan, reply: &v1::PlanReply) {
        let branch = if reply.succeeded { &plan.then } else { &plan.otherwise };
        for (step, result) in branch.iter().zip(&reply.results) {
            match (&step.step, &result.result) {
                (Some(Step::Put(put)), _) => self.write(&put.key),
                (Some(Step::Delete(deletion)), Some(plan_result::Result::Delete(result))) => {
                    self.delete(KeyOrRange::range(deletion.range.as_ref()), result.deleted);
                }
                (Some(Step::Plan(plan)), Some(plan_result::Result::Plan(reply))) => self.add_plan(plan, reply),
                _ => {}
            }
        }
    }
}
