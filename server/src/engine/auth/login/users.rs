//! Changes and lists users and roles. The member that receives a new password hashes it, so the log never has one in
//! clear text.

use d_engine_proto::v1::{self, access_change::Change, command::Command, password::Form};

use super::hash;
use crate::engine::write::OnFollower;
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{AccessError, RequiredPermission};

impl Engine {
    /// Changes users, roles, or whether authentication is enabled.
    pub(crate) async fn change_auth(
        &self,
        request: v1::ChangeAccessRequest,
        deadline: Deadline,
    ) -> Result<v1::ChangeAccessResponse, EngineError> {
        let change = self.prepare_change(request.change.unwrap_or_default(), deadline).await;
        // Only a failure to prepare the change is audited here. Once the command is proposed, the write path audits it.
        let change = change.inspect_err(|error| self.audit_permission_check("Access/Change", None, Err(error)))?;
        let (header, _) = self.propose(Command::Access(change), OnFollower::ForwardAndRetry, deadline).await?;
        Ok(v1::ChangeAccessResponse { header })
    }

    async fn prepare_change(
        &self,
        mut change: v1::AccessChange,
        deadline: Deadline,
    ) -> Result<v1::AccessChange, EngineError> {
        if change.change == Some(Change::SetMode(v1::AccessMode::Off.into())) {
            self.check_caller_outlasts_auth(deadline).await?;
        }
        if let Some(Change::SetPassword(v1::UserPassword { user, .. }) | Change::DeleteUser(user)) = &change.change {
            // The leader could otherwise overwrite this change with the restored password.
            self.wait_until_password_is_salted(user, deadline).await?;
        }
        if let Some(Change::AddUser(user) | Change::SetPassword(user)) = &mut change.change
            && let Some(password) = &mut user.password
        {
            password.form = Some(Form::Stored(self.hash_to_store(password.form.take(), deadline).await?));
        }
        Ok(change)
    }

    /// Converts a standard bcrypt hash into a password that [`change_auth`](Self::change_auth) accepts.
    pub(crate) fn password_from_bcrypt(hash: &str) -> Result<v1::Password, EngineError> {
        Ok(v1::Password { form: Some(Form::Stored(hash::from_bcrypt(hash)?)) })
    }

    /// As [`password_from_bcrypt`](Self::password_from_bcrypt), but deterministic, so that members that are restored
    /// separately from an etcd snapshot store the same record. Their first leader [completes it](super::restored).
    pub(crate) fn restored_password_from_bcrypt(hash: &str) -> Result<v1::Password, EngineError> {
        Ok(v1::Password { form: Some(Form::Stored(hash::unsalted_from_bcrypt(hash)?)) })
    }

    /// The hash to store, which is never a legacy one.
    async fn hash_to_store(&self, form: Option<Form>, deadline: Deadline) -> Result<v1::StoredPassword, EngineError> {
        let verifier = &self.inner.password_auth.verifier;
        let text = match form {
            Some(Form::Text(text)) => text,
            Some(Form::Stored(stored)) if hash::is_valid_version_2(&stored) => return Ok(stored),
            Some(Form::Stored(_)) => return Err(EngineError::Refused(AccessError::PasswordHash.into())),
            None => String::new(),
        };
        hash::validate_new_password(&text)?;
        verifier.run_hashing(deadline, move || hash::new(&text)).await?
    }

    /// Lists users and roles: all of them for an administrator, and for other users only their own.
    pub(crate) async fn show_users_and_roles(
        &self,
        request: v1::ShowAccessRequest,
        deadline: Deadline,
    ) -> Result<v1::ShowAccessResponse, EngineError> {
        self.authorize_requirement(RequiredPermission::Authenticated)?;
        self.with_all_permissions().wait_for_read_barrier(deadline).await?;
        let sees_all = match self.authorize_admin() {
            // This member cannot check the caller's permissions yet. The caller may be an administrator, who must not
            // get a partial list, so the request fails.
            Err(error @ EngineError::Unavailable { .. }) => return Err(error),
            permitted => permitted.is_ok(),
        };
        let header = self.header(self.revision());
        self.inner.kv.with_store(|store| {
            let auth_store = store.auth_store();
            let caller = self.caller.as_ref().filter(|_| !sees_all);
            let principal = caller.map(|caller| caller.authenticate(auth_store)).transpose()?;
            let only_user = principal.and_then(|principal| auth_store.user_by_id(principal.0)).map(|user| &**user);
            Ok(v1::ShowAccessResponse { header, ..auth_store.list_users_and_roles(only_user, request.range.as_ref()) })
        })
    }
}
