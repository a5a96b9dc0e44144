//! Support for gzip-compressed requests. The module `decoding` decompresses them, so services only see uncompressed
//! messages. Responses are never compressed: gRPC leaves that choice to the server, and most clients advertise gzip
//! whether or not they want it.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{EncodedCodec, ErrorCode};
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status, Streaming};

use super::error::detailed_status;
use super::pipeline::fill_grpc_envelope;
use crate::engine::GRPC_ENVELOPE_BYTES;

const ENCODING_HEADER_NAME: &str = "grpc-encoding";
const ACCEPT_ENCODING_HEADER: (&str, HeaderValue) = ("grpc-accept-encoding", HeaderValue::from_static("gzip,identity"));

/// Returns an error response if the request uses an unsupported compression.
pub(super) fn reject_unsupported_encoding(request: &Request) -> Option<Response> {
    if matches!(encoding(request.headers()), None | Some(b"identity" | b"gzip")) {
        return None;
    }
    let message = "the request uses an unsupported compression: use gzip or no compression".to_owned();
    let mut rejection = detailed_status(ErrorCode::Unsupported, Outcome::NotApplied, message).into_http();
    rejection.headers_mut().insert(ACCEPT_ENCODING_HEADER.0, ACCEPT_ENCODING_HEADER.1);
    Some(rejection)
}

fn encoding(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(ENCODING_HEADER_NAME).map(HeaderValue::as_bytes)
}

/// Removes the header `grpc-encoding: gzip`, and returns whether the request had it.
pub(super) fn take_gzip_header(headers: &mut HeaderMap) -> bool {
    encoding(headers) == Some(b"gzip") && headers.remove(ENCODING_HEADER_NAME).is_some()
}

/// Decompresses one message. Input and output include the gRPC envelope. Fails with `OutOfRange` as soon as the output
/// exceeds `bytes_max`.
pub(super) async fn decompress(message: Bytes, bytes_max: usize) -> Result<Bytes, Status> {
    let gzip = Some(CompressionEncoding::Gzip);
    match Streaming::new_request(EncodedCodec, Body::from(message), gzip, Some(bytes_max)).message().await {
        Ok(Some(payload)) => fill_grpc_envelope([&[0; GRPC_ENVELOPE_BYTES][..], &payload[..]].concat()),
        Ok(None) => Err(Status::internal("the message is truncated")),
        // tonic reports oversized decompressed output as `ResourceExhausted`, but an oversized uncompressed message as
        // `OutOfRange`. Both cases get the latter code.
        Err(error) if error.code() == Code::ResourceExhausted => Err(Status::out_of_range(error.message())),
        Err(error) => Err(error),
    }
}
