//! Users and roles: the keys that the console's user may read, and a page that lists all users and roles.

mod readable;
mod users;

use axum::Router;
use axum::routing::get;

use crate::app::App;
pub(crate) use readable::ReadableRanges;
pub(crate) use users::describe;

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/users", get(users::page))
}
