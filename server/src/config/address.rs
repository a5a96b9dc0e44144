//! Network addresses in the configuration: host:port, where the host is a name or an IP address.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

pub(super) const ADDRESS_REMEDY: &str =
    "write host:port, such as \"127.0.0.1:9081\", \"node1.example.org:9081\" or \"[::1]:9081\"";

/// A parsed host:port. Port 0 stands for an ephemeral port, which the operating system chooses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    host: String,
    port: u16,
}

impl Address {
    /// Parses host:port. The error describes the problem.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("the address is empty".to_owned());
        }
        if text.contains('@') {
            return Err("an address cannot contain a user name or a password".to_owned());
        }
        if text.contains("://") {
            return Err(format!("`{text}` has a scheme, which is not part of an address"));
        }
        let Some((host, port)) = text.rsplit_once(':') else { return Err(format!("`{text}` has no port")) };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(inner) => {
                inner.parse::<Ipv6Addr>().map_err(|_| format!("`{inner}` in `{text}` is not an IPv6 address"))?;
                host
            }
            None if host.contains(':') => return Err(format!("the IPv6 address in `{text}` needs brackets")),
            None if host.is_empty() => return Err(format!("`{text}` has no host")),
            None if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) => {
                return Err(format!("`{host}` in `{text}` is neither a host name nor an IP address"));
            }
            None => host,
        };
        match port.parse() {
            Ok(port) => Ok(Self { host: host.to_ascii_lowercase(), port }),
            Err(_) => Err(format!("`{port}` in `{text}` is not a port from 1 to 65535")),
        }
    }

    /// Whether the operating system chooses the port, so that other nodes cannot know it in advance.
    pub(super) fn is_ephemeral_port(&self) -> bool {
        self.port == 0
    }

    /// Returns this address, with the port of `other` if this address has port 0.
    pub(super) fn with_default_port_from(self, other: &Self) -> Self {
        Self { port: if self.is_ephemeral_port() { other.port } else { self.port }, ..self }
    }

    /// Whether the host is a DNS name other than `localhost`. Such a name may resolve differently on each machine.
    pub(super) fn is_dns_name(&self) -> bool {
        self.host != "localhost" && self.host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
    }

    /// Whether the host is `0.0.0.0` or `[::]`, which cannot be advertised to other machines.
    pub(super) fn is_wildcard(&self) -> bool {
        let host = self.host.trim_matches(['[', ']']);
        host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// This address, with a wildcard host replaced by the loopback address of the same IP version.
    pub(super) fn wildcard_to_loopback(&self) -> Self {
        let host = match (self.is_wildcard(), self.host.starts_with('[')) {
            (false, _) => self.host.clone(),
            (true, false) => "127.0.0.1".to_owned(),
            (true, true) => "[::1]".to_owned(),
        };
        Self { host, port: self.port }
    }

    /// Whether binding both addresses would conflict.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        !self.is_ephemeral_port()
            && self.port == other.port
            && (self.host == other.host || self.is_wildcard() || other.is_wildcard())
    }
}

/// Replaces port 0 in an address with the port that the operating system chose.
pub(super) fn fill_in_port(address: &mut String, port: u16) {
    if let Some(host) = address.strip_suffix(":0") {
        *address = format!("{host}:{port}");
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}
