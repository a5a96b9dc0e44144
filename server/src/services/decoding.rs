//! Bounds the memory that decoding a request may take, before any service sees the request.
//!
//! A message's encoded size is no such bound: gzip can expand a message a thousandfold, and an empty list entry takes
//! two bytes on the wire but more than a hundred once decoded. So two rules apply to every message of every method:
//!
//! - Unless the caller is authenticated, the message must be [small](MessageSize::is_allowed_unauthenticated): at most
//!   [`UNAUTHENTICATED_BYTES_MAX`] once decoded. Nothing larger is decompressed.
//! - Its lists (repeated fields) may have [`LIST_ENTRIES_MAX`] entries in total. etcd's API allows more if its
//!   configured transaction limit needs them. The engine checks each method's lower limits later.
//!
//! Messages are measured as they stream in, without a copy, and a service never receives the end of a message that
//! breaks a rule. The protobuf descriptors tell which fields are lists, so a new method needs no change here.
//!
//! Two kinds of request apply the rules themselves: the pipeline applies them to each operation, and etcd's HTTP
//! gateway applies them to JSON.
//!
//! HTTP/2 interleaves concurrent requests, so all of them may be almost fully buffered before the engine can reject the
//! first. Therefore the large unary requests of a connection also share a byte budget while they are being received.
//! A request is *large* if it exceeds the size limit of the first rule.

mod entries;
mod schema;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use bytes::{Bytes, BytesMut};
use d_engine_proto::fields::Malformed;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{ErrorCode, limits as protocol};
use futures_util::{TryStreamExt, stream};
use tonic::{Code, Status};

use super::authenticator::{Authenticator, Credentials};
use super::compression::{decompress, take_gzip_header};
use super::error::to_status;
use super::{PEER_PATH_PREFIX, etcd};
use crate::config::RaftNodeConfig;
use crate::engine::{EngineError, GRPC_ENVELOPE_BYTES};
use crate::limits::{LIST_ENTRIES_MAX, LIST_ENTRY_BYTES, UNAUTHENTICATED_BYTES_MAX};
use crate::tls::{ConnectionInfo, ConnectionTraffic};
use entries::EntryCounter;
use schema::{MessageType, Method, SCHEMA};

const PIPELINE: &str = "/d_engine.v1.Pipeline/Exchange";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MessageSize {
    pub(super) bytes: usize,
    /// The entries of all lists, at any depth.
    pub(super) entries: usize,
}

impl MessageSize {
    pub(super) fn of_operation(operation: &[u8]) -> Result<Self, Malformed> {
        let mut counter = EntryCounter::new(SCHEMA.operation, operation.len());
        counter.read(operation)?;
        Ok(Self { bytes: operation.len(), entries: counter.entries() })
    }

    /// An estimate of the memory that the decoded message takes.
    pub(super) fn decoded_bytes(self) -> usize {
        self.bytes.saturating_add(self.entries.saturating_mul(LIST_ENTRY_BYTES))
    }

    /// Whether the message may be decoded for an unauthenticated caller. This allows requests that need no credentials,
    /// and lets the audit log record the keys of an ordinary request that is denied.
    pub(super) fn is_allowed_unauthenticated(self) -> bool {
        self.decoded_bytes() <= UNAUTHENTICATED_BYTES_MAX
    }
}

/// The error for a request of d-engine's own API with more than [`LIST_ENTRIES_MAX`] entries.
pub(super) fn too_many_entries_error() -> EngineError {
    let message = format!(
        "the lists of the request have more than {LIST_ENTRIES_MAX} entries: send at most {} operations in a \
         transaction (txn_operations_max), or {} keys in a get-many (get_many_keys_max)",
        protocol::TXN_OPERATIONS_MAX,
        protocol::GET_MANY_KEYS_MAX
    );
    EngineError::of(ErrorCode::InvalidArgument, Outcome::NotApplied, message)
}

pub(super) fn method_name(path: &str) -> &'static str {
    &SCHEMA.method(path).name
}

/// Enforces this module's rules on the requests of one port.
pub(super) struct DecodeLimiter {
    /// `None`: the port serves only peers and operators, whose certificates are checked before a body is read.
    authenticator: Option<Authenticator>,
    /// The limits of etcd's API. Its `message_bytes_max` is the largest message size of any service, so this module
    /// uses it for all requests.
    etcd: etcd::Settings,
    /// The most bytes of large unary requests that one connection may have in transit. It is twice the engine's limit
    /// on pending proposals (or twice the largest message), so the engine would not accept more at once anyway.
    inbound_bytes_max: usize,
}

impl DecodeLimiter {
    pub(super) fn new(
        authenticator: Option<Authenticator>,
        etcd: etcd::Settings,
        pending_bytes_max: usize,
    ) -> Arc<Self> {
        // Builds the schema now, so that no request has to wait for it.
        std::sync::LazyLock::force(&SCHEMA);
        let inbound_bytes_max = pending_bytes_max.max(etcd.message_bytes_max()).saturating_mul(2);
        Arc::new(Self { authenticator, etcd, inbound_bytes_max })
    }

    pub(super) fn without_authentication(config: &RaftNodeConfig) -> Arc<Self> {
        Self::new(None, etcd::Settings::from_config(config), config.raft.backpressure.max_pending_bytes)
    }

    /// Wraps the request's body, so that it yields decompressed messages and fails at the first message that breaks a
    /// rule.
    pub(super) fn limit_request_body(self: Arc<Self>, mut request: Request) -> Request {
        let path = request.uri().path();
        if etcd::is_gateway_path(path) {
            return request;
        }
        let (method, is_pipeline, is_peer) =
            (SCHEMA.method(path), path == PIPELINE, path.starts_with(PEER_PATH_PREFIX));
        // Peer requests are neither decompressed nor authenticated here: peers never compress, and the peer service
        // checks a peer's certificate before it reads the body.
        let is_compressed = !is_peer && take_gzip_header(request.headers_mut());
        // The pipeline applies the rules itself, so it needs this reader only for decompression.
        if is_pipeline && !is_compressed {
            return request;
        }
        let credentials = (!is_peer).then(|| Credentials::from_request_parts(request.headers(), request.extensions()));
        let connection = request.extensions().get::<ConnectionInfo>().filter(|_| method.is_unary && !is_peer);
        let reservation =
            connection.map(|connection| ByteReservation { traffic: Arc::clone(&connection.traffic), bytes: 0 });
        request.map(|body| {
            let reader = BodyReader {
                limiter: self,
                method,
                credentials,
                reservation,
                body: body.into_data_stream(),
                compressed: is_compressed.then(BytesMut::new),
                meter: MessageMeter::new(method.input.filter(|_| !is_pipeline)),
            };
            Body::from_stream(stream::try_unfold(Box::new(reader), |mut reader| async move {
                Ok::<_, Status>(reader.next().await?.map(|data| (data, reader)))
            }))
        })
    }
}

/// One request's share of its connection's byte budget ([`ConnectionTraffic::inbound_bytes`]), released on drop.
struct ByteReservation {
    traffic: Arc<ConnectionTraffic>,
    bytes: usize,
}

impl Drop for ByteReservation {
    fn drop(&mut self) {
        self.traffic.inbound_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

struct BodyReader {
    limiter: Arc<DecodeLimiter>,
    method: &'static Method,
    /// The caller's credentials. Taken and checked when the first message arrives that is too large for an
    /// unauthenticated caller. `None` from then on, and for a peer.
    credentials: Option<Credentials>,
    /// `None` for streams and for peers, which the byte budget does not cover.
    reservation: Option<ByteReservation>,
    body: BodyDataStream,
    /// Received bytes that are not decompressed yet. `None`: the request is not compressed.
    compressed: Option<BytesMut>,
    meter: MessageMeter,
}

impl BodyReader {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let data = match self.compressed.take() {
            None => self.receive().await?,
            Some(mut compressed) => {
                // Boxed, so that the decompression future does not enlarge the future of an uncompressed request.
                let data = Box::pin(self.decompress_next(&mut compressed)).await?;
                self.compressed = Some(compressed);
                data
            }
        };
        let Some(data) = data else { return Ok(None) };
        // tonic uses the same code for a message that it cannot decode.
        let size = self.meter.read(&data).map_err(|malformed| Status::internal(malformed.to_string()))?;
        if !size.is_allowed_unauthenticated() {
            self.authenticate().await?;
            self.reserve(size.bytes).await?;
        }
        match self.method.is_etcd {
            true if size.entries > self.limiter.etcd.entries_max() => {
                Err(etcd::too_many_entries_error(&self.method.name))
            }
            false if size.entries > LIST_ENTRIES_MAX => Err(to_status(too_many_entries_error())),
            _ => Ok(Some(data)),
        }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        self.body.try_next().await.map_err(|error| Status::from_error(error.into_inner()))
    }

    /// Receives and decompresses the next message. The result includes the gRPC envelope.
    async fn decompress_next(&mut self, compressed: &mut BytesMut) -> Result<Option<Bytes>, Status> {
        // The largest limit of any service. Each service checks its own limit afterwards.
        let bytes_max = self.limiter.etcd.message_bytes_max();
        // For an oversized or truncated message, the bytes received so far go to `decompress`, which fails.
        let end = loop {
            if let Some(message_bytes) = compressed.first_chunk().map(message_length) {
                if message_bytes > UNAUTHENTICATED_BYTES_MAX {
                    self.authenticate().await?;
                    self.reserve(message_bytes).await?;
                }
                if message_bytes > bytes_max || compressed.len() - GRPC_ENVELOPE_BYTES >= message_bytes {
                    break compressed.len().min(message_bytes.saturating_add(GRPC_ENVELOPE_BYTES));
                }
            }
            match self.receive().await? {
                Some(data) => compressed.extend_from_slice(&data),
                None if compressed.is_empty() => return Ok(None),
                None => break compressed.len(),
            }
        };
        let message = compressed.split_to(end).freeze();
        // One HTTP/2 frame may hold hundreds of compressed messages. Yields after each, so that other tasks, such as
        // Raft's heartbeats, need not wait for all of them.
        tokio::task::yield_now().await;
        // The caller is not authenticated yet, so the small limit is tried first.
        if self.credentials.is_some() {
            match decompress(message.clone(), UNAUTHENTICATED_BYTES_MAX).await {
                Err(error) if error.code() == Code::OutOfRange => self.authenticate().await?,
                small => return small.map(Some),
            }
        }
        decompress(message, bytes_max).await.map(Some)
    }

    /// Reserves a unary request's bytes in the connection's budget, once, or rejects the request. The request cannot
    /// wait instead, because its unread data would use up the connection's flow-control window.
    async fn reserve(&mut self, bytes: usize) -> Result<(), Status> {
        // The service rejects a message that is too large, at once and with a better error.
        let fits = bytes <= self.limiter.etcd.message_bytes_max();
        // `reservation.bytes` is 0 until this request has reserved its bytes.
        let Some(reservation) = self.reservation.as_mut().filter(|reservation| reservation.bytes == 0 && fits) else {
            return Ok(());
        };
        reservation.bytes = bytes;
        // Only the other requests' bytes are compared, so the last request that is admitted may exceed the budget.
        let reserved_by_others = reservation.traffic.inbound_bytes.fetch_add(bytes, Ordering::Relaxed);
        if reserved_by_others < self.limiter.inbound_bytes_max {
            return Ok(());
        }
        self.reservation = None;
        // Drains the body first: h2 closes a connection that keeps sending data on streams that were reset.
        while self.receive().await?.is_some() {}
        let reason = "too many large requests are arriving on this connection: send fewer at once".to_owned();
        let error = EngineError::Overloaded { reason };
        Err(if self.method.is_etcd { etcd::to_status(error) } else { to_status(error) })
    }

    /// Authenticates the caller, once for each request.
    async fn authenticate(&mut self) -> Result<(), Status> {
        let (Some(authenticator), Some(credentials)) = (&self.limiter.authenticator, self.credentials.take()) else {
            return Ok(());
        };
        let authenticated = Box::pin(authenticator.authenticate(credentials, &self.method.name)).await;
        authenticated.map_err(if self.method.is_etcd { etcd::to_status } else { to_status })
    }
}

/// The length of the message that follows an envelope.
fn message_length(&[_, length @ ..]: &[u8; GRPC_ENVELOPE_BYTES]) -> usize {
    u32::from_be_bytes(length) as usize
}

/// Measures the uncompressed messages of a body, which arrives in arbitrary chunks.
struct MessageMeter {
    /// `None`: list entries are not counted, because the messages have none or the pipeline counts them itself.
    message_type: Option<MessageType>,
    envelope: [u8; GRPC_ENVELOPE_BYTES],
    /// Bytes of the next envelope that have arrived.
    envelope_bytes: usize,
    /// Bytes of the current message that have yet to arrive.
    remaining_bytes: usize,
    counter: EntryCounter,
}

impl MessageMeter {
    fn new(message_type: Option<MessageType>) -> Self {
        Self {
            message_type,
            envelope: [0; GRPC_ENVELOPE_BYTES],
            envelope_bytes: 0,
            remaining_bytes: 0,
            counter: EntryCounter::new(message_type, 0),
        }
    }

    /// Returns the largest byte count, and the largest entry count so far, among the messages that this chunk overlaps.
    fn read(&mut self, mut chunk: &[u8]) -> Result<MessageSize, Malformed> {
        let mut largest = MessageSize::default();
        while let Some((&byte, rest)) = chunk.split_first() {
            if self.remaining_bytes == 0 {
                self.envelope[self.envelope_bytes] = byte;
                (chunk, self.envelope_bytes) = (rest, (self.envelope_bytes + 1) % GRPC_ENVELOPE_BYTES);
                if self.envelope_bytes > 0 {
                    continue;
                }
                self.remaining_bytes = message_length(&self.envelope);
                self.counter = EntryCounter::new(self.message_type, self.remaining_bytes);
            }
            let (part, rest) = chunk.split_at(self.remaining_bytes.min(chunk.len()));
            self.counter.read(part)?;
            (chunk, self.remaining_bytes) = (rest, self.remaining_bytes - part.len());
            largest.bytes = largest.bytes.max(message_length(&self.envelope));
            largest.entries = largest.entries.max(self.counter.entries());
        }
        Ok(largest)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1;
    use prost::Message;

    use super::*;
    use crate::services::pipeline::fill_grpc_envelope;

    #[tokio::test]
    async fn partly_received_large_requests_share_per_connection_limit() {
        // No authenticator. A connection's budget is twice the 4 MB given here, so eight requests fit.
        let limiter =
            DecodeLimiter::new(None, etcd::Settings::from_config(&crate::config::RaftNodeConfig::default()), 4_000_000);
        let put = v1::PutRequest { value: vec![0; 1_000_000].into(), ..Default::default() };
        let message = fill_grpc_envelope([vec![0; GRPC_ENVELOPE_BYTES], put.encode_to_vec()].concat()).unwrap();
        // Sends only the first 100 bytes of the 1 MB request. Its reservation lasts while the body is kept.
        let begin_request = async |connection: &ConnectionInfo| {
            let request = http::Request::post("/d_engine.v1.Kv/Put").extension(connection.clone());
            let request = request.body(Body::from(message[..100].to_vec())).unwrap();
            let mut body = Arc::clone(&limiter).limit_request_body(request).into_body().into_data_stream();
            let first = body.try_next().await;
            first.map(|_| body).map_err(|error| Status::from_error(error.into_inner()).code())
        };
        let connect = || ConnectionInfo {
            address: None,
            uses_tls: false,
            clearance: crate::tls::Clearance::Cleared,
            identity: None,
            has_peer_request: None,
            traffic: Arc::default(),
        };
        let (busy, mut bodies) = (connect(), Vec::new());
        for _ in 0..8 {
            bodies.push(begin_request(&busy).await.unwrap());
        }
        assert_eq!(begin_request(&busy).await.err(), Some(Code::ResourceExhausted));
        assert!(begin_request(&connect()).await.is_ok());
        bodies.pop();
        assert!(begin_request(&busy).await.is_ok());
    }

    #[test]
    fn stream_messages_are_measured_separately_for_any_chunk_size() {
        let message = |keys| v1::GetManyRequest { keys: vec!["key".into(); keys], read: None }.encode_to_vec();
        let framed = |keys| fill_grpc_envelope([vec![0; GRPC_ENVELOPE_BYTES], message(keys)].concat()).unwrap();
        let body = [framed(3), framed(0), framed(40), framed(2)].concat();
        for chunk_bytes in 1..=body.len() {
            let mut meter = MessageMeter::new(SCHEMA.method("/d_engine.v1.Kv/GetMany").input);
            let sizes = body.chunks(chunk_bytes).map(|chunk| meter.read(chunk).unwrap());
            assert_eq!(
                sizes.max_by_key(|size| size.entries),
                Some(MessageSize { bytes: 200, entries: 40 }),
                "{chunk_bytes}"
            );
        }
    }
}
