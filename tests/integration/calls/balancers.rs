//! Operating a cluster through a load balancer. The conformance suite tests the client through one.

use std::process::Command;

use d_engine_tests::cluster::balancer::{Balancer, BalancerKind};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Waits until `status --check` has findings of exactly these kinds.
async fn check_finds(balancer: &Balancer, options: &[&str], expected: &[&str]) {
    wait::until(&format!("the findings {expected:?} with {options:?}"), TIMEOUT, || async {
        let mut command = Command::new(d_engine());
        command.args(["status", "--check", "--endpoints", &balancer.address.to_string()]).args(options);
        let output = command.output().unwrap();
        let findings = String::from_utf8(output.stdout).unwrap();
        let kinds = findings.lines().filter_map(|line| line.split(' ').next());
        (kinds.eq(expected.iter().copied()) && output.status.success() == expected.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_check_reaches_every_member_through_a_balancer() {
    for kind in [BalancerKind::Haproxy, BalancerKind::Nginx] {
        let mut cluster = Cluster::prepare(Shape::default()).await;
        let balancer = Balancer::start(kind, &mut cluster).await;
        check_finds(&balancer, &[], &[]).await;
        check_finds(&balancer, &["--only-endpoints"], &[]).await;
        let follower = cluster.leader(&[]).await % 3 + 1;
        cluster.node_mut(follower).kill();
        check_finds(&balancer, &[], &["unreachable"]).await;
        check_finds(&balancer, &["--only-endpoints"], &["unchecked"]).await;
    }
}

#[tokio::test]
async fn the_client_port_responds_to_the_default_health_check_of_haproxy() {
    let cluster = Cluster::start_stable(1).await;
    for path in ["/health", "/livez", "/readyz"] {
        let mut stream = tokio::net::TcpStream::connect(cluster.node(1).address).await.unwrap();
        stream.write_all(format!("OPTIONS {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{path}: {response}");
    }
}
