//! `KV.Range`, implemented by hand because its response may be as large as the store. The response is encoded in pieces
//! while it is sent, so that it takes little memory, and no other request and no heartbeat waits for it.

mod listing;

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

use super::error::{status, to_status};
use super::{Call, Etcd, rules, translate};
use crate::engine::Permit;
use crate::services::pipeline::response;
use crate::services::server::Charge;
use listing::Listing;

/// The extension of a request from the gateway. A large range is left here instead of being encoded as protobuf.
#[derive(Clone, Default)]
pub(super) struct ForGateway(pub(super) Arc<Mutex<Option<Listing>>>);

/// The route of this method; it takes precedence over the service that has the others.
pub(super) fn route(etcd: Arc<Etcd>) -> MethodRouter {
    any(move |request: axum::extract::Request| {
        let etcd = Arc::clone(&etcd);
        async move { read(&etcd, request).await.unwrap_or_else(Status::into_http) }
    })
}

async fn read(etcd: &Etcd, request: axum::extract::Request) -> Result<http::Response<tonic::body::Body>, Status> {
    let (parts, body) = request.into_parts();
    let mut messages = Streaming::new_request(EncodedCodec, body, None, Some(etcd.settings.message_bytes_max()));
    let message = messages.message().await?.ok_or_else(|| Status::internal("the request contains no message"))?;
    let range = etcd::RangeRequest::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let request = Request::from_parts(MetadataMap::from_headers(parts.headers), parts.extensions, range);
    let gateway = request.extensions().get::<ForGateway>().cloned();
    let (listing, permit) = etcd.list(request).await?;
    let mut response = match gateway {
        _ if listing.is_small() => {
            // Encoded at once: the keys of a few bytes may belong to large values.
            let message = listing.into_protobuf()?.next().await;
            response(Pieces::new(stream::iter(message)))
        }
        Some(ForGateway(slot)) => {
            *slot.lock() = Some(listing);
            response(Pieces::new(stream::empty::<Result<Bytes, Status>>()))
        }
        None => response(Pieces::new(listing.into_protobuf()?)),
    };
    Charge::add(permit, response.extensions_mut());
    Ok(response)
}

impl Etcd {
    /// Reads a range. A large one may have to wait for its permit.
    pub(super) async fn list(&self, request: Request<etcd::RangeRequest>) -> Result<(Listing, Option<Permit>), Status> {
        rules::check_range(request.get_ref()).map_err(status)?;
        let Call { engine, deadline } = self.begin(&request).await?;
        let request = request.into_inner();
        let finish: fn(_, _) -> _ = match request.keys_only {
            true => |header, picked| Listing::new(header, picked, false),
            false => |header, picked| Listing::new(header, picked, true),
        };
        let read =
            |allowance| engine.pick(translate::selection(&request), !request.serializable, deadline, allowance, finish);
        let (listing, permit) =
            engine.responses().read_any_size(deadline, read, Listing::cost).await.map_err(to_status)?;
        let revision = Revision(request.revision.cast_unsigned());
        Ok((listing.with_reader(move |version| engine.read_deferred(revision, version).map_err(to_status)), permit))
    }
}

/// A message in pieces, followed by the status: `Ok`, or the error that cut it short.
pub(super) struct Pieces<I> {
    pieces: I,
    ended: bool,
}

impl<I> Pieces<I> {
    pub(super) fn new(pieces: I) -> Self {
        Self { pieces, ended: false }
    }
}

impl<I: Stream<Item = Result<Bytes, Status>> + Unpin> Body for Pieces<I> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let status = match ready!(self.pieces.poll_next_unpin(context)) {
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(status)) => status,
            None => Status::new(Code::Ok, ""),
        };
        self.ended = true;
        let mut trailers = http::HeaderMap::new();
        let told = status.add_header(&mut trailers);
        Poll::Ready(Some(told.map(|()| Frame::trailers(trailers))))
    }
}
