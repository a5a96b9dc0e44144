//! Deletes a key or a folder, after a page that shows what would be deleted.

use axum::extract::{Form, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use d_engine_client::{KeyRange, Revision};
use maud::html;
use serde::Deserialize;

use super::listing::path;
use super::notation::ViewOptions;
use super::scan::folder_of;
use super::value::block;
use super::write::{Written, confirmation, redirect_to_key, replace, undo_hint, writable_key};
use crate::app::App;
use crate::claims::lock_name_of;
use crate::failure::{Failure, notice};
use crate::page::{count, counted, key_link, key_text, link, name};

/// Keys of a folder that are listed, and that are checked for locks.
const LISTED_MAX: usize = 10;
const CHECKED_MAX: u64 = 1000;

const LOCK_WARNING: &str =
    "Deleting a holder's key passes the lock to the next waiter, although the holder may still be working.";

#[derive(Debug, Deserialize)]
pub(super) struct Key {
    key: String,
    /// The revision of the value that was shown.
    #[serde(default)]
    revision: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct Folder {
    prefix: String,
    /// The number of keys that was shown.
    #[serde(default)]
    keys: u64,
    /// The revision at which they were counted.
    #[serde(default)]
    revision: u64,
    /// Whether the user accepts that keys are deleted which were not shown.
    #[serde(default)]
    anyway: bool,
}

pub(super) async fn confirm_key(State(app): State<App>, Query(params): Query<Key>) -> Result<Response, Failure> {
    key_page(&app, &params.key, None).await
}

async fn key_page(app: &App, text: &str, problem: Option<&str>) -> Result<Response, Failure> {
    let key = writable_key(app, text)?;
    let kv = app.client.get(key).await?.kv.ok_or(Failure::NoKey)?;
    let undo_hint = undo_hint(app, KeyRange::key(&kv.key)).await;
    let body = html! {
        h1 { "Delete this key?" }
        p.path { (path(&kv.key, true)) }
        @if let Some(problem) = problem { (notice(problem)) }
        @if let Some(lock) = lock_name_of(&kv) {
            p.notice.attention { "This key belongs to the lock or election " strong { (name(lock)) } ". " (LOCK_WARNING) }
        }
        p { "This value will be deleted (" (counted(kv.value.len() as u64, "byte")) "):" }
        (block(&ViewOptions::of_key(&kv.key, &app.message_types).render(&kv.value, &app.message_types)))
        (undo_hint)
        form.actions action="key-delete" method="post" {
            input type="hidden" name="key" value=(text);
            input type="hidden" name="revision" value=(kv.mod_revision);
            button.main.bad { "Delete" }
            a.button href=(link("key", &[("key", text)])) autofocus { "Cancel" }
        }
    };
    Ok(confirmation(app, &format!("Delete {text}"), problem.is_some(), &body))
}

pub(super) async fn key(State(app): State<App>, Form(sent): Form<Key>) -> Result<Response, Failure> {
    let key = writable_key(&app, &sent.key)?;
    let problem = "Another client has just changed this key. Nothing was deleted: the current value is shown below.";
    match replace(&app.client, &key, Revision(sent.revision), None).await? {
        Written::At(revision) => Ok(redirect_to_key(&sent.key, Some(revision))),
        Written::Already => Ok(redirect_to_key(&sent.key, None)),
        Written::Conflict(_) => key_page(&app, &sent.key, Some(problem)).await,
    }
}

pub(super) async fn confirm_folder(State(app): State<App>, Query(params): Query<Folder>) -> Result<Response, Failure> {
    folder_page(&app, &params.prefix, None).await
}

/// `confirmed` is the number of keys that the user confirmed before the folder grew.
async fn folder_page(app: &App, text: &str, confirmed: Option<u64>) -> Result<Response, Failure> {
    let prefix = writable_key(app, text)?;
    let range = KeyRange::prefix(&prefix);
    let undo_hint = undo_hint(app, range.clone()).await;
    let first = app.client.range(range.clone()).keys_only().limit(CHECKED_MAX).page(None).await?;
    let keys = app.client.range(range).count_only().revision(first.header.revision).await?.count.unwrap_or_default();
    let body = html! {
        h1 { @if keys == 0 { "This folder is empty" } @else { "Delete " (counted(keys, "key")) "?" } }
        p.path { (path(&prefix, false)) }
        @if let Some(confirmed) = confirmed {
            (notice(&format!("Keys were added after you saw {}. Nothing was deleted.", counted(confirmed, "key"))))
        }
        @if let Some(lock) = first.kvs.iter().find_map(lock_name_of) {
            p.notice.attention { "This folder has keys of the lock or election " strong { (name(lock)) } ". " (LOCK_WARNING) }
        }
        @if keys > 0 {
            p { "All keys in this folder and its subfolders will be deleted, in one atomic operation:" }
            ul.names {
                @for kv in first.kvs.iter().take(LISTED_MAX) { li { (key_link(&kv.key)) } }
                @if keys > LISTED_MAX as u64 { li.hint { "and " (count(keys - LISTED_MAX as u64)) " more" } }
            }
            (undo_hint)
            form.actions action="keys-delete" method="post" {
                input type="hidden" name="prefix" value=(text);
                input type="hidden" name="keys" value=(keys);
                input type="hidden" name="revision" value=(first.header.revision);
                button.main.bad { "Delete " (counted(keys, "key")) }
                // Otherwise a folder that keeps growing could never be deleted.
                @if confirmed.is_some() { button.danger name="anyway" value="true" { "Delete these and any new keys" } }
                a.button href=(link("keys", &[("prefix", text)])) autofocus { "Cancel" }
            }
        }
    };
    Ok(confirmation(app, &format!("Delete {text}"), confirmed.is_some(), &body))
}

pub(super) async fn folder(State(app): State<App>, Form(sent): Form<Folder>) -> Result<Response, Failure> {
    let prefix = writable_key(&app, &sent.prefix)?;
    let range = KeyRange::prefix(&prefix);
    // A transaction cannot compare a range, so a key that is added between the check and the deletion is deleted too.
    if !sent.anyway && has_keys_created_after(&app, range.clone(), Revision(sent.revision)).await? {
        return folder_page(&app, &sent.prefix, Some(sent.keys)).await;
    }
    let deleted = app.client.delete_range(range).await?.deleted.to_string();
    let parent = key_text(folder_of(&prefix[..prefix.len() - 1]));
    Ok(Redirect::to(&link("keys", &[("prefix", &parent), ("deleted", &deleted)])).into_response())
}

async fn has_keys_created_after(app: &App, range: KeyRange, revision: Revision) -> Result<bool, Failure> {
    let mut pages = app.client.range(range).keys_only().pages();
    while let Some(page) = pages.next().await? {
        if page.kvs.iter().any(|kv| kv.create_revision > revision) {
            return Ok(true);
        }
    }
    Ok(false)
}
