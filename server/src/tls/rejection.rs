//! Explains why a client's certificate is rejected: its subject, the reason and the remedy. This module does not decide
//! whether a handshake succeeds.

use std::cell::Cell;
use std::ops::RangeInclusive;

use d_engine_common::tls::{CRYPTO_PROVIDER, IssuerProblem};
use rustls::pki_types::{CertificateDer, UnixTime, alg_id};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};
use x509_cert::der::Decode;
use x509_cert::der::asn1::{Any, UintRef};
use x509_cert::ext::pkix::BasicConstraints;
use x509_cert::name::Name;
use x509_cert::{Certificate, TbsCertificate, Version};

use super::error::{Problem, REMEDY_RENEW_CA, describe_certificate_error};

/// The sizes of an RSA modulus that the crypto provider verifies.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;
/// Logged names are truncated, because an unauthenticated client controls them.
const NAME_CHARACTERS_MAX: usize = 256;

const REMEDY_REISSUE: &str = "issue a version 3 certificate with `basicConstraints=CA:FALSE` and \
                       `extendedKeyUsage=clientAuth`, for example with `openssl x509 -req -extfile FILE`";
const REMEDY_NEW_KEY: &str =
    "issue a certificate for a new key: RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

tokio::task_local! {
    /// The certificate of the current handshake. A task-local is needed because rustls does not return the certificate
    /// of a failed handshake, and all connections share one verifier.
    static PRESENTED: Cell<Option<CertificateDer<'static>>>;
}

/// Records the certificate for [`capture_client_certificate`]. Does nothing outside a handshake.
pub(super) fn record_client_certificate(leaf: &CertificateDer<'_>) {
    let _ = PRESENTED.try_with(|presented| presented.set(Some(leaf.clone().into_owned())));
}

/// Runs a handshake, and also returns the certificate that the client has presented.
pub(super) async fn capture_client_certificate<T>(
    handshake: impl Future<Output = T>,
) -> (T, Option<CertificateDer<'static>>) {
    PRESENTED.scope(Cell::new(None), async { (handshake.await, PRESENTED.with(Cell::take)) }).await
}

pub(super) struct CertificateRejection {
    pub(super) problem: Problem,
    pub(super) remedy: &'static str,
}

impl CertificateRejection {
    pub(super) fn explain(leaf: &CertificateDer<'_>, error: &Error) -> Self {
        let Ok(certificate) = Certificate::from_der(leaf) else {
            return Self { problem: "it is not a well-formed X.509 certificate".into(), remedy: REMEDY_REISSUE };
        };
        let leaf = certificate.tbs_certificate();
        let (reason, remedy) = explain_unsupported(leaf).unwrap_or_else(|| explain_unverified(leaf, error));
        Self { problem: reason.context(&format!("subject {}", display_name(leaf.subject()))), remedy }
    }

    /// Predicts whether a handshake would reject a chain, assuming that the client has its private key.
    pub(super) fn predict(verifier: &dyn ClientCertVerifier, chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        let error = verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).err().or_else(|| {
            // The chain is valid. But rustls looks at the client's own key only when it verifies the signature of the
            // handshake, so an unsupported key would still fail there.
            explain_unsupported(Certificate::from_der(leaf).ok()?.tbs_certificate())?;
            // This error is only a placeholder: `explain` reports what is unsupported instead.
            Some(CertificateError::BadSignature.into())
        })?;
        Some(Self::explain(leaf, &error))
    }
}

/// The problem and the remedy, if rustls rejects the certificate whichever CA has signed it.
fn explain_unsupported(leaf: &TbsCertificate) -> Option<(Problem, &'static str)> {
    if leaf.version() != Version::V3 {
        return Some(("it has X.509 version 1 or 2, which cannot be verified".into(), REMEDY_REISSUE));
    }
    if matches!(leaf.get_extension::<BasicConstraints>(), Ok(Some((_, BasicConstraints { ca: true, .. })))) {
        return Some(("it is a CA certificate, which cannot identify a client".into(), REMEDY_REISSUE));
    }
    let key = leaf.subject_public_key_info();
    let algorithm = Any::encode_from(&key.algorithm).ok()?;
    if algorithm.value() == &*alg_id::RSA_ENCRYPTION {
        let modulus_and_exponent = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).ok()?;
        let modulus = modulus_and_exponent.first()?.as_bytes();
        let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
        return (!RSA_BITS.contains(&bits)).then(|| (format!("its RSA key has {bits} bits").into(), REMEDY_NEW_KEY));
    }
    let verifiers = CRYPTO_PROVIDER.signature_verification_algorithms.all;
    let is_known = verifiers.iter().any(|verifier| algorithm.value() == &*verifier.public_key_alg_id());
    (!is_known).then(|| ("the type of its key is not supported".into(), REMEDY_NEW_KEY))
}

/// The problem and the remedy for a supported certificate whose verification failed with `error`.
fn explain_unverified(leaf: &TbsCertificate, error: &Error) -> (Problem, &'static str) {
    let issuer = display_name(leaf.issuer());
    let Error::InvalidCertificate(error) = error else {
        return (d_engine_common::tls::describe(error).into(), REMEDY_REISSUE);
    };
    match error {
        CertificateError::UnknownIssuer => (
            format!("its issuer {issuer} is not trusted").into(),
            "add that CA to this port's CA file, or append the intermediate CAs to the client's certificate file",
        ),
        CertificateError::Revoked => ("it or its issuer is revoked".into(), "issue a certificate for a new key"),
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            (describe_certificate_error(error), "renew the certificate, or correct this machine's clock")
        }
        CertificateError::BadSignature => (
            format!("the signature of its issuer {issuer}, or that of the client, is not valid").into(),
            "check that the trusted CA of that name has issued it, and that an RSA CA has at least 2048 bits",
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => (
            "it or its issuer is signed with an algorithm that is not supported, such as SHA-1".into(),
            "sign it again with SHA-256",
        ),
        error => {
            let remedy = match IssuerProblem::of(error) {
                Some(IssuerProblem::NotCa) => "have a CA issue it, or add the certificate itself to the CA file",
                Some(_) => REMEDY_RENEW_CA,
                None => REMEDY_REISSUE,
            };
            (describe_certificate_error(error), remedy)
        }
    }
}

fn display_name(name: &Name) -> String {
    let name: String = name.to_string().chars().take(NAME_CHARACTERS_MAX).collect();
    format!("`{}`", d_engine_common::text::visible(&name))
}
