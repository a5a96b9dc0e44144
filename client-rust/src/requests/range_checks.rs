//! Keeps ranges from losing data: rejects deletions that name more than their author meant, and transactions that would
//! delete keys that they have not returned. It works on protocol messages, so that it covers every language.
//!
//! The server cannot do this. To it, an empty bound means no bound, and its responses to logged commands never change.

use bytes::Bytes;
use d_engine_proto::v1::{self, txn_operation::Operation, txn_result};

use crate::types::{Error, KeyRange};

/// Checks the range of a deletion, which is spelled as [`KeyRange::OPEN_END`] describes, and gives it the protocol's
/// spelling.
pub(super) fn prepare_deletion(operation: &'static str, delete: &mut v1::DeleteRangeRequest) -> Result<(), Error> {
    let range = delete.range.get_or_insert_default();
    let problem = match (range.start.is_empty(), range.end.is_empty()) {
        (true, true) => "the prefix or range of the deletion is empty: to delete every key, pass the range of all keys",
        (true, false) => "the start of the deletion is empty: to delete from the first key, start at a zero byte",
        (false, true) => "the end of the deletion is empty: to delete up to the last key, pass a range from its start",
        (false, false) => {
            if range.end == KeyRange::OPEN_END {
                range.end = Bytes::new();
                if range.start == KeyRange::FIRST_KEY {
                    range.start = Bytes::new();
                }
            }
            return Ok(());
        }
    };
    Err(Error::invalid(operation, problem))
}

/// Prepares every range deletion of a transaction, and rejects one that overlaps a range read before it. Such a read may
/// be cut short, and the deletion is not.
pub(super) fn prepare_txn(txn: &mut v1::TxnRequest) -> Result<(), Error> {
    prepare_branches(txn, &mut Vec::new())
}

/// `reads` are the ranges that may have been read before this transaction. It adds those of both branches.
fn prepare_branches(txn: &mut v1::TxnRequest, reads: &mut Vec<KeyRange>) -> Result<(), Error> {
    let before = reads.len();
    prepare_branch(&mut txn.then, reads)?;
    let of_then = reads.split_off(before);
    prepare_branch(&mut txn.otherwise, reads)?;
    reads.extend(of_then);
    Ok(())
}

fn prepare_branch(branch: &mut [v1::TxnOperation], reads: &mut Vec<KeyRange>) -> Result<(), Error> {
    for operation in branch.iter_mut().filter_map(|operation| operation.operation.as_mut()) {
        match operation {
            Operation::Range(read) if !read.count_only => reads.push(KeyRange::of(read.range.as_ref())),
            Operation::DeleteRange(delete) => {
                prepare_deletion("transaction", delete)?;
                let deleted = KeyRange::of(delete.range.as_ref());
                if reads.iter().any(|read| read.overlaps(&deleted)) {
                    let message = "a range is read and then deleted, but the read may return only some of the deleted \
                                   keys: remove the read, and let the range deletion return the previous values";
                    return Err(Error::invalid("transaction", message));
                }
            }
            Operation::Txn(nested) => prepare_branches(nested, reads)?,
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn is_cut_short(request: &v1::RangeRequest, response: &v1::RangeResponse) -> bool {
    response.more && (request.limit == 0 || (response.kvs.len() as u64) < request.limit)
}

/// Removes the keys of each range that was cut short. `more` without keys then marks it, as a limit is at least 1.
pub(super) fn mark_cut_ranges(request: &v1::TxnRequest, response: &mut v1::TxnResponse) {
    let branch = if response.succeeded { &request.then } else { &request.otherwise };
    for (operation, result) in branch.iter().zip(&mut response.results) {
        match (&operation.operation, &mut result.result) {
            (Some(Operation::Range(request)), Some(txn_result::Result::Range(range)))
                if is_cut_short(request, range) =>
            {
                (range.kvs, range.next) = (Vec::new(), Bytes::new());
            }
            (Some(Operation::Txn(request)), Some(txn_result::Result::Txn(nested))) => mark_cut_ranges(request, nested),
            _ => {}
        }
    }
}

pub(super) fn has_range(txn: &v1::TxnRequest) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|operation| match &operation.operation {
        Some(Operation::Range(_)) => true,
        Some(Operation::Txn(nested)) => has_range(nested),
        _ => false,
    })
}
