//! The slow path of a pipeline (one client's stream of concurrent operations). A *call* is an operation that runs as
//! its own future instead of being batched. Calls are the infrequent operations, and the operations that are forwarded
//! for a client that cannot reach the leader.
//!
//! `OperationKind` classifies requests: a `Command` goes through the log, a `Query` reads keys, `Other` is the rest.
//!
//! A forwarded operation goes to the leader once, with its session and its deadline. If the outcome is unknown, the
//! client retries it with the same session and sequence number, by which the state machine detects a duplicate. So it
//! is applied exactly once on any path.

use d_engine_proto::v1::{self, Consistency, answer::Reply, command::Command, operation::Request};

use crate::engine::lease::holders::renewal_without_holder;
use crate::engine::operation::{OperationKind, Query, header_of, is_read, with_header};
use crate::engine::write::{OnFollower, revision_of};
use crate::engine::{Deadline, Engine, EngineError};

/// An operation that runs as its own future.
pub(super) enum SlowPathCall {
    /// A read at a past revision.
    HistoricalRead(Query),
    /// A write whose checks have to wait for other members, for instance to learn whether all of them support the
    /// command.
    Write(Command),
    /// An operation that is neither a log command nor a read of keys, such as a lease renewal.
    Other(Request),
    /// An operation that is forwarded to the leader.
    Forwarded(Request),
}

impl SlowPathCall {
    /// The call by which a node that does not lead forwards an operation. `None`: the operation needs no leader.
    pub(super) fn forward_if_leader_only(engine: &Engine, request: &Request) -> Option<Self> {
        // Of all reads, only lease reads, which rely on the leader lease, need the leader. A follower serves
        // linearizable reads itself. `effective_consistency` applies the node's configured read policy.
        let uses_leader_lease = |options: v1::ReadOptions| {
            matches!(engine.effective_consistency(options.consistency()), Ok(Consistency::Lease))
        };
        let needs_leader = match OperationKind::of(request.clone()) {
            OperationKind::Command(_) => true,
            OperationKind::Query(query) => uses_leader_lease(query.options()),
            OperationKind::Other(Request::LeaseTimeToLive(request)) => {
                uses_leader_lease(request.read.unwrap_or_default())
            }
            OperationKind::Other(Request::LeaseList(request)) => uses_leader_lease(request.read.unwrap_or_default()),
            // A change of users or roles runs on this member, which hashes any password and then forwards the command.
            OperationKind::Other(Request::ChangeAccess(_)) => false,
            OperationKind::Other(request) => !is_read(&request),
        };
        needs_leader.then(|| Self::Forwarded(request.clone()))
    }

    /// Whether the call is read-only, so that it can be dropped at any time.
    pub(super) fn is_read(&self) -> bool {
        match self {
            Self::HistoricalRead(_) => true,
            Self::Other(request) => is_read(request),
            Self::Write(_) | Self::Forwarded(_) => false,
        }
    }

    /// Runs the call, until the deadline at the latest.
    pub(super) async fn run(self, engine: Engine, deadline: Deadline) -> Result<Reply, EngineError> {
        match self {
            Self::HistoricalRead(query) => engine.read_for_pipeline(query, deadline).await,
            Self::Write(command) => engine.write(command, OnFollower::Redirect, deadline).await,
            Self::Other(request) => engine.run(request, deadline).await,
            Self::Forwarded(request) => forward(&engine, request, deadline).await,
        }
    }
}

/// Forwards an operation to the leader. Commands and lease renewals have their own kinds of forwarded request.
/// Any other operation is forwarded as the client sent it.
async fn forward(engine: &Engine, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
    match OperationKind::of(request.clone()) {
        OperationKind::Command(command) => engine.write(command, OnFollower::Forward, deadline).await,
        OperationKind::Other(Request::LeaseRenew(v1::LeaseRenewRequest { lease })) => {
            // A renewal can also check that the client still holds a lock. `LeaseRenewRequest` names only the lease, so
            // there is no lock holder to check.
            let results = engine.renew(vec![renewal_without_holder(lease)], OnFollower::Forward, deadline).await;
            // `audit_result` writes the audit log and returns its argument unchanged.
            let results = engine.audit_result("Lease/Renew", results)?;
            engine.renew_response_or_not_found(lease, &results).map(Reply::LeaseRenew)
        }
        _ => {
            let event = engine.request_audit_event(&request);
            let reply = engine.forward_operation_to_leader(request, deadline).await;
            engine.write_audit_event(event, reply.as_ref().map(|reply| revision_of(header_of(reply).as_ref())));
            let reply = reply?;
            // Clients assume that the header names the node that they connected to, so replace the leader's header with
            // this node's, at the same revision.
            let local_header = header_of(&reply).and_then(|header| engine.header(header.revision.into()));
            Ok(with_header(reply, local_header))
        }
    }
}
