//! Clients whose endpoint is not that of the leader: a tunnel or a forwarded port to any one member, while what the
//! members advertise leads nowhere; or the port of something else.

use std::time::Duration;

use d_engine_client::{Client, ClientBuilder, Compare, KeyRange, Op, Outcome, Txn};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};

/// Starts three members that advertise `nowhere` to clients.
async fn hidden(nowhere: &str) -> Cluster {
    let mut cluster = Cluster::prepare(Shape::stable()).await;
    for node in cluster.nodes() {
        node.advertise(nowhere);
    }
    cluster.start_all().await;
    cluster
}

/// A reserved port on which no process listens: this is what clients see of a member behind a firewall.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

fn builder(endpoint: &str) -> ClientBuilder {
    Client::builder().endpoints([endpoint]).call_timeout(wait::TIMEOUT)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_works_through_any_one_member() {
    const TTL: Duration = Duration::from_secs(6);
    let (_closed, nowhere) = closed_port();
    let cluster = hidden(&nowhere).await;
    let mut holders = Vec::new();
    let mut writes = 0;
    for node in cluster.nodes() {
        let endpoint = node.address.to_string();
        for client in [
            builder(&endpoint).build().unwrap(),
            builder(&endpoint).only_endpoints(true).build().unwrap(),
            builder(&endpoint).sessions(false).pipelined(false).build().unwrap(),
        ] {
            client.put("counter", "1").await.unwrap();
            writes += 1;
            let counter = client.get("counter").await.unwrap().kv.unwrap();
            assert_eq!(counter.version, writes, "applied once each");

            let guard = client.lock(format!("locks/{writes}")).ttl(TTL).acquire().await.unwrap();
            holders.push((client, guard, counter.mod_revision));
        }
    }

    // Longer than the TTL: the renewals of every client have to get through.
    wait::pass(TTL * 3 / 2).await;
    let mut leases = holders.len();
    for (client, guard, revision) in holders {
        let write = Txn::new().when(guard.still_held()).then(Op::put("guarded", "1"));
        assert!(client.txn(write).await.unwrap().succeeded, "the lock was lost");
        guard.release().await.unwrap();
        leases -= 1;

        let claim = Txn::new().when(Compare::missing("guarded")).then(Op::put("guarded", "2"));
        assert!(!client.txn(claim).await.unwrap().succeeded);
        client.delete_range(KeyRange::prefix("guarded")).await.unwrap();
        client.compact(revision).await.unwrap();
        assert_eq!(client.leases().all().await.unwrap().len(), leases);
    }
}

/// A command line tool, which goes by the calls' time limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_address_of_the_leader_delays_a_write_and_does_not_fail_it() {
    // It takes connections, and says nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = hidden(&silent.local_addr().unwrap().to_string()).await;
    for node in cluster.nodes() {
        let client = builder(&node.address.to_string()).connect_timeout(Duration::from_millis(100)).build().unwrap();
        client.put("key", "value").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_port_of_something_else_is_named_as_such() {
    let cluster = Cluster::start(1).await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let monitoring = cluster.node(1).http_address;
    let endpoints = [monitoring, other.local_addr().unwrap()];
    let greets = tokio::spawn(async move {
        while let Ok((mut connection, _)) = other.accept().await {
            let _ = connection.write_all(b"220 mail.example ESMTP\r\n").await;
        }
    });
    for endpoint in endpoints {
        let client = builder(&endpoint.to_string()).build().unwrap();
        for error in [client.put("k", "v").await.unwrap_err(), client.get("k").await.unwrap_err()] {
            assert_eq!(error.outcome(), Outcome::NotApplied);
            assert!(error.to_string().contains("use the client port, not the monitoring port"), "{error}");
        }
    }
    greets.abort();
}
