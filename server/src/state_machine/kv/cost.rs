//! Estimates a command's *extra cost*, the work beyond its size: a few bytes can compare or delete a million keys.
//!
//! One unit of cost is about 10 ns, the time that the cluster needs to process one byte of a large value. The estimate
//! decides only when and on which thread a command is applied, never its result.
//!
//! Decoding a command costs as much as applying it, so this module reads the encoded bytes in place. The numbers in
//! the patterns, and those passed to `number_field` and `bytes_field`, are protobuf field numbers.

use d_engine_proto::fields::{Field, Fields};
use d_engine_proto::{LeaseId, limits};

use super::store::Store;

/// Scanning a key costs one cache miss.
const SCANNED_KEY_COST: u64 = 8;
/// A deleted key also leaves a tombstone in the history.
pub(super) const DELETED_KEY_COST: u64 = 128;

/// The protobuf decoder rejects messages that are nested more deeply, so the estimate can stop at this depth.
const DEPTH_MAX: u32 = 100;

/// Whether this kind of command can have an extra cost. Checks only the first byte, which begins the tag of
/// `delete_range`, `txn`, `lease_revoke`, `plan` or `change_history`.
#[inline]
pub(super) fn may_cost_extra(command: &[u8]) -> bool {
    matches!(command.first(), Some(0x1a | 0x2a | 0x3a | 0x9a | 0xca))
}

pub(crate) fn lease_revoked_by(command: &[u8]) -> Option<LeaseId> {
    match Fields::of(command).next()? {
        Ok((7, Field::Bytes(request))) => Some(LeaseId(number_field(request, 1))),
        _ => None,
    }
}

pub(crate) fn key_of_put(command: &[u8]) -> Option<&[u8]> {
    match Fields::of(command).next()? {
        Ok((1, Field::Bytes(request))) => Some(bytes_field(request, 1)),
        _ => None,
    }
}

impl Store {
    /// The extra cost of an encoded command. Takes a few microseconds for each range, however many keys there are.
    pub(super) fn extra_cost(&self, command: &[u8]) -> u64 {
        match Fields::of(command).next() {
            Some(Ok((3, Field::Bytes(deletion)))) => DELETED_KEY_COST * self.estimate_keys_in_range(deletion),
            Some(Ok((5, Field::Bytes(txn)))) => self.txn_cost(txn, DEPTH_MAX),
            Some(Ok((19, Field::Bytes(plan)))) => self.plan_cost(plan, DEPTH_MAX),
            // An erasure counts the keys of its range.
            Some(Ok((25, Field::Bytes(change)))) => match field(change, 3) {
                Some(Field::Bytes(range)) => SCANNED_KEY_COST * self.estimate_keys(range),
                _ => 0,
            },
            _ => {
                let lease = lease_revoked_by(command).and_then(|lease| self.lease(lease));
                lease.map_or(0, |lease| DELETED_KEY_COST * lease.key_count)
            }
        }
    }

    fn txn_cost(&self, txn: &[u8], depth_left: u32) -> u64 {
        let operation_cost = |field_number, request| match field_number {
            // A range read.
            3 => {
                let limit = Some(number_field(request, 3)).filter(|limit| *limit > 0).unwrap_or(u64::MAX);
                SCANNED_KEY_COST * self.estimate_keys_in_range(request).min(limit).min(limits::RANGE_PAGE_KEYS_MAX)
            }
            // A range deletion.
            5 => DELETED_KEY_COST * self.estimate_keys_in_range(request),
            // A nested transaction.
            6 if depth_left > 0 => self.txn_cost(request, depth_left - 1),
            _ => 0,
        };
        worst_case_cost(txn, |_comparison| 0, operation_cost)
    }

    fn plan_cost(&self, plan: &[u8], depth_left: u32) -> u64 {
        let step_cost = |field_number, step| match field_number {
            // A range deletion.
            2 => DELETED_KEY_COST * self.estimate_keys_in_range(step),
            // With a filter or a sort order, a selection scans the whole range, whatever its limit.
            3 => SCANNED_KEY_COST * self.estimate_keys_in_range(step),
            // A nested plan.
            4 if depth_left > 0 => self.plan_cost(step, depth_left - 1),
            _ => 0,
        };
        worst_case_cost(plan, |comparison| SCANNED_KEY_COST * self.estimate_keys_in_range(comparison), step_cost)
    }

    /// Estimates the number of keys in the `KeyRange` in field 1 of a message; 0 for the range of a single key.
    fn estimate_keys_in_range(&self, message: &[u8]) -> u64 {
        self.estimate_keys(bytes_field(message, 1))
    }

    fn estimate_keys(&self, range: &[u8]) -> u64 {
        match (bytes_field(range, 1), bytes_field(range, 2)) {
            // The range of a single key ends at that key followed by a zero byte.
            (start, [key @ .., 0]) if key == start => 0,
            (start, end) => self.keys.estimate_count(start, Some(end).filter(|end| !end.is_empty())) as u64,
        }
    }
}

/// The cost of the comparisons and of the more expensive branch. `TxnRequest` and `Plan` use the same field numbers.
fn worst_case_cost<'a>(
    transaction: &'a [u8],
    comparison_cost: impl Fn(&'a [u8]) -> u64,
    step_cost: impl Fn(u32, &'a [u8]) -> u64,
) -> u64 {
    let (mut comparisons, mut then, mut otherwise) = (0, 0, 0);
    let cost_of_step = |step| match Fields::of(step).next() {
        Some(Ok((field_number, Field::Bytes(request)))) => step_cost(field_number, request),
        _ => 0,
    };
    for field in Fields::of(transaction).flatten() {
        match field {
            (1, Field::Bytes(comparison)) => comparisons += comparison_cost(comparison),
            (2, Field::Bytes(step)) => then += cost_of_step(step),
            (3, Field::Bytes(step)) => otherwise += cost_of_step(step),
            _ => {}
        }
    }
    comparisons + then.max(otherwise)
}

fn field(message: &[u8], field_number: u32) -> Option<Field<'_>> {
    Fields::of(message).flatten().find(|(number, _)| *number == field_number).map(|(_, field)| field)
}

fn bytes_field(message: &[u8], field_number: u32) -> &[u8] {
    if let Some(Field::Bytes(bytes)) = field(message, field_number) { bytes } else { &[] }
}

fn number_field(message: &[u8], field_number: u32) -> u64 {
    if let Some(Field::Number(number)) = field(message, field_number) { number } else { 0 }
}
