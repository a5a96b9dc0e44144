//! Requests that a client has compressed. `decoding` has them decompressed before any service sees them, so that every
//! service reads them as if they had come like that. Answers are not compressed: gRPC leaves that to the server,
//! and most clients announce that they can read gzip whether or not they want it.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{EncodedCodec, ErrorCode};
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status, Streaming};

use super::error::status;
use super::pipeline::enveloped;
use crate::engine::ENVELOPE_BYTES;

const ENCODING: &str = "grpc-encoding";
const ACCEPTED: (&str, HeaderValue) = ("grpc-accept-encoding", HeaderValue::from_static("gzip,identity"));

/// The answer to a request whose encoding is not supported.
pub(super) fn refuse_other_encodings(request: &Request) -> Option<Response> {
    if matches!(encoding(request.headers()), None | Some(b"identity" | b"gzip")) {
        return None;
    }
    let message = "the request uses an unsupported compression: use gzip or no compression".to_owned();
    let mut refusal = status(ErrorCode::Unsupported, Outcome::NotApplied, message).into_http();
    refusal.headers_mut().insert(ACCEPTED.0, ACCEPTED.1);
    Some(refusal)
}

fn encoding(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(ENCODING).map(HeaderValue::as_bytes)
}

/// Whether the messages of a request may be compressed. If so, removes the header that says it.
pub(super) fn take_gzip_header(headers: &mut HeaderMap) -> bool {
    encoding(headers) == Some(b"gzip") && headers.remove(ENCODING).is_some()
}

/// One message with its envelope, as a plain one. Stops with `OutOfRange` as soon as that exceeds `bytes_max`.
pub(super) async fn decompress(message: Bytes, bytes_max: usize) -> Result<Bytes, Status> {
    let gzip = Some(CompressionEncoding::Gzip);
    match Streaming::new_request(EncodedCodec, Body::from(message), gzip, Some(bytes_max)).message().await {
        Ok(Some(message)) => enveloped([&[0; ENVELOPE_BYTES][..], &message[..]].concat()),
        Ok(None) => Err(Status::internal("the message is truncated")),
        // As tonic refuses a plain message that is too large.
        Err(error) if error.code() == Code::ResourceExhausted => Err(Status::out_of_range(error.message())),
        Err(error) => Err(error),
    }
}
