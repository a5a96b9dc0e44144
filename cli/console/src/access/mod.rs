//! Users and roles: the console's own user, the keys that this user may read, and a page that lists all users and
//! roles.

mod readable;
mod users;

use axum::Router;
use axum::routing::get;
use d_engine_client::Error;
use d_engine_proto::v1::{AccessMode, ShowAccessResponse};

use crate::app::App;
pub(crate) use readable::ReadableRanges;
pub(crate) use users::describe;

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/users", get(users::page))
}

/// Reads the users and roles that the console's user may see, and learns the user's name if it is not known yet.
pub(crate) async fn read(app: &App) -> Result<ShowAccessResponse, Error> {
    let access = app.client.access(None).await?;
    // With a client certificate, only the server knows the user's name. It shows every user except root only their own
    // entry.
    if let (AccessMode::On, [only]) = (access.mode(), &access.users[..]) {
        app.revealed_user.get_or_init(|| only.name.clone());
    }
    Ok(access)
}
