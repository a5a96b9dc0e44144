//! Detects a configuration in which a client certificate could be accepted as a peer certificate.

use std::path::Path;

use d_engine_common::tls::pem;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::config::RaftNodeConfig;

/// Whether a separate peer port (the `peer.*` settings) would accept certificates that were issued for the client port
/// (`tls.*`): it trusts a CA of the clients, and does not restrict peers by name.
///
/// Reads the CA files, and ignores their errors, which are reported when they are loaded.
#[must_use]
pub fn peer_port_trusts_client_ca(node: &RaftNodeConfig) -> bool {
    let (Some(client_file), Some(peer_file)) = (&node.tls.client_ca_file, &node.peer.ca_file) else { return false };
    if !node.peer.allowed_common_names.is_empty() || !node.peer.allowed_hosts.is_empty() {
        return false;
    }
    let (client_cas, peer_cas) = (certificates(client_file), certificates(peer_file));
    client_cas.iter().any(|ca| peer_cas.iter().any(|peer_ca| have_same_key(ca, peer_ca) || is_issued_by(ca, peer_ca)))
}

fn certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    pem::certificates(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

/// Compares only the public keys, because a CA whose certificate was renewed is still the same CA.
fn have_same_key(one: &CertificateDer<'_>, other: &CertificateDer<'_>) -> bool {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates([one.clone(), other.clone()]);
    matches!(&store.roots[..], [one, other] if one.subject_public_key_info == other.subject_public_key_info)
}

/// Whether `ca` is an intermediate of `issuer`, according to their names. A client can then present a chain up to
/// `issuer`.
fn is_issued_by(ca: &CertificateDer<'_>, issuer: &CertificateDer<'_>) -> bool {
    let (Ok(ca), Ok(issuer)) = (Certificate::from_der(ca), Certificate::from_der(issuer)) else { return false };
    let (ca, issuer) = (ca.tbs_certificate(), issuer.tbs_certificate());
    // A root CA names itself as its issuer. Exclude it, because unrelated root CAs often have the same name.
    ca.issuer() != ca.subject() && ca.issuer() == issuer.subject()
}
