//! Locks and semaphores: one holder of a name at a time, or up to a number of them, in the order of their requests.

use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LeaseId, defaults};

use super::claim::{Claim, ClaimRequest};
use super::claimant::{LockStatus, this_process, value_of};
use super::fencing::FencingToken;
use super::queue::Queue;
use super::waits::within;
use crate::calls::WorkGuard;
use crate::client::Client;
use crate::requests::Compare;
use crate::types::{Error, ErrorKind, HoldState, IntoBytes};

pub(crate) const CLAIM_TTL: Duration = Duration::from_millis(defaults::CLIENT_LOCK_TTL_MS);

/// Size of a semaphore's value. Every claimant reads the values of the holders.
const SEMAPHORE_VALUE_BYTES_MAX: usize = 1024;
const OPERATION: &str = "acquire";

/// A distributed lock or, with more than one [permit](Self::permits), a semaphore. [`acquire`](Self::acquire) waits for
/// it, and [`acquire_now`](Self::acquire_now) does not.
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until `acquire` or `acquire_now`"]
pub struct Lock {
    client: Client,
    queue: Queue,
    ttl: Duration,
    timeout: Option<Duration>,
    permits: u32,
    label: String,
    value: Option<Bytes>,
}

impl Lock {
    /// The greatest number of [permits](Self::permits).
    pub const PERMITS_MAX: u32 = 1000;
    /// The greatest size of a [label](Self::label), in bytes.
    pub const LABEL_BYTES_MAX: usize = 256;

    /// Sets how many clients may hold the name at once, which makes the lock a [semaphore](Client::semaphore).
    /// Default: 1. Range: 1 to [`PERMITS_MAX`](Self::PERMITS_MAX). All clients of a name must use the same number.
    pub fn permits(mut self, permits: u32) -> Self {
        self.permits = permits;
        self
    }

    /// Adds a label, such as the name of a job, to the user, host and process with which the holder identifies itself:
    /// `alice@build-3, process 4711 (nightly backup)`. At most [`LABEL_BYTES_MAX`](Self::LABEL_BYTES_MAX) bytes.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// Sets the TTL of the lock's lease, which is how long a holder keeps the lock after it stops renewing. Default: 10
    /// seconds. Range: 100 milliseconds to one year. A short TTL frees the lock of a crashed holder sooner; a long TTL
    /// survives longer outages.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Timeout for acquiring the lock. Default: unlimited. With zero (less than a millisecond), the client tries once:
    /// it acquires a free lock, and does not wait for a lock that is held. If the cluster is unavailable when
    /// [`acquire`](Self::acquire) begins, it keeps trying until the timeout has passed.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the value of the holder's key, which identifies the holder to other clients. It replaces the default: the
    /// user, host and process. It cannot be combined with a [label](Self::label). A semaphore stores its number of permits
    /// before the value, and allows at most 1024 bytes.
    pub fn value(mut self, value: impl IntoBytes) -> Self {
        self.value = Some(value.into_bytes());
        self
    }

    /// Acquires the lock or one permit of the semaphore. Waiters are served in the order of their requests.
    ///
    /// A waiter keeps its place through outages, however long they last. If the cluster ends its lease, it rejoins the end
    /// of the queue. It also waits for a cluster that has not started yet: to fail early instead, build the client with
    /// [`connect`](crate::ClientBuilder::connect).
    ///
    /// Dropping the future gives up the place in the queue.
    ///
    /// # Errors
    /// `DeadlineExceeded` if the timeout passed; `FailedPrecondition` if the holders use another number of
    /// [permits](Self::permits); `InvalidArgument` for an empty name or an invalid option; otherwise as [`Client::put`].
    /// After an error, the lock is not held and the place in the queue is given up.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        let request = self.request()?;
        let (claim, token) = Claim::win(&self.client, &request, self.timeout).await?;
        Ok(LockGuard { claim, token })
    }

    /// Acquires the lock if it is free, and fails if another client holds it. Use it for work that can be left to the
    /// current holder.
    ///
    /// Dropping the future releases the lock if it was acquired.
    ///
    /// # Errors
    /// `Locked` if another client holds it, or the semaphore has no free permit. The message names the lock and its
    /// holders. Otherwise as [`acquire`](Self::acquire).
    pub async fn acquire_now(self) -> Result<LockGuard, Error> {
        let request = self.request()?;
        within(&self.client, OPERATION, self.timeout, async {
            let (claim, token) = Claim::win_at_once(&self.client, &request, ErrorKind::Locked).await?;
            Ok(LockGuard { claim, token })
        })
        .await
    }

    /// Reads who holds the name and who waits for it, with the client's default consistency. The options of this lock
    /// do not matter: it also shows a semaphore or an election of the same name.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let guard = client.lock("jobs/nightly").label("backup").acquire().await?;
    /// let status = client.lock("jobs/nightly").status().await?;
    /// assert_eq!(status.holders[0].token, guard.token());
    /// assert!(status.holders[0].description.ends_with(b"(backup)"));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`Client::range`].
    pub async fn status(&self) -> Result<LockStatus, Error> {
        self.queue.check_name("status")?;
        let mut read = self.client.range(self.queue.range()).await?;
        read.kvs.retain(|kv| self.queue.is_entry(kv));
        Ok(LockStatus::of_keys(read.kvs, read.header.epoch))
    }

    fn request(&self) -> Result<ClaimRequest, Error> {
        let invalid = |message: String| Err(Error::invalid(OPERATION, message));
        let permits = self.permits;
        if !(1..=Self::PERMITS_MAX).contains(&permits) {
            return invalid(format!("the number of permits is {permits}: it must be from 1 to {}", Self::PERMITS_MAX));
        }
        self.queue.check_name(OPERATION)?;
        check_label(OPERATION, &self.label)?;
        if self.value.is_some() && !self.label.is_empty() {
            return invalid("the lock has a value, which leaves no place for a label: remove one of them".to_owned());
        }
        if let Some(value) = self.value.as_ref().filter(|value| permits > 1 && value.len() > SEMAPHORE_VALUE_BYTES_MAX)
        {
            let bytes = value.len();
            return invalid(format!(
                "the semaphore's value has {bytes} bytes: the limit is {SEMAPHORE_VALUE_BYTES_MAX}"
            ));
        }
        let description = self.value.clone().unwrap_or_else(|| this_process(&self.label).into());
        let value = value_of(OPERATION, permits, description)?;
        Ok(ClaimRequest {
            operation: OPERATION,
            noun: "lock",
            queue: self.queue.clone(),
            permits,
            value,
            ttl: self.ttl,
        })
    }
}

pub(super) fn check_label(operation: &'static str, label: &str) -> Result<(), Error> {
    if label.len() > Lock::LABEL_BYTES_MAX {
        let message = format!("the label has {} bytes: the limit is {}", label.len(), Lock::LABEL_BYTES_MAX);
        return Err(Error::invalid(operation, message));
    }
    Ok(())
}

/// A lock or a permit of a semaphore that is held.
///
/// The lock is held until it is released or [lost](crate::LossReason). Run the work that needs it with
/// [`while_held`](Self::while_held), or check [`is_held`](Self::is_held) before each step. Also pass
/// the [`token`](Self::token) to the resource that the lock protects: only the token helps if this process is paused
/// right after the check.
///
/// Dropping the guard releases the lock in the background. In an outage, that is retried for up to an hour while the
/// client is open. Otherwise the lock is free once its TTL has passed. The guard keeps its client alive.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct LockGuard {
    pub(super) claim: Claim,
    pub(super) token: FencingToken,
}

impl LockGuard {
    /// The fencing token, greater than that of every client that asked earlier. A [semaphore](Client::semaphore) has
    /// several valid tokens at once.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether the lock is still held; see [`hold_state`](Self::hold_state).
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.hold_state() == HoldState::Held
    }

    /// Whether the lock is held, was released, or is lost and why. It never waits. Expiry shows at once, even after the
    /// process was paused. A change by another client shows as soon as the watch of the holder's key reports it.
    #[must_use]
    pub fn hold_state(&self) -> HoldState {
        self.claim.hold().state()
    }

    /// The state, ignoring the loss that a closing client reports only to stop the work. Intended for language
    /// bindings.
    #[doc(hidden)]
    #[must_use]
    pub fn actual_state(&self) -> HoldState {
        self.claim.hold().actual_state()
    }

    /// Checks that the lock is held, without waiting.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not. The message gives the reason.
    pub fn check(&self) -> Result<(), Error> {
        self.hold_state().check("lock", "lock")
    }

    /// Returns a transaction condition that holds while this guard holds the lock, so that the store rejects the writes
    /// of a former holder. Use it with a client in the same namespace.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{Op, Txn};
    ///
    /// let guard = client.lock("jobs/nightly").acquire().await?;
    /// let write = Txn::new().when(guard.still_held()).then(Op::put("reports/today", "complete"));
    /// assert!(client.txn(write).await?.succeeded);
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn still_held(&self) -> Compare {
        self.claim.still_first(self.token)
    }

    /// Returns the minimum time for which the lock stays held if no further renewal succeeds.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.claim.hold().remaining()
    }

    /// The lease of the lock. Keys attached to it are deleted when the lock is released or lost.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.claim.lease()
    }

    /// The key that represents this holder in the store. It is deleted when the lock is released or lost.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.claim.key()
    }

    /// Runs `work` while the lock is held, and drops it when the lock is lost or released. Returns `None` unless the lock
    /// was held until the work had finished, and the client had not begun to close. It does not release the lock.
    ///
    /// Once [`is_held`](Self::is_held) is false, the work is not polled again. If it is running at that moment, it stops
    /// at its next request for keys or leases, which is not sent, or when it next awaits a watch, a cache or an
    /// election's observer. Any other `await` stops it only if it has to wait. Tasks that it has spawned go on, and a
    /// request that was sent may still be applied: use the [`token`](Self::token) against those.
    #[must_use = "`None` means that the lock was not held to the end"]
    pub async fn while_held<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.claim.while_held(work).await
    }

    /// Marks work that cannot be dropped, such as a thread, as running under the lock until the result is dropped.
    /// [Closing the client](Client::close_within) reports the lock as lost, waits for the work, and never releases the
    /// lock while it runs. [`release`](Self::release) then succeeds if the lock was in fact held to the end.
    ///
    /// If the lock expires in an outage, it stays lost. But the client renews its lease for as long as the work runs, so
    /// that no successor starts beside the work if the cluster has kept the lease.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not held, or the client is closing. The work must not begin then.
    pub fn begin_work(&self) -> Result<WorkGuard, Error> {
        let work = self.claim.begin_work();
        self.check().map(|()| work)
    }

    /// Resolves when the lock is lost or released. It is safe to drop the future. To stop work, prefer
    /// [`while_held`](Self::while_held): a `select!` cannot interrupt work whose awaits are ready at once.
    pub async fn lost(&self) {
        self.claim.lost().await;
    }

    /// Releases the lock. If the lock has expired, or the future is dropped, it is released in the background.
    ///
    /// # Errors
    /// `LeaseNotFound` if the lock was already lost. Other errors are the same as for [`Client::put`], and the release
    /// is then retried in the background.
    pub async fn release(self) -> Result<(), Error> {
        self.claim.release("lock", None).await
    }

    /// Releases the lock within `budget`. Unlike [`release`](Self::release) it only borrows the guard, so other tasks
    /// may still await [`lost`](Self::lost), which resolves immediately. This method is idempotent.
    ///
    /// # Errors
    /// The same as for [`release`](Self::release).
    pub async fn release_within(&self, budget: Duration) -> Result<(), Error> {
        self.claim.release("lock", Some(budget)).await
    }
}

impl Client {
    /// Returns the distributed lock with this name. It has one holder at a time. Holders and waiters identify themselves
    /// by user, host and process; see [`Lock::label`] and [`Lock::status`].
    ///
    /// The lock is stored as keys that begin with `<name>/`. Reads and watches of a prefix that includes them show them
    /// too, and deleting them releases the lock. Give locks a prefix that nothing else uses.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # async fn write_to_the_shared_disk(_: d_engine_client::FencingToken) {}
    /// let guard = client.lock("locks/disk-7").acquire().await?;
    /// match guard.while_held(write_to_the_shared_disk(guard.token())).await {
    ///     Some(()) => guard.release().await?,
    ///     None => println!("another client may hold the lock now"),
    /// }
    /// # Ok(()) }) }
    /// ```
    pub fn lock(&self, name: impl IntoBytes) -> Lock {
        Lock {
            client: self.clone(),
            queue: Queue::of(&name.into_bytes()),
            ttl: CLAIM_TTL,
            timeout: None,
            permits: 1,
            label: String::new(),
            value: None,
        }
    }

    /// Returns the distributed semaphore with this name: a [lock](Self::lock) with up to `permits` holders at a time,
    /// from 1 to [`Lock::PERMITS_MAX`]. Each acquisition takes one permit, first come, first served.
    ///
    /// All clients must use the same number of permits. It can change only while no client holds the name.
    ///
    /// Every holder has a [token](LockGuard::token) of its own, and all of them are valid at once. So a resource must
    /// not reject a token for being smaller than another, as it does for a lock. [`LockGuard::still_held`] works as it
    /// does for a lock.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::ErrorKind;
    ///
    /// let uploads = client.semaphore("locks/uploads", 2);
    /// let first = uploads.clone().acquire().await?;
    /// let _second = uploads.clone().acquire().await?;
    /// assert!(uploads.clone().acquire_now().await.is_err_and(|error| error.kind() == ErrorKind::Locked));
    /// first.release().await?;
    /// let _third = uploads.acquire_now().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn semaphore(&self, name: impl IntoBytes, permits: u32) -> Lock {
        self.lock(name).permits(permits)
    }
}
