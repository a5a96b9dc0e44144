//! Keys and signatures come from `openssl`, so that the code under test is not checked against itself.

use std::path::PathBuf;
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use futures_util::FutureExt;
use serde_json::json;
use x509_cert::der::Decode;
use x509_cert::der::asn1::UintRef;

use super::*;

const NOW: u64 = 1_800_000_000;

/// A key pair in a directory of its own.
struct Signer(tempfile::TempDir);

impl Signer {
    fn new(algorithm: &str) -> Self {
        let signer = Self(tempfile::tempdir().unwrap());
        let kind = match algorithm {
            "ES256" => "EC -pkeyopt ec_paramgen_curve:P-256",
            "ES384" => "EC -pkeyopt ec_paramgen_curve:P-384",
            "ES512" => "EC -pkeyopt ec_paramgen_curve:P-521",
            "EdDSA" => "ED25519",
            _ => "RSA",
        };
        signer.openssl(&format!("genpkey -out key -algorithm {kind}"));
        signer.openssl("pkey -in key -pubout -out public");
        signer
    }

    fn openssl(&self, arguments: &str) -> Vec<u8> {
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "openssl {arguments}: {output:?}");
        output.stdout
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("public")
    }

    fn public(&self) -> String {
        String::from_utf8(self.openssl("pkey -in key -pubout")).unwrap()
    }

    fn jwt_verifier(&self) -> JwtVerifier {
        JwtVerifier::load(&self.file(), &AccessConfig::default(), FileIoGate::default()).unwrap()
    }

    fn sign(&self, algorithm: &str, claims: &Value) -> String {
        let message = message(&json!({ "alg": algorithm }), claims);
        std::fs::write(self.0.path().join("message"), &message).unwrap();
        let (family, bits) = algorithm.split_at(2);
        let pss = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
        let mut signature = self.openssl(&match family {
            "Ed" => "pkeyutl -sign -inkey key -rawin -in message".to_owned(),
            "PS" => format!("dgst -sha{bits} -sign key {pss} message"),
            _ => format!("dgst -sha{bits} -sign key message"),
        });
        if family == "ES" {
            // openssl writes the two numbers in DER, and a JWT has them at a fixed width.
            let width = if bits == "512" { 66 } else { bits.parse::<usize>().unwrap() / 8 };
            let padded = |number: &UintRef<'_>| [&vec![0; width - number.as_bytes().len()], number.as_bytes()].concat();
            signature = Vec::<UintRef<'_>>::from_der(&signature).unwrap().iter().flat_map(padded).collect();
        }
        format!("{message}.{}", BASE64.encode(signature))
    }
}

fn message(header: &Value, claims: &Value) -> String {
    format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()))
}

fn claims() -> Value {
    json!({ "username": "app", "exp": NOW + 600 })
}

fn with(mut claims: Value, name: &str, value: Value) -> Value {
    claims[name] = value;
    claims
}

fn check(verifier: &JwtVerifier, token: &str) -> Result<(), JwtRejection> {
    verifier.verify(token)?.check_at(NOW)
}

#[test]
fn every_algorithm_accepts_only_the_signed_claims_and_the_right_key() {
    let rsa = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    for algorithms in [&rsa[..], &["ES256"], &["ES384"], &["ES512"], &["EdDSA"]] {
        let (signer, stranger) = (Signer::new(algorithms[0]), Signer::new(algorithms[0]));
        let verifier = signer.jwt_verifier();
        for algorithm in algorithms {
            let token = signer.sign(algorithm, &claims());
            assert_eq!(check(&verifier, &token), Ok(()), "{algorithm}");
            assert_eq!(
                check(&verifier, &stranger.sign(algorithm, &claims())),
                Err(JwtRejection::Signature),
                "{algorithm}"
            );
            let as_root = message(&json!({ "alg": algorithm }), &with(claims(), "username", json!("root")));
            for signature in [token.rsplit('.').next().unwrap(), ""] {
                assert_eq!(
                    check(&verifier, &format!("{as_root}.{signature}")),
                    Err(JwtRejection::Signature),
                    "{algorithm}"
                );
            }
        }
    }
}

#[test]
fn a_certificate_verifies_tokens_whatever_algorithm_its_ca_uses() {
    let signers = ["RS256", "ES256", "ES512", "EdDSA"].map(|algorithm| (algorithm, Signer::new(algorithm)));
    for (ca_algorithm, ca) in &signers {
        for (algorithm, signer) in signers.iter().filter(|(algorithm, _)| algorithm != ca_algorithm) {
            std::fs::write(ca.0.path().join("subject"), signer.public()).unwrap();
            ca.openssl("x509 -new -subj /CN=idp -key key -force_pubkey subject -out public");
            let verifier = ca.jwt_verifier();
            assert_eq!(check(&verifier, &signer.sign(algorithm, &claims())), Ok(()), "{algorithm} by {ca_algorithm}");
            assert_eq!(check(&verifier, &ca.sign(ca_algorithm, &claims())), Err(JwtRejection::Signature));
        }
    }
}

#[test]
fn tokens_without_a_public_key_signature_are_rejected() {
    let signer = Signer::new("ES256");
    let verifier = signer.jwt_verifier();
    let hmac = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, signer.public().as_bytes());
    for algorithm in ["none", "HS256"] {
        let message = message(&json!({ "alg": algorithm }), &claims());
        let token = format!("{message}.{}", BASE64.encode(aws_lc_rs::hmac::sign(&hmac, message.as_bytes())));
        assert_eq!(check(&verifier, &token), Err(JwtRejection::Algorithm { found: format!("{algorithm:?}") }));
    }
    assert_eq!(check(&verifier, "a.b.c"), Err(JwtRejection::Malformed));
    let critical = message(&json!({ "alg": "ES512", "crit": ["x"], "x": 1 }), &claims());
    assert_eq!(check(&verifier, &format!("{critical}.")), Err(JwtRejection::Extension));
}

#[test]
fn a_token_is_valid_from_nbf_to_exp_with_a_minute_of_leeway() {
    let signer = Signer::new("ES256");
    let verifier = signer.jwt_verifier();
    for (claim, value, expected) in [
        ("exp", json!(NOW - 60), Ok(())),
        ("exp", json!(NOW - 61), Err(JwtRejection::Expired { seconds: 61 })),
        ("exp", json!(1_800_000_000.5), Ok(())),
        ("exp", json!(u64::MAX), Ok(())),
        ("exp", Value::Null, Err(JwtRejection::NoExpiry)),
        ("exp", json!("never"), Err(JwtRejection::NotANumber { claim: "exp" })),
        ("nbf", json!(NOW + 60), Ok(())),
        ("nbf", json!(NOW + 61), Err(JwtRejection::NotYetValid { seconds: 61 })),
        // CVE-2026-25537: a claim of the wrong type was treated as absent.
        ("nbf", json!("99999999999"), Err(JwtRejection::NotANumber { claim: "nbf" })),
        ("revision", json!("1"), Err(JwtRejection::NotANumber { claim: "revision" })),
        ("username", json!(7), Err(JwtRejection::NoUser { claim: "username".to_owned() })),
    ] {
        let claims = with(claims(), claim, value);
        assert_eq!(check(&verifier, &signer.sign("ES256", &claims)), expected, "{claims}");
    }
}

#[test]
fn a_revision_may_be_written_as_a_float() {
    let signer = Signer::new("ES256");
    for revision in [json!(1), json!(1.0)] {
        let token = signer.sign("ES256", &with(claims(), "revision", revision));
        assert_eq!(signer.jwt_verifier().verify(&token).unwrap().revision, Some(1));
    }
}

#[test]
fn audience_and_issuer_must_match_if_they_are_configured() {
    let signer = Signer::new("ES256");
    let (jwt_audience, jwt_issuer) = (Some("d-engine".to_owned()), Some("idp".to_owned()));
    let config = AccessConfig { jwt_audience, jwt_issuer, ..AccessConfig::default() };
    let strict = JwtVerifier::load(&signer.file(), &config, FileIoGate::default()).unwrap();
    let audience = |found: &str| Err(JwtRejection::Audience { found: found.to_owned() });
    let issuer = |found: &str| Err(JwtRejection::Issuer { found: found.to_owned() });
    for (mut claims, expected) in [
        (json!({ "aud": "d-engine", "iss": "idp" }), Ok(())),
        (json!({ "aud": ["wiki", "d-engine"], "iss": "idp" }), Ok(())),
        (json!({ "aud": "wiki", "iss": "idp" }), audience("\"wiki\"")),
        (json!({ "aud": [], "iss": "idp" }), audience("[]")),
        (json!({ "aud": 7, "iss": "idp" }), audience("7")),
        (json!({ "iss": "idp" }), audience("missing")),
        (json!({ "aud": "d-engine", "iss": "other" }), issuer("\"other\"")),
        (json!({ "aud": "d-engine" }), issuer("missing")),
    ] {
        claims = with(with(claims, "username", json!("app")), "exp", json!(NOW));
        let token = signer.sign("ES256", &claims);
        assert_eq!(check(&strict, &token), expected, "{claims}");
    }
}

#[test]
fn a_token_with_an_audience_is_rejected_while_none_is_configured() {
    let signer = Signer::new("ES256");
    let check_with = |claim, value| check(&signer.jwt_verifier(), &signer.sign("ES256", &with(claims(), claim, value)));
    for audience in [json!("wiki"), json!(["wiki"]), json!(["", "wiki"]), json!(7)] {
        let found = audience.to_string();
        assert_eq!(check_with("aud", audience), Err(JwtRejection::NoAudienceConfigured { found }));
    }
    for unset in [json!(null), json!(""), json!([]), json!([""])] {
        assert_eq!(check_with("aud", unset), Ok(()));
    }
    assert_eq!(check_with("iss", json!("any")), Ok(()));
}

#[test]
fn keys_are_read_in_every_usual_form_but_a_private_key_is_not() {
    let signer = Signer::new("RS256");
    let token = signer.sign("RS256", &claims());
    let windows = format!("\u{feff}# ours\n{}", signer.public()).replace('\n', "\r\n");
    for contents in [
        signer.openssl("rsa -in key -RSAPublicKey_out"),
        signer.openssl("req -x509 -key key -subj /CN=idp"),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        (Signer::new("ES256").public().trim().to_owned() + &signer.public()).into_bytes(),
    ] {
        std::fs::write(signer.file(), contents).unwrap();
        assert_eq!(check(&signer.jwt_verifier(), &token), Ok(()));
    }
    let load = |path: &Path| JwtVerifier::load(path, &AccessConfig::default(), FileIoGate::default()).err().unwrap();
    assert!(matches!(load(&signer.0.path().join("key")), KeyFileError::NoKey));
    let corrupt = "-----BEGIN PUBLIC KEY-----\nAQ==\n-----END PUBLIC KEY-----\n";
    std::fs::write(signer.file(), signer.public() + corrupt).unwrap();
    assert!(matches!(load(&signer.file()), KeyFileError::Invalid(_)));
    assert!(matches!(load(Path::new("/dev/zero")), KeyFileError::TooLarge));
}

#[test]
fn an_added_key_is_trusted_at_once() {
    let (old, new) = (Signer::new("ES256"), Signer::new("ES256"));
    let verifier = old.jwt_verifier();
    std::fs::write(old.file(), old.public() + &new.public()).unwrap();
    assert_eq!(check(&verifier, &new.sign("ES256", &claims())), Ok(()));
}

#[test]
fn a_removed_key_invalidates_tokens_that_were_verified_before() {
    let (old, new) = (Signer::new("ES256"), Signer::new("ES256"));
    let token = old.sign("ES256", &claims());
    let verifier = old.jwt_verifier();
    let verified = verifier.verify(&token).unwrap();
    for contents in [Some(new.public()), Some(String::new()), Some(format!("# {}", old.public())), None] {
        match &contents {
            Some(contents) => std::fs::write(old.file(), contents).unwrap(),
            None => std::fs::remove_file(old.file()).unwrap(),
        }
        let _ = verifier.keys.reload();
        assert_eq!(verified.check_at(NOW), Err(JwtRejection::KeyRemoved), "{contents:?}");
        assert_eq!(check(&verifier, &token), Err(JwtRejection::Signature), "{contents:?}");
        assert!(verified.key_removed().now_or_never().is_some());
        assert!(verified.key_removed().now_or_never().is_none(), "a removal is reported once");

        std::fs::write(old.file(), old.public()).unwrap();
        verifier.keys.reload().unwrap();
        assert_eq!(verified.check_at(NOW), Ok(()));
        assert!(verified.key_removed().now_or_never().is_none());
    }
}
