//! Ownership of client sessions, which deduplicate retried writes. A session belongs to the caller that opened it. Any
//! other caller, unless it has all permissions, is told that the session does not exist.
//!
//! The member that receives a request checks the owner, because only that member knows the caller's certificate. It may
//! do so even if it lags: a session never changes its owner, and no ID is reused. The check cannot be part of applying
//! a command, because a stored session may lack its owner on some members, which would then diverge.
//!
//! An owner is one `u64`: a user ID, a hash of a client certificate, `Principal::TRUSTED` if `self.caller` is `None`,
//! or 0 for no owner.

use d_engine_common::guard;
use d_engine_proto::SessionId;
use d_engine_proto::v1::{self, AccessMode, command::Command};

use super::caller::{Caller, sha256};
use crate::engine::{Engine, EngineError};
use crate::state_machine::kv::{AuthStore, KvError, Principal, Store};

/// This bit is set in an owner that stands for a certificate, and never in a user ID.
const CERTIFICATE_BIT: u64 = 1 << 63;

const NO_SESSION: u64 = u64::MAX;

impl Engine {
    /// The owner to record for a session that the caller opens, in [`v1::StoredSession::owner`].
    pub(super) fn session_owner(&self) -> u64 {
        let Some(caller) = &self.caller else { return Principal::TRUSTED.0 };
        let user = self.inner.kv.with_store(|store| user_id(caller, store.auth_store()));
        // A caller with neither a user nor a certificate opens a session without an owner (0).
        user.or_else(|| certificate_owner_id(caller)).unwrap_or(0)
    }

    /// Rejects a command in a session that is not the caller's. `command.author` must already identify the sender.
    pub(super) fn authorize_session_use(&self, store: &Store, command: &mut v1::Command) -> Result<(), EngineError> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let is_from_user = ![0, Principal::TRUSTED.0].contains(&command.author);
        // Ownership matters only if authentication is enabled, or an access file applies.
        //
        // A command from a user is checked even if authentication is not enabled on this member. This member may lag
        // behind a leader that has already enabled it, and the leader does not check owners itself.
        if store.auth_store().mode() != AccessMode::On && !self.has_access_file() && !is_from_user {
            return Ok(());
        }
        let may_use = |session| match store.session_owner(SessionId(session)) {
            // There is no such session. The ID of an ended session may pass, since the state machine rejects it. An ID
            // that has not been assigned yet is rejected here: any caller may get it before the command is applied.
            None => SessionId(session) <= store.state().last_session,
            // The session has no owner: it was opened without credentials, or was stored without its
            // owner. A user may not use it, because a caller with all permissions may have opened it.
            Some(0) => !is_from_user,
            Some(owner) if owner & CERTIFICATE_BIT != 0 => certificate_owner_id(caller) == Some(owner),
            Some(owner) => user_id(caller, store.auth_store()) == Some(owner),
        };
        let session = match &mut command.command {
            Some(Command::SessionClose(close)) if !guard!("session-owner", may_use(close.session)) => {
                // Closing a session that does not exist succeeds, so close a nonexistent ID instead of returning an
                // error.
                close.session = NO_SESSION;
                None
            }
            Some(Command::SessionRenew(renew)) => Some(renew.session),
            _ => command.session.map(|session_call| session_call.session),
        };
        match session.filter(|session| !guard!("session-owner", may_use(*session))) {
            Some(session) => Err(KvError::SessionExpired { session: SessionId(session) }.into()),
            None => Ok(()),
        }
    }
}

/// The caller's user ID, never a password ID, so that a session survives a password change.
fn user_id(caller: &Caller, auth_store: &AuthStore) -> Option<u64> {
    Some(auth_store.user_by_id(caller.authenticate(auth_store).ok()?.0)?.id)
}

/// The owner ID of a certificate: a hash of its names, which a renewal of the certificate does not change. The ID is
/// stored, so every version must compute the same hash.
fn certificate_owner_id(caller: &Caller) -> Option<u64> {
    let identity = caller.certificate.as_ref()?;
    let mut names = Vec::new();
    for name in identity.common_name.iter().chain(&identity.alt_names) {
        names.extend((name.len() as u64).to_be_bytes());
        names.extend(name.as_bytes());
    }
    Some(u64::from_be_bytes(*sha256(&names).first_chunk()?) | CERTIFICATE_BIT)
}
