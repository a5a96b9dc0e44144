//! TLS on real processes, with certificates that the example's script makes: which clients and nodes are admitted, what
//! refused ones are told, and certificates that are replaced while everything runs.

mod access;
mod import;
mod init;
mod issuers;
mod own_certificate;
mod self_signed;
mod versions;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_client::{Client, Error, ErrorCause, ErrorKind, Outcome, TlsOptions};
use d_engine_proto::v1;
use d_engine_proto::v1::peer_client::PeerClient;
use d_engine_proto::{DetailedStatus, ErrorCode};
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Node, Shape};
use d_engine_tests::faults::wall_clock::libfaketime;
use d_engine_tests::wait;
use hyper_util::rt::TokioIo;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, DEFAULT_VERSIONS, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

const PEER_NAME: &str = "peer.d-engine";

/// Two CAs and what they issued, in a directory of its own.
struct Pki {
    directory: TempDir,
    hosts: String,
}

impl Pki {
    /// CAs, and certificates for three nodes at `host` and for a client.
    fn new(host: IpAddr) -> Self {
        let pki = Self { directory: tempfile::tempdir().unwrap(), hosts: format!("localhost {host} fd00::1") };
        pki.make(&["all"]);
        pki
    }

    fn make(&self, arguments: &[&str]) {
        self.make_with(&[], arguments);
    }

    /// Makes a certificate that has expired.
    fn make_old(&self, arguments: &[&str]) {
        let library = libfaketime();
        let three_days_ago = [("LD_PRELOAD", library.to_str().unwrap()), ("FAKETIME", "-3d"), ("DAYS", "1")];
        self.make_with(&three_days_ago, arguments);
    }

    fn make_with(&self, environment: &[(&str, &str)], arguments: &[&str]) {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls/make-certificates");
        let mut command = Command::new(script);
        command.args(arguments).current_dir(self.directory.path()).env("HOSTS", &self.hosts);
        let output = command.envs(environment.iter().copied()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Runs `openssl` in the directory of the certificates.
    fn openssl(&self, arguments: &str) {
        self.openssl_with(&[], arguments);
    }

    fn openssl_with(&self, environment: &[(&str, &str)], arguments: &str) {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(self.path("")).envs(environment.iter().copied());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join("certificates").join(file)
    }

    fn read(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.path(file)).unwrap()
    }

    fn leaf(&self, name: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()
    }

    /// The part of a node's configuration that gives it the certificate `name`.
    fn toml(&self, name: &str) -> String {
        format!(
            "[tls]\ncert_file = {:?}\nkey_file = {:?}\nclient_ca_file = {:?}\npeer_ca_file = {:?}\n\
             peer_name = \"{PEER_NAME}\"\nreload_interval_ms = 100\n",
            self.path(&format!("{name}.pem")),
            self.path(&format!("{name}.key")),
            self.path("client-ca.pem"),
            self.path("peer-ca.pem"),
        )
    }

    /// The options of a client that trusts these CAs and shows no certificate.
    fn trusting(&self) -> TlsOptions {
        TlsOptions::new().ca_file(self.path("peer-ca.pem"))
    }

    fn showing(&self, name: &str) -> TlsOptions {
        let (certificate, key) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}.key")));
        self.trusting().identity_files(certificate, key)
    }

    /// The same for tests that speak to a port directly.
    fn connector(&self, shown: Option<(&Pki, &str)>) -> TlsConnector {
        self.connector_of(DEFAULT_VERSIONS, shown)
    }

    fn connector_of(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        shown: Option<(&Pki, &str)>,
    ) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.leaf("peer-ca")).unwrap();
        let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(versions).unwrap();
        let config = config.with_root_certificates(roots);
        let config = match shown {
            None => config.with_no_client_auth(),
            Some((pki, name)) => {
                let key = PrivateKeyDer::from_pem_file(pki.path(&format!("{name}.key"))).unwrap();
                config.with_client_auth_cert(vec![pki.leaf(name)], key).unwrap()
            }
        };
        TlsConnector::from(Arc::new(config))
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// A cluster that is not started yet, whose nodes have their certificates; `extra` follows in their configuration.
async fn prepare(nodes: u32, extra: &str) -> (Cluster, Pki) {
    let cluster = Cluster::prepare(Shape { nodes, ..Shape::default() }).await;
    let pki = Pki::new(cluster.node(1).address.ip());
    for node in cluster.nodes() {
        node.write_config(&cluster.members(), &format!("{}{extra}", pki.toml(&format!("n{}", node.id))));
    }
    (cluster, pki)
}

async fn start(nodes: u32, extra: &str) -> (Cluster, Pki) {
    let (mut cluster, pki) = prepare(nodes, extra).await;
    cluster.start_all().await;
    (cluster, pki)
}

fn client(addresses: &[String], tls: TlsOptions) -> Client {
    let builder = Client::builder().endpoints(addresses.iter().map(|address| format!("https://{address}")));
    builder.tls(tls).call_timeout(wait::TIMEOUT).build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_long_gets_its_snapshot_through_tls() {
    let extra = "[raft.snapshot]\nmax_log_entries_before_snapshot = 50\nretained_log_entries = 0\n\
                 [raft.read_consistency]\nlease_duration_ms = 1500\n";
    let (mut cluster, pki) = start(3, extra).await;
    let client = client(&cluster.addresses(), pki.showing("client"));
    client.put("key", "before").await.unwrap();
    let away = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(away).stop().await;
    let left: Vec<u32> = cluster.nodes().iter().map(|node| node.id).filter(|id| *id != away).collect();
    let applied = cluster.node(left[0]).metric("d_engine_raft_applied_index").await.unwrap();
    // Enough entries for a snapshot, and more bytes than fit into one piece of it.
    for number in 0..50 {
        client.put(format!("large/{}", number % 20), "x".repeat(100_000)).await.unwrap();
    }
    for id in &left {
        cluster.node(*id).until_metric("d_engine_raft_purged_index", |index| index > applied).await;
    }
    client.put("key", "after").await.unwrap();
    cluster.node_mut(away).start();
    cluster.node_mut(away).ready().await;
    // The node may be ready earlier: it had applied the beginning of this very term when it was stopped.
    let node = cluster.node(away);
    node.until_metric("d_engine_snapshots_installed_total", |value| value > 0.0).await;
    assert!(node.metric("d_engine_snapshot_received_bytes_total").await > Some(1e6), "in many pieces");
    let found = client.get("key").await.unwrap().into_value();
    assert_eq!(found.as_deref(), Some(&b"after"[..]));
    // With one other node left, the answers need what the snapshot brought.
    cluster.node_mut(left[0]).kill();
    assert_eq!(client.get("large/1").await.unwrap().into_value().map(|value| value.len()), Some(100_000));
    assert_eq!(client.get("key").await.unwrap().into_value().as_deref(), Some(&b"after"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_works_over_mutual_tls_also_when_the_leader_is_lost() {
    let (mut cluster, pki) = prepare(3, "").await;
    for entry in std::fs::read_dir(pki.path("")).unwrap() {
        // With a byte order mark, as some editors save files.
        let path = entry.unwrap().path();
        let marked = [b"\xEF\xBB\xBF", &std::fs::read(&path).unwrap()[..]].concat();
        replace(&path, &marked);
    }
    cluster.start_all().await;
    let client = client(&cluster.addresses()[..1], pki.showing("client"));
    let mut watch = client.watch("key").await.unwrap();
    client.put("key", "1").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().into_value().as_deref(), Some(&b"1"[..]));
    let members = client.members().await.unwrap();
    assert_eq!(members.members.len(), 3);

    let leader = cluster.leader(&[]).await;
    cluster.node_mut(leader).kill();
    client.put("key", "2").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().into_value().as_deref(), Some(&b"2"[..]));
    cluster.node_mut(leader).start();
    cluster.node_mut(leader).ready().await;
    let mut seen = 0;
    while seen < 2 {
        let update = tokio::time::timeout(wait::TIMEOUT, watch.next()).await.expect("an update in time");
        seen += update.expect("the watch goes on").expect("no error").events.len();
    }
    cluster.check_alive();
}

/// Waits until a call fails, which must happen within its timeout. The error contains `words`, and nothing was applied.
/// Returns its cause.
async fn is_refused(endpoint: String, tls: Option<TlsOptions>, words: &[&str]) -> Option<ErrorCause> {
    let builder = Client::builder().endpoints([endpoint]).call_timeout(Duration::from_secs(3)).sessions(false);
    let builder = builder.connect_timeout(Duration::from_secs(2));
    let builder = tls.into_iter().fold(builder, |builder, tls| builder.tls(tls));
    let client = builder.build().unwrap();
    let ended = tokio::time::timeout(wait::TIMEOUT, client.put("key", "value")).await.expect("a call ends in time");
    let error: Error = ended.expect_err("it must not be let in");
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied), "{error}");
    for word in words {
        assert!(error.to_string().contains(word), "{word:?} is missing in: {error}");
    }
    error.cause()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_tls_connections_are_explained_to_both_sides() {
    let (cluster, pki) = start(1, "").await;
    let node = cluster.node(1);
    let address = node.address.to_string();
    let stranger = Pki::new(node.address.ip());
    pki.make_old(&["client", "old"]);
    let foreign = pki.trusting().identity_files(stranger.path("client.pem"), stranger.path("client.key"));
    let misnamed = pki.showing("client").server_name("elsewhere.example");
    let plain = Cluster::start(1).await;
    // Each client tries until its call times out.
    let causes = tokio::join!(
        is_refused(address.clone(), Some(pki.trusting()), &["asks for a client certificate", "TLS options"]),
        is_refused(address.clone(), Some(foreign), &["client certificate", "unknown issuer"]),
        is_refused(address.clone(), Some(pki.showing("old")), &["client certificate", "expired"]),
        is_refused(address.clone(), Some(stranger.showing("client")), &["server's certificate", "unknown issuer"]),
        is_refused(address.clone(), Some(misnamed), &["for another name", "elsewhere.example"]),
        is_refused(address.clone(), None, &["speaks TLS", "TLS options"]),
        is_refused(plain.node(1).address.to_string(), Some(pki.trusting()), &["does not speak TLS"]),
    );
    let (rejected, failed) = (Some(ErrorCause::CertificateRejected), Some(ErrorCause::TlsFailed));
    assert_eq!(causes, (Some(ErrorCause::CertificateRequired), rejected, rejected, failed, failed, failed, failed));
    for (line, tls) in [
        ("does not use TLS", None),
        ("the client's certificate is invalid", Some(pki.showing("old"))),
        ("presented no certificate", Some(pki.trusting())),
    ] {
        // The server logs one such line a second, and there were several refusals: repeat the one whose line was left
        // out.
        let again = async {
            while !node.output().contains(line) {
                is_refused(address.clone(), tls.clone(), &[]).await;
            }
        };
        tokio::select! {
            () = again => {}
            () = wait::until(line, wait::TIMEOUT, || async { node.output().contains(line).then_some(()) }) => {}
        }
    }
    client(std::slice::from_ref(&address), pki.showing("client")).put("key", "value").await.unwrap();
    // By the other address in the server's certificate.
    let elsewhere = pki.showing("client").server_name("fd00::1");
    client(std::slice::from_ref(&address), elsewhere).put("key", "value").await.unwrap();
}

/// Connects by TLS and nothing more; gRPC is left to the test.
#[derive(Clone)]
struct Through {
    connector: TlsConnector,
    address: SocketAddr,
}

impl Through {
    async fn connect(self) -> std::io::Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(self.address).await?;
        self.connector.connect(ServerName::from(self.address.ip()), tcp).await
    }
}

impl Service<Uri> for Through {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = std::io::Error;
    type Future = std::pin::Pin<Box<dyn Future<Output = std::io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connecting = self.clone().connect();
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}

async fn peer(through: Through) -> PeerClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("https://{}", through.address)).unwrap();
    PeerClient::new(endpoint.connect_with_connector(through).await.unwrap())
}

/// What each method of the Peer service answers.
async fn answers(peer: &mut PeerClient<Channel>) -> Vec<(&'static str, Status)> {
    let mut answers = Vec::new();
    let mut note = |method, result: Result<(), Status>| {
        answers.push((method, result.err().unwrap_or_else(|| Status::ok("answered"))));
    };
    note("Hello", peer.hello(v1::HelloRequest::default()).await.map(drop));
    note("Vote", peer.vote(v1::VoteRequest::default()).await.map(drop));
    note("PreVote", peer.pre_vote(v1::VoteRequest::default()).await.map(drop));
    note("TransferLeader", peer.transfer_leader(v1::TransferLeaderRequest::default()).await.map(drop));
    note("ReadIndex", peer.read_index(v1::ReadIndexRequest::default()).await.map(drop));
    let request = tonic::codegen::tokio_stream::iter([v1::AppendRequest::default()]);
    note("Append", peer.append(request).await.map(drop));
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_speak_to_members() {
    let (cluster, pki) = start(1, "client_auth = \"optional\"\n").await;
    let node = cluster.node(1);
    pki.make_with(&[("PEER_NAME", "")], &["node", "nameless"]);
    pki.make_with(&[("PEER_NAME", "*.d-engine")], &["node", "wildcard"]);
    // A member's name in a certificate from the client CA does not make its owner a member.
    std::fs::rename(pki.path("peer-ca.pem"), pki.path("kept.pem")).unwrap();
    std::fs::rename(pki.path("peer-ca.key"), pki.path("kept.key")).unwrap();
    std::fs::copy(pki.path("client-ca.pem"), pki.path("peer-ca.pem")).unwrap();
    std::fs::copy(pki.path("client-ca.key"), pki.path("peer-ca.key")).unwrap();
    pki.make(&["node", "pretender"]);
    std::fs::rename(pki.path("kept.pem"), pki.path("peer-ca.pem")).unwrap();
    std::fs::rename(pki.path("kept.key"), pki.path("peer-ca.key")).unwrap();

    for shown in [None, Some("client"), Some("nameless"), Some("wildcard"), Some("pretender")] {
        let connector = pki.connector(shown.map(|name| (&pki, name)));
        let mut peer = peer(Through { connector, address: node.address }).await;
        for (method, status) in answers(&mut peer).await {
            assert_eq!(status.code(), Code::FailedPrecondition, "{shown:?} calls {method}: {status:?}");
            let detail = DetailedStatus::from_status(&status).expect("details");
            assert_eq!(detail.code(), Some(ErrorCode::FailedPrecondition));
            assert!(status.message().contains(PEER_NAME), "{status:?}");
        }
    }
    let mut member = peer(Through { connector: pki.connector(Some((&pki, "n1"))), address: node.address }).await;
    for (method, status) in answers(&mut member).await {
        assert!(!status.message().contains(PEER_NAME), "a member calls {method}: {status:?}");
    }
    assert!(node.metric("d_engine_tls_refused_total").await >= Some(30.0));
    node.until_logged("a peer request requires").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_ca_stays_out_until_its_certificates_are_right() {
    let (mut cluster, pki) = start(3, "").await;
    let stranger = Pki::new(cluster.node(1).address.ip());
    cluster.node_mut(3).stop().await;
    cluster.node(3).write_config(&cluster.members(), &stranger.toml("n3"));
    let before = cluster.node(1).metric("d_engine_raft_applied_index").await.unwrap();
    cluster.node_mut(3).start();
    let client = client(&cluster.addresses()[..2], pki.showing("client"));
    for number in 0..50 {
        client.put("key", number.to_string()).await.unwrap();
    }
    cluster.node(1).until_metric("d_engine_raft_applied_index", |index| index > before).await;
    // Each side says that it refuses the other.
    wait::until("the strangers to tell of each other", wait::TIMEOUT, || async {
        let refused = cluster.node(3).output().contains("cannot establish a TLS connection");
        let refuses = [1, 2].iter().any(|id| cluster.node(*id).output().contains("cannot establish a TLS connection"));
        (refused && refuses).then_some(())
    })
    .await;
    assert!(matches!(http::get(cluster.node(3).http_address, "/ready").await, Ok((503, _))));
    let leader = cluster.leader(&[3]).await;
    assert_ne!(leader, 3);

    for file in ["n3.pem", "n3.key", "peer-ca.pem", "client-ca.pem"] {
        std::fs::write(stranger.path(file), pki.read(file)).unwrap();
    }
    cluster.node_mut(3).ready().await;
    let third = self::client(&cluster.addresses()[2..], pki.showing("client"));
    assert_eq!(third.get("key").await.unwrap().into_value().as_deref(), Some(&b"49"[..]));
    cluster.check_alive();
}

/// Restarts one node after the other with its certificates and `extra`, while `client` writes.
async fn restart_each(cluster: &mut Cluster, pki: &Pki, extra: &str, client: &Client) {
    let members = cluster.members();
    for id in 1..=3 {
        let node = cluster.node_mut(id);
        let restarting = async {
            node.stop().await;
            node.write_config(&members, &format!("{}{extra}", pki.toml(&format!("n{id}"))));
            node.start();
            node.ready().await;
        };
        let failing = async {
            loop {
                if let Err(error) = client.put("key", "value").await {
                    break error;
                }
            }
        };
        tokio::select! {
            () = restarting => {}
            error = failing => panic!("while node {id} restarts: {error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_moves_to_tls_node_by_node_without_a_failed_call() {
    const PLAIN: &str = "d_engine_tls_plain_connections";
    let mut cluster = Cluster::start(3).await;
    let pki = Pki::new(cluster.node(1).address.ip());
    let plain = cluster.client(wait::TIMEOUT);
    restart_each(&mut cluster, &pki, "allow_plain = true\n", &plain).await;

    // Both kinds of connection are served, and seen.
    let secure = client(&cluster.addresses(), pki.showing("client"));
    secure.put("key", "in TLS").await.unwrap();
    plain.put("key", "in plain text").await.unwrap();
    cluster.node(cluster.leader(&[]).await).until_metric(PLAIN, |value| value >= 1.0).await;
    cluster.node(1).until_logged("a connection without TLS").await;
    drop(plain);
    // No member uses plain text any more: they have found each other by TLS.
    for node in cluster.nodes() {
        node.until_metric(PLAIN, |value| value == 0.0).await;
    }

    restart_each(&mut cluster, &pki, "", &secure).await;
    is_refused(cluster.node(1).address.to_string(), None, &["speaks TLS"]).await;
    secure.put("key", "value").await.unwrap();
    cluster.check_alive();
}

/// The certificate that a node shows to a new connection.
async fn shown_by(node: &Node, pki: &Pki) -> CertificateDer<'static> {
    let through = Through { connector: pki.connector(Some((pki, "client"))), address: node.address };
    let stream = through.connect().await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_replaced_under_load_without_a_failed_call() {
    let (mut cluster, pki) = start(3, "").await;
    let addresses = cluster.addresses();
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let steady = client(&addresses, pki.showing("client"));
    let tls = pki.showing("client");
    let load = tokio::spawn({
        let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
        async move {
            while !stop.load(Ordering::Relaxed) {
                steady.put("steady", "value").await.unwrap();
                // A new client makes a connection of its own, with the files as they are then.
                client(&addresses, tls.clone()).put("newcomer", "value").await.unwrap();
                done.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let goes_on = async || {
        let enough = done.load(Ordering::Relaxed) + 3;
        wait::until_count("the load to go on", enough, || done.load(Ordering::Relaxed)).await;
    };
    goes_on().await;

    // A new certificate of the same CA.
    let first = pki.leaf("n1");
    assert_eq!(shown_by(cluster.node(1), &pki).await, first);
    for node in ["n1", "n2", "n3"] {
        pki.make(&["node", node]);
    }
    for node in cluster.nodes() {
        node.until_metric("d_engine_tls_reloads_total", |value| value >= 1.0).await;
    }
    assert_ne!(pki.leaf("n1"), first);
    assert_eq!(shown_by(cluster.node(1), &pki).await, pki.leaf("n1"));
    goes_on().await;

    // Unusable files: the log says why, and the former certificate stays in force.
    let good = pki.read("n1.pem");
    for (broken, reason) in [
        (&b"-----BEGIN CERTIFICATE-----\nnothing\n"[..], "not valid PEM"),
        (&pki.read("n2.pem")[..], "does not match tls.cert_file"),
    ] {
        let failures = cluster.node(1).metric("d_engine_tls_reload_failures_total").await.unwrap();
        replace(&pki.path("n1.pem"), broken);
        cluster.node(1).until_metric("d_engine_tls_reload_failures_total", |value| value >= failures + 1.0).await;
        cluster.node(1).until_logged(reason).await;
        replace(&pki.path("n1.pem"), &good);
        assert_eq!(shown_by(cluster.node(1), &pki).await, pki.leaf("n1"));
    }
    goes_on().await;

    // Another CA: trusted first, then used, then alone.
    let next = Pki::new(cluster.node(1).address.ip());
    let both = [pki.read("peer-ca.pem"), next.read("peer-ca.pem")].concat();
    replace(&pki.path("peer-ca.pem"), &both);
    for node in cluster.nodes() {
        node.until_metric("d_engine_tls_reloads_total", |value| value >= 2.0).await;
    }
    goes_on().await;
    for node in ["n1", "n2", "n3"] {
        replace(&pki.path(&format!("{node}.key")), &next.read(&format!("{node}.key")));
        replace(&pki.path(&format!("{node}.pem")), &next.read(&format!("{node}.pem")));
    }
    wait::until("node 1 to show a certificate of the new CA", wait::TIMEOUT, || async {
        let connector = next.connector(Some((&pki, "client")));
        Through { connector, address: cluster.node(1).address }.connect().await.ok()
    })
    .await;
    for node in cluster.nodes() {
        node.until_metric("d_engine_tls_reloads_total", |value| value >= 3.0).await;
    }
    replace(&pki.path("peer-ca.pem"), &next.read("peer-ca.pem"));
    for node in cluster.nodes() {
        node.until_metric("d_engine_tls_reloads_total", |value| value >= 4.0).await;
    }
    assert_eq!(shown_by(cluster.node(1), &pki).await, next.leaf("n1"));
    goes_on().await;
    // A node that starts now has nothing of the old CA.
    let follower = (1..=3).find(|id| *id != 1).unwrap();
    cluster.node_mut(follower).restart().await;
    goes_on().await;
    stop.store(true, Ordering::Relaxed);
    load.await.unwrap();
    cluster.check_alive();
}

/// Replaces a file atomically.
fn replace(path: &Path, bytes: &[u8]) {
    let new = path.with_extension("new");
    std::fs::write(&new, bytes).unwrap();
    std::fs::rename(new, path).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_is_not_valid_yet_replaces_none() {
    let (mut cluster, pki) = prepare(1, "").await;
    // Without peers, only clients could refuse the certificate.
    let (certificate, key) = (pki.path("n1.pem"), pki.path("n1.key"));
    let tls = format!("[tls]\ncert_file = {certificate:?}\nkey_file = {key:?}\nreload_interval_ms = 100\n");
    cluster.node(1).write_config(&cluster.members(), &tls);
    cluster.start_all().await;
    let first = pki.leaf("n1");
    let library = libfaketime();
    pki.make_with(&[("LD_PRELOAD", library.to_str().unwrap()), ("FAKETIME", "+3d")], &["node", "n1"]);
    wait::until("the new certificate to be refused", wait::TIMEOUT, || async {
        cluster.node(1).output().contains("it is not valid before").then_some(())
    })
    .await;
    assert_eq!(shown_by(cluster.node(1), &pki).await, first);
    pki.make(&["node", "n1"]);
    cluster.node(1).until_metric("d_engine_tls_reloads_total", |value| value >= 1.0).await;
    assert_eq!(shown_by(cluster.node(1), &pki).await, pki.leaf("n1"));
}

/// The checks of load balancers would fill the log, and hide who is really refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_is_closed_without_a_byte_is_no_refusal() {
    let (cluster, _pki) = start(1, "").await;
    let node = cluster.node(1);
    for _ in 0..20 {
        drop(TcpStream::connect(node.address).await.unwrap());
    }
    let mut plain = TcpStream::connect(node.address).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    node.until_metric("d_engine_tls_refused_total", |value| value >= 1.0).await;
    let output = node.until_logged("rejected a connection").await;
    assert_eq!(output.matches("rejected a connection").count(), 1, "{output}");
    assert!(output.contains("the client does not use TLS"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_never_speak_tls_give_their_places_back() {
    const ROOM: usize = 12;
    let (cluster, pki) = start(1, &format!("[network]\nconnections_max = {ROOM}\n")).await;
    let node = cluster.node(1);
    let mut silent = Vec::new();
    for _ in 0..ROOM {
        silent.push(TcpStream::connect(node.address).await.unwrap());
    }
    node.until_metric("d_engine_connections", |value| value >= ROOM as f64).await;
    // The connections are still open at this end; the server gives their places back all the same.
    node.until_metric("d_engine_connections", |value| value == 0.0).await;
    for _ in 0..ROOM {
        let mut noisy = TcpStream::connect(node.address).await.unwrap();
        noisy.write_all(&[0x42; 4096]).await.unwrap();
        let mut answer = Vec::new();
        let _ = tokio::time::timeout(wait::TIMEOUT, noisy.read_to_end(&mut answer)).await.expect("it is closed");
    }
    let client = client(&[node.address.to_string()], pki.showing("client"));
    client.put("key", "value").await.unwrap();
    drop(silent);
}

#[tokio::test]
async fn files_that_do_not_serve_are_refused_at_start() {
    let (mut cluster, pki) = prepare(1, "").await;
    pki.make_with(&[("PEER_NAME", "")], &["node", "nameless"]);
    pki.make_old(&["node", "old"]);
    std::fs::write(pki.path("empty.pem"), "nothing\n").unwrap();
    std::fs::write(pki.path("reversed.pem"), [pki.read("peer-ca.pem"), pki.read("n1.pem")].concat()).unwrap();
    pki.openssl("pkey -in n1.key -aes256 -passout pass:secret -out encrypted.key");
    let good = pki.toml("n1");
    for (extra, words) in [
        (good.replace("n1.pem", "reversed.pem"), ["tls.cert_file", "reversed.pem", "private key first"]),
        (good.replace("n1.key", "encrypted.key"), ["tls.key_file", "is encrypted", "openssl pkey"]),
        (good.replace("n1.pem", "absent.pem"), ["tls.cert_file", "absent.pem", "cannot be read"]),
        (good.replace("n1.pem", "empty.pem"), ["tls.cert_file", "empty.pem", "contains no certificate"]),
        (good.replace("n1.key", "n2.key"), ["tls.key_file", "n2.key", "does not match tls.cert_file"]),
        (good.replace("peer-ca.pem", "empty.pem"), ["tls.peer_ca_file", "empty.pem", "contains no certificate"]),
        (good.replace("peer-ca.pem", "client-ca.pem"), ["tls.cert_file", "peers would reject it", "unknown issuer"]),
        (pki.toml("nameless"), ["tls.cert_file", "peers would reject it", PEER_NAME]),
        (pki.toml("old"), ["tls.cert_file", "old.pem", "it expired at"]),
    ] {
        let node = cluster.node(1);
        node.write_config(&cluster.members(), &extra);
        cluster.node_mut(1).start();
        let (success, output) = cluster.node_mut(1).exit().await;
        assert!(!success && !output.contains("panicked"), "{output}");
        for word in words {
            assert!(output.contains(word), "{word:?} is missing in:\n{output}");
        }
        std::fs::remove_file(cluster.node(1).config().with_file_name("output.log")).unwrap();
    }
}

/// In the encodings in which a Windows shell and an editor save them.
#[test]
fn certificates_are_read_in_the_encodings_of_text() {
    let encodings: [fn(String) -> Vec<u8>; 2] =
        [|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(), String::into_bytes];
    for encode in encodings {
        let pki = Pki::new(IpAddr::from([127, 0, 0, 1]));
        for file in ["n1.pem", "n1.key", "client-ca.pem", "peer-ca.pem"] {
            let marked = format!("\u{feff}{}", String::from_utf8(pki.read(file)).unwrap());
            std::fs::write(pki.path(file), encode(marked)).unwrap();
        }
        let config = pki.directory.path().join("n1.toml");
        std::fs::write(&config, pki.toml("n1")).unwrap();
        let mut check = Command::new(d_engine());
        check.args(["server", "--check-config", "--data-dir"]).arg(pki.path("data"));
        let checked = check.arg("--config").arg(&config).output().unwrap();
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
    }
}
