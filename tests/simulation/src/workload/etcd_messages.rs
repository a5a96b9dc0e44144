//! Converts between the messages of etcd's API and those of the log, in the opposite direction to the server.

use d_engine_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use d_engine_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use d_engine_proto::etcdserverpb::{self as etcd, request_op::Request, response_op::Response};
use d_engine_proto::v1::{self, SelectionOrder, compare::Relation, plan_check::Target, plan_result, plan_step::Step};

pub(super) fn txn_request(plan: &v1::Plan) -> etcd::TxnRequest {
    let operations = |steps: &[v1::PlanStep]| {
        steps.iter().map(|step| etcd::RequestOp { request: step.step.clone().map(operation) }).collect()
    };
    let compare = plan.checks.iter().map(comparison).collect();
    etcd::TxnRequest { compare, success: operations(&plan.then), failure: operations(&plan.otherwise) }
}

fn operation(step: Step) -> Request {
    match step {
        Step::Put(put) => Request::RequestPut(etcd::PutRequest {
            key: put.key,
            value: put.value,
            lease: put.lease.cast_signed(),
            prev_kv: put.return_previous,
            ignore_value: put.keep_value,
            ignore_lease: put.keep_lease,
        }),
        Step::Delete(v1::PlanDeletion { range, return_previous: prev_kv }) => {
            let v1::KeyRange { start: key, end: range_end } = range.unwrap_or_default();
            Request::RequestDeleteRange(etcd::DeleteRangeRequest { key, range_end, prev_kv })
        }
        Step::Select(selection) => Request::RequestRange(range_request(&selection)),
        Step::Plan(nested) => Request::RequestTxn(txn_request(&nested)),
    }
}

fn comparison(check: &v1::PlanCheck) -> etcd::Compare {
    let result = match check.relation() {
        Relation::Equal => CompareResult::Equal,
        Relation::NotEqual => CompareResult::NotEqual,
        Relation::Less => CompareResult::Less,
        Relation::Greater => CompareResult::Greater,
    };
    let (target, operand) = match check.target.clone().expect("a check has a target") {
        Target::Value(value) => (CompareTarget::Value, TargetUnion::Value(value)),
        Target::Version(number) => (CompareTarget::Version, TargetUnion::Version(number)),
        Target::CreateRevision(number) => (CompareTarget::Create, TargetUnion::CreateRevision(number)),
        Target::ModRevision(number) => (CompareTarget::Mod, TargetUnion::ModRevision(number)),
        Target::Lease(number) => (CompareTarget::Lease, TargetUnion::Lease(number)),
    };
    let v1::KeyRange { start: key, end: range_end } = check.range.clone().unwrap_or_default();
    etcd::Compare { result: result.into(), target: target.into(), key, range_end, target_union: Some(operand) }
}

pub(super) fn range_request(selection: &v1::Selection) -> etcd::RangeRequest {
    let target = match selection.order() {
        SelectionOrder::Key => SortTarget::Key,
        SelectionOrder::Version => SortTarget::Version,
        SelectionOrder::CreateRevision => SortTarget::Create,
        SelectionOrder::ModRevision => SortTarget::Mod,
        SelectionOrder::Value => SortTarget::Value,
    };
    let v1::KeyRange { start: key, end: range_end } = selection.range.clone().unwrap_or_default();
    etcd::RangeRequest {
        key,
        range_end,
        limit: selection.limit.cast_signed(),
        revision: selection.revision.cast_signed(),
        sort_order: if selection.descending { SortOrder::Descend } else { SortOrder::Ascend }.into(),
        sort_target: target.into(),
        serializable: false,
        keys_only: selection.keys_only,
        count_only: selection.count_only,
        min_mod_revision: selection.mod_revision_min,
        max_mod_revision: selection.mod_revision_max,
        min_create_revision: selection.create_revision_min,
        max_create_revision: selection.create_revision_max,
    }
}

pub(super) fn plan_reply(response: etcd::TxnResponse) -> v1::PlanReply {
    let mut results: Vec<v1::PlanResult> = Vec::new();
    for response in response.responses.into_iter().filter_map(|it| it.response) {
        let (revision, result) = match response {
            Response::ResponsePut(put) => (
                revision_of(put.header),
                plan_result::Result::Put(v1::PlanPutResult { previous: put.prev_kv.map(native) }),
            ),
            Response::ResponseDeleteRange(etcd::DeleteRangeResponse { header, deleted, prev_kvs }) => {
                let (deleted, previous) = (deleted.cast_unsigned(), prev_kvs.into_iter().map(native).collect());
                (revision_of(header), plan_result::Result::Delete(v1::PlanDeletionResult { deleted, previous }))
            }
            Response::ResponseRange(range) => (revision_of(range.header), plan_result::Result::Select(selected(range))),
            // It has no revision of its own, and none of the workload's is empty.
            Response::ResponseTxn(nested) => {
                let reply = plan_reply(nested);
                (reply.results.last().map_or(0, |last| last.revision), plan_result::Result::Plan(reply))
            }
        };
        results.push(v1::PlanResult { revision, result: Some(result) });
    }
    v1::PlanReply { succeeded: response.succeeded, results }
}

pub(super) fn selected(etcd::RangeResponse { kvs, more, count, .. }: etcd::RangeResponse) -> v1::Selected {
    v1::Selected { kvs: kvs.into_iter().map(native).collect(), more, count: count.cast_unsigned() }
}

pub(super) fn revision_of(header: Option<etcd::ResponseHeader>) -> u64 {
    header.unwrap_or_default().revision.cast_unsigned()
}

pub(super) fn native(kv: etcd::KeyValue) -> v1::KeyValue {
    let [create_revision, mod_revision, version, lease] =
        [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::cast_unsigned);
    v1::KeyValue { key: kv.key, value: kv.value, create_revision, mod_revision, version, lease }
}
