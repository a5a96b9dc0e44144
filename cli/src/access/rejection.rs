//! Explains why a change of users or roles was rejected.
//!
//! The server uses etcd's error texts, which etcd's clients compare. They name neither the object nor a remedy.

use d_engine_client::{Error, ErrorKind, Outcome};
use d_engine_proto::v1::{self, access_change::Change};

use crate::failure::Failure;

/// The failure for a rejected `change`. An error that is not one of etcd's stays as it is.
pub(super) fn explain(change: &Change, error: Error) -> Failure {
    let (user, role) = match change {
        Change::AddUser(v1::UserPassword { user, .. })
        | Change::SetPassword(v1::UserPassword { user, .. })
        | Change::DeleteUser(user) => (user.as_str(), ""),
        Change::GiveRole(v1::UserRole { user, role }) | Change::TakeRole(v1::UserRole { user, role }) => {
            (user.as_str(), role.as_str())
        }
        Change::AddRole(role)
        | Change::DeleteRole(role)
        | Change::Grant(v1::RoleGrant { role, .. })
        | Change::Revoke(v1::RoleGrant { role, .. }) => ("", role.as_str()),
        Change::SetMode(_) => ("", ""),
    };
    // A denial names the caller, whose name may contain one of these texts.
    let is_rejected = error.outcome() == Outcome::NotApplied && !error.is_permission_denied();
    let says = |text: &str| is_rejected && error.message().contains(text);
    let (cause, remedy) = if says("role name not found") {
        return no_such_role(role);
    } else if says("user name not found") {
        (format!("user {user} does not exist"), "`d-engine user list` shows the users.")
    } else if says("user name already exists") {
        (format!("user {user} already exists"), "To change it, use `d-engine user passwd` or `user grant-role`.")
    } else if says("role name already exists") {
        (format!("role {role} already exists"), "To change it, use `d-engine role grant-permission`.")
    } else if says("role is not granted to the user") {
        (format!("user {user} does not have the role {role}"), "`d-engine user get` shows a user's roles.")
    } else if says("permission is not granted to the role") {
        (
            format!("role {role} has no permission for exactly this key, prefix or range"),
            "`d-engine role get` shows a role's permissions.",
        )
    } else if says("root user does not exist") {
        ("authentication requires a user named root".to_owned(), "Add it: d-engine user add root --role root")
    } else if says("root user does not have root role") {
        (
            "authentication requires that the user root has the role root".to_owned(),
            "Grant it: d-engine user grant-role root root",
        )
    } else if says("invalid auth management") && !matches!(change, Change::Grant(_)) {
        (
            "while authentication is enabled, the user root and its role root cannot be deleted or revoked".to_owned(),
            "Disable authentication first: d-engine auth disable",
        )
    } else {
        return error.into();
    };
    Failure::Rejected { cause, remedy: remedy.to_owned(), kind: error.kind() }
}

pub(super) fn no_such_role(role: &str) -> Failure {
    Failure::Rejected {
        cause: format!("role {role} does not exist"),
        remedy: "`d-engine role list` shows the roles, and `d-engine role add` adds one.".to_owned(),
        kind: ErrorKind::FailedPrecondition,
    }
}
