//! Finds out whether clients and peers would reject the certificates that this node presents.
//!
//! The results are only warnings and alarms. A certificate that lacks an advertised host is still loaded, because
//! clients may expect another name, and the previous certificate may be about to expire.

use std::collections::BTreeSet;
use std::sync::Arc;

use d_engine_common::tls::pem;
use rustls::client::verify_server_name;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;

use super::peer_port::host_of;
use super::{NodeTls, Tls};
use crate::config::RaftNodeConfig;

pub(crate) struct OwnCertificates(Vec<(CertificateRequirements, Arc<Tls>)>);

impl OwnCertificates {
    pub(crate) fn new(config: &RaftNodeConfig, tls: &NodeTls) -> Self {
        let requirements = |tls: &Tls| {
            if tls.port.is_only_for_peers() {
                CertificateRequirements::peers(config)
            } else {
                CertificateRequirements::clients(config)
            }
        };
        Self(tls.distinct_ports().map(|tls| (requirements(tls), Arc::clone(tls))).collect())
    }

    /// Describes the first certificate that has expired.
    pub(crate) fn describe_expired(&self) -> Option<String> {
        self.0.iter().find_map(|(CertificateRequirements { callers, .. }, tls)| {
            let (expiry, key) = &tls.current.load().earliest_expiry;
            let time = expiry.time;
            (expiry.unix_seconds() < UnixTime::now().as_secs()).then(|| match &expiry.ca {
                None => format!("the certificate from {key} expired at {time}, so {callers} cannot connect: renew it"),
                Some(ca) => format!(
                    "the CA `{ca}` of the certificate from {key} expired at {time}, so {callers} that check it cannot \
                     connect: renew or replace that CA"
                ),
            })
        })
    }

    /// Describes the certificates that lack a host which the node advertises.
    pub(crate) fn describe_missing_hosts(&self) -> Option<String> {
        let found = self
            .0
            .iter()
            .filter_map(|(requirements, tls)| requirements.check(&tls.current.load().contents.key_pair.certificate));
        found.reduce(|first, second| format!("{first}; {second}"))
    }

    /// As [`describe_missing_hosts`](Self::describe_missing_hosts), for the files of a stopped node. Blocks.
    pub(crate) fn describe_missing_hosts_in_files(config: &RaftNodeConfig) -> Vec<String> {
        let ports = [
            (CertificateRequirements::clients(config), &config.tls.cert_file),
            (CertificateRequirements::peers(config), &config.peer.cert_file),
        ];
        let warnings = ports.into_iter().filter_map(|(requirements, path)| {
            // Skip anything but regular files: a pipe cannot be read a second time.
            let path = path.as_ref().filter(|path| path.is_file())?;
            requirements.check(&std::fs::read(path).ok()?)
        });
        warnings.collect()
    }
}

struct CertificateRequirements {
    key: &'static str,
    /// The word for those who connect to the port, in messages: "clients" or "peers".
    callers: &'static str,
    hosts: BTreeSet<String>,
}

impl CertificateRequirements {
    fn clients(config: &RaftNodeConfig) -> Self {
        let urls = config.cluster.advertise_urls.iter().filter_map(|url| url.strip_prefix("https://"));
        let addresses = urls.chain(config.cluster.advertise_address.as_deref());
        // Callers usually do not verify a self-signed certificate, so it needs no hosts.
        let hosts = addresses.filter(|_| !config.tls.self_signed).map(|address| host_of(address).to_owned()).collect();
        Self { key: "tls.cert_file", callers: "clients", hosts }
    }

    fn peers(config: &RaftNodeConfig) -> Self {
        let this_member = config.cluster.initial_cluster.iter().filter(|member| member.id == config.cluster.node_id);
        let hosts = this_member
            .filter(|_| !config.peer.self_signed)
            .map(|member| host_of(&member.address).to_owned())
            .collect();
        Self { key: "peer.cert_file", callers: "peers", hosts }
    }

    /// Describes the hosts that the first certificate in `file` lacks.
    fn check(&self, file: &[u8]) -> Option<String> {
        let Self { key, callers, hosts } = self;
        let chain = pem::certificates(file).ok()?;
        let leaf = ParsedCertificate::try_from(chain.first()?).ok()?;
        let lacks =
            |host: &&str| ServerName::try_from(*host).is_ok_and(|name| verify_server_name(&leaf, &name).is_err());
        let missing = hosts.iter().map(String::as_str).filter(lacks).collect::<Vec<_>>().join(", ");
        (!missing.is_empty()).then(|| {
            format!(
                "the certificate from {key} is not valid for the advertised host {missing}, so {callers} that verify \
                 that host cannot connect: add it to the certificate's subject alternative names"
            )
        })
    }
}
