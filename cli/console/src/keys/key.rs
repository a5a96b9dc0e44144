//! The page of one key: its value, its history, and the actions on it.

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use d_engine_cli_common::review::Scope;
use d_engine_client::{KeyRange, KeyValue, Revision};
use maud::{Html, html};
use serde::Deserialize;

use super::changes::Changes;
use super::counter;
use super::history::version_at;
use super::listing::path;
use super::notation::{Notation, ViewOptions};
use super::point_in_time::{PointInTime, time_form};
use super::value::value;
use super::versions::Versions;
use super::write::written_notice;
use crate::app::App;
use crate::failure::Failure;
use crate::live::{Live, REFRESH_INTERVAL};
use crate::page::{Section, key_bytes, key_text, layout, link};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    key: String,
    #[serde(rename = "as")]
    notation: Option<Notation>,
    message: Option<String>,
    at: String,
    revision: Option<u64>,
    /// The newest revision whose change is listed.
    until: Option<u64>,
    /// The revision of a change that was just made here.
    written: Option<u64>,
}

impl Params {
    fn key(&self) -> Result<Vec<u8>, Failure> {
        let key = key_bytes(&self.key);
        if key.is_empty() { Err(Failure::Request("the URL names no key".to_owned())) } else { Ok(key) }
    }

    fn view_options(&self, app: &App, key: &[u8]) -> ViewOptions {
        let message = self.message.clone().or_else(|| app.message_types.of_key(key).map(str::to_owned));
        ViewOptions { notation: self.notation, message }
    }
}

struct LiveKey {
    app: App,
    params: Params,
    changes: Changes,
    /// Whether the page may lack a change that happened while it was loading.
    is_new: bool,
}

impl Live for LiveKey {
    async fn next(&mut self) -> Option<Html> {
        if !std::mem::take(&mut self.is_new) {
            // No watch reports that a version has left the history.
            self.changes.receive(REFRESH_INTERVAL).await?;
        }
        value_and_history(&self.app, &self.params).await.ok()
    }
}

async fn value_and_history(app: &App, params: &Params) -> Result<Html, Failure> {
    let key = params.key()?;
    let now = app.client.get(&key).await?;
    let (until, options) = (params.until.map_or(now.header.revision, Revision), params.view_options(app, &key));
    let versions = Versions { app, key: &key, current: now.kv.as_ref(), until, options: &options };
    let history = versions.show().await;
    Ok(html! { (current(app, params, &PointInTime::Now, now.kv.as_ref())) (history) })
}

fn current(app: &App, params: &Params, point: &PointInTime, kv: Option<&KeyValue>) -> Html {
    let revision = point.parameter();
    let here = [("key", &params.key[..])];
    let same_page = [here[0], ("revision", &revision[..])];
    let same_page = if revision.is_empty() { &here[..] } else { &same_page[..] };
    let is_now = *point == PointInTime::Now;
    html! {
        section #current {
            @match kv {
                None => {
                    p.notice { @if is_now { "This key does not exist." } @else { "This key did not exist at that revision." } }
                    @if app.writable && is_now {
                        p { a.button href=(link("key-new", &[("prefix", &params.key)])) { "Create" } }
                    }
                }
                Some(kv) => {
                    div.summary {
                        p.facts {
                            "Modified at revision " (kv.mod_revision) ". "
                            "Version " (kv.version) ", created at revision " (kv.create_revision) "."
                            @if let Some(lease) = kv.lease {
                                " Attached to " a href=(link("lease", &[("id", &lease.to_string())])) { "lease " (lease) } "."
                            }
                        }
                        span.buttons {
                            @if app.writable && is_now { a.button href=(link("key-edit", &here)) { "Edit" } }
                            @if app.writable && !is_now {
                                a.button href=(link("key-restore", &[here[0], ("from", &revision)])) { "Restore this version" }
                            }
                            a.button href=(link("key-value", same_page)) { "Download" }
                            @if app.writable && is_now { a.button.danger href=(link("key-delete", &here)) { "Delete" } }
                        }
                    }
                    (value(&kv.value, &params.view_options(app, &kv.key), &app.message_types, same_page))
                    @if app.writable && is_now { (counter::form(&params.key, &kv.value)) }
                }
            }
        }
    }
}

pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Result<Html, Failure> {
    let key = params.key()?;
    let text = key_text(&key);
    let scope = Scope::Key(key.clone().into());
    // If the requested time is outside the history, the page still shows the current state.
    let (point, problem) = match PointInTime::find(&app.client, scope, &params.at, params.revision).await {
        Ok(point) => (point, None),
        Err(failure) => (PointInTime::Now, Some(failure.notice())),
    };
    let here = [("key", &text[..])];
    let content = match &point {
        PointInTime::Now => value_and_history(&app, &params).await?,
        PointInTime::Past { revision, .. } => {
            let kv = version_at(&app.client, &key, *revision).await?;
            current(&app, &params, &point, kv.as_ref())
        }
    };
    let until = params.until.map(|until| until.to_string()).unwrap_or_default();
    let live = link("key-live", &[&here[..], &[("until", &until[..])], &notation(&params)].concat());
    let live = (point == PointInTime::Now).then_some(&live[..]);
    let time_form = time_form(&app.client, KeyRange::key(&key), "key", &here).await;
    let body = html! {
        div.summary { h1.path { (path(&key, true)) } div.actions { (time_form) } }
        @if let Some(problem) = problem { (problem) }
        (written_notice(params.written))
        (point.banner(&link("key", &here)))
        (content)
    };
    Ok(layout(&app, &text, Section::Keys, live, &body))
}

fn notation(params: &Params) -> Vec<(&'static str, &str)> {
    let notation = params.notation.map(|notation| ("as", notation.name()));
    let message = params.message.as_deref().map(|message| ("message", message));
    notation.into_iter().chain(message).collect()
}

/// The value and the history, whenever the key changes.
pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    let changes = Changes::watch(&app.client, &[KeyRange::key(params.key()?)]).await?;
    Ok(app.streams.serve(LiveKey { app: app.clone(), params, changes, is_new: true }))
}

/// The value, byte for byte.
pub(super) async fn download(
    State(app): State<App>,
    Query(params): Query<Params>,
) -> Result<impl IntoResponse, Failure> {
    let kv = version_at(&app.client, &params.key()?, Revision(params.revision.unwrap_or_default())).await?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"value\""),
    ];
    Ok((headers, kv.ok_or(Failure::NoKey)?.value))
}
