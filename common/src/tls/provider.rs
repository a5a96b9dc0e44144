//! The rustls crypto provider: `ring`, plus the crate `p521` to verify signatures on the curve P-521, which `ring`
//! lacks.

use std::sync::LazyLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};

/// ECDSA on P-521 with each digest that a CA may sign with. A TLS handshake uses only the first.
static P521_ALGORITHMS: [&dyn SignatureVerificationAlgorithm; 3] = [
    &EcdsaP521 { digest: &SHA512, signature_id: alg_id::ECDSA_SHA512 },
    &EcdsaP521 { digest: &SHA384, signature_id: alg_id::ECDSA_SHA384 },
    &EcdsaP521 { digest: &SHA256, signature_id: alg_id::ECDSA_SHA256 },
];

/// The algorithms of every TLS connection, so that servers and clients accept the same certificates.
pub static CRYPTO_PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| {
    #[allow(deprecated, reason = "rustls 0.23.48 advises against ring, which a program builds without further tools")]
    let ring = rustls::crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    let (mut all, mut mapping) = (all.to_vec(), mapping.to_vec());
    all.extend(P521_ALGORITHMS);
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &P521_ALGORITHMS[..1]));
    let algorithms = WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() };
    CryptoProvider { signature_verification_algorithms: algorithms, ..ring }
});

#[derive(Debug)]
struct EcdsaP521 {
    digest: &'static digest::Algorithm,
    signature_id: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for EcdsaP521 {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.digest, message);
        VerifyingKey::from_sec1_bytes(public_key)
            .and_then(|key| key.verify_prehash(hash.as_ref(), &Signature::from_der(signature)?))
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature_id
    }
}
