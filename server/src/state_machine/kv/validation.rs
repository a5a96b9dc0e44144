//! Request validation. A valid request is safe to apply or to read, and an invalid one is rejected before it costs a
//! log entry.
//!
//! Commands are validated again when they are applied, since the log may have commands that another version accepted.
//! All replicas must therefore agree on these rules: changing one needs care in a cluster of mixed versions.
//!
//! As usual in protobuf, an ID, a TTL or a revision of 0 means that the field is not set.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use d_engine_proto::puts::Put;
use d_engine_proto::v1::{self, command::Command, compact_request, txn_operation::Operation};
use d_engine_proto::{LeaseId, Revision, limits};

use super::error::{KeyText, KvError};
use super::{etcd_txn, journal};

const LEASE_TTL_MS: RangeInclusive<u64> = limits::LEASE_TTL_MS_MIN..=limits::LEASE_TTL_MS_MAX;
const SESSION_TTL_MS: RangeInclusive<u64> = limits::SESSION_TTL_MS_MIN..=limits::SESSION_TTL_MS_MAX;

/// The greatest lease ID that a client may choose. The store assigns IDs above all that were ever used, and this limit
/// leaves the store enough IDs to assign.
pub(super) const CLIENT_CHOSEN_LEASE_ID_MAX: u64 = u64::MAX / 2;

/// The highest revision to which a command may raise the store's revision. Every JSON reader represents numbers below
/// 2^53 exactly, and this limit leaves another 2^52 such revisions to be issued.
pub(super) const RAISED_REVISION_MAX: u64 = 1 << 52;

/// Validates a command before it is proposed. Its session, if any, must be in `Command.session`, and not in the
/// `session` field of the request that the command wraps.
pub(crate) fn validate(command: &v1::Command) -> Result<(), KvError> {
    let session = command.session.as_ref();
    match require_field(command.command.as_ref(), "command")? {
        Command::Put(put) => {
            validate_session(session, put.session)?;
            validate_put(put)
        }
        Command::Delete(delete) => {
            validate_session(session, delete.session)?;
            validate_key(&delete.key, "key")
        }
        Command::DeleteRange(delete) => {
            validate_session(session, delete.session)?;
            validate_range_bounds(delete.range.as_ref())
        }
        Command::CompareAndSwap(swap) => {
            validate_session(session, swap.session)?;
            validate_key(&swap.key, "key")
        }
        Command::Increment(increment) => {
            validate_session(session, increment.session)?;
            validate_increment(increment)
        }
        Command::Txn(txn) => {
            validate_session(session, txn.session)?;
            if has_options(txn.read.as_ref()) {
                return Err(KvError::MisplacedReadOptions);
            }
            validate_txn(txn)
        }
        Command::LeaseGrant(grant) => {
            validate_session(session, grant.session)?;
            validate_lease_grant(grant)
        }
        Command::LeaseRevoke(revoke) => {
            validate_session(session, revoke.session)?;
            validate_id(revoke.lease, "lease")
        }
        // The server itself proposes these commands, so they belong to no client session.
        Command::LeaseRenewals(_) | Command::LeaseReview(_) | Command::Tick(_) | Command::StateCheck(_) => {
            reject_session(session)
        }
        Command::Forget(forget) => {
            reject_session(session)?;
            if forget.raise && forget.before > RAISED_REVISION_MAX {
                return Err(KvError::RevisionTooLarge { requested: Revision(forget.before) });
            }
            Ok(())
        }
        Command::SessionRegister(register) => {
            reject_session(session)?;
            if register.ttl_ms == 0 { Ok(()) } else { validate_ttl(register.ttl_ms, SESSION_TTL_MS) }
        }
        Command::SessionRenew(renew) => {
            reject_session(session)?;
            validate_id(renew.session, "session")
        }
        Command::SessionClose(close) => {
            reject_session(session)?;
            validate_id(close.session, "session")
        }
        Command::Plan(planned) => {
            reject_session(session)?;
            etcd_txn::validate(planned)
        }
        // Further validation depends on the existing users and roles, so it happens when the change is applied.
        Command::Access(_) => reject_session(session),
        Command::ChangeHistory(request) => {
            reject_session(session)?;
            journal::validate_change(request)
        }
        Command::Compact(compact) => {
            reject_session(session)?;
            match require_field(compact.target.as_ref(), "target")? {
                compact_request::Target::Revision(_) => Ok(()),
                // The server converts these targets before it proposes the command.
                compact_request::Target::OlderThanMs(_) | compact_request::Target::RaiseTo(_) => {
                    Err(KvError::CompactByAge)
                }
            }
        }
    }
}

/// As [`validate`], for a put that was parsed in place from its encoded bytes, without building a `v1::Command`.
pub(super) fn validate_simple_put(put: &Put<'_>) -> Result<(), KvError> {
    let session_in_request = None;
    validate_session(put.call.as_ref().map(|(session, _)| session), session_in_request)?;
    validate_key(put.key, "key")
}

pub(crate) fn validate_get(get: &v1::GetRequest) -> Result<(), KvError> {
    validate_key(&get.key, "key")?;
    validate_read(get.read.as_ref())
}

pub(crate) fn validate_get_many(get: &v1::GetManyRequest) -> Result<(), KvError> {
    let keys = get.keys.len() as u64;
    if keys > limits::GET_MANY_KEYS_MAX {
        return Err(KvError::TooManyKeys { keys });
    }
    get.keys.iter().try_for_each(|key| validate_key(key, "key"))?;
    validate_read(get.read.as_ref())
}

pub(crate) fn validate_range(range: &v1::RangeRequest) -> Result<(), KvError> {
    validate_range_bounds(range.range.as_ref())?;
    validate_enum::<v1::RangeOrder>(range.order, "order")?;
    if range.keys_only && range.count_only {
        return Err(KvError::KeysOrCount);
    }
    validate_read(range.read.as_ref())
}

pub(crate) fn validate_txn(txn: &v1::TxnRequest) -> Result<(), KvError> {
    let operations = count_operations(txn, 1)?;
    if operations > limits::TXN_OPERATIONS_MAX {
        return Err(KvError::TooManyOperations { operations });
    }
    if has_options(txn.read.as_ref()) && !is_read_only(txn) {
        return Err(KvError::MisplacedReadOptions);
    }
    validate_read(txn.read.as_ref())?;
    validate_branches(txn)?;
    // The returned keys are needed only by the recursion into nested transactions.
    reject_duplicate_puts(txn).map(drop)
}

/// Whether no branch of a transaction writes. Such a transaction is served as a read, without a log entry.
#[must_use]
pub(crate) fn is_read_only(txn: &v1::TxnRequest) -> bool {
    txn.then.iter().chain(&txn.otherwise).all(|operation| match &operation.operation {
        Some(Operation::Get(_) | Operation::Range(_)) | None => true,
        Some(Operation::Put(_) | Operation::Delete(_) | Operation::DeleteRange(_) | Operation::Increment(_)) => false,
        Some(Operation::Txn(nested)) => is_read_only(nested),
    })
}

/// Unwraps a field that must be set, which proto3 cannot express.
pub(super) fn require_field<T>(message: Option<T>, field: &'static str) -> Result<T, KvError> {
    message.ok_or(KvError::Missing { field })
}

pub(crate) fn validate_key(key: &[u8], field: &'static str) -> Result<(), KvError> {
    match key.len() as u64 {
        0 => Err(KvError::EmptyKey { field }),
        bytes if bytes > limits::KEY_BYTES_MAX => Err(KvError::KeyTooLong { field, bytes }),
        _ => Ok(()),
    }
}

fn validate_put(put: &v1::PutRequest) -> Result<(), KvError> {
    validate_key(&put.key, "key")?;
    if put.lease != 0 && put.ttl_ms != 0 {
        return Err(KvError::LeaseAndTtl);
    }
    if put.ttl_ms == 0 { Ok(()) } else { validate_ttl(put.ttl_ms, LEASE_TTL_MS) }
}

fn validate_increment(increment: &v1::IncrementRequest) -> Result<(), KvError> {
    validate_key(&increment.key, "key")?;
    if increment.ttl_ms == 0 { Ok(()) } else { validate_ttl(increment.ttl_ms, LEASE_TTL_MS) }
}

fn validate_lease_grant(grant: &v1::LeaseGrantRequest) -> Result<(), KvError> {
    if grant.lease > CLIENT_CHOSEN_LEASE_ID_MAX {
        return Err(KvError::LeaseIdTooLarge { lease: LeaseId(grant.lease) });
    }
    validate_ttl(grant.ttl_ms, LEASE_TTL_MS)
}

fn validate_ttl(ttl_ms: u64, bounds: RangeInclusive<u64>) -> Result<(), KvError> {
    if bounds.contains(&ttl_ms) {
        return Ok(());
    }
    Err(KvError::TtlOutOfBounds { ttl_ms, min_ms: *bounds.start(), max_ms: *bounds.end() })
}

fn validate_id(id: u64, field: &'static str) -> Result<(), KvError> {
    if id == 0 { Err(KvError::Missing { field }) } else { Ok(()) }
}

/// Validates the optional session of a command. A session inside the request would have no effect, so it is rejected.
fn validate_session(session: Option<&v1::SessionCall>, in_request: Option<v1::SessionCall>) -> Result<(), KvError> {
    reject_session(in_request.as_ref())?;
    let Some(call) = session else { return Ok(()) };
    validate_id(call.session, "session")?;
    validate_id(call.sequence, "sequence")
}

fn reject_session(session: Option<&v1::SessionCall>) -> Result<(), KvError> {
    if session.is_some() { Err(KvError::MisplacedSession) } else { Ok(()) }
}

/// Requires an explicit range, even for all keys, so that a forgotten field cannot delete the store. The bounds may be
/// longer than the key size limit.
pub(super) fn validate_range_bounds(range: Option<&v1::KeyRange>) -> Result<(), KvError> {
    let v1::KeyRange { start, end } = require_field(range, "range")?;
    if !end.is_empty() && end <= start {
        return Err(KvError::RangeReversed { start: KeyText::new(start), end: KeyText::new(end) });
    }
    Ok(())
}

pub(super) fn validate_read(read: Option<&v1::ReadOptions>) -> Result<(), KvError> {
    read.map_or(Ok(()), |read| validate_enum::<v1::Consistency>(read.consistency, "consistency"))
}

pub(super) fn validate_enum<E: TryFrom<i32>>(number: i32, field: &'static str) -> Result<(), KvError> {
    E::try_from(number).map(drop).map_err(|_| KvError::UnknownValue { field, number })
}

/// Default options count as unset.
fn has_options(read: Option<&v1::ReadOptions>) -> bool {
    read.is_some_and(|read| *read != v1::ReadOptions::default())
}

/// Counts comparisons and operations, including nested ones. `depth` is 1 for the outermost transaction. Must run
/// first: no other check may recurse into a request before its depth is validated.
fn count_operations(txn: &v1::TxnRequest, depth: u64) -> Result<u64, KvError> {
    if depth > limits::TXN_DEPTH_MAX {
        return Err(KvError::NestedTooDeep);
    }
    let mut operations = (txn.compare.len() + txn.then.len() + txn.otherwise.len()) as u64;
    for operation in txn.then.iter().chain(&txn.otherwise) {
        if let Some(Operation::Txn(nested)) = &operation.operation {
            operations += count_operations(nested, depth + 1)?;
        }
    }
    Ok(operations)
}

fn validate_branches(txn: &v1::TxnRequest) -> Result<(), KvError> {
    txn.compare.iter().try_for_each(validate_compare)?;
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match require_field(operation.operation.as_ref(), "operation")? {
            Operation::Put(put) => {
                reject_session(put.session.as_ref())?;
                validate_put(put)?;
            }
            Operation::Get(get) => {
                reject_options(get.read.as_ref())?;
                validate_get(get)?;
            }
            Operation::Range(range) => {
                reject_options(range.read.as_ref())?;
                validate_range(range)?;
            }
            Operation::Delete(delete) => {
                reject_session(delete.session.as_ref())?;
                validate_key(&delete.key, "key")?;
            }
            Operation::DeleteRange(delete) => {
                reject_session(delete.session.as_ref())?;
                validate_range_bounds(delete.range.as_ref())?;
            }
            Operation::Increment(increment) => {
                reject_session(increment.session.as_ref())?;
                validate_increment(increment)?;
            }
            Operation::Txn(nested) => {
                reject_session(nested.session.as_ref())?;
                reject_options(nested.read.as_ref())?;
                validate_branches(nested)?;
            }
        }
    }
    Ok(())
}

fn validate_compare(compare: &v1::Compare) -> Result<(), KvError> {
    validate_key(&compare.key, "key of a comparison")?;
    validate_enum::<v1::compare::Relation>(compare.relation, "relation")?;
    require_field(compare.target.as_ref(), "target of a comparison").map(drop)
}

fn reject_options(read: Option<&v1::ReadOptions>) -> Result<(), KvError> {
    if has_options(read) { Err(KvError::MisplacedReadOptions) } else { Ok(()) }
}

/// Fails if one execution of the transaction could put or increment a key twice, because a key has only one version per
/// revision. The two branches may write the same key, since only one of them is applied. Returns the keys that either
/// branch puts or increments, so that an enclosing transaction can check them against its own.
fn reject_duplicate_puts(txn: &v1::TxnRequest) -> Result<BTreeSet<&Bytes>, KvError> {
    let mut keys = reject_duplicate_puts_in_branch(&txn.then)?;
    keys.append(&mut reject_duplicate_puts_in_branch(&txn.otherwise)?);
    Ok(keys)
}

fn reject_duplicate_puts_in_branch(branch: &[v1::TxnOperation]) -> Result<BTreeSet<&Bytes>, KvError> {
    let mut keys = BTreeSet::new();
    for operation in branch {
        let operation_keys = match &operation.operation {
            Some(Operation::Put(put)) => BTreeSet::from([&put.key]),
            Some(Operation::Increment(increment)) => BTreeSet::from([&increment.key]),
            Some(Operation::Txn(nested)) => reject_duplicate_puts(nested)?,
            Some(Operation::Get(_) | Operation::Range(_) | Operation::Delete(_) | Operation::DeleteRange(_)) | None => {
                continue;
            }
        };
        for key in operation_keys {
            if !keys.insert(key) {
                return Err(KvError::TwoPuts { key: KeyText::new(key) });
            }
        }
    }
    Ok(keys)
}
