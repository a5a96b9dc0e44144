//! A client that sends faster than the server reads is slowed down by flow control, and keeps its connection.

use bytes::Bytes;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;
use tokio::net::TcpStream;
use tonic::codegen::http::Request;

/// As gRPC for Go sends them: each message in a frame of its own.
#[tokio::test(flavor = "multi_thread")]
async fn unread_keep_alives_do_not_close_the_connection() {
    let cluster = Cluster::start_stable(1).await;
    let address = cluster.node(cluster.leader(&[]).await).address;
    let socket = TcpStream::connect(address).await.unwrap();
    // The server cannot send its responses, so it stops reading.
    let (mut client, connection) = h2::client::Builder::new().initial_window_size(0).handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let post = |path: &str| {
        Request::post(format!("http://{address}{path}")).header("content-type", "application/grpc").body(()).unwrap()
    };
    let burst = async {
        let (_responses, mut requests) = client.send_request(post("/etcdserverpb.Lease/LeaseKeepAlive"), false)?;
        for _ in 0..100_000 {
            requests.send_data(Bytes::from_static(&[0, 0, 0, 0, 2, 0x08, 1]), false)?;
        }
        // There is capacity again once most of the burst has been sent.
        requests.reserve_capacity(1);
        while requests.capacity() == 0 {
            std::future::poll_fn(|context| requests.poll_capacity(context)).await.expect("the stream was closed")?;
        }
        client.ready().await?.send_request(post("/unknown"), true)?.0.await
    };
    tokio::time::timeout(wait::TIMEOUT, burst).await.unwrap().unwrap();
}
