//! Authorization on a member that may lag behind the leader.
//!
//! If such a member permits a request, the leader checks it again, under the author that the forwarded request names.
//! If the member would deny a request, or the leader has denied it, the member *catches up* (passes a linearizable read
//! barrier) and checks it again itself. So the caller gets the leader's decision, with the same message and the same
//! audit line on every member, or is told that the member is unavailable.
//!
//! A leader without a valid leader lease may be behind too: it was just elected, or has been deposed. `is_leader()` is
//! true only while that lease is valid.
//!
//! Requests that a member serves from its own state, without a quorum, do not come here: they are authorized against
//! that possibly stale state, as `SECURITY.md` describes.

use d_engine_common::guard;
use d_engine_proto::v1::Consistency;

use super::audit::is_denial;
use crate::engine::availability::confirm_leadership;
use crate::engine::read::read_barrier;
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{Denied, KvError, Principal};

impl Engine {
    /// Whether an error may only mean that this member lacks recent entries. False for the denial of a caller without
    /// credentials: such a caller must not cause load on the cluster, and no new user or role would apply to it.
    fn may_be_stale(&self, error: &EngineError) -> bool {
        let depends_on_state = match error {
            // This member may not have applied the opening of the session yet.
            EngineError::Refused(KvError::SessionExpired { .. }) => true,
            // A new member authorizes nothing until it has received the cluster's data.
            EngineError::Unavailable { .. } => self.is_joining(),
            error => is_denial(error) && self.caller.as_ref().is_none_or(|caller| caller.has_credentials()),
        };
        depends_on_state && !self.is_leader() && guard!("stale-denial")
    }

    /// Returns the result of a request that only the leader serves. On any other member, a denial may be due to stale
    /// permissions, so it is replaced with a redirect to the leader.
    #[inline]
    pub(crate) fn redirect_to_leader_if_denied<T>(&self, result: Result<T, EngineError>) -> Result<T, EngineError> {
        result.map_err(|error| if self.may_be_stale(&error) { self.not_confirmed_leader_error() } else { error })
    }

    /// Runs `attempt`. If it is denied while this member may be behind, catches up and runs it once more.
    pub(in crate::engine) async fn retry_denial_after_catch_up<T, F: Future<Output = Result<T, EngineError>>>(
        &self,
        deadline: Deadline,
        attempt: impl Fn() -> F,
    ) -> Result<T, EngineError> {
        let mut has_caught_up = false;
        loop {
            match attempt().await {
                Err(error) if !has_caught_up && self.may_be_stale(&error) => {}
                done => return done,
            }
            // Boxed, to keep the futures of permitted requests small.
            Box::pin(read_barrier(self.consensus(), Consistency::Linearizable, deadline)).await?;
            has_caught_up = true;
        }
    }

    /// On the leader, denies a forwarded request that the forwarding member permitted by a user's roles, if
    /// authentication has been disabled since. Roles no longer apply then, but the forwarding member's access file
    /// does. The denial, an invalid-token error, makes that member catch up and decide again.
    pub(in crate::engine) async fn deny_if_auth_was_disabled(
        &self,
        author: Principal,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        let is_user_while_auth_disabled = || author.is_user() && !self.inner.kv.checks_permissions();
        if is_user_while_auth_disabled() {
            // Authentication may only seem disabled here: a follower may apply `auth enable` before its leader does.
            Box::pin(self.wait_for_read_barrier(deadline)).await?;
        }
        if is_user_while_auth_disabled() { Err(Denied::Token.into()) } else { Ok(()) }
    }

    /// Runs a check against the latest committed permissions: a member that may be behind catches up first. For
    /// requests that would do work, or change something, before the leader has checked them.
    pub(in crate::engine) async fn authorize_linearizably(
        &self,
        deadline: Deadline,
        check: impl Fn() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        // The leader lease is read first, so that the check sees a state at least as recent.
        let has_leader_lease = self.is_leader();
        match check() {
            Err(error) if !self.may_be_stale(&error) => return Err(error),
            Ok(()) if guard!("current-permissions", has_leader_lease) => return Ok(()),
            _ => {}
        }
        self.wait_for_read_barrier(deadline).await?;
        check()
    }

    /// Authorizes a leader-only request, such as a membership change, that the state machine may never authorize again
    /// because no log entry names its author. This check is the last one, so it must see current permissions.
    ///
    /// A leader without a valid leader lease first has a quorum confirm its leadership. On a follower the request
    /// fails: the follower could otherwise permit it from stale state, win an election, and then serve it.
    pub(in crate::engine) async fn authorize_as_confirmed_leader(
        &self,
        deadline: Deadline,
        check: impl Fn() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        // Always true outside the simulation. Renewals of client leases and membership changes check the leader lease
        // again themselves. When the simulation disables one of those checks, it must find the resulting bug, which
        // `confirm_leadership` below would mask.
        let may_confirm = [guard!("renewal-lease"), guard!("change-lease")] == [true; 2];
        if self.caller.is_some() && !guard!("leader-permissions", self.is_leader()) && may_confirm {
            // A caller who is denied must not cause load on the cluster.
            check()?;
            Box::pin(confirm_leadership(self.consensus(), deadline)).await?;
        }
        check()
    }

    /// As [`authorize_admin`](Self::authorize_admin), against the latest committed permissions.
    pub(crate) async fn authorize_admin_linearizably(&self, deadline: Deadline) -> Result<(), EngineError> {
        self.authorize_linearizably(deadline, || self.authorize_admin()).await
    }
}
