//! The two CAs of a cluster, and the certificates that they issue.

use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, SystemTime};

use d_engine_common::{text, tls};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber, date_time_ymd,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::hosts::Host;
use super::{NewFile, read};
use crate::cert::show::Summary;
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

/// Whom a certificate identifies.
pub(super) struct Holder {
    common_name: String,
    /// Host names and IP addresses.
    names: Vec<String>,
    key: KeyPair,
}

impl Holder {
    /// With the loopback names, the CLI works on the member's machine with its default endpoint.
    pub(super) fn member(name: &str, host: &Host) -> Result<Self, Failure> {
        let others = [PEER_NAME, "localhost", "127.0.0.1"].into_iter().filter(|other| *other != host.name);
        let names = std::iter::once(host.name.as_str()).chain(others).map(str::to_owned).collect();
        Ok(Self { names, ..Self::client(name)? })
    }

    pub(super) fn client(name: &str) -> Result<Self, Failure> {
        Ok(Self { common_name: name.to_owned(), names: Vec::new(), key: KeyPair::generate().map_err(not_issued)? })
    }

    /// The holder of an existing certificate.
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self, Failure> {
        Ok(Self::read_with_summary(certificate, key)?.0)
    }

    fn read_with_summary(certificate_file: &Path, key_file: &Path) -> Result<(Self, Summary), Failure> {
        let unusable =
            |path, problem: &dyn Display| Failure::Usage(format!("cannot use {}: {problem}", text::path(path)));
        let chain = tls::certificates(read(certificate_file)?.as_bytes());
        let chain = chain.map_err(|problem| unusable(certificate_file, &problem))?;
        let certificate = Certificate::from_der(&chain[0]).map_err(|error| unusable(certificate_file, &error))?;
        let key = KeyPair::from_pem(&read(key_file)?);
        let key = key.map_err(|_| unusable(key_file, &"it contains no unencrypted private key in PKCS #8"))?;
        if key.public_key_raw() != certificate.tbs_certificate.subject_public_key_info.subject_public_key.raw_bytes() {
            return Err(unusable(key_file, &format!("it is not the key of {}", text::path(certificate_file))));
        }
        let summary = Summary::of(&certificate);
        // Any further part of the subject would be lost, or would not be in the issuer's name.
        let common_name = summary.subject.strip_prefix("CN=").filter(|name| !name.contains([',', '+', '\\']));
        let common_name =
            common_name.ok_or_else(|| unusable(certificate_file, &"d-engine has not issued it"))?.to_owned();
        Ok((Self { common_name, names: summary.names.clone(), key }, summary))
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

/// A CA with its private key.
pub(super) struct Authority {
    role: Role,
    holder: Holder,
    /// In PEM.
    certificate: String,
    /// In Unix time.
    end: Duration,
}

impl Authority {
    pub(super) fn generate(role: Role) -> Result<Self, Failure> {
        // With a name of its own, a certificate of another cluster is reported as such, and not as forged.
        let holder = Holder::client(&format!("d-engine {} CA {:08x}", role.name(), fastrand::u32(..)))?;
        let end = now() + CA_VALIDITY;
        let mut parameters = holder.parameters(end)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters.self_signed(&holder.key).map_err(not_issued)?.pem();
        Ok(Self { role, holder, certificate, end })
    }

    pub(super) fn read(directory: &Path, role: Role) -> Result<Self, Failure> {
        let file = directory.join(role.ca_file());
        let (holder, summary) = Holder::read_with_summary(&file, &directory.join(role.key_file()))?;
        let end = summary.not_after.as_duration().unsigned_abs();
        if end <= now() {
            let problem =
                format!("the CA {} has expired: docs/operating/tls.md shows how to replace it", text::path(&file));
            return Err(Failure::Usage(problem));
        }
        Ok(Self { role, holder, certificate: read(&file)?, end })
    }

    pub(super) fn certificate_file(&self) -> NewFile {
        (self.role.ca_file(), self.certificate.clone())
    }

    pub(super) fn files(&self) -> [NewFile; 2] {
        [self.certificate_file(), (self.role.key_file(), self.holder.private_key())]
    }

    /// Returns a certificate in PEM.
    pub(super) fn issue(&self, holder: &Holder, valid_for: Duration) -> Result<String, Failure> {
        let mut parameters = holder.parameters(now().saturating_add(valid_for).min(self.end))?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = match self.role {
            Role::Member => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Role::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        // Python requires it.
        parameters.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(self.holder.parameters(self.end)?, &self.holder.key);
        Ok(parameters.signed_by(&holder.key, &issuer).map_err(not_issued)?.pem())
    }
}

/// In Unix time.
fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn not_issued(error: rcgen::Error) -> Failure {
    Failure::Stopped(format!("cannot issue a certificate: {error}"))
}
