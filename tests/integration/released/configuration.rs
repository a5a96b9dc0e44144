//! Configuration that was written for the last release is read as before: every key, in a file and in the environment, and the
//! files that came with it still start the nodes they were written for.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{allow_new_cluster, network};
use d_engine_tests::wait;

use super::folder::{Release, files_below, lists, promised, repository, run};

/// Every key with a value.
const KEYS: &str = "configuration.toml";
const EXAMPLES: &str = "configuration/examples";
/// How the container starts a node.
const CONTAINER: &str = "configuration/container.json";

/// Values for keys whose default is not a value, or is empty.
const SAMPLES: &[(&str, &str)] = &[
    ("cluster.listen_address", "\"127.0.0.1:9081\""),
    ("cluster.advertise_address", "\"127.0.0.1:9081\""),
    ("cluster.initial_cluster", "\"1=127.0.0.1:9081\""),
    ("store.memory_limit_bytes", "0"),
    ("runtime.worker_threads", "2"),
    ("cluster.log_dir", "\"logs\""),
    ("raft.persistence.engine", "\"Segments\""),
    ("raft.election.election_timeout_min", "300"),
    ("raft.election.election_timeout_max", "450"),
    ("raft.election.heartbeat_interval", "80"),
    ("raft.election.leader_timeout", "900"),
    ("tls.enabled", "false"),
    ("tls.cert_file", "\"node.pem\""),
    ("tls.key_file", "\"node.key\""),
    ("tls.client_ca_file", "\"client-ca.pem\""),
    ("tls.client_auth", "\"optional\""),
    ("tls.access_file", "\"access.toml\""),
    ("tls.peer_ca_file", "\"peer-ca.pem\""),
    ("tls.peer_name", "\"peer.d-engine\""),
    ("access.audit_file", "\"audit.log\""),
    ("access.jwt_key_file", "\"issuer.pem\""),
    ("monitoring.listen_address", "\"127.0.0.1:9181\""),
    ("monitoring.otlp_endpoint", "\"http://127.0.0.1:4317\""),
    ("cluster.application_address", "\"127.0.0.1:8080\""),
    ("cluster.name", "\"first\""),
    ("cluster.advertise_urls", "[\"http://127.0.0.1:9081\"]"),
    ("cluster.extra_listen_addresses", "[\"127.0.0.1:9082\"]"),
    ("cluster.plain_listen_addresses", "[\"127.0.0.1:9083\"]"),
    ("peer.listen_addresses", "[\"127.0.0.1:9084\"]"),
    ("peer.cert_file", "\"certificates/n1.pem\""),
    ("peer.key_file", "\"certificates/n1.key\""),
    ("peer.client_cert_file", "\"certificates/n1.pem\""),
    ("peer.client_key_file", "\"certificates/n1.key\""),
    ("peer.crl_file", "\"peers.crl\""),
    ("tls.crl_file", "\"clients.crl\""),
    ("peer.ca_file", "\"certificates/peer-ca.pem\""),
    ("peer.allowed_common_names", "[\"n1\"]"),
    ("peer.allowed_hosts", "[\"localhost\"]"),
    ("tls.tls12_cipher_suites", "[\"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256\"]"),
    ("access.jwt_audience", "\"d-engine\""),
    ("access.jwt_issuer", "\"https://issuer.example\""),
    ("monitoring.extra_listen_addresses", "[\"127.0.0.1:9182\"]"),
];

/// The keys that begin with a prefix of the one group cannot be set together with those of the other.
const EXCLUSIVE: [&[&str]; 2] = [
    &["cluster.application_address", "tls.peer_"],
    &["cluster.name", "cluster.advertise_urls", "cluster.plain_listen_addresses", "peer."],
];

/// A public key for the sample of `access.jwt_key_file`.
const ISSUER: &str = "\
-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEU6ufCZ0ZANGUH2T5dpcag2vw3aJG
Sz5CGe64Dep9t8yaAO8J1jhun50JIX5bLy+C85gAws+Hi8QmEO1P7o4Avw==
-----END PUBLIC KEY-----
";

pub(crate) fn record(release: &Release) {
    let table = fs::read_to_string(repository().join("docs/reference/configuration.md")).unwrap();
    let mut keys = BTreeSet::new();
    for row in table.lines().filter(|row| row.starts_with("| `") && row.contains('.')) {
        let mut cells = row.trim_matches('|').split(" | ").map(str::trim);
        let (key, default) = (cells.next().unwrap().trim_matches('`'), cells.next().unwrap());
        let sample = SAMPLES.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
        let value = sample.or_else(|| default.strip_prefix('`')?.strip_suffix('`'));
        keys.insert(format!("{key} = {}", value.unwrap_or_else(|| panic!("{key} needs a sample"))));
    }
    promised(KEYS, &keys);

    let examples = repository().join("examples");
    for file in files_below(&examples) {
        let is_config = file.extension().is_some_and(|found| found == "toml") && !file.ends_with("Cargo.toml");
        if is_config || file.ends_with("make-certificates") {
            let example = file.strip_prefix(&examples).unwrap().components().next().unwrap().as_os_str();
            let (example, name) = (example.to_str().unwrap(), file.file_name().unwrap().to_str().unwrap());
            release.write(&format!("{EXAMPLES}/{example}/{name}"), fs::read(&file).unwrap());
        }
    }
    let container = fs::read_to_string(repository().join("deploy/container/Containerfile")).unwrap();
    release.write(CONTAINER, container.lines().find_map(|line| line.strip_prefix("CMD ")).unwrap());
}

fn server(directory: &Path, name: &str, arguments: &[&str], environment: &[(String, String)]) -> Process {
    let mut command = bound_to_this_thread(&d_engine());
    command.arg("server").args(arguments).current_dir(directory).envs(environment.iter().cloned());
    Process::start(command, &directory.join(format!("{name}.log")))
}

/// Waits until a key can be written through the node at `address`.
async fn serves(address: &str, directory: &Path, node: &mut Process) {
    let mut put = Command::new(d_engine());
    put.current_dir(directory).args(["--endpoints", address, "--timeout", "5s", "kv", "put", "started", "yes"]);
    if directory.join("certificates/client.pem").exists() {
        put.env("D_ENGINE_TLS_CA", "certificates/peer-ca.pem");
        put.env("D_ENGINE_TLS_CERT", "certificates/client.pem").env("D_ENGINE_TLS_KEY", "certificates/client.key");
    }
    wait::until(&format!("the node at {address}"), wait::TIMEOUT, || {
        assert!(node.ended().is_none(), "the node at {address} ended:\n{}", node.output());
        let done = put.output().unwrap().status.success();
        async move { done.then_some(()) }
    })
    .await;
}

/// A working directory with the files that the samples name and that a node reads at its start.
fn directory_with_samples() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("issuer.pem"), ISSUER).unwrap();
    run(Command::new(repository().join("examples/tls/make-certificates")).args(["node", "n1"]).current_dir(&directory));
    fs::write(directory.path().join("ca.cnf"), "[peers]\ndatabase = /dev/null\ncrlnumber = number\n").unwrap();
    fs::write(directory.path().join("number"), "01\n").unwrap();
    let list = "ca -gencrl -config ca.cnf -name peers -md sha256 -crldays 1 -out peers.crl \
                -cert certificates/peer-ca.pem -keyfile certificates/peer-ca.key";
    run(Command::new("openssl").args(list.split(' ')).current_dir(&directory));
    directory
}

/// The environment variable that stands for a line of a file.
fn variable(line: &str) -> Option<(String, String)> {
    let (key, value) = line.split_once(" = ")?;
    Some((format!("D_ENGINE__{}", key.to_uppercase().replace('.', "__")), value.replace(['"', '[', ']'], "")))
}

#[test]
fn every_key_is_read_from_a_file_and_from_the_environment() {
    network::inside(async || {
        let all = fs::read_to_string(lists().join(KEYS)).unwrap();
        for left_out in EXCLUSIVE {
            let keys: Vec<_> = all.lines().filter(|line| !left_out.iter().any(|key| line.starts_with(key))).collect();
            let variables: Vec<_> = keys.iter().copied().filter_map(variable).collect();
            for (arguments, environment) in [(&["--config", KEYS][..], &[][..]), (&[], &variables)] {
                let directory = directory_with_samples();
                fs::write(directory.path().join(KEYS), keys.join("\n")).unwrap();
                let mut node = server(directory.path(), "node", arguments, environment);
                serves("127.0.0.1:9081", directory.path(), &mut node).await;
                assert!(node.stop(wait::TIMEOUT).await.success());
            }
        }
    });
}

#[test]
fn the_files_of_examples_and_the_container_start_their_nodes() {
    network::inside(async || {
        let release = Release::last();
        for example in fs::read_dir(release.path(EXAMPLES)).unwrap() {
            starts(&example.unwrap().path()).await;
        }
        let directory = tempfile::tempdir().unwrap();
        let command: Vec<String> = serde_json::from_str(&release.text(CONTAINER)).unwrap();
        let home = directory.path().to_str().unwrap();
        let arguments: Vec<String> = command[1..].iter().map(|word| word.replace("/var/lib/d-engine", home)).collect();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut node = server(directory.path(), "container", &arguments, &[]);
        serves("127.0.0.1:9081", directory.path(), &mut node).await;
    });
}

/// Starts the nodes of an example, all of them together.
async fn starts(example: &Path) {
    let directory = tempfile::tempdir().unwrap();
    if let Ok(script) = fs::read_to_string(example.join("make-certificates")) {
        run(Command::new("bash").args(["-c", &script, "make-certificates", "all"]).current_dir(directory.path()));
    }
    let mut nodes = Vec::new();
    for file in files_below(example).into_iter().filter(|file| file.extension().is_some_and(|found| found == "toml")) {
        let config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let cluster = config["cluster"].as_table().unwrap();
        let members = cluster["initial_cluster"].as_array().unwrap();
        let own = members.iter().find(|member| member["id"] == cluster["node_id"]).unwrap();
        let name = file.file_stem().unwrap().to_str().unwrap();
        let mut arguments = vec!["--config", file.to_str().unwrap()];
        // Upgrade step: A single node accepts members only with the state `existing`.
        if members.len() == 1 {
            arguments.extend(["--initial-cluster-state", "existing"]);
            allow_new_cluster(&directory.path().join(cluster["db_root_dir"].as_str().unwrap()));
        }
        let node = server(directory.path(), name, &arguments, &[]);
        nodes.push((own["address"].as_str().unwrap().to_owned(), node));
    }
    assert!(!nodes.is_empty(), "{} has no nodes", example.display());
    for (address, node) in &mut nodes {
        serves(address, directory.path(), node).await;
    }
}
