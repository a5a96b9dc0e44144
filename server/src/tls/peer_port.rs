//! Peer authentication on a separate peer port.
//!
//! On such a port, the members' certificates have no name in common by which a peer could be recognized. As in etcd,
//! each member has a certificate for its own host, often from the CA that also issues client certificates. So the CA
//! alone does not prove that a caller is a peer:
//!
//! - The certificate must also be valid for a server, as every member's is. Client certificates usually are not. This
//!   rule is skipped if members connect with a separate client certificate.
//! - It must have one of the allowed names, if any are configured.
//! - It must be valid for a host in `cluster.initial_cluster`, or for the host that it connects from. That host is
//!   the source IP address, a member that this node last reached at that address, or a DNS name that resolves to it.

use std::net::{IpAddr, SocketAddr};

use d_engine_common::net;
use d_engine_common::tls::{TrustStore, Usage, describe};
use futures_util::future::join_all;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;

use super::identity::CertificateIdentity;
use crate::config::RaftNodeConfig;

/// The most DNS names of one certificate that are resolved to match the connection's source address.
const LOOKUPS_MAX: usize = 32;

/// Returns the `host:port` of each member that this node last reached at an IP address.
pub(crate) type MembersByIp = Box<dyn Fn(IpAddr) -> Vec<String> + Send + Sync>;

/// The requirements for a peer certificate, besides being issued by `peer.ca_file`.
#[derive(Clone, Debug)]
pub(super) struct PeerCertRules {
    allowed_common_names: Vec<String>,
    allowed_hosts: Vec<String>,
    /// The hosts of the initial members; `None` if the source of a connection is not verified.
    member_hosts: Option<Vec<String>>,
}

impl PeerCertRules {
    pub(super) fn from_config(config: &RaftNodeConfig) -> Self {
        let hosts = config.cluster.initial_cluster.iter().map(|member| host_of(&member.address).to_owned());
        Self {
            allowed_common_names: config.peer.allowed_common_names.clone(),
            allowed_hosts: config.peer.allowed_hosts.clone(),
            member_hosts: config.peer.verify_source.then(|| hosts.collect()),
        }
    }

    /// Checks a certificate with its intermediates. The error names the violated rule.
    pub(super) fn check_server_chain_and_names(
        &self,
        chain: &[CertificateDer<'_>],
        roots: &TrustStore,
    ) -> Result<(), String> {
        let (leaf, intermediates) = chain.split_first().ok_or("there is no certificate")?;
        roots
            .verify(leaf, intermediates, Usage::Server, UnixTime::now())
            .map_err(|error| format!("it is not a server certificate from peer.ca_file: {}", describe(&error)))?;
        self.check_allowed_names(leaf)
    }

    /// Checks only that a certificate has one of the allowed names.
    pub(super) fn check_allowed_names(&self, leaf: &CertificateDer<'_>) -> Result<(), String> {
        let common_name = CertificateIdentity::from_certificate(leaf).and_then(|identity| identity.common_name);
        if !self.allowed_common_names.is_empty()
            && !common_name.is_some_and(|name| self.allowed_common_names.contains(&name))
        {
            return Err("its common name is not in peer.allowed_common_names".to_owned());
        }
        if !self.allowed_hosts.is_empty() && !self.allowed_hosts.iter().any(|host| is_valid_for(leaf, host)) {
            return Err("it is not valid for any host in peer.allowed_hosts".to_owned());
        }
        Ok(())
    }

    /// Checks that a certificate is valid for the connection's source address or for an initial member. Uses DNS only
    /// as a last resort.
    pub(super) async fn check_source_address(
        &self,
        leaf: &CertificateDer<'_>,
        from: Option<SocketAddr>,
        members_by_ip: Option<&MembersByIp>,
    ) -> Result<(), String> {
        let Some(member_hosts) = &self.member_hosts else { return Ok(()) };
        let source = from.map(|from| from.ip().to_canonical()).ok_or("the address of the connection is not known")?;
        if is_valid_for(leaf, &source.to_string()) || member_hosts.iter().any(|host| is_valid_for(leaf, host)) {
            return Ok(());
        }
        let members_at_source = members_by_ip.map(|members_by_ip| members_by_ip(source)).unwrap_or_default();
        if members_at_source.iter().any(|address| is_valid_for(leaf, host_of(address))) {
            return Ok(());
        }
        let names = CertificateIdentity::from_certificate(leaf).map(|identity| identity.alt_names).unwrap_or_default();
        let hosts =
            names.iter().filter(|name| matches!(ServerName::try_from(name.as_str()), Ok(ServerName::DnsName(_))));
        if join_all(hosts.take(LOOKUPS_MAX).map(|host| resolves_to(host, source))).await.contains(&true) {
            return Ok(());
        }
        Err(format!(
            "it is valid neither for {source}, from which it connects, nor for a host in cluster.initial_cluster (see \
             peer.verify_source)"
        ))
    }
}

/// The host of host:port, without the brackets of an IPv6 address.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

fn is_valid_for(leaf: &CertificateDer<'_>, host: &str) -> bool {
    match (ParsedCertificate::try_from(leaf), ServerName::try_from(host)) {
        (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    }
}

async fn resolves_to(host: &str, source: IpAddr) -> bool {
    // The lookup needs a port, but only the IP addresses are compared.
    net::lookup(format!("{host}:0")).await.is_ok_and(|found| found.iter().any(|address| address.ip() == source))
}
