//! Verifies passwords with bcrypt, on the member that receives a login.
//!
//! A login is checked against `candidates`: the user's valid stored passwords, of which there are two during a
//! rotation.
//!
//! bcrypt is slow on purpose, so it runs on blocking threads, on at most half of the cores. Thousands of clients may
//! reconnect at once, so successful logins are cached. The cache holds no password, only a `LoginFingerprint`, under a
//! random key that stays in memory.

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::rand::SystemRandom;
use d_engine_proto::limits;
use d_engine_proto::v1::StoredPassword;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::hash::{self, TokenSecret};
use super::throttle::LoginFingerprint;
use crate::engine::{Deadline, EngineError, WAITING_IN_QUEUE, deadline_exceeded};
use crate::limits::LOGINS_WAITING_MAX;

pub(super) struct PasswordVerifier {
    /// Bounds the cores that hash passwords.
    cpu_slots: Arc<Semaphore>,
    /// Bounds the hashing jobs that are queued or running.
    queue_slots: Semaphore,
    cache: Arc<Mutex<Cache>>,
    key: hmac::Key,
}

/// Maps a password ID to the fingerprint of the login attempt that matched that password, and to the token secret.
type Cache = HashMap<u64, (LoginFingerprint, TokenSecret)>;

pub(super) type MatchedPassword = (StoredPassword, TokenSecret);

impl PasswordVerifier {
    pub(super) fn new() -> Self {
        let cores = if cfg!(simulation) { 2 } else { std::thread::available_parallelism().map_or(1, usize::from) };
        // If the system provides no random numbers, an empty key is enough: fingerprints never leave this process.
        let key = hmac::Key::generate(HMAC_SHA256, &SystemRandom::new());
        Self {
            cpu_slots: Arc::new(Semaphore::new(cores.div_ceil(2))),
            queue_slots: Semaphore::new(LOGINS_WAITING_MAX),
            cache: Arc::default(),
            key: key.unwrap_or_else(|_| hmac::Key::new(HMAC_SHA256, &[])),
        }
    }

    /// Identifies a login attempt. The password IDs are included because a password that is wrong now may be right
    /// after a password change.
    pub(super) fn fingerprint(&self, user: &str, password: &str, candidates: &[StoredPassword]) -> LoginFingerprint {
        let mut context = hmac::Context::with_key(&self.key);
        for text in [user, password] {
            context.update(&text.len().to_le_bytes());
            context.update(text.as_bytes());
        }
        for candidate in candidates {
            context.update(&candidate.number.to_le_bytes());
        }
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(context.sign().as_ref());
        fingerprint
    }

    /// The first of the candidates that the password matches.
    pub(super) async fn verify(
        &self,
        fingerprint: LoginFingerprint,
        password: &str,
        candidates: Vec<StoredPassword>,
        deadline: Deadline,
    ) -> Result<Option<MatchedPassword>, EngineError> {
        if let Some(found) = cached(&self.cache.lock(), &candidates, fingerprint) {
            return Ok(Some(found));
        }
        // A password that could never have been set matches nothing.
        if hash::validate_new_password(password).is_err() {
            return Ok(None);
        }
        let (password, cache) = (password.to_owned(), Arc::clone(&self.cache));
        let verify = move || {
            // Many clients of a user may reconnect together: the first one does the work for all, even if it has
            // stopped waiting in the meantime.
            if let Some(found) = cached(&cache.lock(), &candidates, fingerprint) {
                return Some(found);
            }
            // Take as long as a real check, so that the response time does not reveal which users exist.
            if candidates.is_empty() {
                hash::verify_dummy(&password);
            }
            let matching = |stored: StoredPassword| hash::verify(&password, &stored).map(|secret| (stored, secret));
            let (stored, secret) = candidates.into_iter().find_map(matching)?;
            let mut cache = cache.lock();
            // Entries of replaced passwords are never removed individually, so empty the cache to bound its size.
            if cache.len() as u64 >= limits::USERS_MAX {
                cache.clear();
            }
            cache.insert(stored.number, (fingerprint, secret));
            Some((stored, secret))
        };
        self.run_hashing(deadline, verify).await
    }

    /// Runs CPU-heavy password hashing on a blocking thread, within the limits on concurrency and queue length.
    pub(super) async fn run_hashing<T: Send + 'static>(
        &self,
        deadline: Deadline,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, EngineError> {
        let Ok(_queue_slot) = self.queue_slots.try_acquire() else {
            return Err(EngineError::login_overloaded());
        };
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, Arc::clone(&self.cpu_slots).acquire_owned()).await
        else {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        };
        let done = crate::work::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|_| EngineError::Stopped)
    }
}

fn cached(cache: &Cache, candidates: &[StoredPassword], fingerprint: LoginFingerprint) -> Option<MatchedPassword> {
    candidates.iter().find_map(|candidate| {
        let (_, secret) = cache.get(&candidate.number).filter(|(matched, _)| *matched == fingerprint)?;
        Some((candidate.clone(), *secret))
    })
}
