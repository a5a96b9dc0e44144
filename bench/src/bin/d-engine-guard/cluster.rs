//! Three nodes, and a client of etcd's API that sends its puts to a follower.
//!
//! The tasks of all nodes run on the counted thread, so a count includes gRPC, admission on both members, forwarding,
//! replication and apply. It also grows if fewer puts share a log entry or a packet. The client has its own thread.

use std::net::Ipv4Addr;
use std::path::Path;

use bytes::Bytes;
use d_engine::client::Client;
use d_engine::prelude::EmbeddedEngine;
use d_engine_proto::etcd::PutRequest;
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_tests::cluster::{GRPC_PORT, free_loopback};
use d_engine_tests::wait::TIMEOUT;
use futures_util::future::join_all;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};

use crate::callgrind;
use crate::data::{HISTORY_PREFIX, HISTORY_RETENTION, Random};

const NODES: u16 = 3;
/// Passes of the client's scheduler, many more than it needs to write its requests to the socket.
const SENDING_PASSES: usize = 64;

pub(crate) fn count() {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (directory, host) = (tempfile::tempdir().expect("a directory"), free_loopback(NODES.into()));
    let nodes = runtime.block_on(join_all((1..=NODES).map(|id| start(id, host, directory.path()))));
    let leader = nodes[0].leader_info().expect("a leader");
    let follower = nodes.iter().find(|node| node.node_id() != leader.leader_id).expect("a follower");
    let address = follower.listen_address().expect("a port").to_string();

    let client_runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a URL");
    let client = KvClient::new(client_runtime.block_on(async { endpoint.connect_lazy() }));
    let mut random = Random::new();
    let (keys, value) = (random.keys(), random.value());
    let count_puts = |name: &str, keys: &[Bytes]| {
        let put = || exchange(&runtime, &client_runtime, put_all(client.clone(), keys.to_vec(), value.clone()));
        put();
        let path = format!("three nodes, {} at a time: {name}", keys.len());
        callgrind::count(&path, keys.len(), &callgrind::IN_A_CLUSTER, put);
    };
    count_puts("forwarded etcd put", &keys);
    // A single put shows the cost of a log entry, which many puts share.
    count_puts("forwarded etcd put", &keys[..1]);
    exchange(&runtime, &client_runtime, add_history_rule(address));
    count_puts("forwarded etcd put outside a history rule", &keys);
    assert_eq!(follower.leader_info(), Some(leader), "the leader changed during the count");
    drop(client_runtime);
    for stopped in runtime.block_on(join_all(nodes.iter().map(EmbeddedEngine::stop))) {
        stopped.expect("the node stops");
    }
}

async fn start(id: u16, host: Ipv4Addr, directory: &Path) -> EmbeddedEngine {
    let (data, file) = (directory.join(id.to_string()), directory.join(format!("{id}.toml")));
    let member = |id| format!("{{ id = {id}, address = \"{host}:{}\" }}", GRPC_PORT + id);
    let members = (1..=NODES).map(member).collect::<Vec<_>>().join(", ");
    // Under callgrind everything is fifty times as slow, but there must be no second election. More threads would make
    // the counts vary.
    let config = format!(
        "[cluster]\nnode_id = {id}\ninitial_cluster = [{members}]\ndb_root_dir = {data:?}\n\
         [raft.read_consistency]\nlease_duration_ms = 6000\n[runtime]\nworker_threads = 0\n"
    );
    std::fs::write(&file, config).expect("a configuration");
    let node = EmbeddedEngine::start_with(&file).await.expect("the node starts");
    node.wait_ready(TIMEOUT).await.expect("a leader is elected");
    node
}

/// Runs the nodes only once the client has sent its requests. Otherwise the operating system's scheduler would decide
/// how many arrive together.
fn exchange(nodes: &Runtime, client: &Runtime, requests: impl Future<Output = ()> + Send + 'static) {
    let responses = client.spawn(requests);
    let sent = client.spawn(async {
        for _ in 0..SENDING_PASSES {
            tokio::task::yield_now().await;
        }
    });
    client.block_on(sent).expect("the client runs");
    nodes.block_on(responses).expect("all puts succeed");
}

async fn add_history_rule(address: String) {
    let client = Client::builder().endpoints([address]).call_timeout(TIMEOUT).connect().await.expect("a client");
    client.keep_history(HISTORY_PREFIX, HISTORY_RETENTION).await.expect("the rule is added");
    client.close().await;
}

async fn put_all(client: KvClient<Channel>, keys: Vec<Bytes>, value: Bytes) {
    let put = |key| {
        let mut request = tonic::Request::new(PutRequest { key, value: value.clone(), ..PutRequest::default() });
        request.set_timeout(TIMEOUT);
        let mut client = client.clone();
        async move { client.put(request).await.expect("the put succeeds") }
    };
    join_all(keys.into_iter().map(put)).await;
}
