//! Expires the tokens that clients get by logging in with a password. A token expires a TTL after its *issue time*,
//! which it carries, or after an idle timeout without use. This member's wall clock measures both.
//!
//! This file checks only expiry; whether a token authenticates a user is checked elsewhere. Expiry is checked when a
//! request or a stream begins. An open stream outlives its token: etcd's clients would otherwise lose their watches and
//! leases.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::Token;
use crate::clock::{milliseconds, unix_time};
use crate::engine::Engine;

/// The last use of at least this many tokens is remembered. Once that many are recorded, they become the older
/// generation, and the previous older generation is evicted. The idle time of an evicted token counts from its issue
/// time, so eviction can only make a token expire earlier.
const TOKENS_PER_GENERATION: usize = 32_768;

/// Identifies a token by its password ID (the unique ID of the stored password for which the token was
/// issued) and its issue time.
type TokenId = (u64, u64);

/// The TTL and the idle timeout of tokens; 0: none. All times are in milliseconds.
pub(super) struct TokenExpiry {
    ttl: u64,
    idle_timeout: u64,
    /// When this member started.
    start_time: u64,
    /// The time at which each token was last used on this member, in two generations: the newer map, then the older
    /// one.
    last_used: Mutex<[BTreeMap<TokenId, u64>; 2]>,
}

impl TokenExpiry {
    pub(super) fn new(ttl: Duration, idle_timeout: Duration) -> Self {
        let [ttl, idle_timeout] = [ttl, idle_timeout].map(milliseconds);
        let expiry = Self { ttl, idle_timeout, start_time: 0, last_used: Mutex::default() };
        Self { start_time: expiry.now().unwrap_or(0), ..expiry }
    }

    /// The current Unix time; `None` if neither a TTL nor an idle timeout is configured, so that tokens never expire.
    pub(super) fn now(&self) -> Option<u64> {
        (self.ttl > 0 || self.idle_timeout > 0).then(|| milliseconds(unix_time()))
    }

    /// Whether a token without an issue time is still unexpired at `now`. A member that has neither a TTL nor an idle
    /// timeout issues such tokens. The token's age is counted from this member's start. It is not rejected at once:
    /// during the rolling restart that first sets a TTL or an idle timeout, the other members still issue such tokens,
    /// so a new login would not help the client.
    fn is_unexpired_without_issue_time(&self, now: u64) -> bool {
        [self.ttl, self.idle_timeout]
            .into_iter()
            .all(|limit| limit == 0 || now.saturating_sub(self.start_time) <= limit)
    }

    /// Whether a token is still unexpired at `now`. If it is, and it matches a stored password, records `now` as its
    /// last use, which restarts its idle timeout. The use of a forged or revoked token is not recorded.
    fn check_and_record_use(
        &self,
        id @ (_, issue_time): TokenId,
        now: u64,
        matches_password: impl FnOnce() -> bool,
    ) -> bool {
        if self.ttl > 0 && now.saturating_sub(issue_time) > self.ttl {
            return false;
        }
        if self.idle_timeout == 0 {
            return true;
        }
        let matches_password = matches_password();
        let mut last_used = self.last_used.lock();
        let last_use = last_used
            .iter()
            .find_map(|generation| generation.get(&id))
            .map_or(issue_time, |time| issue_time.max(*time));
        let is_unexpired = now.saturating_sub(last_use) <= self.idle_timeout;
        if is_unexpired && matches_password {
            if last_used[0].len() >= TOKENS_PER_GENERATION {
                last_used[1] = std::mem::take(&mut last_used[0]);
            }
            last_used[0].insert(id, now);
        }
        is_unexpired
    }
}

impl Engine {
    /// Whether `text` is a token from a login with a password, and has expired. Counts as a use of the token.
    pub(crate) fn has_token_expired(&self, text: &str) -> bool {
        let Some(now) = self.inner.password_auth.expiry.now() else { return false };
        Token::parse(text).is_some_and(|token| !self.check_expiry_and_record_use(&token, now))
    }

    /// Counts a request on an open stream as a use of the caller's token. A token that has expired stays expired.
    pub(crate) fn record_token_use(&self) {
        // `caller` is `None` for the node itself, another member or the embedding application, which need no token.
        if let Some(token) = self.caller.as_ref().and_then(|caller| caller.token())
            && let Some(now) = self.inner.password_auth.expiry.now()
        {
            self.check_expiry_and_record_use(token, now);
        }
    }

    /// Returns whether the token is still unexpired at `now`, and if so counts this as a use of the token.
    fn check_expiry_and_record_use(&self, token: &Token, now: u64) -> bool {
        let expiry = &self.inner.password_auth.expiry;
        // `store.auth_store()` is the replicated table of users, with their password hashes, and roles.
        let matches_password = || self.inner.kv.with_store(|store| token.matches_stored_password(store.auth_store()));
        match token.issued_ms {
            Some(issue_time) => expiry.check_and_record_use((token.password_id, issue_time), now, matches_password),
            None => expiry.is_unexpired_without_issue_time(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_use_resets_idle_timeout_but_not_ttl() {
        let expiry = TokenExpiry::new(Duration::from_millis(25), Duration::from_millis(10));
        // The TTL is 25 ms and the idle timeout 10 ms. All tokens were issued at 100 ms; the third matches no stored
        // password.
        assert_eq!(
            [110, 120, 125, 126].map(|now| expiry.check_and_record_use((1, 100), now, || true)),
            [true, true, true, false]
        );
        assert_eq!(
            [105, 116, 117].map(|now| expiry.check_and_record_use((2, 100), now, || true)),
            [true, false, false]
        );
        assert_eq!([110, 111].map(|now| expiry.check_and_record_use((3, 100), now, || false)), [true, false]);
    }
}
