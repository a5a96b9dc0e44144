//! Rejects the requests of other hosts that lack TLS or a peer certificate, on every port and for every API. The engine
//! rejects those that only lack a user.

use axum::extract::Request;
use axum::response::Response;
use tonic::Status;

use super::error::to_status;
use super::server::is_grpc;
use super::{PATH_PREFIX, PEER_PATH_PREFIX, etcd};
use crate::engine::EngineError;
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

/// The response to a request that the connection may not carry, in the form of the request's API. `None`: the request
/// may proceed.
pub(super) fn reject_uncleared(connection: &ConnectionInfo, request: &Request) -> Option<Response> {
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
        to_status(EngineError::Forbidden { reason }).into_http()
    } else {
        Status::permission_denied(reason).into_http()
    })
}
