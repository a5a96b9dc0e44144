//! The store's internal types for commands and queries, converted from their protobuf messages. A value of these types
//! has passed all validation that does not depend on the store's state.

use bytes::Bytes;
use d_engine_proto::v1::{self, compare, txn_operation};
use d_engine_proto::{LeaseId, Revision, SessionId, Term, defaults};
use prost::Message;

use super::counter::Increment;
use super::error::KvError;
use super::interval::KeyInterval;
use super::validation::{self, require_field};
use crate::state_machine::StoreTime;
use crate::storage::versions::ScanOrder;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Proposal {
    /// `None`: the command has no session, so retries are not deduplicated.
    pub(super) session_request: Option<SessionRequest>,
    pub(super) command: Command,
    /// Used only for tracing; has no effect on the store.
    pub(super) trace: Option<v1::TraceContext>,
    pub(super) stamp: Option<v1::Stamp>,
}

/// Identifies a request within a client session, so that it is applied exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionRequest {
    pub(super) session: SessionId,
    pub(super) sequence: u64,
    /// The client will not retry this sequence number or an earlier one, so their cached responses can be discarded.
    pub(super) acknowledged_through: u64,
    /// A hash of the command, which tells a retry from a different command that reuses the sequence number.
    pub(super) payload_hash: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Command {
    Write(Write),
    CompareAndSwap(CompareAndSwap),
    Txn(Txn),
    /// `requested_id` is the lease ID that the client requested; with `None`, the store assigns one.
    GrantLease {
        ttl_ms: u64,
        requested_id: Option<LeaseId>,
    },
    RevokeLease(LeaseId),
    /// With `renew_in_memory`, the leader renews these leases in its memory from now on.
    RenewLeases {
        leases: Vec<LeaseId>,
        renew_in_memory: bool,
    },
    /// The decision of the leader of `term` to extend or expire leases that it renews in memory.
    ExtendOrExpireLeases {
        term: Term,
        leases: Vec<LeaseDecision>,
    },
    RegisterSession {
        ttl_ms: u64,
    },
    RenewSession(SessionId),
    CloseSession(SessionId),
    Compact(Revision),
    /// Compacts with etcd's semantics: as `Compact`, but rejected if the history is already compacted to this revision.
    EtcdCompact(Revision),
    /// Raises the store's revision to this one and compacts the history before it. No effect if the store has already
    /// reached it.
    RaiseRevision(Revision),
    /// An etcd transaction, which is applied without conversion.
    EtcdTxn(v1::Plan),
    /// A change to users or roles, which is applied without conversion.
    ChangeAuth(v1::AccessChange),
    ChangeHistory {
        change: v1::change_history_request::Change,
        stamp_unix_ms: u64,
    },
    /// Only advances the store time, so that leases and sessions can expire.
    Tick,
    /// Changes nothing; members compare their state hashes after this entry.
    StateCheck,
}

/// The leader's decision to extend or expire one lease that it renews in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseDecision {
    pub(super) lease: LeaseId,
    /// The lease's replicated deadline when the leader decided. The decision is ignored if the deadline has changed.
    pub(super) deadline: StoreTime,
    /// The new deadline; `None`: the lease has expired.
    pub(super) new_deadline: Option<StoreTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Put { key: Bytes, value: Bytes, attachment: LeaseAttachment, return_previous: bool },
    Delete { key: Bytes, return_previous: bool },
    DeleteRange { interval: KeyInterval, return_previous: bool },
    Increment(Increment),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseAttachment {
    None,
    Lease(LeaseId),
    /// An implicit lease for the key's TTL. The put creates it, and the key's next put or deletion ends it.
    ImplicitLease {
        ttl_ms: u64,
    },
    /// The key keeps its current lease, if any.
    Unchanged,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CompareAndSwap {
    pub(super) key: Bytes,
    /// `None`: the key must not exist.
    pub(super) expected: Option<Bytes>,
    pub(super) value: Bytes,
    pub(super) attachment: LeaseAttachment,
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
    pub(super) target: CompareTarget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CompareTarget {
    Value(Bytes),
    Version(u64),
    CreateRevision(Revision),
    ModRevision(Revision),
    /// The ID of the key's lease; 0: no lease.
    Lease(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RangeQuery {
    pub(super) interval: KeyInterval,
    /// `None`: as many keys as fit in a page.
    pub(super) limit: Option<u64>,
    pub(super) order: ScanOrder,
    pub(super) projection: Projection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Projection {
    KeysAndValues,
    Keys,
    Count,
}

impl Proposal {
    pub(super) fn decode(bytes: &Bytes) -> Result<v1::Command, KvError> {
        v1::Command::decode(bytes.clone()).map_err(|error| KvError::Undecodable { message: error.to_string() })
    }
}

impl SessionRequest {
    pub(super) fn new(session: v1::SessionCall, payload_hash: u64) -> Self {
        let v1::SessionCall { session, sequence, acknowledged_through } = session;
        Self { session: SessionId(session), sequence, acknowledged_through, payload_hash }
    }
}

impl TryFrom<v1::Command> for Proposal {
    type Error = KvError;

    fn try_from(proposed: v1::Command) -> Result<Self, KvError> {
        validation::validate(&proposed)?;
        let v1::Command { command, session, payload_hash, trace, author: _, session_owner: _, stamp } = proposed;
        let session_request = session.map(|session| SessionRequest::new(session, payload_hash));
        let command = Command::convert(require_field(command, "command")?, stamp.as_ref())?;
        Ok(Self { session_request, command, trace, stamp })
    }
}

impl Command {
    fn convert(command: v1::command::Command, stamp: Option<&v1::Stamp>) -> Result<Self, KvError> {
        use v1::command::Command as Wire;
        Ok(match command {
            Wire::Put(put) => Self::Write(Write::from(put)),
            Wire::Delete(delete) => Self::Write(Write::from(delete)),
            Wire::DeleteRange(delete) => Self::Write(Write::try_from(delete)?),
            Wire::CompareAndSwap(v1::CompareAndSwapRequest { key, expected, value, lease, .. }) => {
                Self::CompareAndSwap(CompareAndSwap {
                    key,
                    expected,
                    value,
                    attachment: LeaseAttachment::new(lease, 0),
                })
            }
            Wire::Increment(increment) => Self::Write(Write::Increment(increment.into())),
            Wire::Txn(txn) => Self::Txn(Txn::convert(txn)?),
            Wire::LeaseGrant(v1::LeaseGrantRequest { ttl_ms, lease, .. }) => {
                Self::GrantLease { ttl_ms, requested_id: Some(LeaseId(lease)).filter(|lease| *lease != LeaseId(0)) }
            }
            Wire::LeaseRevoke(revoke) => Self::RevokeLease(LeaseId(revoke.lease)),
            Wire::LeaseRenewals(v1::LeaseRenewals { leases, kept: renew_in_memory }) => {
                Self::RenewLeases { leases: leases.into_iter().map(LeaseId).collect(), renew_in_memory }
            }
            Wire::LeaseReview(v1::LeaseReview { term, leases }) => Self::ExtendOrExpireLeases {
                term: Term(term),
                leases: leases.into_iter().map(LeaseDecision::from).collect(),
            },
            Wire::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 0 }) => {
                Self::RegisterSession { ttl_ms: defaults::SESSION_TTL_MS }
            }
            Wire::SessionRegister(v1::SessionRegisterRequest { ttl_ms }) => Self::RegisterSession { ttl_ms },
            Wire::SessionRenew(renew) => Self::RenewSession(SessionId(renew.session)),
            Wire::SessionClose(close) => Self::CloseSession(SessionId(close.session)),
            Wire::Compact(compact) => match require_field(compact.target, "target")? {
                v1::compact_request::Target::Revision(revision) => Self::Compact(Revision(revision)),
                // The server converts these targets before it proposes the command.
                v1::compact_request::Target::OlderThanMs(_) | v1::compact_request::Target::RaiseTo(_) => {
                    return Err(KvError::CompactByAge);
                }
            },
            Wire::Plan(plan) => Self::EtcdTxn(plan),
            Wire::Access(change) => Self::ChangeAuth(change),
            Wire::ChangeHistory(request) => Self::ChangeHistory {
                change: require_field(request.change, "change")?,
                stamp_unix_ms: stamp.map_or(0, |stamp| stamp.time_unix_ms),
            },
            Wire::Forget(v1::Forget { before, raise: true }) => Self::RaiseRevision(Revision(before)),
            Wire::Forget(v1::Forget { before, raise: false }) => Self::EtcdCompact(Revision(before)),
            Wire::Tick(v1::Tick {}) => Self::Tick,
            Wire::StateCheck(v1::StateCheck {}) => Self::StateCheck,
        })
    }
}

impl From<v1::ReviewedLease> for LeaseDecision {
    fn from(reviewed: v1::ReviewedLease) -> Self {
        let v1::ReviewedLease { lease, deadline_ns, renewed_deadline_ns } = reviewed;
        let new_deadline = (renewed_deadline_ns != 0).then(|| StoreTime::from_nanos(renewed_deadline_ns));
        Self { lease: LeaseId(lease), deadline: StoreTime::from_nanos(deadline_ns), new_deadline }
    }
}

impl LeaseAttachment {
    /// A `lease` of 0 means no lease, and a `ttl_ms` of 0 means no TTL. At most one of them is non-zero.
    pub(super) fn new(lease: u64, ttl_ms: u64) -> Self {
        match (lease, ttl_ms) {
            (0, 0) => Self::None,
            (0, ttl_ms) => Self::ImplicitLease { ttl_ms },
            (lease, _) => Self::Lease(LeaseId(lease)),
        }
    }
}

impl From<v1::PutRequest> for Write {
    fn from(put: v1::PutRequest) -> Self {
        let v1::PutRequest { key, value, lease, ttl_ms, return_previous, .. } = put;
        Self::Put { key, value, attachment: LeaseAttachment::new(lease, ttl_ms), return_previous }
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
        let interval = KeyInterval::from(require_field(delete.range, "range")?);
        Ok(Self::DeleteRange { interval, return_previous: delete.return_previous })
    }
}

impl RangeQuery {
    /// Validates and converts a request. The caller handles its `ReadOptions`.
    pub(super) fn new(request: &v1::RangeRequest) -> Result<Self, KvError> {
        validation::validate_range(request)?;
        Self::convert(request.clone())
    }

    fn convert(request: v1::RangeRequest) -> Result<Self, KvError> {
        let order = match request.order() {
            v1::RangeOrder::Ascending => ScanOrder::Ascending,
            v1::RangeOrder::Descending => ScanOrder::Descending,
        };
        let projection = match (request.keys_only, request.count_only) {
            (_, true) => Projection::Count,
            (true, false) => Projection::Keys,
            (false, false) => Projection::KeysAndValues,
        };
        let limit = Some(request.limit).filter(|limit| *limit > 0);
        Ok(Self { interval: require_field(request.range, "range")?.into(), limit, order, projection })
    }
}

impl Txn {
    /// Validates and converts a request. The caller handles its `ReadOptions`.
    pub(super) fn new(request: &v1::TxnRequest) -> Result<Self, KvError> {
        validation::validate_txn(request)?;
        Self::convert(request.clone())
    }

    fn convert(request: v1::TxnRequest) -> Result<Self, KvError> {
        Ok(Self {
            compare: request.compare.into_iter().map(Compare::convert).collect::<Result<_, _>>()?,
            then: request.then.into_iter().map(Operation::convert).collect::<Result<_, _>>()?,
            otherwise: request.otherwise.into_iter().map(Operation::convert).collect::<Result<_, _>>()?,
        })
    }

    /// Whether the transaction can fail after it has written something, and so may need a rollback: its response may
    /// grow too large, a lease may not exist, or an increment may fail. Most transactions only read, or only make
    /// writes that cannot fail, and need no rollback.
    pub(super) fn may_need_rollback(&self) -> bool {
        [&self.then, &self.otherwise]
            .into_iter()
            .any(|branch| branch.iter().any(Operation::writes) && branch.iter().any(Operation::may_fail))
    }

    /// Whether a comparison at any depth decides which operations run.
    pub(super) fn has_comparison(&self) -> bool {
        !self.compare.is_empty()
            || self.operations().any(|operation| matches!(operation, Operation::Txn(nested) if nested.has_comparison()))
    }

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

    /// Whether the operation can fail: returned keys may make the response too large, the lease of a put may not exist,
    /// and an increment may be rejected.
    fn may_fail(&self) -> bool {
        match self {
            Self::Get(_) | Self::Range(_) => true,
            Self::Write(Write::Put { attachment: LeaseAttachment::Lease(_), .. } | Write::Increment(_)) => true,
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
        Ok(match require_field(operation.operation, "operation")? {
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
        let target = match require_field(compare.target, "target of a comparison")? {
            Wire::Value(value) => CompareTarget::Value(value),
            Wire::Version(version) => CompareTarget::Version(version),
            Wire::CreateRevision(revision) => CompareTarget::CreateRevision(Revision(revision)),
            Wire::ModRevision(revision) => CompareTarget::ModRevision(Revision(revision)),
            Wire::Lease(lease) => CompareTarget::Lease(lease),
        };
        Ok(Self { key: compare.key, relation, target })
    }
}
