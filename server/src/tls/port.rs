//! The TLS settings of a port. Each file knows the setting that names it, so an error names the right one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::error::{Problem, TlsError};
use super::peer_port::PeerCertRules;
use super::self_signed::own_hosts;
use crate::config::{ClientAuth, ClientIdentity, RaftNodeConfig};

/// What every port with TLS has.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) key_pair: KeyPairFiles,
    /// The CAs that issue peer certificates.
    pub(super) peer_ca: Option<TlsFile>,
    pub(super) crl: Option<TlsFile>,
    /// The hosts of the certificate that is generated if `key_pair` does not exist; `None`: none is generated.
    pub(super) self_signed_hosts: Option<Vec<String>>,
    pub(super) tls12_cipher_suites: Option<Vec<String>>,
    pub(super) reload_interval: Duration,
    pub(super) callers: Callers,
}

#[derive(Debug)]
pub(super) enum Callers {
    Clients(ClientPort),
    Peers(PeerPort),
}

/// The port of the section `[tls]`. It also serves peers, unless they have their own.
#[derive(Debug)]
pub(super) struct ClientPort {
    pub(super) allow_plain: bool,
    pub(super) client_ca: Option<TlsFile>,
    pub(super) client_auth: ClientAuth,
    pub(super) client_identity: ClientIdentity,
    pub(super) access_file: Option<PathBuf>,
    pub(super) peer_name: Option<String>,
}

/// The port of the section `[peer]`.
#[derive(Debug)]
pub(super) struct PeerPort {
    pub(super) rules: PeerCertRules,
    /// The separate certificate with which this node connects to peers. `None`: it presents its server certificate.
    pub(super) client_key_pair: Option<KeyPairFiles>,
}

impl Port {
    /// `None` without TLS.
    pub(super) fn for_clients(node: &RaftNodeConfig) -> Option<Self> {
        let tls = Some(&node.tls).filter(|tls| tls.is_on())?;
        Some(Self {
            // Validation has rejected a configuration that lacks either file.
            key_pair: KeyPairFiles {
                certificate: TlsFile::new("tls.cert_file", tls.cert_file.clone().unwrap_or_default()),
                key: TlsFile::new("tls.key_file", tls.key_file.clone().unwrap_or_default()),
                remedy_matching_key: "name the PEM file with the private key that belongs to tls.cert_file",
            },
            peer_ca: TlsFile::optional("tls.peer_ca_file", tls.peer_ca_file.as_deref()),
            crl: TlsFile::optional("tls.crl_file", tls.crl_file.as_deref()),
            self_signed_hosts: tls.self_signed.then(|| own_hosts(node)),
            tls12_cipher_suites: tls.tls12_cipher_suites.clone(),
            reload_interval: tls.reload_interval,
            callers: Callers::Clients(ClientPort {
                allow_plain: tls.allow_plain,
                client_ca: TlsFile::optional("tls.client_ca_file", tls.client_ca_file.as_deref()),
                client_auth: tls.client_auth(),
                client_identity: tls.client_identity,
                access_file: tls.access_file.clone(),
                peer_name: tls.peer_name.clone(),
            }),
        })
    }

    /// `None` unless peers have their own port with TLS.
    pub(super) fn for_peers(node: &RaftNodeConfig) -> Option<Self> {
        let peer = &node.peer;
        let client_key_pair = peer.client_cert_file.clone().zip(peer.client_key_file.clone());
        let client_key_pair = client_key_pair.map(|(certificate, key)| KeyPairFiles {
            certificate: TlsFile::new("peer.client_cert_file", certificate),
            key: TlsFile::new("peer.client_key_file", key),
            remedy_matching_key: "name the PEM file with the private key of peer.client_cert_file",
        });
        Some(Self {
            key_pair: KeyPairFiles {
                certificate: TlsFile::new("peer.cert_file", peer.cert_file.clone()?),
                key: TlsFile::new("peer.key_file", peer.key_file.clone().unwrap_or_default()),
                remedy_matching_key: "name the PEM file with the private key that belongs to peer.cert_file",
            },
            peer_ca: TlsFile::optional("peer.ca_file", peer.ca_file.as_deref()),
            crl: TlsFile::optional("peer.crl_file", peer.crl_file.as_deref()),
            self_signed_hosts: peer.self_signed.then(|| own_hosts(node)),
            // These two settings apply to both ports.
            tls12_cipher_suites: node.tls.tls12_cipher_suites.clone(),
            reload_interval: node.tls.reload_interval,
            callers: Callers::Peers(PeerPort { rules: PeerCertRules::from_config(node), client_key_pair }),
        })
    }

    fn client_port(&self) -> Option<&ClientPort> {
        match &self.callers {
            Callers::Clients(port) => Some(port),
            Callers::Peers(_) => None,
        }
    }

    pub(super) fn is_only_for_peers(&self) -> bool {
        matches!(self.callers, Callers::Peers(_))
    }

    /// Whether every caller counts as a peer, because self-signed certificates only encrypt and prove no identity.
    pub(super) fn accepts_any_peer(&self) -> bool {
        self.is_only_for_peers() && self.self_signed_hosts.is_some()
    }

    pub(super) fn allows_plain(&self) -> bool {
        self.client_port().is_some_and(|port| port.allow_plain)
    }

    /// Whether callers must present a certificate.
    pub(super) fn client_auth(&self) -> ClientAuth {
        self.client_port().map_or(ClientAuth::Required, |port| port.client_auth)
    }

    pub(super) fn client_ca(&self) -> Option<&TlsFile> {
        self.client_port()?.client_ca.as_ref()
    }

    pub(super) fn access_file(&self) -> Option<&Path> {
        self.client_port()?.access_file.as_deref()
    }

    /// Set only on a port that clients and peers share.
    pub(super) fn peer_name(&self) -> Option<&str> {
        self.client_port()?.peer_name.as_deref()
    }

    pub(super) fn peer_client_key_pair(&self) -> Option<&KeyPairFiles> {
        match &self.callers {
            Callers::Clients(_) => None,
            Callers::Peers(port) => port.client_key_pair.as_ref(),
        }
    }

    /// All files with certificates, keys or revocation lists.
    pub(super) fn certificate_files(&self) -> impl Iterator<Item = &TlsFile> {
        let peer_client = self.peer_client_key_pair().into_iter().flat_map(|files| [&files.certificate, &files.key]);
        [&self.key_pair.certificate, &self.key_pair.key]
            .into_iter()
            .chain(self.client_ca())
            .chain(&self.peer_ca)
            .chain(&self.crl)
            .chain(peer_client)
    }
}

/// The files of a certificate and of its private key.
#[derive(Debug)]
pub(super) struct KeyPairFiles {
    pub(super) certificate: TlsFile,
    pub(super) key: TlsFile,
    /// What to do if the key is unusable, or is not the certificate's.
    pub(super) remedy_matching_key: &'static str,
}

/// A file, and the setting that names it.
#[derive(Debug)]
pub(super) struct TlsFile {
    pub(super) setting: &'static str,
    pub(super) path: PathBuf,
}

impl TlsFile {
    pub(super) fn new(setting: &'static str, path: PathBuf) -> Self {
        Self { setting, path }
    }

    fn optional(setting: &'static str, path: Option<&Path>) -> Option<Self> {
        path.map(|path| Self::new(setting, path.to_owned()))
    }

    pub(super) fn error(&self, problem: impl Into<Problem>, remedy: &'static str) -> TlsError {
        TlsError::new(self.setting, self.path.clone(), problem.into(), remedy)
    }

    pub(super) fn read_pem(&self) -> Result<Vec<u8>, TlsError> {
        std::fs::read(&self.path)
            .map_err(|error| self.error(format!("cannot be read: {error}"), "name a PEM file that this user can read"))
    }
}
