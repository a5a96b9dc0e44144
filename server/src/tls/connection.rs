//! Per-connection state: the client's address, its verified identity, and its traffic counters.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Semaphore;

use super::exposure::Clearance;
use super::identity::CertificateIdentity;

/// Describes a connection and its remote end. Every request on the connection has it as an extension.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) uses_tls: bool,
    /// The connection's standing under the rule for other hosts.
    pub(crate) clearance: Clearance,
    /// The identity in the client's certificate. `None` without TLS, or without a certificate.
    pub(crate) identity: Option<Arc<CertificateIdentity>>,
    /// A few slots above the connection limit are reserved for peers. For a connection in such a slot, this says
    /// whether a peer request has arrived on it; if none arrives in time, the connection is closed. `None` for other
    /// connections.
    pub(crate) has_peer_request: Option<Arc<AtomicBool>>,
    pub(crate) traffic: Arc<ConnectionTraffic>,
}

/// The number of requests that a connection with many requests in progress may start before Tokio's other ready tasks
/// have had their turn. Otherwise Raft's heartbeats could queue behind thousands of request tasks.
const REQUEST_STARTS_PER_YIELD: usize = 16;

/// One connection's current load, and its counters for `d-engine top`, the command that shows the load of each client.
#[derive(Debug)]
pub(crate) struct ConnectionTraffic {
    /// Requests whose response has not begun.
    pub(crate) requests_in_progress: AtomicUsize,
    /// The total length, according to their gRPC headers, of the large unary requests that are still arriving. The
    /// request decoder limits this total for each connection.
    pub(crate) inbound_bytes: AtomicUsize,
    /// Throttles the start of requests while the connection is busy. Has [`REQUEST_STARTS_PER_YIELD`] permits.
    pub(crate) request_start_permits: Semaphore,
    /// Whether the connection has been added to the list of clients that `d-engine top` shows.
    pub(crate) is_in_client_registry: AtomicBool,
    /// Whether small writes to the socket are buffered until the next flush, as with `TCP_CORK`. Set by the
    /// connection's first request to etcd's KV service.
    pub(crate) coalesces_writes: AtomicBool,
    /// The caller of the latest request that had credentials, whose user `d-engine top` shows. Its type is the engine's
    /// `Caller`, which is erased here because `tls` may not depend on `engine`.
    pub(crate) last_caller: parking_lot::Mutex<Option<Arc<dyn Any + Send + Sync>>>,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Default for ConnectionTraffic {
    fn default() -> Self {
        let (requests, received_bytes, sent_bytes) = Default::default();
        Self {
            requests_in_progress: AtomicUsize::new(0),
            inbound_bytes: AtomicUsize::new(0),
            request_start_permits: Semaphore::new(REQUEST_STARTS_PER_YIELD),
            coalesces_writes: AtomicBool::new(false),
            is_in_client_registry: AtomicBool::new(false),
            last_caller: parking_lot::Mutex::default(),
            requests,
            received_bytes,
            sent_bytes,
        }
    }
}

impl ConnectionTraffic {
    pub(crate) fn count_requests(&self, count: u64) {
        self.requests.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn count_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Requests, bytes received and bytes sent.
    pub(crate) fn counters(&self) -> [u64; 3] {
        [&self.requests, &self.received_bytes, &self.sent_bytes].map(|counter| counter.load(Ordering::Relaxed))
    }
}
