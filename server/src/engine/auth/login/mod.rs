//! Password authentication, and changes of users.
//!
//! Every login, through any API, is served by the member that receives it, in this order:
//!
//! ```text
//! read barrier ──► throttle ──► verifier (cache, then hash) ──► token
//!      └─ without a quorum, the token is provisional
//! ```

mod expiry;
mod hash;
mod provisional;
mod restored;
mod throttle;
mod token;
mod users;
mod verifier;

use std::sync::Arc;

use d_engine_proto::limits;
use d_engine_proto::v1::{self, AccessMode};
use tokio::time::Instant;

pub(super) use token::Token;

use crate::clock::{milliseconds, unix_time};
use crate::engine::{Deadline, Engine, EngineConfig, EngineError, WAITING_IN_QUEUE, deadline_exceeded};
use crate::limits::{CALL_TIMEOUT_DEFAULT, LOGIN_FAILURE_PAUSE, LOGIN_QUORUM_TIMEOUT};
use expiry::TokenExpiry;
use provisional::AuthFreshness;
use throttle::LoginThrottle;
use verifier::{MatchedPassword, PasswordVerifier};

pub(in crate::engine) struct PasswordAuth {
    throttle: LoginThrottle,
    verifier: PasswordVerifier,
    freshness: Arc<AuthFreshness>,
    expiry: TokenExpiry,
}

impl PasswordAuth {
    pub(in crate::engine) fn new(config: &EngineConfig) -> Self {
        let expiry = TokenExpiry::new(config.token_ttl, config.token_idle_timeout);
        Self {
            throttle: LoginThrottle::default(),
            verifier: PasswordVerifier::new(),
            freshness: Arc::default(),
            expiry,
        }
    }
}

struct VerifiedLogin {
    password: MatchedPassword,
    /// Whether the password was checked without a quorum.
    is_provisional: bool,
}

impl Engine {
    /// Checks a user name and a password, and returns a token.
    pub(crate) async fn login(
        &self,
        request: v1::LoginRequest,
        deadline: Deadline,
    ) -> Result<v1::LoginResponse, EngineError> {
        let verified = self.verify_login(&request, deadline).await;
        self.audit_login(self.user_name_for_log(&request.user), verified.as_ref().map(drop));
        let VerifiedLogin { password: (stored, secret), is_provisional } = verified?;
        Ok(v1::LoginResponse {
            header: self.header(self.revision()),
            token: token::issue(&stored, &secret, is_provisional, milliseconds(unix_time())),
            ttl_ms: self.inner.password_auth.expiry.shortest_lifetime().unwrap_or(0),
            provisional: is_provisional,
        })
    }

    async fn verify_login(&self, request: &v1::LoginRequest, deadline: Deadline) -> Result<VerifiedLogin, EngineError> {
        self.check_running()?;
        self.wait_until_password_is_salted(&request.user, deadline).await?;
        // This member may lag behind, and not know yet that the password was set or revoked. So first try a
        // linearizable read barrier, with a short timeout.
        let timeout = LOGIN_QUORUM_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let has_caught_up = self.wait_for_read_barrier(Instant::now() + timeout).await.is_ok();
        let freshness = &self.inner.password_auth.freshness;
        // The barrier may have failed only because a short deadline cut its timeout, or because the quorum is slow.
        // Neither means that the quorum is lost, so in these cases wait for the barrier until the request's deadline.
        let needs_longer_wait = timeout < LOGIN_QUORUM_TIMEOUT || freshness.quorum_is_slow();
        if !has_caught_up && needs_longer_wait && self.inner.consensus.leader().is_some() {
            let began = Instant::now();
            self.wait_for_read_barrier(deadline).await?;
            freshness.record_passed_barrier(began);
        } else if !has_caught_up {
            // No quorum has responded, so check the password against this member's own state.
            match self.check_password(request, deadline).await {
                Ok(Some(password)) => {
                    // The password may be revoked already, so this member must pass a new barrier before the token may
                    // read keys.
                    freshness.invalidate();
                    return Ok(VerifiedLogin { password, is_provisional: true });
                }
                // The error is not `LoginFailed`, on which clients give up, because another member may know a newer
                // password.
                Ok(None) if self.inner.consensus.leader().is_none() => {
                    return Err(EngineError::password_unconfirmed(self.inner.consensus.node_id()));
                }
                // This member sees a wrong password, or that authentication is disabled. Either may be stale, so catch
                // up, and check again below.
                Ok(None) | Err(EngineError::UsersOff) => self.wait_for_read_barrier(deadline).await?,
                Err(error) => return Err(error),
            }
        }
        let Some(password) = self.check_password(request, deadline).await? else {
            tokio::time::sleep(LOGIN_FAILURE_PAUSE).await;
            return Err(EngineError::LoginFailed);
        };
        Ok(VerifiedLogin { password, is_provisional: false })
    }

    /// Checks a password against this member's state, if the throttle allows the attempt. Returns the stored password
    /// that matched and its token secret, or `None` if the user name or the password is wrong.
    async fn check_password(
        &self,
        request: &v1::LoginRequest,
        deadline: Deadline,
    ) -> Result<Option<MatchedPassword>, EngineError> {
        let v1::LoginRequest { user, password } = request;
        // `candidates` are the user's valid password hashes. The outer `None`: authentication is disabled. The inner
        // one: no such user.
        let candidates = self.inner.kv.with_store(|store| {
            let auth_store = store.auth_store();
            (auth_store.mode() != AccessMode::Off).then(|| auth_store.user(user).map(|user| user.passwords.clone()))
        });
        let candidates = candidates.ok_or(EngineError::UsersOff)?;
        let reason = match &candidates {
            _ if password.is_empty() => "the password is empty",
            None => "unknown user",
            Some(candidates) if candidates.is_empty() => "the user has no password",
            Some(_) => "wrong password",
        };
        let candidates = candidates.unwrap_or_default();

        let PasswordAuth { throttle, verifier, .. } = &self.inner.password_auth;
        let address = self.caller.as_ref().and_then(|caller| caller.address());
        let (address_throttle, attempt) = (throttle.source(address), verifier.fingerprint(user, password, &candidates));
        // There is no permit if the same attempt has already failed from this address: the password is then known to be
        // wrong, and is not checked again.
        let Some(permit) = address_throttle.admit(attempt, deadline).await? else { return Ok(None) };
        let (engine, user, password) = (self.clone(), self.user_name_for_log(user).to_owned(), password.clone());
        // The throttle counts an attempt as failed until it is known to have succeeded. So the check runs in its own
        // task, with its own deadline, and finishes even if the client stops waiting. Otherwise a correct password that
        // took too long would count as a wrong one.
        let checking = tokio::spawn(async move {
            let deadline = deadline.max(Instant::now() + CALL_TIMEOUT_DEFAULT);
            let found = engine.inner.password_auth.verifier.verify(attempt, &password, candidates, deadline).await?;
            if found.is_some() {
                permit.succeeded();
            } else {
                permit.failed();
                let throttled = address_throttle.throttled_until().is_some();
                tracing::warn!(?user, ?address, reason, throttled, "authentication failed");
            }
            Ok(found)
        });
        let checked =
            tokio::time::timeout_at(deadline, checking).await.map_err(|_| deadline_exceeded(WAITING_IN_QUEUE))?;
        checked.map_err(|_| EngineError::Stopped)?
    }

    /// The user name for logs. An unknown name is truncated, because it may be `name:password`, the form that
    /// `etcdctl --user` takes, or may have any length.
    fn user_name_for_log<'a>(&self, user: &'a str) -> &'a str {
        if self.inner.kv.with_store(|store| store.auth_store().user(user).is_some()) {
            return user;
        }
        let is_end =
            |(index, character): &(usize, char)| *character == ':' || *index as u64 >= limits::USER_NAME_BYTES_MAX;
        user.char_indices().find(is_end).map_or(user, |(end, _)| &user[..end])
    }
}
