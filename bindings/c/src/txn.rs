//! Transactions: a builder that collects conditions and operations, and the blocking call that commits them.

use std::iter;

use d_engine_bridge::messages::Reply;
use d_engine_proto::limits::TXN_DEPTH_MAX;
use d_engine_proto::v1::compare::{Relation, Target};
use d_engine_proto::v1::txn_operation::Operation;
use d_engine_proto::v1::{self, answer, operation, txn_result};

use crate::answer::{D_ENGINE_APPLIED, D_ENGINE_NOT_APPLIED, d_engine_answer};
use crate::bytes::{d_engine_bytes, d_engine_keys};
use crate::client::{call_blocking, d_engine_client, timeout};
use crate::code::{D_ENGINE_INVALID_ARGUMENT, D_ENGINE_MISMATCH};
use crate::counters::d_engine_increment_options;
use crate::ffi::{Fallible, catch_panic, deref, ffi_call, free, read_options};
use crate::keys::{d_engine_delete_options, d_engine_put_options, d_engine_range_options};
use crate::locks::d_engine_lock;

/// The conditions and the operations of a transaction: at most 128 in all, including nested ones. The functions that add
/// them copy their arguments, and send nothing. After an invalid argument, d_engine_txn_commit fails and writes nothing.
/// Only one thread at a time may add to a transaction.
#[derive(Debug, Default)]
pub struct d_engine_txn {
    request: v1::TxnRequest,
    /// Whether further operations belong to the second branch.
    is_otherwise: bool,
    /// The depth of its nested transactions.
    depth: u64,
    /// The code and the message of the first invalid argument.
    error: Option<(i32, String)>,
}

/// The condition holds if the key's value or number equals the given one.
pub const D_ENGINE_EQUAL: i32 = 1;
/// The condition holds if the key's value or number differs from the given one.
pub const D_ENGINE_NOT_EQUAL: i32 = 2;
/// The condition holds if the key's value or number is less than the given one.
pub const D_ENGINE_LESS: i32 = 3;
/// The condition holds if the key's value or number is greater than the given one.
pub const D_ENGINE_GREATER: i32 = 4;

/// Options of d_engine_txn_commit. A transaction with writes takes only the timeout.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_txn_options {
    /// sizeof(d_engine_txn_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Read only from a node that has applied this revision. 0 means any node.
    pub min_revision: u64,
    /// As in d_engine_get_options.
    pub consistency: i32,
}

fn invalid<T>(message: &str) -> Fallible<T> {
    Err(d_engine_answer::invalid(message.to_owned()))
}

impl d_engine_txn {
    /// A copy of its request, unless an argument was invalid.
    fn checked(&self) -> Fallible<v1::TxnRequest> {
        match &self.error {
            Some((code, message)) => Err(Box::new(d_engine_answer::default().not_applied(*code, message))),
            None => Ok(self.request.clone()),
        }
    }
}

/// Edits a transaction, or records the error for its commit. A null transaction is also reported by the commit.
///
/// # Safety
/// The transaction is null or was not freed, and no other thread uses it.
unsafe fn edit(txn: *mut d_engine_txn, change: impl FnOnce(&mut d_engine_txn) -> Fallible<()>) {
    // SAFETY: guaranteed by the caller.
    let Some(txn) = unsafe { txn.as_mut() }.filter(|txn| txn.error.is_none()) else { return };
    if let Err(error) = catch_panic(|| change(txn)) {
        txn.error = Some((error.code(), error.message().into_owned()));
    }
}

/// # Safety
/// As for [`edit`], and the key of the condition is as for [`d_engine_bytes::as_slice`].
unsafe fn add_condition(
    txn: *mut d_engine_txn,
    relation: i32,
    condition: impl FnOnce() -> Fallible<(d_engine_bytes, Target)>,
) {
    let change = |txn: &mut d_engine_txn| {
        if txn.is_otherwise {
            return invalid("a condition follows d_engine_txn_otherwise: add it earlier, or to a nested transaction");
        }
        let relation = match relation {
            D_ENGINE_EQUAL => Relation::Equal,
            D_ENGINE_NOT_EQUAL => Relation::NotEqual,
            D_ENGINE_LESS => Relation::Less,
            D_ENGINE_GREATER => Relation::Greater,
            _ => return invalid(&format!("{relation} is not a relation: use equal, not equal, less or greater")),
        };
        let (key, target) = condition()?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key.to_bytes() }?;
        txn.request.compare.push(v1::Compare { key, relation: relation.into(), target: Some(target) });
        Ok(())
    };
    // SAFETY: guaranteed by the caller.
    unsafe { edit(txn, change) };
}

/// # Safety
/// As for [`edit`].
unsafe fn add_operation(txn: *mut d_engine_txn, operation: impl FnOnce(&mut d_engine_txn) -> Fallible<Operation>) {
    let change = |txn: &mut d_engine_txn| {
        let operation = v1::TxnOperation { operation: Some(operation(txn)?) };
        if txn.is_otherwise { &mut txn.request.otherwise } else { &mut txn.request.then }.push(operation);
        Ok(())
    };
    // SAFETY: guaranteed by the caller.
    unsafe { edit(txn, change) };
}

fn reject_timeout(timeout_ms: u64) -> Fallible<()> {
    if timeout_ms != 0 {
        return invalid("an operation of a transaction has a timeout: pass it to d_engine_txn_commit instead");
    }
    Ok(())
}

/// Creates an empty transaction. Add conditions and operations, call d_engine_txn_commit, and then d_engine_txn_free.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_txn_new() -> *mut d_engine_txn {
    Box::into_raw(Box::default())
}

/// Adds a condition on the value of a key, in byte order. relation is D_ENGINE_EQUAL, D_ENGINE_NOT_EQUAL, D_ENGINE_LESS
/// or D_ENGINE_GREATER. For a missing key, only D_ENGINE_NOT_EQUAL holds.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_value(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    relation: i32,
    value: d_engine_bytes,
) {
    // SAFETY: the transaction was not freed and is not shared, and the arguments are valid for reads.
    unsafe { add_condition(txn, relation, || Ok((key, Target::Value(value.to_bytes()?)))) };
}

/// Adds a condition on the version of a key, which is 0 if the key does not exist.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_version(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    relation: i32,
    version: u64,
) {
    // SAFETY: as for `d_engine_txn_if_value`.
    unsafe { add_condition(txn, relation, || Ok((key, Target::Version(version)))) };
}

/// Adds a condition on the revision that created a key, which is 0 if the key does not exist.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_create_revision(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    relation: i32,
    revision: u64,
) {
    // SAFETY: as for `d_engine_txn_if_value`.
    unsafe { add_condition(txn, relation, || Ok((key, Target::CreateRevision(revision)))) };
}

/// Adds a condition on the revision that last changed a key, which is 0 if the key does not exist.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_mod_revision(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    relation: i32,
    revision: u64,
) {
    // SAFETY: as for `d_engine_txn_if_value`.
    unsafe { add_condition(txn, relation, || Ok((key, Target::ModRevision(revision)))) };
}

/// Adds a condition on the lease of a key, which is 0 if the key has none or does not exist.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_lease(txn: *mut d_engine_txn, key: d_engine_bytes, relation: i32, lease: u64) {
    // SAFETY: as for `d_engine_txn_if_value`.
    unsafe { add_condition(txn, relation, || Ok((key, Target::Lease(lease)))) };
}

/// Adds the condition that a lock, a permit, a leadership or a run is still held when the cluster applies the
/// transaction. A null lock and a kept lease are invalid arguments.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_if_held(txn: *mut d_engine_txn, lock: *const d_engine_lock) {
    // SAFETY: as for `d_engine_txn_if_value`; the lock was not freed.
    unsafe {
        add_condition(txn, D_ENGINE_EQUAL, || {
            let Ok(lock) = deref(lock) else {
                return invalid("the lock of a transaction's condition is null: check that it was acquired");
            };
            let opened = &lock.0.get()?.opened;
            if opened.key.is_empty() {
                return invalid("a kept lease cannot be the condition of a transaction: attach the keys to it instead");
            }
            Ok((d_engine_bytes::of(&opened.key), Target::CreateRevision(opened.revision)))
        });
    }
}

/// Begins the second branch: the operations that are added from now on run only if a condition is false. Those that were
/// added before run only if all conditions hold.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_otherwise(txn: *mut d_engine_txn) {
    // SAFETY: as for `d_engine_txn_if_value`.
    if let Some(txn) = unsafe { txn.as_mut() } {
        txn.is_otherwise = true;
    }
}

/// Adds a put, as d_engine_put. options may be null, and must have no timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_put(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    value: d_engine_bytes,
    options: *const d_engine_put_options,
) {
    // SAFETY: as for `d_engine_txn_if_value`; the options are valid for their stated size.
    unsafe {
        add_operation(txn, |_| {
            let options = read_options(options)?;
            reject_timeout(options.timeout_ms)?;
            Ok(Operation::Put(options.request(key, value)?))
        });
    }
}

/// Adds a read of a key, as d_engine_get. It sees the writes of earlier operations.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_get(txn: *mut d_engine_txn, key: d_engine_bytes) {
    // SAFETY: as for `d_engine_txn_if_value`.
    unsafe { add_operation(txn, |_| Ok(Operation::Get(v1::GetRequest { key: key.to_bytes()?, read: None }))) };
}

/// Adds a read of a range, as d_engine_range. All ranges together must fit into one page. A later deletion must not overlap
/// the range: use its return_previous instead. options may be null, and may set only limit, descending and keys_only.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_range(
    txn: *mut d_engine_txn,
    keys: d_engine_keys,
    options: *const d_engine_range_options,
) {
    // SAFETY: as for `d_engine_txn_put`.
    unsafe {
        add_operation(txn, |_| {
            let options = read_options(options)?;
            reject_timeout(options.timeout_ms)?;
            let mut range = options.request(keys)?;
            if range.read.take().unwrap_or_default() != v1::ReadOptions::default() || options.through_compaction != 0 {
                return invalid("a range in a transaction takes only the options limit, descending and keys_only");
            }
            Ok(Operation::Range(range))
        });
    }
}

/// Adds a deletion of a key, as d_engine_delete. options may be null, and must have no timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_delete(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    options: *const d_engine_delete_options,
) {
    // SAFETY: as for `d_engine_txn_put`.
    unsafe {
        add_operation(txn, |_| {
            let d_engine_delete_options { timeout_ms, return_previous, .. } = read_options(options)?;
            reject_timeout(timeout_ms)?;
            Ok(Operation::Delete(v1::DeleteRequest { key: key.to_bytes()?, return_previous, session: None }))
        });
    }
}

/// Adds a deletion of a range, as d_engine_delete_range. options may be null, and must have no timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_delete_range(
    txn: *mut d_engine_txn,
    keys: d_engine_keys,
    options: *const d_engine_delete_options,
) {
    // SAFETY: as for `d_engine_txn_put`.
    unsafe {
        add_operation(txn, |_| {
            let d_engine_delete_options { timeout_ms, return_previous, .. } = read_options(options)?;
            reject_timeout(timeout_ms)?;
            let range = Some(keys.to_deletion()?);
            Ok(Operation::DeleteRange(v1::DeleteRangeRequest { range, return_previous, session: None }))
        });
    }
}

/// Adds an increment, as d_engine_increment. If it fails, the whole transaction fails with its error and changes nothing.
/// options may be null, and must have no timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_increment(
    txn: *mut d_engine_txn,
    key: d_engine_bytes,
    delta: i64,
    options: *const d_engine_increment_options,
) {
    // SAFETY: as for `d_engine_txn_put`.
    unsafe {
        add_operation(txn, |_| {
            let options = read_options(options)?;
            reject_timeout(options.timeout_ms)?;
            Ok(Operation::Increment(options.request(key, delta)?))
        });
    }
}

/// Adds a copy of another transaction as one operation, to a depth of 8. The caller still frees nested. Its result has
/// the code D_ENGINE_MISMATCH if one of its own conditions was false, which does not affect the outer transaction.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_nest(txn: *mut d_engine_txn, nested: *const d_engine_txn) {
    // SAFETY: as for `d_engine_txn_if_value`. The copy is made first, because both may be the same transaction.
    unsafe {
        let copy = catch_panic(|| {
            let nested = deref(nested)?;
            Ok((nested.checked()?, nested.depth + 1))
        });
        add_operation(txn, |txn| {
            let (request, depth) = copy?;
            // Copying and encoding are recursive, so the server's check would be too late.
            if depth >= TXN_DEPTH_MAX {
                return invalid(&format!("transactions are nested to a depth of more than {TXN_DEPTH_MAX}"));
            }
            txn.depth = txn.depth.max(depth);
            Ok(Operation::Txn(request))
        });
    }
}

/// Applies a transaction atomically. Returns D_ENGINE_OK if all conditions held, and D_ENGINE_MISMATCH if not: then only
/// the operations after d_engine_txn_otherwise were applied, and the outcome is D_ENGINE_APPLIED if they include a write.
/// If a range did not fit into the response, the transaction was applied, but this and that range's result are
/// D_ENGINE_INVALID_ARGUMENT. A transaction can be committed again. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_commit(
    client: *const d_engine_client,
    txn: *const d_engine_txn,
    options: *const d_engine_txn_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the client and the transaction were not freed, the options are valid for their stated size, and `answer`
    // is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let (core, txn) = (deref(client)?.0.get()?, deref(txn)?);
            let d_engine_txn_options { timeout_ms, min_revision, consistency, .. } = read_options(options)?;
            let read = v1::ReadOptions { consistency, min_revision, revision: 0 };
            let request =
                v1::TxnRequest { read: (read != v1::ReadOptions::default()).then_some(read), ..txn.checked()? };
            let reply = call_blocking(core, operation::Request::Txn(request), timeout(timeout_ms))?;
            // The request has no other kind of reply.
            let Reply::Protocol(answer::Reply::Txn(response)) = reply else { return Err(d_engine_answer::panicked()) };
            let revision = response.header.unwrap_or_default().revision;
            Ok(txn_answer(&txn.request, response, revision))
        })
    }
}

/// The result of one operation of a transaction, which reads like the answer of the same call outside a transaction.
/// index counts the operations of both branches, from 0, in the order in which they were added. Returns null if that
/// operation has not run. The result is valid until the answer is freed; do not free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_result(
    answer: *const d_engine_answer,
    index: usize,
) -> *const d_engine_answer {
    // SAFETY: the answer was not freed.
    let result = unsafe { deref(answer) }.ok().and_then(|answer| answer.results.get(index)?.as_deref());
    result.map_or(std::ptr::null(), std::ptr::from_ref)
}

/// Frees a transaction. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_txn_free(txn: *mut d_engine_txn) {
    // SAFETY: the pointer comes from `d_engine_txn_new`, and is not used again.
    unsafe { free(txn) };
}

fn txn_answer(request: &v1::TxnRequest, response: v1::TxnResponse, revision: u64) -> Box<d_engine_answer> {
    let (succeeded, has_written) = (response.succeeded, has_write(&response));
    let (skipped, branch) = if succeeded { (0, &request.then) } else { (request.then.len(), &request.otherwise) };
    let results =
        branch.iter().zip(response.results).map(|(operation, result)| result_answer(operation, result, revision));
    let results: Vec<_> = iter::repeat_with(|| None).take(skipped).chain(results).collect();
    let mut answer = if results.iter().flatten().any(|result| result.code() == D_ENGINE_INVALID_ARGUMENT) {
        truncated_range_error()
    } else if succeeded {
        Box::default()
    } else {
        let message = "a condition of the transaction is false";
        let outcome = if has_written { D_ENGINE_APPLIED } else { D_ENGINE_NOT_APPLIED };
        d_engine_answer::failed(D_ENGINE_MISMATCH, message.to_owned(), outcome, 0)
    };
    (answer.revision, answer.results) = (revision, results);
    answer
}

fn result_answer(operation: &v1::TxnOperation, result: v1::TxnResult, revision: u64) -> Option<Box<d_engine_answer>> {
    use txn_result::Result as OpResult;
    let to_answer = |reply| Box::<d_engine_answer>::from(Reply::Protocol(reply));
    let mut answer = match result.result? {
        OpResult::Put(put) => to_answer(answer::Reply::Put(put)),
        OpResult::Get(get) => to_answer(answer::Reply::Get(get)),
        OpResult::Range(range) if range.more && range.kvs.is_empty() => truncated_range_error(),
        OpResult::Range(range) => d_engine_answer::default().with_keys(revision, range.kvs),
        OpResult::Delete(delete) => to_answer(answer::Reply::Delete(delete)),
        OpResult::DeleteRange(delete) => to_answer(answer::Reply::DeleteRange(delete)),
        OpResult::Increment(sum) => to_answer(answer::Reply::Increment(sum)),
        OpResult::Txn(response) => {
            let Some(Operation::Txn(request)) = &operation.operation else { return None };
            txn_answer(request, response, revision)
        }
    };
    answer.revision = revision;
    Some(answer)
}

/// Reading keys cannot fail in C, so a range without its keys would look empty unless the commit reported it.
fn truncated_range_error() -> Box<d_engine_answer> {
    let message = "a range does not fit into the response of the transaction, which was applied and whose other \
                   results are complete: set a limit, or read the range with d_engine_range at the answer's revision";
    d_engine_answer::failed(D_ENGINE_INVALID_ARGUMENT, message.to_owned(), D_ENGINE_APPLIED, 0)
}

fn has_write(response: &v1::TxnResponse) -> bool {
    response.results.iter().any(|result| match &result.result {
        Some(txn_result::Result::Get(_) | txn_result::Result::Range(_)) => false,
        Some(txn_result::Result::Txn(nested)) => has_write(nested),
        _ => true,
    })
}
