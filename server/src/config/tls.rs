//! The section `[tls]`. The contents of its files are not checked here, but at startup and whenever they change.

use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

use super::RaftNodeConfig;
use super::validate::{Violation, check_range_ms, first_key, reject};
use crate::clock::milliseconds;
use crate::limits;

/// TLS for the gRPC port, which clients and peers share by default. If `peer.listen_addresses` gives peers a separate
/// port, these settings apply only to clients, and `[peer]` has the peers' certificates. The monitoring port always
/// uses plain HTTP.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TlsConfig {
    /// Whether TLS is enabled. Unset: enabled if `cert_file` is set.
    pub enabled: Option<bool>,
    /// Whether plain-text connections with clients and peers are still allowed, while a cluster migrates to TLS.
    pub allow_plain: bool,
    /// PEM file with this node's certificate, followed by any intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key_file: Option<PathBuf>,
    /// PEM file with the CAs that issue client certificates.
    pub client_ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate. Unset: required if `client_ca_file` is set.
    pub client_auth: Option<ClientAuth>,
    /// TOML file that grants permissions to the names in client certificates. Unset: only RBAC limits clients.
    pub access_file: Option<PathBuf>,
    /// PEM file with the CAs that issue peer certificates.
    pub peer_ca_file: Option<PathBuf>,
    /// The DNS name, such as `peer.d-engine`, that identifies a certificate as a peer's. Every member's certificate
    /// must contain this name. A client's certificate must not, or the client could act as a member.
    pub peer_name: Option<String>,
    /// How often the files are checked for changes.
    pub reload_interval: Duration,
    /// Which names in a client's certificate identify the client.
    pub client_identity: ClientIdentity,
    /// The cipher suites that TLS 1.2 may use, by their IANA names. Unset: all that are implemented. Empty: only TLS
    /// 1.3 is accepted. Also applies to a separate peer port.
    pub tls12_cipher_suites: Option<Vec<String>>,
    /// File with certificate revocation lists, in DER or PEM.
    pub crl_file: Option<PathBuf>,
    /// Whether `cert_file` and `key_file` are generated if they do not exist.
    pub self_signed: bool,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            enabled: None,
            allow_plain: false,
            cert_file: None,
            key_file: None,
            client_ca_file: None,
            client_auth: None,
            access_file: None,
            peer_ca_file: None,
            peer_name: None,
            reload_interval: Duration::from_millis(limits::TLS_RELOAD_INTERVAL_MS_DEFAULT),
            client_identity: ClientIdentity::default(),
            tls12_cipher_suites: None,
            crl_file: None,
            self_signed: false,
        }
    }
}

impl TlsConfig {
    /// Whether TLS is enabled.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.enabled.unwrap_or(self.cert_file.is_some())
    }

    /// Whether clients must present a certificate (mutual TLS).
    #[must_use]
    pub fn client_auth(&self) -> ClientAuth {
        let default = if self.client_ca_file.is_some() { ClientAuth::Required } else { ClientAuth::None };
        self.client_auth.unwrap_or(default)
    }
}

/// Whether clients must present a certificate (mutual TLS).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// Clients need no certificate.
    None,
    /// Clients may present a certificate. One that `client_ca_file` did not issue is rejected.
    Optional,
    /// Clients without a certificate are rejected.
    Required,
}

/// Which names in a client's certificate count as its user name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientIdentity {
    /// The common name, the DNS names and the URIs.
    #[default]
    AllNames,
    /// Only the common name.
    CommonName,
    /// No name: the certificate allows the connection, but identifies no user.
    None,
}

/// The cipher suites that are implemented for TLS 1.2.
pub const TLS12_CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Checks that the keys are complete and consistent with each other.
pub(super) fn validate(config: &RaftNodeConfig) -> Result<(), Violation> {
    let tls = &config.tls;
    if let Some(unknown) =
        tls.tls12_cipher_suites.iter().flatten().find(|suite| !TLS12_CIPHER_SUITES.contains(&suite.as_str()))
    {
        let remedy = format!("choose from {}", TLS12_CIPHER_SUITES.join(", "));
        return reject("tls.tls12_cipher_suites", format!("{unknown} is not implemented"), remedy);
    }
    if !tls.is_on() {
        return check_leftover_keys(tls);
    }
    let is_empty = |path: &Option<PathBuf>| path.as_ref().is_some_and(|path| path.as_os_str().is_empty());
    if let Some(key) = first_key(&[
        ("tls.cert_file", is_empty(&tls.cert_file)),
        ("tls.key_file", is_empty(&tls.key_file)),
        ("tls.client_ca_file", is_empty(&tls.client_ca_file)),
        ("tls.peer_ca_file", is_empty(&tls.peer_ca_file)),
    ]) {
        return reject(key, "the path is empty", "name a PEM file, or remove the setting");
    }
    if tls.cert_file.is_none() {
        let remedy = "name the PEM file with this node's certificate";
        return reject("tls.cert_file", "TLS is enabled, but there is no certificate", remedy);
    }
    if tls.key_file.is_none() {
        let remedy = "name the PEM file with the private key of tls.cert_file";
        return reject("tls.key_file", "tls.cert_file is set, but its private key is not", remedy);
    }
    check_clients(tls)?;
    check_peers(config)?;
    let valid = limits::TLS_RELOAD_INTERVAL_MS_MIN..=limits::TLS_RELOAD_INTERVAL_MS_MAX;
    check_range_ms("tls.reload_interval_ms", milliseconds(tls.reload_interval), valid, "")
}

/// While TLS is disabled, its keys may be set only together with `enabled = false`.
fn check_leftover_keys(tls: &TlsConfig) -> Result<(), Violation> {
    let leftover = first_key(&[
        ("tls.allow_plain", tls.allow_plain),
        ("tls.key_file", tls.key_file.is_some()),
        ("tls.client_ca_file", tls.client_ca_file.is_some()),
        ("tls.client_auth", tls.client_auth.is_some()),
        ("tls.access_file", tls.access_file.is_some()),
        ("tls.peer_ca_file", tls.peer_ca_file.is_some()),
        ("tls.peer_name", tls.peer_name.is_some()),
        ("tls.crl_file", tls.crl_file.is_some()),
        ("tls.self_signed", tls.self_signed),
    ]);
    let Some(key) = leftover.filter(|_| tls.enabled.is_none()) else { return Ok(()) };
    let remedy = "set tls.cert_file too, or set tls.enabled = false to run without TLS";
    reject(key, "tls.cert_file is not set, so TLS would be disabled", remedy)
}

fn check_clients(tls: &TlsConfig) -> Result<(), Violation> {
    match (tls.client_auth(), &tls.client_ca_file) {
        (ClientAuth::Optional | ClientAuth::Required, None) => {
            let remedy = "set it, or remove tls.client_auth";
            return reject("tls.client_ca_file", "there is no CA to verify client certificates", remedy);
        }
        (ClientAuth::None, Some(_)) => {
            let remedy = "choose \"optional\" or \"required\", or remove tls.client_ca_file";
            return reject("tls.client_auth", "\"none\" leaves tls.client_ca_file without effect", remedy);
        }
        (ClientAuth::None, None) if tls.access_file.is_some() => {
            let remedy = "set it, or remove tls.access_file";
            return reject("tls.client_ca_file", "tls.access_file needs a CA to verify client certificates", remedy);
        }
        _ => {}
    }
    if tls.crl_file.is_some() && tls.client_ca_file.is_none() && tls.peer_ca_file.is_none() {
        let remedy = "name the clients' CA, or remove the setting";
        return reject("tls.crl_file", "without a CA, clients are not asked for a certificate", remedy);
    }
    Ok(())
}

fn check_peers(config: &RaftNodeConfig) -> Result<(), Violation> {
    match (&config.tls.peer_ca_file, &config.tls.peer_name) {
        (None, None) if config.cluster.initial_cluster.len() == 1 => Ok(()),
        // `ports::validate` checks the TLS settings of a separate peer port.
        _ if config.peer.is_separate() => Ok(()),
        (None, _) => {
            let remedy = "name the PEM file with the CA that issues peer certificates";
            reject("tls.peer_ca_file", "there is no CA to verify peer certificates", remedy)
        }
        (_, None) => {
            let remedy = "choose a DNS name, such as \"peer.d-engine\", that every peer certificate contains";
            reject("tls.peer_name", "members recognize each other by this name in their certificates", remedy)
        }
        (_, Some(name)) if matches!(ServerName::try_from(name.as_str()), Ok(ServerName::DnsName(_))) => Ok(()),
        (_, Some(name)) => {
            reject("tls.peer_name", format!("{name:?} is not a DNS name"), "choose one such as \"peer.d-engine\"")
        }
    }
}
