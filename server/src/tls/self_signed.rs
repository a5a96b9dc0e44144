//! Self-signed certificates, which encrypt a connection but authenticate neither end.

use std::fs;
use std::io;
use std::path::Path;

use d_engine_common::text;
use d_engine_common::tls::{CRYPTO_PROVIDER, pem};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::peer_port::host_of;
use super::revocation::verify_signatures;
use crate::config::{MemberUrl, RaftNodeConfig};
use crate::storage::create_dir_durably;
use crate::storage::durable_file;

/// The length of a public key on the curve P-521.
const P521_PUBLIC_KEY_BYTES: usize = 133;

/// A certificate that does not expire, and its private key, in PEM.
pub(super) struct SelfSignedCert {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl SelfSignedCert {
    /// Generates a certificate. Reuses the key in `key_file` if it exists, for example after an interrupted start.
    pub(super) fn new(hosts: &[String], key_file: Option<&Path>) -> io::Result<Self> {
        let key = match key_file.filter(|file| file.exists()) {
            Some(file) => KeyPair::try_from(&pem::private_key(&fs::read(file)?).map_err(io::Error::other)?),
            None => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
        };
        let key = key.map_err(io::Error::other)?;
        let mut parameters = CertificateParams::new(hosts).map_err(io::Error::other)?;
        // No common name, which would be a user name wherever the certificate is trusted.
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::OrganizationName, "d-engine");
        let certificate = parameters.self_signed(&key).map_err(io::Error::other)?;
        Ok(Self { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Writes the key first, so that a crash cannot leave a certificate without its key.
    pub(super) fn save(&self, cert_file: &Path, key_file: &Path) -> io::Result<()> {
        create_if_absent(key_file, &self.key, 0o600)?;
        create_if_absent(cert_file, &self.certificate, 0o644)
    }
}

/// Whether etcd's auto-TLS has generated this certificate. It expires, by default after a year.
pub(super) fn is_generated_by_etcd(cert_file: &Path) -> bool {
    let chain = fs::read(cert_file).ok().and_then(|file| pem::certificates(&file).ok());
    let certificate = chain.and_then(|chain| Certificate::from_der(chain.first()?).ok());
    certificate.as_ref().map(Certificate::tbs_certificate).is_some_and(|certificate| {
        let key = certificate.subject_public_key_info().subject_public_key.raw_bytes();
        certificate.issuer().to_string() == "O=etcd" && key.len() == P521_PUBLIC_KEY_BYTES
    })
}

/// Moves the certificate and the key that etcd has generated aside, by appending `.etcd` to their names. The
/// certificate is renamed last, so that the next start still recognizes it after a crash.
pub(super) fn rename_etcd_files(cert_file: &Path, key_file: &Path) -> io::Result<()> {
    for file in [key_file, cert_file].into_iter().filter(|file| file.exists()) {
        fs::rename(file, file.with_added_extension("etcd"))?;
        durable_file::sync_parent(file)?;
    }
    tracing::warn!(
        "replacing the certificate that etcd has generated, because its P-521 key is not supported: clients that trust {} \
         need the new file; the old files now end in .etcd",
        text::path(cert_file)
    );
    Ok(())
}

/// Creates a file atomically and durably, unless it exists.
fn create_if_absent(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let Some(directory) = path.parent().filter(|_| !path.exists()) else { return Ok(()) };
    create_dir_durably(directory)?;
    durable_file::replace_with_mode(&path, &path.with_added_extension("tmp"), content, mode)
}

/// The hosts by which a node may be reached, so that a client can trust the generated certificate itself.
pub(super) fn own_hosts(node: &RaftNodeConfig) -> Vec<String> {
    let cluster = &node.cluster;
    let peer_address =
        cluster.initial_cluster.iter().filter(|member| member.id == cluster.node_id).map(|member| &member.address);
    let addresses = peer_address.chain(&cluster.listen_address).chain(&cluster.advertise_address);
    let urls = node.cluster.advertise_urls.iter().filter_map(|url| Some(MemberUrl::parse(url).ok()?.address));
    let addresses = addresses.chain(&node.cluster.extra_listen_addresses).cloned().chain(urls);
    let mut hosts: Vec<String> = addresses.map(|address| host_of(&address).to_owned()).collect();
    hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// Accepts any certificate, if the server proves that it has the private key. Only for the setting `peer.self_signed`.
#[derive(Debug)]
pub(super) struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!(verify_tls12_signature, verify_tls13_signature);
}
