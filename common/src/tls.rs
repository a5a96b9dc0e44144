//! The TLS code that servers and clients share: reading [`pem`] files, the [`TrustStore`] that verifies certificates,
//! the [`CRYPTO_PROVIDER`], and the errors of rustls in words. The `Display` of rustls falls back to the names of enum
//! variants.

pub mod pem;
mod trust;

use std::fmt::Debug;
use std::sync::LazyLock;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, OtherError};

pub use self::trust::{IssuerProblem, TrustStore, Usage};

/// The algorithms of every TLS connection. It is rustls's default provider, named here because an application may have
/// installed another one for its process.
pub static CRYPTO_PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(rustls::crypto::aws_lc_rs::default_provider);

/// The types of keys that [`CRYPTO_PROVIDER`] signs and verifies with, for messages.
pub const SUPPORTED_KEYS: &str = "RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

/// Why a certificate chain and a private key cannot be used together.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyProblem {
    /// The key needs a passphrase.
    Encrypted,
    /// The key's file has no key that can be used, for this reason.
    Unusable(String),
    /// The key belongs to none of the certificates.
    Mismatch,
    /// The key belongs to another certificate than the first.
    Misordered,
    /// The first certificate cannot be used, for this reason.
    Certificate(String),
}

impl KeyProblem {
    /// The remedy for [`Encrypted`](Self::Encrypted).
    pub const DECRYPT: &str = "remove its passphrase with `openssl pkey -in OLD_FILE -out NEW_FILE`";
    /// The remedy for [`Misordered`](Self::Misordered).
    pub const REORDER: &str = "put the certificate of the private key first, followed by its intermediate CAs";
}

/// Pairs a chain with its private key, which is in PEM.
///
/// # Errors
/// Why they do not form a pair.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, KeyProblem> {
    // PKCS #8 says so in its label, and OpenSSL's traditional format in a header.
    let is_encrypted = String::from_utf8_lossy(key).contains("ENCRYPTED");
    let unusable = |reason: String| if is_encrypted { KeyProblem::Encrypted } else { KeyProblem::Unusable(reason) };
    let key = pem::private_key(key).map_err(|error| unusable(error.to_string()))?;
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|_| unusable(format!("the private key is not supported: use {SUPPORTED_KEYS}")))?;
    let paired = CertifiedKey::new(chain, key);
    let matches = |other: &CertificateDer<'static>| {
        CertifiedKey::new(vec![other.clone()], paired.key.clone()).keys_match().is_ok()
    };
    match paired.keys_match() {
        Ok(()) => Ok(paired),
        Err(_) if paired.cert.iter().any(matches) => Err(KeyProblem::Misordered),
        Err(Error::InconsistentKeys(_)) => Err(KeyProblem::Mismatch),
        Err(error) => Err(KeyProblem::Certificate(describe(&error))),
    }
}

/// Whether a certificate was rejected because it is a CA's, as that of `openssl req -x509` is.
#[must_use]
pub fn is_ca_certificate(error: &CertificateError) -> bool {
    matches!(cause(error), Some(webpki::Error::CaUsedAsEndEntity))
}

fn cause(error: &CertificateError) -> Option<&webpki::Error> {
    let CertificateError::Other(OtherError(cause)) = error else { return None };
    cause.downcast_ref()
}

/// A human-readable description of a TLS error.
#[must_use]
pub fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => describe_certificate(error),
        Error::AlertReceived(alert) => format!("the other side sent the TLS alert \"{}\"", words(alert)),
        Error::PeerIncompatible(reason) => format!("the other side is not compatible: {}", words(reason)),
        Error::PeerMisbehaved(reason) => format!("the other side violated the protocol: {}", words(reason)),
        Error::InvalidMessage(reason) => format!("the other side sent no valid TLS message: {}", words(reason)),
        Error::InvalidCertRevocationList(reason) => format!("the revocation list is invalid: {}", words(reason)),
        Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
            "the other side sent an unexpected TLS message".to_owned()
        }
        error => error.to_string(),
    }
}

/// A description of the problem with a certificate. The text calls the certificate "it".
#[must_use]
pub fn describe_certificate(error: &CertificateError) -> String {
    if let Some(problem) = IssuerProblem::of(error) {
        return problem.to_string();
    }
    match (error, cause(error)) {
        (_, Some(webpki::Error::CaUsedAsEndEntity)) => "it is a CA certificate (`basicConstraints=CA:TRUE`)".to_owned(),
        (_, Some(webpki::Error::EndEntityUsedAsCa)) => "its issuer is not a CA (`basicConstraints=CA:TRUE`)".to_owned(),
        (_, Some(webpki::Error::UnsupportedCertVersion)) => "it has X.509 version 1 or 2, instead of 3".to_owned(),
        (_, Some(cause)) => words(cause),
        (CertificateError::UnknownIssuer, _) => "it comes from an unknown issuer".to_owned(),
        (CertificateError::BadSignature, _) => "its signature is not that of the trusted CA with that name".to_owned(),
        (CertificateError::NotValidForNameContext { expected, presented }, _) => {
            // webpki formats each as `DnsName("a")` or `IpAddress(10.0.0.1)`.
            let names = presented.iter().filter_map(|name| Some(name.split_once('(')?.1.trim_matches(['"', ')'])));
            match names.collect::<Vec<_>>().join(", ") {
                names if names.is_empty() => format!("it has no subject alternative name for {}", expected.to_str()),
                names => format!("it is valid for {names}, but not for {}", expected.to_str()),
            }
        }
        (
            CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. }
            | CertificateError::InvalidPurposeContext { .. },
            _,
        ) => error.to_string(),
        (error, _) => words(error),
    }
}

/// The name of an enum's variant as words, without its fields: `UnknownCA` becomes "unknown ca".
#[must_use]
pub fn words(variant: &impl Debug) -> String {
    let shown = format!("{variant:?}");
    let name = shown.split(|character: char| !character.is_ascii_alphanumeric()).next().unwrap_or_default();
    let (mut words, mut is_in_word) = (String::new(), false);
    for character in name.trim_end_matches("Context").chars() {
        if character.is_ascii_uppercase() && is_in_word {
            words.push(' ');
        }
        is_in_word = !character.is_ascii_uppercase();
        words.push(character.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{AlertDescription, PeerIncompatible};

    use super::*;

    #[test]
    fn errors_without_a_text_of_their_own_are_shown_as_words() {
        let other = CertificateError::Other(OtherError(Arc::new(webpki::Error::PathLenConstraintViolated)));
        for (error, shown) in [
            (other.into(), "path len constraint violated"),
            (Error::AlertReceived(AlertDescription::UnknownCA), "the other side sent the TLS alert \"unknown ca\""),
            (PeerIncompatible::NoCipherSuitesInCommon.into(), "is not compatible: no cipher suites in common"),
        ] {
            assert!(describe(&error).ends_with(shown), "{}", describe(&error));
        }
    }
}
