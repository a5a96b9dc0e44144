//! Token expiry, based on the login time that a token carries and this member's wall clock.
//!
//! A token is checked when a request or a stream begins. An open stream outlives its token: etcd's clients would
//! otherwise lose their watches and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::Token;
use crate::clock::{milliseconds, unix_time};
use crate::engine::Engine;

/// The last use of at least this many tokens is remembered. Once that many are recorded, they become the older
/// generation, and the previous older generation is evicted. The idle time of an evicted token counts from its login,
/// so eviction can only make a token expire earlier.
const TOKENS_PER_GENERATION: usize = 32_768;

/// The ID of a token's password, and the time of its login.
type TokenId = (u64, u64);

/// The TTL and the idle timeout of tokens; 0: none. All times are in milliseconds.
pub(super) struct TokenExpiry {
    ttl: u64,
    idle_timeout: u64,
    /// When this member started.
    started: u64,
    /// When tokens were last used on this member, the newer generation first.
    uses: Mutex<[BTreeMap<TokenId, u64>; 2]>,
}

impl TokenExpiry {
    pub(super) fn new(ttl: Duration, idle_timeout: Duration) -> Self {
        let [ttl, idle_timeout] = [ttl, idle_timeout].map(milliseconds);
        let expiry = Self { ttl, idle_timeout, started: 0, uses: Mutex::default() };
        Self { started: expiry.now().unwrap_or(0), ..expiry }
    }

    /// The Unix time, if tokens expire.
    pub(super) fn now(&self) -> Option<u64> {
        (self.ttl > 0 || self.idle_timeout > 0).then(|| milliseconds(unix_time()))
    }

    /// Whether a token without an issue time may be used `now`. Its age is counted from this member's start. It is not
    /// rejected at once: during the rolling restart that first sets a TTL or an idle timeout, the other members still
    /// issue such tokens, so a new login would not help the client.
    fn admits_without_issue_time(&self, now: u64) -> bool {
        [self.ttl, self.idle_timeout].into_iter().all(|limit| limit == 0 || now.saturating_sub(self.started) <= limit)
    }

    /// Whether a token may be used `now`. Only the use of a genuine token, one that matches a stored password,
    /// postpones its idle timeout.
    fn admits(&self, id @ (_, issued): TokenId, now: u64, is_genuine: impl FnOnce() -> bool) -> bool {
        if self.ttl > 0 && now.saturating_sub(issued) > self.ttl {
            return false;
        }
        if self.idle_timeout == 0 {
            return true;
        }
        let is_genuine = is_genuine();
        let mut uses = self.uses.lock();
        let last_use = uses.iter().find_map(|generation| generation.get(&id)).map_or(issued, |time| issued.max(*time));
        let is_alive = now.saturating_sub(last_use) <= self.idle_timeout;
        if is_alive && is_genuine {
            if uses[0].len() >= TOKENS_PER_GENERATION {
                uses[1] = std::mem::take(&mut uses[0]);
            }
            uses[0].insert(id, now);
        }
        is_alive
    }
}

impl Engine {
    /// Whether `text` is a token from a login with a password, and has expired. Counts as a use of the token.
    pub(crate) fn has_token_expired(&self, text: &str) -> bool {
        let Some(now) = self.inner.logins.expiry.now() else { return false };
        Token::parse(text).is_some_and(|token| !self.use_token(&token, now))
    }

    /// Counts a request on an open stream as a use of the caller's token. A token that has expired stays expired.
    pub(crate) fn note_token_use(&self) {
        // `caller` is `None` for the node itself, another member or the embedding application, which need no token.
        if let Some(token) = self.caller.as_ref().and_then(|caller| caller.token())
            && let Some(now) = self.inner.logins.expiry.now()
        {
            self.use_token(token, now);
        }
    }

    /// Returns whether the token may be used `now`.
    fn use_token(&self, token: &Token, now: u64) -> bool {
        let expiry = &self.inner.logins.expiry;
        let is_genuine = || self.inner.kv.with_store(|store| token.matches_stored_password(store.access()));
        match token.issued_ms {
            Some(issued) => expiry.admits((token.number, issued), now, is_genuine),
            None => expiry.admits_without_issue_time(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_use_resets_idle_timeout_but_not_ttl() {
        let expiry = TokenExpiry::new(Duration::from_millis(25), Duration::from_millis(10));
        // The TTL is 25 ms and the idle timeout 10 ms. All tokens were issued at 100 ms; the third is not genuine.
        assert_eq!([110, 120, 125, 126].map(|now| expiry.admits((1, 100), now, || true)), [true, true, true, false]);
        assert_eq!([105, 116, 117].map(|now| expiry.admits((2, 100), now, || true)), [true, false, false]);
        assert_eq!([110, 111].map(|now| expiry.admits((3, 100), now, || false)), [true, false]);
    }
}
