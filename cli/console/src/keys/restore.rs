//! Restores an earlier version of a key, by writing its bytes as a new version.

use axum::extract::{Form, Query, State};
use axum::response::Response;
use d_engine_client::{KeyRange, KeyValue, Revision};
use maud::html;
use serde::Deserialize;

use super::history::version_at;
use super::listing::path;
use super::notation::ViewOptions;
use super::value::{block, difference};
use super::write::{Written, confirmation, redirect_to_key, replace, revision_of, undo_hint, writable_key};
use crate::app::App;
use crate::failure::{Failure, notice};
use crate::page::link;

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    key: String,
    /// A revision at which the key had the value to restore.
    from: u64,
    /// The revision of the current value that was shown; 0: the key did not exist.
    #[serde(default)]
    revision: u64,
}

/// A preview of the change.
pub(super) async fn confirm(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    confirm_page(&app, &params, None).await
}

pub(super) async fn restore(State(app): State<App>, Form(params): Form<Params>) -> Result<Response, Failure> {
    let earlier = earlier(&app, &params).await?;
    let problem = "Another client has just changed this key. Nothing was written: check the changes again.";
    match replace(&app.client, &earlier.key, Revision(params.revision), Some(&earlier.value)).await? {
        Written::At(revision) => Ok(redirect_to_key(&params.key, Some(revision))),
        Written::Already => Ok(redirect_to_key(&params.key, None)),
        Written::Conflict(_) => confirm_page(&app, &params, Some(problem)).await,
    }
}

async fn earlier(app: &App, params: &Params) -> Result<KeyValue, Failure> {
    let key = writable_key(app, &params.key)?;
    let earlier = version_at(&app.client, &key, Revision(params.from)).await?;
    earlier.ok_or_else(|| Failure::Request(format!("the key did not exist at revision {}", params.from)))
}

async fn confirm_page(app: &App, params: &Params, problem: Option<&str>) -> Result<Response, Failure> {
    let earlier = earlier(app, params).await?;
    let current = app.client.get(&earlier.key).await?.kv;
    let undo_hint = undo_hint(app, KeyRange::key(&earlier.key)).await;
    let options = ViewOptions::of_key(&earlier.key, &app.message_types);
    let body = html! {
        h1 { "Restore the value of revision " (earlier.mod_revision) "?" }
        p.path { (path(&earlier.key, true)) }
        @if let Some(problem) = problem { (notice(problem)) }
        @match &current {
            Some(current) => {
                p { "Restoring writes a new version, with these changes to the current value:" }
                (difference(&current.value, &earlier.value, &options, &app.message_types))
                (undo_hint)
            }
            None => {
                p {
                    "The key does not exist now. Restoring creates it with this value"
                    @if earlier.lease.is_some() { ", but without the lease or TTL that it had, so it will not expire" } ":"
                }
                (block(&options.render(&earlier.value, &app.message_types)))
            }
        }
        form.actions action="key-restore" method="post" {
            input type="hidden" name="key" value=(params.key);
            input type="hidden" name="from" value=(params.from);
            input type="hidden" name="revision" value=(revision_of(current.as_ref()));
            button.main { "Restore" }
            a.button href=(link("key", &[("key", &params.key)])) { "Cancel" }
        }
    };
    Ok(confirmation(app, &format!("Restore {}", params.key), problem.is_some(), &body))
}
