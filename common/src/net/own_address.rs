//! Tells this host's addresses from those of other hosts. Servers and clients must agree on that.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

/// Whether a connection from `local` to `remote` stays on this host.
#[must_use]
pub fn is_same_host(local: IpAddr, remote: SocketAddr) -> bool {
    remote.ip().to_canonical() == local.to_canonical() || is_own_address(remote)
}

/// Whether a connection to `address` would stay on this host. Sends nothing.
#[must_use]
pub fn is_own_address(mut address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    address.set_ip(ip);
    // With `ip_nonlocal_bind`, every address can be bound, so the route decides. IPv4 has no route from an address of
    // another host, and by itself would choose the primary address as the source for a secondary one. IPv6 routes from
    // any address, but chooses the destination as the source if this host has it.
    let source = if ip.is_ipv4() { ip } else { Ipv6Addr::UNSPECIFIED.into() };
    let routes_to_itself = || {
        let socket = UdpSocket::bind((source, 0))?;
        socket.connect(address)?;
        socket.local_addr().map(|local| local.ip() == ip)
    };
    // The addresses of a simulation are not the operating system's.
    ip.is_loopback() || ip.is_unspecified() || !cfg!(simulation) && routes_to_itself().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_own_address_are_the_same_host() {
        let is_same = |local: &str, remote: &str| is_same_host(local.parse().unwrap(), remote.parse().unwrap());
        assert!(is_same("127.0.0.1", "127.0.0.2:1") && is_same("::1", "[::1]:1"));
        assert!(is_same("::ffff:127.0.0.1", "[::ffff:127.0.0.1]:1") && is_same("192.0.2.1", "192.0.2.1:1"));
    }
}
