//! The transport to a node in the same process: a request is a function call, without a socket, TLS or HTTP/2.
//!
//! Requests and responses are the same gRPC messages as on the network, so everything above this module is shared. The
//! node's side of a stream runs in the task that reads the responses.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use http_body::Frame;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;

const FRAMES_PER_TURN: u8 = 8;

type Serve = dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// A node in this process. The `d-engine` crate builds it from an embedded engine, which this crate does not know.
#[derive(Clone)]
pub struct InProcessNode {
    /// Serves one gRPC request.
    pub serve: Arc<Serve>,
    /// Whether the node is the one that has this address in the member list.
    pub has_address: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// Cancelled once the node has stopped or failed, which closes its clients.
    pub stopped: CancellationToken,
    /// Why the node has stopped.
    pub stop_reason: Arc<dyn Fn() -> String + Send + Sync>,
    /// The runtime of the node.
    pub runtime: Handle,
}

impl fmt::Debug for InProcessNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InProcessNode").field("stopped", &self.stopped.is_cancelled()).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(crate) enum NodeChannel {
    Network(Channel),
    InProcess(Arc<InProcessNode>),
}

impl Service<Request<Body>> for NodeChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future =
        Either<<Channel as Service<Request<Body>>>::Future, BoxFuture<'static, Result<Self::Response, Self::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match self {
            Self::Network(channel) => Service::poll_ready(channel, cx),
            Self::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Network(channel) => Either::Left(Service::call(channel, request)),
            Self::InProcess(node) => {
                let yielding = |body| Body::new(Yielding { body, frames: 0 });
                Either::Right((node.serve)(request).map(move |response| Ok(response.map(yielding))).boxed())
            }
        }
    }
}

/// A response body that yields to the runtime from time to time, as a socket does. A busy stream is always ready, and
/// its task would otherwise neither enforce deadlines nor let the tasks run that it has woken.
struct Yielding {
    body: Body,
    frames: u8,
}

impl http_body::Body for Yielding {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = if self.frames == FRAMES_PER_TURN {
            cx.waker().wake_by_ref();
            Poll::Pending
        } else {
            Pin::new(&mut self.body).poll_frame(cx)
        };
        self.frames = if polled.is_ready() { self.frames + 1 } else { 0 };
        polled
    }
}
