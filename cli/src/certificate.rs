//! What a certificate contains, and when it expires, as `d-engine cert show` prints it.

use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use d_engine_cli_common::expiry::Expiry;
use d_engine_common::text;
use d_engine_common::tls::pem::{self, PemError};
use serde::Serialize;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};

use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::output;

/// A bundle of all public CAs has a few hundred KiB.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize)]
pub(crate) struct Summary {
    pub(crate) subject: String,
    issuer: String,
    /// `CA`, `server` or `client`.
    usages: Vec<&'static str>,
    pub(crate) names: Vec<String>,
    serial_number: String,
    not_before: jiff::Timestamp,
    pub(crate) not_after: jiff::Timestamp,
}

impl Summary {
    pub(crate) fn of(certificate: &Certificate) -> Self {
        let content = certificate.tbs_certificate();
        let is_ca = matches!(content.get_extension(), Ok(Some((_, BasicConstraints { ca: true, .. }))));
        let purposes = content.get_extension::<ExtendedKeyUsage>().ok().flatten().map(|(_, usage)| usage.0);
        // Without that extension, a certificate serves every purpose.
        let allows = |purpose| !is_ca && purposes.as_ref().is_none_or(|purposes| purposes.contains(&purpose));
        let usages = [(is_ca, "CA"), (allows(ID_KP_SERVER_AUTH), "server"), (allows(ID_KP_CLIENT_AUTH), "client")];
        let names =
            content.get_extension::<SubjectAltName>().ok().flatten().map(|(_, names)| names.0).unwrap_or_default();
        let [not_before, not_after] = [content.validity().not_before, content.validity().not_after]
            .map(|time| Expiry::at(time.to_unix_duration().as_secs()).time());
        Self {
            subject: content.subject().to_string(),
            issuer: content.issuer().to_string(),
            usages: usages.into_iter().filter_map(|(applies, usage)| applies.then_some(usage)).collect(),
            names: names.iter().filter_map(name).collect(),
            serial_number: content.serial_number().to_string(),
            not_before,
            not_after,
        }
    }
}

fn name(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) | GeneralName::UniformResourceIdentifier(name) | GeneralName::Rfc822Name(name) => {
            Some(name.to_string())
        }
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// The certificates in a file; at least one.
fn read(path: &Path) -> Result<Vec<Summary>, Failure> {
    let unusable =
        |problem: &dyn std::fmt::Display| Failure::Usage(format!("cannot read {}: {problem}", text::path(path)));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| unusable(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unusable(&format!("it has more than {} MiB, so it is no certificate", FILE_BYTES_MAX >> 20)));
    } else if let Ok(certificate) = Certificate::from_der(&bytes) {
        return Ok(vec![Summary::of(&certificate)]);
    }
    let certificates = pem::certificates(&bytes).map_err(|problem| match problem {
        PemError::Missing(_) if pem::private_key(&bytes).is_ok() => unusable(&format!("{problem}, but a private key")),
        problem => unusable(&problem),
    })?;
    let summarize = |der: &[u8]| Certificate::from_der(der).map(|certificate| Summary::of(&certificate));
    certificates.iter().map(|der| summarize(der).map_err(|_| unusable(&"a certificate in it is malformed"))).collect()
}

pub(crate) fn first_expiry(path: &Path) -> Result<Expiry, Failure> {
    Ok(Expiry::from(read(path)?.iter().map(|summary| summary.not_after).min().unwrap_or(jiff::Timestamp::MAX)))
}

pub(crate) fn show(files: &[PathBuf], format: OutputFormat) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Found {
        file: String,
        #[serde(flatten)]
        summary: Summary,
    }

    let mut found = Vec::new();
    for file in files {
        found.extend(read(file)?.into_iter().map(|summary| Found { file: text::path(file), summary }));
    }
    if format == OutputFormat::Json {
        return output::json(&found);
    }
    for Found { file, summary } in found {
        output::line(&file)?;
        let fields = [
            ("subject", summary.subject),
            ("issuer", summary.issuer),
            ("usage", summary.usages.join(", ")),
            ("names", summary.names.join(", ")),
            ("serial", summary.serial_number),
            ("valid from", summary.not_before.to_string()),
            ("expires", Expiry::from(summary.not_after).to_string()),
        ];
        for (label, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            output::line(&format!("  {label:<10}  {value}"))?;
        }
    }
    Ok(())
}
