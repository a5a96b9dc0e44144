//! The page of users, roles and permissions.

use axum::extract::State;
use d_engine_client::KeyRange;
use d_engine_proto::v1::{AccessMode, Grant, RoleAccess, ShowAccessResponse};
use maud::{Html, html};

use super::readable::range_of;
use crate::app::App;
use crate::failure::Failure;
use crate::page::{Section, columns, key_link, key_text, layout, link, name};

/// The built-in role that has every permission.
const ROOT: &str = "root";

pub(super) async fn page(State(app): State<App>) -> Result<Html, Failure> {
    let access = app.access().await?;
    Ok(layout(&app, "Users", Section::Users, None, &body(&app, &access)))
}

fn body(app: &App, access: &ShowAccessResponse) -> Html {
    let own = access.users.iter().find(|user| app.user() == Some(&user.name));
    let is_limited =
        access.mode() == AccessMode::On && own.is_some_and(|own| !own.roles.iter().any(|role| role == ROOT));
    html! {
        h1 { "Users and roles" }
        p.facts {
            @match access.mode() {
                AccessMode::On => "Authentication is enabled.",
                AccessMode::Off => "Authentication is disabled, so these users and roles have no effect.",
                _ => "Authentication is in dry-run mode: requests that would be denied are logged, and still served.",
            }
            @if is_limited { " Without the root role, you see only your own user and roles." }
        }
        h2 { "Users" }
        table #users .pairs {
            (columns(&["User", "Roles", "Password"]))
            tbody { @for user in &access.users { tr {
                th scope="row" { (name(user.name.as_bytes())) @if own == Some(user) { " " span.tag { "you" } } }
                td data-name="Roles" { (names(user.roles.iter())) }
                td data-name="Password" { @if user.has_password { "set" } @else { span.hint { "none (certificate or JWT only)" } } }
            } } }
        }
        @if access.users.is_empty() { p.hint { "There are no users. Add one with " code { "d-engine user add" } "." } }
        h2 { "Roles" }
        table #roles .pairs {
            (columns(&["Role", "Permissions", "Users"]))
            tbody { @for role in &access.roles { tr {
                th scope="row" { (name(role.name.as_bytes())) }
                td data-name="Permissions" { (permissions(role)) }
                td data-name="Users" {
                    (names(access.users.iter().filter(|user| user.roles.contains(&role.name)).map(|user| &user.name)))
                }
            } } }
        }
        p.hint {
            @if access.roles.is_empty() { "Add a role with " code { "d-engine role add" } ". " }
            "The built-in role " code { (ROOT) } " has every permission."
        }
    }
}

fn names<'a>(names: impl Iterator<Item = &'a String>) -> Html {
    let names: Vec<_> = names.collect();
    html! {
        @if names.is_empty() { span.hint { "none" } }
        @for (number, each) in names.iter().enumerate() { @if number > 0 { ", " } (name(each.as_bytes())) }
    }
}

fn permissions(role: &RoleAccess) -> Html {
    let kind = |grant: &Grant| match (grant.read, grant.write) {
        (true, true) => "read, write",
        (true, false) => "read",
        (false, _) => "write",
    };
    html! {
        @if role.name == ROOT { "all keys, and administration" } @else if role.grants.is_empty() { span.hint { "none" } }
        ul.plain { @for grant in &role.grants { li { span.tag { (kind(grant)) } " " (describe(&range_of(grant))) } } }
    }
}

/// A range in the form in which it was granted: all keys, one key, a prefix, or two bounds.
pub(crate) fn describe(range: &KeyRange) -> Html {
    let (start, end) = (range.start(), range.end());
    html! {
        @if *range == KeyRange::all() {
            "all keys"
        } @else if *range == KeyRange::key(start) {
            "key " code { (key_link(start)) }
        } @else if *range == KeyRange::prefix(start) {
            "prefix " code { a href=(link("keys", &[("prefix", &key_text(start))])) { (name(start)) } }
        } @else {
            "keys"
            @if !start.is_empty() { " from " code { (name(start)) } }
            @if !end.is_empty() { " up to " code { (name(end)) } " (exclusive)" }
        }
    }
}
