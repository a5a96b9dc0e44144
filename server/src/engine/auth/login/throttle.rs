//! Limits how fast one address can guess passwords.
//!
//! This is a leaky bucket for each address: its *allowance* is a burst of failed logins, and then one per
//! `LOGIN_FAILURE_INTERVAL`. The logins of an address are serialized, before the password is compared with anything.
//! Each attempt is *charged* (counted as a failure of the address) in advance, and refunded if the password was
//! correct. So correct passwords are not limited, a client gains nothing by not waiting for the response, and an
//! address occupies at most one slot in the node's queue of logins that wait for a password check.
//!
//! An attempt that has failed before from the same address is not a new guess, and is not charged. Otherwise a fleet of
//! clients with an outdated password would use up the allowance of every client behind the same NAT or proxy. The price
//! is that a client at that address can find out quickly which wrong passwords were sent from there.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::engine::{Deadline, EngineError, WAITING_IN_QUEUE, deadline_exceeded};
use crate::limits::{LOGIN_ADDRESSES_MAX, LOGIN_FAILURE_INTERVAL, LOGIN_FAILURES_PER_ADDRESS_MAX};

const REMEMBERED_FAILURES_MAX: usize = 64;

/// An HMAC that identifies a login attempt. It covers the user name, the password that was sent, and the IDs of the
/// user's valid passwords (two during a rotation). Every newly set password gets a new ID, so an attempt counts as new
/// once the user's password has changed.
pub(super) type LoginFingerprint = [u8; 32];

#[derive(Default)]
pub(super) struct LoginThrottle {
    /// The key `None` is shared by callers without an address, and by all new addresses while the table is full.
    sources: Mutex<HashMap<Option<IpAddr>, Arc<SourceAddress>>>,
}

/// One IPv4 address, or one IPv6 /64 network, since a single host can use all of its addresses.
pub(super) struct SourceAddress {
    /// Serializes the login attempts of this address, in the order of their arrival.
    queue: Arc<tokio::sync::Mutex<()>>,
    /// The time at which the bucket will be empty again. Each charged attempt adds [`LOGIN_FAILURE_INTERVAL`].
    charged_until: Mutex<Instant>,
    /// The failed attempts, the newest last.
    failed: Mutex<VecDeque<LoginFingerprint>>,
}

/// The permission to check one password. Dropping it leaves the charge in place.
pub(super) struct AttemptPermit {
    source: Arc<SourceAddress>,
    attempt: LoginFingerprint,
    _first_in_queue: tokio::sync::OwnedMutexGuard<()>,
}

impl LoginThrottle {
    /// The entry of an address, which is created if necessary. A full table first drops the entries that are neither in
    /// use nor charged.
    pub(super) fn source(&self, address: Option<IpAddr>) -> Arc<SourceAddress> {
        let mut key = address.map(|address| match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
            address @ IpAddr::V4(_) => address,
        });
        let (mut sources, now) = (self.sources.lock(), Instant::now());
        if sources.len() >= LOGIN_ADDRESSES_MAX && !sources.contains_key(&key) {
            sources.retain(|_, source| Arc::strong_count(source) > 1 || *source.charged_until.lock() > now);
            if sources.len() >= LOGIN_ADDRESSES_MAX {
                key = None;
            }
        }
        let new = || SourceAddress { queue: Arc::default(), charged_until: now.into(), failed: Mutex::default() };
        Arc::clone(sources.entry(key).or_insert_with(|| Arc::new(new())))
    }
}

impl SourceAddress {
    /// Waits for a permit, and charges the attempt to this address. `None`: this attempt has failed before, so the
    /// password is wrong and need not be checked.
    ///
    /// # Errors
    /// `Overloaded` if the address has used up its allowance, and regains none within [`LOGIN_FAILURE_INTERVAL`];
    /// `DeadlineExceeded`.
    pub(super) async fn admit(
        self: &Arc<Self>,
        attempt: LoginFingerprint,
        deadline: Deadline,
    ) -> Result<Option<AttemptPermit>, EngineError> {
        let has_failed = || self.failed.lock().contains(&attempt);
        if has_failed() {
            return Ok(None);
        }
        let latest_start = deadline.min(Instant::now() + LOGIN_FAILURE_INTERVAL);
        let Ok(first_in_queue) = tokio::time::timeout_at(deadline, Arc::clone(&self.queue).lock_owned()).await else {
            return Err(if self.throttled_until().is_some() {
                EngineError::login_throttled()
            } else {
                deadline_exceeded(WAITING_IN_QUEUE)
            });
        };
        if has_failed() {
            return Ok(None);
        }
        match self.throttled_until() {
            Some(until) if until > latest_start => return Err(EngineError::login_throttled()),
            Some(until) => tokio::time::sleep_until(until).await,
            None => {}
        }
        let mut charged_until = self.charged_until.lock();
        *charged_until = Instant::now().max(*charged_until) + LOGIN_FAILURE_INTERVAL;
        Ok(Some(AttemptPermit { source: Arc::clone(self), attempt, _first_in_queue: first_in_queue }))
    }

    /// When the next attempt may begin; `None`: now.
    pub(super) fn throttled_until(&self) -> Option<Instant> {
        // The bucket has room for one more attempt once its charge has drained to this duration.
        let charge_max = LOGIN_FAILURE_INTERVAL * u32::try_from(LOGIN_FAILURES_PER_ADDRESS_MAX - 1).unwrap_or(0);
        self.charged_until.lock().checked_sub(charge_max).filter(|until| *until > Instant::now())
    }
}

impl AttemptPermit {
    pub(super) fn succeeded(self) {
        *self.source.charged_until.lock() -= LOGIN_FAILURE_INTERVAL;
    }

    /// Keeps the charge, and remembers the attempt so that a retry of it is not charged again.
    pub(super) fn failed(self) {
        let mut failed = self.source.failed.lock();
        if failed.len() >= REMEMBERED_FAILURES_MAX {
            failed.pop_front();
        }
        failed.push_back(self.attempt);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Outcome {
        /// The attempt was admitted, and its password was checked.
        Checked,
        /// The same attempt has failed before, so it was rejected without a check.
        Remembered,
        Throttled,
    }

    async fn attempt(throttle: &LoginThrottle, address: &str, guess: usize, is_correct: bool) -> Outcome {
        let source = throttle.source(Some(address.parse().unwrap()));
        let fingerprint = crate::engine::auth::caller::sha256(&guess.to_le_bytes());
        match source.admit(fingerprint, Instant::now() + Duration::from_secs(60)).await {
            Ok(Some(permit)) if is_correct => permit.succeeded(),
            Ok(Some(permit)) => permit.failed(),
            Ok(None) => return Outcome::Remembered,
            Err(_) => return Outcome::Throttled,
        }
        Outcome::Checked
    }

    fn count(seen: &[Outcome], wanted: Outcome) -> usize {
        seen.iter().filter(|seen| **seen == wanted).count()
    }

    #[tokio::test(start_paused = true)]
    async fn correct_guess_is_throttled_like_wrong_guesses() {
        let throttle = LoginThrottle::default();
        let seen = join_all((0..1000).map(|guess| attempt(&throttle, "192.0.2.1", guess, guess == 500))).await;
        assert_eq!(count(&seen, Outcome::Checked), LOGIN_FAILURES_PER_ADDRESS_MAX + 1);
        assert_eq!(seen[500], Outcome::Throttled);

        let before = Instant::now();
        assert_eq!(attempt(&throttle, "192.0.2.2", 500, true).await, Outcome::Checked);
        assert_eq!(Instant::now(), before, "another address does not wait");
        for guess in 1000..1020 {
            assert_eq!(attempt(&throttle, "192.0.2.1", guess, false).await, Outcome::Checked);
        }
        assert_eq!(before.elapsed(), LOGIN_FAILURE_INTERVAL * 20);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_wrong_password_is_checked_once_and_throttles_no_login() {
        let (throttle, before) = (LoginThrottle::default(), Instant::now());
        let seen = join_all((0..4000).map(|client| attempt(&throttle, "192.0.2.1", client % 2, client % 2 == 0))).await;
        assert_eq!((count(&seen, Outcome::Checked), count(&seen, Outcome::Remembered)), (2001, 1999));
        assert_eq!(Instant::now(), before);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_attempt_counts_as_failure() {
        let source = LoginThrottle::default().source(None);
        for _ in 0..LOGIN_FAILURES_PER_ADDRESS_MAX {
            drop(source.admit([0; 32], Instant::now() + Duration::from_secs(60)).await.unwrap());
        }
        assert!(source.throttled_until().is_some());
    }

    #[tokio::test]
    async fn ipv6_is_grouped_by_prefix_and_mapped_ipv4_by_address() {
        let throttle = LoginThrottle::default();
        let source = |address: &str| throttle.source(Some(address.parse().unwrap()));
        let same = |one, other| Arc::ptr_eq(&source(one), &source(other));
        assert!(same("2001:db8::1", "2001:db8::ffff:0:0:2") && same("192.0.2.1", "::ffff:192.0.2.1"));
        assert!(!same("2001:db8::1", "2001:db8:0:1::1") && !same("::ffff:192.0.2.1", "::ffff:192.0.2.2"));
    }

    #[tokio::test(start_paused = true)]
    async fn address_table_is_bounded_and_evicts_only_expired_entries() {
        let throttle = LoginThrottle::default();
        for network in 0..LOGIN_ADDRESSES_MAX + 5 {
            attempt(&throttle, &format!("2001:db8:0:{network:x}::1"), network, false).await;
        }
        assert_eq!(throttle.sources.lock().len(), LOGIN_ADDRESSES_MAX + 1);
        assert_eq!(attempt(&throttle, "2001:db8::1", 0, false).await, Outcome::Remembered);
        tokio::time::advance(LOGIN_FAILURE_INTERVAL * 10).await;
        attempt(&throttle, "192.0.2.1", 0, true).await;
        assert_eq!(throttle.sources.lock().len(), 1);
    }
}
