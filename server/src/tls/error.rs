//! Errors in the TLS files, with the setting that names the file and the remedy.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use d_engine_common::{text, tls};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_cert::der::DateTime;

pub(super) const REMEDY_VALID_CRL: &str =
    "name a version 2 CRL in DER or PEM, which `openssl ca -gencrl` writes if `crlnumber` is set";
pub(super) const REMEDY_NEW_CERTIFICATES: &str = "create new certificates, as docs/operating/tls.md shows";
pub(super) const REMEDY_RENEW_OR_FIX_CLOCK: &str =
    "create new certificates, as docs/operating/tls.md shows, or correct this machine's clock";
pub(super) const REMEDY_RENEW_CA: &str =
    "renew or replace that CA, as docs/operating/tls.md shows, or correct this machine's clock";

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
    problem_without_clock: Box<str>,
}

impl TlsError {
    pub(super) fn new(key: &'static str, path: PathBuf, problem: Problem, remedy: &'static str) -> Self {
        Self { key, path, problem: problem.to_string(), remedy, problem_without_clock: problem.text.into() }
    }

    /// Identifies a repeated failure, whatever the current time is.
    pub(super) fn dedup_key(&self) -> (PathBuf, Box<str>) {
        (self.path.clone(), self.problem_without_clock.clone())
    }
}

/// What is wrong with a file or a certificate.
pub(super) struct Problem {
    text: String,
    /// This machine's current time, if the problem depends on it.
    clock: Option<DateTime>,
}

impl Problem {
    /// Puts `context` and a colon before the text.
    pub(super) fn context(self, context: &str) -> Self {
        Self { text: format!("{context}: {}", self.text), ..self }
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self { text, clock: None }
    }
}

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.clock.map_or(Ok(()), |clock| write!(f, ", and the clock of this machine says {clock}"))
    }
}

/// Describes a certificate error for an operator. Time errors include the current time, because this machine's clock
/// may be wrong.
pub(super) fn describe_certificate_error(error: &CertificateError) -> Problem {
    let date = |time: &UnixTime| {
        // A time beyond the range of X.509 is shown as the latest time in that range.
        DateTime::from_unix_duration(Duration::from_secs(time.as_secs())).unwrap_or(DateTime::INFINITY)
    };
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            Problem { text: format!("it expired at {}", date(not_after)), clock: Some(date(time)) }
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            Problem { text: format!("it is not valid before {}", date(not_before)), clock: Some(date(time)) }
        }
        error => tls::describe_certificate(error).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error for an expired certificate, `seconds` after 2027-01-15T08:00:00Z.
    fn expired(seconds: u64) -> TlsError {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let error = CertificateError::ExpiredContext { time: at(1_800_000_000 + seconds), not_after: at(0) };
        let problem = describe_certificate_error(&error).context("peers would reject it");
        TlsError::new("tls.cert_file", PathBuf::new(), problem, REMEDY_RENEW_OR_FIX_CLOCK)
    }

    #[test]
    fn expired_certificate_error_includes_local_time() {
        let times = "it expired at 1970-01-01T00:00:00Z, and the clock of this machine says 2027-01-15T08:00:07Z";
        assert_eq!(expired(7).problem, format!("peers would reject it: {times}"));
    }

    #[test]
    fn dedup_key_ignores_current_time() {
        assert_ne!(expired(7).to_string(), expired(8).to_string());
        assert_eq!(expired(7).dedup_key(), expired(8).dedup_key());
    }
}
