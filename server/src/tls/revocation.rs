//! Rejects the certificates on a port's certificate revocation lists (CRLs).
//!
//! rustls applies a list only if its issuer's name is byte for byte that of the certificate's issuer. So rustls would
//! ignore the list that cfssl writes for a CA created with OpenSSL. It would also reject every certificate of a new CA
//! that has the name of the old CA. This module therefore checks the lists itself. As in etcd, it matches certificates
//! by serial number, and trusts the CRL file as it trusts the CA file: a list needs no valid signature, and does not
//! expire.

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;

use d_engine_common::tls::pem::{self, PemError};
use d_engine_common::tls::{CRYPTO_PROVIDER, TrustStore, Usage};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::crl::TbsCertList;
use x509_cert::der::Decode;
use x509_cert::der::asn1::OctetString;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier};
use x509_cert::name::Name;
use x509_cert::{Certificate, TbsCertificate};

use super::rejection::record_client_certificate;
use crate::config::ClientAuth;

/// A serial number of at least this length is taken to be random, and thus unique among all CAs. A shorter one may come
/// from a counter, so it is revoked only if the issuer's name matches too.
const RANDOM_SERIAL_BYTES_MIN: usize = 8;

#[derive(Debug, Default)]
pub(super) struct RevocationLists(Vec<Crl>);

impl RevocationLists {
    /// Reads one list in DER, or any number in PEM.
    pub(super) fn parse(file: &[u8]) -> Result<Self, PemError> {
        Ok(Self(pem::revocation_lists(file)?.iter().map(|list| Crl::new(&list.tbs_cert_list)).collect()))
    }

    /// The name of the first list issuer that is not among the `trusted` CAs.
    pub(super) fn untrusted_issuer<'a>(&self, trusted: impl Iterator<Item = CertificateDer<'a>>) -> Option<String> {
        let trusted = trusted.filter_map(|ca| Certificate::from_der(&ca).ok());
        let trusted: Vec<_> = trusted.map(|ca| CaIdentity::subject_of(ca.tbs_certificate())).collect();
        let untrusted = self.0.iter().find(|list| !trusted.iter().any(|ca| list.issuer.matches(ca)))?;
        Some(untrusted.issuer.name.to_string())
    }

    /// Fails if the certificate or one of its intermediate CAs is on a list.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        if self.0.is_empty() {
            return Ok(());
        }
        for certificate in iter::once(leaf).chain(intermediates) {
            let certificate = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
            if self.0.iter().any(|list| list.revokes(certificate.tbs_certificate())) {
                return Err(CertificateError::Revoked);
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Crl {
    issuer: CaIdentity,
    serials: BTreeSet<Vec<u8>>,
}

impl Crl {
    fn new(list: &TbsCertList) -> Self {
        let revoked = list.revoked_certificates.iter().flatten();
        Self {
            issuer: CaIdentity::issuer_of(list),
            serials: revoked.map(|entry| entry.serial_number.as_bytes().to_vec()).collect(),
        }
    }

    fn revokes(&self, certificate: &TbsCertificate) -> bool {
        let serial = certificate.serial_number().as_bytes();
        // Compares names, not key identifiers, which may change when a CA's certificate is renewed.
        let has_same_issuer = || self.issuer.may_have_name(certificate.issuer());
        self.serials.contains(serial) && (serial.len() >= RANDOM_SERIAL_BYTES_MIN || has_same_issuer())
    }
}

#[derive(Debug)]
struct CaIdentity {
    name: Name,
    key_id: Option<OctetString>,
}

impl CaIdentity {
    fn issuer_of(list: &TbsCertList) -> Self {
        let extension = list.crl_extensions.iter().flatten().find(|found| found.extn_id == AuthorityKeyIdentifier::OID);
        let identifier = extension.and_then(|found| AuthorityKeyIdentifier::from_der(found.extn_value.as_bytes()).ok());
        Self { name: list.issuer.clone(), key_id: identifier.and_then(|identifier| identifier.key_identifier) }
    }

    fn subject_of(ca: &TbsCertificate) -> Self {
        let key_id = ca.get_extension::<SubjectKeyIdentifier>().ok().flatten().map(|(_, SubjectKeyIdentifier(id))| id);
        Self { name: ca.subject().clone(), key_id }
    }

    /// Whether this issuer of a list may be the CA with this name. Go's library, which cfssl uses, changes the string
    /// types and the order of the attributes, and drops those that it does not know, such as the email address. So the
    /// list's attributes only have to be a subset of the CA's.
    fn may_have_name(&self, name: &Name) -> bool {
        let attributes = |name: &Name| -> BTreeSet<String> {
            name.iter().map(|attribute| attribute.to_string().to_lowercase()).collect()
        };
        attributes(&self.name).is_subset(&attributes(name))
    }

    /// Whether this issuer of a list may be the CA `other`. Key identifiers are compared only if both have one.
    fn matches(&self, other: &Self) -> bool {
        let mut key_ids = self.key_id.iter().zip(&other.key_id);
        self.may_have_name(&other.name) && key_ids.all(|(one, other)| one == other)
    }
}

/// Accepts a chain for which a trusted certificate vouches, unless the chain has a revoked certificate.
#[derive(Debug)]
pub(super) struct Verifier {
    trusted: TrustStore,
    subjects: Vec<DistinguishedName>,
    lists: Arc<RevocationLists>,
    client_auth: ClientAuth,
}

impl Verifier {
    pub(super) fn new(trusted: &TrustStore, lists: &Arc<RevocationLists>, client_auth: ClientAuth) -> Arc<Self> {
        Arc::new(Self { trusted: trusted.clone(), subjects: trusted.subjects(), lists: Arc::clone(lists), client_auth })
    }
}

/// Implements the methods for the handshake's signature, which client and server verifiers both have.
macro_rules! verify_signatures {
    ($($method:ident),*) => {
        $(fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            rustls::crypto::$method(message, certificate, signature, &CRYPTO_PROVIDER.signature_verification_algorithms)
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            CRYPTO_PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}
pub(super) use verify_signatures;

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        record_client_certificate(leaf);
        self.trusted.verify(leaf, intermediates, Usage::Client, now)?;
        self.lists.check(leaf, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    verify_signatures!(verify_tls12_signature, verify_tls13_signature);
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.trusted.verify_server_cert(leaf, intermediates, name, ocsp_response, now)?;
        self.lists.check(leaf, intermediates)?;
        Ok(verified)
    }

    verify_signatures!(verify_tls12_signature, verify_tls13_signature);
}
