//! Ports: how they are written, and listened on.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use d_engine_common::text;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::Failure;

/// Pause after the system refused to hand out a connection, so that a lack of file descriptors does not become a busy
/// loop.
const PAUSE: Duration = Duration::from_millis(100);
/// Connections that wait to be accepted, as many as [`TcpListener::bind`] allows.
const WAITING_MAX: u32 = 1024;

/// Listens on an address, given as host:port. The host `[::]` stands for all addresses, those of IPv4 included.
pub(crate) async fn bind(address: &str) -> Result<TcpListener, Failure> {
    let address = text::trim(address);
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

/// Parses `HOST:PORT`, an address to connect to.
pub(crate) fn address(typed: &str) -> Result<String, String> {
    let address = text::trim(typed);
    let port = match address.parse::<SocketAddr>() {
        Ok(address) => Some(address.port()),
        Err(_) => address.rsplit_once(':').filter(|(host, _)| is_host(host)).and_then(|(_, port)| port.parse().ok()),
    };
    match port {
        Some(1..) => Ok(address.to_owned()),
        _ => Err(format!("`{address}` is not HOST:PORT, such as 10.0.0.1:8080 or [::1]:8080")),
    }
}

/// Whether the text is an IP address, or can be a host name.
pub(crate) fn is_host(text: &str) -> bool {
    let is_name = text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    text.parse::<IpAddr>().is_ok() || (is_name && text.contains(|c: char| c.is_ascii_alphabetic()))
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

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for typed in [" 10.0.0.1:80\n", "[::1]:80", "db_1.example.org.:65535"] {
            assert_eq!(address(typed).as_deref(), Ok(typed.trim()));
        }
        for typed in ["", "5432", ":80", "a", "a:", "a:0", "a:65536", "a b:80", "10.0.0.256:80", "http://a:80", "[::1]"]
        {
            assert!(address(typed).is_err(), "{typed:?}");
        }
    }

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
