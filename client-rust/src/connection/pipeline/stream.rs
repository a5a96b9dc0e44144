//! The gRPC stream of a pipeline, and the task that runs it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use d_engine_proto::{EncodedCodec, ErrorCode};
use futures_util::Stream;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;

use super::{Batch, Phase, Pipeline, Reply};
use crate::connection::address::Address;
use crate::connection::channels::Connection;
use crate::connection::{Network, REPLY_BYTES_MAX};
use crate::protocol::{Failure, Problem, non_grpc_failure, stream_failure};

const METHOD: &str = "/d_engine.v1.Pipeline/Exchange";

struct Outgoing {
    pipeline: Arc<Pipeline>,
    batch: Batch,
}

impl Stream for Outgoing {
    type Item = Vec<u8>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { pipeline, batch } = &mut *self;
        {
            let mut state = pipeline.state.lock();
            if matches!(state.phase, Phase::Ended | Phase::Unary) {
                return Poll::Ready(None);
            }
            if state.queue.is_empty() && state.cancels.is_empty() {
                if state.phase == Phase::Draining {
                    return Poll::Ready(None);
                }
                state.sender = Some(cx.waker().clone());
                return Poll::Pending;
            }
            if !std::mem::replace(&mut state.yielded, true) {
                // The first operation woke this task, maybe before other callers that are about to submit theirs. They
                // go first, so that one message takes them all. Callers that are not ready to run are not waited for.
                drop(state);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            state.yielded = false;
            state.take(batch);
        }
        Poll::Ready(Some(batch.message(Instant::now())))
    }
}

/// The task of a pipeline. However it ends, every operation gets a reply.
pub(super) struct PipelineTask {
    pub(super) network: Arc<Network>,
    pub(super) address: Address,
    pub(super) connection: Arc<Connection>,
}

enum StreamEnd {
    /// Operations that were put into messages may have been applied.
    Lost(Problem),
    Rejected(Failure),
    NotSent(Problem),
    Unary,
}

impl PipelineTask {
    pub(super) async fn run(self) {
        let Self { network, address, connection } = &self;
        let pipeline = &connection.pipeline;
        let end = tokio::select! {
            biased;
            () = network.tasks.closed.cancelled() => {
                return pipeline.fail(&Failure::Closed { sent: false }, &Failure::Closed { sent: true });
            }
            end = self.run_stream() => end,
            () = pipeline.enforce_deadlines(network, address, connection) => {
                StreamEnd::Lost(Problem::text("the stream was drained"))
            }
        };
        match end {
            StreamEnd::Unary => {
                tracing::debug!(%address, "the node does not support pipelining: using unary requests");
                pipeline.end(Phase::Unary, || Reply::Unary, || Reply::Unary);
            }
            StreamEnd::NotSent(problem) => self.fail(problem.clone(), &Failure::Lost(problem)),
            StreamEnd::Lost(problem) => self.fail(problem.clone(), &Failure::Lost(problem)),
            StreamEnd::Rejected(failure) => self.fail(failure.problem(), &failure),
        }
    }

    /// Ends the pipeline. The connection is discarded first, so that the next operation uses a new one and not this
    /// pipeline.
    fn fail(&self, queued: Problem, sent: &Failure) {
        tracing::debug!(address = %self.address, cause = sent.message(), "a stream of operations ended");
        self.network.connections.discard(&self.address, &self.connection);
        self.connection.pipeline.fail(&Failure::NotSent(queued), sent);
    }

    async fn run_stream(&self) -> StreamEnd {
        let pipeline = &self.connection.pipeline;
        let mut grpc = Grpc::new(self.connection.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX);
        if let Err(error) = grpc.ready().await {
            return StreamEnd::NotSent(Problem::of(&error));
        }
        let operations = tonic::Request::new(Outgoing { pipeline: Arc::clone(pipeline), batch: Batch::default() });
        let mut answers = match grpc.streaming(operations, PathAndQuery::from_static(METHOD), EncodedCodec).await {
            Ok(answers) => answers.into_inner(),
            Err(status) => {
                return match stream_failure(status) {
                    Failure::Lost(cause) => StreamEnd::Lost(cause),
                    failure if failure.code() == Some(ErrorCode::Unsupported) => StreamEnd::Unary,
                    failure => StreamEnd::Rejected(failure),
                };
            }
        };
        loop {
            match answers.message().await {
                Ok(Some(message)) => match pipeline.deliver(&message) {
                    Ok(false) => {}
                    Ok(true) => {
                        self.network.connections.discard(&self.address, &self.connection);
                        pipeline.drain();
                    }
                    Err(malformed) => return StreamEnd::Lost(Problem::of(&malformed)),
                },
                Ok(None) => return StreamEnd::Lost(Problem::text("the node closed the stream of operations")),
                Err(status) => {
                    return match non_grpc_failure(&status) {
                        Some(failure) => StreamEnd::Rejected(failure),
                        // Whatever the status says, operations may have been applied.
                        None => StreamEnd::Lost(Problem::of_status(status)),
                    };
                }
            }
        }
    }
}

impl Drop for PipelineTask {
    fn drop(&mut self) {
        if !self.connection.pipeline.is_over() {
            let cause = Problem::text("the client's runtime has shut down");
            self.fail(cause.clone(), &Failure::Lost(cause));
        }
    }
}
