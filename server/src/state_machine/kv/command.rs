//! Commands and queries as the store understands them, converted by hand from what the wire and the log carry. A value
//! of these types has passed every rule that concerns it alone.

use bytes::Bytes;
use d_engine_proto::v1::{self, compare, txn_operation};
use d_engine_proto::{LeaseId, Revision, SessionId, Term, defaults};
use prost::Message;

use super::counter::Increment;
use super::error::KvError;
use super::interval::Interval;
use super::rules::{self, required};
use crate::state_machine::StoreTime;
use crate::storage::versions::ScanOrder;

/// A command as the log carries it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Proposal {
    /// `None`: the command is applied as often as it comes.
    pub(super) call: Option<Call>,
    pub(super) command: Command,
    /// Has no effect on the store: only for the spans of the trace.
    pub(super) trace: Option<v1::TraceContext>,
}

/// What makes a command exactly-once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) session: SessionId,
    pub(super) sequence: u64,
    pub(super) acknowledged_through: u64,
    pub(super) payload_hash: u64,
}

/// A change to the store.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Command {
    Write(Write),
    CompareAndSwap(CompareAndSwap),
    Txn(Txn),
    /// `chosen`: the id that it gets; otherwise the store chooses one.
    GrantLease {
        ttl_ms: u64,
        chosen: Option<LeaseId>,
    },
    RevokeLease(LeaseId),
    /// `kept`: the leader keeps them from now on.
    RenewLeases {
        leases: Vec<LeaseId>,
        kept: bool,
    },
    /// The review by a term's leader of leases that it keeps.
    ReviewLeases {
        term: Term,
        leases: Vec<Reviewed>,
    },
    RegisterSession {
        ttl_ms: u64,
    },
    RenewSession(SessionId),
    CloseSession(SessionId),
    /// Forgets the history before the revision.
    Compact(Revision),
    /// The same, but refused if that revision is the oldest one already.
    Forget(Revision),
    /// Raises the store's revision to this one and forgets the history before it, unless the store is that far already.
    Raise(Revision),
    /// Applied as it is in the log, without a conversion.
    Plan(v1::Plan),
    /// A change of users or roles, likewise.
    Access(v1::AccessChange),
    Tick,
    /// Without effect; the state after it is compared between members.
    StateCheck,
}

/// The leader's review of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reviewed {
    pub(super) lease: LeaseId,
    /// The deadline it had then.
    pub(super) deadline: StoreTime,
    /// Its deadline from now on; `None`: it is over.
    pub(super) renewed: Option<StoreTime>,
}

/// A write that can be an operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Put { key: Bytes, value: Bytes, attachment: Attachment, return_previous: bool },
    Delete { key: Bytes, return_previous: bool },
    DeleteRange { interval: Interval, return_previous: bool },
    Increment(Increment),
}

/// The lease that a put attaches its key to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attachment {
    None,
    Lease(LeaseId),
    /// One made by the put, which ends with the key's next put or deletion.
    OwnLease {
        ttl_ms: u64,
    },
    /// The one that the key has, if any.
    Unchanged,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CompareAndSwap {
    pub(super) key: Bytes,
    /// `None`: the key must not exist.
    pub(super) expected: Option<Bytes>,
    pub(super) value: Bytes,
    pub(super) attachment: Attachment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Txn {
    pub(super) compare: Vec<Compare>,
    pub(super) then: Vec<Operation>,
    pub(super) otherwise: Vec<Operation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get(Bytes),
    Range(RangeQuery),
    Write(Write),
    Txn(Txn),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Compare {
    pub(super) key: Bytes,
    pub(super) relation: compare::Relation,
    pub(super) target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Value(Bytes),
    Version(u64),
    CreateRevision(Revision),
    ModRevision(Revision),
    Lease(u64),
}

/// What to return of an interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RangeQuery {
    pub(super) interval: Interval,
    /// `None`: as many keys as fit in a page.
    pub(super) limit: Option<u64>,
    pub(super) order: ScanOrder,
    pub(super) part: RangePart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangePart {
    KeysAndValues,
    Keys,
    Count,
}

impl Proposal {
    /// Reads a command from the log.
    pub(super) fn decode(bytes: &Bytes) -> Result<v1::Command, KvError> {
        v1::Command::decode(bytes.clone()).map_err(|error| KvError::Undecodable { message: error.to_string() })
    }
}

impl Call {
    pub(super) fn new(session: v1::SessionCall, payload_hash: u64) -> Self {
        let v1::SessionCall { session, sequence, acknowledged_through } = session;
        Self { session: SessionId(session), sequence, acknowledged_through, payload_hash }
    }
}

impl TryFrom<v1::Command> for Proposal {
    type Error = KvError;

    fn try_from(proposed: v1::Command) -> Result<Self, KvError> {
        rules::validate(&proposed)?;
        let v1::Command { command, session, payload_hash, trace, author: _, session_owner: _ } = proposed;
        let call = session.map(|session| Call::new(session, payload_hash));
        Ok(Self { call, command: required(command, "command")?.try_into()?, trace })
    }
}

impl TryFrom<v1::command::Command> for Command {
    type Error = KvError;

    fn try_from(command: v1::command::Command) -> Result<Self, KvError> {
        use v1::command::Command as Wire;
        Ok(match command {
            Wire::Put(put) => Self::Write(Write::from(put)),
            Wire::Delete(delete) => Self::Write(Write::from(delete)),
            Wire::DeleteRange(delete) => Self::Write(Write::try_from(delete)?),
            Wire::CompareAndSwap(v1::CompareAndSwapRequest { key, expected, value, lease, .. }) => {
                Self::CompareAndSwap(CompareAndSwap { key, expected, value, attachment: Attachment::new(lease, 0) })
            }
            Wire::Increment(increment) => Self::Write(Write::Increment(increment.into())),
            Wire::Txn(txn) => Self::Txn(Txn::convert(txn)?),
            Wire::LeaseGrant(v1::LeaseGrantRequest { ttl_ms, lease, .. }) => {
                Self::GrantLease { ttl_ms, chosen: Some(LeaseId(lease)).filter(|lease| *lease != LeaseId(0)) }
            }
            Wire::LeaseRevoke(revoke) => Self::RevokeLease(LeaseId(revoke.lease)),
            Wire::LeaseRenewals(v1::LeaseRenewals { leases, kept }) => {
                Self::RenewLeases { leases: leases.into_iter().map(LeaseId).collect(), kept }
            }
            Wire::LeaseReview(v1::LeaseReview { term, leases }) => {
                Self::ReviewLeases { term: Term(term), leases: leases.into_iter().map(Reviewed::from).collect() }
            }
            Wire::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 0 }) => {
                Self::RegisterSession { ttl_ms: defaults::SESSION_TTL_MS }
            }
            Wire::SessionRegister(v1::SessionRegisterRequest { ttl_ms }) => Self::RegisterSession { ttl_ms },
            Wire::SessionRenew(renew) => Self::RenewSession(SessionId(renew.session)),
            Wire::SessionClose(close) => Self::CloseSession(SessionId(close.session)),
            Wire::Compact(compact) => match required(compact.target, "target")? {
                v1::compact_request::Target::Revision(revision) => Self::Compact(Revision(revision)),
                v1::compact_request::Target::OlderThanMs(_) | v1::compact_request::Target::RaiseTo(_) => {
                    return Err(KvError::CompactByAge);
                }
            },
            Wire::Plan(plan) => Self::Plan(plan),
            Wire::Access(change) => Self::Access(change),
            Wire::Forget(v1::Forget { before, raise: true }) => Self::Raise(Revision(before)),
            Wire::Forget(v1::Forget { before, raise: false }) => Self::Forget(Revision(before)),
            Wire::Tick(v1::Tick {}) => Self::Tick,
            Wire::StateCheck(v1::StateCheck {}) => Self::StateCheck,
        })
    }
}

impl From<v1::ReviewedLease> for Reviewed {
    fn from(reviewed: v1::ReviewedLease) -> Self {
        let v1::ReviewedLease { lease, deadline_ns, renewed_deadline_ns } = reviewed;
        let renewed = (renewed_deadline_ns != 0).then(|| StoreTime::from_nanos(renewed_deadline_ns));
        Self { lease: LeaseId(lease), deadline: StoreTime::from_nanos(deadline_ns), renewed }
    }
}

impl Attachment {
    /// At most one of the two is set.
    pub(super) fn new(lease: u64, ttl_ms: u64) -> Self {
        match (lease, ttl_ms) {
            (0, 0) => Self::None,
            (0, ttl_ms) => Self::OwnLease { ttl_ms },
            (lease, _) => Self::Lease(LeaseId(lease)),
        }
    }
}

impl From<v1::PutRequest> for Write {
    fn from(put: v1::PutRequest) -> Self {
        let v1::PutRequest { key, value, lease, ttl_ms, return_previous, .. } = put;
        Self::Put { key, value, attachment: Attachment::new(lease, ttl_ms), return_previous }
    }
}

impl From<v1::DeleteRequest> for Write {
    fn from(delete: v1::DeleteRequest) -> Self {
        Self::Delete { key: delete.key, return_previous: delete.return_previous }
    }
}

impl TryFrom<v1::DeleteRangeRequest> for Write {
    type Error = KvError;

    fn try_from(delete: v1::DeleteRangeRequest) -> Result<Self, KvError> {
        let interval = Interval::from(required(delete.range, "range")?);
        Ok(Self::DeleteRange { interval, return_previous: delete.return_previous })
    }
}

impl RangeQuery {
    /// Checks and converts a request; its read options are left to the caller.
    pub(super) fn new(request: &v1::RangeRequest) -> Result<Self, KvError> {
        rules::validate_range(request)?;
        Self::convert(request.clone())
    }

    fn convert(request: v1::RangeRequest) -> Result<Self, KvError> {
        let order = match request.order() {
            v1::RangeOrder::Ascending => ScanOrder::Ascending,
            v1::RangeOrder::Descending => ScanOrder::Descending,
        };
        let part = match (request.keys_only, request.count_only) {
            (_, true) => RangePart::Count,
            (true, false) => RangePart::Keys,
            (false, false) => RangePart::KeysAndValues,
        };
        let limit = Some(request.limit).filter(|limit| *limit > 0);
        Ok(Self { interval: required(request.range, "range")?.into(), limit, order, part })
    }
}

impl Txn {
    /// Checks and converts a request; its read options are left to the caller.
    pub(super) fn new(request: &v1::TxnRequest) -> Result<Self, KvError> {
        rules::validate_txn(request)?;
        Self::convert(request.clone())
    }

    fn convert(request: v1::TxnRequest) -> Result<Self, KvError> {
        Ok(Self {
            compare: request.compare.into_iter().map(Compare::convert).collect::<Result<_, _>>()?,
            then: request.then.into_iter().map(Operation::convert).collect::<Result<_, _>>()?,
            otherwise: request.otherwise.into_iter().map(Operation::convert).collect::<Result<_, _>>()?,
        })
    }

    /// Whether applying it can fail after it has changed something: its answer may grow too large, a lease may not
    /// exist, or an increment may fail. Most transactions either write or read, and cannot.
    pub(super) fn may_fail_halfway(&self) -> bool {
        [&self.then, &self.otherwise]
            .into_iter()
            .any(|branch| branch.iter().any(Operation::writes) && branch.iter().any(Operation::may_fail))
    }

    /// The operations of both branches.
    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.then.iter().chain(&self.otherwise)
    }
}

impl Operation {
    fn writes(&self) -> bool {
        match self {
            Self::Get(_) | Self::Range(_) => false,
            Self::Write(_) => true,
            Self::Txn(nested) => nested.operations().any(Self::writes),
        }
    }

    /// Whether it returns keys, attaches one to a lease, or increments one.
    fn may_fail(&self) -> bool {
        match self {
            Self::Get(_) | Self::Range(_) => true,
            Self::Write(Write::Put { attachment: Attachment::Lease(_), .. } | Write::Increment(_)) => true,
            Self::Write(
                Write::Put { return_previous, .. }
                | Write::Delete { return_previous, .. }
                | Write::DeleteRange { return_previous, .. },
            ) => *return_previous,
            Self::Txn(nested) => nested.operations().any(Self::may_fail),
        }
    }

    fn convert(operation: v1::TxnOperation) -> Result<Self, KvError> {
        use txn_operation::Operation as Wire;
        Ok(match required(operation.operation, "operation")? {
            Wire::Put(put) => Self::Write(Write::from(put)),
            Wire::Get(get) => Self::Get(get.key),
            Wire::Range(range) => Self::Range(RangeQuery::convert(range)?),
            Wire::Delete(delete) => Self::Write(Write::from(delete)),
            Wire::DeleteRange(delete) => Self::Write(Write::try_from(delete)?),
            Wire::Increment(increment) => Self::Write(Write::Increment(increment.into())),
            Wire::Txn(nested) => Self::Txn(Txn::convert(nested)?),
        })
    }
}

impl Compare {
    fn convert(compare: v1::Compare) -> Result<Self, KvError> {
        use compare::Target as Wire;
        let relation = compare.relation();
        let target = match required(compare.target, "target of a comparison")? {
            Wire::Value(value) => Target::Value(value),
            Wire::Version(version) => Target::Version(version),
            Wire::CreateRevision(revision) => Target::CreateRevision(Revision(revision)),
            Wire::ModRevision(revision) => Target::ModRevision(Revision(revision)),
            Wire::Lease(lease) => Target::Lease(lease),
        };
        Ok(Self { key: compare.key, relation, target })
    }
}
