//! Elections: a lock whose holder publishes a value, and observers that follow the holder and its value.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{Epoch, LeaseId};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};

use super::claim::{Claim, ClaimRequest};
use super::claimant::value_of;
use super::fencing::FencingToken;
use super::lock::CLAIM_TTL;
use super::queue::Queue;
use crate::calls::{WorkGuard, cooperative};
use crate::client::Client;
use crate::requests::{Compare, Op, Txn};
use crate::types::{Error, HoldState, IntoBytes, KeyValue};
use crate::watch::{Cache, CacheStatus};

/// An election among all candidates that campaign for one name. Its keys in the store begin with `<name>/`.
#[derive(Clone, Debug)]
pub struct Election {
    pub(super) client: Client,
    pub(super) queue: Queue,
    ttl: Duration,
    pub(super) timeout: Option<Duration>,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionLeader {
    /// The value that the leader most recently published.
    pub value: Bytes,
    /// The fencing token, greater than that of every earlier leader.
    pub token: FencingToken,
}

impl ElectionLeader {
    fn of(kv: &KeyValue, epoch: Epoch) -> Self {
        Self { value: kv.value.clone(), token: FencingToken { epoch, revision: kv.create_revision } }
    }
}

impl Election {
    /// Sets the TTL of the leader's lease, which is how long a leader keeps the leadership after it stops renewing.
    /// Default: 10 seconds. Range: 100 milliseconds to one year.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Timeout of a campaign, as [`Lock::timeout`](crate::Lock::timeout) is for a lock. Default: unlimited.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Waits until all earlier candidates are gone, and becomes the leader. Observers then receive `value`. To run
    /// work whenever this process leads, use [`lead`](Self::lead).
    ///
    /// Dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// The same as for [`Lock::acquire`](crate::Lock::acquire).
    pub async fn campaign(&self, value: impl IntoBytes) -> Result<Leadership, Error> {
        let (operation, queue) = ("campaign", self.queue.clone());
        queue.check_name(operation)?;
        let value = value_of(operation, 1, value.into_bytes())?;
        let request = ClaimRequest { operation, noun: "leadership of", queue, permits: 1, value, ttl: self.ttl };
        let (claim, token) = Claim::win(&self.client, &request, self.timeout).await?;
        Ok(Leadership { claim, token })
    }

    /// The current leader, read with the client's default consistency, or `None` if there is none.
    ///
    /// # Errors
    /// The same as for [`Client::range`].
    pub async fn leader(&self) -> Result<Option<ElectionLeader>, Error> {
        self.queue.check_name("leader")?;
        let read = self.client.range(self.queue.range()).await?;
        Ok(self.queue.first(&read.kvs).map(|kv| ElectionLeader::of(kv, read.header.epoch)))
    }

    /// Observes the leader: first the current one, then every change of the leader or its value. A slow reader may miss
    /// intermediate states, but never the latest.
    ///
    /// # Errors
    /// The same as for [`Client::cache`].
    pub async fn observe(&self) -> Result<ElectionObserver, Error> {
        self.queue.check_name("observe")?;
        let cache = self.client.cache(self.queue.range()).await?;
        let status = cache.watch_status();
        let observation =
            Observation { client: self.client.clone(), queue: self.queue.clone(), cache, status, reported: None };
        Ok(ElectionObserver(cooperative(observation.leaders())))
    }
}

/// Leadership of an election.
///
/// Leadership lasts until the leader resigns or [loses](crate::LossReason) it. Run leader-only work with
/// [`while_leader`](Self::while_leader), or check [`is_leader`](Self::is_leader) before each step. Also pass the
/// fencing [`token`](Self::token) to every resource that must reject a deposed leader.
///
/// Dropping it resigns in the background; see [`LockGuard`](crate::LockGuard) for what happens if that fails.
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct Leadership {
    pub(super) claim: Claim,
    token: FencingToken,
}

impl Leadership {
    /// The fencing token, greater than that of every earlier leader.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether this candidate is still the leader; see [`hold_state`](Self::hold_state).
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.hold_state() == HoldState::Held
    }

    /// Whether the leadership is held, was released, or is lost and why. It never waits. Expiry shows at once, even
    /// after the process was paused. A change by another client shows as soon as the watch of the holder's key reports
    /// it.
    #[must_use]
    pub fn hold_state(&self) -> HoldState {
        self.claim.hold().state()
    }

    /// See [`LockGuard::actual_state`](crate::LockGuard::actual_state).
    #[doc(hidden)]
    #[must_use]
    pub fn actual_state(&self) -> HoldState {
        self.claim.hold().actual_state()
    }

    /// Checks that the leadership is held, without waiting.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not. The message gives the reason.
    pub fn check(&self) -> Result<(), Error> {
        self.hold_state().check("leadership", "leadership")
    }

    /// Returns a transaction condition that holds while this candidate is the leader, so that the store rejects the
    /// writes of a deposed leader. Use it with a client in the same namespace.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{Op, Txn};
    ///
    /// let leadership = client.election("scheduler").campaign("10.0.0.1:7000").await?;
    /// let write = Txn::new().when(leadership.still_leads()).then(Op::put("tasks/1", "node 3"));
    /// assert!(client.txn(write).await?.succeeded);
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn still_leads(&self) -> Compare {
        self.claim.still_first(self.token)
    }

    /// Returns the minimum remaining duration of the leadership if no further renewal succeeds.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.claim.hold().remaining()
    }

    /// The lease of the leadership. Keys attached to it are deleted when the leadership ends.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.claim.lease()
    }

    /// The key that represents this leader in the store. It is deleted when the leadership ends.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.claim.key()
    }

    /// Publishes a new value to the observers. A deposed leader cannot publish.
    ///
    /// # Errors
    /// `LeaseNotFound` if the leadership was lost; otherwise as [`Client::put`].
    pub async fn proclaim(&self, value: impl IntoBytes) -> Result<(), Error> {
        self.proclaim_by(self.claim.client(), value).await
    }

    /// Like [`proclaim`](Self::proclaim), with `budget` as the timeout.
    ///
    /// # Errors
    /// The same as for [`proclaim`](Self::proclaim).
    pub async fn proclaim_within(&self, value: impl IntoBytes, budget: Duration) -> Result<(), Error> {
        self.proclaim_by(&self.claim.client().within(budget), value).await
    }

    /// Like [`proclaim`](Self::proclaim), but with the [timeout](Client::within) and the
    /// [cancellation](Client::cancelled_by) of `client`. Intended for language bindings.
    ///
    /// # Errors
    /// The same as for [`proclaim`](Self::proclaim).
    #[doc(hidden)]
    pub async fn proclaim_by(&self, client: &Client, value: impl IntoBytes) -> Result<(), Error> {
        let check = || self.hold_state().check("proclaim", "leadership");
        check()?;
        let client = self.claim.client().with_limits_of(client);
        let value = value_of("proclaim", 1, value.into_bytes())?;
        let proclamation = Op::put(self.claim.key(), value).lease(self.claim.lease());
        let answer = client.txn(Txn::new().when(self.still_leads()).then(proclamation)).await?;
        if answer.succeeded {
            return Ok(());
        }
        self.claim.key_is_gone().await;
        check()
    }

    /// Runs `work` while this candidate is the leader, with the guarantees of
    /// [`LockGuard::while_held`](crate::LockGuard::while_held). Returns `None` unless it led until the work had finished.
    #[must_use = "`None` means that the leadership was not held to the end"]
    pub async fn while_leader<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.claim.while_held(work).await
    }

    /// Makes closing the client wait for work, as [`LockGuard::begin_work`](crate::LockGuard::begin_work) does.
    ///
    /// # Errors
    /// `LeaseNotFound` if it is not held, or the client is closing. The work must not begin then.
    pub fn begin_work(&self) -> Result<WorkGuard, Error> {
        let work = self.claim.begin_work();
        self.check().map(|()| work)
    }

    /// Resolves when the leadership is lost or released. It is safe to drop the future.
    pub async fn lost(&self) {
        self.claim.lost().await;
    }

    /// Resigns, so that the next candidate becomes the leader. If the future is dropped, the resignation continues in
    /// the background.
    ///
    /// # Errors
    /// `LeaseNotFound` if the leadership was already lost. Other errors are the same as for [`Client::put`], and the
    /// resignation is then retried in the background.
    pub async fn resign(self) -> Result<(), Error> {
        self.claim.release("leadership", None).await
    }

    /// Resigns within `budget`. Unlike [`resign`](Self::resign) it only borrows the leadership, so other tasks may
    /// still await [`lost`](Self::lost), which resolves immediately. This method is idempotent.
    ///
    /// # Errors
    /// The same as for [`resign`](Self::resign).
    pub async fn resign_within(&self, budget: Duration) -> Result<(), Error> {
        self.claim.release("leadership", Some(budget)).await
    }
}

/// The changes of an election's leader, as a stream. It ends after an error of its [`Cache`].
#[must_use = "an observer does nothing unless it is read"]
pub struct ElectionObserver(BoxStream<'static, Result<Option<ElectionLeader>, Error>>);

impl ElectionObserver {
    /// Waits for the next change, and returns the leader; the inner `None` means that there is no leader. The stream
    /// ends with the outer `None`.
    ///
    /// It is safe to drop the future.
    ///
    /// # Errors
    /// The error that ends the observer.
    pub async fn next(&mut self) -> Option<Result<Option<ElectionLeader>, Error>> {
        self.0.next().await
    }
}

impl Stream for ElectionObserver {
    type Item = Result<Option<ElectionLeader>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for ElectionObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ElectionObserver").finish_non_exhaustive()
    }
}

struct Observation {
    client: Client,
    queue: Queue,
    cache: Cache,
    status: CacheStatus,
    /// The leader that was reported last; `None` before the first report.
    reported: Option<Option<ElectionLeader>>,
}

impl Observation {
    fn leaders(self) -> BoxStream<'static, Result<Option<ElectionLeader>, Error>> {
        stream::unfold(Some(self), |observation| async move {
            let mut observation = observation?;
            loop {
                let leader = match observation.leader() {
                    Ok(leader) => leader,
                    Err(error) => return Some((Err(error), None)),
                };
                if observation.reported.as_ref() != Some(&leader) {
                    observation.reported = Some(leader.clone());
                    return Some((Ok(leader), Some(observation)));
                }
                // A change after the read above is noticed in the next round.
                if let Err(error) = observation.status.changed().await {
                    return Some((Err(error), None));
                }
            }
        })
        .boxed()
    }

    fn leader(&self) -> Result<Option<ElectionLeader>, Error> {
        // The client has received responses, so it knows the epoch, and it accepts responses of that epoch only.
        let epoch = self.client.shared().state.lock().topology.epoch();
        Ok(self.queue.first(self.cache.view()?.iter()).map(|kv| ElectionLeader::of(kv, epoch)))
    }
}

impl Client {
    /// Returns the election with this name. Candidates lead one at a time, in the order in which they campaigned.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let election = client.election("elections/scheduler");
    /// let mut leaders = election.observe().await?;
    /// let leadership = election.campaign("10.0.0.1:8080").await?;
    /// println!("leading with token {}", leadership.token());
    /// while let Some(leader) = leaders.next().await {
    ///     if leader?.map(|leader| leader.token) == Some(leadership.token()) {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn election(&self, name: impl IntoBytes) -> Election {
        let queue = Queue::of(&name.into_bytes());
        Election { client: self.clone(), queue, ttl: CLAIM_TTL, timeout: None }
    }
}
