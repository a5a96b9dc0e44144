//! The rule for other hosts: a node serves them only over TLS, and only a caller with a certificate or a user.
//!
//! A connection is classified once, when it is accepted. `services` then rejects the requests of a connection that
//! lacks TLS or a peer certificate, and `engine` those that lack a user, because authentication can be disabled while a
//! stream is open. `node` rejects a start that could not work under the rule.

use std::fmt;
use std::net::IpAddr;

use d_engine_common::net::{TcpStream, is_same_host};

use crate::config::RaftNodeConfig;
use crate::limits::{DENIAL_LOG_PAUSE, LogRateLimit};

pub(crate) const SECURE_OR_INSECURE: &str = "secure the cluster with TLS and credentials, which `d-engine init` \
     creates, or start every node with --insecure (access.insecure, D_ENGINE_INSECURE=true) to serve all hosts without \
     them";

/// Which hosts a node serves without TLS and credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exposure {
    AllHosts,
    SameHost,
    NoHost,
}

/// The requirement of the rule that the requests of a connection have yet to meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// None: the caller has a certificate, or its host is exempt. Permissions still apply.
    Cleared,
    /// The connection has TLS but no certificate, so it is served only while authentication is enabled or in a dry run.
    NeedsUser,
    /// Only health checks and logins are served.
    NeedsTls,
}

/// Why the rule denies a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostDenial {
    PlainText,
    Anonymous,
    UnverifiedPeer,
}

impl Exposure {
    pub(crate) fn of(config: &RaftNodeConfig) -> Self {
        // The flags of `d-engine etcd` keep etcd's meaning.
        if config.access.insecure || config.tls.is_on() && config.tls.allow_plain || config.etcd.mode.is_some() {
            Self::AllHosts
        } else if config.access.trust_same_host {
            Self::SameHost
        } else {
            Self::NoHost
        }
    }

    /// The hosts on which this node may have fellow members. With peer certificates, that is every host.
    pub(crate) fn of_peers(config: &RaftNodeConfig) -> Self {
        let verifies_peers = if config.peer.is_separate() { config.peer.ca_file.is_some() } else { config.tls.is_on() };
        if verifies_peers { Self::AllHosts } else { Self::of(config) }
    }

    /// Whether the other end of a connection is exempt from the rule.
    pub(crate) fn covers(self, connection: &TcpStream) -> bool {
        match self {
            Self::AllHosts => true,
            Self::NoHost => false,
            Self::SameHost => match (connection.local_addr(), connection.peer_addr()) {
                (Ok(local), Ok(remote)) => is_same_host(local.ip(), remote),
                _ => false,
            },
        }
    }
}

impl HostDenial {
    /// Logs the denial, unless another was just logged: any host can cause denials.
    pub(crate) fn log(self, from: Option<IpAddr>) {
        static LIMIT: LogRateLimit = LogRateLimit::new(DENIAL_LOG_PAUSE);
        if LIMIT.should_log() {
            tracing::warn!(from = from.map(tracing::field::display), "denied a request: {self}");
        }
    }
}

impl fmt::Display for HostDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = match self {
            Self::PlainText => "this node serves other hosts only over TLS",
            Self::Anonymous => {
                "this node serves other hosts only with a client certificate or a user, and authentication is disabled"
            }
            Self::UnverifiedPeer => "a member on another host needs a peer certificate",
        };
        write!(f, "{problem}: {SECURE_OR_INSECURE}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allow_plain_counts_as_insecure_only_with_tls() {
        let mut config = RaftNodeConfig::default();
        config.tls.allow_plain = true;
        assert_eq!([Exposure::of(&config), Exposure::of_peers(&config)], [Exposure::SameHost; 2]);
        config.tls.enabled = Some(true);
        assert_eq!(Exposure::of(&config), Exposure::AllHosts);
    }
}
