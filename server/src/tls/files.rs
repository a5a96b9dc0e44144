//! Reads the TLS files of a port, without parsing them, and generates a missing self-signed certificate.

use std::path::{Path, PathBuf};

use d_engine_common::text;

use super::PortOptions;
use super::error::{
    CERT_FILE, CLIENT_CA_FILE, CRL_FILE, KEY_FILE, PEER_CA_FILE, PEER_CLIENT_CERT_FILE, PEER_CLIENT_KEY_FILE, TlsError,
    tls_error,
};
use super::expiry::ChainExpiry;
use super::self_signed::{self, SelfSignedCert};
use crate::config::TlsConfig;

/// The raw contents of the files, compared on reload to detect changes.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFileContents {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) client_ca: Option<Vec<u8>>,
    pub(super) peer_ca: Option<Vec<u8>>,
    pub(super) crl: Option<Vec<u8>>,
    /// The certificate and the key with which this node connects to peers, if they are separate.
    pub(super) peer_client: Option<(Vec<u8>, Vec<u8>)>,
}

impl TlsFileContents {
    pub(super) fn read(config: &TlsConfig, options: &PortOptions) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read(CERT_FILE, &config.cert_file)?.unwrap_or_default(),
            key: read(KEY_FILE, &config.key_file)?.unwrap_or_default(),
            client_ca: read(CLIENT_CA_FILE, &config.client_ca_file)?,
            peer_ca: read(PEER_CA_FILE, &config.peer_ca_file)?,
            crl: read(CRL_FILE, &config.crl_file)?,
            peer_client: match &options.peer_port {
                Some(peers) => read(PEER_CLIENT_CERT_FILE, &peers.client_cert_file)?
                    .zip(read(PEER_CLIENT_KEY_FILE, &peers.client_key_file)?),
                None => None,
            },
        })
    }

    /// The earlier expiry of the server certificate and of the separate client certificate for peers, including their
    /// CAs. If the client certificate expires first, also returns the name of its setting.
    pub(super) fn earliest_expiry(&self) -> Option<(ChainExpiry, Option<&'static str>)> {
        let expiry_of =
            |chain| ChainExpiry::of_chain(chain, self.peer_ca.iter().chain(&self.client_ca).map(Vec::as_slice));
        let peer_client =
            self.peer_client.as_ref().and_then(|(chain, _)| Some((expiry_of(chain)?, Some(PEER_CLIENT_CERT_FILE))));
        std::iter::once((expiry_of(&self.certificate)?, None))
            .chain(peer_client)
            .min_by_key(|(expiry, _)| expiry.unix_seconds())
    }

    /// As [`read`](Self::read), but if self-signed certificates are enabled, generates one when the file is missing. A
    /// certificate that etcd generated is replaced too, because a node cannot sign with its P-521 key.
    pub(super) fn read_or_generate(
        config: &TlsConfig,
        options: &PortOptions,
        purpose: LoadPurpose,
    ) -> Result<Self, TlsError> {
        let files = config.cert_file.as_ref().zip(config.key_file.as_ref()).filter(|_| config.self_signed);
        let is_generated_by_etcd = files.is_some_and(|(file, _)| self_signed::is_generated_by_etcd(file));
        let Some((cert_file, key_file)) = files.filter(|(file, _)| is_generated_by_etcd || !file.exists()) else {
            return Self::read(config, options);
        };
        let failed = |error: std::io::Error| {
            let remedy = "let this user write the directory, and delete a key file that has no certificate";
            tls_error(CERT_FILE, &config.cert_file, format!("cannot be generated: {error}"), remedy)
        };
        let key_file_to_reuse = (!is_generated_by_etcd).then_some(key_file.as_path());
        let generated = SelfSignedCert::new(&options.own_hosts, key_file_to_reuse).map_err(failed)?;
        if purpose == LoadPurpose::Serve {
            if is_generated_by_etcd {
                self_signed::rename_etcd_files(cert_file, key_file).map_err(failed)?;
            }
            generated.save(cert_file, key_file).map_err(failed)?;
        }
        // Read only the remaining files: with `LoadPurpose::Check`, the generated certificate was not saved.
        let others = Self::read(&TlsConfig { cert_file: None, key_file: None, ..config.clone() }, options)?;
        Ok(Self { certificate: generated.certificate.into_bytes(), key: generated.key.into_bytes(), ..others })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadPurpose {
    Serve,
    /// Only validation: no file may be created.
    Check,
}

pub(super) fn read(setting: &'static str, path: &Option<PathBuf>) -> Result<Option<Vec<u8>>, TlsError> {
    let content = path.as_ref().map(std::fs::read).transpose();
    content.map_err(|error| {
        tls_error(setting, path, format!("cannot be read: {error}"), "name a PEM file that this user can read")
    })
}

/// Warns if every user of this machine can read the private key.
pub(super) fn warn_if_key_is_readable(config: &TlsConfig, options: &PortOptions) {
    use std::os::unix::fs::PermissionsExt;
    const OTHERS_READ: u32 = 0o004;
    let readable = |path: &Path| std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & OTHERS_READ != 0);
    if let Some(path) = config.key_file.as_deref().filter(|path| readable(path)) {
        let setting = if options.peer_port.is_some() { "peer.key_file" } else { KEY_FILE };
        tracing::warn!(
            "{setting} = {}: every user of this machine can read the private key; run chmod 600 on it",
            text::path(path)
        );
    }
}
