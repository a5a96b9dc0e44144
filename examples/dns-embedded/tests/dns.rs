//! Three real servers, queried by `dig`: their answers follow the store, and they keep answering while the cluster has
//! no quorum.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine_client::Client;
use d_engine_tests::cluster::programs::Programs;
use d_engine_tests::source::transcript;
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::net::UdpSocket;

const NODES: u16 = 3;

struct Servers {
    programs: Programs,
    client: Client,
}

impl Servers {
    async fn start() -> Self {
        // For a loaded machine. The configurations end with the table that this key belongs to.
        let lease = "lease_duration_ms = 1000\n";
        let programs = Programs::prepared(env!("CARGO_MANIFEST_DIR"), env!("CARGO_BIN_EXE_dns-embedded"), lease);
        let client = Client::builder().endpoints((1..=NODES).map(|node| programs.address(9580 + node).to_string()));
        let client = client.call_timeout(TIMEOUT).build().unwrap();
        let mut servers = Self { programs, client };
        for node in 1..=NODES {
            servers.start_one(node);
        }
        for node in 1..=NODES {
            servers.ready(node).await;
        }
        servers
    }

    fn start_one(&mut self, node: u16) {
        let listen = self.address(node).to_string();
        self.programs.start(node, &["--config", &format!("n{node}"), "--listen", &listen]);
    }

    async fn ready(&mut self, node: u16) {
        let process = self.programs.running.get_mut(&node).unwrap();
        wait::until("a server to serve", TIMEOUT, || {
            assert!(process.ended().is_none(), "it ended:\n{}", process.output());
            let serves = process.output().contains("serves example.test.");
            async move { serves.then_some(()) }
        })
        .await;
    }

    fn address(&self, node: u16) -> SocketAddr {
        self.programs.address(5300 + node)
    }

    /// Everything that `dig` prints.
    fn dig(&self, node: u16, question: &[&str]) -> String {
        let address = self.address(node);
        let at = [format!("@{}", address.ip()), "-p".to_owned(), address.port().to_string()];
        let output = Command::new("dig").args(at).args(["+time=10", "+tries=3", "+noedns"]).args(question).output();
        String::from_utf8(output.expect("dig is installed: make setup").stdout).unwrap()
    }

    fn short(&self, node: u16, question: &[&str]) -> Vec<String> {
        let mut answer: Vec<_> = self.dig(node, &[&["+short"], question].concat()).lines().map(str::to_owned).collect();
        answer.sort();
        answer
    }

    /// Waits until every running server gives this answer.
    async fn say(&self, question: &[&str], expected: &[&str]) {
        for node in self.programs.running.keys() {
            wait::until(&format!("{question:?} to be {expected:?} at {node}"), TIMEOUT, || async {
                (self.short(*node, question) == expected).then_some(())
            })
            .await;
        }
    }

    async fn put(&self, key: &str, value: &str) {
        self.client.put(key, value).await.unwrap();
    }
}

/// Queries the address of `www` until it is `expected`, and returns when that was. Faster than starting `dig`.
async fn changes_to(expected: Ipv4Addr, at: SocketAddr) -> Instant {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.unwrap();
    socket.connect(at).await.unwrap();
    let mut question = vec![0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    question.extend_from_slice(b"\x03www\x07example\x04test\x00\x00\x01\x00\x01");
    wait::until("a changed answer", TIMEOUT, || async {
        socket.send(&question).await.ok()?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).await.ok()?;
        // The address is at the end of the answer.
        (answer[..length].ends_with(&expected.octets())).then(Instant::now)
    })
    .await
}

#[test]
fn the_readme_shows_what_happens() {
    let _ = transcript::run_readme(Path::new(env!("CARGO_MANIFEST_DIR")));
}

#[tokio::test]
async fn answers_follow_the_store_and_go_on_without_a_quorum() {
    let mut servers = Servers::start().await;
    servers.put("dns/www.example.test/A", "60 192.0.2.1\n60 192.0.2.2").await;
    servers.put("dns/alias.example.test./CNAME", "60 www.example.test.").await;
    servers.put("dns/example.test/MX", "60 10 mail.example.test.").await;
    servers.say(&["www.example.test", "A"], &["192.0.2.1", "192.0.2.2"]).await;
    servers.say(&["+tcp", "WWW.Example.Test", "A"], &["192.0.2.1", "192.0.2.2"]).await;
    servers.say(&["alias.example.test", "A"], &["192.0.2.1", "192.0.2.2", "www.example.test."]).await;
    servers.say(&["example.test", "MX"], &["10 mail.example.test."]).await;
    for node in 1..=NODES {
        let answer = servers.dig(node, &["www.example.test", "A"]);
        assert!(answer.contains("status: NOERROR") && answer.contains("flags: qr aa"), "{answer}");
        let other = servers.dig(node, &["www.example.test", "AAAA"]);
        assert!(other.contains("status: NOERROR") && other.contains("ANSWER: 0") && other.contains("SOA"), "{other}");
        let none = servers.dig(node, &["nobody.example.test", "A"]);
        assert!(none.contains("status: NXDOMAIN") && none.contains("SOA"), "{none}");
        let foreign = servers.dig(node, &["www.example.org", "A"]);
        assert!(foreign.contains("status: REFUSED"), "{foreign}");
    }
    servers.put("dns/www.example.test/A", "60 of no use").await;
    servers.say(&["www.example.test", "A"], &[]).await;

    let mut delays = Vec::new();
    for number in 0..100 {
        let address = Ipv4Addr::new(198, 51, 100, number);
        let asked: Vec<_> = (1..=NODES).map(|node| tokio::spawn(changes_to(address, servers.address(node)))).collect();
        let written = Instant::now();
        servers.client.put("dns/www.example.test/A", format!("1 {address}")).await.unwrap();
        for changed in asked {
            delays.push(changed.await.unwrap() - written);
        }
    }
    delays.sort();
    println!(
        "from the call that writes to the changed answer, of {}: half within {:?}, 99 of 100 within {:?}",
        delays.len(),
        delays[delays.len() / 2],
        delays[delays.len() * 99 / 100],
    );

    servers.put("dns/www.example.test/A", "60 192.0.2.3").await;
    servers.say(&["www.example.test", "A"], &["192.0.2.3"]).await;
    servers.programs.kill(2);
    servers.programs.kill(3);
    let write = servers.client.put("dns/www.example.test/A", "60 192.0.2.4").timeout(Duration::from_secs(2));
    write.await.expect_err("no quorum, no write");
    assert_eq!(servers.short(1, &["www.example.test", "A"]), ["192.0.2.3"], "it answers without a quorum");
    servers.programs.kill(1);
    servers.start_one(1);
    servers.ready(1).await;
    // A node stores that a write is committed only with the next one, so a crash may hide the last write until a leader
    // is back.
    let answer = servers.short(1, &["www.example.test", "A"]);
    assert!(answer == ["192.0.2.3"] || answer == ["198.51.100.99"], "it starts without a quorum: {answer:?}");

    servers.start_one(2);
    servers.start_one(3);
    servers.ready(2).await;
    servers.ready(3).await;
    servers.put("dns/www.example.test/A", "60 192.0.2.5").await;
    servers.say(&["www.example.test", "A"], &["192.0.2.5"]).await;
    servers.client.delete("dns/www.example.test/A").await.unwrap();
    servers.say(&["www.example.test", "A"], &[]).await;
    servers.programs.stop().await;
}
