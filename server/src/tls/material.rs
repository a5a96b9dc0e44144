//! Loads a port's certificates, keys and CAs, and validates them together. A certificate without its key, or one that
//! peers would reject, is never used.

use std::path::Path;
use std::sync::Arc;

use d_engine_common::text;
use d_engine_common::tls::pem::{self, PemError};
use d_engine_common::tls::{self, CRYPTO_PROVIDER, IssuerProblem, KeyProblem, TrustStore};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::time::{Time, Validity};

use super::error::{
    Problem, REMEDY_NEW_CERTIFICATES, REMEDY_RENEW_CA, REMEDY_RENEW_OR_FIX_CLOCK, REMEDY_VALID_CRL, TlsError,
    describe_certificate_error,
};
use super::expiry::ChainExpiry;
use super::files::{KeyPairContents, LoadPurpose, TlsFileContents, warn_if_key_is_readable};
use super::identity::CertificateIdentity;
use super::peer_port::PeerCertRules;
use super::port::{Callers, ClientPort, KeyPairFiles, PeerPort, Port, TlsFile};
use super::rejection::CertificateRejection;
use super::revocation::{RevocationLists, Verifier};
use super::self_signed::AcceptAnyServer;
use crate::config::ClientAuth;

/// A port's validated certificates, and the rustls configurations built from them.
pub(super) struct TlsMaterial {
    pub(super) contents: TlsFileContents,
    pub(super) server: Arc<ServerConfig>,
    /// The verifier of client certificates that `server` uses; `None` if `server` asks for no certificate.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    pub(super) peer_tls: Option<PeerTls>,
    pub(super) lists: Arc<RevocationLists>,
    validity: Validity,
    /// The earliest expiry among this port's certificates and their CAs, as [`TlsFileContents::earliest_expiry`]
    /// returns it.
    pub(super) earliest_expiry: (ChainExpiry, &'static str),
    /// A probable misconfiguration that does not prevent the files from being used.
    pub(super) warning: Option<TlsError>,
}

pub(super) struct PeerTls {
    pub(super) outgoing: Arc<ClientConfig>,
    pub(super) peer_auth: PeerAuth,
}

/// How a certificate from the peer CA proves that its holder is a member.
pub(super) enum PeerAuth {
    /// The certificate must contain `tls.peer_name`. The verifier trusts only the peer CA.
    SharedName(ServerName<'static>, Arc<dyn ClientCertVerifier>),
    /// The certificate must satisfy the rules of a separate peer port: be valid for a server, and have one of the
    /// allowed names if any are configured.
    Rules(PeerCertRules, TrustStore),
    /// Peers are not authenticated (`peer.self_signed`).
    None,
}

impl TlsMaterial {
    /// Reads the files, and checks them. With `LoadPurpose::Serve`, this may also save a new self-signed certificate.
    pub(super) fn read(port: &Port, purpose: LoadPurpose) -> Result<Self, TlsError> {
        Self::build(TlsFileContents::read_or_generate(port, purpose)?, port)
    }

    pub(super) fn build(contents: TlsFileContents, port: &Port) -> Result<Self, TlsError> {
        let cert_file = &port.key_pair.certificate;
        let mut provider = CRYPTO_PROVIDER.clone();
        let mut versions = vec![&TLS13, &TLS12];
        if let Some(allowed) = &port.tls12_cipher_suites {
            provider.cipher_suites.retain(|suite| {
                suite.tls13().is_some() || allowed.iter().any(|name| suite.suite().as_str() == Some(name))
            });
            // An empty list of cipher suites disables TLS 1.2.
            if allowed.is_empty() {
                versions.pop();
            }
        }
        let provider = Arc::new(provider);
        let cert_and_key = certified_key(&contents.key_pair, &port.key_pair, &provider)?;
        let lists = contents.crl.as_ref().zip(port.crl.as_ref()).map(|(crl, file)| revocation_lists(crl, file));
        let lists = Arc::new(lists.transpose()?.unwrap_or_default());
        let validity = validity(&cert_and_key, cert_file)?;
        let client_roots = contents.client_ca.as_ref().zip(port.client_ca()).map(|(pem, file)| roots(pem, file));
        let client_roots = client_roots.transpose()?;
        // The cases are: a separate peer port with a CA, a shared port, a self-signed peer port, and a port without
        // peers.
        let peer_tls = match (contents.peer_ca.as_ref().zip(port.peer_ca.as_ref()), &port.callers) {
            (Some((pem, file)), Callers::Peers(peer_port)) => {
                let roots = roots(pem, file)?;
                Some((peer_port_tls(&roots, peer_port, &cert_and_key, &contents, cert_file, &lists, &provider)?, roots))
            }
            (Some((pem, file)), Callers::Clients(ClientPort { peer_name: Some(name), .. })) => {
                let roots = roots(pem, file)?;
                Some((shared_port_peer_tls(&roots, name, &cert_and_key, cert_file, &lists, &provider)?, roots))
            }
            (None, _) if port.accepts_any_peer() => {
                let outgoing = client_config(Arc::new(AcceptAnyServer), &cert_and_key, &provider)
                    .map_err(|error| cert_file.error(error.to_string(), REMEDY_NEW_CERTIFICATES))?;
                Some((PeerTls { outgoing, peer_auth: PeerAuth::None }, TrustStore::default()))
            }
            _ => None,
        };

        let mut trusted_roots = client_roots.unwrap_or_default();
        if let Some((_, roots)) = &peer_tls {
            trusted_roots.extend(roots);
        }
        // Old etcd clients, such as Java 8 before 8u261, support only TLS 1.2. Allowing it is safe, because all cipher
        // suites of the crypto provider have forward secrecy and authenticated encryption.
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .map_err(|error| cert_file.error(error.to_string(), REMEDY_NEW_CERTIFICATES))?;
        let verifier = (!trusted_roots.is_empty())
            .then(|| -> Arc<dyn ClientCertVerifier> { Verifier::new(&trusted_roots, &lists, port.client_auth()) });
        let builder = match &verifier {
            Some(verifier) => builder.with_client_cert_verifier(Arc::clone(verifier)),
            None => builder.with_no_client_auth(),
        };
        let mut server = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(cert_and_key)));
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Sessions are never resumed, because that would skip the certificate check.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let peer_tls = peer_tls.map(|(peer_tls, _)| peer_tls);
        let warning = port.crl.as_ref().and_then(|file| untrusted_crl_warning(&lists, &contents, file));
        let own_expiry = (ChainExpiry { time: validity.not_after, ca: None }, cert_file.setting);
        let earliest_expiry = contents.earliest_expiry(port).unwrap_or(own_expiry);
        Ok(Self { contents, server: Arc::new(server), verifier, peer_tls, lists, validity, earliest_expiry, warning })
    }

    pub(super) fn log_warnings(&self, port: &Port) {
        warn_if_key_is_readable(&port.key_pair.key);
        if let Some(warning) = &self.warning {
            tracing::warn!("{warning}");
        }
    }

    /// Rejects a reloaded certificate that is not valid yet: clients would reject it, so the old one stays in use. If
    /// only this machine's clock is slow, the new certificate is loaded that much later. Startup skips this check,
    /// because there is no other certificate.
    pub(super) fn check_not_before(&self, cert_file: &TlsFile) -> Result<(), TlsError> {
        let (time, not_before) = (UnixTime::now(), unix_time(self.validity.not_before));
        if not_before.as_secs() <= time.as_secs() {
            return Ok(());
        }
        let problem = describe_certificate_error(&CertificateError::NotValidYetContext { time, not_before });
        let remedy = "it will be loaded at that time; if that time has passed, correct this machine's clock";
        Err(cert_file.error(problem, remedy))
    }

    /// The identity of a chain that the handshake has verified. It is marked as a peer only on a port that clients and
    /// peers share, and only if the chain is from the peer CA and has the name `tls.peer_name`.
    pub(super) fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<CertificateIdentity> {
        let (leaf, intermediates) = chain.split_first()?;
        let mut identity = CertificateIdentity::from_certificate(leaf)?;
        identity.is_peer = self.peer_tls.as_ref().is_some_and(|peer_tls| {
            let PeerAuth::SharedName(name, verifier) = &peer_tls.peer_auth else { return false };
            // Verifies again, because the handshake also accepts certificates from the client CA.
            verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok()
                && identity.has_name(&name.to_str())
        });
        Some(identity)
    }

    /// Checks a chain against the rules of a separate peer port. The error names the violated rule.
    pub(super) fn check_peer_chain(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        match self.peer_tls.as_ref().map(|peer_tls| &peer_tls.peer_auth) {
            Some(PeerAuth::Rules(peer_rules, roots)) => peer_rules.check_server_chain_and_names(chain, roots),
            Some(PeerAuth::None) => Ok(()),
            _ => Err("this is not a port for peers".to_owned()),
        }
    }

    /// Checks the chain in a PEM file as a handshake would. A port that asks for no certificate accepts every chain.
    pub(super) fn check_client_certificate_file(&self, file: &Path) -> Result<(), TlsError> {
        let file = TlsFile::new("client certificate", file.to_owned());
        let chain = certificates(&file.read_pem()?, &file)?;
        let rejection = self.verifier.as_deref().and_then(|verifier| CertificateRejection::predict(verifier, &chain));
        rejection.map_or(Ok(()), |CertificateRejection { problem, remedy }| Err(file.error(problem, remedy)))
    }
}

fn unix_time(time: Time) -> UnixTime {
    UnixTime::since_unix_epoch(time.to_unix_duration())
}

fn certificates(pem: &[u8], file: &TlsFile) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(pem).map_err(|problem| {
        let remedy = match problem {
            PemError::Unexpected(..) => "remove that block, or convert it to a CERTIFICATE block",
            _ => "name a PEM file that begins with -----BEGIN CERTIFICATE-----",
        };
        file.error(problem.to_string(), remedy)
    })
}

fn roots(pem: &[u8], file: &TlsFile) -> Result<TrustStore, TlsError> {
    TrustStore::new(certificates(pem, file)?).map_err(|error| {
        let problem = format!("the file contains an invalid CA certificate: {}", tls::describe(&error));
        file.error(problem, REMEDY_NEW_CERTIFICATES)
    })
}

fn certified_key(
    contents: &KeyPairContents,
    KeyPairFiles { certificate, key, remedy_matching_key }: &KeyPairFiles,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(&contents.certificate, certificate)?;
    tls::certified_key(chain, &contents.key, provider).map(Arc::new).map_err(|problem| match problem {
        KeyProblem::Encrypted => key.error("the private key is encrypted", KeyProblem::DECRYPT),
        KeyProblem::Unusable(reason) => key.error(reason, remedy_matching_key),
        KeyProblem::Mismatch => {
            key.error(format!("the key does not match {}", certificate.setting), remedy_matching_key)
        }
        KeyProblem::Misordered => certificate.error("the certificate chain is in the wrong order", KeyProblem::REORDER),
        KeyProblem::Certificate(reason) => certificate.error(reason, REMEDY_NEW_CERTIFICATES),
    })
}

/// The certificate's validity period. Fails if the certificate has expired.
fn validity(cert_and_key: &CertifiedKey, cert_file: &TlsFile) -> Result<Validity, TlsError> {
    let leaf = cert_and_key.cert.first().and_then(|leaf| Certificate::from_der(leaf).ok());
    let Some(leaf) = leaf else {
        return Err(cert_file.error("it is not an X.509 certificate", REMEDY_NEW_CERTIFICATES));
    };
    let validity = *leaf.tbs_certificate().validity();
    let (time, not_after) = (UnixTime::now(), unix_time(validity.not_after));
    if not_after.as_secs() < time.as_secs() {
        let problem = describe_certificate_error(&CertificateError::ExpiredContext { time, not_after });
        return Err(cert_file.error(problem, REMEDY_RENEW_OR_FIX_CLOCK));
    }
    Ok(validity)
}

/// The peer configuration for a port that clients and peers share. Fails if peers would reject this node's own
/// certificate.
fn shared_port_peer_tls(
    roots: &TrustStore,
    peer_name: &str,
    cert_and_key: &Arc<CertifiedKey>,
    cert_file: &TlsFile,
    lists: &Arc<RevocationLists>,
    provider: &Arc<CryptoProvider>,
) -> Result<PeerTls, TlsError> {
    let invalid = |problem: String| {
        let remedy = "every member needs a certificate for the name tls.peer_name from a CA in tls.peer_ca_file, with \
                      the extended key usages serverAuth and clientAuth";
        cert_file.error(problem, remedy)
    };
    let name = ServerName::try_from(peer_name.to_owned()).map_err(|error| invalid(error.to_string()))?;
    let verifier = Verifier::new(roots, lists, ClientAuth::Required);

    let (leaf, intermediates) = cert_and_key.cert.split_first().ok_or_else(|| invalid("it is empty".to_owned()))?;
    let now = UnixTime::now();
    verifier
        .verify_server_cert(leaf, intermediates, &name, &[], now)
        .map(drop)
        .and_then(|()| verifier.verify_client_cert(leaf, intermediates, now).map(drop))
        .map_err(|error| match &error {
            rustls::Error::InvalidCertificate(
                error @ (CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }),
            ) => {
                let problem =
                    describe_certificate_error(error).context("peers would reject it, or the CA that issued it");
                cert_file.error(problem, REMEDY_RENEW_OR_FIX_CLOCK)
            }
            rustls::Error::InvalidCertificate(cause) => {
                let mut error = invalid(format!("peers would reject it: {}", tls::describe(&error)));
                error.remedy = match (cause, IssuerProblem::of(cause)) {
                    (CertificateError::Revoked, _) => "install a certificate for a new key",
                    (_, Some(IssuerProblem::Expired(..) | IssuerProblem::NotValidYet(..))) => REMEDY_RENEW_CA,
                    _ => error.remedy,
                };
                error
            }
            _ => invalid(format!("peers would reject it: {}", tls::describe(&error))),
        })?;
    if !CertificateIdentity::from_certificate(leaf).is_some_and(|identity| identity.has_name(peer_name)) {
        return Err(invalid(format!("peers would reject it: {peer_name} is not among its names")));
    }

    let outgoing =
        client_config(verifier.clone(), cert_and_key, provider).map_err(|error| invalid(error.to_string()))?;
    Ok(PeerTls { outgoing, peer_auth: PeerAuth::SharedName(name, verifier) })
}

/// As [`shared_port_peer_tls`], for a separate peer port.
fn peer_port_tls(
    roots: &TrustStore,
    PeerPort { rules, client_key_pair }: &PeerPort,
    cert_and_key: &Arc<CertifiedKey>,
    contents: &TlsFileContents,
    cert_file: &TlsFile,
    lists: &Arc<RevocationLists>,
    provider: &Arc<CryptoProvider>,
) -> Result<PeerTls, TlsError> {
    let invalid = |problem: Problem| {
        let remedy = "every member needs a certificate for its peer host from a CA in peer.ca_file, with the extended \
                      key usages serverAuth and clientAuth";
        cert_file.error(problem.context("peers would reject it"), remedy)
    };
    let verifier = Verifier::new(roots, lists, ClientAuth::Required);
    let check_as_client = |client: &CertifiedKey| match CertificateRejection::predict(&*verifier, &client.cert) {
        Some(rejection) => Err(rejection.problem),
        None => client.cert.first().map_or(Ok(()), |leaf| rules.check_allowed_names(leaf)).map_err(Problem::from),
    };
    rules.check_server_chain_and_names(&cert_and_key.cert, roots).map_err(|problem| invalid(problem.into()))?;
    let client_key = match contents.peer_client.as_ref().zip(client_key_pair.as_ref()) {
        None => check_as_client(cert_and_key).map(|()| Arc::clone(cert_and_key)).map_err(invalid)?,
        Some((contents, files)) => {
            let client_cert_and_key = certified_key(contents, files, provider)?;
            check_as_client(&client_cert_and_key).map_err(|problem| {
                let remedy = "name a certificate from a CA in peer.ca_file, with the extended key usage clientAuth";
                files.certificate.error(problem.context("peers would reject it"), remedy)
            })?;
            client_cert_and_key
        }
    };
    let outgoing = client_config(verifier, &client_key, provider).map_err(|error| invalid(error.to_string().into()))?;
    Ok(PeerTls { outgoing, peer_auth: PeerAuth::Rules(rules.clone(), roots.clone()) })
}

fn revocation_lists(contents: &[u8], file: &TlsFile) -> Result<RevocationLists, TlsError> {
    RevocationLists::parse(contents).map_err(|error| file.error(error.to_string(), REMEDY_VALID_CRL))
}

/// Reports a revocation list whose issuer is not a trusted CA. This is only a warning, because the issuer may be an
/// intermediate CA that clients present.
fn untrusted_crl_warning(lists: &RevocationLists, contents: &TlsFileContents, crl_file: &TlsFile) -> Option<TlsError> {
    let files = contents.client_ca.iter().chain(&contents.peer_ca);
    let issuer = lists.untrusted_issuer(files.flat_map(|file| pem::certificates(file).unwrap_or_default()))?;
    let problem = format!("the list of `{}` belongs to no CA that this port trusts", text::visible(&issuer));
    let remedy = "unless that is an intermediate CA, install the list of the CA that has issued the certificates";
    Some(crl_file.error(problem, remedy))
}

fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    cert_and_key: &Arc<CertifiedKey>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(cert_and_key))));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
