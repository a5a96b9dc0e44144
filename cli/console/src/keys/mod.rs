//! The pages for keys: listings by folder or flat, single keys, their history, and the forms that change keys.

mod changes;
mod counter;
mod delete;
mod edit;
mod edit_format;
mod folder_history;
mod history;
mod json;
mod key;
mod listing;
mod notation;
mod point_in_time;
mod restore;
mod rollback;
mod scan;
mod value;
mod versions;
mod write;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};

use crate::app::App;

/// A value may have 1.5 MiB, and a form needs up to six characters for a byte: a line feed becomes `%0D%0A`.
const FORM_BYTES_MAX: usize = 10 << 20;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/keys", get(listing::page))
        .route("/keys-live", get(listing::live))
        .route("/keys-delete", get(delete::confirm_folder).post(delete::folder))
        .route("/keys-history", get(folder_history::page))
        .route("/keys-rollback", get(rollback::confirm).post(rollback::roll_back))
        .route("/key", get(key::page))
        .route("/key-live", get(key::live))
        .route("/key-value", get(key::download))
        .route("/key-new", get(edit::new))
        .route("/key-edit", get(edit::edit))
        .route("/key-meanwhile", get(edit::watch_conflicts))
        .route("/key-save", post(edit::save).layer(DefaultBodyLimit::max(FORM_BYTES_MAX)))
        .route("/key-increment", post(counter::increment))
        .route("/key-restore", get(restore::confirm).post(restore::restore))
        .route("/key-delete", get(delete::confirm_key).post(delete::key))
}
