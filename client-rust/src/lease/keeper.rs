//! Keeps one lease alive, and tells for how long it is certain to live.
//!
//! Everything depends on one moment: when the last confirmed renewal was *sent*. The server starts to count later, so
//! the lease lives at least for its time to live from that moment.
//!
//! ```text
//!   sent      1/3            2/3            1
//!    |---------|--------------|-------------|------> time since the last confirmed renewal was sent
//!    |  Alive  | renews       | Suspect     | Lost, for good
//! ```
//!
//! Timers are used only for renewals and to wake waiting tasks. The state itself is computed on every query, from a
//! clock that counts suspended time: a process that was stopped for too long sees `Lost` at once, before any timer
//! runs.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_proto::{DetailedStatus, ErrorCode, LeaseId, v1};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, stream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;
use tracing::Instrument;

use super::requests::LeaseRevokeResponse;
use super::{RenewLease, RevokeLease};
use crate::calls::{CallPolicy, Decision, NoRoute, Shared, WaitError, decide};
use crate::client::Client;
use crate::connection::{Address, UserChannel};
use crate::observe::Notice;
use crate::protocol::{Cause, Failure, Idempotency};
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind};

/// A node has at least this much time to answer a renewal.
const PATIENCE_MIN: Duration = Duration::from_millis(25);
/// Timers stop while a machine is suspended, but the time of a lease does not. So the clock is checked at least this
/// often: that is how late, after the machine has woken up, a lease is renewed or its loss reported. Ten thousand
/// leases cost 4000 checks a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a lease is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseState {
    /// The lease is alive and is being renewed on time.
    Alive,
    /// The lease is alive, but its renewal is overdue: two thirds of the TTL have passed since the last confirmed
    /// renewal.
    Suspect,
    /// The lease has ended or may have ended: its TTL has passed without a confirmed renewal, the server does not know
    /// it, another cluster (such as a restored one) has taken the place of its own, or it is no longer renewed. This
    /// state is final.
    Lost,
}

/// How long the lease is certain to live.
#[derive(Debug)]
struct Validity {
    ttl: Duration,
    /// When the last confirmed renewal was sent. Invariant: never goes back.
    confirmed: Moment,
    /// Invariant: once true, always true.
    lost: bool,
}

impl Validity {
    /// The state at `now`.
    fn at(&mut self, now: Moment) -> LeaseState {
        let age = now.since(self.confirmed);
        self.lost |= age >= self.ttl;
        match () {
            () if self.lost => LeaseState::Lost,
            () if age >= self.ttl * 2 / 3 => LeaseState::Suspect,
            () => LeaseState::Alive,
        }
    }

    /// Records at `now` that a renewal sent at `sent` was confirmed. A confirmation that comes too late changes
    /// nothing: the loss may have been reported already.
    fn confirm(&mut self, sent: Moment, ttl: Duration, now: Moment) {
        if self.at(now) != LeaseState::Lost && sent > self.confirmed {
            self.confirmed = sent;
            self.ttl = ttl;
        }
    }

    /// Time from `now` until the state changes without a renewal; `None` if it is final.
    fn until_change(&mut self, now: Moment) -> Option<Duration> {
        let end = match self.at(now) {
            LeaseState::Alive => self.ttl * 2 / 3,
            LeaseState::Suspect => self.ttl,
            LeaseState::Lost => return None,
        };
        Some(end.saturating_sub(now.since(self.confirmed)))
    }
}

/// Shares the validity of a lease, and publishes changes of its state.
#[derive(Debug)]
struct LeaseMonitor {
    validity: Mutex<Validity>,
    states: watch::Sender<LeaseState>,
}

impl LeaseMonitor {
    fn new(ttl: Duration, confirmed: Moment) -> Self {
        let validity = Mutex::new(Validity { ttl, confirmed, lost: false });
        let monitor = Self { validity, states: watch::Sender::new(LeaseState::Alive) };
        monitor.read(|_, _| ());
        monitor
    }

    /// Reads or changes the validity, and publishes the resulting state.
    fn read<T>(&self, act: impl FnOnce(&mut Validity, Moment) -> T) -> T {
        let mut validity = self.validity.lock();
        let now = Moment::now();
        let result = act(&mut validity, now);
        let state = validity.at(now);
        self.states.send_if_modified(|published| std::mem::replace(published, state) != state);
        result
    }

    fn state(&self) -> LeaseState {
        self.read(|validity, now| validity.at(now))
    }

    fn lose(&self) {
        self.read(|validity, _| validity.lost = true);
    }
}

/// Keeps a lease alive until it is dropped.
///
/// The keeper renews the lease every third of its TTL. The lease is considered lost when no renewal sent within the
/// last TTL was confirmed. A lost lease is never granted again: its keys are gone, and the application must reacquire
/// whatever they represented.
///
/// Dropping the keeper stops the renewals, and the lease expires; [`revoke`](Self::revoke) ends it at once. The keeper
/// keeps its client alive. Calling [`close`](Client::close) on the client loses the lease.
#[derive(Debug)]
#[must_use = "dropping it stops the renewals, and the lease ends"]
pub struct LeaseKeeper {
    client: Client,
    lease: LeaseId,
    monitor: Arc<LeaseMonitor>,
    renewals: AbortHandle,
}

impl LeaseKeeper {
    /// Keeps a lease that was just granted or renewed by a request begun at `sent`: it lives for `ttl` at least from
    /// then on. As the request may have waited for a leader, a short lease could seem to be over before it has begun.
    /// If so much time has passed, the lease is renewed first, within what is left of `timeout`.
    async fn adopt(client: Client, lease: LeaseId, ttl: Duration, sent: Moment, timeout: Duration) -> Self {
        let mut confirmed = sent;
        let again = Moment::now();
        let took = again.since(sent);
        // An answer that takes longer than the time to live would be of no use.
        let rest = timeout.saturating_sub(took).min(ttl);
        if took > ttl / 3 && client.renew_lease(lease).timeout(rest).await.is_ok() {
            confirmed = again;
        }
        Self::start(client.uncancelled(), lease, ttl, confirmed)
    }

    /// Keeps a lease whose last confirmed renewal was sent at `confirmed`.
    fn start(client: Client, lease: LeaseId, ttl: Duration, confirmed: Moment) -> Self {
        let monitor = Arc::new(LeaseMonitor::new(ttl, confirmed));
        // The lease gets a root span: a span ends only after its children, and the caller's must not last as long as
        // the lease.
        let span = tracing::debug_span!(parent: None, "d_engine_lease", %lease);
        let work = keep(Arc::clone(client.shared()), lease, LoseOnDrop(Arc::clone(&monitor))).instrument(span);
        let renewals = client.shared().network.tasks.spawn(work).abort_handle();
        Self { client, lease, monitor, renewals }
    }

    /// The ID of the lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.lease
    }

    /// Returns the TTL of the lease.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.monitor.validity.lock().ttl
    }

    /// The current state, according to the local clock.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        self.monitor.state()
    }

    /// Whether the lease is alive now, according to the local clock: `Alive` or `Suspect`.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.state() != LeaseState::Lost
    }

    /// Returns the minimum remaining lifetime of the lease if no further renewal is confirmed.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.monitor.read(|validity, now| match validity.at(now) {
            LeaseState::Lost => Duration::ZERO,
            LeaseState::Alive | LeaseState::Suspect => validity.ttl.saturating_sub(now.since(validity.confirmed)),
        })
    }

    /// Returns a receiver that holds the current state and is notified of changes. After a process was paused, a change
    /// arrives only once its timers run again, and up to 5 seconds later if the machine was suspended;
    /// [`state`](Self::state) is always current.
    #[must_use]
    pub fn states(&self) -> watch::Receiver<LeaseState> {
        self.monitor.states.subscribe()
    }

    /// Resolves when the lease is lost. It is safe to drop the future.
    pub async fn lost(&self) {
        let lost = async {
            let mut states = self.states();
            // Also uses a timer of the caller's runtime, since the one that publishes changes may not be running.
            while let Some(rest) = self.monitor.read(Validity::until_change) {
                let _ = tokio::time::timeout(rest, states.changed()).await;
            }
        };
        self.client.shared().network.tasks.with_runtime(Box::pin(lost)).await;
    }

    /// Revokes the lease and deletes its keys. The lease is considered lost from this moment, even if the request
    /// fails.
    ///
    /// # Errors
    /// The same as for [`Client::revoke_lease`]. After an error, retry or let the lease expire.
    pub async fn revoke(&self) -> Result<LeaseRevokeResponse, Error> {
        self.end(self.client.revoke_lease(self.lease)).await
    }

    /// Like [`revoke`](Self::revoke), with `budget` as the timeout.
    ///
    /// # Errors
    /// The same as for [`revoke`](Self::revoke).
    pub async fn revoke_within(&self, budget: Duration) -> Result<LeaseRevokeResponse, Error> {
        self.end(self.client.revoke_lease(self.lease).timeout(budget)).await
    }

    async fn end(&self, revocation: RevokeLease) -> Result<LeaseRevokeResponse, Error> {
        self.renewals.abort();
        self.monitor.lose();
        let _reservation = self.client.shared().in_flight.reserve();
        revocation.await
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// A request to grant a lease and keep it alive. Await it to get the [`LeaseKeeper`].
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct KeepLease {
    client: Client,
    ttl: Duration,
    lease: LeaseId,
    timeout: Duration,
}

impl KeepLease {
    /// Sets the lease ID. By default, the server chooses an ID that was never used.
    pub fn id(mut self, lease: LeaseId) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the timeout for creating the keeper, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for KeepLease {
    type Output = Result<LeaseKeeper, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            // The time counts from the first attempt: if the grant was sent twice, the first copy may be the one that
            // was applied.
            let sent = Moment::now();
            let granted = self.client.grant_lease(self.ttl).id(self.lease).timeout(self.timeout).await?;
            Ok(LeaseKeeper::adopt(self.client, granted.lease, granted.ttl, sent, self.timeout).await)
        }
        .boxed()
    }
}

/// A request to keep an existing lease alive. Await it to get the [`LeaseKeeper`].
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct KeepAlive {
    renewal: RenewLease,
    timeout: Duration,
}

impl KeepAlive {
    /// Sets the timeout for creating the keeper, including retries.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { renewal: self.renewal.timeout(timeout), timeout }
    }
}

impl IntoFuture for KeepAlive {
    type Output = Result<LeaseKeeper, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let client = self.renewal.client().clone();
            let sent = Moment::now();
            let renewed = self.renewal.await?;
            Ok(LeaseKeeper::adopt(client, renewed.lease, renewed.ttl, sent, self.timeout).await)
        }
        .boxed()
    }
}

impl Client {
    /// Keeps an existing lease alive, even one granted by another client, for as long as the returned keeper lives. The
    /// first renewal checks that the lease exists.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// let keeper = client.keep_alive(lease).await?;
    /// assert!(keeper.is_alive());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`renew_lease`](Self::renew_lease).
    pub fn keep_alive(&self, lease: LeaseId) -> KeepAlive {
        KeepAlive { renewal: self.renew_lease(lease), timeout: self.call_timeout() }
    }

    /// Grants a lease and keeps it alive for as long as the returned keeper lives.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let keeper = client.keep_lease(Duration::from_secs(10)).await?;
    /// client.put("services/api/node1", "10.0.0.1:8080").lease(keeper.id()).await?;
    /// tokio::select! {
    ///     () = keeper.lost() => println!("the lease was not renewed in time: the registration is gone"),
    ///     () = std::future::ready(()) => println!("the work is done, the registration ends with the keeper"),
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`grant_lease`](Self::grant_lease).
    pub fn keep_lease(&self, ttl: Duration) -> KeepLease {
        KeepLease { client: self.clone(), ttl, lease: LeaseId(0), timeout: self.call_timeout() }
    }
}

/// Loses the lease when dropped, so that it is lost however its renewals end.
struct LoseOnDrop(Arc<LeaseMonitor>);

impl Drop for LoseOnDrop {
    fn drop(&mut self) {
        self.0.lose();
    }
}

/// Renews the lease until it is lost.
async fn keep(shared: Arc<Shared>, lease: LeaseId, guard: LoseOnDrop) {
    let monitor = &guard.0;
    tokio::select! {
        () = watch_expiry(monitor) => {}
        () = renew(&shared, lease, monitor) => {}
        // A restored cluster may give this lease's locks to other clients at once, long before a renewal is due.
        () = shared.cluster_replaced.notified() => {}
        () = shared.closed().cancelled() => {}
    }
    drop(guard);
    // Losing the lease by closing the client is intended, and not reported.
    if !shared.closed().is_cancelled() && !shared.claims.ended().is_cancelled() {
        shared.notice(&Notice::LeaseLost(lease));
    }
}

/// Publishes the changes of state that time brings; returns when the lease is lost.
async fn watch_expiry(monitor: &LeaseMonitor) {
    while let Some(rest) = monitor.read(Validity::until_change) {
        tokio::time::sleep(rest.min(CHECK_INTERVAL)).await;
    }
}

/// Renews the lease, through the next leader if there is a new one; returns when the lease is [`Gone`].
async fn renew(shared: &Arc<Shared>, lease: LeaseId, monitor: &LeaseMonitor) {
    let mut failures = 0;
    loop {
        // This task ends with the lease, so choosing a node needs no real deadline.
        let far = Instant::now() + Duration::from_secs(60);
        let (redirected, at_least) = match shared.choose(ServedBy::Leader, &[], &shared.deadline(far)).await {
            Err(NoRoute::Ended(WaitError::Closed | WaitError::Cancelled)) => return,
            Err(NoRoute::Ended(WaitError::Deadline) | NoRoute::Refused(_)) => (false, Duration::ZERO),
            // An embedded node forwards the stream, so that renewals never queue behind this client's writes.
            Ok(address) if shared.settings.in_process.is_none() && !shared.state.lock().topology.leads_at(&address) => {
                match renew_by_call(shared, lease, monitor).await {
                    Some(Gone) => return,
                    None => continue,
                }
            }
            Ok(address) => {
                let failure = match renew_through(shared, &address, lease, monitor, &mut failures).await {
                    Ok(Gone) => return,
                    Err(failure) => failure,
                };
                tracing::debug!(%address, cause = failure.message(), "a renewal failed");
                let at_least = match decide(&failure, Idempotency::NoSideEffects) {
                    Decision::Retry { at_least, .. } => at_least,
                    Decision::GiveUp => Duration::ZERO,
                };
                let redirected = shared.note_failure(&address, &failure);
                if matches!(failure, Failure::WrongCluster(_)) || failure.is_refused_as(ErrorCode::WrongCluster) {
                    return;
                }
                (redirected, at_least)
            }
        };
        if !redirected {
            let pause = at_least.max(shared.backoff(failures));
            tokio::time::sleep(pause.min(monitor.read(|validity, _| validity.ttl) / 8)).await;
        }
        failures += 1;
    }
}

/// The server does not know the lease, or belongs to another cluster.
struct Gone;

/// Renews the lease once, when that is due, with a call that another node forwards to the leader: streams are not
/// forwarded. Returns `None` if it has to be renewed again.
async fn renew_by_call(shared: &Arc<Shared>, lease: LeaseId, monitor: &LeaseMonitor) -> Option<Gone> {
    let ttl = until_due(monitor).await;
    let timeout = (ttl / 3).max(PATIENCE_MIN);
    let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout };
    let request = v1::LeaseRenewRequest { lease: lease.get() };
    match shared.own_call(request, policy, &shared.deadline(Instant::now() + timeout)).await {
        Ok((answer, sent)) => {
            monitor.read(|validity, now| validity.confirm(sent, Duration::from_millis(answer.ttl_ms), now));
            None
        }
        Err(error) if matches!(error.kind(), ErrorKind::LeaseNotFound | ErrorKind::WrongCluster) => Some(Gone),
        Err(error) => {
            tracing::debug!(%error, "a renewal failed");
            tokio::time::sleep(shared.backoff(0)).await;
            None
        }
    }
}

/// Waits until the lease has to be renewed, and returns its time to live.
async fn until_due(monitor: &LeaseMonitor) -> Duration {
    loop {
        let (ttl, due) = monitor
            .read(|validity, now| (validity.ttl, (validity.ttl / 3).saturating_sub(now.since(validity.confirmed))));
        if due.is_zero() {
            return ttl;
        }
        tokio::time::sleep(due.min(CHECK_INTERVAL)).await;
    }
}

/// Opens the stream for renewals.
async fn open(
    channel: UserChannel,
    requests: impl Stream<Item = v1::LeaseRenewRequest> + Send + 'static,
) -> Result<tonic::Streaming<v1::LeaseRenewResponse>, tonic::Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| tonic::Status::unavailable(Cause::of(&error).message))?;
    let path = PathAndQuery::from_static("/d_engine.v1.Lease/KeepAlive");
    let codec = ProstCodec::<v1::LeaseRenewRequest, v1::LeaseRenewResponse>::default();
    grpc.streaming(tonic::Request::new(requests), path, codec).await.map(tonic::Response::into_inner)
}

/// Renews the lease over one stream to one node, until that fails.
async fn renew_through(
    shared: &Shared,
    address: &Address,
    lease: LeaseId,
    monitor: &LeaseMonitor,
    failures: &mut u32,
) -> Result<Gone, Failure> {
    let connection = shared.network.connections.get(address).await?;
    // Only one renewal is in flight at a time.
    let (renewals, mut queue) = mpsc::channel(1);
    let requests = stream::poll_fn(move |context| queue.poll_recv(context));
    let broken = |status: tonic::Status| match DetailedStatus::from_status(&status) {
        Some(detailed) => Failure::ServerError(Box::new(detailed)),
        None => {
            shared.network.connections.discard(address, &connection);
            Failure::Lost(Cause::of_status(status))
        }
    };
    let ended = || Failure::Lost(Cause::text("the server ended the stream of renewals"));

    let mut opening = std::pin::pin!(open(connection.channel.clone(), requests));
    let mut answers = None;
    loop {
        let ttl = until_due(monitor).await;
        let (received_bytes, sent, started) = (connection.received_bytes(), Moment::now(), Instant::now());
        renewals.try_send(v1::LeaseRenewRequest { lease: lease.get() }).map_err(|_| ended())?;
        let exchange = async {
            // A server may accept the stream only together with its first answer.
            let answers = match &mut answers {
                Some(answers) => answers,
                None => answers.insert((&mut opening).await?),
            };
            answers.message().await
        };
        // The time doubles with the first failures: a slow leader gets more of it, and a dead one costs little.
        let patience = (ttl / 6 * (1 << (*failures).min(2))).max(PATIENCE_MIN);
        let answer = tokio::select! {
            biased;
            answer = exchange => answer,
            () = shared.refresh_until(started + patience) => {
                let failure = Failure::TimedOut { sent: true, after: started.elapsed() };
                // If nothing was received on the connection, the next renewal uses another one.
                shared.mend_connection(address, &connection, received_bytes, &failure).await;
                return Err(failure);
            }
        };
        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => return Err(ended()),
            Err(status) => match broken(status) {
                Failure::ServerError(status) if status.code() == Some(ErrorCode::LeaseNotFound) => return Ok(Gone),
                failure => {
                    shared.mend_connection(address, &connection, received_bytes, &failure).await;
                    return Err(failure);
                }
            },
        };
        shared.record_answer(address, answer.header.as_ref(), started.elapsed())?;
        if answer.ttl_ms == 0 {
            return Ok(Gone);
        }
        *failures = 0;
        monitor.read(|validity, now| validity.confirm(sent, Duration::from_millis(answer.ttl_ms), now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::Observer;

    const TTL: Duration = Duration::from_millis(900);

    fn validity() -> Validity {
        Validity { ttl: TTL, confirmed: at(0), lost: false }
    }

    fn at(ms: u64) -> Moment {
        Moment::default() + Duration::from_millis(1000 + ms)
    }

    #[test]
    fn a_lease_is_suspect_after_two_thirds_and_lost_after_all_of_its_time() {
        let mut validity = validity();
        let states = [0, 599, 600, 899, 900].map(|ms| validity.at(at(ms)));
        use LeaseState::{Alive, Lost, Suspect};
        assert_eq!(states, [Alive, Alive, Suspect, Suspect, Lost]);
        assert_eq!(validity.at(at(0)), Lost, "for good");
    }

    #[test]
    fn a_renewal_counts_from_its_sending() {
        let mut validity = validity();
        validity.confirm(at(300), TTL, at(850));
        assert_eq!(validity.at(at(899)), LeaseState::Alive);
        assert_eq!(validity.at(at(900)), LeaseState::Suspect);
        validity.confirm(at(200), TTL, at(901));
        assert_eq!(validity.at(at(1199)), LeaseState::Suspect, "an older one does not take time away");
        assert_eq!(validity.at(at(1200)), LeaseState::Lost);
    }

    /// The process is stopped after it sent a renewal, and resumes after the lease may have ended. The confirmation
    /// that is waiting must not revive the lease, as its holder may already have seen the loss.
    #[test]
    fn a_confirmation_that_comes_after_the_end_does_not_bring_the_lease_back() {
        let mut validity = validity();
        validity.confirm(at(899), TTL, at(900));
        assert_eq!(validity.at(at(900)), LeaseState::Lost);
    }

    #[test]
    fn the_next_change_is_foreseen() {
        let mut validity = validity();
        assert_eq!(validity.until_change(at(100)), Some(Duration::from_millis(500)));
        assert_eq!(validity.until_change(at(700)), Some(Duration::from_millis(200)));
        assert_eq!(validity.until_change(at(900)), None);
    }

    #[tokio::test]
    async fn watchers_see_a_state_that_was_only_asked_for() {
        let monitor = LeaseMonitor::new(TTL, Moment::now());
        let states = monitor.states.subscribe();
        assert_eq!((monitor.state(), *states.borrow()), (LeaseState::Alive, LeaseState::Alive));
        monitor.validity.lock().confirmed = Moment::default();
        assert_eq!((monitor.state(), *states.borrow()), (LeaseState::Lost, LeaseState::Lost));
    }

    /// The lease ends suddenly, while the timer would still run for hours.
    #[tokio::test(start_paused = true)]
    async fn a_loss_while_the_machine_was_suspended_is_soon_told() {
        let monitor = LeaseMonitor::new(Duration::from_secs(24 * 3600), Moment::now());
        let mut told = std::pin::pin!(watch_expiry(&monitor));
        assert!(told.as_mut().now_or_never().is_none());
        monitor.validity.lock().ttl = Duration::ZERO;
        let awake = Instant::now();
        told.await;
        assert!(awake.elapsed() < 2 * CHECK_INTERVAL);
    }

    #[derive(Clone, Default)]
    struct Notices(Arc<Mutex<Vec<Notice>>>);

    impl Observer for Notices {
        fn noticed(&self, notice: &Notice) {
            self.0.lock().push(notice.clone());
        }
    }

    /// A warning about lost leases must not appear whenever a program ends.
    #[tokio::test]
    async fn a_lease_that_ends_with_its_client_is_no_loss_to_tell_of() {
        // It never answers.
        let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = node.local_addr().unwrap().to_string();
        let notices = Notices::default();
        let client = Client::builder().endpoints([endpoint]).observer(notices.clone()).build().unwrap();
        let keeper = LeaseKeeper::start(client.clone(), LeaseId(7), Duration::from_secs(3600), Moment::now());
        assert!(client.close_within(Duration::from_secs(60)).await, "its tasks go on");
        assert_eq!(keeper.state(), LeaseState::Lost);
        assert_eq!(notices.0.lock().len(), 0);
    }
}
