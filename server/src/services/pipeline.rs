//! `d_engine.v1.Pipeline`: many operations on one stream.
//!
//! A message is decoded operation by operation, so that operations for which there is no room yet stay encoded, and the
//! keys and values of the others share the message's memory. Answers are sent from the memory they were encoded into.
//!
//! The rules of `decoding` apply to each operation, and one that breaks them fails alone. For a caller that is not
//! authenticated, all operations in flight must be small together.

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
use tonic::{Code, Status, Streaming};

use super::calls::Calls;
use super::deadline::Deadlines;
use super::decoding::{Size, too_many_entries};
use super::error::status;
use super::slow::SlowCalls;
use crate::engine::{Answered, Deadline, ENVELOPE_BYTES, Engine, EngineError, Message, Pipeline};
use crate::limits::{
    CLIENT_MESSAGE_BYTES_MAX, IN_PROCESS_CALLS_MAX, LIST_ENTRIES_MAX, PIPELINE_BATCH_BYTES_MAX,
    PIPELINE_MESSAGES_PER_TURN, REQUEST_BYTES_MAX, SLOW_CALL,
};
use crate::metrics::Metrics;
use crate::tls::Caller;

type Response = http::Response<tonic::body::Body>;

/// Field of `OperationBatch`.
const OPERATIONS: u32 = 1;

/// Serves a pipeline.
pub(super) fn serve(calls: &Calls, request: Request) -> Response {
    let caller = request.extensions().get::<Caller>().cloned();
    let engine = calls.gate.engine_with(request.headers(), request.extensions());
    let requests = Streaming::new_request(EncodedCodec, request.into_body(), None, Some(CLIENT_MESSAGE_BYTES_MAX));
    response(Answers::new(calls, engine, caller, requests))
}

/// The response of gRPC with a body that has its envelopes and trailers already.
pub(super) fn response(body: impl Body<Data = Bytes, Error = Status> + Send + 'static) -> Response {
    let mut response = Response::new(tonic::body::Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The answers of one stream. Dropping it withdraws what can be withdrawn.
struct Answers {
    engine: Engine,
    pipeline: Pipeline,
    deadlines: Deadlines,
    metrics: Arc<Metrics>,
    caller: Option<Caller>,
    requests: Streaming<Bytes>,
    /// Whether the client may still send operations.
    open: bool,
    /// What is left to decode of the current message.
    message: Bytes,
    /// Decides whether the caller is authenticated, once an operation of that message depends on it. `None`: the
    /// credentials were valid when the message arrived.
    authentication: Option<MaybeDone<BoxFuture<'static, Result<(), EngineError>>>>,
    /// Ready when the client is to be told that this server stops; `None` once it is told.
    draining: Option<BoxFuture<'static, ()>>,
    /// The error that ends the stream once the answers that are ready have been sent.
    mistake: Option<Status>,
    ended: bool,
}

impl Answers {
    fn new(calls: &Calls, engine: Engine, caller: Option<Caller>, requests: Streaming<Bytes>) -> Self {
        let mut draining = calls.draining.clone();
        let draining = async move {
            // A server that is gone has stopped.
            let _ = draining.wait_for(|draining| *draining).await;
        };
        let mut pipeline = Pipeline::new(engine.clone());
        if calls.gate.is_in_process() {
            pipeline.allow_calls(IN_PROCESS_CALLS_MAX);
        }
        Self {
            engine,
            pipeline,
            deadlines: calls.deadlines,
            metrics: calls.metrics.clone(),
            caller,
            requests,
            open: true,
            message: Bytes::new(),
            authentication: None,
            draining: Some(draining.boxed()),
            mistake: None,
            ended: false,
        }
    }

    /// Begins operations while there is room for them.
    fn take_in(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let mut messages = 0;
        while self.pipeline.has_room() {
            if self.message.has_remaining() {
                if self.begin_next(context)?.is_pending() {
                    return Ok(());
                }
                continue;
            }
            if !self.open || messages == PIPELINE_MESSAGES_PER_TURN {
                if self.open {
                    context.waker().wake_by_ref();
                }
                return Ok(());
            }
            match self.requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(message))) => {
                    messages += 1;
                    self.message = message;
                    self.authentication = self.engine.check_credentials().is_err().then(|| {
                        let engine = self.engine.clone();
                        maybe_done(async move { engine.authenticate().await }.boxed())
                    });
                    self.pipeline.arrive();
                }
                Poll::Ready(Some(Err(refusal))) => return Err(refused(&refusal)),
                Poll::Ready(None) => self.open = false,
                Poll::Pending => return Ok(()),
            }
        }
        Ok(())
    }

    /// Begins the next operation of the current message. Pending while that waits for the caller to be authenticated.
    fn begin_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let mut fields = Fields::of(&self.message);
        let Some(field) = fields.next() else { return Poll::Ready(Ok(())) };
        let length = self.message.len() - fields.rest();
        let (OPERATIONS, Field::Bytes(operation)) = field.map_err(malformed)? else {
            // A field of a newer version.
            self.message.advance(length);
            return Poll::Ready(Ok(()));
        };
        let mut denial = None;
        if let Some(authentication) = &mut self.authentication {
            let bytes = self.pipeline.bytes_in_flight() + length;
            let is_small = Size { bytes, entries: 0 }.is_small()
                && Size { bytes, ..Size::of_operation(operation).map_err(malformed)? }.is_small();
            if !is_small {
                ready!(authentication.poll_unpin(context));
                denial = Pin::new(authentication).output_mut().and_then(|result| result.clone().err());
            }
        }
        let begun = if let Some(denial) = denial {
            self.pipeline.reject(outline(operation)?, denial)
        } else if let Some((id, timeout_us, get)) = usual_get(&self.message, operation) {
            self.pipeline.get(id, get, length, self.deadlines.of_operation(timeout_us))
        } else if let Some(put) = usual_put(&self.message, operation) {
            let timeout = self.deadlines.of_operation(put.timeout_us);
            self.pipeline.begin(put, length, timeout)
        } else {
            let size = Size::of_operation(operation).map_err(malformed)?;
            if size.entries > LIST_ENTRIES_MAX {
                self.pipeline.reject(outline(operation)?, too_many_entries())
            } else {
                let operation = v1::Operation::decode(self.message.slice_ref(operation)).map_err(malformed)?;
                let timeout = self.deadlines.of_operation(operation.timeout_us);
                self.pipeline.begin(operation, size.decoded_bytes(), timeout)
            }
        };
        self.message.advance(length);
        Poll::Ready(begun.map_err(|misuse| mistake(misuse.to_string())))
    }

    /// The next message with answers, if there are any.
    fn answers(&mut self) -> Option<Vec<u8>> {
        let Message { bytes, answered } = self.pipeline.take_answers()?;
        let now = Deadline::now();
        for Answered { method, code, began, count } in answered {
            let elapsed = now.duration_since(began);
            self.metrics.requests(method, code, elapsed, count);
            if let Some(caller) = &self.caller {
                caller.traffic.count_requests(count);
            }
            if elapsed >= SLOW_CALL {
                SlowCalls { method, code, elapsed, count }.tell(self.caller.as_ref());
            }
        }
        Some(bytes)
    }

    /// The next message, with its envelope; an error is the status that ends the stream.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<u8>, Status>> {
        if let Some(draining) = &mut self.draining
            && draining.poll_unpin(context).is_ready()
        {
            self.draining = None;
            let message = v1::AnswerBatch { answers: Vec::new(), draining: true };
            return Poll::Ready(Ok([vec![0; ENVELOPE_BYTES], message.encode_to_vec()].concat()));
        }
        // If a whole message of answers is ready, it is sent before anything else is done.
        if !self.pipeline.is_full() {
            if self.mistake.is_none()
                && let Err(status) = self.take_in(context)
            {
                self.mistake = Some(status);
            }
            self.pipeline.poll(context);
        }
        match (self.answers(), self.mistake.take()) {
            (Some(answers), mistake) => {
                self.mistake = mistake;
                Poll::Ready(Ok(answers))
            }
            (None, Some(mistake)) => Poll::Ready(Err(mistake)),
            (None, None) if !self.open && self.message.is_empty() && self.pipeline.is_idle() => {
                Poll::Ready(Err(Status::ok("")))
            }
            (None, None) => Poll::Pending,
        }
    }
}

impl Body for Answers {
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
            Ok(message) => Frame::data(enveloped(message)?),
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

/// Fills in the envelope that gRPC puts before a message: that it is not compressed, and its length.
pub(super) fn enveloped(mut message: Vec<u8>) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len() - ENVELOPE_BYTES).map_err(|error| Status::internal(error.to_string()))?;
    message[1..ENVELOPE_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(message.into())
}

/// An operation with its id, and an empty request of the same kind.
fn outline(operation: &[u8]) -> Result<v1::Operation, Status> {
    let (mut outline, mut emptied) = (v1::Operation::default(), Vec::new());
    for field in Fields::of(operation) {
        match field.map_err(malformed)? {
            (1, Field::Number(id)) => outline.id = id,
            (number, Field::Bytes(_)) => {
                emptied.clear();
                put_message(&mut emptied, number, |_| {});
                outline.merge(&emptied[..]).map_err(malformed)?;
            }
            _ => {}
        }
    }
    Ok(outline)
}

/// The id, the timeout and the request of an operation that is a get without a trace: these are so frequent that
/// reading them field by field pays.
pub(super) fn usual_get(message: &Bytes, operation: &[u8]) -> Option<(u64, u64, v1::GetRequest)> {
    let (mut id, mut timeout_us, mut get) = (0, 0, None);
    for field in Fields::of(operation) {
        match field.ok()? {
            (1, Field::Number(number)) => id = number,
            (2, Field::Number(number)) => timeout_us = number,
            (6, Field::Bytes(request)) if get.is_none() => get = Some(get_request(message, request)?),
            _ => return None,
        }
    }
    Some((id, timeout_us, get?))
}

/// An operation that is a put without options or a trace, read field by field for the same reason.
pub(super) fn usual_put(message: &Bytes, operation: &[u8]) -> Option<v1::Operation> {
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

fn get_request(message: &Bytes, request: &[u8]) -> Option<v1::GetRequest> {
    let mut get = v1::GetRequest::default();
    for field in Fields::of(request) {
        match field.ok()? {
            (1, Field::Bytes(key)) => get.key = message.slice_ref(key),
            (2, Field::Bytes(options)) if get.read.is_none() => get.read = Some(read_options(options)?),
            _ => return None,
        }
    }
    Some(get)
}

fn read_options(options: &[u8]) -> Option<v1::ReadOptions> {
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

/// Nobody can tell what became of the operations that are not answered.
fn mistake(message: String) -> Status {
    status(ErrorCode::InvalidArgument, Outcome::Unknown, message)
}

fn malformed(error: impl std::fmt::Display) -> Status {
    mistake(format!("the message is malformed: {error}; see pipeline.proto for the format"))
}

/// The end of a stream whose client is gone, or sent what cannot be read.
fn refused(refusal: &Status) -> Status {
    // A large compressed message from a caller that is not authenticated.
    if let Some(mut denial) = DetailedStatus::from_status(refusal) {
        denial.detail.set_outcome(Outcome::Unknown);
        return denial.into();
    }
    match refusal.code() {
        Code::OutOfRange => {
            let message = format!(
                "a message exceeds the limit of {CLIENT_MESSAGE_BYTES_MAX} bytes: send at most \
                 {PIPELINE_BATCH_BYTES_MAX} bytes of operations per message (pipeline_batch_bytes_max), and no \
                 operation above {REQUEST_BYTES_MAX} bytes (request_bytes_max)"
            );
            status(ErrorCode::ResourceExhausted, Outcome::Unknown, message)
        }
        _ => mistake(format!("the message cannot be read: {}", refusal.message())),
    }
}
