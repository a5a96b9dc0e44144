//! Public keys, and the verification of a token's signature.
//!
//! `jsonwebtoken` leaves cryptography to a provider. Its own providers need a C build (aws-lc) or the crate `rsa`,
//! which has an open advisory, so this module supplies one on `ring`, which TLS uses already. Neither library knows
//! ES512: `p521` verifies that. Since `jsonwebtoken` cannot validate the claims of such a token, the parent module
//! validates the claims of all tokens.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use ring::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use super::{Claims, JwtRejection, for_log};

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: ring_verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// An RSA, ECDSA or Ed25519 key that may sign tokens.
pub(super) struct PublicKey(DecodingKey);

impl PublicKey {
    /// Reads one PEM block with a public key or a certificate. `None`: it has something else. The block must not be a
    /// private key, which `from_rsa_pem` would take, and then verify nothing with it.
    pub(super) fn from_pem(block: &str) -> Option<Self> {
        let certificate_key = certificate_key(block);
        let block = certificate_key.as_deref().unwrap_or(block);
        let readers = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
        readers.into_iter().find_map(|read| read(block.as_bytes()).ok()).map(Self)
    }
}

/// The public key of a certificate, as a PEM block. Given the whole certificate, `jsonwebtoken` assumes that the first
/// algorithm identifier that it recognizes is the key's. If the CA signs with Ed25519, that identifier is the CA's
/// signature algorithm instead.
fn certificate_key(block: &str) -> Option<String> {
    let (body, _) = block.strip_prefix("-----BEGIN CERTIFICATE-----")?.split_once("-----END")?;
    let der = BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?;
    let key = Certificate::from_der(&der).ok()?.tbs_certificate().subject_public_key_info().to_der().ok()?;
    Some(format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", BASE64_STANDARD.encode(key)))
}

impl PartialEq for PublicKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.family() == other.0.family() && self.0.try_get_as_bytes() == other.0.try_get_as_bytes()
    }
}

impl Eq for PublicKey {}

/// A token whose header names an accepted algorithm.
pub(super) struct UnverifiedJwt<'a> {
    token: &'a str,
    /// The signature algorithm; `None` stands for ES512, which `jsonwebtoken` does not know.
    algorithm: Option<Algorithm>,
}

impl<'a> UnverifiedJwt<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, JwtRejection> {
        let header = token.split('.').next().and_then(|header| BASE64_URL_SAFE_NO_PAD.decode(header).ok());
        // The header is a JSON object, as the claims are, so it is parsed into the same type.
        let header: Claims =
            header.and_then(|header| serde_json::from_slice(&header).ok()).ok_or(JwtRejection::Malformed)?;
        // `crit` lists extensions that the recipient must understand, and none is supported: RFC 7515, section 4.1.11.
        if header.contains_key("crit") {
            return Err(JwtRejection::Extension);
        }
        let name = header.get("alg").and_then(Value::as_str).unwrap_or_default();
        match name.parse() {
            Ok(algorithm) if ring_algorithm(algorithm).is_some() => Ok(Self { token, algorithm: Some(algorithm) }),
            _ if name == "ES512" => Ok(Self { token, algorithm: None }),
            _ => Err(JwtRejection::Algorithm { found: for_log(header.get("alg")) }),
        }
    }

    /// The key that signed the token, and the claims, which are not validated yet.
    pub(super) fn verify(&self, keys: &[Arc<PublicKey>]) -> Result<(Arc<PublicKey>, Claims), JwtRejection> {
        let family = self.algorithm.map_or(AlgorithmFamily::Ec, Algorithm::family);
        for key in keys.iter().filter(|key| key.0.family() == family) {
            let claims = match self.algorithm {
                Some(algorithm) => decode(self.token, &key.0, algorithm),
                None => decode_es512(self.token, &key.0),
            };
            match claims.map_err(Error::into_kind) {
                Ok(claims) => return Ok((Arc::clone(key), claims)),
                Err(ErrorKind::InvalidToken | ErrorKind::Base64(_) | ErrorKind::Json(_) | ErrorKind::Utf8(_)) => {
                    return Err(JwtRejection::Malformed);
                }
                Err(_) => {}
            }
        }
        Err(JwtRejection::Signature)
    }
}

fn decode(token: &str, key: &DecodingKey, algorithm: Algorithm) -> Result<Claims, Error> {
    // A process has one provider. An application that embeds the node and uses `jsonwebtoken` itself keeps its own.
    if CryptoProvider::try_get_default().is_none() {
        let _ = RING.install_default();
    }
    let mut signature_only = Validation::new(algorithm);
    signature_only.required_spec_claims.clear();
    signature_only.validate_exp = false;
    signature_only.validate_aud = false;
    jsonwebtoken::decode(token, key, &signature_only).map(|token| token.claims)
}

fn decode_es512(token: &str, key: &DecodingKey) -> Result<Claims, Error> {
    let (message, signature) = token.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
    let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).map_err(|_| ErrorKind::InvalidToken)?;
    let verified = p521::ecdsa::VerifyingKey::from_sec1_bytes(key.try_get_as_bytes()?)
        .and_then(|key| key.verify(message.as_bytes(), &p521::ecdsa::Signature::from_slice(&signature)?));
    verified.map_err(|_| ErrorKind::InvalidSignature)?;
    // This call skips the signature check, which was done above.
    jsonwebtoken::dangerous::insecure_decode_claims(token)
}

/// The `ring` implementation of an algorithm. Returns `None` for HMAC: with a shared secret, every node that can verify
/// a token could also forge one.
fn ring_algorithm(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match algorithm {
        Algorithm::RS256 => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::RS384 => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        Algorithm::RS512 => &algorithms::RSA_PKCS1_2048_8192_SHA512,
        Algorithm::PS256 => &algorithms::RSA_PSS_2048_8192_SHA256,
        Algorithm::PS384 => &algorithms::RSA_PSS_2048_8192_SHA384,
        Algorithm::PS512 => &algorithms::RSA_PSS_2048_8192_SHA512,
        Algorithm::ES256 => &algorithms::ECDSA_P256_SHA256_FIXED,
        Algorithm::ES384 => &algorithms::ECDSA_P384_SHA384_FIXED,
        Algorithm::EdDSA => &algorithms::ED25519,
        _ => return None,
    })
}

struct RingVerifier {
    algorithm: Algorithm,
    key: UnparsedPublicKey<Vec<u8>>,
}

fn ring_verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    let verification = ring_algorithm(*algorithm).ok_or(ErrorKind::UnsupportedAlgorithm)?;
    let key = UnparsedPublicKey::new(verification, key.try_get_as_bytes()?.to_vec());
    Ok(Box::new(RingVerifier { algorithm: *algorithm, key }))
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        self.key.verify(message, signature).map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
