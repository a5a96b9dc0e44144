//! The middleware that observes every request: it adds a span, records metrics and logs slow requests. It also adds
//! d-engine's error details to errors that tonic itself returned.
//!
//! A request counts as complete when its response begins, so a stream is timed only until it is open. The work on a
//! stream is counted elsewhere: a pipeline counts each operation as a request.

mod etcd_call;

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use d_engine_proto::v1::TraceContext;
use d_engine_proto::{DetailedStatus, TRACEPARENT};
use tonic::{Code, Status};
use tracing::{Instrument, Span};

use super::PATH_PREFIX;
use super::error::add_details_to_tonic_error;
use super::methods::{ETCD_METHODS, METHODS};
use super::slow::SlowRequests;
use crate::limits::SLOW_CALL;
use crate::metrics::Metrics;
use crate::tls::ConnectionInfo;
use crate::trace;
use etcd_call::EtcdRequestTracker;

/// The names of gRPC's status codes, indexed by number. They label the metrics of etcd's methods.
pub(super) const GRPC_CODES: [&str; 17] = [
    "Ok",
    "Cancelled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// As `observe`, for etcd's methods. Their errors are not changed, because clients compare the whole text. Only tonic's
/// code for an oversized request, `OutOfRange`, is replaced: clients would mistake it for a compacted or future
/// revision.
pub(super) async fn observe_etcd(State(metrics): State<Arc<Metrics>>, mut request: Request, next: Next) -> Response {
    let path = request.uri().path().trim_start_matches('/');
    let Some(method) = ETCD_METHODS.iter().find(|method| **method == path).copied() else {
        return next.run(request).await;
    };
    let started = Instant::now();
    let caller = request.extensions().get::<ConnectionInfo>().cloned();
    let span = trace::call(method, trace_parent(&request).as_ref());
    // The optional etcd-compatible metrics count a stream until it ends, so the tracker follows the response body.
    let tracker = EtcdRequestTracker::start(&metrics, method, &mut request);
    let mut response = next.run(request).instrument(span.clone()).await;
    let mut code = Code::Ok;
    if let Some(status) = Status::from_header_map(response.headers()) {
        // etcd's errors have this prefix, so an error without it is attributed to tonic.
        let is_from_tonic = !status.message().starts_with("etcdserver: ");
        code = match status.code() {
            Code::OutOfRange if is_from_tonic => {
                response = Status::resource_exhausted(status.message()).into_http();
                Code::ResourceExhausted
            }
            // The request is malformed. Counting it as `Internal` would trigger the alert for server errors.
            Code::Internal if is_from_tonic => Code::InvalidArgument,
            code => code,
        };
    }
    record_completion(&metrics, &span, method, GRPC_CODES[code as usize], started, caller.as_ref());
    match tracker {
        Some(tracker) => tracker.track_response(response, code),
        None => response,
    }
}

/// The axum middleware around all services. A path outside d-engine's own API is passed to `observe_etcd`.
pub(super) async fn observe(State(metrics): State<Arc<Metrics>>, request: Request, next: Next) -> Response {
    let Some(path) = request.uri().path().strip_prefix(PATH_PREFIX) else {
        return observe_etcd(State(metrics), request, next).await;
    };
    // Requests between members are not observed, because most of them are heartbeats.
    if path.starts_with("Peer/") {
        return next.run(request).await;
    }
    let method = METHODS.iter().find(|method| **method == path).copied().unwrap_or("unknown");
    let started = Instant::now();
    let caller = request.extensions().get::<ConnectionInfo>().cloned();
    let span = trace::call(method, trace_parent(&request).as_ref());
    let (response, code_name) = add_error_details(next.run(request).instrument(span.clone()).await);
    record_completion(&metrics, &span, method, code_name, started, caller.as_ref());
    response
}

fn record_completion(
    metrics: &Metrics,
    span: &Span,
    method: &'static str,
    code: &'static str,
    started: Instant,
    caller: Option<&ConnectionInfo>,
) {
    trace::ended(span, code);
    let elapsed = started.elapsed();
    metrics.request(method, code, elapsed);
    if elapsed >= SLOW_CALL {
        SlowRequests { method, code, elapsed, count: 1 }.log(caller);
    }
}

fn trace_parent(request: &Request) -> Option<TraceContext> {
    TraceContext::from_traceparent(request.headers().get(TRACEPARENT)?.to_str().ok()?)
}

/// Adds details to an error response that lacks them. Also returns the name of the response's code.
fn add_error_details(response: Response) -> (Response, &'static str) {
    let Some(status) = Status::from_header_map(response.headers()) else { return (response, "Ok") };
    match DetailedStatus::from_status(&status) {
        Some(error) => (response, error.code().map_or("unknown", |code| code.name())),
        None => {
            let detailed = add_details_to_tonic_error(&status);
            let code = DetailedStatus::from_status(&detailed).and_then(|error| error.code());
            (detailed.into_http(), code.map_or("unknown", |code| code.name()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_code_names_match_tonic() {
        for (number, name) in (0..).zip(GRPC_CODES) {
            assert_eq!(format!("{:?}", Code::from_i32(number)), name);
        }
        assert_eq!(Code::from_i32(17), Code::Unknown, "there are no others");
    }
}
