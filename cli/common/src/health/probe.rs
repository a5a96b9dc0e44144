//! An HTTP client for health probes: it gets the status code of a URL.

use std::error::Error;
use std::io;
use std::time::Duration;

use d_engine_common::net::Resolver;
use http::{StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use crate::causes::with_causes;

/// Probes one URL, each time over a new connection: an old one may still lead to a server that was replaced.
#[derive(Clone, Debug)]
pub struct HttpProbe {
    client: Client<HttpConnector<Resolver>, String>,
    url: Uri,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("the request timed out after {0:?}")]
    TimedOut(Duration),
    #[error("{}", with_causes(.0))]
    Failed(hyper_util::client::legacy::Error),
}

impl HttpProbe {
    /// A probe of a plain HTTP URL.
    pub fn new(url: Uri) -> Self {
        let connector = HttpConnector::new_with_resolver(Resolver);
        Self { client: Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector), url }
    }

    pub(super) async fn get_status(&self, timeout: Duration) -> Result<StatusCode, ProbeError> {
        match tokio::time::timeout(timeout, self.client.get(self.url.clone())).await {
            Ok(Ok(answer)) => Ok(answer.status()),
            Ok(Err(error)) => Err(ProbeError::Failed(error)),
            Err(_) => Err(ProbeError::TimedOut(timeout)),
        }
    }

    /// Whether the replica claims to be active, or `None` if it is unreachable. A refused connection counts as not
    /// active: the machine is reachable, and its agent may have demoted the application and exited between two probes.
    pub async fn is_active(&self, timeout: Duration) -> Option<bool> {
        match self.get_status(timeout).await {
            Ok(status) => Some(status.is_success()),
            Err(ProbeError::Failed(error)) => std::iter::successors(error.source(), |&cause| cause.source())
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
                .then_some(false),
            Err(ProbeError::TimedOut(_)) => None,
        }
    }
}
