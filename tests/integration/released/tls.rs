//! Mutual TLS during a rolling upgrade.

use std::path::Path;
use std::process::Command;

use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};

use super::binary::{released, restart_with};
use super::folder::{repository, run};

/// Runs the CLI in `binary` against one member, with the client's certificate.
fn cli(binary: &Path, cluster: &Cluster, id: u32, arguments: &str) -> String {
    let mut command = Command::new(binary);
    command.current_dir(cluster.directory().join("certificates")).env("D_ENGINE_TLS_CA", "peer-ca.pem");
    command.env("D_ENGINE_TLS_CERT", "client.pem").env("D_ENGINE_TLS_KEY", "client.key");
    command.args(["--timeout", "60s", "--only-endpoints", "--endpoints", &cluster.node(id).address.to_string()]);
    run(command.args(arguments.split(' ')))
}

/// The cluster has two members, so each write needs the connection between the two versions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn members_and_clients_of_both_versions_connect_with_tls_during_an_upgrade() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::stable() }).await;
    let mut make = Command::new(repository().join("examples/tls/make-certificates"));
    run(make.arg("all").current_dir(cluster.directory()).env("HOSTS", cluster.node(1).address.ip().to_string()));
    for id in [1, 2] {
        let files = [format!("n{id}.pem"), format!("n{id}.key"), "client-ca.pem".into(), "peer-ca.pem".into()];
        let [cert, key, client_ca, peer_ca] = files.map(|file| cluster.directory().join("certificates").join(file));
        let tls = format!(
            "[tls]\ncert_file = {cert:?}\nkey_file = {key:?}\nclient_ca_file = {client_ca:?}\n\
             peer_ca_file = {peer_ca:?}\npeer_name = \"peer.d-engine\"\n"
        );
        cluster.node(id).write_config(&cluster.members(), &format!("{}{tls}", Shape::stable().extra));
        cluster.node_mut(id).runs_from_now_on(&released());
    }
    cluster.start_all().await;
    restart_with(&mut cluster, 1, &d_engine()).await;
    for (binary, value) in [(released(), "old"), (d_engine(), "new")] {
        for (writer, reader) in [(1, 2), (2, 1)] {
            cli(&binary, &cluster, writer, &format!("kv put key {value}-{writer}"));
            assert_eq!(cli(&binary, &cluster, reader, "kv get key --raw"), format!("{value}-{writer}"));
        }
    }
}
