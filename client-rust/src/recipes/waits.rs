//! The timeouts, backoff and retry rules that the recipes share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::client::Client;
use crate::types::{Error, ErrorKind, Outcome};

pub(super) async fn pause(client: &Client, retries: &mut u32) {
    let deadline = client.deadline(client.shared().backoff(*retries));
    *retries = retries.saturating_add(1);
    let paused = Box::pin(deadline.wait(std::future::pending::<()>()));
    let _ = client.shared().network.tasks.with_runtime(paused).await;
    // Once the client is closed, neither this pause nor the next call waits. Yielding lets the task run that ends the
    // caller's loop.
    tokio::task::yield_now().await;
}

/// Whether a claimant can recover by joining again: it lost its entry, or no node could serve it.
pub(super) fn is_recoverable(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::LeaseNotFound | ErrorKind::SessionExpired => true,
        // If the limit is temporary, the server suggests a backoff. Otherwise the request itself exceeds it.
        ErrorKind::ResourceExhausted => error.retry_after().is_some(),
        kind => kind.is_transient(),
    }
}

/// Whether a timeout means "do not wait for the holder". The bindings send a timeout of zero as one microsecond.
pub(crate) fn is_zero(timeout: Option<Duration>) -> bool {
    timeout.is_some_and(|timeout| timeout < Duration::from_millis(1))
}

/// Runs `claim` within `timeout` and the client's own time limit, if there is one. A timeout of [zero](is_zero) does
/// not limit it: such a claim does not wait for the holder, and its requests have the client's call timeout.
pub(crate) async fn within<T>(
    client: &Client,
    operation: &'static str,
    timeout: Option<Duration>,
    claim: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(timeout) = client.scope().limit(timeout.filter(|_| !is_zero(timeout))) else { return claim.await };
    let limited = Box::pin(async { tokio::time::timeout(timeout, claim).await });
    match client.shared().network.tasks.with_runtime(limited).await {
        Ok(result) => result,
        Err(_) => {
            let message = format!(
                "timed out after {timeout:?}: the lock or leadership was not free, or the cluster did not respond"
            );
            Err(Error::new(operation, ErrorKind::DeadlineExceeded, Outcome::NotApplied, message))
        }
    }
}

pub(super) fn with_outage(timed_out: Error, outage: Option<Error>) -> Error {
    let Some(outage) = outage else { return timed_out };
    let timed_out = timed_out.with_message(&format!("timed out while retrying after this error: {}", outage.message()));
    let timed_out = timed_out.with_cause(outage.cause());
    match outage.endpoint() {
        Some(endpoint) => timed_out.at(endpoint),
        None => timed_out,
    }
}

/// Waits for a slot of `limiter`. A limiter only prevents an overload, so after `timeout` the caller continues without
/// a slot. If the client was closed or the wait cancelled, the next request fails for that reason.
pub(super) async fn acquire_slot(
    client: &Client,
    limiter: Arc<Semaphore>,
    timeout: Duration,
) -> Option<OwnedSemaphorePermit> {
    let deadline = client.deadline(timeout);
    let acquiring = Box::pin(deadline.wait(limiter.acquire_owned()));
    client.shared().network.tasks.with_runtime(acquiring).await.ok().and_then(Result::ok)
}
