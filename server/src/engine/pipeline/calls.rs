//! Operations that are calls of their own: the rare ones, and those that the leader does for a client that cannot reach
//! it.
//!
//! The latter go to the leader once, with their session and their deadline. The client repeats one under the same
//! session number if the outcome is unknown, so it is applied once whichever way it takes.

use d_engine_proto::v1::{self, Consistency, answer::Reply, command::Command, operation::Request};

use crate::engine::lease::holders::without_holder;
use crate::engine::operation::{Query, Work, header_of, is_read, with_header};
use crate::engine::write::{OnFollower, revision_of};
use crate::engine::{Deadline, Engine, EngineError};

/// An operation that is a call of its own.
pub(super) enum Call {
    /// A read of the history.
    Past(Query),
    /// A write whose admission has to wait for other members.
    Write(Command),
    /// Whatever is rare.
    Rare(Request),
    /// To be done by the leader.
    Forwarded(Request),
}

impl Call {
    /// The call by which a node that does not lead has the leader do an operation. `None`: it needs no leader.
    pub(super) fn to_leader(engine: &Engine, request: &Request) -> Option<Self> {
        let by_lease =
            |options: v1::ReadOptions| matches!(engine.policy(options.consistency()), Ok(Consistency::Lease));
        let needs_leader = match Work::of(request.clone()) {
            Work::Command(_) => true,
            Work::Query(query) => by_lease(query.options()),
            Work::Other(Request::LeaseTimeToLive(request)) => by_lease(request.read.unwrap_or_default()),
            Work::Other(Request::LeaseList(request)) => by_lease(request.read.unwrap_or_default()),
            // This member hashes the password, and forwards the command.
            Work::Other(Request::ChangeAccess(_)) => false,
            Work::Other(request) => !is_read(&request),
        };
        needs_leader.then(|| Self::Forwarded(request.clone()))
    }

    /// Whether it can be dropped at any time without having changed anything.
    pub(super) fn is_read(&self) -> bool {
        match self {
            Self::Past(_) => true,
            Self::Rare(request) => is_read(request),
            Self::Write(_) | Self::Forwarded(_) => false,
        }
    }

    /// Makes the call, which ends at the deadline.
    pub(super) async fn run(self, engine: Engine, deadline: Deadline) -> Result<Reply, EngineError> {
        match self {
            Self::Past(query) => engine.read_for_pipeline(query, deadline).await,
            Self::Write(command) => engine.write(command, OnFollower::Redirect, deadline).await,
            Self::Rare(request) => engine.run(request, deadline).await,
            Self::Forwarded(request) => forward(&engine, request, deadline).await,
        }
    }
}

/// Has the leader do an operation. Members of the last release can be asked to do commands and renewals.
async fn forward(engine: &Engine, request: Request, deadline: Deadline) -> Result<Reply, EngineError> {
    match Work::of(request.clone()) {
        Work::Command(command) => engine.write(command, OnFollower::Forward, deadline).await,
        Work::Other(Request::LeaseRenew(v1::LeaseRenewRequest { lease })) => {
            let results = engine.renew(vec![without_holder(lease)], OnFollower::Forward, deadline).await;
            engine.renewed_or_not_found(lease, &engine.audit("Lease/Renew", results)?).map(Reply::LeaseRenew)
        }
        _ => {
            let event = engine.audited_request(&request);
            let reply = engine.operate_on_leader(request, deadline).await;
            engine.write_event(event, reply.as_ref().map(|reply| revision_of(header_of(reply).as_ref())));
            let reply = reply?;
            // Clients take the node in the header for the one at the address that they asked.
            let own = header_of(&reply).and_then(|header| engine.header(header.revision.into()));
            Ok(with_header(reply, own))
        }
    }
}
