//! The keys that each operation reads and writes. Authorization, the audit log and the storage quota all use this
//! enumeration of accesses.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, plan_step::Step, txn_operation::Operation};

use super::error::KeyText;

#[derive(Clone, Copy)]
pub(crate) enum KeyOrRange<'a> {
    One(&'a [u8]),
    Range(&'a v1::KeyRange),
}

#[derive(Clone, Copy)]
pub(crate) enum KeyAccess<'a> {
    Read(KeyOrRange<'a>),
    /// `lease` and `ttl_ms` are 0 for a key without them.
    Put {
        key: &'a [u8],
        value: &'a [u8],
        lease: u64,
        ttl_ms: u64,
    },
    /// `ttl_ms` applies only if the key is created; 0: none.
    Increment {
        key: &'a [u8],
        ttl_ms: u64,
    },
    Delete(KeyOrRange<'a>),
}

pub(crate) type Visitor<'a> = &'a mut dyn FnMut(KeyAccess<'_>);

/// A client operation that can enumerate the keys that it reads and writes.
pub(crate) trait AccessesKeys {
    /// Visits each access that the operation may make. Both branches of a transaction count, because the branch is
    /// chosen only when it is applied.
    fn visit_accesses(&self, _visit: Visitor<'_>) {}
}

impl<T: AccessesKeys> AccessesKeys for Arc<T> {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        T::visit_accesses(self, visit);
    }
}

/// The key accesses of a command. `None` for the commands that the server proposes itself, and for administrative ones.
pub(crate) fn key_accesses_of(command: &Command) -> Option<&dyn AccessesKeys> {
    match command {
        Command::Put(put) => Some(put),
        Command::Delete(delete) => Some(delete),
        Command::DeleteRange(delete) => Some(delete),
        Command::CompareAndSwap(swap) => Some(swap),
        Command::Increment(increment) => Some(increment),
        Command::Txn(txn) => Some(txn),
        Command::Plan(plan) => Some(plan),
        Command::LeaseGrant(grant) => Some(grant),
        Command::LeaseRevoke(revoke) => Some(revoke),
        Command::SessionRegister(register) => Some(register),
        Command::SessionRenew(renew) => Some(renew),
        Command::SessionClose(close) => Some(close),
        Command::LeaseRenewals(_)
        | Command::LeaseReview(_)
        | Command::Compact(_)
        | Command::Forget(_)
        | Command::Access(_)
        | Command::ChangeHistory(_)
        | Command::Tick(_)
        | Command::StateCheck(_) => None,
    }
}

pub(crate) fn any_key_access(command: &Command, is_wanted: impl Fn(KeyAccess<'_>) -> bool) -> bool {
    let mut found = false;
    if let Some(operation) = key_accesses_of(command) {
        operation.visit_accesses(&mut |access| found = found || is_wanted(access));
    }
    found
}

impl AccessesKeys for v1::PutRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Put { key: &self.key, value: &self.value, lease: self.lease, ttl_ms: self.ttl_ms });
        visit_previous(self.return_previous, KeyOrRange::One(&self.key), visit);
    }
}

impl AccessesKeys for v1::GetRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Read(KeyOrRange::One(&self.key)));
    }
}

impl AccessesKeys for v1::GetManyRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        self.keys.iter().for_each(|key| visit(KeyAccess::Read(KeyOrRange::One(key))));
    }
}

impl AccessesKeys for v1::RangeRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Read(KeyOrRange::range(self.range.as_ref())));
    }
}

impl AccessesKeys for v1::HistoryRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Read(KeyOrRange::range(self.range.as_ref())));
    }
}

impl AccessesKeys for v1::DeleteRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Delete(KeyOrRange::One(&self.key)));
        visit_previous(self.return_previous, KeyOrRange::One(&self.key), visit);
    }
}

impl AccessesKeys for v1::DeleteRangeRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Delete(KeyOrRange::range(self.range.as_ref())));
        visit_previous(self.return_previous, KeyOrRange::range(self.range.as_ref()), visit);
    }
}

impl AccessesKeys for v1::CompareAndSwapRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Put { key: &self.key, value: &self.value, lease: self.lease, ttl_ms: 0 });
        // The response reveals the current value if it differs from the expected one.
        visit(KeyAccess::Read(KeyOrRange::One(&self.key)));
    }
}

impl AccessesKeys for v1::IncrementRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Increment { key: &self.key, ttl_ms: self.ttl_ms });
        // Its response and its errors reveal the value.
        visit(KeyAccess::Read(KeyOrRange::One(&self.key)));
    }
}

impl AccessesKeys for v1::TxnRequest {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        self.compare.iter().for_each(|compare| visit(KeyAccess::Read(KeyOrRange::One(&compare.key))));
        for operation in self.then.iter().chain(&self.otherwise) {
            match &operation.operation {
                Some(Operation::Put(put)) => put.visit_accesses(visit),
                Some(Operation::Get(get)) => get.visit_accesses(visit),
                Some(Operation::Range(range)) => range.visit_accesses(visit),
                Some(Operation::Delete(delete)) => delete.visit_accesses(visit),
                Some(Operation::DeleteRange(delete)) => delete.visit_accesses(visit),
                Some(Operation::Increment(increment)) => increment.visit_accesses(visit),
                Some(Operation::Txn(nested)) => nested.visit_accesses(visit),
                // Validation rejects this later.
                None => {}
            }
        }
    }
}

impl AccessesKeys for v1::Plan {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        self.checks.iter().for_each(|check| visit(KeyAccess::Read(KeyOrRange::range(check.range.as_ref()))));
        for step in self.then.iter().chain(&self.otherwise) {
            match &step.step {
                Some(Step::Put(v1::PlanPut { key, value, lease, return_previous, .. })) => {
                    visit(KeyAccess::Put { key, value, lease: *lease, ttl_ms: 0 });
                    visit_previous(*return_previous, KeyOrRange::One(key), visit);
                }
                Some(Step::Delete(delete)) => {
                    visit(KeyAccess::Delete(KeyOrRange::range(delete.range.as_ref())));
                    visit_previous(delete.return_previous, KeyOrRange::range(delete.range.as_ref()), visit);
                }
                Some(Step::Select(selection)) => visit(KeyAccess::Read(KeyOrRange::range(selection.range.as_ref()))),
                Some(Step::Plan(nested)) => nested.visit_accesses(visit),
                None => {}
            }
        }
    }
}

/// Returning the previous value counts as a read.
fn visit_previous(is_returned: bool, keys: KeyOrRange<'_>, visit: Visitor<'_>) {
    if is_returned {
        visit(KeyAccess::Read(keys));
    }
}

impl AccessesKeys for v1::Selection {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        visit(KeyAccess::Read(KeyOrRange::range(self.range.as_ref())));
    }
}

impl<T: AccessesKeys> AccessesKeys for Box<T> {
    fn visit_accesses(&self, visit: Visitor<'_>) {
        (**self).visit_accesses(visit);
    }
}

impl AccessesKeys for () {}

// Lease and session requests name no keys. Only the store knows which keys are attached to a lease.
impl AccessesKeys for v1::LeaseGrantRequest {}
impl AccessesKeys for v1::LeaseRevokeRequest {}
impl AccessesKeys for v1::SessionRegisterRequest {}
impl AccessesKeys for v1::SessionRenewRequest {}
impl AccessesKeys for v1::SessionCloseRequest {}
impl AccessesKeys for v1::ChangeHistoryRequest {}

impl<'a> KeyOrRange<'a> {
    /// `None` stands for all keys.
    pub(crate) fn range(range: Option<&'a v1::KeyRange>) -> Self {
        static ALL: v1::KeyRange = v1::KeyRange { start: Bytes::new(), end: Bytes::new() };
        Self::Range(range.unwrap_or(&ALL))
    }
}

/// Whether the range from `start` to `end` holds exactly the keys that begin with `start`.
fn is_prefix(start: &[u8], end: &[u8]) -> bool {
    let Some(last) = start.iter().rposition(|&byte| byte != u8::MAX) else { return end.is_empty() };
    end.split_last() == Some((&(start[last] + 1), &start[..last]))
}

impl fmt::Display for KeyOrRange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(key) => write!(f, "{}", KeyText::new(key)),
            Self::Range(range) if range.start.is_empty() && range.end.is_empty() => f.write_str("all keys"),
            Self::Range(range) if range.end.strip_suffix(&[0]) == Some(&range.start[..]) => {
                write!(f, "{}", KeyText::new(&range.start))
            }
            Self::Range(range) if is_prefix(&range.start, &range.end) => {
                write!(f, "the keys with prefix {}", KeyText::new(&range.start))
            }
            Self::Range(range) if range.end.is_empty() => write!(f, "all keys from {} on", KeyText::new(&range.start)),
            Self::Range(range) => {
                write!(f, "the keys from {} to {}", KeyText::new(&range.start), KeyText::new(&range.end))
            }
        }
    }
}
