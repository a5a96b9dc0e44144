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

/// A token's password ID and issue time.
type TokenId = (u64, u64);

/// The TTL and the idle timeout of tokens; 0: none. All times are in milliseconds.
pub(super) struct TokenExpiry {
    ttl: u64,
    idle_timeout: u64,
    /// The time at which each token was last used on this member, in two generations: the newer map, then the older
    /// one.
    last_used: Mutex<[BTreeMap<TokenId, u64>; 2]>,
}

impl TokenExpiry {
    pub(super) fn new(ttl: Duration, idle_timeout: Duration) -> Self {
        let [ttl, idle_timeout] = [ttl, idle_timeout].map(milliseconds);
        Self { ttl, idle_timeout, last_used: Mutex::default() }
    }

    /// For how long a new token is valid even on a member that does not see it meanwhile; `None`: for ever.
    pub(super) fn shortest_lifetime(&self) -> Option<u64> {
        [self.ttl, self.idle_timeout].into_iter().filter(|limit| *limit > 0).min()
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
        self.inner.password_auth.expiry.shortest_lifetime().is_some()
            && Token::parse(text).is_some_and(|token| !self.check_expiry_and_record_use(&token))
    }

    /// Counts a request on an open stream as a use of the caller's token. A token that has expired stays expired.
    pub(crate) fn record_token_use(&self) {
        if let Some(token) = self.caller.as_ref().and_then(|caller| caller.token()) {
            self.check_expiry_and_record_use(token);
        }
    }

    /// Returns whether the token is still unexpired, and if so counts this as a use of the token.
    fn check_expiry_and_record_use(&self, token: &Token) -> bool {
        let (expiry, now) = (&self.inner.password_auth.expiry, milliseconds(unix_time()));
        let matches_password = || self.inner.kv.with_store(|store| token.matches_stored_password(store.auth_store()));
        expiry.check_and_record_use((token.password_id, token.issued_ms), now, matches_password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortest_lifetime_is_the_lower_of_the_limits_that_are_set() {
        let shortest = |(ttl, idle)| TokenExpiry::new(Duration::from_millis(ttl), Duration::from_millis(idle));
        let lifetimes = [(0, 0), (9, 0), (0, 5), (9, 5)].map(|limits| shortest(limits).shortest_lifetime());
        assert_eq!(lifetimes, [None, Some(9), Some(5), Some(5)]);
    }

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
