//! Errors in the TLS files, with the setting that names the file and the remedy.
//!
//! A separate peer port is described by a `TlsConfig` too, with `PortOptions::peer_port` set. Errors are built with
//! the `tls.*` names, and then rewritten to the `peer.*` names for such a port.

use std::path::PathBuf;
use std::time::Duration;

use d_engine_common::{text, tls};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_cert::der::DateTime;

use super::PortOptions;

pub(super) const CERT_FILE: &str = "tls.cert_file";
pub(super) const KEY_FILE: &str = "tls.key_file";
pub(super) const CLIENT_CA_FILE: &str = "tls.client_ca_file";
pub(super) const PEER_CA_FILE: &str = "tls.peer_ca_file";
pub(super) const CRL_FILE: &str = "tls.crl_file";
pub(super) const PEER_CLIENT_CERT_FILE: &str = "peer.client_cert_file";
pub(super) const PEER_CLIENT_KEY_FILE: &str = "peer.client_key_file";

pub(super) const REMEDY_MATCHING_KEY: &str = "name the PEM file with the private key that belongs to tls.cert_file";
pub(super) const REMEDY_VALID_CRL: &str =
    "name a version 2 CRL in DER or PEM, which `openssl ca -gencrl` writes if `crlnumber` is set";
pub(super) const REMEDY_NEW_CERTIFICATES: &str = "create new certificates, as docs/operating/tls.md shows";
pub(super) const REMEDY_RENEW_OR_FIX_CLOCK: &str =
    "create new certificates, as docs/operating/tls.md shows, or correct this machine's clock";
pub(super) const REMEDY_RENEW_CA: &str =
    "renew or replace that CA, as docs/operating/tls.md shows, or correct this machine's clock";

/// The text in an error message between a certificate's time and this machine's current time.
const CLOCK_SEPARATOR: &str = ", and the clock of this machine says ";

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{key} = {}: {problem}; {remedy}", text::path(path))]
pub struct TlsError {
    /// The setting that names the file.
    pub key: &'static str,
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub problem: String,
    /// How to fix it.
    pub remedy: &'static str,
}

impl TlsError {
    /// Rewrites the error to name the `peer.*` settings, if `options` belong to a separate peer port.
    pub(super) fn with_setting_names_of_port(self, options: &PortOptions) -> Self {
        let key = match self.key {
            _ if options.peer_port.is_none() => return self,
            CERT_FILE => "peer.cert_file",
            KEY_FILE => "peer.key_file",
            CRL_FILE => "peer.crl_file",
            PEER_CLIENT_CERT_FILE | PEER_CLIENT_KEY_FILE => return self,
            // Only the CA settings are left, and a separate peer port has just one.
            _ => "peer.ca_file",
        };
        let remedy = match self.remedy {
            REMEDY_MATCHING_KEY => "name the PEM file with the private key that belongs to peer.cert_file",
            remedy => remedy,
        };
        Self { key, remedy, problem: self.problem.replace(CERT_FILE, "peer.cert_file"), ..self }
    }

    /// Rewrites the error to name the settings of the client certificate with which this node connects to peers.
    pub(super) fn for_peer_client(self) -> Self {
        let (key, remedy) = match self.key {
            KEY_FILE if self.remedy == REMEDY_MATCHING_KEY => {
                (PEER_CLIENT_KEY_FILE, "name the PEM file with the private key of peer.client_cert_file")
            }
            KEY_FILE => (PEER_CLIENT_KEY_FILE, self.remedy),
            _ => (PEER_CLIENT_CERT_FILE, self.remedy),
        };
        Self { key, remedy, problem: self.problem.replace(CERT_FILE, PEER_CLIENT_CERT_FILE), ..self }
    }

    /// Identifies a repeated failure: the message without the current time.
    pub(super) fn dedup_key(&self) -> String {
        let problem = self.problem.split(CLOCK_SEPARATOR).next().unwrap_or_default();
        format!("{}: {problem}", self.path.display())
    }
}

pub(super) fn tls_error(
    setting: &'static str,
    path: &Option<PathBuf>,
    problem: String,
    remedy: &'static str,
) -> TlsError {
    TlsError { key: setting, path: path.clone().unwrap_or_default(), problem, remedy }
}

/// Describes a certificate error for an operator. Time errors include the current time, because this machine's clock
/// may be wrong.
pub(super) fn describe_certificate_error(error: &CertificateError) -> String {
    let date = |time: &UnixTime| {
        // A time beyond the range of X.509 is shown as the latest time in that range.
        DateTime::from_unix_duration(Duration::from_secs(time.as_secs())).unwrap_or(DateTime::INFINITY)
    };
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            format!("it expired at {}{CLOCK_SEPARATOR}{}", date(not_after), date(time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("it is not valid before {}{CLOCK_SEPARATOR}{}", date(not_before), date(time))
        }
        error => tls::describe_certificate(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error for an expired certificate, `seconds` after 2027-01-15T08:00:00Z.
    fn expired(seconds: u64) -> TlsError {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let error = CertificateError::ExpiredContext { time: at(1_800_000_000 + seconds), not_after: at(0) };
        tls_error(CERT_FILE, &None, describe_certificate_error(&error), REMEDY_RENEW_OR_FIX_CLOCK)
    }

    #[test]
    fn expired_certificate_error_includes_local_time() {
        let times = "it expired at 1970-01-01T00:00:00Z, and the clock of this machine says 2027-01-15T08:00:07Z";
        assert_eq!(expired(7).problem, times);
    }

    #[test]
    fn dedup_key_ignores_current_time() {
        assert_ne!(expired(7).to_string(), expired(8).to_string());
        assert_eq!(expired(7).dedup_key(), expired(8).dedup_key());
    }
}
