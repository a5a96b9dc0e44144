//! `d_engine.v1.Pipeline`: multiplexes many operations, such as gets and puts, on one stream. This file decodes the
//! requests and frames the responses; the engine's `Pipeline` runs the operations.
//!
//! A message is decoded one operation at a time. Operations beyond the in-flight limit stay encoded. The keys and
//! values of a decoded operation are not copied, but share the message's memory. Responses are sent from the buffer
//! into which they were encoded.
//!
//! `LIST_ENTRIES_MAX`, the limit on the elements of repeated protobuf fields, applies to each operation, not to the
//! whole message. An operation that exceeds it fails, but the stream continues.
//!
//! For an unauthenticated caller, the total size of the operations in flight must be small, so that such a caller
//! cannot use much memory.
//!
//! The numbers in the patterns of the hand-written decoders are protobuf field numbers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use bytes::{Buf, Bytes};
use d_engine_proto::fields::{Field, Fields, put_message};
use d_engine_proto::v1::{self, Outcome};
use d_engine_proto::{DetailedStatus, EncodedCodec, ErrorCode, puts};
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use futures_util::{FutureExt, StreamExt};
use http_body::{Body, Frame};
use prost::Message as _;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::deadline::DeadlinePolicy;
use super::decoding::{MessageSize, too_many_entries_error};
use super::dispatcher::Dispatcher;
use super::error::detailed_status;
use super::slow::SlowRequests;
use crate::engine::{Engine, EngineError, GRPC_ENVELOPE_BYTES, Pipeline, ResponseBatch, ResponseCount};
use crate::limits::{
    CLIENT_MESSAGE_BYTES_MAX, IN_PROCESS_CALLS_MAX, LIST_ENTRIES_MAX, PIPELINE_BATCH_BYTES_MAX,
    PIPELINE_MESSAGES_PER_TURN, REQUEST_BYTES_MAX, SLOW_CALL,
};
use crate::metrics::Metrics;
use crate::tls::ConnectionInfo;

type Response = http::Response<tonic::body::Body>;

const OPERATIONS_FIELD: u32 = 1;

pub(super) fn serve(dispatcher: &Dispatcher, request: Request) -> Response {
    let connection = request.extensions().get::<ConnectionInfo>().cloned();
    let engine = dispatcher.authenticator.engine_for_caller_from_parts(request.headers(), request.extensions());
    let no_compression = None;
    let requests =
        Streaming::new_request(EncodedCodec, request.into_body(), no_compression, Some(CLIENT_MESSAGE_BYTES_MAX));
    grpc_response(PipelineStream::new(dispatcher, engine, connection, requests))
}

/// A gRPC response whose body already includes the message envelopes and the trailers.
pub(super) fn grpc_response(body: impl Body<Data = Bytes, Error = Status> + Send + 'static) -> Response {
    let mut response = Response::new(tonic::body::Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The response body of one pipeline, which also reads the requests. Dropping it cancels the operations that can still
/// be cancelled.
struct PipelineStream {
    /// Acts with the permissions of the stream's caller.
    engine: Engine,
    pipeline: Pipeline,
    deadlines: DeadlinePolicy,
    metrics: Arc<Metrics>,
    connection: Option<ConnectionInfo>,
    requests: Streaming<Bytes>,
    is_input_open: bool,
    /// The undecoded rest of the current message.
    message: Bytes,
    /// The attempt to authenticate the caller. It is polled only once an operation of the current message is too large
    /// for an unauthenticated caller. `None`: the credentials were valid when the message arrived.
    authentication: Option<MaybeDone<BoxFuture<'static, Result<(), EngineError>>>>,
    /// Resolves when the server starts to shut down; `None` once the client has been notified.
    draining: Option<BoxFuture<'static, ()>>,
    /// The error that ends the stream once the responses that are ready have been sent.
    fatal_error: Option<Status>,
    ended: bool,
}

impl PipelineStream {
    fn new(
        dispatcher: &Dispatcher,
        engine: Engine,
        connection: Option<ConnectionInfo>,
        requests: Streaming<Bytes>,
    ) -> Self {
        let mut draining = dispatcher.draining.clone();
        let draining = async move {
            // A closed channel also means that the server has stopped.
            let _ = draining.wait_for(|draining| *draining).await;
        };
        let mut pipeline = Pipeline::new(engine.clone());
        if dispatcher.authenticator.is_in_process() {
            // Some operations, such as reads at a past revision, run as separate requests. The application that embeds
            // the node has its own limit on how many of those run at once.
            pipeline.set_slow_path_concurrency(IN_PROCESS_CALLS_MAX);
        }
        Self {
            engine,
            pipeline,
            deadlines: dispatcher.deadlines,
            metrics: dispatcher.metrics.clone(),
            connection,
            requests,
            is_input_open: true,
            message: Bytes::new(),
            authentication: None,
            draining: Some(draining.boxed()),
            fatal_error: None,
            ended: false,
        }
    }

    /// Reads and starts operations while the pipeline has room.
    fn start_operations(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let mut messages_read = 0;
        while self.pipeline.has_room() {
            if self.message.has_remaining() {
                if self.start_next_operation(context)?.is_pending() {
                    return Ok(());
                }
                continue;
            }
            if !self.is_input_open || messages_read == PIPELINE_MESSAGES_PER_TURN {
                if self.is_input_open {
                    // Yields to the connection's other streams, and asks to be polled again.
                    context.waker().wake_by_ref();
                }
                return Ok(());
            }
            match self.requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(message))) => {
                    messages_read += 1;
                    self.message = message;
                    // `check_credentials` uses this node's state, which may lack a user that was just added.
                    // `authenticate` catches up with the leader before it rejects the credentials.
                    self.authentication = self.engine.check_credentials().is_err().then(|| {
                        let engine = self.engine.clone();
                        maybe_done(async move { engine.authenticate().await }.boxed())
                    });
                    // The reads of this message must not reuse an earlier read barrier.
                    self.pipeline.record_message_arrival();
                }
                Poll::Ready(Some(Err(rejection))) => return Err(receive_error(&rejection)),
                Poll::Ready(None) => self.is_input_open = false,
                Poll::Pending => return Ok(()),
            }
        }
        Ok(())
    }

    /// Starts the next operation of the current message. Pending while the operation waits for the caller's
    /// authentication.
    fn start_next_operation(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let mut fields = Fields::of(&self.message);
        let Some(field) = fields.next() else { return Poll::Ready(Ok(())) };
        let length = self.message.len() - fields.rest();
        let (OPERATIONS_FIELD, Field::Bytes(operation)) = field.map_err(malformed)? else {
            // Skips an unknown field from a newer version.
            self.message.advance(length);
            return Poll::Ready(Ok(()));
        };
        let mut denial = None;
        if let Some(authentication) = &mut self.authentication {
            let bytes = self.pipeline.bytes_in_flight() + length;
            // The size alone is checked first (`entries: 0`), so that an oversized operation is not scanned.
            let is_allowed_unauthenticated = MessageSize { bytes, entries: 0 }.is_allowed_unauthenticated()
                && MessageSize { bytes, ..MessageSize::of_operation(operation).map_err(malformed)? }
                    .is_allowed_unauthenticated();
            if !is_allowed_unauthenticated {
                ready!(authentication.poll_unpin(context));
                denial = Pin::new(authentication).output_mut().and_then(|result| result.clone().err());
            }
        }
        // `started` is an error only after a protocol violation, which ends the stream.
        let started = if let Some(denial) = denial {
            self.pipeline.reject(without_payload(operation)?, denial)
        } else if let Some((id, timeout_us, get)) = fast_decode_get(&self.message, operation) {
            self.pipeline.get(id, get, length, self.deadlines.operation_timeout(timeout_us))
        } else if let Some(put) = fast_decode_put(&self.message, operation) {
            let timeout = self.deadlines.operation_timeout(put.timeout_us);
            self.pipeline.begin(put, length, timeout)
        } else {
            let size = MessageSize::of_operation(operation).map_err(malformed)?;
            if size.entries > LIST_ENTRIES_MAX {
                self.pipeline.reject(without_payload(operation)?, too_many_entries_error())
            } else {
                let operation = v1::Operation::decode(self.message.slice_ref(operation)).map_err(malformed)?;
                let timeout = self.deadlines.operation_timeout(operation.timeout_us);
                self.pipeline.begin(operation, size.decoded_bytes(), timeout)
            }
        };
        self.message.advance(length);
        Poll::Ready(started.map_err(|violation| protocol_error(violation.to_string())))
    }

    fn next_response_batch(&mut self) -> Option<Vec<u8>> {
        let ResponseBatch { bytes, counts } = self.pipeline.take_response_batch()?;
        let now = Instant::now();
        for ResponseCount { method, code, began, count } in counts {
            let elapsed = now.duration_since(began);
            self.metrics.requests(method, code, elapsed, count);
            if let Some(connection) = &self.connection {
                connection.traffic.count_requests(count);
            }
            if elapsed >= SLOW_CALL {
                SlowRequests { method, code, elapsed, count }.log(self.connection.as_ref());
            }
        }
        Some(bytes)
    }

    /// The next message, which begins with space for gRPC's envelope. An `Err` is the status that ends the stream:
    /// `Status::ok` if it ends normally.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<u8>, Status>> {
        if let Some(draining) = &mut self.draining
            && draining.poll_unpin(context).is_ready()
        {
            self.draining = None;
            let message = v1::AnswerBatch { answers: Vec::new(), draining: true };
            return Poll::Ready(Ok([vec![0; GRPC_ENVELOPE_BYTES], message.encode_to_vec()].concat()));
        }
        // A full message of responses is sent before any further work is done.
        if !self.pipeline.is_output_full() {
            if self.fatal_error.is_none()
                && let Err(status) = self.start_operations(context)
            {
                self.fatal_error = Some(status);
            }
            self.pipeline.poll(context);
        }
        match (self.next_response_batch(), self.fatal_error.take()) {
            (Some(responses), fatal_error) => {
                self.fatal_error = fatal_error;
                Poll::Ready(Ok(responses))
            }
            (None, Some(fatal_error)) => Poll::Ready(Err(fatal_error)),
            (None, None) if !self.is_input_open && self.message.is_empty() && self.pipeline.is_idle() => {
                Poll::Ready(Err(Status::ok("")))
            }
            (None, None) => Poll::Pending,
        }
    }
}

impl Body for PipelineStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        let frame = match ready!(this.poll_message(context)) {
            Ok(message) => Frame::data(fill_grpc_envelope(message)?),
            Err(status) => {
                this.ended = true;
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers)?;
                Frame::trailers(trailers)
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

/// Fills in gRPC's envelope at the start of `message`: the compression flag stays 0, and the length is set.
pub(super) fn fill_grpc_envelope(mut message: Vec<u8>) -> Result<Bytes, Status> {
    let length =
        u32::try_from(message.len() - GRPC_ENVELOPE_BYTES).map_err(|error| Status::internal(error.to_string()))?;
    message[1..GRPC_ENVELOPE_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(message.into())
}

/// Decodes only the ID and the kind of an operation, and leaves its request empty.
fn without_payload(operation: &[u8]) -> Result<v1::Operation, Status> {
    let (mut without_payload, mut empty_field) = (v1::Operation::default(), Vec::new());
    for field in Fields::of(operation) {
        match field.map_err(malformed)? {
            (1, Field::Number(id)) => without_payload.id = id,
            (field_number, Field::Bytes(_)) => {
                // Merging an empty message with the same field number sets the kind of the request.
                empty_field.clear();
                put_message(&mut empty_field, field_number, |_| {});
                without_payload.merge(&empty_field[..]).map_err(malformed)?;
            }
            _ => {}
        }
    }
    Ok(without_payload)
}

/// Decodes the ID, the timeout and the request of a get without a trace context; `None` for any other operation.
/// `operation` must be a slice of `message`. With the generated decoder, a get takes 14 % more instructions in client
/// and server together.
pub(super) fn fast_decode_get(message: &Bytes, operation: &[u8]) -> Option<(u64, u64, v1::GetRequest)> {
    let (mut id, mut timeout_us, mut get) = (0, 0, None);
    for field in Fields::of(operation) {
        match field.ok()? {
            (1, Field::Number(number)) => id = number,
            (2, Field::Number(number)) => timeout_us = number,
            (6, Field::Bytes(request)) if get.is_none() => get = Some(fast_decode_get_request(message, request)?),
            _ => return None,
        }
    }
    Some((id, timeout_us, get?))
}

/// As [`fast_decode_get`], for a put without options or a trace context.
pub(super) fn fast_decode_put(message: &Bytes, operation: &[u8]) -> Option<v1::Operation> {
    let mut put = v1::Operation::default();
    for field in Fields::of(operation) {
        match field.ok()? {
            (1, Field::Number(number)) => put.id = number,
            (2, Field::Number(number)) => put.timeout_us = number,
            (5, Field::Bytes(request)) if put.request.is_none() => {
                put.request = Some(v1::operation::Request::Put(puts::request(message, request)?));
            }
            _ => return None,
        }
    }
    Some(put)
}

fn fast_decode_get_request(message: &Bytes, request: &[u8]) -> Option<v1::GetRequest> {
    let mut get = v1::GetRequest::default();
    for field in Fields::of(request) {
        match field.ok()? {
            (1, Field::Bytes(key)) => get.key = message.slice_ref(key),
            (2, Field::Bytes(options)) if get.read.is_none() => get.read = Some(fast_decode_read_options(options)?),
            _ => return None,
        }
    }
    Some(get)
}

fn fast_decode_read_options(options: &[u8]) -> Option<v1::ReadOptions> {
    let mut read = v1::ReadOptions::default();
    for field in Fields::of(options) {
        match field.ok()? {
            (1, Field::Number(consistency)) => read.consistency = i32::try_from(consistency).ok()?,
            (2, Field::Number(revision)) => read.min_revision = revision,
            (3, Field::Number(revision)) => read.revision = revision,
            _ => return None,
        }
    }
    Some(read)
}

/// The error that ends a stream after a protocol violation. The outcome of the unanswered operations is unknown.
fn protocol_error(message: String) -> Status {
    detailed_status(ErrorCode::InvalidArgument, Outcome::Unknown, message)
}

fn malformed(error: impl std::fmt::Display) -> Status {
    protocol_error(format!("the message is malformed: {error}; see pipeline.proto for the format"))
}

/// The status that ends a stream whose client has disconnected, or has sent an unreadable message.
fn receive_error(rejection: &Status) -> Status {
    // A status with details comes from the middleware that limits request sizes: it has denied a large compressed
    // message from an unauthenticated caller. Earlier operations on the stream may have been applied.
    if let Some(mut denial) = DetailedStatus::from_status(rejection) {
        denial.detail.set_outcome(Outcome::Unknown);
        return denial.into();
    }
    match rejection.code() {
        Code::OutOfRange => {
            let message = format!(
                "a message exceeds the limit of {CLIENT_MESSAGE_BYTES_MAX} bytes: send at most \
                 {PIPELINE_BATCH_BYTES_MAX} bytes of operations per message (pipeline_batch_bytes_max), and no \
                 operation above {REQUEST_BYTES_MAX} bytes (request_bytes_max)"
            );
            detailed_status(ErrorCode::ResourceExhausted, Outcome::Unknown, message)
        }
        _ => protocol_error(format!("the message cannot be read: {}", rejection.message())),
    }
}
