//! The content of the files that are not certificates or keys.

use std::path::Path;

use d_engine_common::variables;

use super::authority::{PEER_NAME, Role};
use super::hosts::{Host, Members};
use super::{ACCESS, ADMIN, CERTIFICATE, KEY, NewFile, REVOCATION_LIST};
use crate::output::quoted;

const AUDIT_BYTES_MAX: u64 = 256 << 20;

/// The configuration of the member `id`, whose other files are in `home`.
pub(super) fn configuration(members: &Members, id: u32, quota: u64, home: &str, data: &str) -> String {
    let own = members.host(id);
    // Debian resolves a machine's own name to a loopback address, which no other host could reach.
    let everywhere = if members.hosts().any(Host::is_ipv6) { "::" } else { "0.0.0.0" };
    let listen = if members.share_a_machine() { own.clone() } else { Host { name: everywhere.to_owned(), ..*own } };
    let monitoring = listen.monitoring();
    let list = members.ids().map(|id| format!("    {{ id = {id}, address = \"{}\" }},\n", members.host(id)));
    // The systemd unit and the image both let the node write beside its data directory.
    let audit_file = toml::Value::from(&*Path::new(data).with_file_name("audit.log").to_string_lossy());
    let (list, data) = (list.collect::<String>(), toml::Value::from(data));
    let [certificate, key, peer_ca, client_ca, list_file, access] =
        [CERTIFICATE, KEY, &Role::Member.ca_file(), &Role::Client.ca_file(), REVOCATION_LIST, ACCESS]
            .map(|file| toml::Value::from(format!("{home}/{file}")));
    format!(
        r#"# Member {id}, written by d-engine. docs/reference/configuration.md explains all keys.
[cluster]
node_id = {id}
listen_address = "{listen}"
initial_cluster = [
{list}]
# Nodes without data wait for `d-engine member new-cluster`, so an unmounted volume never becomes a new cluster.
initial_cluster_state = "existing"
self_replacement = true
db_root_dir = {data}

[store]
# The storage quota. A node needs three times as much memory, plus 400 MiB.
max_bytes = {quota}

[tls]
cert_file = {certificate}
key_file = {key}
peer_ca_file = {peer_ca}
peer_name = "{PEER_NAME}"
client_ca_file = {client_ca}
client_auth = "required"
crl_file = {list_file}
access_file = {access}

[access]
audit_file = {audit_file}
audit = "writes"
# At this size, the file replaces audit.log.1.
audit_max_bytes = {AUDIT_BYTES_MAX}

[monitoring]
# Plain HTTP, with no keys or values. Keep this port off public networks.
listen_address = "{monitoring}"
"#
    )
}

pub(super) fn access() -> String {
    format!(
        "# Permissions by the name in a client's certificate: docs/operating/tls.md.\n\
         # Any other client needs a user with a role.\n\
         [{ADMIN}]\nadmin = true\n"
    )
}

/// The variables of a client whose files are in `home`.
fn client_variables(members: &Members, home: &str) -> [(&'static str, String); 4] {
    [
        (variables::ENDPOINTS, members.endpoints()),
        (variables::TLS_CA, format!("{home}/{}", Role::Member.ca_file())),
        (variables::TLS_CERT, format!("{home}/{CERTIFICATE}")),
        (variables::TLS_KEY, format!("{home}/{KEY}")),
    ]
}

/// The variables for a shell. systemd can read them too, because it skips a line without `=`.
pub(super) fn environment(members: &Members, home: &str) -> String {
    let values = client_variables(members, home);
    let assignments: String = values.iter().map(|(name, value)| format!("{name}={}\n", quoted(value))).collect();
    format!("{assignments}export {}\n", values.map(|(name, _)| name).join(" "))
}

/// The variables for `docker run --env-file`, which rejects an `export` line, and takes quotes as part of the value.
pub(super) fn docker_environment(members: &Members, home: &str) -> String {
    client_variables(members, home).map(|(name, value)| format!("{name}={value}\n")).concat()
}

/// A file of variables with other endpoints. Its other lines stay, because the user may have corrected their paths.
pub(super) fn with_endpoints(file: &str, endpoints: &str) -> String {
    let assignment = format!("{}=", variables::ENDPOINTS);
    let update = |line: &str| match line.starts_with(&assignment) {
        true => format!("{assignment}{endpoints}\n"),
        false => line.to_owned(),
    };
    file.split_inclusive('\n').map(update).collect()
}

pub(super) fn monitoring(members: &Members) -> Vec<NewFile> {
    let targets: String = members.hosts().map(|host| format!("          - \"{}\"\n", host.monitoring())).collect();
    let prometheus = format!(
        "global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: d-engine
    static_configs:
      - targets:
{targets}"
    );
    // Through a symbolic link, because a published crate has only the files in its own directory.
    vec![
        ("prometheus.yml".to_owned(), prometheus),
        ("alerts.yaml".to_owned(), include_str!("../../monitoring/alerts.yaml").to_owned()),
        ("dashboard.json".to_owned(), include_str!("../../monitoring/dashboard.json").to_owned()),
    ]
}
