//! The editor for new and existing keys. Whatever prevents a save, the user gets the form back with their input.

use axum::extract::{Form, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use d_engine_client::{KeyRange, KeyValue, Revision, WatchStream};
use maud::{Html, html};
use serde::Deserialize;

use super::edit_format::EditFormat;
use super::json;
use super::listing::path;
use super::notation::ViewOptions;
use super::value::difference;
use super::write::{Written, redirect_to_key, replace, revision_of, undo_hint, writable_key};
use crate::app::App;
use crate::failure::{Failure, notice};
use crate::live::Live;
use crate::page::{Section, key_bytes, layout, link};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    key: String,
    prefix: String,
    /// The revision of the value that the editor first showed.
    revision: u64,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Draft {
    key: String,
    /// The revision of the value that was shown; 0: the key did not exist.
    revision: u64,
    #[serde(default)]
    value: String,
    #[serde(default)]
    writing: EditFormat,
    /// Whether the user accepts that a JSON value is replaced by a value that is not JSON.
    #[serde(default)]
    anyway: bool,
}

impl Draft {
    /// `save` is the label of the main button. `stored` is the value that saving would replace.
    fn form(&self, save: &str, stored: Option<&KeyValue>) -> Html {
        let is_new = self.revision == 0;
        let back = if is_new { "keys".to_owned() } else { link("key", &[("key", &self.key)]) };
        let is_json = stored.is_some_and(|kv| json::document(&kv.value).is_some());
        let syntax = (self.writing != EditFormat::Hex).then_some(if is_json { "json" } else { "any" });
        html! {
            form.edit action="key-save" method="post" {
                input type="hidden" name="revision" value=(self.revision);
                input type="hidden" name="writing" value=(self.writing.name());
                @if is_new {
                    label for="key" { "Key" }
                    input #key name="key" value=(self.key) required autocomplete="off" spellcheck="false" autofocus;
                } @else {
                    input type="hidden" name="key" value=(self.key);
                }
                label for="value" {
                    @match self.writing {
                        EditFormat::Hex => "Value (hexadecimal, two digits per byte)",
                        EditFormat::Json => "Value (JSON, formatted for editing and saved on one line)",
                        EditFormat::Text | EditFormat::Crlf => "Value",
                    }
                }
                // A browser drops the first line break.
                textarea #value name="value" rows=(self.value.lines().count().clamp(10, 24) + 1) spellcheck="false"
                    data-syntax=[syntax] autofocus[!is_new] { "\n" (self.value) }
                p #syntax role="status" hidden {}
                div.actions {
                    button.main { (save) }
                    @if self.anyway { button.danger name="anyway" value="true" { "Save as plain text" } }
                    a.button href=(back) { "Cancel" }
                }
            }
        }
    }

    /// The form again, below the reason why nothing was saved.
    fn again(&self, app: &App, status: StatusCode, title: &str, content: &Html) -> Response {
        let body = html! {
            h1 { (title) }
            p.path { (path(&key_bytes(&self.key), true)) }
            (content)
        };
        (status, layout(app, title, Section::Keys, None, &body)).into_response()
    }
}

pub(super) async fn new(State(app): State<App>, Query(params): Query<Params>) -> Result<Html, Failure> {
    let draft = Draft { key: params.prefix, ..Draft::default() };
    let body = html! { h1 { "New key" } (draft.form("Create", None)) };
    app.writable.then(|| layout(&app, "New key", Section::Keys, None, &body)).ok_or(Failure::ReadOnly)
}

/// A browser restores a draft when the user returns to its URL, but fetches the rest of the form anew. So the revision
/// that the draft is based on must be part of the URL.
pub(super) async fn edit(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    let Params { key: text, revision, .. } = &params;
    let key = writable_key(&app, text)?;
    let kv = app.client.get(&key).await?.kv;
    if *revision == 0 {
        let revision = kv.ok_or(Failure::NoKey)?.mod_revision.to_string();
        return Ok(Redirect::to(&link("key-edit", &[("key", text), ("revision", &revision)])).into_response());
    }
    let (writing, value) = kv.as_ref().map(|kv| EditFormat::of(&kv.value)).unwrap_or_default();
    let draft = Draft { key: text.clone(), revision: *revision, value, writing, anyway: false };
    let undo_hint = undo_hint(&app, KeyRange::key(&key)).await;
    let body = html! {
        h1.path { (path(&key, true)) }
        p #meanwhile hidden {}
        (draft.form("Save", kv.as_ref()))
        (undo_hint)
    };
    let live = link("key-meanwhile", &[("key", text), ("revision", &revision.to_string())]);
    Ok(layout(&app, &format!("Edit {text}"), Section::Keys, Some(&live), &body).into_response())
}

/// Tells the user who edits a key that another client has changed it.
pub(super) async fn watch_conflicts(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    // The revision that is being edited may have been compacted long ago, so the watch cannot begin there.
    let key = key_bytes(&params.key);
    let now = app.client.get(&key).await?;
    let changes = app.client.watch(key).from(now.header.revision.next()).await?;
    let has_changed = revision_of(now.kv.as_ref()) != Revision(params.revision);
    Ok(app.streams.serve(ConflictWatch { key: params.key, changes, has_changed }))
}

struct ConflictWatch {
    key: String,
    changes: WatchStream,
    /// Whether the key changed before the watch began.
    has_changed: bool,
}

impl Live for ConflictWatch {
    async fn next(&mut self) -> Option<Html> {
        if !std::mem::take(&mut self.has_changed) {
            self.changes.next().await?.ok()?;
        }
        Some(html! {
            p #meanwhile .notice.attention role="alert" {
                "This key has changed since you began to edit it. When you save, you can compare both values before "
                "anything is overwritten. "
                a href=(link("key", &[("key", &self.key)])) target="_blank" { "View the current value" }
            }
        })
    }
}

pub(super) async fn save(State(app): State<App>, Form(mut draft): Form<Draft>) -> Response {
    match try_save(&app, &mut draft).await {
        Ok(response) => response,
        Err(Failure::ReadOnly) => Failure::ReadOnly.into_response(),
        Err(failure) => {
            let content = html! { (failure.notice()) (draft.form("Save", None)) };
            draft.again(&app, failure.status(), "Saving failed", &content)
        }
    }
}

async fn try_save(app: &App, draft: &mut Draft) -> Result<Response, Failure> {
    let key = writable_key(app, &draft.key)?;
    let before = app.client.get(&key).await?.kv;
    let stored = before.as_ref().map(|kv| kv.value.clone()).unwrap_or_default();
    let value = draft.writing.read(&draft.value, &stored)?;
    if revision_of(before.as_ref()) == Revision(draft.revision)
        && !draft.anyway
        && json::document(&stored).is_some()
        && let Err(error) = json::check(&String::from_utf8_lossy(&value))
    {
        draft.anyway = true;
        let problem = format!("The stored value is JSON, but yours is not: {error}. Nothing was written.");
        let content = html! { (notice(&problem)) (draft.form("Save", before.as_ref())) };
        return Ok(draft.again(app, StatusCode::UNPROCESSABLE_ENTITY, "Invalid JSON", &content));
    }
    let current = match replace(&app.client, &key, Revision(draft.revision), Some(&value)).await? {
        Written::At(revision) => return Ok(redirect_to_key(&draft.key, Some(revision))),
        Written::Already => return Ok(redirect_to_key(&draft.key, None)),
        Written::Conflict(current) => current,
    };
    let (title, problem) = match draft.revision {
        0 => ("The key already exists", "A key with this name already exists. Nothing was written."),
        _ => ("Edit conflict", "This key has changed since you began to edit it. Nothing was written."),
    };
    draft.revision = revision_of(current.as_ref()).get();
    let content = html! {
        (notice(problem))
        @match &current {
            None => p { "The key was deleted or has expired. Saving creates it again, without a lease or a TTL." },
            Some(current) => {
                p { "Saving would make these changes to the current value (revision " (current.mod_revision) "):" }
                (difference(&current.value, &value, &ViewOptions::default(), &app.message_types))
            }
        }
        (draft.form(if current.is_some() { "Overwrite" } else { "Create" }, current.as_ref()))
    };
    Ok(draft.again(app, StatusCode::CONFLICT, title, &content))
}
