//! HTTP for load balancers and monitoring: a server, and a client that probes a URL.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{StatusCode, Uri, uri};
use d_engine_common::net::Resolver;
use d_engine_common::text;
use hyper::server::conn::http1;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::port;

/// Connections that are served at once. A further one takes the place of the oldest, so that silent clients cannot
/// make a load balancer take the primary for dead.
const CONNECTIONS_MAX: usize = 256;
/// How long a connection keeps its place in any case.
const SILENCE_MIN: Duration = Duration::from_millis(100);
/// How long a connection may take to send a request.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Serves `router`, one request for each connection, until this future is dropped.
pub(crate) async fn serve(listener: TcpListener, router: Router) {
    let mut connections: VecDeque<(Instant, JoinHandle<()>)> = VecDeque::new();
    loop {
        let stream = port::accept(&listener).await;
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some((accepted, mut oldest)) = connections.pop_front()
            && timeout_at(accepted + SILENCE_MIN, &mut oldest).await.is_err()
        {
            oldest.abort();
        }
        let service = TowerToHyperService::new(router.clone());
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX).keep_alive(false);
        let task = tokio::spawn(async move {
            if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "a connection closed early");
            }
        });
        connections.push_back((Instant::now(), task));
    }
}

/// Probes one URL, each time over a new connection: an old one may still lead to a server that was replaced.
#[derive(Clone, Debug)]
pub(crate) struct HttpProbe {
    client: Client<HttpConnector<Resolver>, Body>,
    url: Uri,
}

/// Why a probe got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("the request timed out after {0:?}")]
    TimedOut(Duration),
    #[error("{}", crate::with_causes(.0))]
    Failed(hyper_util::client::legacy::Error),
}

impl HttpProbe {
    pub(crate) fn new(url: Uri) -> Self {
        let connector = HttpConnector::new_with_resolver(Resolver);
        Self { client: Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector), url }
    }

    /// The status of the answer, or why there is none.
    pub(crate) async fn ask(&self, patience: Duration) -> Result<StatusCode, ProbeError> {
        match tokio::time::timeout(patience, self.client.get(self.url.clone())).await {
            Ok(Ok(answer)) => Ok(answer.status()),
            Ok(Err(error)) => Err(ProbeError::Failed(error)),
            Err(_) => Err(ProbeError::TimedOut(patience)),
        }
    }

    /// Whether the replica claims to be active, or `None` if it is unreachable. A refused connection is a denial: the
    /// machine is reachable, and its agent may have demoted the application and exited between two probes.
    pub(crate) async fn is_active(&self, patience: Duration) -> Option<bool> {
        match self.ask(patience).await {
            Ok(status) => Some(status.is_success()),
            Err(ProbeError::Failed(error)) => std::iter::successors(error.source(), |&cause| cause.source())
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
                .then_some(false),
            Err(ProbeError::TimedOut(_)) => None,
        }
    }
}

/// Parses a URL of plain HTTP.
pub(crate) fn url(typed: &str) -> Result<Uri, String> {
    let url: Uri = text::trim(typed).parse().map_err(|error: uri::InvalidUri| error.to_string())?;
    match (url.scheme_str(), url.authority()) {
        (Some("http"), Some(_)) => Ok(url),
        _ => Err("expected a plain HTTP URL such as http://127.0.0.1:8080/health; HTTPS is not supported".to_owned()),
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

    #[test]
    fn only_plain_http_is_taken() {
        assert_eq!(url(" http://127.0.0.1:80/health?a=b\n").unwrap().path(), "/health");
        assert!(url("http://[::1]:80").is_ok());
        for typed in ["", "/health", "127.0.0.1:80", "https://127.0.0.1/", "tcp://127.0.0.1:80", "http://a b/"] {
            assert!(url(typed).is_err(), "{typed:?}");
        }
    }
}
