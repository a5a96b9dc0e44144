//! The control stream, and what the client does behind balancers and proxies.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d_engine_client::{Client, LeaseKeeper, NodeId};
use d_engine_fake_nodes::pipeline::Manner;
use d_engine_fake_nodes::watches::{Break, How};
use futures_util::future::try_join_all;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use crate::support::{Behaviour, FakeNode, TIMEOUT, client, cluster, elect, eventually, introduce, not_leader};
use crate::virtual_time;

/// Long enough for renewals on a busy machine.
const TTL: Duration = Duration::from_secs(12);

/// Sends each connection to the next node.
struct Balancer {
    address: String,
    open: Arc<AtomicUsize>,
}

impl Balancer {
    async fn before(nodes: &[&FakeNode]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = Self { address: listener.local_addr().unwrap().to_string(), open: Arc::default() };
        let targets: Vec<_> = nodes.iter().map(|node| node.address.clone()).collect();
        let open = Arc::clone(&balancer.open);
        tokio::spawn(async move {
            for target in targets.iter().cycle() {
                let (mut client, _) = listener.accept().await.unwrap();
                let (mut node, open) = (TcpStream::connect(target).await.unwrap(), Arc::clone(&open));
                let _ = (client.set_nodelay(true), node.set_nodelay(true));
                tokio::spawn(async move {
                    open.fetch_add(1, Ordering::Relaxed);
                    let _ = copy_bidirectional(&mut client, &mut node).await;
                    open.fetch_sub(1, Ordering::Relaxed);
                });
            }
        });
        balancer
    }

    fn client(&self) -> Client {
        let builder = Client::builder().endpoints([&self.address]).only_endpoints(true);
        builder.call_timeout(TIMEOUT).connect_timeout(TIMEOUT).build().unwrap()
    }

    fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

fn streams(nodes: &[FakeNode]) -> u32 {
    nodes.iter().map(|node| node.seen(|script| script.control_streams)).sum()
}

/// Waits until a renewal of each lease is confirmed that was sent after this call.
async fn renewed(keepers: &[LeaseKeeper]) {
    let begun = Instant::now();
    let is_renewed = |keeper: &LeaseKeeper| begun.elapsed() + keeper.remaining() > TTL;
    eventually("the leases are renewed or lost", || keepers.iter().all(is_renewed)).await;
    assert!(keepers.iter().all(LeaseKeeper::is_alive));
}

#[tokio::test]
async fn all_leases_share_one_stream_and_a_few_requests() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    renewed(&try_join_all((0..1500).map(|_| client.keep_lease(TTL).into_future())).await.unwrap()).await;
    assert!(streams(&nodes) < 5 && nodes[0].renewals() < 150, "{} requests", nodes[0].renewals());
}

/// The cluster counts from the arrival of the request. A client that counted from later would outlast its lease.
#[tokio::test]
async fn a_renewal_counts_from_its_request_and_not_from_its_response() {
    let nodes = cluster(1);
    let keepers = [client(&[&nodes[0]], TIMEOUT).keep_lease(TTL).await.unwrap()];
    nodes[0].behave(Behaviour::Slow(TTL / 12));
    let last_arrival = async {
        eventually("a renewal has arrived", || nodes[0].renewals() > 0).await;
        nodes[0].behave(Behaviour::Silent);
        Instant::now()
    };
    let (last_arrival, ()) = tokio::join!(last_arrival, renewed(&keepers));
    assert!(last_arrival.elapsed() + keepers[0].remaining() <= TTL);
}

#[tokio::test]
async fn each_lease_gets_its_own_result_in_any_order() {
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    let keepers = try_join_all((0..30).map(|_| client.keep_lease(TTL).into_future())).await.unwrap();
    let (revoked, kept) = keepers.split_at(10);
    nodes[0].store().lock().leases.retain(|lease, _| kept.iter().any(|keeper| keeper.id().get() == *lease));
    eventually("the revoked leases are lost", || !revoked.iter().any(LeaseKeeper::is_alive)).await;
    assert!(kept.iter().all(LeaseKeeper::is_alive));
}

#[tokio::test]
async fn a_late_result_counts() {
    let nodes = cluster(1);
    let keeper = client(&[&nodes[0]], TIMEOUT).keep_lease(TTL).await.unwrap();
    nodes[0].behave(Behaviour::Slow(TTL / 3));
    eventually("a renewal has arrived", || nodes[0].renewals() > 0).await;
    nodes[0].behave(Behaviour::Silent);
    eventually("it was sent again", || nodes[0].renewals() > 1).await;
    let (begun, remaining) = (Instant::now(), keeper.remaining());
    eventually("the lease would be over", || begun.elapsed() > remaining).await;
    assert!(keeper.is_alive());
}

#[tokio::test]
async fn renewals_that_are_late_behind_bulk_data_get_their_own_connection() {
    let nodes = cluster(2);
    let balancer = Balancer::before(&[&nodes[0], &nodes[1]]).await;
    let client = balancer.client();
    let keeper = client.keep_lease(TTL).await.unwrap();
    nodes[0].behave(Behaviour::Silent);
    let _upload = tokio::spawn(client.put("large", vec![0; 500_000]).into_future());
    renewed(&[keeper]).await;
    nodes[0].behave(Behaviour::Serve);
    assert_eq!(client.get("k").await.unwrap().header.node_id, NodeId(1));
    assert_eq!(nodes[1].gets(), 0, "requests have followed the renewals");
}

#[tokio::test]
async fn an_idle_client_keeps_one_connection_and_learns_of_a_new_leader_without_asking() {
    virtual_time::start();
    let (mut nodes, mut fronts) = (cluster(3), Vec::new());
    for node in &mut nodes {
        let front = Balancer::before(&[node]).await;
        node.address.clone_from(&front.address);
        fronts.push(front);
    }
    introduce(&nodes);
    elect(&nodes, 0, 1);
    let client = client(&[&nodes[0], &nodes[1], &nodes[2]], TIMEOUT);
    client.put("k", "v").await.unwrap();
    let _watch = client.watch("k").await.unwrap();
    eventually("one connection is left", || fronts.iter().map(Balancer::open).sum::<usize>() == 1).await;
    let (refreshes, begun) = (client.stats().refreshes, Instant::now());
    elect(&nodes, 1, 2);
    eventually("a poll would have been due", || begun.elapsed() > Duration::from_secs(31)).await;
    assert_eq!((client.leader().unwrap().id, client.stats().refreshes, streams(&nodes)), (NodeId(2), refreshes, 1));
}

#[tokio::test]
async fn a_client_behind_a_balancer_leaves_a_member_without_a_leader() {
    virtual_time::start();
    for lacks_control_stream in [false, true] {
        let nodes = cluster(2);
        nodes[0].store().lock().lacks_control_stream = lacks_control_stream;
        nodes[1].set(|script| (script.leader, script.behaviour) = (None, Behaviour::Refuse(not_leader(None))));
        let client = Balancer::before(&[&nodes[1], &nodes[0]]).await.client();
        client.put("k", "v").timeout(Duration::from_secs(5)).await.unwrap();
    }
}

#[tokio::test]
async fn a_lease_behind_a_balancer_outlives_a_member_that_renews_nothing() {
    let nodes = cluster(2);
    let client = Balancer::before(&[&nodes[0], &nodes[1]]).await.client();
    let keeper = client.keep_lease(TTL).await.unwrap();
    nodes[0].set(|script| script.deaf = true);
    renewed(&[keeper]).await;
}

/// As behind an HTTP/2 proxy, the connection and its other streams go on working.
#[tokio::test]
async fn a_watch_leaves_a_silent_stream() {
    virtual_time::start();
    let nodes = cluster(1);
    nodes[0].set(|script| script.breaks.push_back(Break { after: 1, how: How::Hang }));
    let client = client(&[&nodes[0]], TIMEOUT);
    let mut watch = client.watch("k").await.unwrap();
    client.put("k", "v").await.unwrap();
    assert_eq!(timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap().events.len(), 1);
    assert!(timeout(Duration::from_secs(25), watch.next()).await.is_err());
    assert_eq!(client.stats().watch_resumes, 1, "an idle stream was taken for a silent one");
}

#[tokio::test]
async fn a_write_leaves_a_silent_pipeline() {
    virtual_time::start();
    let nodes = cluster(2);
    let client = Balancer::before(&[&nodes[0], &nodes[1]]).await.client();
    client.put("k", "1").await.unwrap();
    nodes[0].set(|script| (script.manner, script.behaviour) = (Manner::Deaf, Behaviour::Silent));
    nodes[1].behave(Behaviour::Serve);
    assert_eq!(client.put("k", "2").timeout(Duration::from_secs(5)).await.unwrap().header.node_id, NodeId(2));
}
