//! Reads the TLS files of a port, without parsing them, and generates a missing self-signed certificate.

use d_engine_common::text;

use super::error::TlsError;
use super::expiry::ChainExpiry;
use super::port::{KeyPairFiles, Port, TlsFile};
use super::self_signed::{self, SelfSignedCert};

/// The raw contents of the files, compared on reload to detect changes.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFileContents {
    pub(super) key_pair: KeyPairContents,
    pub(super) client_ca: Option<Vec<u8>>,
    pub(super) peer_ca: Option<Vec<u8>>,
    pub(super) crl: Option<Vec<u8>>,
    /// The certificate and the key with which this node connects to peers, if they are separate.
    pub(super) peer_client: Option<KeyPairContents>,
}

#[derive(PartialEq, Eq)]
pub(super) struct KeyPairContents {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl KeyPairContents {
    fn read(files: &KeyPairFiles) -> Result<Self, TlsError> {
        Ok(Self { certificate: files.certificate.read_pem()?, key: files.key.read_pem()? })
    }
}

impl TlsFileContents {
    pub(super) fn read(port: &Port) -> Result<Self, TlsError> {
        Self::read_besides(KeyPairContents::read(&port.key_pair)?, port)
    }

    /// Reads all files except those of the port's own certificate and key.
    fn read_besides(key_pair: KeyPairContents, port: &Port) -> Result<Self, TlsError> {
        Ok(Self {
            key_pair,
            client_ca: port.client_ca().map(TlsFile::read_pem).transpose()?,
            peer_ca: port.peer_ca.as_ref().map(TlsFile::read_pem).transpose()?,
            crl: port.crl.as_ref().map(TlsFile::read_pem).transpose()?,
            peer_client: port.peer_client_key_pair().map(KeyPairContents::read).transpose()?,
        })
    }

    /// The earlier expiry of the server certificate and of the separate client certificate for peers, including their
    /// CAs, and the setting that names that certificate.
    pub(super) fn earliest_expiry(&self, port: &Port) -> Option<(ChainExpiry, &'static str)> {
        let expiry_of = |(contents, files): (&KeyPairContents, &KeyPairFiles)| {
            let cas = self.peer_ca.iter().chain(&self.client_ca).map(Vec::as_slice);
            Some((ChainExpiry::of_chain(&contents.certificate, cas)?, files.certificate.setting))
        };
        std::iter::once(expiry_of((&self.key_pair, &port.key_pair))?)
            .chain(self.peer_client.as_ref().zip(port.peer_client_key_pair()).and_then(expiry_of))
            .min_by_key(|(expiry, _)| expiry.unix_seconds())
    }

    /// As [`read`](Self::read), but if self-signed certificates are enabled, generates one when the file is missing. A
    /// certificate that etcd generated is replaced too, because a node cannot sign with its P-521 key.
    pub(super) fn read_or_generate(port: &Port, purpose: LoadPurpose) -> Result<Self, TlsError> {
        let Some(hosts) = &port.self_signed_hosts else { return Self::read(port) };
        let (cert_file, key_file) = (&port.key_pair.certificate.path, &port.key_pair.key.path);
        let is_generated_by_etcd = self_signed::is_generated_by_etcd(cert_file);
        if cert_file.exists() && !is_generated_by_etcd {
            return Self::read(port);
        }
        let failed = |error: std::io::Error| {
            let remedy = "let this user write the directory, and delete a key file that has no certificate";
            port.key_pair.certificate.error(format!("cannot be generated: {error}"), remedy)
        };
        let key_file_to_reuse = (!is_generated_by_etcd).then_some(key_file.as_path());
        let generated = SelfSignedCert::new(hosts, key_file_to_reuse).map_err(failed)?;
        if purpose == LoadPurpose::Serve {
            if is_generated_by_etcd {
                self_signed::rename_etcd_files(cert_file, key_file).map_err(failed)?;
            }
            generated.save(cert_file, key_file).map_err(failed)?;
        }
        // With `LoadPurpose::Check`, the generated certificate was not saved.
        let SelfSignedCert { certificate, key } = generated;
        Self::read_besides(KeyPairContents { certificate: certificate.into_bytes(), key: key.into_bytes() }, port)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadPurpose {
    Serve,
    /// Only validation: no file may be created.
    Check,
}

/// Warns if every user of this machine can read the private key.
pub(super) fn warn_if_key_is_readable(TlsFile { setting, path }: &TlsFile) {
    use std::os::unix::fs::PermissionsExt;
    const OTHERS_READ: u32 = 0o004;
    if std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & OTHERS_READ != 0) {
        tracing::warn!(
            "{setting} = {}: every user of this machine can read the private key; run chmod 600 on it",
            text::path(path)
        );
    }
}
