//! etcd's request validation: the checks that do not depend on the store's contents.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::etcd::range_request::{SortOrder, SortTarget};
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_proto::limits::TXN_DEPTH_MAX;

use super::error::{
    DUPLICATE_KEY, EtcdError, INVALID_SORT, KEY_NOT_FOUND, KEY_NOT_PROVIDED, LEASE_PROVIDED, NESTED_TOO_DEEP,
    TOO_MANY_OPERATIONS, VALUE_PROVIDED,
};
use super::translate::key_range;
use crate::limits::ETCD_TXN_OPERATIONS_DEFAULT;

pub(super) fn check_range(range: &etcd::RangeRequest) -> Result<(), EtcdError> {
    check_key(&range.key)?;
    match (SortOrder::try_from(range.sort_order), SortTarget::try_from(range.sort_target)) {
        (Ok(_), Ok(_)) => Ok(()),
        _ => Err(INVALID_SORT),
    }
}

pub(super) fn check_put(put: &etcd::PutRequest) -> Result<(), EtcdError> {
    check_key(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    Ok(())
}

pub(super) fn check_delete(delete: &etcd::DeleteRangeRequest) -> Result<(), EtcdError> {
    check_key(&delete.key)
}

/// The limit on the total number of comparisons and operations in a request, including its nested transactions. etcd
/// has no such limit. A transaction has three lists (the comparisons and both branches) of up to `operations_max`
/// entries each, and the total allows all three to be full. Configuring `operations_max` below its default does not
/// lower the total.
pub(super) fn txn_entries_max(operations_max: usize) -> usize {
    3 * operations_max.max(ETCD_TXN_OPERATIONS_DEFAULT)
}

/// Validates a transaction. `operations_max` bounds each of its lists: the comparisons, and the operations of either
/// branch.
pub(super) fn check_txn(txn: &etcd::TxnRequest, operations_max: usize) -> Result<(), EtcdError> {
    let depth = 1;
    check_operations(txn, depth, operations_max, &mut txn_entries_max(operations_max))?;
    Writes::collect_unique(&txn.success)?;
    Writes::collect_unique(&txn.failure).map(drop)
}

fn check_key(key: &Bytes) -> Result<(), EtcdError> {
    if key.is_empty() { Err(KEY_NOT_PROVIDED) } else { Ok(()) }
}

/// Checks the sizes and operations of a transaction. `list_max` bounds each of its lists. A nested transaction's limit
/// is `list_max` minus the longest list of the outer one. `budget` is the number of list entries that the whole request
/// may still have, and is reduced by the entries of this transaction.
fn check_operations(txn: &etcd::TxnRequest, depth: u64, list_max: usize, budget: &mut usize) -> Result<(), EtcdError> {
    if depth > TXN_DEPTH_MAX {
        return Err(NESTED_TOO_DEEP);
    }
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let nested_list_max = list_max.checked_sub(longest).ok_or(TOO_MANY_OPERATIONS)?;
    let entry_count = txn.compare.len() + txn.success.len() + txn.failure.len();
    *budget = budget.checked_sub(entry_count).ok_or(TOO_MANY_OPERATIONS)?;
    txn.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
        Some(Op::RequestRange(range)) => check_range(range),
        Some(Op::RequestPut(put)) => check_put(put),
        Some(Op::RequestDeleteRange(delete)) => check_delete(delete),
        Some(Op::RequestTxn(nested)) => check_operations(nested, depth + 1, nested_list_max, budget),
        // etcd returns this error for an empty operation.
        None => Err(KEY_NOT_FOUND),
    })
}

/// The keys that a branch may write, including in nested transactions.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletions: Deletions,
}

/// Disjoint, non-adjacent ranges of deleted keys, as a map from start to end. An empty end means unbounded.
#[derive(Default)]
struct Deletions(BTreeMap<Bytes, Bytes>);

impl<'a> Writes<'a> {
    /// Collects the writes of a branch, and checks that no key is put twice, or both put and deleted. As in etcd, it
    /// visits the branch's deletions, then its nested transactions, then its puts. A put is compared only with the
    /// writes visited before it, so a nested transaction may delete a key that an earlier nested transaction puts.
    fn collect_unique(branch: &'a [etcd::RequestOp]) -> Result<Self, EtcdError> {
        let mut writes = Self::default();
        for operation in branch {
            if let Some(Op::RequestDeleteRange(delete)) = &operation.request {
                let range = key_range(&delete.key, &delete.range_end);
                writes.deletions.add(range.start, range.end);
            }
        }
        for operation in branch {
            if let Some(Op::RequestTxn(nested)) = &operation.request {
                let (then, otherwise) =
                    (Self::collect_unique(&nested.success)?, Self::collect_unique(&nested.failure)?);
                // Only one of the two branches is applied, so both may put the same key.
                let puts: BTreeSet<_> = then.puts.union(&otherwise.puts).copied().collect();
                puts.into_iter().try_for_each(|key| writes.put(key))?;
                for (start, end) in then.deletions.0.into_iter().chain(otherwise.deletions.0) {
                    writes.deletions.add(start, end);
                }
            }
        }
        for operation in branch {
            if let Some(Op::RequestPut(put)) = &operation.request {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a Bytes) -> Result<(), EtcdError> {
        if self.deletions.contains(key) || !self.puts.insert(key) { Err(DUPLICATE_KEY) } else { Ok(()) }
    }
}

impl Deletions {
    /// Adds a range, and merges it with every range that it overlaps or touches. Ignores an empty range.
    fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        if !end.is_empty() && end <= start {
            return;
        }
        while let Some((existing_start, existing_end)) = self.last_starting_at_or_before(&end)
            && (existing_end.is_empty() || start <= *existing_end)
        {
            let existing_start = existing_start.clone();
            let existing_end = self.0.remove(&existing_start).unwrap_or_default();
            start = start.min(existing_start);
            end = if end.is_empty() || existing_end.is_empty() { Bytes::new() } else { end.max(existing_end) };
        }
        self.0.insert(start, end);
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.0.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| end.is_empty() || key < end)
    }

    /// The last range that starts at or before `end`; if `end` is empty, the last of all ranges.
    fn last_starting_at_or_before(&self, end: &Bytes) -> Option<(&Bytes, &Bytes)> {
        if end.is_empty() { self.0.last_key_value() } else { self.0.range::<Bytes, _>(..=end).next_back() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> Op {
        Op::RequestPut(etcd::PutRequest { key: key.into(), ..Default::default() })
    }

    fn delete(key: &'static str, range_end: &'static str) -> Op {
        let (key, range_end) = (key.into(), range_end.into());
        Op::RequestDeleteRange(etcd::DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    fn txn(success: Vec<Op>, failure: Vec<Op>) -> Op {
        let branch = |operations: Vec<Op>| {
            operations.into_iter().map(|request| etcd::RequestOp { request: Some(request) }).collect()
        };
        Op::RequestTxn(etcd::TxnRequest { compare: Vec::new(), success: branch(success), failure: branch(failure) })
    }

    fn checked(operations: Vec<Op>) -> Result<(), EtcdError> {
        match txn(operations, Vec::new()) {
            Op::RequestTxn(txn) => check_txn(&txn, ETCD_TXN_OPERATIONS_DEFAULT),
            _ => panic!(),
        }
    }

    #[test]
    fn txn_rejects_duplicate_keys_in_one_branch() {
        assert_eq!(checked(vec![put("a"), put("b"), delete("c", "")]), Ok(()));
        assert_eq!(checked(vec![put("a"), put("a")]), Err(DUPLICATE_KEY));
        assert_eq!(checked(vec![put("b"), delete("a", "c")]), Err(DUPLICATE_KEY));
        assert_eq!(checked(vec![put("b"), delete("a", "\0")]), Err(DUPLICATE_KEY));
        assert_eq!(checked(vec![delete("a", "c"), delete("b", "")]), Ok(()));
        let deletions =
            || vec![delete("b", "f"), delete("h", "k"), delete("i", "c"), delete("d", "i"), delete("m", "")];
        let deleted = |key| checked(deletions().into_iter().chain([put(key)]).collect()) == Err(DUPLICATE_KEY);
        let all = ["a", "b", "e", "f", "g", "j", "k", "l", "m", "n"];
        assert_eq!(all.map(deleted), [false, true, true, true, true, true, false, false, true, false]);
        assert_eq!(checked(vec![txn(vec![put("a")], vec![put("a")])]), Ok(()));
        assert_eq!(checked(vec![txn(vec![put("a")], vec![]), put("a")]), Err(DUPLICATE_KEY));
        assert_eq!(checked(vec![txn(vec![], vec![delete("a", "")]), put("a")]), Err(DUPLICATE_KEY));
    }

    #[test]
    fn nested_txns_count_toward_operation_limit() {
        let deletions = |count| (0..count).map(|_| delete("a", "")).collect::<Vec<_>>();
        assert_eq!(checked(deletions(1024)), Ok(()));
        assert_eq!(checked(deletions(1025)), Err(TOO_MANY_OPERATIONS));
        assert_eq!(checked(vec![txn(deletions(1023), vec![])]), Ok(()));
        assert_eq!(checked(vec![txn(deletions(1024), vec![])]), Err(TOO_MANY_OPERATIONS));
        let many = |count| (0..count).map(|_| txn(deletions(100), vec![])).collect();
        assert_eq!(checked(many(30)), Ok(()));
        assert_eq!(checked(many(31)), Err(TOO_MANY_OPERATIONS), "each is small, and all are too many");
    }
}
