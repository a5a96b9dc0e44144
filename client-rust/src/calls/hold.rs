//! A hold: the client-side state of a lock, a permit, a leadership or a kept lease. Every status query, in every
//! language, reads this one state.
//!
//! Expiry depends on one moment: when the last confirmed renewal was *sent*. The server starts to count later, so the
//! lease lives at least for its TTL from that moment.
//!
//! ```text
//!   sent      1/3            2/3            1
//!    |---------|--------------|-------------|------> time since the last confirmed renewal was sent
//!    |  Alive  | renews       | Suspect     | Lost, for good
//! ```
//!
//! Only work that must be exclusive has to end by this clock. The lease of a registration, of a waiter or of most jobs
//! merely *lapses* when its TTL passes: it stays `Suspect`, and is renewed until the cluster says that it is gone.
//!
//! A closing client tells work to stop by reporting the hold as lost. Its lease lives on meanwhile, and the
//! [actual state](Hold::actual_state) tells whether the work was exclusive to its end.
//!
//! Timers are used only for renewals and to wake waiting tasks. The state itself is computed on every query, from a
//! clock that counts suspended time: a process that was stopped for too long sees `Lost` at once, before any timer
//! runs.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, v1};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::holder_key::HolderKey;
use crate::types::{HoldState, LeaseState, LossReason};

/// Timers stop while a machine is suspended, but the time of a lease does not. So the clock is checked at least this
/// often: that is how late, after the machine has woken up, a lease is renewed or its loss reported. Ten thousand
/// leases cost 4000 checks a second.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The largest key and value that travel with each renewal. The holder of larger ones reads its key instead.
const HOLDER_BYTES_MAX: usize = 4 << 10;

pub(crate) type HoldUse = watch::Receiver<()>;

#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) lease: LeaseId,
    /// The holder's key, set when the claimant acquires the lock. A plain lease has none.
    pub(crate) key: OnceLock<HolderKey>,
    /// The waiter's key, set when the claimant begins to wait.
    pub(crate) waiter_key: OnceLock<HolderKey>,
    /// Together with `begun`, distinguishes this holder from another holder to which a rolled-back server has given the
    /// same lease and key.
    nonce: u64,
    begun: Moment,
    validity: Mutex<Validity>,
    renewal_ttl_max: Duration,
    states: watch::Sender<LeaseState>,
    renewed: Notify,
    /// Has a receiver for each piece of work that runs under this hold.
    uses: watch::Sender<()>,
    /// The key that names the lease in log messages, unless the lease has a holder's key.
    pub(crate) registered_key: Mutex<Option<Bytes>>,
    is_end_reported: AtomicBool,
    /// See [`Claims::ended`](super::Claims::ended).
    closed: CancellationToken,
}

impl Hold {
    pub(crate) fn new(lease: LeaseId, ttl: Duration, confirmed: Moment, closed: CancellationToken) -> Self {
        let validity = Mutex::new(Validity {
            ttl,
            confirmed,
            exclusive_from: Moment::default(),
            has_lapsed: false,
            state: HoldState::Held,
            is_stopped: false,
        });
        let hold = Self {
            lease,
            key: OnceLock::new(),
            waiter_key: OnceLock::new(),
            nonce: fastrand::u64(..),
            begun: Moment::now(),
            validity,
            renewal_ttl_max: Duration::MAX,
            states: watch::Sender::new(LeaseState::Alive),
            renewed: Notify::new(),
            uses: watch::Sender::new(()),
            registered_key: Mutex::default(),
            is_end_reported: AtomicBool::new(false),
            closed,
        };
        hold.read(|_, _| ());
        hold
    }

    pub(crate) fn with_renewal_ttl_max(self, renewal_ttl_max: Duration) -> Self {
        Self { renewal_ttl_max, ..self }
    }

    fn read<T>(&self, act: impl FnOnce(&mut Validity, Moment) -> T) -> T {
        let mut validity = self.validity.lock();
        let now = Moment::now();
        if validity.at(now) != LeaseState::Lost && self.closed.is_cancelled() {
            validity.end(HoldState::Lost(LossReason::ClientClosed));
        }
        let result = act(&mut validity, now);
        let state = validity.at(now);
        self.states.send_if_modified(|published| std::mem::replace(published, state) != state);
        result
    }

    pub(crate) fn state(&self) -> HoldState {
        self.read(|validity, _| validity.reported())
    }

    /// The state, ignoring the loss that a closing client reports only to stop the work.
    pub(crate) fn actual_state(&self) -> HoldState {
        self.read(|validity, _| validity.state)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.validity.lock().is_stopped
    }

    /// Whether the TTL has passed since the last confirmed renewal.
    pub(crate) fn is_overdue(&self) -> bool {
        self.read(|validity, now| now.since(validity.confirmed) >= validity.ttl)
    }

    pub(crate) fn begin_use(&self) -> HoldUse {
        self.uses.subscribe()
    }

    pub(crate) async fn unused(&self) {
        self.uses.closed().await;
    }

    pub(crate) fn lease_state(&self) -> LeaseState {
        self.read(Validity::at)
    }

    pub(crate) fn lease_states(&self) -> watch::Receiver<LeaseState> {
        self.states.subscribe()
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.validity.lock().ttl
    }

    /// The TTL from which the interval and the timeouts of renewals follow: that of the lease, unless the client has a limit.
    pub(crate) fn renewal_ttl(&self) -> Duration {
        self.ttl().min(self.renewal_ttl_max)
    }

    /// For how long the lease is certain to live without a further renewal; zero unless the state is `Held`.
    pub(crate) fn remaining(&self) -> Duration {
        self.read(|validity, now| match validity.reported() {
            HoldState::Held => validity.ttl.saturating_sub(now.since(validity.confirmed)),
            HoldState::Released | HoldState::Lost(_) => Duration::ZERO,
        })
    }

    /// For how long the state stays `Held` without a further renewal.
    pub(crate) fn until_expiry(&self) -> Duration {
        self.read(
            |validity, now| {
                if validity.reported() == HoldState::Held { validity.expiry().since(now) } else { Duration::ZERO }
            },
        )
    }

    /// Keeps the clock from ending the hold for this long.
    pub(crate) fn defer_expiry(&self, duration: Duration) {
        if guard!("lapsed-lease") {
            self.read(|validity, now| validity.exclusive_from = now + duration);
        }
    }

    /// Lets the clock end the hold from now on. Returns false, and changes nothing, if the lease has lapsed or the hold
    /// has ended.
    pub(crate) fn make_exclusive(&self) -> bool {
        self.read(|validity, now| {
            let is_certain = validity.reported() == HoldState::Held && !validity.has_lapsed;
            if is_certain {
                validity.exclusive_from = now;
            }
            is_certain
        })
    }

    /// Whether the lease has lapsed since it was last known to be this client's. The cluster may have been rolled back
    /// meanwhile, and have given its ID to another client. So a renewal proves nothing, and only reading the holder's
    /// key does.
    pub(crate) fn has_lapsed(&self) -> bool {
        self.read(|validity, _| validity.has_lapsed)
    }

    /// Records that a read of the key has shown that the lease is still this client's. That holds only while renewals
    /// are confirmed.
    pub(crate) fn verified(&self) {
        self.read(|validity, _| validity.has_lapsed = false);
    }

    /// Resolves when the lease is no longer certain to live, or the hold has ended.
    pub(crate) async fn lapsed(&self) {
        while !self.remaining().is_zero() {
            let _ = tokio::time::timeout(self.remaining().min(CHECK_INTERVAL), self.ended()).await;
        }
    }

    /// Waits until the lease is certain to live. Returns false if the hold ends instead.
    pub(crate) async fn confirmed(&self) -> bool {
        loop {
            let renewed = self.renewed.notified();
            if !self.remaining().is_zero() {
                return true;
            }
            tokio::select! {
                () = renewed => {}
                () = self.ended() => return false,
            }
        }
    }

    /// The time until the next renewal is due. Renewals are brought forward to a multiple of a twelfth of the TTL after
    /// `origin`, so that the leases of a client share a few requests.
    pub(crate) fn until_renewal(&self, origin: Moment) -> Duration {
        self.read(|validity, now| {
            let ttl = validity.ttl.min(self.renewal_ttl_max);
            let early_ns = validity.confirmed.since(origin).as_nanos().checked_rem((ttl / 12).as_nanos());
            let early = Duration::from_nanos(early_ns.and_then(|ns| ns.try_into().ok()).unwrap_or(0));
            (ttl / 3).saturating_sub(early + now.since(validity.confirmed))
        })
    }

    pub(super) fn renewal(&self, id: u64, now: Moment) -> v1::Renewal {
        let key = self.key.get().filter(|key| key.key.len() + key.value.len() <= HOLDER_BYTES_MAX);
        let holder = key.map(|key| v1::LockHolder {
            key: key.key.clone(),
            create_revision: key.created.get(),
            value: key.value.clone(),
            nonce: self.nonce,
            age_ms: now.since(self.begun).as_millis().try_into().unwrap_or(u64::MAX),
        });
        v1::Renewal { id, lease: self.lease.get(), holder }
    }

    pub(crate) fn confirm(&self, sent: Moment, ttl: Duration) {
        self.read(|validity, now| validity.confirm(sent, ttl, now));
        self.renewed.notify_waiters();
    }

    /// Ends the hold. Returns false, and changes nothing, if it had ended before.
    pub(crate) fn end(&self, state: HoldState) -> bool {
        self.read(|validity, _| validity.end(state))
    }

    pub(crate) fn lose(&self, reason: LossReason) {
        self.end(HoldState::Lost(reason));
    }

    pub(super) fn stop_work(&self) {
        self.read(|validity, _| validity.is_stopped |= validity.state == HoldState::Held);
    }

    /// Records that the lease is no longer renewed. Work that was told to stop stays exclusive for the rest of the TTL.
    pub(crate) fn end_renewals(&self) {
        self.read(|validity, _| !validity.is_stopped && validity.end(HoldState::Lost(LossReason::ClientClosed)));
    }

    /// Ends the hold for a closing client. Work that was told to stop has ended by now, so it has lost nothing.
    pub(super) fn give_up(&self) {
        self.end_renewals();
        self.end(HoldState::Released);
    }

    /// The reason of a loss, for the first caller after the hold has ended.
    pub(super) fn unreported_loss(&self) -> Option<LossReason> {
        let state = self.state();
        let is_first = state != HoldState::Held && !self.is_end_reported.swap(true, Ordering::Relaxed);
        state.loss().filter(|_| is_first)
    }

    /// Describes the hold for the log. The key of a claimant begins with the name of its lock, election or job.
    pub(crate) fn describe(&self) -> String {
        let holder = self.key.get().or(self.waiter_key.get()).map(|holder| holder.key.clone());
        match holder.or_else(|| self.registered_key.lock().clone()) {
            Some(key) => format!("lease {} of the key {:?}", self.lease, String::from_utf8_lossy(&key)),
            None => format!("lease {}", self.lease),
        }
    }

    /// Records that a release found the key or the lease gone. Once the TTL has passed, that does not prove a loss: the
    /// release began in time, and the lease has expired since.
    pub(crate) fn lost_before_release(&self, reason: LossReason) {
        self.read(|validity, now| {
            if validity.state == HoldState::Released && now.since(validity.confirmed) < validity.ttl {
                validity.state = HoldState::Lost(reason);
            }
        });
    }

    /// Resolves when the state is no longer `Held`. It relies on no other task, because the client's runtime may not be
    /// running.
    pub(crate) async fn ended(&self) {
        let mut states = self.lease_states();
        while let Some(rest) = self.read(Validity::until_change) {
            let changed = self.closed.run_until_cancelled(states.changed());
            let mut woken = pin!(tokio::time::timeout(rest.min(CHECK_INTERVAL), changed));
            // The timer fires only once the runtime gets to it, and the caller's work must not resume before that.
            poll_fn(|context| match self.state() {
                HoldState::Held => woken.as_mut().poll(context).map(drop),
                HoldState::Released | HoldState::Lost(_) => Poll::Ready(()),
            })
            .await;
        }
    }
}

#[derive(Debug)]
struct Validity {
    ttl: Duration,
    /// When the last confirmed renewal was sent. Invariant: never goes back.
    confirmed: Moment,
    /// The clock does not end the hold before this moment.
    exclusive_from: Moment,
    has_lapsed: bool,
    /// Invariant: never returns to `Held`, and never leaves `Lost`.
    state: HoldState,
    /// Set only while `state` is `Held`, and never cleared.
    is_stopped: bool,
}

impl Validity {
    fn reported(&self) -> HoldState {
        if self.is_stopped { HoldState::Lost(LossReason::ClientClosed) } else { self.state }
    }

    fn expiry(&self) -> Moment {
        (self.confirmed + self.ttl).max(self.exclusive_from)
    }

    fn at(&mut self, now: Moment) -> LeaseState {
        let age = now.since(self.confirmed);
        self.has_lapsed |= age >= self.ttl;
        if now >= self.expiry() {
            self.end(HoldState::Lost(LossReason::Expired));
        }
        match () {
            () if self.reported() != HoldState::Held => LeaseState::Lost,
            () if age >= self.ttl * 2 / 3 => LeaseState::Suspect,
            () => LeaseState::Alive,
        }
    }

    fn end(&mut self, state: HoldState) -> bool {
        let was_held = self.state == HoldState::Held;
        if was_held {
            self.state = state;
        }
        was_held
    }

    /// Records at `now` that a renewal sent at `sent` was confirmed. A confirmation that comes too late does not
    /// change the state: the loss may have been reported already.
    fn confirm(&mut self, sent: Moment, ttl: Duration, now: Moment) {
        self.at(now);
        if sent > self.confirmed {
            self.confirmed = sent;
            self.ttl = ttl;
        }
    }

    /// Time from `now` until the state changes without a renewal; `None` if it is final.
    fn until_change(&mut self, now: Moment) -> Option<Duration> {
        let end = match self.at(now) {
            LeaseState::Alive => self.confirmed + self.ttl * 2 / 3,
            // `make_exclusive` may be called until the TTL has passed, so the state must be checked then.
            LeaseState::Suspect if now < self.confirmed + self.ttl => self.confirmed + self.ttl,
            LeaseState::Suspect => self.expiry(),
            LeaseState::Lost => return None,
        };
        Some(end.since(now))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;

    const TTL: Duration = Duration::from_millis(900);

    fn validity() -> Validity {
        Validity {
            ttl: TTL,
            confirmed: at(0),
            exclusive_from: Moment::default(),
            has_lapsed: false,
            state: HoldState::Held,
            is_stopped: false,
        }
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
    fn a_lapsed_lease_is_lost_only_once_its_work_must_be_exclusive() {
        let mut validity = Validity { exclusive_from: at(5000), ..validity() };
        assert_eq!(validity.at(at(3000)), LeaseState::Suspect);
        validity.confirm(at(3000), TTL, at(3001));
        let states = [3001, 4999, 5000].map(|ms| validity.at(at(ms)));
        assert_eq!(states, [LeaseState::Alive, LeaseState::Suspect, LeaseState::Lost]);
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
        let hold = Hold::new(LeaseId(1), Duration::from_secs(3600), Moment::now(), CancellationToken::new());
        let states = hold.states.subscribe();
        assert_eq!((hold.lease_state(), *states.borrow()), (LeaseState::Alive, LeaseState::Alive));
        hold.validity.lock().ttl = Duration::ZERO;
        assert_eq!((hold.lease_state(), *states.borrow()), (LeaseState::Lost, LeaseState::Lost));
    }

    /// The lease ends suddenly, while the timer would still run for hours.
    #[tokio::test(start_paused = true)]
    async fn a_loss_while_the_machine_was_suspended_is_soon_told() {
        let hold = Hold::new(LeaseId(1), Duration::from_secs(24 * 3600), Moment::now(), CancellationToken::new());
        let mut told = std::pin::pin!(hold.ended());
        assert!(told.as_mut().now_or_never().is_none());
        hold.validity.lock().ttl = Duration::ZERO;
        let awake = Instant::now();
        told.await;
        assert!(awake.elapsed() < 2 * CHECK_INTERVAL);
    }

    #[tokio::test]
    async fn the_next_poll_shows_an_expiry_before_any_timer_fires() {
        let hold = Hold::new(LeaseId(1), Duration::from_secs(3600), Moment::now(), CancellationToken::new());
        let mut ended = pin!(hold.ended());
        assert!(ended.as_mut().now_or_never().is_none());
        hold.validity.lock().ttl = Duration::ZERO;
        assert!(ended.now_or_never().is_some());
    }

    #[test]
    fn stopped_work_stays_exclusive_until_the_ttl_has_passed() {
        let closed = CancellationToken::new();
        let hold = Hold::new(LeaseId(1), Duration::from_secs(3600), Moment::now(), closed.clone());
        let told = HoldState::Lost(LossReason::ClientClosed);
        hold.stop_work();
        closed.cancel();
        hold.end_renewals();
        assert_eq!((hold.state(), hold.actual_state()), (told, HoldState::Held));
        hold.validity.lock().ttl = Duration::ZERO;
        assert_eq!((hold.state(), hold.actual_state()), (told, HoldState::Lost(LossReason::Expired)));
    }

    #[test]
    fn a_lease_that_expires_during_its_release_was_not_lost() {
        let hold = Hold::new(LeaseId(1), Duration::from_secs(3600), Moment::now(), CancellationToken::new());
        assert!(hold.end(HoldState::Released));
        hold.validity.lock().ttl = Duration::ZERO;
        hold.lost_before_release(LossReason::Revoked);
        assert_eq!(hold.state(), HoldState::Released);
    }
}
