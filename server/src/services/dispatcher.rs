//! Dispatches the gRPC methods of `d_engine.v1`. Nearly all methods are unary operations that `Engine::run` executes,
//! so a new operation needs no change here.
//!
//! A follower forwards what needs the leader, because a generated stub follows no redirect. d-engine's clients turn
//! that off with a header. In the pipeline, an operation has to ask for forwarding.

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use bytes::Bytes;
use d_engine_proto::{EncodedCodec, FORWARD_HEADER, v1};
use futures_util::{Stream, StreamExt, TryFutureExt};
use prost::Message;
use tokio::sync::watch::Receiver;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::authenticator::Authenticator;
use super::deadline::DeadlinePolicy;
use super::error::to_status;
use super::methods::METHODS;
use super::server::MemoryCharge;
use super::small_buffers::SmallBuffers;
use super::{PATH_PREFIX, RpcResult, clients, control, pipeline, watch};
use crate::engine::{KeepAliveApi, ResponseMemory, decode_unary_request, encode_unary_response};
use crate::limits::CLIENT_MESSAGE_BYTES_MAX;
use crate::metrics::Metrics;
use crate::state_machine::kv::is_read_only;

#[derive(Clone)]
pub(super) struct Dispatcher {
    pub(super) authenticator: Authenticator,
    pub(super) deadlines: DeadlinePolicy,
    pub(super) metrics: Arc<Metrics>,
    /// Becomes true when the server starts to shut down.
    pub(super) draining: Receiver<bool>,
}

impl Dispatcher {
    pub(super) fn add_routes_to(&self, routes: Router) -> Router {
        METHODS.iter().copied().fold(routes, |routes, method| {
            let dispatcher = self.clone();
            let handler = move |request| async move { dispatcher.dispatch(method, request).await };
            routes.route(&format!("{PATH_PREFIX}{method}"), any(handler))
        })
    }

    pub(super) async fn dispatch(&self, method: &'static str, request: axum::extract::Request) -> http::Response<Body> {
        let mut grpc = Grpc::new(SmallBuffers(EncodedCodec)).max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX);
        match method {
            "Clients/Top" => {
                grpc.unary(service_fn(|request| clients::serve_top(&self.authenticator, request)), request).await
            }
            "Maintenance/Check" => grpc.unary(service_fn(|request| self.check(request)), request).await,
            "Control/Exchange" => {
                grpc.streaming(service_fn(|request| ready(Ok::<_, Status>(control::serve(self, request)))), request)
                    .await
            }
            "Lease/KeepAlive" => grpc.streaming(service_fn(|request| ready(self.keep_alive(request))), request).await,
            "Maintenance/Snapshot" => {
                grpc.server_streaming(service_fn(|request| self.snapshot(request)), request).await
            }
            "Pipeline/Exchange" => {
                let mut response = pipeline::serve(self, request);
                response.extensions_mut().insert(MemoryCharge::EachMessage(
                    self.authenticator.engine_without_permission_checks().response_pools().clone(),
                ));
                response
            }
            "Watch/Watch" => watch::serve(&self.authenticator, request).await,
            method => grpc.unary(service_fn(|request| self.run_operation(method, request)), request).await,
        }
    }

    async fn run_operation(&self, method: &str, request: Request<Bytes>) -> RpcResult<Vec<u8>> {
        let deadline = self.deadlines.for_request(&request)?;
        let engine = self.authenticator.engine_for_caller(&request);
        let (engine, forwards) = (&engine, allows_forwarding(&request));
        let run = |operation| async move {
            if forwards {
                engine.run_anywhere(operation, deadline).await
            } else {
                engine.run(operation, deadline).await
            }
        };
        // The outer `Option` is whether the method is a unary operation, and the inner `Result` whether it decodes.
        let operation = decode_unary_request(method, request.into_inner()).ok_or_else(|| Status::unimplemented(""))?;
        let operation = operation.map_err(|error| Status::internal(error.to_string()))?;
        let cost_of = |message: &Vec<u8>| ResponseMemory::if_large(message.len());
        let (message, permit) = if reads_keys(&operation) {
            // If the budget is exhausted, a read drops its response, waits for memory and runs again. So each run gets
            // a clone of the operation, which copies no key bytes.
            let read = || run(operation.clone()).map_ok(|reply| encode_unary_response(&reply));
            engine.response_pools().read(deadline, read, cost_of).await.map_err(to_status)?
        } else {
            // Any other operation may not be safe to repeat, so its response is charged without waiting.
            let message = encode_unary_response(&run(operation).await.map_err(to_status)?);
            let permit = cost_of(&message).map(|cost| engine.response_pools().charge(cost));
            (message, permit)
        };
        let mut response = Response::new(message);
        MemoryCharge::attach_permit(permit, response.extensions_mut());
        Ok(response)
    }

    async fn check(&self, request: Request<Bytes>) -> RpcResult<Vec<u8>> {
        let (engine, deadline) =
            (self.authenticator.engine_for_caller(&request), self.deadlines.for_request(&request)?);
        // A follower redirects to the leader instead of denying the request, because its copy of the permissions may be
        // stale.
        let checked = engine.redirect_to_leader_if_denied(engine.check(deadline).await);
        let checked = engine.audit_result("Maintenance/Check", checked).map_err(to_status)?;
        Ok(Response::new(checked.encode_to_vec()))
    }

    fn keep_alive(
        &self,
        request: Request<Streaming<Bytes>>,
    ) -> RpcResult<impl Stream<Item = Result<Vec<u8>, Status>> + use<>> {
        // An unreadable request ends the stream: the client has disconnected, or the request is malformed.
        let decode = |request: Result<Bytes, Status>| v1::LeaseRenewRequest::decode(request.ok()?).ok();
        let engine = self.authenticator.engine_for_caller(&request);
        let forwards = allows_forwarding(&request);
        let requests = request.into_inner().scan((), move |(), request| ready(decode(request)));
        let responses = if forwards {
            engine.keep_alive(KeepAliveApi::Native, requests.map(|request| request.lease)).boxed()
        } else {
            engine.keep_leases(requests).boxed()
        };
        Ok(Response::new(responses.map(|reply| reply.map(|reply| reply.encode_to_vec()).map_err(to_status))))
    }

    async fn snapshot(
        &self,
        request: Request<Bytes>,
    ) -> RpcResult<impl Stream<Item = Result<Vec<u8>, Status>> + use<>> {
        let chunks = self.authenticator.engine_for_caller(&request).backup().await.map_err(to_status)?;
        Ok(Response::new(chunks.map(|chunk| chunk.map(|chunk| chunk.encode_to_vec()).map_err(to_status))))
    }
}

fn allows_forwarding<T>(request: &Request<T>) -> bool {
    request.metadata().get(FORWARD_HEADER).is_none_or(|value| value != "false")
}

/// Whether an operation only reads keys, so that it can safely run again after waiting for response memory.
fn reads_keys(operation: &v1::operation::Request) -> bool {
    use v1::operation::Request::{Get, GetMany, History, Range, Txn};
    match operation {
        Get(_) | GetMany(_) | Range(_) | History(_) => true,
        Txn(txn) => is_read_only(txn),
        _ => false,
    }
}
