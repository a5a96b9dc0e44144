//! What the scripts and monitors around etcd rely on: log lines, exit codes, addresses and HTTP endpoints.

use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};

use d_engine_proto::etcd;
use d_engine_tests::cluster::{http, network};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::json;

use super::{Members, put};
use crate::gateway::post;

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

impl Members {
    /// Waits until a path has this status, and returns the body.
    pub(crate) async fn responds(&self, port: u16, path: &str, status: u16) -> String {
        let get = || async { http::get((self.host, port).into(), path).await.ok().filter(|(code, _)| *code == status) };
        wait::until(path, TIMEOUT, get).await.1
    }
}

/// Bitnami's entry point starts a member on trial, and decides by the first of the two lines.
#[tokio::test]
async fn a_removed_member_exits_with_0_and_logs_no_peer_connection() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    members.start(1, &list);
    members.start(2, &list);
    members.logs(2, CONNECTED).await;
    members.start(2, &list);
    members.logs(2, CONNECTED).await;
    let removed = || async {
        let response = members.client(1).cluster.member_remove(etcd::MemberRemoveRequest { id: 2 }).await;
        response.err().filter(|error| error.message() == "etcdserver: member not found")
    };
    wait::until("the removal", TIMEOUT, removed).await;
    assert!(members.running.get_mut(&2).unwrap().exit(TIMEOUT).await.success());
    members.logs(2, REMOVED).await;

    members.start(2, &list);
    assert!(members.running.get_mut(&2).unwrap().exit(TIMEOUT).await.success());
    members.logs(2, REMOVED).await;
    assert!(!members.running[&2].output().contains(CONNECTED));
}

#[tokio::test]
async fn health_on_the_metrics_port_is_that_of_etcd() {
    const HEALTHY: &str = r#"{"health":"true","reason":""}"#;
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    members.start(1, &format!("{list} --listen-metrics-urls={}", members.url(2391)));
    for port in [2371, 2391] {
        assert_eq!(members.responds(port, "/health?serializable=true", 200).await, HEALTHY);
        assert!(members.responds(port, "/health", 503).await.contains(r#""health":"false""#));
        assert!(members.responds(port, "/readyz?verbose", 503).await.contains("[-]linearizable_read failed"));
        for path in ["/livez/serializable_read", "/readyz/serializable_read", "/readyz/data_corruption"] {
            assert_eq!(members.responds(port, path, 200).await, "ok\n");
        }
        members.responds(port, "/readyz/linearizable_read", 503).await;
        members.responds(port, "/livez/linearizable_read", 404).await;
    }
    members.start(2, &list);
    assert_eq!(members.responds(2391, "/health", 200).await, HEALTHY);
    members.responds(2391, "/readyz/non_learner", 200).await;
}

#[tokio::test]
async fn metrics_need_no_credentials_and_name_no_user_or_key() {
    let mut members = Members::new("http");
    members.start(1, &members.initial_cluster(&[1]));
    members.put(1, put("private-key", "value")).await;
    for (path, body) in [
        ("user/add", json!({ "name": "private-user", "password": "secret" })),
        ("user/add", json!({ "name": "root", "password": "secret" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("enable", json!({})),
        ("authenticate", json!({ "name": "private-user", "password": "secret" })),
    ] {
        let (code, response) = post((members.host, 2371).into(), &format!("/v3/auth/{path}"), "", &body).await;
        assert_eq!(code, 200, "{path}: {response}");
    }
    let (code, metrics) = http::get((members.host, 2371).into(), "/metrics").await.unwrap();
    assert!(code == 200 && metrics.contains("etcd_server_version") && !metrics.contains("private-"), "{metrics}");
}

#[test]
fn the_ipv4_wildcard_also_covers_ipv6() {
    network::inside(|| async {
        let mut members = Members::new("http");
        members.host = Ipv4Addr::LOCALHOST;
        members.start(1, &format!("{} --listen-client-urls=http://0.0.0.0:2371", members.initial_cluster(&[1])));
        members.responds(2371, "/health", 200).await;
        // A machine without IPv6 has tested the fallback.
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            assert_eq!(http::get((Ipv6Addr::LOCALHOST, 2371).into(), "/livez").await.unwrap().0, 200);
        }
    });
}
