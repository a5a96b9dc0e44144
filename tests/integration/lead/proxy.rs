//! The proxy: every byte arrives, only the active replica is reached, and a switch cuts what leads to the old one.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use d_engine_client::{Client, Election};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, built};
use d_engine_tests::cluster::{Cluster, free_loopback};
use d_engine_tests::seed::seed;
use d_engine_tests::wait::{self, TIMEOUT};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A proxy that follows an election, in which the test itself campaigns.
struct Proxy {
    _process: Process,
    address: SocketAddr,
    election: Election,
    _cluster: Cluster,
    _directory: TempDir,
}

fn start(directory: &Path, address: SocketAddr, options: &[&str]) -> Process {
    let mut command = bound_to_this_thread(&built("d-engine-lead"));
    command.args(["proxy", "--listen", &address.to_string()]).args(options);
    Process::start(command, &directory.join("proxy.log"))
}

impl Proxy {
    async fn start(options: &[&str]) -> Self {
        let cluster = Cluster::start(1).await;
        let client = Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).build().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((cluster.nodes()[0].address.ip(), 9281));
        let endpoints = cluster.addresses().join(",");
        let source = ["--election", "app", "--endpoints", &endpoints];
        let process = start(directory.path(), address, &[&source[..], options].concat());
        let election = client.election("app");
        Self { _process: process, address, election, _cluster: cluster, _directory: directory }
    }

    async fn connect(&self) -> TcpStream {
        connect(self.address).await
    }
}

async fn connect(address: SocketAddr) -> TcpStream {
    wait::until("the proxy to listen", TIMEOUT, || async { TcpStream::connect(address).await.ok() }).await
}

/// A replica, and its address.
async fn replica() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Writes its letter to each client, and reads from it until the client ends.
async fn greet(listener: TcpListener, letter: u8) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            stream.write_all(&[letter]).await.unwrap();
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        });
    }
}

/// The client writes everything, ends its side, and only then reads; the replica begins to read late and answers after
/// the end. So all buffers between them fill up in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_byte_arrives_whichever_side_is_slow_or_ends_first() {
    let proxy = Proxy::start(&[]).await;
    let (listener, address) = replica().await;
    let _leadership = proxy.election.campaign(address).await.unwrap();
    let mut random = fastrand::Rng::with_seed(seed());
    let mut said = vec![0; 20_000_000];
    random.fill(&mut said);
    let expected = said.clone();
    let mut client = proxy.connect().await;
    let talking = tokio::spawn(async move {
        client.write_all(&said).await.unwrap();
        client.shutdown().await.unwrap();
        let mut heard = Vec::new();
        client.read_to_end(&mut heard).await.unwrap();
        (said, heard)
    });
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.readable().await.unwrap();
    let mut heard = Vec::new();
    stream.read_to_end(&mut heard).await.unwrap();
    assert!(heard == expected, "{} bytes of {} arrived as they were sent", heard.len(), expected.len());
    stream.write_all(&heard).await.unwrap();
    drop(stream);
    let (said, heard) = talking.await.unwrap();
    assert!(said == heard, "{} bytes of {} came back as they were sent", heard.len(), said.len());
}

/// A replica's answer reaches the client even if the replica reads no further, and so does a reset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_a_replica_resets_is_reset_for_the_client_too() {
    let proxy = Proxy::start(&[]).await;
    let (listener, address) = replica().await;
    let _leadership = proxy.election.campaign(address).await.unwrap();
    let mut client = proxy.connect().await;
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(b"half").await.unwrap();
    let mut half = [0; 4];
    client.read_exact(&mut half).await.unwrap();
    stream.set_zero_linger().unwrap();
    drop(stream);
    assert_eq!(client.read(&mut half).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_cuts_connections_to_the_old_replica_and_leads_new_ones_to_the_next() {
    let proxy = Proxy::start(&[]).await;
    let ((one, first), (two, second)) = (replica().await, replica().await);
    let (_one, _two) = (tokio::spawn(greet(one, b'1')), tokio::spawn(greet(two, b'2')));

    // No replica is active yet: the connection waits, and nothing that was sent on it is lost.
    let mut early = proxy.connect().await;
    early.write_all(b"early").await.unwrap();
    let leadership = proxy.election.campaign(first).await.unwrap();
    assert_eq!(early.read_u8().await.unwrap(), b'1');

    let next = tokio::spawn({
        let election = proxy.election.clone();
        async move { election.campaign(second).await.unwrap() }
    });
    leadership.resign().await.unwrap();
    let cut = tokio::time::timeout(TIMEOUT, early.read_u8()).await.unwrap();
    assert_eq!(cut.unwrap_err().kind(), ErrorKind::ConnectionReset);
    let _leadership = next.await.unwrap();
    assert_eq!(proxy.connect().await.read_u8().await.unwrap(), b'2');
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_answer_stays_while_the_cluster_is_away() {
    let mut proxy = Proxy::start(&[]).await;
    let (listener, address) = replica().await;
    let _greeting = tokio::spawn(greet(listener, b'1'));
    let _leadership = proxy.election.campaign(address).await.unwrap();
    let mut client = proxy.connect().await;
    assert_eq!(client.read_u8().await.unwrap(), b'1');
    proxy._cluster.node_mut(1).kill();
    assert_eq!(proxy.connect().await.read_u8().await.unwrap(), b'1');
    client.write_all(b"still here").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_beyond_the_limit_waits_for_another_to_end() {
    let proxy = Proxy::start(&["--connections-max", "1"]).await;
    let (listener, address) = replica().await;
    let _leadership = proxy.election.campaign(address).await.unwrap();
    let first = proxy.connect().await;
    let (at_replica, _) = listener.accept().await.unwrap();
    let mut second = proxy.connect().await;
    second.write_all(b"2").await.unwrap();
    drop((first, at_replica));
    let (mut stream, _) = listener.accept().await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'2', "and not before the first had ended");
}

/// A connection that no replica takes in time is refused; it does not wait for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_active_replica_a_connection_ends() {
    let proxy = Proxy::start(&["--wait-timeout", "100ms"]).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Without d-engine: each replica says whether it is the active one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_say_who_is_active_are_followed() {
    let directory = tempfile::tempdir().unwrap();
    let ((one, first), (two, second)) = (replica().await, replica().await);
    let (_one, _two) = (tokio::spawn(greet(one, b'1')), tokio::spawn(greet(two, b'2')));
    let (active, _) = tokio::sync::watch::channel(1);
    let mut options = Vec::new();
    for (number, address) in [(1, first), (2, second)] {
        let (listener, probe) = replica().await;
        let active = active.subscribe();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let status = if *active.borrow() == number { "200 OK" } else { "503 Service Unavailable" };
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes()).await;
            }
        });
        options.extend(["--replica".to_owned(), format!("{address}=http://{probe}/primary")]);
    }
    let address = SocketAddr::from((free_loopback(1), 9281));
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let _process = start(directory.path(), address, &options);
    let mut client = connect(address).await;
    assert_eq!(client.read_u8().await.unwrap(), b'1');
    active.send_replace(2);
    assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(connect(address).await.read_u8().await.unwrap(), b'2');
}
