//! Bounds the memory that decoding a request may take, before any service sees the request.
//!
//! The size of a message does not bound it: gzip expands a message a thousandfold, and an empty entry of a list has two
//! bytes on the wire and more than a hundred once it is decoded. So two rules hold for every message of every method:
//!
//! - Unless the caller is authenticated, the message must be [small](Size::is_small). Nothing larger is decompressed.
//! - Its lists may have [`LIST_ENTRIES_MAX`] entries in all. The engine checks the lower limits of each method later.
//!
//! Messages are measured while they stream past, without a copy, and a service never gets the end of one that breaks a
//! rule. Which fields are lists follows from the protocol's descriptors, so a new method needs no change here.
//!
//! The pipeline applies the rules to each operation, and etcd's gateway applies them to JSON.
//!
//! HTTP/2 interleaves concurrent requests, so all of them may be nearly complete before the engine can reject the first.
//! Therefore the large unary requests of a connection also have a common limit while they arrive.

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

use super::compression::{decompress, take_gzip_header};
use super::error::to_status;
use super::gate::{Credentials, Gate};
use super::{MEMBERS, etcd};
use crate::engine::{ENVELOPE_BYTES, EngineError};
use crate::limits::{LIST_ENTRIES_MAX, LIST_ENTRY_BYTES, UNAUTHENTICATED_BYTES_MAX};
use crate::tls::{Caller, Traffic};
use entries::EntryCounter;
use schema::{Method, SCHEMA, Shape};

const PIPELINE: &str = "/d_engine.v1.Pipeline/Exchange";

/// The size of an encoded message, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) bytes: usize,
    /// Of all its lists, at any depth.
    pub(super) entries: usize,
}

impl Size {
    /// The size of an encoded `Operation` of a pipeline.
    pub(super) fn of_operation(operation: &[u8]) -> Result<Self, Malformed> {
        let mut counter = EntryCounter::new(SCHEMA.operation, operation.len());
        counter.read(operation)?;
        Ok(Self { bytes: operation.len(), entries: counter.entries() })
    }

    /// An estimate of the memory that it takes once it is decoded.
    pub(super) fn decoded_bytes(self) -> usize {
        self.bytes.saturating_add(self.entries.saturating_mul(LIST_ENTRY_BYTES))
    }

    /// Whether it may be decoded for a caller that is not authenticated. That is how requests that need no credentials
    /// are served, and how the audit log learns the keys of an ordinary request that is denied.
    pub(super) fn is_small(self) -> bool {
        self.decoded_bytes() <= UNAUTHENTICATED_BYTES_MAX
    }
}

/// The error for a request of d-engine's own API with more than [`LIST_ENTRIES_MAX`] entries.
pub(super) fn too_many_entries() -> EngineError {
    let message = format!(
        "the lists of the request have more than {LIST_ENTRIES_MAX} entries: send at most {} operations in a \
         transaction (txn_operations_max), or {} keys in a get-many (get_many_keys_max)",
        protocol::TXN_OPERATIONS_MAX,
        protocol::GET_MANY_KEYS_MAX
    );
    EngineError::Rejected { code: ErrorCode::InvalidArgument, message, outcome: Outcome::NotApplied, revision: None }
}

/// The name of the gRPC method at this path, for the audit log.
pub(super) fn method_name(path: &str) -> &'static str {
    &SCHEMA.method(path).name
}

/// Applies the rules to the requests of a port.
pub(super) struct Decoding {
    /// `None`: the port serves only peers and operators, whose certificates are checked before a body is read.
    gate: Option<Gate>,
    etcd: etcd::Settings,
    /// Of one connection. It is more than the engine would accept at once.
    arriving_bytes_max: usize,
}

impl Decoding {
    pub(super) fn new(gate: Option<Gate>, etcd: etcd::Settings, pending_bytes_max: usize) -> Arc<Self> {
        // Now, so that no request waits for it.
        std::sync::LazyLock::force(&SCHEMA);
        let arriving_bytes_max = pending_bytes_max.max(etcd.message_bytes_max()).saturating_mul(2);
        Arc::new(Self { gate, etcd, arriving_bytes_max })
    }

    /// The request with a body of plain messages, which ends with an error at the first one that breaks a rule.
    pub(super) fn bound(self: Arc<Self>, mut request: Request) -> Request {
        let path = request.uri().path();
        if etcd::is_gateway(path) {
            return request;
        }
        let (method, is_pipeline, is_peer) = (SCHEMA.method(path), path == PIPELINE, path.starts_with(MEMBERS));
        // Peers never compress, so their service rejects that. It checks their certificates before it reads a body.
        let is_compressed = !is_peer && take_gzip_header(request.headers_mut());
        if is_pipeline && !is_compressed {
            return request;
        }
        let unchecked = (!is_peer).then(|| Credentials::of(request.headers(), request.extensions()));
        let caller = request.extensions().get::<Caller>().filter(|_| method.is_unary && !is_peer);
        let arriving = caller.map(|caller| Arriving { traffic: Arc::clone(&caller.traffic), bytes: 0 });
        request.map(|body| {
            let reader = Reader {
                decoding: self,
                method,
                unchecked,
                arriving,
                body: body.into_data_stream(),
                compressed: is_compressed.then(BytesMut::new),
                meter: Meter::new(method.input.filter(|_| !is_pipeline)),
            };
            Body::from_stream(stream::try_unfold(Box::new(reader), |mut reader| async move {
                Ok::<_, Status>(reader.next().await?.map(|data| (data, reader)))
            }))
        })
    }
}

/// One request's part of [`Traffic::arriving_bytes`].
struct Arriving {
    traffic: Arc<Traffic>,
    bytes: usize,
}

impl Drop for Arriving {
    fn drop(&mut self) {
        self.traffic.arriving_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Reads the body of one request.
struct Reader {
    decoding: Arc<Decoding>,
    method: &'static Method,
    /// The caller's credentials, until a message has needed them.
    unchecked: Option<Credentials>,
    arriving: Option<Arriving>,
    body: BodyDataStream,
    /// What has arrived and is not decompressed yet. `None`: the request is not compressed.
    compressed: Option<BytesMut>,
    meter: Meter,
}

impl Reader {
    /// The next bytes for the service.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let data = match self.compressed.take() {
            None => self.receive().await?,
            Some(mut compressed) => {
                // Boxed, so that plain requests do not carry its size.
                let data = Box::pin(self.decompress_next(&mut compressed)).await?;
                self.compressed = Some(compressed);
                data
            }
        };
        let Some(data) = data else { return Ok(None) };
        // As tonic reports a message that it cannot decode.
        let size = self.meter.read(&data).map_err(|malformed| Status::internal(malformed.to_string()))?;
        if !size.is_small() {
            self.authenticate().await?;
            self.reserve(size.bytes).await?;
        }
        match self.method.is_etcd {
            true if size.entries > self.decoding.etcd.entries_max() => Err(etcd::too_many_entries(&self.method.name)),
            false if size.entries > LIST_ENTRIES_MAX => Err(to_status(too_many_entries())),
            _ => Ok(Some(data)),
        }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        self.body.try_next().await.map_err(|error| Status::from_error(error.into_inner()))
    }

    /// The next message of a compressed request, as a plain one with its envelope.
    async fn decompress_next(&mut self, compressed: &mut BytesMut) -> Result<Option<Bytes>, Status> {
        // The most that any service takes. Each checks its own limit afterwards.
        let bytes_max = self.decoding.etcd.message_bytes_max();
        // A message that is too large or truncated is passed on as far as it has arrived, and fails below.
        let end = loop {
            if let Some(bytes) = compressed.first_chunk().map(length_in) {
                if bytes > UNAUTHENTICATED_BYTES_MAX {
                    self.authenticate().await?;
                    self.reserve(bytes).await?;
                }
                if bytes > bytes_max || compressed.len() - ENVELOPE_BYTES >= bytes {
                    break compressed.len().min(bytes.saturating_add(ENVELOPE_BYTES));
                }
            }
            match self.receive().await? {
                Some(data) => compressed.extend_from_slice(&data),
                None if compressed.is_empty() => return Ok(None),
                None => break compressed.len(),
            }
        };
        let message = compressed.split_to(end).freeze();
        // One frame may hold hundreds of messages, and heartbeats must not wait for all of them.
        tokio::task::yield_now().await;
        if self.unchecked.is_some() {
            match decompress(message.clone(), UNAUTHENTICATED_BYTES_MAX).await {
                Err(error) if error.code() == Code::OutOfRange => self.authenticate().await?,
                small => return small.map(Some),
            }
        }
        decompress(message, bytes_max).await.map(Some)
    }

    /// Counts a unary request, once, or rejects it. It cannot wait: its unread data would use up the connection's window.
    async fn reserve(&mut self, bytes: usize) -> Result<(), Status> {
        // The service rejects a message that is too large, at once and with a better error.
        let fits = bytes <= self.decoding.etcd.message_bytes_max();
        let Some(arriving) = self.arriving.as_mut().filter(|arriving| arriving.bytes == 0 && fits) else {
            return Ok(());
        };
        arriving.bytes = bytes;
        if arriving.traffic.arriving_bytes.fetch_add(bytes, Ordering::Relaxed) < self.decoding.arriving_bytes_max {
            return Ok(());
        }
        self.arriving = None;
        // h2 closes a connection that keeps sending data on streams that were reset.
        while self.receive().await?.is_some() {}
        let reason = "too many large requests are arriving on this connection: send fewer at once".to_owned();
        let error = EngineError::Overloaded { reason };
        Err(if self.method.is_etcd { etcd::to_status(error) } else { to_status(error) })
    }

    /// Authenticates the caller, once for each request.
    async fn authenticate(&mut self) -> Result<(), Status> {
        let (Some(gate), Some(credentials)) = (&self.decoding.gate, self.unchecked.take()) else { return Ok(()) };
        let authenticated = Box::pin(gate.authenticate(credentials, &self.method.name)).await;
        authenticated.map_err(if self.method.is_etcd { etcd::to_status } else { to_status })
    }
}

/// The length of the message that follows an envelope.
fn length_in(&[_, length @ ..]: &[u8; ENVELOPE_BYTES]) -> usize {
    u32::from_be_bytes(length) as usize
}

/// Measures the plain messages of a body, which arrives in arbitrary pieces.
struct Meter {
    /// `None`: the messages have no lists.
    shape: Option<Shape>,
    envelope: [u8; ENVELOPE_BYTES],
    /// Bytes of the next envelope that have arrived.
    filled: usize,
    /// Bytes of the current message that have yet to arrive.
    missing: usize,
    counter: EntryCounter,
}

impl Meter {
    fn new(shape: Option<Shape>) -> Self {
        Self { shape, envelope: [0; ENVELOPE_BYTES], filled: 0, missing: 0, counter: EntryCounter::new(shape, 0) }
    }

    /// Returns the most bytes and the most entries so far of any message that this piece belongs to.
    fn read(&mut self, mut piece: &[u8]) -> Result<Size, Malformed> {
        let mut largest = Size::default();
        while let Some((&byte, rest)) = piece.split_first() {
            if self.missing == 0 {
                self.envelope[self.filled] = byte;
                (piece, self.filled) = (rest, (self.filled + 1) % ENVELOPE_BYTES);
                if self.filled > 0 {
                    continue;
                }
                self.missing = length_in(&self.envelope);
                self.counter = EntryCounter::new(self.shape, self.missing);
            }
            let (part, rest) = piece.split_at(self.missing.min(piece.len()));
            self.counter.read(part)?;
            (piece, self.missing) = (rest, self.missing - part.len());
            largest.bytes = largest.bytes.max(length_in(&self.envelope));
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
    use crate::services::pipeline::enveloped;

    #[tokio::test]
    async fn large_requests_of_one_connection_share_a_limit_while_they_arrive() {
        let decoding = Decoding::new(None, etcd::Settings::of(&crate::config::RaftNodeConfig::default()), 4_000_000);
        let put = v1::PutRequest { value: vec![0; 1_000_000].into(), ..Default::default() };
        let message = enveloped([vec![0; ENVELOPE_BYTES], put.encode_to_vec()].concat()).unwrap();
        let begin = async |caller: &Caller| {
            let request = http::Request::post("/d_engine.v1.Kv/Put").extension(caller.clone());
            let request = request.body(Body::from(message[..100].to_vec())).unwrap();
            let mut body = Arc::clone(&decoding).bound(request).into_body().into_data_stream();
            let first = body.try_next().await;
            first.map(|_| body).map_err(|error| Status::from_error(error.into_inner()).code())
        };
        let connect = || Caller {
            address: None,
            speaks_tls: false,
            identity: None,
            member_called: None,
            traffic: Arc::default(),
        };
        let (busy, mut arriving) = (connect(), Vec::new());
        for _ in 0..8 {
            arriving.push(begin(&busy).await.unwrap());
        }
        assert_eq!(begin(&busy).await.err(), Some(Code::ResourceExhausted));
        assert!(begin(&connect()).await.is_ok());
        arriving.pop();
        assert!(begin(&busy).await.is_ok());
    }

    #[test]
    fn each_message_of_a_stream_is_measured_by_itself_wherever_the_stream_is_cut() {
        let message = |keys| v1::GetManyRequest { keys: vec!["key".into(); keys], read: None }.encode_to_vec();
        let framed = |keys| enveloped([vec![0; ENVELOPE_BYTES], message(keys)].concat()).unwrap();
        let body = [framed(3), framed(0), framed(40), framed(2)].concat();
        for piece_bytes in 1..=body.len() {
            let mut meter = Meter::new(SCHEMA.method("/d_engine.v1.Kv/GetMany").input);
            let sizes = body.chunks(piece_bytes).map(|piece| meter.read(piece).unwrap());
            assert_eq!(sizes.max_by_key(|size| size.entries), Some(Size { bytes: 200, entries: 40 }), "{piece_bytes}");
        }
    }
}
