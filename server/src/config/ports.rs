//! Configuration and validation of the listeners besides `cluster.listen_address`: a separate peer port with its own
//! TLS settings, and additional client and monitoring addresses.

use std::path::PathBuf;

use super::RaftNodeConfig;
use super::address::{ADDRESS_REMEDY, Address};
use super::validate::{Violation, first_key, reject};

/// A separate port for peers. If it is configured, it serves only peers, and no other port serves peers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerConfig {
    /// host:port to listen on for peers. Empty: peers share `cluster.listen_address` and `[tls]` with clients.
    pub listen_addresses: Vec<String>,
    /// PEM file with this node's peer certificate. Unset: peers connect without TLS.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key_file: Option<PathBuf>,
    /// PEM file with the CAs that issue peer certificates.
    pub ca_file: Option<PathBuf>,
    /// If not empty, a peer certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, a peer certificate must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// Whether the certificate of a connecting peer must be valid for the host that it connects from, or for a host in
    /// `cluster.initial_cluster`.
    pub verify_source: bool,
    /// PEM file with the certificate that this node presents when it connects to a peer. Unset: `cert_file`. If it is
    /// set, this node also accepts connecting peers whose certificates are valid only for TLS clients, not for servers.
    pub client_cert_file: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub client_key_file: Option<PathBuf>,
    /// File with revocation lists for peer certificates, in DER or PEM.
    pub crl_file: Option<PathBuf>,
    /// Whether the node generates a self-signed `cert_file` and `key_file` if they do not exist. Peer traffic is then
    /// encrypted, but peers are not authenticated.
    pub self_signed: bool,
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            listen_addresses: Vec::new(),
            cert_file: None,
            key_file: None,
            ca_file: None,
            allowed_common_names: Vec::new(),
            allowed_hosts: Vec::new(),
            verify_source: true,
            client_cert_file: None,
            client_key_file: None,
            crl_file: None,
            self_signed: false,
        }
    }
}

impl PeerConfig {
    /// Whether peers have a port of their own.
    #[must_use]
    pub fn is_separate(&self) -> bool {
        !self.listen_addresses.is_empty()
    }
}

impl RaftNodeConfig {
    /// The lists of addresses to listen on, each with the name of its setting.
    pub(crate) fn extra_listen_address_lists(&self) -> [(&'static str, &[String]); 4] {
        [
            ("cluster.extra_listen_addresses", &self.cluster.extra_listen_addresses),
            ("cluster.plain_listen_addresses", &self.cluster.plain_listen_addresses),
            ("peer.listen_addresses", &self.peer.listen_addresses),
            ("monitoring.extra_listen_addresses", &self.monitoring.extra_listen_addresses),
        ]
    }
}

pub(super) fn validate(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    let main_addresses = [&config.cluster.listen_address, &config.monitoring.listen_address].into_iter().flatten();
    let mut used_addresses: Vec<_> = main_addresses.filter_map(|address| Address::parse(address).ok()).collect();
    for (setting, addresses) in config.extra_listen_address_lists() {
        for address in addresses {
            let address =
                Address::parse(address).map_err(|problem| Violation::new(setting, problem, ADDRESS_REMEDY))?;
            if let Some(other) = used_addresses.iter().find(|other| other.collides_with(&address)) {
                let problem = format!("{address} has the same port as {other}, on which this node also listens");
                return reject(setting, problem, "choose a different port");
            }
            used_addresses.push(address);
        }
    }
    if config.tls.self_signed && config.tls.is_on() {
        warn_of_self_signed(config, "tls.self_signed", "clients cannot tell this node from an impostor");
    }
    if config.peer.self_signed {
        warn_of_self_signed(
            config,
            "peer.self_signed",
            "any host that reaches the peer port can read and write all keys",
        );
    }
    check_peer_port(config)
}

fn warn_of_self_signed(config: &mut RaftNodeConfig, key: &str, risk: &str) {
    let origin = config.origin(key);
    config.warnings.push(format!("{origin}: a self-signed certificate encrypts but does not authenticate, so {risk}"));
}

/// Checks that the `[peer]` settings are set only with a separate peer port, and are complete and consistent.
fn check_peer_port(config: &RaftNodeConfig) -> Result<(), Violation> {
    let RaftNodeConfig { peer, tls, .. } = config;
    let verification_setting = first_key(&[
        ("peer.ca_file", peer.ca_file.is_some()),
        ("peer.allowed_common_names", !peer.allowed_common_names.is_empty()),
        ("peer.allowed_hosts", !peer.allowed_hosts.is_empty()),
        ("peer.client_cert_file", peer.client_cert_file.is_some()),
        ("peer.client_key_file", peer.client_key_file.is_some()),
        ("peer.crl_file", peer.crl_file.is_some()),
    ]);
    let tls_setting = first_key(&[
        ("peer.cert_file", peer.cert_file.is_some()),
        ("peer.key_file", peer.key_file.is_some()),
        ("peer.self_signed", peer.self_signed),
    ])
    .or(verification_setting);
    if !peer.is_separate() {
        let plain = [("cluster.plain_listen_addresses", !config.cluster.plain_listen_addresses.is_empty())];
        return tls_setting.or(first_key(&plain)).map_or(Ok(()), |setting| {
            let problem = "this setting needs a separate port for peers";
            reject(setting, problem, "set peer.listen_addresses, or remove the setting")
        });
    }
    if let Some(setting) =
        first_key(&[("tls.peer_ca_file", tls.peer_ca_file.is_some()), ("tls.peer_name", tls.peer_name.is_some())])
    {
        let problem = "peers have their own port, peer.listen_addresses, to which [tls] does not apply";
        return reject(setting, problem, "remove it, and set peer.cert_file, peer.key_file and peer.ca_file");
    }
    if let Some(setting) = verification_setting.filter(|_| peer.self_signed) {
        let problem = "peers with self-signed certificates cannot be verified";
        return reject(setting, problem, "remove the setting, or give the peers certificates from a CA");
    }
    if peer.client_cert_file.is_some() != peer.client_key_file.is_some() {
        let name = if peer.client_cert_file.is_some() { "peer.client_cert_file" } else { "peer.client_key_file" };
        let problem = "a certificate and its private key belong together";
        return reject(name, problem, "set both peer.client_cert_file and peer.client_key_file");
    }
    let missing_setting = first_key(&[
        ("peer.cert_file", peer.cert_file.is_none()),
        ("peer.key_file", peer.key_file.is_none()),
        ("peer.ca_file", peer.ca_file.is_none() && !peer.self_signed),
    ]);
    match (tls_setting, missing_setting) {
        (Some(tls_setting), Some(missing_setting)) => {
            let remedy = "TLS for peers needs peer.cert_file, peer.key_file and peer.ca_file";
            reject(tls_setting, format!("{missing_setting} is not set"), remedy)
        }
        _ => Ok(()),
    }
}
