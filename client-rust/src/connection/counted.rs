//! Counts the bytes that one stream receives, to detect a silent stream. The connection's count would not do: behind an
//! HTTP/2 proxy, each stream may lead to another member. Nor would a count of messages, because one message can take a
//! minute over a slow link.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};

use super::login::AuthChannel;
use super::transport::ReceiveCounter;

/// A channel, or the body of one of its responses, whose bytes are counted.
pub(super) struct Counted<T>(pub(super) T, pub(super) ReceiveCounter);

impl Service<Request<Body>> for Counted<AuthChannel> {
    type Response = Response<Counted<Body>>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let counter = self.1.clone();
        self.0.call(request).map_ok(|response| response.map(|body| Counted(body, counter))).boxed()
    }
}

impl http_body::Body for Counted<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.0).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            self.1.add(frame.data_ref().map_or(0, Bytes::len));
        }
        polled
    }
}
