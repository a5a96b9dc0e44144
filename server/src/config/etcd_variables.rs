//! etcd's `ETCD_*` environment variables, which a server inherits when it replaces etcd in a unit file or a pod.
//!
//! Only the command `d-engine etcd` translates these variables into settings. A server that is started in any other way
//! does not apply them, but never ignores one silently. Startup fails if a variable asks for a security feature or a
//! cluster that the configuration does not provide. The other variables are named in a warning. Their values are never
//! shown. An error names the variable that caused it.

use std::collections::BTreeSet;

use d_engine_common::text;

use super::{ClientAuth, ConfigError, InitialClusterState, Place, RaftNodeConfig};
use crate::storage::has_log;

const PREFIX: &str = "ETCD_";

/// Variables that applications and images commonly set to reach or install etcd. No etcd server reads them.
const NOT_FOR_SERVERS: [&str; 16] = [
    "ADDR",
    "ADDRESS",
    "CACERT",
    "CA_CERT",
    "CA_CERT_FILE",
    "CERT",
    "ENDPOINT",
    "ENDPOINTS",
    "HOST",
    "HOSTS",
    "KEY",
    "PASSWORD",
    "PORT",
    "URL",
    "USER",
    "USERNAME",
];

/// Both etcd servers and etcd clients, such as Calico, read these variables. If `ETCD_ENDPOINTS` is set, they are
/// assumed to be a client's.
const ALSO_FOR_CLIENTS: [&str; 3] = ["CERT_FILE", "KEY_FILE", "DISCOVERY_SRV"];

/// A feature that a variable requests, and that must not be dropped silently.
#[derive(Clone, Copy)]
enum Requirement {
    Tls,
    ClientCertificates,
    AllowedClients,
    RevocationList,
    PeerRevocationList,
    Tls13Only,
    Cluster,
    ExistingCluster,
}

impl RaftNodeConfig {
    /// Checks the `ETCD_*` variables in the environment against this [validated](Self::validate) configuration, and
    /// adds a [warning](Self::warnings) that names the ignored variables. Meant for a standalone server: an
    /// application that embeds a node may have such variables for its own purposes.
    ///
    /// # Errors
    /// If a variable asks for TLS, client certificates or a cluster, and the configuration does not provide that.
    pub fn check_etcd_variables(self) -> Result<Self, ConfigError> {
        check(self, &server_variables())
    }
}

/// The `ETCD_*` variables that are meant for a server, sorted, with their values in lower case.
pub(super) fn server_variables() -> Vec<(String, String)> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    filter_server_variables(std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))))
}

fn filter_server_variables(variables: impl Iterator<Item = (String, String)>) -> Vec<(String, String)> {
    let variables = variables.map(|(name, value)| (name, value.trim().to_ascii_lowercase()));
    let mut variables: Vec<_> = variables.filter(|(_, value)| !value.is_empty()).collect();
    let has_client = variables.iter().any(|(name, _)| name == "ETCD_ENDPOINTS");
    variables.retain(|(name, value)| {
        let Some(suffix) = name.strip_prefix(PREFIX) else { return false };
        // Kubernetes sets these "service link" variables in every pod, for each service whose name begins with `etcd`.
        let is_service_link = ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT_"].iter().any(|part| name.contains(part))
            || name.ends_with("_PORT") && value.contains("://");
        !(is_service_link || NOT_FOR_SERVERS.contains(&suffix) || has_client && ALSO_FOR_CLIENTS.contains(&suffix))
    });
    variables.sort();
    variables
}

fn check(mut config: RaftNodeConfig, variables: &[(String, String)]) -> Result<RaftNodeConfig, ConfigError> {
    for (name, value) in variables {
        if let Some(requirement) = Requirement::from_variable(&name[PREFIX.len()..], value)
            .filter(|requirement| !requirement.is_met_by(&config))
        {
            let (key, requested, remedy) = requirement.describe();
            return Err(ConfigError::Invalid {
                place: Some(Place::Setting(name.clone())),
                key,
                problem: format!(
                    "this etcd variable asks for {requested}, but only `d-engine etcd` reads ETCD_* variables"
                ),
                remedy: format!("{remedy}, or unset {name}"),
            });
        }
    }
    if !variables.is_empty() {
        let names: Vec<_> = variables.iter().map(|(name, _)| text::visible(name)).collect();
        config.warnings.push(format!(
            "this server does not read etcd's environment variables and ignores {}; `d-engine etcd` reads them",
            names.join(", ")
        ));
    }
    Ok(config)
}

impl Requirement {
    /// The feature that a variable requests, if any. `name` lacks the prefix `ETCD_`, and `value` is in lower case.
    fn from_variable(name: &str, value: &str) -> Option<Self> {
        // The false values of Go's `strconv.ParseBool`.
        let is_true = !matches!(value, "0" | "f" | "false");
        // Used only for `INITIAL_CLUSTER`, a list of `name=URL` in which a name may repeat.
        let members: BTreeSet<_> = value.split(',').filter_map(|member| Some(member.split_once('=')?.0)).collect();
        Some(match name {
            "CERT_FILE" | "KEY_FILE" | "PEER_CERT_FILE" | "PEER_KEY_FILE" | "PEER_TRUSTED_CA_FILE" => Self::Tls,
            "PEER_CERT_ALLOWED_CN" | "PEER_CERT_ALLOWED_HOSTNAME" => Self::Tls,
            "AUTO_TLS" | "PEER_AUTO_TLS" | "PEER_CLIENT_CERT_AUTH" if is_true => Self::Tls,
            "CLIENT_CERT_AUTH" if is_true => Self::ClientCertificates,
            "TRUSTED_CA_FILE" => Self::ClientCertificates,
            "CLIENT_CERT_ALLOWED_HOSTNAME" => Self::AllowedClients,
            "CLIENT_CRL_FILE" => Self::RevocationList,
            "PEER_CRL_FILE" => Self::PeerRevocationList,
            "TLS_MIN_VERSION" if value == "tls1.3" => Self::Tls13Only,
            "INITIAL_CLUSTER" if members.len() > 1 => Self::Cluster,
            "DISCOVERY" | "DISCOVERY_SRV" | "DISCOVERY_ENDPOINTS" => Self::Cluster,
            "INITIAL_CLUSTER_STATE" if value == "existing" => Self::ExistingCluster,
            "LISTEN_CLIENT_URLS" | "LISTEN_CLIENT_HTTP_URLS" | "LISTEN_PEER_URLS" if value.contains("https://") => {
                Self::Tls
            }
            _ => return None,
        })
    }

    fn is_met_by(self, config: &RaftNodeConfig) -> bool {
        let RaftNodeConfig { cluster, tls, peer, .. } = config;
        let accepts_plain_text = tls.allow_plain || !config.cluster.plain_listen_addresses.is_empty();
        // As in etcd, a node that has data takes the membership from its data.
        let has_cluster = || cluster.initial_cluster.len() > 1 || has_log(&cluster.db_root_dir);
        match self {
            // A separate peer port has its own TLS settings, which must be present too.
            Self::Tls => tls.is_on() && (!peer.is_separate() || peer.ca_file.is_some()),
            Self::ClientCertificates => tls.is_on() && !accepts_plain_text && tls.client_auth() == ClientAuth::Required,
            Self::AllowedClients => tls.is_on() && tls.access_file.is_some(),
            Self::PeerRevocationList if peer.is_separate() => peer.crl_file.is_some(),
            Self::RevocationList | Self::PeerRevocationList => tls.is_on() && config.tls.crl_file.is_some(),
            Self::Tls13Only => config.tls.tls12_cipher_suites.as_ref().is_some_and(Vec::is_empty),
            Self::Cluster => has_cluster(),
            Self::ExistingCluster => has_cluster() || cluster.initial_cluster_state == InitialClusterState::Existing,
        }
    }

    /// The closest d-engine setting, a description of the requirement, and the remedy.
    fn describe(self) -> (&'static str, &'static str, &'static str) {
        const LIST_MEMBERS: &str = "list the members in cluster.initial_cluster";
        match self {
            Self::Tls => ("tls.cert_file", "TLS", "configure TLS as docs/operating/tls.md shows"),
            Self::ClientCertificates => (
                "tls.client_ca_file",
                "client certificates",
                "configure TLS with tls.client_ca_file and tls.client_auth = \"required\"",
            ),
            Self::AllowedClients => {
                ("tls.access_file", "a list of allowed clients", "configure TLS and list them in tls.access_file")
            }
            Self::RevocationList | Self::PeerRevocationList => {
                ("tls.crl_file", "a certificate revocation list", "set it (peer.crl_file for a separate peer port)")
            }
            Self::Tls13Only => ("tls.tls12_cipher_suites", "TLS 1.3 only", "set it to an empty list"),
            Self::Cluster => ("cluster.initial_cluster", "a cluster of several members", LIST_MEMBERS),
            Self::ExistingCluster => ("cluster.initial_cluster", "joining an existing cluster", LIST_MEMBERS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE_MEMBERS: (&str, &str) = ("cluster.initial_cluster", "1=a:1,2=b:1,3=c:1");
    const TLS: (&str, &str) = ("tls", "{ cert_file = 'a', key_file = 'b' }");
    const MUTUAL_TLS: (&str, &str) = ("tls", "{ cert_file = 'a', key_file = 'b', client_ca_file = 'c' }");

    /// The warnings, or the error, for variables that are written as `NAME=value NAME=value`.
    fn check_variables(variables: &str, settings: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let mut config = RaftNodeConfig::dev("/nonexistent");
        for (key, value) in settings {
            config = config.with_setting("test", key, value).unwrap();
        }
        let variables = variables.split(' ').map(|variable| variable.split_once('=').unwrap());
        let variables = filter_server_variables(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        check(config.validate().unwrap(), &variables).map(|config| config.warnings).map_err(|error| error.to_string())
    }

    #[test]
    fn tls_and_cluster_variables_require_matching_config() {
        // Each variable, with a setting that does not meet its requirement, and a setting that does.
        for (variable, insufficient, sufficient) in [
            ("ETCD_CERT_FILE=a.pem", THREE_MEMBERS, TLS),
            ("ETCD_LISTEN_CLIENT_URLS=http://a:1,HTTPS://a:2", THREE_MEMBERS, TLS),
            ("ETCD_PEER_AUTO_TLS=1", THREE_MEMBERS, TLS),
            ("ETCD_CLIENT_CERT_AUTH=true", TLS, MUTUAL_TLS),
            ("ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1", TLS, THREE_MEMBERS),
            ("ETCD_INITIAL_CLUSTER_STATE=existing", TLS, THREE_MEMBERS),
            ("ETCD_DISCOVERY_SRV=example.org", TLS, THREE_MEMBERS),
        ] {
            let name = variable.split('=').next().unwrap();
            let error = check_variables(variable, &[insufficient]).unwrap_err();
            assert!(error.starts_with(name) && error.ends_with(&format!("unset {name}")), "{error}");
            assert!(check_variables(variable, &[sufficient]).unwrap()[0].contains(name), "{variable}");
        }
        assert!(check_variables("ETCD_CLIENT_CRL_FILE=crl.pem", &[MUTUAL_TLS]).unwrap_err().contains("revocation"));
    }

    #[test]
    fn warning_lists_ignored_variables_without_values() {
        let variables = "ETCD_ROOT_PASSWORD=hunter2 ETCD_CLIENT_CERT_AUTH=False ETCD_SOCKET_REUSE_PORT=true \
                         ETCD_INITIAL_CLUSTER=a=http://a:1,a=http://a:2";
        let warning = check_variables(variables, &[]).unwrap().concat();
        let names = "ETCD_CLIENT_CERT_AUTH, ETCD_INITIAL_CLUSTER, ETCD_ROOT_PASSWORD, ETCD_SOCKET_REUSE_PORT;";
        assert!(warning.contains(names) && !warning.contains("hunter2"), "{warning}");
    }

    #[test]
    fn kubernetes_and_client_variables_cause_no_warning() {
        let variables = "ETCD_SERVICE_HOST=10.0.0.1 ETCD_SERVICE_PORT_CLIENT=2379 ETCD_PORT=tcp://10.0.0.1:2379 \
                         ETCD_PORT_2379_TCP_ADDR=10.0.0.1 ETCD_DISCOVERY_PORT=tcp://10.0.0.2:2380 ETCDCTL_API=3 \
                         ETCD_ENDPOINTS=https://a:2379 ETCD_CERT_FILE=client.pem ETCD_TRUSTED_CA_FILE=";
        assert_eq!(check_variables(variables, &[]), Ok(Vec::new()));
    }

    #[test]
    fn cluster_variables_do_not_block_restart_with_existing_data() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("log")).unwrap();
        let settings = [("cluster.db_root_dir", data.path().to_str().unwrap())];
        assert!(check_variables("ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1", &settings).is_ok());
    }
}
