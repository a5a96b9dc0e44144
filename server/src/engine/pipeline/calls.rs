//! The slow path of a pipeline. A *call* is an operation that runs as its own future instead of being batched. Calls
//! are the infrequent operations, and the operations that are forwarded for a client that cannot reach the leader.

use d_engine_proto::v1::{answer::Reply, command::Command, operation::Request};

use crate::engine::operation::{Query, is_read};
use crate::engine::write::OnFollower;
use crate::engine::{Deadline, Engine, EngineError};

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
    /// Whether the call is read-only, so that it can be dropped at any time.
    pub(super) fn is_read(&self) -> bool {
        match self {
            Self::HistoricalRead(_) => true,
            Self::Other(request) => is_read(request),
            Self::Write(_) | Self::Forwarded(_) => false,
        }
    }

    pub(super) async fn run(self, engine: Engine, deadline: Deadline) -> Result<Reply, EngineError> {
        match self {
            Self::HistoricalRead(query) => {
                let read = move |engine: Engine| {
                    let query = query.clone();
                    async move { engine.read_unaudited(query, deadline).await }
                };
                engine.read_for_pipeline(read, deadline).await
            }
            Self::Other(request @ Request::History(_)) => {
                let read = move |engine: Engine| {
                    let request = request.clone();
                    async move { engine.run(request, deadline).await }
                };
                engine.read_for_pipeline(read, deadline).await
            }
            Self::Write(command) => engine.write(command, OnFollower::Redirect, deadline).await,
            Self::Other(request) => engine.run(request, deadline).await,
            Self::Forwarded(request) => engine.forward_operation(request, deadline).await,
        }
    }
}
