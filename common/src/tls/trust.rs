//! Decides for whom the certificates of a CA file vouch, on servers and on clients alike.
//!
//! rustls keeps only the name and the key of a trusted certificate. It would let a listed client certificate issue
//! others, and a CA never expire. As in Go and OpenSSL, a certificate here vouches for others only if it is a CA, and
//! only within its dates. Any listed certificate vouches for itself.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_cert::der::asn1::Any;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{DateTime, Decode, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage};
use x509_cert::name::Name;
use x509_cert::time::{Time, Validity};

use super::{CRYPTO_PROVIDER, is_ca_certificate};
use crate::text;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The side that accepts the connection.
    Server,
    /// The side that opens the connection.
    Client,
}

/// Why the listed certificate that has signed a chain does not vouch for it. The text calls the chain "it".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssuerProblem {
    /// The issuer vouches only for itself.
    #[error("its issuer is in the CA file, but is not a CA (`basicConstraints=CA:TRUE`, `keyUsage=keyCertSign`)")]
    NotCa,
    /// The CA with this subject has expired.
    #[error("its CA `{0}` expired at {1}")]
    Expired(String, Time),
    /// The CA with this subject is not valid yet.
    #[error("its CA `{0}` is not valid before {1}")]
    NotValidYet(String, Time),
}

impl IssuerProblem {
    /// The problem inside an error of [`TrustStore::verify`], if that is its cause.
    #[must_use]
    pub fn of(error: &CertificateError) -> Option<&Self> {
        let CertificateError::Other(OtherError(cause)) = error else { return None };
        cause.downcast_ref()
    }
}

/// The certificates of one or more CA files.
#[derive(Clone, Debug, Default)]
pub struct TrustStore(Vec<Trusted>);

#[derive(Clone, Debug)]
struct Trusted {
    der: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    subject: String,
    is_ca: bool,
    validity: Validity,
}

impl TrustStore {
    /// Trusts these certificates.
    ///
    /// # Errors
    /// When one of them is malformed.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let trusted = certificates.into_iter().map(Trusted::parse).collect::<Option<_>>();
        Ok(Self(trusted.ok_or(CertificateError::BadEncoding)?))
    }

    /// Also trusts the certificates of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }

    /// Whether no certificate is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The subjects of the certificates, by which a client chooses its own.
    #[must_use]
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.0.iter().map(|trusted| DistinguishedName::in_sequence(&trusted.anchor.subject)).collect()
    }

    /// Verifies a chain, except for the names in it.
    ///
    /// # Errors
    /// Why the chain is rejected, which may be an [`IssuerProblem`].
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let chain = Chain { leaf, intermediates, usage, now };
        let cas = || self.0.iter().filter(|trusted| trusted.is_ca);
        let Err(error) = chain.verify(cas().filter(|ca| ca.is_valid_at(now))) else { return Ok(()) };
        if let Some(itself) = self.0.iter().find(|trusted| trusted.der == *leaf) {
            return match chain.verify([itself]) {
                // webpki checks a certificate's dates before it reports either of these errors. A test would fail if
                // that order changed. `openssl req -x509` marks a server's self-signed certificate as a CA.
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Ok(()),
                Err(Error::InvalidCertificate(error)) if usage == Usage::Server && is_ca_certificate(&error) => Ok(()),
                result => result,
            };
        }
        // The chain is rejected. The rest only looks for a better reason than "unknown issuer".
        let problem = match cas().find(|ca| !ca.is_valid_at(now) && chain.verify([*ca]).is_ok()) {
            Some(Trusted { subject, validity, .. }) if seconds(validity.not_after) < now.as_secs() => {
                IssuerProblem::Expired(subject.clone(), validity.not_after)
            }
            Some(Trusted { subject, validity, .. }) => IssuerProblem::NotValidYet(subject.clone(), validity.not_before),
            None if chain.verify(self.0.iter().filter(|trusted| !trusted.is_ca)).is_ok() => IssuerProblem::NotCa,
            None => return Err(error),
        };
        Err(CertificateError::Other(OtherError(Arc::new(problem))).into())
    }
}

impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, Usage::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &CRYPTO_PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &CRYPTO_PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        CRYPTO_PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

impl Trusted {
    /// Decodes only the fields that decide on trust. `x509_cert::Certificate` rejects CAs that OpenSSL and Go accept,
    /// such as one with a serial number of 32 bytes, and one of those would make a whole bundle unusable.
    fn parse(der: CertificateDer<'static>) -> Option<Self> {
        let anchor = webpki::anchor_from_trusted_cert(&der).ok()?.to_owned();
        let fields: Vec<Any> = Vec::<Any>::from_der(&der).ok()?.first()?.decode_as().ok()?;
        let optional =
            |number| fields.iter().find(|field| field.tag() == Tag::ContextSpecific { constructed: true, number });
        let (version, extensions) = (optional(TagNumber(0)), optional(TagNumber(3)));
        let [_serial, _algorithm, issuer, validity, subject, ..] = &fields[usize::from(version.is_some())..] else {
            return None;
        };
        let is_ca = match extensions {
            Some(extensions) => may_issue(&Extensions::from_der(extensions.value()).ok()?),
            // Version 1 has no extensions. OpenSSL takes such a certificate for a CA if it is its own issuer.
            None => version.is_none() && subject == issuer,
        };
        let [not_before, not_after] = <[Any; 2]>::try_from(validity.decode_as::<Vec<Any>>().ok()?).ok()?;
        let validity = Validity::new(time(&not_before)?, time(&not_after)?);
        let subject = Name::from_der(&subject.to_der().ok()?).map(|name| text::visible(&name.to_string()));
        Some(Self { der, anchor, subject: subject.unwrap_or_default(), is_ca, validity })
    }

    fn is_valid_at(&self, now: UnixTime) -> bool {
        (seconds(self.validity.not_before)..=seconds(self.validity.not_after)).contains(&now.as_secs())
    }
}

fn seconds(time: Time) -> u64 {
    time.to_unix_duration().as_secs()
}

/// A time before 1970, which `Time` cannot hold, counts as the start of that year.
fn time(field: &Any) -> Option<Time> {
    let epoch = || Some(Time::GeneralTime(DateTime::new(1970, 1, 1, 0, 0, 0).ok()?.into()));
    Time::from_der(&field.to_der().ok()?).ok().or_else(epoch)
}

/// Whether these are the extensions of a CA, by RFC 5280, sections 4.2.1.3 and 4.2.1.9.
fn may_issue(extensions: &Extensions) -> bool {
    let value = |id| extensions.iter().find(|found| found.extn_id == id).map(|found| found.extn_value.as_bytes());
    // Only the first field is read, because `BasicConstraints` cannot hold a path length above 255.
    let fields = value(BasicConstraints::OID).and_then(|constraints| Vec::<Any>::from_der(constraints).ok());
    let is_ca = fields.is_some_and(|fields| fields.first().is_some_and(|ca| ca.decode_as() == Ok(true)));
    let usage = value(KeyUsage::OID).and_then(|usage| KeyUsage::from_der(usage).ok());
    is_ca && usage.is_none_or(|usage| usage.key_cert_sign())
}

/// A presented chain, and what it must be valid for.
struct Chain<'a> {
    leaf: &'a CertificateDer<'a>,
    intermediates: &'a [CertificateDer<'a>],
    usage: Usage,
    now: UnixTime,
}

impl Chain<'_> {
    /// Verifies the chain as if all `issuers` were valid CAs.
    fn verify<'a>(&self, issuers: impl IntoIterator<Item = &'a Trusted>) -> Result<(), Error> {
        let roots: RootCertStore = issuers.into_iter().map(|trusted| trusted.anchor.clone()).collect();
        if self.usage == Usage::Server {
            let (leaf, algorithms) =
                (ParsedCertificate::try_from(self.leaf)?, CRYPTO_PROVIDER.signature_verification_algorithms.all);
            return verify_server_cert_signed_by_trust_anchor(&leaf, &roots, self.intermediates, self.now, algorithms);
        }
        // rustls has no such function for clients. Its builder fails only without an issuer.
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(CRYPTO_PROVIDER.clone()));
        let verifier = builder.build().map_err(|_| CertificateError::UnknownIssuer)?;
        verifier.verify_client_cert(self.leaf, self.intermediates, self.now).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{
        CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
    };

    use super::*;
    use crate::tls::describe;

    const CA: IsCa = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    const BOTH: [Usage; 2] = [Usage::Server, Usage::Client];

    struct Subject(CertificateParams, KeyPair);

    impl Subject {
        fn new(name: &str, is_ca: IsCa) -> Self {
            let mut parameters = CertificateParams::default();
            parameters.distinguished_name.push(DnType::CommonName, name);
            parameters.is_ca = is_ca;
            Self(parameters, KeyPair::generate().unwrap())
        }

        fn issued_by(&self, issuer: &Self) -> CertificateDer<'static> {
            self.0.signed_by(&self.1, &Issuer::new(issuer.0.clone(), &issuer.1)).unwrap().into()
        }
    }

    /// Verifies `leaf` at the start of `year`.
    fn verify(trusted: &TrustStore, leaf: &CertificateDer<'_>, usage: Usage, year: i32) -> Result<(), String> {
        let now = Duration::from_secs(date_time_ymd(year, 1, 1).unix_timestamp().unsigned_abs());
        trusted.verify(leaf, &[], usage, UnixTime::since_unix_epoch(now)).map_err(|error| describe(&error))
    }

    #[test]
    fn certificate_that_is_no_ca_vouches_for_no_other() {
        let mut may_not_sign = Subject::new("alice", CA);
        may_not_sign.0.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        for alice in [Subject::new("alice", IsCa::ExplicitNoCa), Subject::new("alice", IsCa::NoCa), may_not_sign] {
            let trusted = TrustStore::new(vec![alice.issued_by(&alice)]).unwrap();
            // A certificate with the name of the listed one is another certificate, too.
            for (name, usage) in ["root", "alice"].into_iter().flat_map(|name| BOTH.map(|usage| (name, usage))) {
                let leaf = Subject::new(name, IsCa::NoCa).issued_by(&alice);
                assert_eq!(verify(&trusted, &leaf, usage, 2030), Err(IssuerProblem::NotCa.to_string()));
            }
        }
    }

    #[test]
    fn listed_certificate_vouches_for_itself_within_its_dates_and_usage() {
        let mut alice = Subject::new("alice", IsCa::ExplicitNoCa);
        alice.0.not_after = date_time_ymd(2031, 1, 1);
        alice.0.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        for leaf in [alice.issued_by(&alice), alice.issued_by(&Subject::new("unlisted", CA))] {
            let trusted = TrustStore::new(vec![leaf.clone()]).unwrap();
            assert_eq!(verify(&trusted, &leaf, Usage::Client, 2030), Ok(()));
            assert!(verify(&trusted, &leaf, Usage::Client, 2032).unwrap_err().contains("expired"));
            assert!(verify(&trusted, &leaf, Usage::Server, 2030).unwrap_err().contains("extended key usage"));
        }
    }

    #[test]
    fn ca_with_long_serial_number_or_start_before_1970_vouches_within_its_dates() {
        let (mut long, mut early) = (Subject::new("long", CA), Subject::new("early", CA));
        long.0.serial_number = Some(rcgen::SerialNumber::from_slice(&[7; 32]));
        early.0.not_before = date_time_ymd(1969, 12, 31);
        for mut ca in [long, early] {
            ca.0.not_after = date_time_ymd(2031, 1, 1);
            let leaf = Subject::new("leaf", IsCa::NoCa).issued_by(&ca);
            let trusted = TrustStore::new(vec![ca.issued_by(&ca)]).unwrap();
            assert_eq!(BOTH.map(|usage| verify(&trusted, &leaf, usage, 2030)), [Ok(()), Ok(())]);
            assert!(verify(&trusted, &leaf, Usage::Client, 2032).unwrap_err().contains("expired at 2031"));
        }
    }

    #[test]
    fn ca_vouches_only_within_its_dates_unless_it_is_renewed() {
        let mut ca = Subject::new("ca", CA);
        (ca.0.not_before, ca.0.not_after) = (date_time_ymd(2029, 1, 1), date_time_ymd(2031, 1, 1));
        let leaf = Subject::new("leaf", IsCa::NoCa).issued_by(&ca);
        let mut trusted = TrustStore::new(vec![ca.issued_by(&ca)]).unwrap();
        for usage in BOTH {
            let [early, valid, late] = [2028, 2030, 2032].map(|year| verify(&trusted, &leaf, usage, year));
            assert_eq!(early.unwrap_err(), "its CA `CN=ca` is not valid before 2029-01-01T00:00:00Z");
            assert_eq!(valid, Ok(()));
            assert_eq!(late.unwrap_err(), "its CA `CN=ca` expired at 2031-01-01T00:00:00Z");
        }
        ca.0.not_after = date_time_ymd(2040, 1, 1);
        trusted.extend(&TrustStore::new(vec![ca.issued_by(&ca)]).unwrap());
        assert_eq!(BOTH.map(|usage| verify(&trusted, &leaf, usage, 2032)), [Ok(()), Ok(())]);
    }
}
