//! `etcdserverpb.KV/Range`, etcd's range read. It bypasses tonic's generated server, because its response may be as
//! large as the store. The response is encoded in chunks while it is sent, so that it takes little memory and delays no
//! other request or heartbeat.

mod result;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use d_engine_proto::{EncodedCodec, Revision, etcd};
use futures_util::{Stream, StreamExt, stream};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status, Streaming};

use super::error::{etcd_status, to_status};
use super::{EtcdService, RequestContext, rules, translate};
use crate::engine::MemoryPermit;
use crate::services::pipeline::grpc_response;
use crate::services::server::MemoryCharge;
use result::RangeResult;

/// The request extension that marks a request from the gateway. A large range is returned in this slot instead of being
/// encoded as protobuf, so that the gateway can stream it as JSON.
#[derive(Clone, Default)]
pub(super) struct GatewayRequest(pub(super) Arc<Mutex<Option<RangeResult>>>);

/// The HTTP handler for the path of this method. It takes precedence over the generated `KV` service.
pub(super) fn route(etcd: Arc<EtcdService>) -> MethodRouter {
    any(move |request: axum::extract::Request| {
        let etcd = Arc::clone(&etcd);
        async move { read(&etcd, request).await.unwrap_or_else(Status::into_http) }
    })
}

async fn read(
    etcd: &EtcdService,
    request: axum::extract::Request,
) -> Result<http::Response<tonic::body::Body>, Status> {
    let (parts, body) = request.into_parts();
    let no_compression = None;
    let mut messages =
        Streaming::new_request(EncodedCodec, body, no_compression, Some(etcd.settings.message_bytes_max()));
    let message = messages.message().await?.ok_or_else(|| Status::internal("the request contains no message"))?;
    let range = etcd::RangeRequest::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let request = Request::from_parts(MetadataMap::from_headers(parts.headers), parts.extensions, range);
    let gateway_request = request.extensions().get::<GatewayRequest>().cloned();
    let (result, permit) = etcd.read_range(request).await?;
    let mut response = match gateway_request {
        _ if result.is_small() => {
            // Encode a small response now instead of while it is sent. That drops the result's references to the stored
            // versions, which keep large values in memory even if only their keys were requested.
            let message = result.into_protobuf()?.next().await;
            grpc_response(ChunkedBody::new(stream::iter(message)))
        }
        // The gateway takes the result from the slot, so the gRPC response has no message.
        Some(GatewayRequest(slot)) => {
            *slot.lock() = Some(result);
            grpc_response(ChunkedBody::new(stream::empty::<Result<Bytes, Status>>()))
        }
        None => grpc_response(ChunkedBody::new(result.into_protobuf()?)),
    };
    MemoryCharge::attach_permit(permit, response.extensions_mut());
    Ok(response)
}

impl EtcdService {
    /// Reads a range. A large range also returns a permit from the node's memory budget for responses, for which it may
    /// have to wait. The permit must be held until the response is sent.
    pub(super) async fn read_range(
        &self,
        request: Request<etcd::RangeRequest>,
    ) -> Result<(RangeResult, Option<MemoryPermit>), Status> {
        rules::check_range(request.get_ref()).map_err(etcd_status)?;
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let request = request.into_inner();
        let build_result: fn(_, _) -> _ = match request.keys_only {
            true => RangeResult::keys_only,
            false => RangeResult::with_values,
        };
        // The read returns references into the store, and copies no keys.
        let read = |allowance| {
            engine.read_range_by_reference(
                translate::range_to_selection(&request),
                !request.serializable,
                deadline,
                allowance,
                build_result,
            )
        };
        let (result, permit) =
            engine.response_pools().read_any_size(deadline, read, RangeResult::memory_cost).await.map_err(to_status)?;
        // A read at a past revision may leave some values on disk. These deferred values are read during encoding.
        let revision = Revision(request.revision.cast_unsigned());
        let result = result
            .with_deferred_value_reader(move |version| engine.read_deferred(revision, version).map_err(to_status));
        Ok((result, permit))
    }
}

/// A response body: the chunks of its messages, followed by trailers with `Ok` or the error that ended it.
pub(super) struct ChunkedBody<I> {
    chunks: I,
    ended: bool,
}

impl<I> ChunkedBody<I> {
    pub(super) fn new(chunks: I) -> Self {
        Self { chunks, ended: false }
    }
}

impl<I: Stream<Item = Result<Bytes, Status>> + Unpin> Body for ChunkedBody<I> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let status = match ready!(self.chunks.poll_next_unpin(context)) {
            Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Some(Err(status)) => status,
            None => Status::new(Code::Ok, ""),
        };
        self.ended = true;
        let mut trailers = http::HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }
}
