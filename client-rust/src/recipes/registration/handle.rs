//! The application's side of a registration.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::exclusive::checkpoint;
use d_engine_proto::{defaults, limits};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::OPERATION;
use super::registrar::Registrar;
use super::status::{RegistrationState, Status};
use crate::client::Client;
use crate::recipes::waits::{with_outage, within};
use crate::types::{Error, ErrorKind, IntoBytes, Outcome};

/// An upper bound for what the transaction that writes a key contains besides keys and the value.
const TXN_OVERHEAD_BYTES: usize = 256;

/// A request to keep a key present. Await it to get the [`Registration`].
#[derive(Clone, Debug)]
#[must_use = "nothing is written until this is awaited"]
pub struct Register {
    client: Client,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    timeout: Option<Duration>,
    if_absent: bool,
}

impl Register {
    /// Sets how long the key outlives a process that has crashed or is partitioned, from 100 ms to one year. Default:
    /// 10 seconds. A client's registrations with the same TTL share one lease.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for the first write. By default, there is no timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        // `within` would treat a shorter timeout as no limit.
        self.timeout = Some(timeout.max(Duration::from_millis(1)));
        self
    }

    /// Leaves an existing key to its owner, instead of taking it over. The registration then begins as
    /// [`Superseded`](RegistrationState::Superseded), and writes the key once it is deleted.
    pub fn if_absent(mut self) -> Self {
        self.if_absent = true;
        self
    }

    async fn start(self) -> Result<Registration, Error> {
        let Self { client: caller, key, value, ttl, timeout, if_absent } = self;
        let cancel = caller.scope().cancel.clone().unwrap_or_default();
        if key.is_empty() {
            return Err(Error::invalid(OPERATION, "the key is empty: a key has at least one byte"));
        }
        if cancel.is_cancelled() {
            return Err(Error::cancelled(OPERATION));
        }
        let (report, status) = watch::channel(Status::Pending(None));
        let (client, closed) = (caller.uncancelled(), caller.shared().claims.closing().child_token());
        let registration = Registration { client, key, value: watch::Sender::default(), status, closed };
        registration.update(value)?;
        let Registration { client, key, value, closed, .. } = &registration;
        let registrar = Registrar::new(client.clone(), key.clone(), ttl, if_absent, value.subscribe(), report);
        client.shared().network.tasks.spawn(registrar.run(closed.clone()));

        let mut outage = None;
        let written = registration.wait(|status, _| match status {
            Status::Registered { .. } | Status::Superseded(_) => Some(Ok(())),
            Status::Pending(cause) => {
                outage.clone_from(cause);
                None
            }
            Status::Failed(error) => Some(Err(error.clone())),
            Status::Closed(_) => Some(Err(registration.closed_error())),
        });
        match within(&caller, OPERATION, timeout, cancel.run_until_cancelled(written).map(Ok)).await {
            Ok(Some(written)) => written.map(|()| registration),
            Ok(None) => Err(Error::cancelled(OPERATION)),
            Err(timed_out) => Err(with_outage(timed_out.with_message("timed out before the key was written"), outage)),
        }
    }
}

impl IntoFuture for Register {
    type Output = Result<Registration, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.start().boxed()
    }
}

/// Keeps a key present until it is closed or dropped.
///
/// The key comes back after an outage of any length, a pause of the process, a revoked lease and a deletion. If another
/// client writes the key, this registration is [superseded](RegistrationState::Superseded) until the key is deleted. A
/// registration is not a lock: two processes can both be `Registered` until the older one learns of the newer one.
///
/// Dropping it deletes the key in the background. Closing the client deletes the key whenever that
/// [releases locks](Client::close_within). A registration keeps its client alive.
#[derive(Debug)]
#[must_use = "dropping it deletes the key"]
pub struct Registration {
    client: Client,
    key: Bytes,
    value: watch::Sender<Bytes>,
    status: watch::Receiver<Status>,
    /// Cancelled when the registration or its client is closed.
    closed: CancellationToken,
}

impl Registration {
    /// Sets the value, without waiting. One put replaces the old value as soon as the cluster is reachable; values that
    /// were replaced before that are skipped. [`wait_registered`](Self::wait_registered) waits for the write.
    ///
    /// # Errors
    /// `Closed`, or `ResourceExhausted` if the value does not fit in a request. The previous value then stays.
    pub fn update(&self, value: impl IntoBytes) -> Result<(), Error> {
        if self.closed.is_cancelled() {
            return Err(self.closed_error());
        }
        let value = value.into_bytes();
        // The transaction compares, writes and reads the key.
        let bytes = 3 * self.client.scope().namespace.join(&self.key).len() + value.len() + TXN_OVERHEAD_BYTES;
        let max = limits::REQUEST_BYTES_MAX;
        if bytes as u64 > max {
            let message = format!("the key and the value need {bytes} bytes, the limit is {max} (request_bytes_max)");
            return Err(Error::new(OPERATION, ErrorKind::ResourceExhausted, Outcome::NotApplied, message));
        }
        self.value.send_if_modified(|current| std::mem::replace(current, value) != *current);
        Ok(())
    }

    /// The current state. It never waits.
    #[must_use]
    pub fn state(&self) -> RegistrationState {
        self.status().state()
    }

    /// The cause, while the state is `Superseded` or `Failed`.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        match self.status() {
            Status::Superseded(error) | Status::Failed(error) => Some(error),
            Status::Registered { .. } | Status::Pending(_) | Status::Closed(_) => None,
        }
    }

    /// Waits until the state differs from `known` or is `Closed`, and returns it. A brief state may be skipped. It is
    /// safe to drop the future.
    pub async fn next_state(&self, known: RegistrationState) -> RegistrationState {
        self.wait(|_, state| (state != known || state == RegistrationState::Closed).then_some(state)).await
    }

    /// Waits, without a timeout, until the key exists with the latest value. It is safe to drop the future.
    ///
    /// # Errors
    /// The [`error`](Self::error) of a registration that is superseded or has failed, or `Closed`.
    pub async fn wait_registered(&self) -> Result<(), Error> {
        self.wait(|status, state| match status {
            Status::Registered { value, .. } => {
                (state == RegistrationState::Registered && *value == *self.value.borrow()).then_some(Ok(()))
            }
            Status::Pending(_) => None,
            Status::Superseded(error) | Status::Failed(error) => Some(Err(error.clone())),
            Status::Closed(_) => Some(Err(self.closed_error())),
        })
        .await
    }

    /// Deletes the key unless another owner has written it, and waits for that, at most for the client's call timeout.
    /// This method is idempotent. While the client is closing, it waits until that has deleted the key. It does nothing
    /// once the client is closed.
    ///
    /// # Errors
    /// `DeadlineExceeded`, or the error of the deletion. The registration is closed in any case, and also if the future
    /// is dropped: the deletion continues in the background, or the key expires with its lease.
    pub async fn close(&self) -> Result<(), Error> {
        self.end(None).await
    }

    /// Like [`close`](Self::close), with `budget` as the timeout.
    ///
    /// # Errors
    /// The same as for [`close`](Self::close).
    pub async fn close_within(&self, budget: Duration) -> Result<(), Error> {
        self.end(Some(budget)).await
    }

    async fn end(&self, budget: Option<Duration>) -> Result<(), Error> {
        let is_first = !self.closed.is_cancelled();
        self.closed.cancel();
        if self.client.shared().closed().is_cancelled() {
            return Ok(());
        }
        self.client.shared().time_release(budget, is_first, |timeout| self.deleted(timeout)).await
    }

    async fn deleted(&self, budget: Duration) -> Result<(), Error> {
        let mut status = self.status.clone();
        let deleted = async {
            match status.wait_for(|status| matches!(status, Status::Closed(_))).await.as_deref() {
                Ok(Status::Closed(result)) => result.clone(),
                // The client's runtime has ended.
                _ => Ok(()),
            }
        };
        let limited = Box::pin(async { tokio::time::timeout(budget, deleted).await });
        self.client.shared().network.tasks.with_runtime(limited).await.unwrap_or_else(|_| {
            let message = format!("the key was not deleted within {budget:?}: it is deleted later, or expires");
            Err(Error::new("close", ErrorKind::DeadlineExceeded, Outcome::Unknown, message))
        })
    }

    fn status(&self) -> Status {
        if self.closed.is_cancelled() { Status::Closed(Ok(())) } else { self.status.borrow().clone() }
    }

    /// Waits until `check` has a result, which it must have for `Closed`.
    async fn wait<T>(&self, mut check: impl FnMut(&Status, RegistrationState) -> Option<T>) -> T {
        checkpoint().await;
        let mut changes = self.status.clone();
        let checked = async {
            loop {
                let status = self.status();
                let state = status.state();
                if let Some(result) = check(&status, state) {
                    return result;
                }
                tokio::select! {
                    Ok(()) = changes.changed() => {}
                    () = status.lease_lapsed(), if state == RegistrationState::Registered => {}
                    () = self.closed.cancelled() => {}
                }
            }
        };
        self.client.shared().network.tasks.with_runtime(Box::pin(checked)).await
    }

    fn closed_error(&self) -> Error {
        let (shared, error) = (self.client.shared(), Error::closed(OPERATION));
        match shared.claims.closing().is_cancelled() {
            true => shared.explain(error),
            false => error.with_message("the registration was closed"),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl Client {
    /// Keeps `key` present with `value` for as long as the returned [`Registration`] lives, for service discovery.
    ///
    /// Awaiting it waits through any outage until the key is written. An existing key is taken over with one put, so
    /// watchers see no deletion when an instance restarts. If the future fails or is dropped, a key that it has written
    /// is deleted again. The client needs permission to read and write the key.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let registration = client.register("services/api/node1", "10.0.0.1:8080").await?;
    /// assert!(client.get("services/api/node1").await?.into_value().is_some());
    /// registration.close().await?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// An error that no retry can fix, such as `InvalidArgument`, `Unauthenticated`, a denied permission or an exceeded
    /// quota. Also `Closed`, `Cancelled`, and `DeadlineExceeded` after the [timeout](Register::timeout).
    pub fn register(&self, key: impl IntoBytes, value: impl IntoBytes) -> Register {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        let ttl = Duration::from_millis(defaults::CLIENT_LOCK_TTL_MS);
        Register { client: self.clone(), key, value, ttl, timeout: None, if_absent: false }
    }
}
