//! The two CAs of a cluster, and the certificates that they issue.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, SystemTime};

use d_engine_common::text;
use d_engine_common::tls::{self, SUPPORTED_KEYS, TrustStore, Usage, pem};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::Certificate;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectKeyIdentifier;
use x509_cert::name::Name;

use super::hosts::Members;
use super::{NewFile, member_id, read};
use crate::certificate::Summary;
use crate::failure::Failure;

/// The name by which members know each other.
pub(super) const PEER_NAME: &str = "peer.d-engine";

const CA_VALIDITY: Duration = Duration::from_hours(3650 * 24);
/// Certificates are valid from this long ago, for a host whose clock is behind.
const CLOCK_SKEW_MAX: Duration = Duration::from_hours(1);

/// For whom a CA issues certificates. With one CA for both, a client's certificate could pass for a member's.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Member,
    Client,
}

impl Role {
    /// The role of the holder whose directory has this name.
    pub(super) fn of(name: &str) -> Self {
        if member_id(name).is_some() { Self::Member } else { Self::Client }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Member => "peer",
            Self::Client => "client",
        }
    }

    pub(super) fn ca_file(self) -> String {
        format!("{}-ca.pem", self.name())
    }

    fn key_file(self) -> String {
        format!("{}-ca.key", self.name())
    }
}

pub(super) struct Holder {
    common_name: String,
    names: Vec<String>,
    key: KeyPair,
}

impl Holder {
    /// With the loopback names, the CLI works on the member's machine with its default endpoint.
    pub(super) fn member(name: &str, members: &Members, id: u32) -> Result<Self, Failure> {
        let host = members.host(id);
        let others = [PEER_NAME, "localhost", "127.0.0.1"].into_iter().filter(|other| *other != host.name);
        let names = std::iter::once(host.name.as_str()).chain(others).map(str::to_owned);
        let names = names.chain(members.stateful_set().into_iter().flat_map(|set| set.host_names())).collect();
        Ok(Self { names, ..Self::client(name)? })
    }

    pub(super) fn client(name: &str) -> Result<Self, Failure> {
        Ok(Self { common_name: name.to_owned(), names: Vec::new(), key: generate_key()? })
    }

    /// The holder of the certificate in `file`, with the key in `key_file`, or else with a new key.
    pub(super) fn read(file: &Path, key_file: Option<&Path>) -> Result<Self, Failure> {
        let (certificate, key) = match key_file {
            Some(key_file) => read_pair(file, key_file)?,
            None => (read_certificates(file)?.swap_remove(0), generate_key()?),
        };
        let Summary { subject, names, .. } = Summary::of(&certificate);
        // Any further part of the subject would be lost.
        let common_name = subject.strip_prefix("CN=").filter(|name| !name.contains([',', '+', '\\']));
        let common_name = common_name.ok_or_else(|| unusable(file, &"d-engine has not issued it"))?.to_owned();
        Ok(Self { common_name, names, key })
    }

    /// In PEM.
    pub(super) fn private_key(&self) -> String {
        self.key.serialize_pem()
    }

    /// The parts of its certificate that do not depend on its role. `end` is in Unix time.
    fn parameters(&self, end: Duration) -> Result<CertificateParams, Failure> {
        let mut parameters = CertificateParams::new(self.names.clone()).map_err(not_issued)?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, &self.common_name);
        parameters.not_before = date_time_ymd(1970, 1, 1) + now().saturating_sub(CLOCK_SKEW_MAX);
        parameters.not_after = date_time_ymd(1970, 1, 1) + end;
        // The default follows from the key, which a renewal keeps.
        parameters.serial_number = Some(SerialNumber::from_slice(&fastrand::u128(1 << 120..1 << 127).to_be_bytes()));
        Ok(parameters)
    }
}

/// A CA with its private key. The user may have replaced it with one that another tool has made.
pub(super) struct Authority {
    role: Role,
    certificate: Certificate,
    key: KeyPair,
    /// The content of its file, which has a second CA during a rotation.
    file: String,
}

impl Authority {
    pub(super) fn generate(role: Role) -> Result<Self, Failure> {
        // With a name of its own, a certificate of another cluster is reported as such, and not as forged.
        let holder = Holder::client(&format!("d-engine {} CA {:08x}", role.name(), fastrand::u32(..)))?;
        let mut parameters = holder.parameters(now() + CA_VALIDITY)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let signed = parameters.self_signed(&holder.key).map_err(not_issued)?;
        let certificate = Certificate::from_der(signed.der()).map_err(not_issued)?;
        Ok(Self { role, certificate, key: holder.key, file: signed.pem() })
    }

    pub(super) fn read(directory: &Path, role: Role) -> Result<Self, Failure> {
        let file = directory.join(role.ca_file());
        let (certificate, key) = read_pair(&file, &directory.join(role.key_file()))?;
        let authority = Self { role, certificate, key, file: read(&file)? };
        if authority.end() <= now() {
            let problem =
                format!("the CA {} has expired: docs/operating/tls.md shows how to replace it", text::path(&file));
            return Err(Failure::Usage(problem));
        }
        Ok(authority)
    }

    pub(super) fn subject(&self) -> &Name {
        self.certificate.tbs_certificate().subject()
    }

    pub(super) fn certificate_file(&self) -> NewFile {
        (self.role.ca_file(), self.file.clone())
    }

    pub(super) fn files(&self) -> [NewFile; 2] {
        [self.certificate_file(), (self.role.key_file(), self.key.serialize_pem())]
    }

    /// Returns a certificate in PEM, which it has verified as a node would.
    pub(super) fn issue(&self, holder: &Holder, valid_for: Duration) -> Result<String, Failure> {
        self.check_subject()?;
        let issued_at = now();
        let mut parameters = holder.parameters(issued_at.saturating_add(valid_for).min(self.end()))?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = match self.role {
            Role::Member => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Role::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        // Python requires it.
        parameters.use_authority_key_identifier_extension = self.key_id().is_some();
        let certificate = parameters.signed_by(&holder.key, &self.issuer()?).map_err(not_issued)?;
        verify(certificate.der(), self.file.as_bytes(), UnixTime::since_unix_epoch(issued_at)).map_err(|problem| {
            let file = self.role.ca_file();
            Failure::Usage(format!(
                "members would reject a certificate from the CA {file}: {problem}; docs/operating/tls.md shows how to \
                 replace a CA"
            ))
        })?;
        Ok(certificate.pem())
    }

    /// Returns a certificate revocation list in PEM.
    pub(super) fn revocation_list(&self, revoked: &Revoked) -> Result<String, Failure> {
        let at = |time: Duration| date_time_ymd(1970, 1, 1) + time;
        let entries = revoked.iter().map(|(serial, time)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: at(*time),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: at(now().saturating_sub(CLOCK_SKEW_MAX)),
            next_update: at(self.end()),
            // It must grow with each list.
            crl_number: SerialNumber::from_slice(&now().as_micros().to_be_bytes()),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: self.key_id().unwrap_or(KeyIdMethod::Sha256),
        };
        list.signed_by(&self.issuer()?).and_then(|list| list.pem()).map_err(not_issued)
    }

    /// In Unix time.
    fn end(&self) -> Duration {
        self.certificate.tbs_certificate().validity().not_after.to_unix_duration()
    }

    /// Tools derive a key identifier in different ways, and OpenSSL finds an issuer only by the one in its certificate.
    fn key_id(&self) -> Option<KeyIdMethod> {
        let (_, SubjectKeyIdentifier(id)) = self.certificate.tbs_certificate().get_extension().ok()??;
        Some(KeyIdMethod::PreSpecified(id.into_bytes().into()))
    }

    /// rcgen writes a name with one value for each attribute, and one attribute in each part.
    fn check_subject(&self) -> Result<(), Failure> {
        let mut seen = BTreeSet::new();
        if self.subject().iter_rdn().all(|part| part.len() == 1) && self.subject().iter().all(|it| seen.insert(it.oid))
        {
            return Ok(());
        }
        Err(Failure::Usage(format!(
            "cannot issue a certificate from the CA {}: its subject `{}` repeats an attribute or joins several with `+`; \
             use a CA with a simpler subject, or issue the certificate with another tool",
            self.role.ca_file(),
            text::visible(&self.subject().to_string())
        )))
    }

    /// rustls finds an issuer only if its name is encoded as in its certificate.
    fn issuer(&self) -> Result<Issuer<'_, &KeyPair>, Failure> {
        let mut parameters = CertificateParams::default();
        parameters.key_identifier_method = self.key_id().unwrap_or(KeyIdMethod::Sha256);
        parameters.distinguished_name = DistinguishedName::new();
        for attribute in self.subject().iter() {
            let text = String::from_utf8_lossy(attribute.value.value()).into_owned();
            let value = match attribute.value.tag() {
                Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(not_issued)?),
                Tag::Ia5String => DnValue::Ia5String(text.try_into().map_err(not_issued)?),
                _ => DnValue::Utf8String(text),
            };
            let oid: Vec<u64> = attribute.oid.arcs().map(u64::from).collect();
            parameters.distinguished_name.push(DnType::from_oid(&oid), value);
        }
        Ok(Issuer::new(parameters, &self.key))
    }
}

/// Serial numbers, with the Unix time at which each was revoked.
pub(super) type Revoked = BTreeMap<Vec<u8>, Duration>;

/// Verifies a certificate as a node with this CA file would. Members are clients of each other, too.
pub(super) fn verify(certificate: &CertificateDer<'_>, ca_file: &[u8], time: UnixTime) -> Result<(), String> {
    let trusted = TrustStore::new(pem::certificates(ca_file).map_err(|error| error.to_string())?);
    let verified = trusted.and_then(|trusted| trusted.verify(certificate, &[], Usage::Client, time));
    verified.map_err(|error| tls::describe(&error))
}

/// The certificates in a file; at least one.
pub(super) fn read_certificates(file: &Path) -> Result<Vec<Certificate>, Failure> {
    let all = pem::certificates(read(file)?.as_bytes()).map_err(|problem| unusable(file, &problem))?;
    all.iter().map(|der| Certificate::from_der(der).map_err(|error| unusable(file, &error))).collect()
}

pub(super) fn public_key(certificate: &Certificate) -> &[u8] {
    certificate.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes()
}

/// The key in `key_file`, and its certificate in `file` that expires last.
fn read_pair(file: &Path, key_file: &Path) -> Result<(Certificate, KeyPair), Failure> {
    let key = pem::private_key(read(key_file)?.as_bytes()).ok().and_then(|key| KeyPair::try_from(&key).ok());
    let problem = format!("it contains no unencrypted private key for {SUPPORTED_KEYS}");
    let key = key.ok_or_else(|| unusable(key_file, &problem))?;
    let own = read_certificates(file)?.into_iter().filter(|found| public_key(found) == key.public_key_raw());
    let certificate = own.max_by_key(|found| found.tbs_certificate().validity().not_after.to_unix_duration());
    Ok((certificate.ok_or_else(|| unusable(key_file, &format!("it is not the key of {}", text::path(file))))?, key))
}

/// Envoy's default curves and older gRPC lack P-384, the default of rcgen.
fn generate_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(not_issued)
}

pub(super) fn unusable(file: &Path, problem: &dyn Display) -> Failure {
    Failure::Usage(format!("cannot use {}: {problem}", text::path(file)))
}

/// In Unix time.
pub(super) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn not_issued(error: impl Display) -> Failure {
    Failure::Stopped(format!("cannot issue a certificate: {error}"))
}
