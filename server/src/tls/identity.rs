//! Who a caller is, by the certificate it showed.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The other end of a connection; found in the extensions of every request on it.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Its address.
    pub(crate) address: Option<SocketAddr>,
    /// Whether the connection has TLS.
    pub(crate) speaks_tls: bool,
    /// What its certificate says. `None` without TLS, or without a certificate.
    pub(crate) identity: Option<Arc<Identity>>,
    /// On a connection beyond the limit, which is for members only: whether a member has made a call on it.
    pub(crate) member_called: Option<Arc<AtomicBool>>,
    /// What it has sent and received on this connection.
    pub(crate) traffic: Arc<Traffic>,
}

/// Requests that a busy connection may start in one pass of the scheduler.
const STARTS_PER_PASS: usize = 16;

/// The load of one connection: what it is causing now, and its counters for `d-engine top`.
#[derive(Debug)]
pub(crate) struct Traffic {
    /// Requests whose response has not begun.
    pub(crate) in_progress: AtomicUsize,
    /// The announced bytes of the large unary requests that are still arriving.
    pub(crate) arriving_bytes: AtomicUsize,
    /// Has [`STARTS_PER_PASS`] permits.
    pub(crate) starts: Semaphore,
    /// Whether `d-engine top` knows the connection.
    pub(crate) is_registered: AtomicBool,
    /// Whether small writes are held, to be sent together.
    pub(crate) is_corked: AtomicBool,
    /// The sender of the latest request that had credentials, in the engine's type.
    pub(crate) sender: parking_lot::Mutex<Option<Arc<dyn Any + Send + Sync>>>,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl Default for Traffic {
    fn default() -> Self {
        let (requests, received_bytes, sent_bytes) = Default::default();
        Self {
            in_progress: AtomicUsize::new(0),
            arriving_bytes: AtomicUsize::new(0),
            starts: Semaphore::new(STARTS_PER_PASS),
            is_corked: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
            sender: parking_lot::Mutex::default(),
            requests,
            received_bytes,
            sent_bytes,
        }
    }
}

impl Traffic {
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
    pub(crate) fn read(&self) -> [u64; 3] {
        [&self.requests, &self.received_bytes, &self.sent_bytes].map(|counter| counter.load(Ordering::Relaxed))
    }
}

/// What a verified certificate says of its holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The subject, as RFC 4514 writes it: `CN=reader,O=example`.
    pub(crate) subject: String,
    /// The common name of the subject.
    pub(crate) common_name: Option<String>,
    /// The DNS names and URIs among the subject's alternative names.
    pub(crate) names: Vec<String>,
    /// Whether it is a member of this cluster: the certificate comes from `tls.peer_ca_file` and carries
    /// `tls.peer_name`, or a separate peer port has accepted it.
    pub(crate) is_member: bool,
}

impl Identity {
    /// Reads a certificate, without verifying it. `None` if it cannot be read.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?.tbs_certificate;
        let alternative = certificate.get::<SubjectAltName>().ok()?.map(|(_, SubjectAltName(names))| names);
        let names = alternative.unwrap_or_default().into_iter().filter_map(|name| match name {
            GeneralName::DnsName(name) | GeneralName::UniformResourceIdentifier(name) => Some(name.to_string()),
            _ => None,
        });
        let mut attributes = certificate.subject.0.iter().flat_map(|attributes| attributes.0.iter());
        let common_name = attributes.find(|attribute| attribute.oid == COMMON_NAME);
        let common_name = common_name.and_then(|name| String::from_utf8(name.value.value().to_vec()).ok());
        let subject = certificate.subject.to_string();
        Some(Self { subject, common_name, names: names.collect(), is_member: false })
    }

    /// Whether `name` itself is among its names: a wildcard does not match.
    pub(super) fn carries(&self, name: &str) -> bool {
        self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate {:?}", self.subject)?;
        if self.names.is_empty() { Ok(()) } else { write!(f, " for {}", self.names.join(", ")) }
    }
}
