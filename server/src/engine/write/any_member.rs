//! Lets any member take an operation of the protocol, whether it came as a unary request or in a pipeline.
//!
//! A forwarded operation goes to the leader once, with its session and its deadline. The follower does not wait for an
//! election, because it may be the one that is partitioned, and the client can try another member. If the outcome is
//! unknown, the client retries with the same session and sequence number, by which the state machine detects a
//! duplicate. So the operation is applied exactly once on any path.

use d_engine_proto::v1::{self, Consistency, answer::Reply, operation::Request};

use super::{OnFollower, revision_of};
use crate::consensus::Role;
use crate::engine::lease::holders::renewal_without_holder;
use crate::engine::operation::{OperationKind, header_of, is_read, with_header};
use crate::engine::{Deadline, Engine, EngineError};

impl Engine {
    /// As [`run`](Self::run), but a follower forwards an operation that needs the leader.
    pub(crate) async fn run_anywhere(&self, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
        if self.must_forward(&request) {
            // Boxed, to keep the futures of the leader's requests small.
            return Box::pin(self.forward_operation(request, deadline)).await;
        }
        self.run(request, deadline).await
    }

    pub(in crate::engine) fn must_forward(&self, request: &Request) -> bool {
        if self.consensus().role() == Role::Leader {
            return false;
        }
        // Of all reads, only lease reads need the leader. A follower serves linearizable reads itself.
        let uses_leader_lease = |options: v1::ReadOptions| {
            matches!(self.effective_consistency(options.consistency()), Ok(Consistency::Lease))
        };
        match OperationKind::of(request.clone()) {
            OperationKind::Command(_) => true,
            OperationKind::Query(query) => uses_leader_lease(query.options()),
            OperationKind::Other(Request::LeaseTimeToLive(request)) => {
                uses_leader_lease(request.read.unwrap_or_default())
            }
            OperationKind::Other(Request::LeaseList(request)) => uses_leader_lease(request.read.unwrap_or_default()),
            OperationKind::Other(Request::History(request)) => uses_leader_lease(request.read.unwrap_or_default()),
            // A change of users or roles runs on this member, which hashes any password and then forwards the command.
            OperationKind::Other(Request::ChangeAccess(_)) => false,
            OperationKind::Other(request) => !is_read(&request),
        }
    }

    /// Forwards an operation to the leader. Commands and lease renewals have their own kinds of forwarded request.
    /// Any other operation is forwarded as the client sent it.
    pub(in crate::engine) async fn forward_operation(
        &self,
        request: Request,
        deadline: Deadline,
    ) -> Result<Reply, EngineError> {
        match OperationKind::of(request.clone()) {
            OperationKind::Command(command) => self.write(command, OnFollower::Forward, deadline).await,
            OperationKind::Other(Request::LeaseRenew(v1::LeaseRenewRequest { lease })) => {
                let results = self.renew(vec![renewal_without_holder(lease)], OnFollower::Forward, deadline).await;
                let results = self.audit_result("Lease/Renew", results)?;
                self.renew_response_or_not_found(lease, &results).map(Reply::LeaseRenew)
            }
            kind => {
                let changes_nothing = matches!(kind, OperationKind::Query(_)) || is_read(&request);
                let event = self.request_audit_event(&request);
                let reply = self.forward_operation_to_leader(request, deadline).await;
                let reply = if changes_nothing { reply.map_err(error_of_read) } else { reply };
                self.write_audit_event(event, reply.as_ref().map(|reply| revision_of(header_of(reply).as_ref())));
                let reply = reply?;
                // Clients assume that the header names the node that they connected to, so replace the leader's header
                // with this node's, at the same revision.
                let local_header = header_of(&reply).and_then(|header| self.header(header.revision.into()));
                Ok(with_header(reply, local_header))
            }
        }
    }
}

/// A forwarded request without a response has an unknown outcome, but a read is always safe to retry.
fn error_of_read(mut error: EngineError) -> EngineError {
    if let EngineError::Rejected { outcome, .. } | EngineError::DeadlineExceeded { outcome, .. } = &mut error {
        *outcome = v1::Outcome::NotApplied;
    }
    error
}
