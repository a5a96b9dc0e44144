//! Ports: how they are written, and listened on.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::failure::Failure;

/// The pause after `accept` has failed, so that a lack of file descriptors does not become a busy loop.
const PAUSE: Duration = Duration::from_millis(100);
/// Connections that wait to be accepted, as many as [`TcpListener::bind`] allows.
const WAITING_MAX: u32 = 1024;

/// Listens on an address, given as host:port. The host `[::]` stands for all addresses, those of IPv4 included.
pub(crate) async fn bind(address: &str) -> Result<TcpListener, Failure> {
    let address = address.trim();
    let bound = match address.parse::<SocketAddr>() {
        Ok(SocketAddr::V6(all)) if all.ip().is_unspecified() => bind_all(all).await,
        _ => TcpListener::bind(address).await,
    };
    bound.map_err(|error| format!("cannot listen on {address}: {error}").into())
}

async fn bind_all(all: SocketAddrV6) -> io::Result<TcpListener> {
    let Ok(socket) = TcpSocket::new_v6() else {
        // The system has no IPv6.
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, all.port())).await;
    };
    // The default differs between systems.
    SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(all.into())?;
    socket.listen(WAITING_MAX)
}

/// host:port, with brackets around an IPv6 address.
pub(crate) fn join(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The next connection. Dropping the future loses none.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            // The client has given up already.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[tokio::test]
    async fn all_addresses_are_those_of_both_families() {
        let listener = bind("[::]:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        // Not every machine has IPv6.
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok() {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.unwrap();
        }
    }
}
