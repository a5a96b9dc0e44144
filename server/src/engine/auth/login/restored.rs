//! Gives the passwords from an etcd snapshot their token salts.
//!
//! A token is derived from the password's bcrypt hash and a salt. The snapshot has the hash, so the salt must be random.
//! But the members are restored separately, and must arrive at the same state. So a restore stores each password
//! *unsalted*, which matches nothing, and the first leader sets it again with a random salt, as an ordinary password
//! change. Until then, logins and password changes of that user wait.

use std::sync::Arc;

use d_engine_proto::v1::{self, access_change::Change, command::Command};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::hash;
use crate::consensus::Role;
use crate::engine::write::OnFollower;
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::{CALL_TIMEOUT_MAX, FORWARD_RETRY_PAUSE};

const CHANGES_IN_FLIGHT_MAX: usize = 64;

impl Engine {
    /// If there are unsalted passwords, starts the task that salts them whenever this member leads, until none is left.
    pub(in crate::engine) fn start_salting_restored_passwords(&self) {
        if self.users_with_unsalted_password().is_empty() {
            return;
        }
        let engine = self.with_all_permissions();
        let task = async move {
            while !engine.users_with_unsalted_password().is_empty() {
                if engine.consensus().role() == Role::Leader
                    && let Err(error) = engine.salt_passwords().await
                {
                    tracing::warn!(%error, "cannot activate the passwords that were restored from etcd; retrying");
                }
                tokio::time::sleep(FORWARD_RETRY_PAUSE).await;
            }
        };
        self.inner.tasks.lock().spawn(self.inner.consensus.fatal_error().guard("the salting of passwords", task));
    }

    async fn salt_passwords(&self) -> Result<(), EngineError> {
        let deadline = Instant::now() + CALL_TIMEOUT_MAX;
        // An earlier leader may have salted a password, and its user may have changed it since.
        self.wait_for_read_barrier(deadline).await?;
        let users = stream::iter(self.users_with_unsalted_password()).map(Ok);
        users.try_for_each_concurrent(CHANGES_IN_FLIGHT_MAX, |user| self.salt_password(user, deadline)).await
    }

    async fn salt_password(&self, user: Arc<str>, deadline: Deadline) -> Result<(), EngineError> {
        let Some(hash) = self.unsalted_bcrypt_of(&user) else { return Ok(()) };
        let password = Some(Self::password_from_bcrypt(&hash)?);
        let change = Change::SetPassword(v1::UserPassword { user: user.to_string(), password, keep_old: false });
        // Never forwarded: only the leader's state is known to be current.
        let command = Command::Access(v1::AccessChange { change: Some(change) });
        self.propose(command, OnFollower::Redirect, deadline).await.map(drop)
    }

    /// Returns at once, unless this user's password was restored from etcd and no leader has salted it yet.
    pub(super) async fn wait_until_password_is_salted(
        &self,
        user: &str,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        let mut changes = self.inner.kv.subscribe_to_permission_changes();
        while self.unsalted_bcrypt_of(user).is_some() {
            if !matches!(tokio::time::timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
                return Err(self.unavailable(
                    "passwords that were restored from etcd work only once the cluster has had a leader: start a \
                     quorum of its members",
                ));
            }
        }
        Ok(())
    }

    fn unsalted_bcrypt_of(&self, user: &str) -> Option<String> {
        self.inner.kv.with_store(|store| {
            store.auth_store().user(user)?.passwords.iter().find_map(hash::unsalted_bcrypt).map(str::to_owned)
        })
    }

    fn users_with_unsalted_password(&self) -> Vec<Arc<str>> {
        self.inner.kv.with_store(|store| {
            let is_unsalted = |password: &v1::StoredPassword| hash::unsalted_bcrypt(password).is_some();
            let users = store.auth_store().users().filter(|user| user.passwords.iter().any(is_unsalted));
            users.map(|user| Arc::clone(&user.name)).collect()
        })
    }
}
