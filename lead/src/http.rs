//! An HTTP server for load balancers and monitoring.

use std::collections::VecDeque;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::port;

/// Connections that are served at once. A further connection evicts the oldest, so that idle clients cannot make a load
/// balancer take the primary for dead.
const CONNECTIONS_MAX: usize = 256;
/// How long a connection is safe from eviction.
const EVICTION_AGE_MIN: Duration = Duration::from_millis(100);
/// How long a connection may take to send a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves `router`, one request for each connection, until this future is dropped.
pub(crate) async fn serve(listener: TcpListener, router: Router) {
    let mut connections: VecDeque<(Instant, JoinHandle<()>)> = VecDeque::new();
    loop {
        let stream = port::accept(&listener).await;
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some((accepted, mut oldest)) = connections.pop_front()
            && timeout_at(accepted + EVICTION_AGE_MIN, &mut oldest).await.is_err()
        {
            oldest.abort();
        }
        let service = TowerToHyperService::new(router.clone());
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
        let task = tokio::spawn(async move {
            if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "a connection closed early");
            }
        });
        connections.push_back((Instant::now(), task));
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn idle_connections_do_not_block_a_probe() {
        let listener = port::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Router::new()));
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        // The last idle connection is still served afterwards, so the probe has not waited for it to time out.
        for mut stream in [TcpStream::connect(address).await.unwrap(), idle.pop().unwrap()] {
            stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.contains("connection: close"), "{response}");
        }
    }
}
