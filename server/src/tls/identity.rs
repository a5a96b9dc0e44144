//! The identity of a client or peer: the names in the certificate that it presented.

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The names in a verified certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateIdentity {
    /// The subject, as RFC 4514 writes it: `CN=reader,O=example`.
    pub(crate) subject: String,
    pub(crate) common_name: Option<String>,
    /// The DNS names and URIs among the subject's alternative names.
    pub(crate) alt_names: Vec<String>,
    /// Whether the holder is a member of this cluster: the certificate is issued by `tls.peer_ca_file` and contains
    /// `tls.peer_name`, or a separate peer port has accepted it.
    pub(crate) is_peer: bool,
}

impl CertificateIdentity {
    /// Parses a certificate without verifying it. `None` if it is malformed.
    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?;
        let certificate = certificate.tbs_certificate();
        let alternative_names =
            certificate.get_extension::<SubjectAltName>().ok()?.map(|(_, SubjectAltName(names))| names);
        let names = alternative_names.unwrap_or_default().into_iter().filter_map(|name| match name {
            GeneralName::DnsName(name) | GeneralName::UniformResourceIdentifier(name) => Some(name.to_string()),
            _ => None,
        });
        let mut attributes = certificate.subject().iter();
        let common_name = attributes.find(|attribute| attribute.oid == COMMON_NAME);
        let common_name = common_name.and_then(|name| String::from_utf8(name.value.value().to_vec()).ok());
        let subject = certificate.subject().to_string();
        Some(Self { subject, common_name, alt_names: names.collect(), is_peer: false })
    }

    /// Whether one of the alternative names equals `name`, ignoring ASCII case. Wildcards do not match.
    pub(super) fn has_name(&self, name: &str) -> bool {
        self.alt_names.iter().any(|alternative_name| alternative_name.eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for CertificateIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate {:?}", self.subject)?;
        if self.alt_names.is_empty() { Ok(()) } else { write!(f, " for {}", self.alt_names.join(", ")) }
    }
}
