//! Decides whether a connection may carry a password or a token: it must use TLS, or stay on this host. An endpoint
//! that is written with `http://` lifts the rule for all connections of its client.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use d_engine_common::net::{TcpStream, is_same_host};

use crate::protocol::{Failure, Problem};
use crate::types::ErrorKind;

pub(super) const WITHHELD: &str = "the password was not sent, because the connection to this other host has no TLS: use \
     TLS, or write an endpoint as http://HOST:PORT to send passwords in clear text";

/// Whether these endpoints allow passwords and tokens in clear text.
pub fn allows_clear_text(endpoints: &[impl AsRef<str>]) -> bool {
    endpoints.iter().any(|endpoint| endpoint.as_ref().trim().starts_with("http://"))
}

pub(super) fn withheld() -> Failure {
    Failure::LoginFailed(ErrorKind::InvalidArgument, Problem::text(WITHHELD))
}

/// Whether other hosts can read the connections of one channel. Its first connection decides that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Privacy {
    is_exposed: Arc<OnceLock<bool>>,
}

impl Privacy {
    pub(super) fn is_exposed(&self) -> bool {
        self.is_exposed.get() == Some(&true)
    }

    /// Records a connection without TLS. Its addresses decide, because a host name may resolve to anything.
    pub(super) fn record_plain(&self, stream: &TcpStream) -> io::Result<()> {
        self.record_addresses(stream.local_addr()?.ip(), stream.peer_addr()?)
    }

    fn record_addresses(&self, local: IpAddr, remote: SocketAddr) -> io::Result<()> {
        let is_exposed = !is_same_host(local, remote);
        // A channel reconnects by itself, with requests queued that already carry the token.
        if !*self.is_exposed.get_or_init(|| is_exposed) && is_exposed {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the host name now leads to another host"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(privacy: &Privacy, local: &str, remote: &str) -> Option<bool> {
        let remote = SocketAddr::new(remote.parse().unwrap(), 1);
        privacy.record_addresses(local.parse().unwrap(), remote).ok().map(|()| privacy.is_exposed())
    }

    #[test]
    fn only_a_connection_to_another_host_is_exposed() {
        for (local, remote, is_exposed) in [
            ("127.0.0.1", "127.8.0.2", false),
            ("::1", "::1", false),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.2", false),
            ("203.0.113.1", "203.0.113.1", false),
            ("203.0.113.1", "203.0.113.2", true),
        ] {
            assert_eq!(record(&Privacy::default(), local, remote), Some(is_exposed), "{remote}");
        }
    }

    #[test]
    fn a_channel_to_this_host_does_not_reconnect_to_another() {
        let privacy = Privacy::default();
        let remotes = ["203.0.113.1", "203.0.113.2", "203.0.113.1"];
        assert_eq!(remotes.map(|remote| record(&privacy, "203.0.113.1", remote)), [Some(false), None, Some(false)]);
    }
}
