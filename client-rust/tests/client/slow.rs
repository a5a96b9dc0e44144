//! The client with default settings, against nodes, links and handshakes that are slow every time.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::support::{Behaviour, FakeNode, TIMEOUT, builder, client, cluster, elect, introduce, proxy};
use crate::virtual_time;

const SECOND: Duration = Duration::from_secs(1);

/// A leader behind a link with this round trip, and a count of its connections. `setup` returns how long the connection
/// with a number waits before it is served.
async fn distant_node(round_trip: Duration, setup: fn(u32) -> Duration) -> (FakeNode, watch::Receiver<u32>) {
    let (counter, connections) = watch::channel(0);
    let join = move |client: TcpStream, server: TcpStream| {
        counter.send_modify(|count| *count += 1);
        let served = Instant::now() + setup(*counter.borrow());
        let (client, server) = (client.into_split(), server.into_split());
        tokio::spawn(delay(client.0, server.1, served, round_trip / 2));
        tokio::spawn(delay(server.0, client.1, served, round_trip / 2));
    };
    let mut node = FakeNode::start(1);
    node.address = proxy(node.address.clone(), join).await;
    introduce(std::slice::from_ref(&node));
    elect(std::slice::from_ref(&node), 0, 1);
    (node, connections)
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, served: Instant, latency: Duration) {
    let (sent, mut arriving) = mpsc::channel(1024);
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer).await
            && sent.send((served.max(Instant::now()) + latency, buffer[..count].to_vec())).await.is_ok()
        {}
    });
    while let Some((due, bytes)) = arriving.recv().await {
        sleep_until(due).await;
        let _ = to.write_all(&bytes).await;
    }
}

#[tokio::test]
async fn slow_handshake_completes_unless_a_connect_timeout_is_set() {
    virtual_time::start();
    let (node, _) = distant_node(Duration::ZERO, |_| 3 * SECOND).await;
    client(&[&node], 10 * SECOND).put("k", "v").await.unwrap();
    builder(&[&node], 10 * SECOND).connect_timeout(SECOND).build().unwrap().put("k", "v").await.unwrap_err();
}

/// As behind a load balancer that has passed the first connection to a hung member.
#[tokio::test]
async fn hung_handshake_does_not_block_its_address() {
    virtual_time::start();
    let (node, _) = distant_node(Duration::ZERO, |number| if number == 1 { TIMEOUT } else { Duration::ZERO }).await;
    client(&[&node], 2 * SECOND).put("k", "v").await.unwrap();
}

/// Connects, within the default timeout, to a follower that the client knows as a member. Returns how many connections
/// that took.
async fn connections_to_member(setup: fn(u32) -> Duration) -> u32 {
    virtual_time::start();
    let (follower, connections) = distant_node(Duration::ZERO, setup).await;
    let nodes = [follower, FakeNode::start(2)];
    introduce(&nodes);
    elect(&nodes, 1, 2);
    let client = client(&[&nodes[1]], 5 * SECOND);
    client.put("k", "v").await.unwrap();
    client.status(&nodes[0].address).await.unwrap();
    *connections.borrow()
}

/// Every client of a fleet would otherwise put further handshakes into the queue of a busy node.
#[tokio::test]
async fn busy_member_gets_one_handshake() {
    assert_eq!(connections_to_member(|_| 5 * SECOND / 2).await, 1);
}

/// As behind a sidecar that has accepted the first connection while the member was down.
#[tokio::test]
async fn lost_handshake_with_a_member_is_replaced_within_the_default_timeout() {
    assert_eq!(connections_to_member(|number| if number == 1 { TIMEOUT } else { Duration::ZERO }).await, 2);
}

#[tokio::test]
async fn request_may_take_most_of_its_timeout() {
    virtual_time::start();
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], 5 * SECOND);
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Slow(4 * SECOND));
    client.put("k", "2").await.unwrap();
    assert_eq!(client.get("k").await.unwrap().into_value().unwrap(), "2");
    assert_eq!(nodes[0].store().lock().version("k"), 2);
}

#[tokio::test]
async fn slow_cluster_gets_no_repeats_of_requests_with_a_long_timeout() {
    virtual_time::start();
    let nodes = cluster(3);
    let client = client(&[&nodes[0]], 80 * SECOND);
    client.put("k", "1").await.unwrap();
    nodes[0].behave(Behaviour::Slow(10 * SECOND));
    let (write, read) = tokio::join!(client.put("k", "2").into_future(), client.get("k").into_future());
    assert!(write.is_ok() && read.is_ok(), "{write:?}, {read:?}");
    assert_eq!((nodes[0].puts(), client.stats().retries), (2, 0));
}

#[tokio::test]
async fn timeout_of_a_few_round_trips_is_enough() {
    virtual_time::start();
    let (node, _) = distant_node(Duration::from_millis(70), |_| Duration::ZERO).await;
    let client = client(&[&node], TIMEOUT);
    client.put("k", "v").await.unwrap();
    for _ in 0..20 {
        client.put("k", "v").timeout(Duration::from_millis(250)).await.unwrap();
    }
}

#[tokio::test]
async fn slow_node_behind_a_slow_link_is_found_and_keeps_its_connection() {
    virtual_time::start();
    let (node, connections) = distant_node(SECOND, |_| 2 * SECOND).await;
    let client = client(&[&node], 5 * SECOND);
    client.put("k", "v").timeout(20 * SECOND).await.unwrap();
    let before = *connections.borrow();
    node.behave(Behaviour::Slow(3 * SECOND));
    for _ in 0..5 {
        client.put("k", "v").await.unwrap();
    }
    assert_eq!(*connections.borrow(), before);
}

#[tokio::test]
async fn node_that_lists_the_members_slowly_is_found() {
    virtual_time::start();
    let nodes = cluster(1);
    nodes[0].set(|script| script.members_after = 3 * SECOND);
    client(&[&nodes[0]], 20 * SECOND).put("k", "v").await.unwrap();
}
