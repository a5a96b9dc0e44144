//! TCP on a network that the simulation supplies, with the functions of tokio's types that this project calls.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, mpsc};

/// The simulation sets it before it starts a node or a client.
pub static NETWORK: OnceLock<&'static dyn Network> = OnceLock::new();

/// A network, as seen by the host whose code runs. Addresses are `host:port`.
pub trait Network: Sync {
    /// Listens on a port of this host.
    ///
    /// # Errors
    /// If the port is in use.
    fn bind(&self, address: &str) -> io::Result<TcpListener>;

    /// Resolves a name.
    ///
    /// # Errors
    /// If there is no such host.
    fn lookup(&self, address: &str) -> io::Result<SocketAddr>;

    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send>>;
}

pub(super) fn network() -> io::Result<&'static dyn Network> {
    NETWORK.get().copied().ok_or_else(|| io::ErrorKind::NetworkDown.into())
}

/// One end of a connection of the [`Network`].
pub trait Socket: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

/// A bound port.
#[derive(Debug)]
pub struct TcpListener {
    address: SocketAddr,
    backlog: Mutex<mpsc::Receiver<TcpStream>>,
}

impl TcpListener {
    /// Accepts the connections that the network puts into `backlog`.
    #[must_use]
    pub fn new(address: SocketAddr, backlog: mpsc::Receiver<TcpStream>) -> Self {
        Self { address, backlog: Mutex::new(backlog) }
    }

    /// The next connection, and the address of its client.
    ///
    /// # Errors
    /// If the network has closed the port.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let stream = self.backlog.lock().await.recv().await.ok_or(io::ErrorKind::NetworkDown)?;
        let peer = stream.peer;
        Ok((stream, peer))
    }

    /// The bound address. Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// An open connection.
#[derive(Debug)]
pub struct TcpStream {
    socket: Box<dyn Socket>,
    local: SocketAddr,
    peer: SocketAddr,
}

impl TcpStream {
    /// Wraps the `local` end of a connection.
    #[must_use]
    pub fn new(socket: Box<dyn Socket>, local: SocketAddr, peer: SocketAddr) -> Self {
        Self { socket, local, peer }
    }

    pub(super) async fn connect(address: String) -> io::Result<Self> {
        let network = network()?;
        let address = network.lookup(&address)?;
        network.connect(address).await
    }

    /// The address of this end. Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    /// The address of the other end. Never fails.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }

    /// Does nothing: every write is sent at once.
    pub fn set_nodelay(&self, _is_set: bool) -> io::Result<()> {
        Ok(())
    }

    /// Always fails: only TLS needs it, which is not simulated.
    pub async fn peek(&self, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Always fails, as [`peek`](Self::peek) does.
    pub async fn ready(&self, _interest: tokio::io::Interest) -> io::Result<tokio::io::Ready> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
