//! The checks that every request passes, on every port and for every API, before a service sees it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use tonic::Status;

use super::compression::reject_unsupported_encoding;
use super::decoding::DecodeLimiter;
use super::error::{detailed_status, to_status};
use super::observe::observe;
use super::server::metered;
use super::throttle::{ReconnectLimiter, RequestPermit};
use super::{PATH_PREFIX, PEER_PATH_PREFIX, etcd};
use crate::engine::EngineError;
use crate::metrics::Metrics;
use crate::tls::{Clearance, ConnectionInfo, HostDenial};

/// The paths that every host may request: health checks and logins.
const OPEN_PATHS: [&str; 8] = [
    "/health",
    "/livez",
    "/readyz",
    "/version",
    "/d_engine.v1.Access/Login",
    "/etcdserverpb.Auth/Authenticate",
    "/v3/auth/authenticate",
    "/v3beta/auth/authenticate",
];
const OPEN_PREFIXES: [&str; 3] = ["/livez/", "/readyz/", "/grpc.health.v1.Health/"];

/// The middleware around every request: rejects requests that no service accepts, and throttles, limits and observes
/// the rest.
pub(super) async fn admit(
    State((decode_limiter, reconnect_limiter, metrics)): State<(Arc<DecodeLimiter>, ReconnectLimiter, Arc<Metrics>)>,
    request: Request,
    next: Next,
) -> Response {
    let connection = request.extensions().get::<ConnectionInfo>();
    let rejection = connection
        .and_then(|connection| {
            reject_uncleared(connection, &request).or_else(|| reject_clients_on_reserved_slot(connection, &request))
        })
        .or_else(|| reject_cross_origin(&request))
        .or_else(|| reject_unsupported_encoding(&request));
    if let Some(rejection) = rejection {
        return rejection;
    }
    let client_connection = connection.filter(|_| !request.uri().path().starts_with(PEER_PATH_PREFIX));
    let traffic = client_connection.map(|connection| Arc::clone(&connection.traffic));
    // Only etcd's `KV` responses take several small socket writes. Peers and d-engine's own clients use streams, where
    // each message is already a single write.
    if let Some(traffic) = traffic.as_ref().filter(|_| request.uri().path().starts_with("/etcdserverpb.KV/")) {
        traffic.coalesces_writes.store(true, Ordering::Relaxed);
    }
    // After a failover, clients reconnect all at once, and those without a control stream poll `Cluster/Members` for
    // the leader. Both kinds of request are paced, so that they do not delay Raft's heartbeats. A connection counts as
    // new until one of its requests has added it to the registry of clients that `d-engine top` shows.
    let is_new_connection =
        traffic.as_ref().is_some_and(|traffic| !traffic.is_in_client_registry.load(Ordering::Relaxed));
    if (is_new_connection && is_grpc(&request)) || request.uri().path() == "/d_engine.v1.Cluster/Members" {
        reconnect_limiter.wait().await;
    }
    let _permit = match traffic {
        Some(traffic) => Some(RequestPermit::acquire(traffic).await),
        None => None,
    };
    metered::release_memory_as_sent(observe(State(metrics), decode_limiter.limit_request_body(request), next).await)
}

/// Rejects the requests of other hosts that lack TLS or a peer certificate, in the form of the request's API. The
/// engine rejects those that only lack a user. `None`: the request may proceed.
fn reject_uncleared(connection: &ConnectionInfo, request: &Request) -> Option<Response> {
    let path = request.uri().path();
    let is_open = || OPEN_PATHS.contains(&path) || OPEN_PREFIXES.iter().any(|prefix| path.starts_with(prefix));
    let denial = match connection.clearance {
        Clearance::Cleared => return None,
        _ if path.starts_with(PEER_PATH_PREFIX) => HostDenial::UnverifiedPeer,
        Clearance::NeedsTls if !is_open() => HostDenial::PlainText,
        Clearance::NeedsTls | Clearance::NeedsUser => return None,
    };
    denial.log(connection.address.map(|address| address.ip()));
    let reason = denial.to_string();
    Some(if !is_grpc(request) {
        etcd::error_response(&Status::permission_denied(reason))
    } else if path.starts_with(PATH_PREFIX) {
        to_status(EngineError::host_denied(denial)).into_http()
    } else {
        Status::permission_denied(reason).into_http()
    })
}

/// Rejects client requests on a connection in a slot that is reserved for peers, with an error that says to try another
/// node. `None`: the request may proceed.
fn reject_clients_on_reserved_slot(connection: &ConnectionInfo, request: &Request) -> Option<Response> {
    // Only a connection in a reserved slot has this flag. The listener soon closes the connection unless it is set.
    let has_peer_request = connection.has_peer_request.as_ref()?;
    if request.uri().path().starts_with(PEER_PATH_PREFIX) {
        has_peer_request.store(true, Ordering::Relaxed);
        return None;
    }
    // If liveness probes were rejected, a busy node would be restarted.
    if etcd::probes::is_liveness_probe(request.uri()) {
        return None;
    }
    let message = "this node has reached its connection limit (network.connections_max, or the open file limit): \
                   connect to another node";
    let mut rejection = detailed_status(ErrorCode::Unavailable, Outcome::NotApplied, message.to_owned()).into_http();
    if !is_grpc(request) {
        *rejection.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Some(rejection)
}

/// Rejects requests from web pages, to prevent cross-site request forgery: any page can make a browser send one, and
/// the browser adds an `Origin` header. For gRPC's content types, the browser first sends a CORS preflight, which is
/// rejected.
fn reject_cross_origin(request: &Request) -> Option<Response> {
    let is_from_browser = request.headers().contains_key(header::ORIGIN) && !is_grpc(request);
    let rejection =
        (StatusCode::FORBIDDEN, "requests from web pages are rejected on this port: the request has an Origin header");
    is_from_browser.then(|| rejection.into_response())
}

/// Responds to requests for unknown paths. gRPC's own response has HTTP status 200, which a probe would take for
/// success.
pub(super) async fn unknown_path(request: Request) -> Response {
    if is_grpc(&request) { Status::unimplemented("").into_http() } else { StatusCode::NOT_FOUND.into_response() }
}

fn is_grpc(request: &Request) -> bool {
    request.headers().get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}
