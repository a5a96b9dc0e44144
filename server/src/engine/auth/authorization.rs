//! Authorization. The permissions of a request are checked here, whichever API it arrives through:
//!
//! | request | when it is checked |
//! | --- | --- |
//! | a read | against the store that is read, because permissions may change while a read waits |
//! | a command | before it is proposed, so that a denied one changes nothing, and by every member when it is applied |
//! | anything else | when it starts |
//!
//! A request that is forwarded is checked by both members, because the forwarding member may not have applied the
//! latest permissions: see [`staleness`](super::staleness).
//!
//! There are two sources of permissions: `tls.access_file` (the *access file*), which grants them to names in client
//! certificates, and the roles of a user. A request is allowed if either source allows all of it. While authentication
//! is disabled, only the access file applies, and a caller on another host is denied unless it has a certificate or the
//! node is insecure. In a dry run, a request that the roles would deny is counted and logged, but allowed.
//!
//! The `authorize_*` methods return the request's *author*, the [`Principal`] that a command carries in the log.

use std::future::ready;
use std::sync::Arc;

use d_engine_common::guard;
use d_engine_proto::LeaseId;
use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::{self, AccessMode, operation::Request};
use tokio::time::Instant;

use super::caller::Caller;
use crate::engine::operation::keys_of;
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::CALL_TIMEOUT_DEFAULT;
use crate::state_machine::kv::{
    AccessesKeys, Denied, KeyAccess, KeyOrRange, KeyPermission, KvError, Principal, RequiredPermission, Store,
    key_accesses_of,
};
use crate::tls::{AccessFilePermissions, HostDenial, PermissionDenied};

impl From<PermissionDenied> for EngineError {
    fn from(PermissionDenied(reason): PermissionDenied) -> Self {
        Self::Forbidden { reason }
    }
}

impl From<Denied> for EngineError {
    fn from(denied: Denied) -> Self {
        Self::Refused(denied.into())
    }
}

impl Engine {
    /// A handle to the same engine that is limited to this caller's permissions. `None`: all permissions.
    pub(crate) fn on_behalf_of(&self, caller: Option<Arc<Caller>>) -> Self {
        let is_member = caller.as_ref().is_some_and(|caller| caller.is_member());
        let (caller, member) = if is_member { (None, caller) } else { (caller, None) };
        Self { inner: Arc::clone(&self.inner), caller, member }
    }

    /// A handle to the same engine with all permissions, for work that the node does on its own behalf.
    pub(crate) fn with_all_permissions(&self) -> Self {
        let no_caller = None;
        self.on_behalf_of(no_caller)
    }

    /// Whether `tls.access_file` applies to the caller.
    pub(in crate::engine) fn has_access_file(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.file_permissions.is_some())
    }

    /// Whether the caller may be denied even while authentication is disabled.
    fn is_restricted_without_auth(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.needs_user || caller.file_permissions.is_some())
    }

    /// Rejects the disabling of authentication if the caller could send no further request afterwards.
    pub(super) async fn check_caller_outlasts_auth(&self, deadline: Deadline) -> Result<(), EngineError> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let is_unlisted = |file: &AccessFilePermissions| !file.allows(RequiredPermission::Authenticated);
        let remedy = if caller.file_permissions.as_ref().is_some_and(is_unlisted) {
            "tls.access_file does not list it; send the request with a certificate that has `admin = true` there, or \
             with a member's certificate"
        } else if caller.needs_user {
            "it is on another host and has no certificate; send the request with a client certificate, or restart the \
             nodes with --insecure first"
        } else {
            return Ok(());
        };
        self.authorize_admin_linearizably(deadline).await?;
        let reason = format!("disabling authentication would lock this client out, because {remedy}");
        Err(EngineError::MembersForbid { reason })
    }

    /// Authorizes the caller under the current authentication mode, and returns the request's author. `by_file` and
    /// `by_user` check whether the access file, or a user's roles, allow the whole operation.
    fn authorize(
        &self,
        store: &Store,
        by_file: impl FnOnce(&AccessFilePermissions) -> Result<(), PermissionDenied>,
        by_user: impl FnOnce(Principal) -> Result<(), Denied>,
    ) -> Result<Principal, EngineError> {
        self.check_has_joined(store)?;
        self.authorize_even_if_joining(store, by_file, by_user)
    }

    /// As [`authorize`](Self::authorize), even on a member that has not received the cluster's users yet.
    fn authorize_even_if_joining(
        &self,
        store: &Store,
        by_file: impl FnOnce(&AccessFilePermissions) -> Result<(), PermissionDenied>,
        by_user: impl FnOnce(Principal) -> Result<(), Denied>,
    ) -> Result<Principal, EngineError> {
        let mode = store.auth_store().mode();
        // Nothing is checked for the node itself (no caller), or for a request that another member has forwarded with
        // the author `TRUSTED`. While authentication is disabled, the author is always `ANONYMOUS`.
        let Some(caller) = self.caller.as_ref().filter(|caller| caller.forwarded_author() != Principal::TRUSTED) else {
            return Ok(if mode == AccessMode::Off { Principal::ANONYMOUS } else { Principal::TRUSTED });
        };
        let file_decision = caller.file_permissions.as_ref().map(by_file);
        if mode == AccessMode::Off && caller.needs_user {
            // A member that has not joined does not know yet whether authentication is enabled.
            self.check_has_joined(store)?;
            HostDenial::Anonymous.log(caller.address());
            return Err(EngineError::host_denied(HostDenial::Anonymous));
        }
        if mode == AccessMode::Off {
            return file_decision.unwrap_or(Ok(())).map(|()| Principal::ANONYMOUS).map_err(EngineError::from);
        }
        if matches!(file_decision, Some(Ok(()))) {
            return Ok(Principal::TRUSTED);
        }
        // A client that has a password, and authenticates only after a denial, is denied even in a dry run, so
        // that it does authenticate and its roles are tested.
        let is_dry_run = mode == AccessMode::Rehearsal && !caller.authenticates_on_denial();
        if is_dry_run && caller.is_forwarded() {
            // The forwarding member has already counted the request for the dry run.
            return Ok(caller.forwarded_author());
        }
        let author = caller.authenticate(store.auth_store()).and_then(|author| by_user(author).map(|()| author));
        match (author, file_decision) {
            (Err(denied), None) if is_dry_run => {
                self.inner.metrics.count_dry_run_denial();
                if self.inner.dry_run_log_limit.should_log() {
                    let (address, by) = (caller.address(), caller.name_and_auth_method(store.auth_store()).1);
                    tracing::warn!(?address, by, reason = %denied, "dry run: this request will be denied once authentication is enabled");
                }
                Ok(Principal::ANONYMOUS)
            }
            // A dry run waives only the roles: a denial by the access file stands.
            (Err(_), Some(Err(forbidden))) if is_dry_run => Err(forbidden.into()),
            (author, _) => author.map_err(EngineError::from),
        }
    }

    /// Authorizes an operation on keys.
    // Inlined, so that a read costs only this comparison while there is no access control.
    #[inline(always)]
    pub(in crate::engine) fn authorize_key_access(
        &self,
        store: &Store,
        operation: &dyn AccessesKeys,
    ) -> Result<Principal, EngineError> {
        if store.auth_store().mode() == AccessMode::Off && !self.is_restricted_without_auth() && self.has_joined(store)
        {
            return Ok(Principal::ANONYMOUS);
        }
        self.authorize_key_access_by_rules(store, operation)
    }

    #[cold]
    fn authorize_key_access_by_rules(
        &self,
        store: &Store,
        operation: &dyn AccessesKeys,
    ) -> Result<Principal, EngineError> {
        let author = self.authorize(
            store,
            |file| check_keys_by_file(file, operation),
            |author| store.authorize_key_accesses(author, operation),
        );
        self.check_provisional_token(author.map_err(unknown_user_as_denial)?, store.auth_store())
    }

    pub(in crate::engine) fn authorize_requirement(
        &self,
        required: RequiredPermission<'_>,
    ) -> Result<Principal, EngineError> {
        self.inner.kv.with_store(|store| {
            let author = self.authorize(
                store,
                |file| check_requirement_by_file(file, store, required),
                |author| store.authorize_requirement(author, required),
            )?;
            self.check_provisional_token(author, store.auth_store())
        })
    }

    /// Checks only that this member can authenticate the caller, or does not need to. Permissions are checked later.
    pub(crate) fn check_credentials(&self) -> Result<(), EngineError> {
        if !self.inner.kv.checks_permissions() && !self.is_restricted_without_auth() {
            return Ok(());
        }
        self.inner.kv.with_store(|store| {
            // The dry run counts the request when its permissions are checked, and must not count it twice.
            if store.auth_store().mode() == AccessMode::Rehearsal && !self.has_access_file() {
                return Ok(());
            }
            let checked_credentials = self.authorize(
                store,
                |file| file.check(RequiredPermission::Authenticated),
                |author| store.authorize_requirement(author, RequiredPermission::Authenticated),
            );
            checked_credentials.map(drop).map_err(unknown_user_as_denial)
        })
    }

    /// As [`check_credentials`](Self::check_credentials), but rejects credentials only once this member has caught up:
    /// the user may have been added a moment ago.
    pub(crate) async fn authenticate(&self) -> Result<(), EngineError> {
        self.retry_denial_after_catch_up(Instant::now() + CALL_TIMEOUT_DEFAULT, || ready(self.check_credentials()))
            .await
    }

    /// As [`authenticate`](Self::authenticate), but only for a caller on another host that has no certificate.
    pub(crate) async fn authenticate_other_host(&self) -> Result<(), EngineError> {
        if self.caller.as_ref().is_some_and(|caller| caller.needs_user) { self.authenticate().await } else { Ok(()) }
    }

    pub(crate) fn authorize_admin(&self) -> Result<(), EngineError> {
        self.authorize_requirement(RequiredPermission::Admin).map(drop)
    }

    /// Authorizes a request that any client may send while authentication is disabled, and any user otherwise. A
    /// provisional token is accepted even before this member has caught up, so that an operator can see the status of
    /// a member without a quorum.
    pub(crate) fn authorize_any_user(&self) -> Result<(), EngineError> {
        let is_off = self.inner.kv.with_store(|store| store.auth_store().mode() == AccessMode::Off);
        let needs_user = self.caller.as_ref().is_some_and(|caller| caller.needs_user);
        let is_served = if is_off { !needs_user } else { self.has_valid_provisional_token() };
        if is_served { Ok(()) } else { self.authorize_diagnostics(RequiredPermission::Authenticated) }
    }

    /// Authorizes a request for the status, the members or the metrics. These explain why a member has not joined, so
    /// such a member serves them according to the permissions that it knows.
    pub(crate) fn authorize_diagnostics(&self, required: RequiredPermission<'_>) -> Result<(), EngineError> {
        self.inner.kv.with_store(|store| {
            let author = self.authorize_even_if_joining(
                store,
                |file| file.check(required),
                |author| store.authorize_requirement(author, required),
            )?;
            self.check_provisional_token(author, store.auth_store()).map(drop)
        })
    }

    /// Authorizes a command and the use of its session, and records the author in the command. A provisional token is
    /// enough, since the author is checked again when the command is applied.
    pub(in crate::engine) fn authorize_command(&self, proposal: &mut v1::Command) -> Result<(), EngineError> {
        if self.inner.kv.checks_permissions() || self.is_restricted_without_auth() {
            self.inner.kv.with_store(|store| {
                if let Some(command) = &proposal.command {
                    proposal.author = self.author_of(store, command)?.0;
                }
                self.authorize_session_use(store, proposal)
            })?;
        }
        if matches!(proposal.command, Some(Command::SessionRegister(_))) {
            proposal.session_owner = self.session_owner();
        }
        Ok(())
    }

    fn author_of(&self, store: &Store, command: &Command) -> Result<Principal, EngineError> {
        let by_file = |file: &AccessFilePermissions| match command {
            Command::LeaseRevoke(v1::LeaseRevokeRequest { lease, .. }) => {
                check_requirement_by_file(file, store, RequiredPermission::Lease(KeyPermission::Write, LeaseId(*lease)))
            }
            command => match key_accesses_of(command) {
                Some(operation) => check_keys_by_file(file, operation),
                None => file.check(RequiredPermission::Admin),
            },
        };
        let author = self.authorize(store, by_file, |author| store.authorize_command(author, Some(command)));
        if key_accesses_of(command).is_some() { author.map_err(unknown_user_as_denial) } else { author }
    }

    /// Checks the author of a command that another member has forwarded, as it will be checked when it is applied:
    /// against the roles, and only if authentication is enabled.
    pub(in crate::engine) fn authorize_forwarded_command(&self, command: &v1::Command) -> Result<(), EngineError> {
        if guard!("forwarded-denial", !self.inner.kv.checks_permissions()) {
            return Ok(());
        }
        Ok(self
            .inner
            .kv
            .with_store(|store| store.authorize_if_auth_enabled(Principal::from(command), command.command.as_ref()))?)
    }

    /// Authorizes an operation that is about to be forwarded to the leader.
    pub(in crate::engine) fn authorize_request(&self, request: &Request) -> Result<Principal, EngineError> {
        match keys_of(request) {
            Some(operation) => self.inner.kv.with_store(|store| self.authorize_key_access(store, operation)),
            None => self.authorize_keyless_request(request),
        }
    }

    /// Authorizes an operation that neither reads nor writes keys.
    pub(in crate::engine) fn authorize_keyless_request(&self, request: &Request) -> Result<Principal, EngineError> {
        match request {
            Request::Login(_) | Request::Cancel(_) => Ok(Principal::ANONYMOUS),
            // Every client may list the members, and see whether they are ready.
            Request::Members(_) | Request::Status(_) => self.authorize_any_user().map(|()| Principal::ANONYMOUS),
            // The parts of the response that the caller may see are checked once the response exists.
            Request::ShowAccess(_) | Request::LeaseTimeToLive(_) => {
                self.authorize_requirement(RequiredPermission::Authenticated)
            }
            // The leases are not known yet, so only the checks that do not depend on them run.
            Request::LeaseList(_) => self.inner.kv.with_store(|store| {
                self.check_provisional_token(self.authorize_lease_list(store, &[])?, store.auth_store())
            }),
            Request::LeaseRenew(v1::LeaseRenewRequest { lease }) => self.authorize_lease_renewal(&[*lease]),
            _ => self.authorize_requirement(RequiredPermission::Admin),
        }
    }

    /// Authorizes the renewal of leases. A user needs the permission to revoke them. Under the access file, any caller
    /// that has an entry in that file may renew any lease.
    pub(in crate::engine) fn authorize_lease_renewal(&self, leases: &[u64]) -> Result<Principal, EngineError> {
        self.inner.kv.with_store(|store| {
            let by_user = |author| {
                store.authorize_requirement(author, RequiredPermission::Authenticated)?;
                leases.iter().try_for_each(|lease| {
                    store
                        .authorize_requirement(author, RequiredPermission::Lease(KeyPermission::Write, LeaseId(*lease)))
                })
            };
            self.authorize(store, |file| file.check(RequiredPermission::Authenticated), by_user)
        })
    }

    /// Authorizes a list of leases. A user needs the permission to read all of their keys.
    pub(in crate::engine) fn authorize_lease_list(
        &self,
        store: &Store,
        leases: &[LeaseId],
    ) -> Result<Principal, EngineError> {
        let by_user = |author| {
            store.authorize_requirement(author, RequiredPermission::Authenticated)?;
            leases.iter().try_for_each(|lease| {
                store.authorize_requirement(author, RequiredPermission::Lease(KeyPermission::Read, *lease))
            })
        };
        self.authorize(store, |file| file.check(RequiredPermission::Admin), by_user)
    }

    /// Authorizes the keys that a response lists. Checking the request would not suffice: the lease may gain keys while
    /// a read waits.
    pub(in crate::engine) fn authorize_lease_keys(
        &self,
        lease: &v1::LeaseTimeToLiveResponse,
    ) -> Result<(), EngineError> {
        if lease.keys.is_empty() || self.caller.is_none() {
            return Ok(());
        }
        let requirements =
            || lease.keys.iter().map(|key| RequiredPermission::Keys(KeyPermission::Read, KeyOrRange::One(key)));
        let message_without_keys = || format!("lease {} has keys that the caller may not read", lease.lease);
        self.inner.kv.with_store(|store| {
            let by_file = |file: &AccessFilePermissions| {
                let reads_all = requirements().all(|required| file.allows(required));
                if reads_all { Ok(()) } else { Err(PermissionDenied(message_without_keys() + " (tls.access_file)")) }
            };
            let by_user = |author| {
                let reads_all = requirements().try_for_each(|required| store.authorize_requirement(author, required));
                reads_all.map_err(|denied| match denied {
                    // A missing permission. Its message is replaced, because it would reveal the key.
                    Denied::Right(_) => Denied::Right(message_without_keys()),
                    denied => denied,
                })
            };
            self.authorize(store, by_file, by_user).map(drop)
        })
    }

    /// If `tls.access_file` decides whether the caller may revoke a lease, returns once this node knows all keys of
    /// that lease. Only this node has the file, so the check is not repeated when the command is applied.
    pub(in crate::engine) async fn catch_up_for_revoke(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        let Command::LeaseRevoke(v1::LeaseRevokeRequest { lease, .. }) = command else { return Ok(()) };
        let Some(file) = self.caller.as_ref().and_then(|caller| caller.file_permissions.as_ref()) else {
            return Ok(());
        };
        // The lease's keys do not matter if the file allows the caller everything, or has no entry for the caller.
        if file.allows(RequiredPermission::Admin) || !file.allows(RequiredPermission::Authenticated) {
            return Ok(());
        }
        Box::pin(self.wait_for_read_barrier(deadline)).await?;
        // Reject a lease ID that has not been granted yet. Another client could be granted that ID before the
        // revocation is applied, and the revocation would then delete that client's keys.
        let lease = LeaseId(*lease);
        if lease > self.inner.kv.with_store(Store::last_lease) {
            return Err(KvError::LeaseNotFound { lease }.into());
        }
        Ok(())
    }
}

/// Reports a certificate that names no user as a missing permission. As in etcd, only requests that need the role
/// `root` report the unknown user.
fn unknown_user_as_denial(error: EngineError) -> EngineError {
    match error {
        EngineError::Refused(KvError::Denied(unknown @ Denied::UnknownUser)) => {
            Denied::Right(unknown.to_string()).into()
        }
        error => error,
    }
}

fn check_keys_by_file(file: &AccessFilePermissions, operation: &dyn AccessesKeys) -> Result<(), PermissionDenied> {
    let mut checked = file.check(RequiredPermission::Authenticated);
    operation.visit_accesses(&mut |access| {
        if checked.is_ok() {
            checked = file.check(match access {
                KeyAccess::Read(keys) => RequiredPermission::Keys(KeyPermission::Read, keys),
                KeyAccess::Put { key, .. } | KeyAccess::Increment { key, .. } => {
                    RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(key))
                }
                KeyAccess::Delete(keys) => RequiredPermission::Keys(KeyPermission::Write, keys),
            });
        }
    });
    checked
}

fn check_requirement_by_file(
    file: &AccessFilePermissions,
    store: &Store,
    required: RequiredPermission<'_>,
) -> Result<(), PermissionDenied> {
    let RequiredPermission::Lease(permission, lease) = required else { return file.check(required) };
    file.check(RequiredPermission::Authenticated)?;
    let allows_all = store.lease(lease).is_none_or(|lease| {
        lease.keys().all(|key| file.allows(RequiredPermission::Keys(permission, KeyOrRange::One(key))))
    });
    // The error names none of the keys.
    let denial =
        || PermissionDenied(format!("lease {lease} has keys that the caller may not {permission} (tls.access_file)"));
    if allows_all { Ok(()) } else { Err(denial()) }
}
