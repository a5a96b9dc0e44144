//! The version of TLS and the key exchange that are negotiated, also with programs that have only older ones.

use d_engine_client::open_channel;
use d_engine_proto::etcd;
use d_engine_proto::etcd::kv_client::KvClient;
use rustls::version::{TLS12, TLS13};
use rustls::{NamedGroup, ProtocolVersion, ServerConfig};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_client_is_let_in_by_its_certificate_and_a_new_one_speaks_the_newest_version() {
    let (cluster, pki) = start(1, "").await;
    for (versions, expected) in
        [(&[&TLS12][..], ProtocolVersion::TLSv1_2), (&[&TLS12, &TLS13], ProtocolVersion::TLSv1_3)]
    {
        let connector = pki.connector_of(versions, Some((&pki, "client")));
        let mut stream = Through { connector, address: cluster.node(1).address }.connect().await.unwrap();
        assert_eq!(stream.get_ref().1.protocol_version(), Some(expected));
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
    }
    let connector = pki.connector_of(&[&TLS12], None);
    Through { connector, address: cluster.node(1).address }.connect().await.expect_err("it shows no certificate");
}

/// rustls ranks the groups itself, so an update can select a slower one. A fleet then loses its leases at a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_and_the_client_choose_the_post_quantum_key_exchange() {
    let (cluster, pki) = start(1, "").await;
    let through = Through { connector: pki.connector(Some((&pki, "client"))), address: cluster.node(1).address };
    let stream = through.connect().await.unwrap();
    assert_eq!(stream.get_ref().1.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519MLKEM768);

    let (listener, acceptor) = server_of(DEFAULT_VERSIONS, &pki, cluster.node(1).address).await;
    let _client = client(&[listener.local_addr().unwrap().to_string()], pki.trusting());
    let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
    assert_eq!(stream.get_ref().1.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519MLKEM768);
    assert_eq!(stream.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full), "without a further round trip");
}

/// A free port on the host of `node`, and that node's side of TLS with these versions.
async fn server_of(
    versions: &[&'static SupportedProtocolVersion],
    pki: &Pki,
    node: SocketAddr,
) -> (TcpListener, TlsAcceptor) {
    let key = PrivateKeyDer::from_pem_file(pki.path("n1.key")).unwrap();
    let config = ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions).unwrap();
    let mut config = config.with_no_client_auth().with_single_cert(vec![pki.leaf("n1")], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    (TcpListener::bind((node.ip(), 0)).await.unwrap(), TlsAcceptor::from(Arc::new(config)))
}

/// As `d-engine import` reads it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_speaks_only_tls_1_2_can_be_read() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1).address;
    let pki = Pki::new(node.ip());
    let (listener, acceptor) = server_of(&[&TLS12], &pki, node).await;
    let address = listener.local_addr().unwrap();
    let old = tokio::spawn(async move {
        let (tcp, _) = listener.accept().await.unwrap();
        let mut client = acceptor.accept(tcp).await.unwrap();
        let mut server = TcpStream::connect(node).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    });
    let channel = open_channel(&address.to_string(), Some(pki.trusting()), wait::TIMEOUT).await.unwrap();
    let range = etcd::RangeRequest { key: "key".into(), ..Default::default() };
    assert_eq!(KvClient::new(channel).range(range).await.unwrap().into_inner().count, 0);
    old.abort();
}
