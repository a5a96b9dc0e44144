//! Translates etcd's requests into the engine's types, and the results back. A range read becomes a `Selection`. A
//! transaction becomes a `Plan`, with a `PlanCheck` for each comparison and a `PlanStep` for each operation.

use bytes::{BufMut, Bytes, BytesMut};
use d_engine_proto::etcd;
use d_engine_proto::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use d_engine_proto::etcd::range_request::{SortOrder, SortTarget};
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_proto::etcd::response_op::Response as OpResponse;
use d_engine_proto::v1::compare::Relation;
use d_engine_proto::v1::plan_check::Target;
use d_engine_proto::v1::plan_result::Result as StepResult;
use d_engine_proto::v1::{self, SelectionOrder, plan_step::Step};

/// The range that etcd's `key` and `range_end` denote. In etcd, an empty `range_end` means the single key, and `\0`
/// means all keys from `key` on. In a `KeyRange`, an empty end means unbounded. An end that is not after the start is
/// kept, and matches no key.
pub(super) fn key_range(key: &Bytes, range_end: &Bytes) -> v1::KeyRange {
    match &range_end[..] {
        [] => {
            let mut successor = BytesMut::with_capacity(key.len() + 1);
            successor.put_slice(key);
            successor.put_u8(0);
            v1::KeyRange { start: key.clone(), end: successor.freeze() }
        }
        // The range from the smallest key to the end covers all keys. It becomes the default range, for which the store
        // knows the key count without a scan.
        [0] if key[..] == [0] => v1::KeyRange::default(),
        [0] => v1::KeyRange { start: key.clone(), end: Bytes::new() },
        _ => v1::KeyRange { start: key.clone(), end: range_end.clone() },
    }
}

/// As [`key_range`], for a permission. The start is always `key`, even in the range of all keys, so that the
/// permission can be shown as it was granted.
pub(super) fn permission_key_range(key: &Bytes, range_end: &Bytes) -> v1::KeyRange {
    v1::KeyRange { start: key.clone(), ..key_range(key, range_end) }
}

pub(super) fn range_to_selection(range: &etcd::RangeRequest) -> v1::Selection {
    let order = match range.sort_target() {
        SortTarget::Key => SelectionOrder::Key,
        SortTarget::Version => SelectionOrder::Version,
        SortTarget::Create => SelectionOrder::CreateRevision,
        SortTarget::Mod => SelectionOrder::ModRevision,
        SortTarget::Value => SelectionOrder::Value,
    };
    v1::Selection {
        range: Some(key_range(&range.key, &range.range_end)),
        // As in etcd, a `revision` of 0 or less means the current revision, and a `limit` of 0 or less means no limit.
        revision: u64::try_from(range.revision).unwrap_or(0),
        order: order.into(),
        descending: range.sort_order() == SortOrder::Descend,
        limit: u64::try_from(range.limit).unwrap_or(0),
        keys_only: range.keys_only,
        count_only: range.count_only,
        mod_revision_min: range.min_mod_revision,
        mod_revision_max: range.max_mod_revision,
        create_revision_min: range.min_create_revision,
        create_revision_max: range.max_create_revision,
    }
}

pub(super) fn put_to_step(put: etcd::PutRequest) -> v1::PlanPut {
    v1::PlanPut {
        key: put.key,
        value: put.value,
        lease: put.lease.cast_unsigned(),
        return_previous: put.prev_kv,
        keep_value: put.ignore_value,
        keep_lease: put.ignore_lease,
    }
}

pub(super) fn delete_to_step(delete: &etcd::DeleteRangeRequest) -> v1::PlanDeletion {
    v1::PlanDeletion { range: Some(key_range(&delete.key, &delete.range_end)), return_previous: delete.prev_kv }
}

pub(super) fn txn_to_plan(txn: etcd::TxnRequest) -> v1::Plan {
    let steps = |branch: Vec<etcd::RequestOp>| branch.into_iter().map(op_to_step).collect();
    v1::Plan {
        checks: txn.compare.into_iter().map(compare_to_check).collect(),
        then: steps(txn.success),
        otherwise: steps(txn.failure),
    }
}

fn op_to_step(operation: etcd::RequestOp) -> v1::PlanStep {
    let step = operation.request.map(|operation| match operation {
        Op::RequestRange(range) => Step::Select(range_to_selection(&range)),
        Op::RequestPut(request) => Step::Put(put_to_step(request)),
        Op::RequestDeleteRange(delete) => Step::Delete(delete_to_step(&delete)),
        Op::RequestTxn(nested) => Step::Plan(txn_to_plan(nested)),
    });
    v1::PlanStep { step }
}

/// Translates a comparison. `target` selects the field. An operand of another type, or none, counts as 0 or empty.
fn compare_to_check(compare: etcd::Compare) -> v1::PlanCheck {
    let relation = match compare.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
    };
    let operand = compare.target_union.as_ref();
    let target = match (compare.target(), operand) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Target::Version(*version),
        (CompareTarget::Version, _) => Target::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => Target::CreateRevision(*revision),
        (CompareTarget::Create, _) => Target::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Target::ModRevision(*revision),
        (CompareTarget::Mod, _) => Target::ModRevision(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Target::Value(value.clone()),
        (CompareTarget::Value, _) => Target::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Target::Lease(*lease),
        (CompareTarget::Lease, _) => Target::Lease(0),
    };
    let range = Some(key_range(&compare.key, &compare.range_end));
    v1::PlanCheck { range, relation: relation.into(), target: Some(target) }
}

pub(super) fn txn_response(header: Option<etcd::ResponseHeader>, reply: v1::PlanReply) -> etcd::TxnResponse {
    let responses = reply.results.into_iter().map(|result| etcd::ResponseOp {
        response: result.result.map(|step_result| op_response(step_result, result.revision)),
    });
    etcd::TxnResponse { header, succeeded: reply.succeeded, responses: responses.collect() }
}

/// Translates the result of one operation. Its header has only the revision, and is empty for a nested transaction.
fn op_response(step_result: StepResult, revision: u64) -> OpResponse {
    let header = Some(etcd::ResponseHeader { revision: revision.cast_signed(), ..Default::default() });
    match step_result {
        StepResult::Select(selected) => OpResponse::ResponseRange(range_response(header, selected)),
        StepResult::Put(put) => {
            OpResponse::ResponsePut(etcd::PutResponse { header, prev_kv: put.previous.map(to_etcd_key_value) })
        }
        StepResult::Delete(deletion) => OpResponse::ResponseDeleteRange(delete_response(header, deletion)),
        StepResult::Plan(reply) => OpResponse::ResponseTxn(txn_response(Some(etcd::ResponseHeader::default()), reply)),
    }
}

pub(super) fn range_response(header: Option<etcd::ResponseHeader>, selected: v1::Selected) -> etcd::RangeResponse {
    let v1::Selected { kvs, more, count } = selected;
    let count = i64::try_from(count).unwrap_or(i64::MAX);
    etcd::RangeResponse { header, kvs: kvs.into_iter().map(to_etcd_key_value).collect(), more, count }
}

pub(super) fn delete_response(
    header: Option<etcd::ResponseHeader>,
    deletion: v1::PlanDeletionResult,
) -> etcd::DeleteRangeResponse {
    let v1::PlanDeletionResult { deleted, previous } = deletion;
    let deleted = i64::try_from(deleted).unwrap_or(i64::MAX);
    etcd::DeleteRangeResponse { header, deleted, prev_kvs: previous.into_iter().map(to_etcd_key_value).collect() }
}

pub(super) fn to_etcd_key_value(kv: v1::KeyValue) -> etcd::KeyValue {
    etcd::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.cast_signed(),
        mod_revision: kv.mod_revision.cast_signed(),
        version: kv.version.cast_signed(),
        value: kv.value,
        lease: kv.lease.cast_signed(),
    }
}
