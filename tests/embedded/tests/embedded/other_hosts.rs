//! An embedded engine, with the key-value store or a custom state machine, serves other hosts only if it is insecure or
//! has TLS. The CLI runs in another network namespace.

use d_engine::machine::Replica;
use d_engine::prelude::*;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::TIMEOUT;

use super::operations::{address, operator};
use super::replica::Counter;

async fn serves_other_hosts_if(engine: &EmbeddedEngine, is_insecure: bool) {
    engine.wait_ready(TIMEOUT).await.unwrap();
    operator(engine).members().await.unwrap();
    let mut list = PrivateNetwork::command(1);
    list.arg(d_engine()).args(["--endpoints", &address(engine), "--timeout", "60s", "member", "list"]);
    let listed = tokio::task::spawn_blocking(move || list.output()).await.unwrap().unwrap();
    let is_denied = String::from_utf8_lossy(&listed.stderr).contains("--insecure");
    assert_eq!((listed.status.success(), is_denied), (is_insecure, !is_insecure), "{listed:?}");
    engine.stop().await.unwrap();
}

#[test]
fn embedded_engine_without_tls_serves_other_hosts_only_if_it_is_insecure() {
    network::inside(async || {
        let _network = PrivateNetwork::lay(1);
        for is_insecure in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let config = |name: &str| {
                let mut config = RaftNodeConfig::dev(directory.path().join(name));
                config.cluster.listen_address = Some(format!("{}:0", End::Clients.address()));
                config.access.insecure = is_insecure;
                config
            };
            let engine = EmbeddedEngine::start_configured(config("keys")).await.unwrap();
            serves_other_hosts_if(&engine, is_insecure).await;
            let replica = Replica::start(config("counter"), Counter::default()).await.unwrap();
            serves_other_hosts_if(replica.engine(), is_insecure).await;
        }
    });
}
