//! The network of servers and clients: the operating system's, or the one that a simulation supplies.

#[cfg(not(simulation))]
mod dialer;
mod own_address;
#[cfg(not(simulation))]
mod search;
#[cfg(simulation)]
mod simulated;
#[cfg(simulation)]
mod simulated_tcp;

#[cfg(not(simulation))]
pub use dialer::Dialer;
#[cfg(not(simulation))]
pub use hyper_util::client::legacy::connect::HttpConnector;
pub use own_address::{is_own_address, is_same_host};
#[cfg(not(simulation))]
pub use search::{Resolver, bind, connect, lookup};
#[cfg(not(simulation))]
pub use tokio::net::{TcpListener, TcpStream};

#[cfg(simulation)]
pub use simulated::{Dialer, HttpConnector, bind, lookup};
#[cfg(simulation)]
pub use simulated_tcp::{NETWORK, Network, Socket, TcpListener, TcpStream};

/// A connection that a [`Dialer`] has made.
#[derive(Debug)]
pub struct Dialed {
    /// The connection, which sends without delay.
    pub stream: TcpStream,
    /// Whether it leads to a last known address that no recent DNS lookup has confirmed. Another server may have taken
    /// over that address.
    pub is_unconfirmed: bool,
}

/// Connects by TCP for any scheme, and sends without delay. Unlike a [`Dialer`], it waits for a DNS lookup every time.
#[must_use]
pub fn connector() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp
}
