//! The administrative gRPC API (status, membership, leadership transfer, consistency check, backup) of a node that runs
//! an application's own state machine. Such a node rejects the key-value methods of `d_engine.v1`.
//!
//! A backup contains all of the application's data, and the node has no user accounts with which to protect it. So the
//! node serves only callers that could read the data anyway by joining the cluster as a peer, and callers that
//! `tls.access_file` names.

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use bytes::Bytes;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{EncodedCodec, ErrorCode};
use futures_util::{Stream, StreamExt};
use prost::Message;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tower::service_fn;

use super::deadline::DeadlinePolicy;
use super::error::{detailed_status, to_status};
use super::methods::METHODS;
use super::server::BoundPort;
use super::{PATH_PREFIX, RpcResult};
use crate::engine::{CustomAdmin, EngineError};
use crate::limits::UNAUTHENTICATED_BYTES_MAX;
use crate::state_machine::kv::RequiredPermission;
use crate::tls::{AccessFile, AccessFilePermissions, ConnectionInfo, PermissionDenied};

#[derive(Clone)]
pub(super) struct AdminService {
    pub(super) admin: Arc<CustomAdmin>,
    pub(super) access: AdminAccess,
    pub(super) deadlines: DeadlinePolicy,
}

#[derive(Clone, Copy)]
enum Method {
    Status,
    Members,
    ChangeMember,
    TransferLeadership,
    Check,
}

impl AdminService {
    /// Adds a route for each method of `d_engine.v1`. The key-value methods get a route that returns an error.
    pub(super) fn add_routes_to(&self, routes: Router) -> Router {
        METHODS.iter().fold(routes, |routes, name| {
            let unary = |method| {
                let service = self.clone();
                any(move |request| service.unary(method, request))
            };
            let service = self.clone();
            let handler = match *name {
                "Cluster/Status" => unary(Method::Status),
                "Cluster/Members" => unary(Method::Members),
                "Cluster/ChangeMember" => unary(Method::ChangeMember),
                "Cluster/TransferLeadership" => unary(Method::TransferLeadership),
                "Maintenance/Check" => unary(Method::Check),
                "Maintenance/Snapshot" => any(move |request| service.snapshot(request)),
                // These streams get no route, so clients see them as unimplemented and fall back to unary requests.
                "Pipeline/Exchange" | "Control/Exchange" => return routes,
                _ => any(|| ready(no_kv_store_response())),
            };
            routes.route(&format!("{PATH_PREFIX}{name}"), handler)
        })
    }

    async fn unary(self, method: Method, request: axum::extract::Request) -> http::Response<Body> {
        let requirement = if matches!(method, Method::Status | Method::Members) {
            RequiredPermission::Authenticated
        } else {
            RequiredPermission::Admin
        };
        match self.access.check(request.extensions().get(), requirement) {
            Ok(()) => grpc().unary(service_fn(|request| self.run(method, request)), request).await,
            Err(forbidden) => denied(forbidden),
        }
    }

    async fn snapshot(self, request: axum::extract::Request) -> http::Response<Body> {
        match self.access.check(request.extensions().get(), RequiredPermission::Admin) {
            Ok(()) => grpc().server_streaming(service_fn(|_| self.backup_chunks()), request).await,
            Err(forbidden) => denied(forbidden),
        }
    }

    async fn run(&self, method: Method, request: Request<Bytes>) -> RpcResult<Vec<u8>> {
        let (admin, deadline) = (&self.admin, self.deadlines.for_request(&request)?);
        let response = match method {
            Method::Status => encode(admin.status(deadline).await),
            Method::Members => encode(admin.members()),
            Method::ChangeMember => encode(admin.change_member(decode(request)?, deadline).await),
            Method::TransferLeadership => encode(admin.transfer_leadership(decode(request)?, deadline).await),
            Method::Check => encode(admin.check(deadline).await),
        };
        response.map(Response::new)
    }

    async fn backup_chunks(&self) -> Result<Response<impl Stream<Item = Result<Vec<u8>, Status>> + use<>>, Status> {
        Ok(Response::new(self.admin.backup().await.map_err(to_status)?.map(encode)))
    }
}

/// Which callers may use the administrative methods on a port.
#[derive(Clone)]
pub(super) enum AdminAccess {
    /// All callers, because the port accepts any caller as a peer.
    Open,
    /// Callers with a peer certificate.
    Peers,
    /// Callers with a peer certificate, and those whose certificate's name has the permission in `tls.access_file`.
    File(Arc<AccessFile>),
    /// No caller is allowed: peers use another port, and there is no `tls.access_file`. A firewall may protect only the
    /// peer port, so a caller that reaches this port may have no other way to read the data.
    Closed,
}

impl AdminAccess {
    pub(super) fn for_port(sockets: &[BoundPort], serves_peers: bool) -> Self {
        // The outer `Option` is whether the port has TLS, and the inner one whether `tls.access_file` is set.
        match sockets.iter().find_map(|socket| socket.tls.as_ref()).map(|tls| tls.access_file.clone()) {
            Some(Some(file)) => Self::File(file),
            _ if !serves_peers => Self::Closed,
            Some(None) => Self::Peers,
            None => Self::Open,
        }
    }

    /// `caller` is `None` if the request carries no connection details. It then has no certificate identity.
    fn check(
        &self,
        caller: Option<&ConnectionInfo>,
        requirement: RequiredPermission<'_>,
    ) -> Result<(), PermissionDenied> {
        let is_peer = caller.and_then(|caller| caller.identity.as_ref()).is_some_and(|identity| identity.is_peer);
        let explanation = match self {
            Self::Open => return Ok(()),
            Self::Peers if is_peer => return Ok(()),
            Self::File(file) => return AccessFilePermissions::new(file.clone(), caller).check(requirement),
            Self::Peers => "requires the peer certificate, or a certificate that tls.access_file names",
            Self::Closed => "and a separate peer port requires a certificate that tls.access_file names",
        };
        Err(PermissionDenied(format!("a node with a custom state machine {explanation}")))
    }
}

fn grpc() -> Grpc<EncodedCodec> {
    // The small size limit is enough, because no request contains more than an address.
    Grpc::new(EncodedCodec).max_decoding_message_size(UNAUTHENTICATED_BYTES_MAX)
}

fn decode<T: Message + Default>(request: Request<Bytes>) -> Result<T, Status> {
    T::decode(request.into_inner()).map_err(|error| Status::internal(error.to_string()))
}

fn encode(response: Result<impl Message, EngineError>) -> Result<Vec<u8>, Status> {
    response.map(|response| response.encode_to_vec()).map_err(to_status)
}

fn denied(PermissionDenied(reason): PermissionDenied) -> http::Response<Body> {
    to_status(EngineError::Forbidden { reason }).into_http()
}

/// The response to a method of the key-value store. Its code is not `Unsupported`, for which clients recommend an
/// upgrade.
fn no_kv_store_response() -> http::Response<Body> {
    let message = "this node runs a custom state machine, and has no keys, leases or users: it serves only `d-engine \
                   status`, `member`, `check` and `snapshot save`";
    detailed_status(ErrorCode::FailedPrecondition, Outcome::NotApplied, message.to_owned()).into_http()
}
