//! The flags of the peer port and the client port: their addresses, certificates and TLS policy.

use std::net::{Ipv6Addr, SocketAddr};

use d_engine_server::config::{ETCD_PEER_ADDRESS_DEFAULT, MemberUrl, TLS12_CIPHER_SUITES};
use serde_json::json;
use socket2::{Domain, Socket, Type};

use super::{Translation, plain_url};
use crate::etcd::sources::Given;
use crate::failure::Failure;

/// The flags for the certificate of a port, each with its key in the configuration.
struct CertificateFlags {
    auto_tls: (&'static str, &'static str),
    /// Also with the path in the data directory at which etcd generates the file, and scripts look for it.
    files: [(&'static str, &'static str, &'static str); 2],
}

const CLIENT_CERTIFICATE: CertificateFlags = CertificateFlags {
    auto_tls: ("auto-tls", "tls.self_signed"),
    files: [
        ("cert-file", "tls.cert_file", "fixtures/client/cert.pem"),
        ("key-file", "tls.key_file", "fixtures/client/key.pem"),
    ],
};
const PEER_CERTIFICATE: CertificateFlags = CertificateFlags {
    auto_tls: ("peer-auto-tls", "peer.self_signed"),
    files: [
        ("peer-cert-file", "peer.cert_file", "fixtures/peer/cert.pem"),
        ("peer-key-file", "peer.key_file", "fixtures/peer/key.pem"),
    ],
};

#[derive(PartialEq, Eq)]
enum Certificate {
    Given,
    SelfSigned,
}

impl Translation<'_> {
    pub(super) fn peer_port(&mut self, own: &MemberUrl) -> Result<(), Failure> {
        const LISTEN: &str = "listen-peer-urls";
        let urls = self.urls(LISTEN)?.unwrap_or_else(|| vec![plain_url(ETCD_PEER_ADDRESS_DEFAULT)]);
        let is_tls = urls.iter().any(|url| url.is_tls);
        let is_advertised =
            ["initial-cluster", "initial-advertise-peer-urls"].iter().any(|flag| self.get(flag).is_some());
        if let Some(other) = urls.iter().chain(is_advertised.then_some(own)).find(|url| url.is_tls != is_tls) {
            let problem =
                format!("{other} has another scheme than the other peer URLs; use TLS for all of them or for none");
            return Err(self.error(LISTEN, &problem));
        }
        self.set(LISTEN, "peer.listen_addresses", listen_addresses(&urls));
        if !is_tls {
            self.ignore_without_https(
                &[
                    "peer-cert-file",
                    "peer-trusted-ca-file",
                    "peer-client-cert-auth",
                    "peer-auto-tls",
                    "peer-client-cert-file",
                    "peer-crl-file",
                ],
                LISTEN,
            )?;
            let is_local =
                |address: &String| address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
            if !listen_addresses(&urls).iter().all(is_local) {
                self.warnings.push(
                    "the peer port has no TLS, so any host that reaches it can read and write all keys".to_owned(),
                );
            }
            return Ok(());
        }
        if self.certificate(LISTEN, &PEER_CERTIFICATE)? == Certificate::Given {
            self.require_file(LISTEN, "peer-trusted-ca-file")?;
        } else if let Some(given) = self.settings.enabled("peer-client-cert-auth")? {
            return Err(given.error("--peer-auto-tls cannot authenticate peers; remove one of the two"));
        }
        self.copy("peer-client-cert-file", "peer.client_cert_file");
        self.copy("peer-client-key-file", "peer.client_key_file");
        self.copy("peer-crl-file", "peer.crl_file");
        self.copy("peer-trusted-ca-file", "peer.ca_file");
        for (flag, key) in [
            ("peer-cert-allowed-cn", "peer.allowed_common_names"),
            ("peer-cert-allowed-hostname", "peer.allowed_hosts"),
        ] {
            if let Some(given) = self.get(flag) {
                self.set(flag, key, given.list().collect::<Vec<_>>());
            }
        }
        if self.settings.enabled("peer-skip-client-san-verification")?.is_some() {
            self.set("peer-skip-client-san-verification", "peer.verify_source", false);
        }
        Ok(())
    }

    pub(super) fn client_port(&mut self) -> Result<(), Failure> {
        const LISTEN: &str = "listen-client-urls";
        let mut urls = self.urls(LISTEN)?.unwrap_or_else(|| vec![plain_url("localhost:2379")]);
        let advertised = self.urls("advertise-client-urls")?.unwrap_or_else(|| urls.clone());
        urls.extend(self.urls("listen-client-http-urls")?.unwrap_or_default());
        let (with_tls, plain): (Vec<_>, Vec<_>) = urls.into_iter().partition(|url| url.is_tls);
        let (with_tls, mut plain) = (listen_addresses(&with_tls), listen_addresses(&plain));
        let is_tls = !with_tls.is_empty();

        // d-engine's own clients reach all members with one setting for TLS.
        if let Some(url) = advertised.iter().find(|url| url.is_tls == is_tls).or(advertised.first()) {
            self.set("advertise-client-urls", "cluster.advertise_address", url.address.as_str());
        }
        let advertised: Vec<_> = advertised.iter().map(ToString::to_string).collect();
        self.set("advertise-client-urls", "cluster.advertise_urls", advertised);
        if let Some((first, others)) = if is_tls { &with_tls } else { &plain }.split_first() {
            self.set(LISTEN, "cluster.listen_address", first.as_str());
            self.set(LISTEN, "cluster.extra_listen_addresses", others);
        }
        if !is_tls {
            return self.ignore_without_https(
                &["cert-file", "trusted-ca-file", "client-cert-auth", "auto-tls", "client-crl-file"],
                LISTEN,
            );
        }

        match with_tls.iter().filter(|address| plain.contains(address)).count() {
            0 => {}
            both if both == with_tls.len() => self.set(LISTEN, "tls.allow_plain", true),
            _ => {
                let problem = "one address has both http and https, and another only https; give http its own port";
                return Err(self.error(LISTEN, problem));
            }
        }
        plain.retain(|address| !with_tls.contains(address));
        if !plain.is_empty() {
            self.warnings.push(format!("clients need neither TLS nor a certificate on {}", plain.join(", ")));
        }
        self.set(LISTEN, "cluster.plain_listen_addresses", plain);
        self.certificate(LISTEN, &CLIENT_CERTIFICATE)?;
        self.copy("client-crl-file", "tls.crl_file");
        // As in etcd, a CA alone makes certificates mandatory, and only --client-cert-auth makes their names count.
        self.copy("trusted-ca-file", "tls.client_ca_file");
        let identity = match self.settings.enabled("client-cert-auth")? {
            Some(given) if self.get("trusted-ca-file").is_none() => {
                return Err(given.error("the system's CAs are not trusted; name the clients' CA in --trusted-ca-file"));
            }
            Some(_) => "common_name",
            None => "none",
        };
        if self.get("trusted-ca-file").is_some() {
            self.set("trusted-ca-file", "tls.client_auth", "required");
        }
        self.set("client-cert-auth", "tls.client_identity", identity);
        Ok(())
    }

    /// Sets the certificate for the https URLs in the flag `listen`. As in etcd, files take precedence over auto-TLS.
    fn certificate(&mut self, listen: &str, flags: &CertificateFlags) -> Result<Certificate, Failure> {
        let (auto_tls, self_signed) = flags.auto_tls;
        let has_files = flags.files.iter().any(|(flag, ..)| self.get(flag).is_some());
        if has_files || self.settings.enabled(auto_tls)?.is_none() {
            for (flag, key, _) in flags.files {
                self.require_file(listen, flag)?;
                self.copy(flag, key);
            }
            return Ok(Certificate::Given);
        }
        self.set(auto_tls, self_signed, true);
        for (_, key, generated) in flags.files {
            self.set(auto_tls, key, format!("{}/{generated}", self.data_directory()));
        }
        Ok(Certificate::SelfSigned)
    }

    fn require_file(&self, listen: &str, flag: &str) -> Result<(), Failure> {
        self.get(flag).map(drop).ok_or_else(|| self.error(listen, &format!("https needs --{flag}")))
    }

    /// Warns of TLS settings for a port whose URLs are all http. etcd ignores them, too.
    fn ignore_without_https(&mut self, flags: &[&str], listen: &str) -> Result<(), Failure> {
        for given in flags.iter().filter_map(|flag| self.settings.get(flag)) {
            if !given.flag.is_switch || given.switch()? {
                self.warnings
                    .push(format!("as in etcd, {} has no effect, because --{listen} has no https URL", given.origin));
            }
        }
        Ok(())
    }

    pub(super) fn tls_policy(&mut self) -> Result<(), Failure> {
        const SUITES: &str = "tls.tls12_cipher_suites";
        let is_tls13 = |given: &Given| match given.value.to_ascii_uppercase().as_str() {
            "TLS1.2" => Ok(false),
            "TLS1.3" => Ok(true),
            _ => Err(given.invalid("TLS1.2 or TLS1.3")),
        };
        if self.get("tls-max-version").map(is_tls13).transpose()? == Some(false) {
            return Err(self.error("tls-max-version", "TLS 1.3 cannot be disabled; remove this setting"));
        }
        if let Some(given) = self.get("cipher-suites") {
            // Go also has the ChaCha20 suites without their suffix.
            let is_listed = |suite: &&str| {
                let short = suite.strip_suffix("_SHA256").filter(|short| short.ends_with("POLY1305"));
                given.list().any(|name| name.eq_ignore_ascii_case(suite) || Some(name) == short)
            };
            let suites: Vec<_> = TLS12_CIPHER_SUITES.into_iter().filter(is_listed).collect();
            if suites.is_empty() {
                self.warnings.push(format!(
                    "{}: none of these is implemented for TLS 1.2, so clients need TLS 1.3",
                    given.origin
                ));
            }
            self.set("cipher-suites", SUITES, suites);
        }
        if self.get("tls-min-version").map(is_tls13).transpose()? == Some(true) {
            self.set("tls-min-version", SUITES, json!([]));
        }
        Ok(())
    }
}

/// The addresses of these URLs, each once. Like etcd, the server takes `localhost` for its IPv4 address, and
/// `0.0.0.0` for all addresses of both protocols.
pub(super) fn listen_addresses(urls: &[MemberUrl]) -> Vec<String> {
    let mut addresses = Vec::new();
    for MemberUrl { address, .. } in urls {
        let address = match address.rsplit_once(':') {
            Some(("localhost", port)) => format!("127.0.0.1:{port}"),
            Some(("0.0.0.0", port)) if has_dual_stack() => format!("[::]:{port}"),
            _ => address.clone(),
        };
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

/// Whether this machine can listen on `[::]`, and then also accepts IPv4.
fn has_dual_stack() -> bool {
    Socket::new(Domain::IPV6, Type::STREAM, None).is_ok_and(|socket| {
        matches!(socket.only_v6(), Ok(false))
            && socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).is_ok()
    })
}
