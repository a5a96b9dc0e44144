//! Tracks a request to etcd's API until it ends, for the etcd-compatible metrics. In those metrics, a stream counts as
//! handled only when it ends: dashboards compute the open streams as started minus handled requests.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use prometheus_client::metrics::counter::Counter;
use tonic::{Code, Status};

use crate::metrics::{EtcdMetrics, GrpcMethod, Metrics};

/// A request in progress. It is counted as handled when this is dropped.
pub(super) struct EtcdRequestTracker {
    metrics: Arc<EtcdMetrics>,
    method: GrpcMethod,
    started: Instant,
    /// The final status. It stays `Cancelled` if the request is dropped without one.
    code: Code,
}

impl EtcdRequestTracker {
    /// Counts the request and its bytes. `None` unless the etcd-compatible metrics are enabled.
    pub(super) fn start(metrics: &Metrics, path: &str, request: &mut Request) -> Option<Self> {
        let (metrics, method) = (Arc::clone(metrics.etcd()?), GrpcMethod::from_path(path)?);
        metrics.record_rpc_start(method);
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Body::new(CountingBody { body, bytes: metrics.received_bytes.clone(), tracker: None });
        Some(Self { metrics, method, started: Instant::now(), code: Code::Cancelled })
    }

    /// Counts the bytes of the response, whose headers have `code`. A successfully opened stream stays in progress.
    pub(super) fn track_response(mut self, response: Response, code: Code) -> Response {
        let bytes = self.metrics.sent_bytes.clone();
        let has_ended = self.method.is_unary() || code != Code::Ok;
        if has_ended {
            self.code = code;
        }
        let tracker = (!has_ended).then_some(self);
        response.map(|body| Body::new(CountingBody { body, bytes, tracker }))
    }
}

impl Drop for EtcdRequestTracker {
    fn drop(&mut self) {
        self.metrics.record_rpc_end(self.method, self.code as usize, self.started.elapsed());
    }
}

struct CountingBody {
    body: Body,
    bytes: Counter,
    /// The streaming request that ends with this body.
    tracker: Option<EtcdRequestTracker>,
}

impl http_body::Body for CountingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &polled {
            self.bytes.inc_by(frame.data_ref().map_or(0, |data| data.len() as u64));
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map)
                && let Some(mut tracker) = self.tracker.take()
            {
                // The tracker is dropped here, which counts the stream as handled with this status.
                tracker.code = status.code();
            }
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
