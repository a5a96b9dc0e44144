//! HTTP for load balancers and monitoring: a server, and a client that probes a URL.

use std::sync::Arc;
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
use tokio::sync::Semaphore;

use crate::port;

/// Connections that are served at once; more of them wait.
const CONNECTIONS_MAX: usize = 256;
/// How long a connection may take to send a request. Nothing else ends one whose client stays silent.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Serves `router` until this future is dropped.
pub(crate) async fn serve(listener: TcpListener, router: Router) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // The semaphore is never closed.
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let stream = port::accept(&listener).await;
        let service = TowerToHyperService::new(router.clone());
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
        tokio::spawn(async move {
            if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "a connection closed early");
            }
            drop(slot);
        });
    }
}

/// Probes one URL, each time over a new connection: an old one may still lead to a server that was replaced.
#[derive(Clone, Debug)]
pub(crate) struct HttpProbe {
    client: Client<HttpConnector<Resolver>, Body>,
    url: Uri,
}

impl HttpProbe {
    pub(crate) fn new(url: Uri) -> Self {
        let connector = HttpConnector::new_with_resolver(Resolver);
        Self { client: Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector), url }
    }

    /// The status of the answer, or why there is none.
    pub(crate) async fn ask(&self, patience: Duration) -> Result<StatusCode, String> {
        match tokio::time::timeout(patience, self.client.get(self.url.clone())).await {
            Ok(Ok(answer)) => Ok(answer.status()),
            Ok(Err(error)) => Err(crate::with_causes(&error)),
            Err(_) => Err(format!("the request timed out after {patience:?}")),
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
    use super::*;

    #[test]
    fn only_plain_http_is_taken() {
        assert_eq!(url(" http://127.0.0.1:80/health?a=b\n").unwrap().path(), "/health");
        assert!(url("http://[::1]:80").is_ok());
        for typed in ["", "/health", "127.0.0.1:80", "https://127.0.0.1/", "tcp://127.0.0.1:80", "http://a b/"] {
            assert!(url(typed).is_err(), "{typed:?}");
        }
    }
}
