//! Public keys, and the verification of a token's signature.
//!
//! `jsonwebtoken` only reads keys and claims here. It does not know ES512, and would verify with a provider that the
//! whole process shares, including an application that embeds the node. The parent module validates the claims.

use std::sync::Arc;

use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{AlgorithmFamily, DecodingKey};
use serde_json::Value;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use super::{Claims, JwtRejection, for_log};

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
    family: AlgorithmFamily,
    algorithm: &'static dyn VerificationAlgorithm,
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
        let accepted = header.get("alg").and_then(Value::as_str).and_then(accepted_algorithm);
        let (family, algorithm) =
            accepted.ok_or_else(|| JwtRejection::Algorithm { found: for_log(header.get("alg")) })?;
        Ok(Self { token, family, algorithm })
    }

    /// The key that signed the token, and the claims, which are not validated yet.
    pub(super) fn verify(&self, keys: &[Arc<PublicKey>]) -> Result<(Arc<PublicKey>, Claims), JwtRejection> {
        let (message, signature) = self.token.rsplit_once('.').ok_or(JwtRejection::Malformed)?;
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).map_err(|_| JwtRejection::Malformed)?;
        let verifies =
            |key: &[u8]| UnparsedPublicKey::new(self.algorithm, key).verify(message.as_bytes(), &signature).is_ok();
        let signer =
            keys.iter().find(|key| key.0.family() == self.family && key.0.try_get_as_bytes().is_ok_and(verifies));
        let signer = signer.ok_or(JwtRejection::Signature)?;
        // This call skips the signature check, which was done above.
        let claims = jsonwebtoken::dangerous::insecure_decode_claims(self.token);
        Ok((Arc::clone(signer), claims.map_err(|_| JwtRejection::Malformed)?))
    }
}

/// The kind of key and the verification for a name of RFC 7518. Returns `None` for HMAC: with a shared secret, every node
/// that can verify a token could also forge one.
fn accepted_algorithm(name: &str) -> Option<(AlgorithmFamily, &'static dyn VerificationAlgorithm)> {
    use AlgorithmFamily::{Ec, Ed, Rsa};
    Some(match name {
        "RS256" => (Rsa, &algorithms::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => (Rsa, &algorithms::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => (Rsa, &algorithms::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => (Rsa, &algorithms::RSA_PSS_2048_8192_SHA256),
        "PS384" => (Rsa, &algorithms::RSA_PSS_2048_8192_SHA384),
        "PS512" => (Rsa, &algorithms::RSA_PSS_2048_8192_SHA512),
        "ES256" => (Ec, &algorithms::ECDSA_P256_SHA256_FIXED),
        "ES384" => (Ec, &algorithms::ECDSA_P384_SHA384_FIXED),
        "ES512" => (Ec, &algorithms::ECDSA_P521_SHA512_FIXED),
        "EdDSA" => (Ed, &algorithms::ED25519),
        _ => return None,
    })
}
