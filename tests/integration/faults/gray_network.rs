//! A cluster stays available when the network fails only in part: DNS is down, large packets are lost, or a link is slow.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use d_engine_client::{Client, MemberRole, NodeId};
use d_engine_proto::etcd::PutRequest;
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::{Cluster, Shape, http};
use d_engine_tests::faults::dns::Dns;
use d_engine_tests::faults::proxy::Proxy;
use d_engine_tests::wait;

const ATTEMPT: Duration = Duration::from_secs(5);

fn shape() -> Shape {
    // The time to detect a stalled link grows with the lease. With a shorter one, a busy machine misses heartbeats.
    let lease = Some(Duration::from_millis(600));
    Shape { network: Some(PrivateNetwork::lay(3)), lease, ..Shape::default() }
}

/// Starts members that know each other and themselves by name, and waits until each has saved all addresses.
async fn cluster_with_names() -> Cluster {
    let dns = Some(Dns::mount());
    let cluster = Cluster::start_with(Shape { dns, ..shape() }).await;
    cluster.until_addresses_are_saved().await;
    cluster
}

async fn write(cluster: &Cluster, key: &str, value: &str) {
    let client = cluster.client(ATTEMPT);
    wait::until("a write to succeed", wait::TIMEOUT, || async { client.put(key, value).await.ok() }).await;
}

/// Writes through etcd's API, whose requests a follower forwards.
async fn forwarded_put(follower: &DirectNode, value_bytes: usize) -> Result<(), tonic::Status> {
    let put = PutRequest { key: "key".into(), value: vec![b'x'; value_bytes].into(), ..PutRequest::default() };
    follower.etcd().put(follower.timed(put)).await.map(drop)
}

#[test]
fn cluster_fails_over_and_restarts_while_dns_is_down() {
    network::inside(|| async {
        let mut cluster = cluster_with_names().await;
        cluster.dns().withdraw();
        let leader = cluster.leader(&[]).await;
        cluster.node_mut(leader).kill();
        write(&cluster, "after", "a failover").await;

        cluster.kill_all();
        cluster.start_all().await;
        write(&cluster, "after", "a restart").await;
        cluster.node(leader).until_logged("listening on its last known address").await;
    });
}

#[test]
fn stale_saved_addresses_do_no_harm() {
    network::inside(|| async {
        let mut cluster = cluster_with_names().await;
        cluster.kill_all();
        cluster.dns().withdraw();
        // Node 1 finds each of the others at the address of the other one.
        let [one, two, three] = [1, 2, 3].map(|id| cluster.node(id).address);
        let (port, own) = (one.port(), one.ip());
        let stale = format!("n1.test:{port} {one} {own}\nn2.test:{port} {three} {own}\nn3.test:{port} {two} {own}\n");
        std::fs::write(cluster.node(1).data().join("PEER_ADDRESSES"), stale).unwrap();
        // The other two elect a leader, which reaches node 1.
        for id in 1..=3 {
            cluster.node_mut(id).start();
        }
        for id in [2, 3] {
            cluster.node_mut(id).ready().await;
        }
        wait::until("node 1 to miss its connections", wait::TIMEOUT, || async {
            let (_, body) = http::get(cluster.node(1).http_address, "/ready").await.ok()?;
            body.contains("does not reach member 2").then_some(())
        })
        .await;
        cluster.publish_names();
        cluster.node_mut(2).kill();
        write(&cluster, "needs", "node 1").await;
        cluster.check_alive();
    });
}

/// Makes the name of node 1 lead to this process, and returns the address that it then stands for.
fn redirect_first_name(cluster: &Cluster) -> SocketAddr {
    let own = End::Clients.address().into();
    cluster.dns().publish([(1, own), (2, cluster.node(2).address.ip()), (3, cluster.node(3).address.ip())]);
    SocketAddr::new(own, cluster.node(1).address.port())
}

#[test]
fn members_follow_a_name_that_moves_while_its_old_address_still_responds() {
    network::inside(|| async {
        let cluster = cluster_with_names().await;
        let new = redirect_first_name(&cluster);
        let _proxy = Proxy::start_at(new, cluster.node(1).address).await;
        for id in [2, 3] {
            let file = cluster.node(id).data().join("PEER_ADDRESSES");
            let saved =
                || async { std::fs::read_to_string(&file).ok().filter(|saved| saved.contains(&new.to_string())) };
            wait::until("the new address to be saved", wait::TIMEOUT, saved).await;
        }
    });
}

#[test]
fn an_old_dns_answer_does_not_separate_connected_members() {
    network::inside(|| async {
        let mut cluster = cluster_with_names().await;
        let silent = TcpListener::bind(redirect_first_name(&cluster)).unwrap();
        silent.set_nonblocking(true).unwrap();
        // More often than it has connections, so that each of them has been checked against the answer.
        for _ in 0..4 {
            wait::until("member 2 to try that address", wait::TIMEOUT, || async {
                silent.accept().ok().filter(|(_, from)| from.ip() == cluster.node(2).address.ip())
            })
            .await;
        }
        cluster.node_mut(3).kill();
        let second = cluster.node(2).direct(ATTEMPT);
        wait::until("a write", wait::TIMEOUT, || async { forwarded_put(&second, 1).await.ok() }).await;
    });
}

#[test]
fn restarted_member_is_not_ready_while_a_running_voter_is_partitioned_from_it() {
    network::inside(|| async {
        let mut cluster = cluster_with_names().await;
        cluster.node_mut(3).stop().await;
        cluster.network().unwrap().sever(End::Node(2), End::Node(3));
        cluster.node_mut(3).start();
        let client = cluster.client(ATTEMPT);
        wait::until("the missing link to be named", wait::TIMEOUT, || async {
            client.transfer_leadership().to(NodeId(1)).await.ok()?;
            let (status, body) = http::get(cluster.node(3).http_address, "/ready").await.ok()?;
            (status == 503 && body.contains("does not reach member 2")).then_some(())
        })
        .await;
        cluster.node_mut(2).kill();
        cluster.node_mut(3).ready().await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_are_connected_before_they_need_each_other() {
    let cluster = Cluster::start(3).await;
    for node in cluster.nodes() {
        // From each other member: for votes, for log entries and for forwarded requests.
        node.until_metric("d_engine_connections", |connections| connections >= 6.0).await;
    }
}

#[test]
fn client_names_dns_when_a_lookup_hangs() {
    network::inside(|| async {
        let _dns = Dns::mount();
        let _silent_name_server = UdpSocket::bind("127.0.0.1:53").unwrap();
        let client = Client::builder().endpoints(["n1.test:9080"]).call_timeout(Duration::from_millis(500));
        let client = client.build().unwrap();
        wait::until("an error that names DNS", wait::TIMEOUT, || async {
            let error = client.get("key").await.unwrap_err();
            let names_dns = error.to_string().contains("the DNS lookup of n1.test has not finished");
            (names_dns && error.cause() == Some(d_engine_client::ErrorCause::DnsFailed)).then_some(())
        })
        .await;
    });
}

#[test]
fn leader_whose_large_packets_are_lost_gives_way() {
    network::inside(|| async {
        let cluster = Cluster::start_with(shape()).await;
        let leader = cluster.leader(&[]).await;
        cluster.network().unwrap().lose_large_packets(leader, true);
        write(&cluster, "large", &"x".repeat(3000)).await;
        wait::until("a log line about the MTU", wait::TIMEOUT, || async {
            cluster.nodes().iter().any(|node| node.output().contains("check the MTU")).then_some(())
        })
        .await;
        wait::until("the former leader not to be ready", wait::TIMEOUT, || async {
            let (status, body) = http::get(cluster.node(leader).http_address, "/ready").await.ok()?;
            (status == 503 && body.contains("but no log entries")).then_some(())
        })
        .await;
    });
}

/// Starts a cluster with a long log of large entries, and has a follower elected once the large packets of the members
/// that `is_faulty` picks are lost. `is_faulty` is told whether a member is that follower.
async fn elect_with_a_wrong_mtu(is_faulty: impl Fn(bool) -> bool) -> Cluster {
    let cluster = Cluster::start_with(shape()).await;
    let client = cluster.client(wait::TIMEOUT);
    for key in 0..250 {
        client.put(key.to_string(), "x".repeat(2000)).await.unwrap();
    }
    for node in cluster.nodes() {
        node.until_metric("d_engine_store_keys", |keys| keys == 250.0).await;
    }
    let successor = cluster.leader(&[]).await % 3 + 1;
    for id in (1..=3).filter(|id| is_faulty(*id == successor)) {
        cluster.network().unwrap().lose_large_packets(id, true);
    }
    let client = cluster.client(ATTEMPT);
    wait::until("the follower to be elected", wait::TIMEOUT, || async {
        client.transfer_leadership().to(NodeId(successor)).await.ok()
    })
    .await;
    cluster
}

#[test]
fn leader_that_is_elected_with_a_wrong_mtu_gives_way() {
    network::inside(|| async {
        let cluster = elect_with_a_wrong_mtu(|is_successor| is_successor).await;
        write(&cluster, "large", &"x".repeat(3000)).await;
    });
}

#[test]
fn new_leader_commits_small_writes_although_every_link_loses_large_packets() {
    network::inside(|| async {
        let cluster = elect_with_a_wrong_mtu(|_| true).await;
        write(&cluster, "small", "value").await;
    });
}

#[test]
fn large_write_is_forwarded_over_a_slow_link() {
    network::inside(|| async {
        let shape = shape();
        shape.network.as_ref().unwrap().queue_at_senders();
        let cluster = Cluster::start_with(shape).await;
        if !cluster.network().unwrap().can_throttle() {
            return eprintln!("not run: this kernel cannot limit the rate of a link");
        }
        let leader = cluster.leader(&[]).await;
        cluster.network().unwrap().throttle(leader, Some("1mbit"));
        let follower = cluster.node(leader % 3 + 1).direct(wait::TIMEOUT);
        forwarded_put(&follower, 1_000_000).await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_forwarded_to_a_paused_leader_does_not_wait_for_its_deadline() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&[]).await;
    let follower = cluster.node(leader % 3 + 1).direct(10 * wait::TIMEOUT);
    wait::until("a forwarded write", wait::TIMEOUT, || async { forwarded_put(&follower, 1).await.ok() }).await;
    cluster.node_mut(leader).process().pause();
    // Less than the timeout of the connection's pings.
    let ended = tokio::time::timeout(Duration::from_secs(45), forwarded_put(&follower, 1)).await;
    cluster.node_mut(leader).process().resume();
    assert!(ended.is_ok(), "the request is still waiting for the paused leader");
}

#[test]
fn leader_that_cannot_replicate_and_has_no_successor_is_not_ready() {
    network::inside(|| async {
        let mut cluster = Cluster::start_with(shape()).await;
        cluster.node_mut(3).kill();
        cluster.network().unwrap().lose_large_packets(1, true);
        let client = cluster.client(Duration::from_secs(1));
        wait::until("the leader to say why it is not ready", wait::TIMEOUT, || async {
            client.put("large", "x".repeat(3000)).await.unwrap_err();
            for id in [1, 2] {
                let (status, body) = http::get(cluster.node(id).http_address, "/ready").await.ok()?;
                if status == 503 && body.contains("cannot replicate log entries to a quorum") {
                    return Some(());
                }
            }
            None
        })
        .await;
        cluster.network().unwrap().lose_large_packets(1, false);
        write(&cluster, "after", "the repair").await;
        cluster.start_all().await;
    });
}

#[test]
fn voter_can_give_up_a_move_until_it_has_caught_up() {
    network::inside(|| async {
        let mut cluster = Cluster::start_with(shape()).await;
        cluster.node_mut(3).stop().await;
        // The member responds at its new address, but gets neither this entry nor the move behind it.
        write(&cluster, "large", &"x".repeat(3000)).await;
        cluster.network().unwrap().lose_large_packets(3, true);
        let client = cluster.client(ATTEMPT);
        let until_listed = async |address: SocketAddr, role| {
            wait::until("the member to be listed", wait::TIMEOUT, || async {
                let members = client.members().await.ok()?.members;
                members.into_iter().find(|member| member.peer_address == address.to_string() && member.role == role)
            })
            .await;
        };
        let node = cluster.node_mut(3);
        let (old_address, old_config) = (node.address, std::fs::read(node.config()).unwrap());
        node.move_by(20);
        node.start();
        until_listed(node.address, MemberRole::Learner).await;
        node.kill();
        std::fs::write(node.config(), old_config).unwrap();
        cluster.network().unwrap().lose_large_packets(3, false);
        cluster.node_mut(3).start();
        until_listed(old_address, MemberRole::Voter).await;
    });
}

#[test]
fn member_catches_up_over_a_slow_link_and_gets_each_byte_about_once() {
    const VALUE_BYTES: usize = 1_000_000;
    network::inside(|| async {
        let mut cluster = Cluster::start_with(shape()).await;
        if !cluster.network().unwrap().can_throttle() {
            return eprintln!("not run: this kernel cannot limit the rate of a link");
        }
        // Values that the member has, and that a new leader must not send again.
        for key in ["old-1", "old-2", "old-3"] {
            write(&cluster, key, &"x".repeat(VALUE_BYTES)).await;
        }
        cluster.node(3).until_metric("d_engine_store_keys", |keys| keys == 3.0).await;
        cluster.node_mut(3).stop().await;
        let client = cluster.client(wait::TIMEOUT);
        for key in ["new-1", "new-2"] {
            client.put(key, "x".repeat(VALUE_BYTES)).await.unwrap();
        }
        let leader = cluster.leader(&[]).await;
        cluster.node_mut(leader).restart().await;

        cluster.network().unwrap().throttle(3, Some("1mbit"));
        cluster.node_mut(3).start();
        cluster.node(3).until_metric("d_engine_store_keys", |keys| keys == 5.0).await;
        let sent = cluster.network().unwrap().throttled_bytes(3);
        assert!(sent < 2 * 2 * VALUE_BYTES, "{sent} bytes were sent for two values");
    });
}
