//! A node and its clients with mutual TLS, as other hosts are served. Both ends run on the counted thread.

use std::hint::black_box;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use d_engine::prelude::EmbeddedEngine;
use d_engine_client::{Client, Consistency, TlsOptions, open_channel};
use d_engine_tests::cluster::{GRPC_PORT, free_loopback};
use d_engine_tests::source::root;
use d_engine_tests::wait::TIMEOUT;
use tokio::runtime::Builder;

use crate::callgrind;
use crate::data::{BATCH, Random};
use crate::node::{get_all, put_all};

pub(crate) fn count() {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (directory, host) = (tempfile::tempdir().expect("a directory"), free_loopback(1));
    let node = runtime.block_on(start(host, directory.path()));
    let address = node.listen_address().expect("a port").to_string();
    let file = |name: &str| directory.path().join("certificates").join(name);
    let tls = TlsOptions::new().ca_file(file("peer-ca.pem")).identity_files(file("client.pem"), file("client.key"));

    let connect = || {
        let channel = runtime.block_on(open_channel(&address, Some(tls.clone()), TIMEOUT));
        black_box(channel.expect("the handshake succeeds"));
    };
    connect();
    callgrind::count("mutual TLS, both ends: connect", 1, &callgrind::OVER_A_SOCKET, connect);

    let client = Client::builder().endpoints([&address]).tls(tls.clone()).call_timeout(TIMEOUT);
    let client = runtime.block_on(client.connect()).expect("a client");
    let mut random = Random::new();
    let keys = random.keys();
    put_all(&runtime, &client, &keys, &random.value());
    let get = || get_all(&runtime, &client, &keys, Consistency::Eventual);
    get();
    let path = format!("mutual TLS, both ends, {BATCH} at a time: eventual get");
    callgrind::count(&path, BATCH, &callgrind::IN_A_CLUSTER, get);
    runtime.block_on(node.stop()).expect("the node stops");
}

async fn start(host: Ipv4Addr, directory: &Path) -> EmbeddedEngine {
    let mut make = Command::new(root().join("examples/tls/make-certificates"));
    let made = make.arg("all").current_dir(directory).env("HOSTS", host.to_string()).output().expect("the script runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let [data, cert, key, ca] = ["data", "certificates/n1.pem", "certificates/n1.key", "certificates/client-ca.pem"]
        .map(|it| directory.join(it));
    // Under callgrind everything is fifty times as slow, but the lease must not expire.
    let config = format!(
        "[cluster]\nlisten_address = \"{host}:{}\"\ndb_root_dir = {data:?}\n\
         [tls]\ncert_file = {cert:?}\nkey_file = {key:?}\nclient_ca_file = {ca:?}\n\
         [raft.read_consistency]\nlease_duration_ms = 20000\n[runtime]\nworker_threads = 0\n",
        GRPC_PORT + 1
    );
    let file = directory.join("node.toml");
    std::fs::write(&file, config).expect("a configuration");
    let node = EmbeddedEngine::start_with(&file).await.expect("the node starts");
    node.wait_ready(TIMEOUT).await.expect("it leads");
    node
}
