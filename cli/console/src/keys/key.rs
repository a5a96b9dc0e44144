//! The page of one key: its value, its history, and the actions on it.

use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::Response;
use d_engine_cli_common::history;
use d_engine_client::{Bytes, Client, Error, KeyValue, WatchEvent, WatchStream};
use maud::{Markup, html};
use serde::Deserialize;
use tokio::time::timeout;

use super::counter;
use super::listing::path;
use super::notation::{Notation, ViewOptions};
use super::point_in_time::{PointInTime, time_form};
use super::value::value;
use super::versions::Versions;
use crate::app::App;
use crate::failure::{Failure, page_or_error};
use crate::live::{AGE_REFRESH_INTERVAL, Live};
use crate::page::{Section, key_bytes, key_text, layout, link};
use crate::revisions::Times;

/// A history of hundreds of thousands of changes takes long to read.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// The query parameters of the page.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Params {
    #[serde(default)]
    key: String,
    #[serde(default, rename = "as")]
    notation: Option<Notation>,
    #[serde(default)]
    message: Option<String>,
    #[serde(default)]
    ago: String,
    #[serde(default)]
    revision: Option<u64>,
    /// The revision of a change that was just made here.
    #[serde(default)]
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

/// The live page of a key: its value and history, kept up to date by a watch.
struct LiveKey {
    app: App,
    params: Params,
    key: Vec<u8>,
    current: Option<KeyValue>,
    versions: Versions,
    changes: WatchStream,
    /// Whether the page may lack a change that happened while it was loading.
    is_new: bool,
}

impl LiveKey {
    async fn open(app: App, params: Params) -> Result<Self, Failure> {
        let key = params.key()?;
        let current = app.client.get(&key).await?.kv;
        let mut versions = Versions::default();
        let (last, mut newest) = (current.as_ref().map(|kv| kv.mod_revision), None);
        let client = app.client.within(HISTORY_TIMEOUT);
        let reading = history::read(&client, &key, last, |event| {
            versions.add(&event);
            newest = Some(event);
        });
        let read = timeout(HISTORY_TIMEOUT, reading).await;
        let read =
            read.map_err(|_| Failure::Request("reading the history of this key timed out. Reload the page, or compact the history if the key changes very often".to_owned()))??;
        versions.oldest = read.oldest;
        // The key may have changed since it was read.
        let current = newest.map_or(current, after);
        Ok(Self { app, params, key, current, versions, changes: read.changes, is_new: true })
    }

    fn add(&mut self, event: &WatchEvent) {
        self.versions.add(event);
        self.current = after(event.clone());
    }

    async fn parts(&mut self) -> Markup {
        let times = self.app.revision_times.get(&self.app.client).await;
        let key = key_text(&self.key);
        html! {
            (current(&self.app, &self.params, &PointInTime::Now, self.current.as_ref(), &times))
            (self.versions.show(&self.app, &key, &self.params.view_options(&self.app, &self.key), &times))
        }
    }
}

/// The key's value after an event.
fn after(event: WatchEvent) -> Option<KeyValue> {
    match event {
        WatchEvent::Put { kv, .. } => Some(kv),
        WatchEvent::Delete { .. } => None,
    }
}

impl Live for LiveKey {
    async fn next(&mut self) -> Option<Markup> {
        if std::mem::take(&mut self.is_new) {
            return Some(self.parts().await);
        }
        // Without a change, the page must still refresh the ages that it shows.
        if let Ok(update) = timeout(AGE_REFRESH_INTERVAL, self.changes.next()).await {
            update?.ok()?.events.iter().for_each(|event| self.add(event));
        }
        Some(self.parts().await)
    }
}

/// The value of the key at this point in time, and the actions on it.
fn current(app: &App, params: &Params, point: &PointInTime, kv: Option<&KeyValue>, times: &Times) -> Markup {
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
                            "Modified " (times.age(kv.mod_revision).ago()) " at revision " (kv.mod_revision) ". "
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

/// `GET /key`
pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Response {
    page_or_error(&app, Section::Keys, show(&app, &params).await)
}

async fn show(app: &App, params: &Params) -> Result<Markup, Failure> {
    let key = params.key()?;
    let text = key_text(&key);
    let times = app.revision_times.get(&app.client).await;
    // If the requested time is outside the history, the page still shows the current state.
    let (point, problem) = match PointInTime::find(&params.ago, params.revision, &times) {
        Ok(point) => (point, None),
        Err(failure) => (PointInTime::Now, Some(failure.notice())),
    };
    let here = [("key", &text[..])];
    let content = match &point {
        PointInTime::Now => LiveKey::open(app.clone(), params.clone()).await?.parts().await,
        PointInTime::Past { revision, .. } => {
            let kv = app.client.get(&key).revision(*revision).await?.kv;
            current(app, params, &point, kv.as_ref(), &times)
        }
    };
    let live = link("key-live", &[&here[..], &notation(params)].concat());
    let live = (point == PointInTime::Now).then_some(&live[..]);
    let body = html! {
        div.summary { h1.path { (path(&key, true)) } div.actions { (time_form("key", &here)) } }
        @if let Some(problem) = problem { (problem) }
        @if let Some(revision) = params.written {
            p.notice.good role="status" { "Change applied at revision " (revision) "." }
        }
        (point.banner(&link("key", &here)))
        (content)
    };
    Ok(layout(app, &text, Section::Keys, live, &body))
}

/// The parameters for the notation that was chosen.
fn notation(params: &Params) -> Vec<(&'static str, &str)> {
    let notation = params.notation.map(|notation| ("as", notation.name()));
    let message = params.message.as_deref().map(|message| ("message", message));
    notation.into_iter().chain(message).collect()
}

/// `GET /key-live`: the value and the history, whenever the key changes.
pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    let live_key = LiveKey::open(app.clone(), params).await;
    page_or_error(&app, Section::Keys, live_key.map(|live_key| app.streams.serve(live_key)))
}

/// `GET /key-value`: the value, byte for byte.
pub(super) async fn download(State(app): State<App>, Query(params): Query<Params>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"value\""),
    ];
    page_or_error(&app, Section::Keys, read(&app.client, &params).await.map(|value| (headers, value)))
}

async fn read(client: &Client, params: &Params) -> Result<Bytes, Failure> {
    let revision = d_engine_client::Revision(params.revision.unwrap_or_default());
    let answer: Result<_, Error> = client.get(params.key()?).revision(revision).await;
    answer?.into_value().ok_or(Failure::NoKey)
}
