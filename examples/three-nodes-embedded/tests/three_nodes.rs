//! The service in three processes, alone and behind a real HAProxy, whose leader is killed.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step ends the test")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine::client::{Client, NodeId};
use d_engine_tests::cluster::LONG_LEASE;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::programs::Programs;
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::{Value, json};

const EXAMPLE: &str = env!("CARGO_MANIFEST_DIR");

struct Service {
    programs: Programs,
}

impl Service {
    /// `more` is added to the configuration of each node.
    async fn start(more: &str) -> Self {
        let binary = env!("CARGO_BIN_EXE_d-engine-example-three-nodes-embedded");
        let mut service = Self { programs: Programs::prepared(EXAMPLE, binary, more) };
        for id in 1..=3 {
            service.run(id);
        }
        for id in 1..=3 {
            service.answers(id, "/ready").await;
        }
        service
    }

    fn run(&mut self, id: u16) {
        let (config, host) = (format!("n{id}"), self.programs.host.to_string());
        let (port, health) = ((8080 + id).to_string(), (10_000 + id).to_string());
        let ports = ["--port", &port, "--health-port", &health];
        self.programs.start(id, &[&["--config-path", &config, "--host", &host], &ports[..]].concat());
    }

    fn address(&self, port: u16) -> SocketAddr {
        self.programs.address(port)
    }

    /// Waits until a node answers that it is what the path says.
    async fn answers(&self, id: u16, path: &str) {
        wait::until(&format!("{path} of node {id}"), TIMEOUT, || async {
            matches!(http::get(self.address(10_000 + id), path).await, Ok((200, _))).then_some(())
        })
        .await;
    }

    async fn leader(&self) -> u16 {
        wait::until("a leader", TIMEOUT, || async {
            for id in 1..=3 {
                if matches!(http::get(self.address(10_000 + id), "/primary").await, Ok((200, _))) {
                    return Some(id);
                }
            }
            None
        })
        .await
    }

    /// The status of `POST /kv`, and where it redirects to. Uses curl, as a user would.
    async fn put(&self, port: u16, key: &str, value: &str, query: &str) -> (u16, String) {
        let url = format!("http://{}/kv{query}", self.address(port));
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--max-time", "20", "--json", &json!({"key": key, "value": value}).to_string()]);
        curl.args(["--output", "/dev/null", "--write-out", "%{http_code} %{redirect_url}", &url]);
        let output = tokio::task::spawn_blocking(move || curl.output()).await.unwrap().expect("curl runs");
        let text = String::from_utf8(output.stdout).unwrap();
        let (status, target) = text.split_once(' ').unwrap();
        (status.parse().unwrap(), target.to_owned())
    }

    async fn get(&self, port: u16, key: &str) -> (u16, Value) {
        let (status, body) = http::get(self.address(port), &format!("/kv/{key}")).await.unwrap();
        (status, serde_json::from_str(&body).unwrap_or_default())
    }
}

#[tokio::test]
async fn any_node_takes_writes_and_reads_and_tells_what_it_is() {
    let service = Service::start(LONG_LEASE).await;
    let leader = service.leader().await;
    for id in 1..=3 {
        let leads = id == leader;
        for (path, is_so) in [("/primary", leads), ("/replica", !leads)] {
            let (status, _) = http::get(service.address(10_000 + id), path).await.unwrap();
            assert_eq!(status, if is_so { 200 } else { 503 }, "{path} of node {id}, and {leader} leads");
        }
        let (key, value) = (format!("written-at-{id}"), format!("value {id}"));
        wait::until("a write", TIMEOUT, || async {
            (service.put(8080 + id, &key, &value, "").await.0 == 200).then_some(())
        })
        .await;
        for reader in 1..=3 {
            assert_eq!(service.get(8080 + reader, &key).await, (200, json!({ "value": value })));
        }
        let (status, target) = service.put(8080 + id, "k", "v", "?redirect=true").await;
        let expected = format!("http://{}/kv", service.address(8080 + leader));
        assert_eq!((status, &*target), if leads { (200, "") } else { (307, &*expected) });
    }
    assert_eq!(service.get(8081, "nothing").await, (404, json!({ "value": null })));
    assert_eq!(service.put(8081, "", "no key", "").await.0, 400);
}

/// The engine of a removed node cannot go on, and the supervisor of the program must notice.
#[tokio::test]
async fn a_program_ends_when_its_engine_cannot_go_on() {
    let mut service = Service::start(LONG_LEASE).await;
    let removed = service.leader().await % 3 + 1;
    let endpoints = (1..=3).map(|id| service.address(9080 + id).to_string());
    let client = Client::builder().endpoints(endpoints).call_timeout(TIMEOUT).build().unwrap();
    client.remove_member(NodeId(removed.into())).await.unwrap();
    let program = service.programs.running.get_mut(&removed).unwrap();
    assert!(!program.exit(TIMEOUT).await.success());
    assert!(program.output().contains("Removed"), "{}", program.output());
}

/// Kills the leader behind HAProxy under a steady stream of writes, and reports how long they fail.
#[tokio::test]
async fn writes_through_haproxy_go_on_when_the_leader_dies() {
    // With the default lease, a loaded machine can be without a leader for longer than the test waits.
    let mut service = Service::start("[raft.read_consistency]\nlease_duration_ms = 1000\n").await;
    let mut haproxy = bound_to_this_thread(Path::new("haproxy"));
    haproxy.args(["-db", "-f", &format!("{EXAMPLE}/haproxy.cfg")]).env("HOST", service.programs.host.to_string());
    let _haproxy = Process::start(haproxy, &service.programs.directory().join("haproxy.log"));
    wait::until("HAProxy to know who is who", TIMEOUT, || async {
        let (put, _) = service.put(8080, "first", "write", "").await;
        let read = http::get(service.address(8080), "/kv/first").await;
        (put == 200 && matches!(read, Ok((200, _)))).then_some(())
    })
    .await;

    let mut outages = Vec::new();
    let mut acknowledged = 0;
    for _ in 0..3 {
        let leader = service.leader().await;
        service.programs.kill(leader);
        let killed = Instant::now();
        for number in 0..20 {
            // On a busy machine, the new leader may lose its lease for a moment.
            wait::until("a write", TIMEOUT, || async {
                (service.put(8080, &format!("key-{acknowledged}"), "kept", "").await.0 == 200).then_some(())
            })
            .await;
            acknowledged += 1;
            if number == 0 {
                outages.push(killed.elapsed());
            }
        }
        service.run(leader);
        service.answers(leader, "/ready").await;
    }
    let milliseconds: Vec<u128> = outages.iter().map(Duration::as_millis).collect();
    println!("writes through HAProxy failed for {milliseconds:?} ms after the leader was killed");
    for key in 0..acknowledged {
        let found = wait::until("a read", TIMEOUT, || async {
            // HAProxy closes the connections to a node that misses a health check.
            let (status, body) = http::get(service.address(8080), &format!("/kv/key-{key}")).await.ok()?;
            [200, 404].contains(&status).then(|| serde_json::from_str::<Value>(&body).ok())?
        })
        .await;
        assert_eq!(found, json!({ "value": "kept" }), "key-{key} was acknowledged");
    }
}
