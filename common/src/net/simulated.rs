//! Connects within a simulation, with the functions of the real `Dialer` and of hyper's connector that this project
//! calls. Every name resolves at once.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::Dialed;
use super::simulated_tcp::{TcpListener, TcpStream, network};

/// Longer than any call waits.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Connects to hosts of the simulation.
#[derive(Clone, Debug)]
pub struct HttpConnector;

impl HttpConnector {
    pub(super) fn new() -> Self {
        Self
    }

    #[expect(clippy::unused_self, reason = "as hyper's")]
    pub(super) fn enforce_http(&mut self, _is_enforced: bool) {}

    #[expect(clippy::unused_self, reason = "as hyper's")]
    pub(super) fn set_nodelay(&mut self, _is_set: bool) {}
}

impl Service<Uri> for HttpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT_MAX, TcpStream::connect(address));
        Box::pin(async { Ok(TokioIo::new(connecting.await??)) })
    }
}

/// Connects to one `host:port` of the simulation.
#[derive(Clone, Debug)]
pub struct Dialer(String);

impl Dialer {
    /// Returns a dialer for `host:port`.
    #[must_use]
    pub fn new(address: &str, _fallback: Option<SocketAddr>) -> Self {
        Self(address.to_owned())
    }

    /// Connects within `timeout`.
    ///
    /// # Errors
    /// If the connection is refused, or times out.
    pub async fn connect(&self, timeout: Duration) -> io::Result<Dialed> {
        let stream = tokio::time::timeout(timeout, TcpStream::connect(self.0.clone())).await??;
        Ok(Dialed { stream, is_unconfirmed: false })
    }

    /// Returns at once.
    ///
    /// # Errors
    /// Never.
    pub async fn resolve(&self) -> io::Result<()> {
        Ok(())
    }

    /// Always true.
    #[must_use]
    pub fn has_address(&self) -> bool {
        true
    }

    /// Always `None`.
    #[must_use]
    pub fn dns_problem(&self) -> Option<String> {
        None
    }

    /// Always false.
    #[must_use]
    pub fn is_outdated(&self, _remote: SocketAddr) -> bool {
        false
    }

    /// Always false.
    pub async fn has_moved_from(&self, _remote: SocketAddr) -> bool {
        false
    }
}

/// Listens on `host:port`.
///
/// # Errors
/// If the port is in use.
pub async fn bind(address: &str) -> io::Result<TcpListener> {
    network()?.bind(address)
}

/// The address of `host:port`.
///
/// # Errors
/// If there is no such host.
pub async fn lookup(address: String) -> io::Result<Vec<SocketAddr>> {
    Ok(vec![network()?.lookup(&address)?])
}
