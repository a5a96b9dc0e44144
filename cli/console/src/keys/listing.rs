//! The page of a folder: its keys, a search among them, and the table that follows their changes.

use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use d_engine_cli_common::review::Scope;
use d_engine_client::{Client, ErrorKind, KeyRange, Revision};
use futures_util::future::join_all;
use maud::{Html, html};
use serde::Deserialize;

use super::changes::{self, Changes};
use super::point_in_time::{PointInTime, time_form};
use super::scan::{Row, SEPARATOR, Scan, folder_of};
use crate::access::{ReadableRanges, describe};
use crate::app::App;
use crate::failure::Failure;
use crate::live::{Live, REFRESH_INTERVAL};
use crate::page::{
    Section, columns, counted, key_bytes, key_link, key_text, layout, link, name, preview, rollback_link,
};
use crate::search::Search;

/// The timeout for counting keys: the counts are not worth a long wait.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// A live table waits this many times as long as it took to read, so that it never keeps a member busy.
const REST_FACTOR: u32 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum View {
    #[default]
    Folders,
    List,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    prefix: String,
    from: String,
    view: View,
    at: String,
    revision: Option<u64>,
    find: String,
    /// The number of keys that were just deleted here.
    deleted: Option<u64>,
}

struct Table {
    app: App,
    params: Params,
    scan: Scan,
}

pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Response {
    let (prefix, search) = (key_bytes(&params.prefix), Search::new(&params.find));
    let scope = Scope::Prefix(prefix.clone().into());
    // If the requested time is outside the history, the page still shows the current state.
    let (point, problem) = match PointInTime::find(&app.client, scope, &params.at, params.revision).await {
        Ok(point) => (point, None),
        Err(failure) => (PointInTime::Now, Some(failure.notice())),
    };
    let table = Table::open(app.clone(), params.clone(), point.revision()).await;
    let is_live = table.is_ok() && point == PointInTime::Now;
    let is_whole = table.as_ref().is_ok_and(|table| !table.scan.readable.is_limited);
    let can_delete = is_live && is_whole && search.is_empty() && prefix.last() == Some(&SEPARATOR);
    let rows = match table {
        Ok(table) => table.show().await,
        Err(failure) => failure.notice(),
    };
    let shortcuts = shortcuts(&app.client, &search, &point).await;
    let (here, revision) = (params.parameters(), point.parameter());
    let time_form = time_form(&app.client, KeyRange::prefix(&prefix), "keys", &here).await;
    let body = html! {
        h1.path { (path(&prefix, false)) }
        @if let Some(deleted) = params.deleted {
            p.notice.good role="status" { "Deleted " (counted(deleted, "key")) "." }
        }
        @if let Some(problem) = problem { (problem) }
        (point.banner(&link("keys", &here)))
        div.actions {
            form.find action="keys" role="search" {
                input type="hidden" name="prefix" value=(params.prefix);
                @if params.view == View::List { input type="hidden" name="view" value="list"; }
                @if !revision.is_empty() { input type="hidden" name="revision" value=(revision); }
                input #find type="search" name="find" value=(params.find) aria-label="Part of a key name"
                    placeholder=(if prefix.is_empty() { "Search key names" } else { "Search in this folder" })
                    autocomplete="off" accesskey="f";
                button { "Search" }
            }
            (time_form)
            span.buttons {
                @if is_whole { a.button href=(link("keys-history", &[("prefix", &params.prefix)])) { "History" } }
                @if is_whole && point != PointInTime::Now && !prefix.is_empty() {
                    a.button href=(rollback_link(&params.prefix, point.revision())) { "Compare with now" }
                }
                @if app.writable && point == PointInTime::Now {
                    a.button href=(link("key-new", &[("prefix", &params.prefix)])) { "New key" }
                    @if can_delete {
                        a.button.danger href=(link("keys-delete", &[("prefix", &params.prefix)])) { "Delete folder" }
                    }
                }
            }
        }
        (shortcuts)
        (rows)
        @if is_live { (changes::none_yet()) }
    };
    let live = link("keys-live", &[&here[..], &[("from", &params.from)]].concat());
    let title = if params.prefix.is_empty() { "Keys" } else { &params.prefix };
    layout(&app, title, Section::Keys, is_live.then_some(&live), &body).into_response()
}

/// The table and the latest changes, whenever a key changes.
pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    let table = Table::open(app.clone(), params, Revision(0)).await?;
    let changes = Changes::watch(&app.client, table.scan.readable.ranges()).await?;
    Ok(app.streams.serve(LiveTable { table, changes, took: None }))
}

/// Links for a search text that is a whole key or a prefix. They also lead to keys that a search would reach late, or
/// cannot reach with the user's permissions.
async fn shortcuts(client: &Client, search: &Search, point: &PointInTime) -> Html {
    if search.is_empty() || *point != PointInTime::Now {
        return html! {};
    }
    let typed = key_bytes(search.text());
    let client = client.within(COUNT_TIMEOUT);
    let (key, prefixed) = tokio::join!(
        client.range(KeyRange::key(&typed)).keys_only().into_future(),
        client.range(KeyRange::prefix(&typed)).keys_only().limit(2).into_future(),
    );
    let is_key = key.is_ok_and(|page| !page.kvs.is_empty());
    let is_prefix = prefixed.is_ok_and(|page| page.kvs.len() > usize::from(is_key));
    html! {
        @if is_key { p.facts { "Go to the key " code { (key_link(&typed)) } } }
        @if is_prefix {
            p.facts { "Go to the prefix " code { a href=(link("keys", &[("prefix", search.text())])) { (name(&typed)) } } }
        }
    }
}

impl Params {
    /// The parameters that select the keys, apart from the point in time and the page.
    fn parameters(&self) -> [(&'static str, &str); 3] {
        let view = if self.view == View::List { "list" } else { "" };
        [("prefix", &self.prefix), ("view", view), ("find", &self.find)]
    }
}

impl Table {
    async fn open(app: App, params: Params, revision: Revision) -> Result<Self, Failure> {
        let (prefix, from, search) = (key_bytes(&params.prefix), key_bytes(&params.from), Search::new(&params.find));
        let readable = ReadableRanges::find(&app, KeyRange::prefix(&prefix)).await?;
        let by_folder = params.view == View::Folders && search.is_empty();
        let omitted = if params.view == View::Folders { folder_of(&prefix).len() } else { 0 };
        Ok(Self { app, params, scan: Scan { prefix, readable, from, search, omitted, by_folder, revision } })
    }

    async fn show(&self) -> Html {
        let content = match self.content().await {
            Err(Failure::Call(error)) if error.kind() == ErrorKind::Compacted && !self.scan.prefix.is_empty() => {
                html! {
                    p.empty {
                        "This revision has been compacted, so its keys cannot be listed. If a history rule covers it, you can "
                        a href=(rollback_link(&self.params.prefix, self.scan.revision)) { "see the keys that differ" } "."
                    }
                }
            }
            content => content.unwrap_or_else(|failure| failure.notice()),
        };
        html! { section #keys { (content) } }
    }

    /// A link to `page` that stays at the revision of this one.
    fn link(&self, page: &str, parameters: &[(&str, &str)]) -> String {
        let revision = if self.scan.revision == Revision(0) { String::new() } else { self.scan.revision.to_string() };
        link(page, &[parameters, &[("revision", &revision)]].concat())
    }

    async fn count(&self, prefix: &[u8]) -> Option<u64> {
        let keys = self.scan.readable.within(&KeyRange::prefix(prefix));
        keys.count(&self.app.client.within(COUNT_TIMEOUT), self.scan.revision).await.ok()
    }

    async fn content(&self) -> Result<Html, Failure> {
        let Self { app, params, scan } = self;
        let (listing, total) = tokio::join!(scan.read(&app.client), self.count(&scan.prefix));
        let listing = listing?;
        let rows = self.rows(&listing.rows).await;
        let (is_search, prefix) = (!scan.search.is_empty(), ("prefix", &params.prefix[..]));
        Ok(html! {
            p.facts {
                @match total { Some(total) => (counted(total, "key")), None => "Many keys" }
                @if folder_of(&scan.prefix) != scan.prefix { " with this prefix" }
                @if is_search { ", filtered by " code { (name(scan.search.text().as_bytes())) } }
                @if !scan.from.is_empty() { ", starting at " code { (name(&scan.from)) } }
                ". "
                @if is_search {
                    a href=(self.link("keys", &params.parameters()[..2])) { "Clear search" }
                } @else if scan.by_folder {
                    a href=(self.link("keys", &[prefix, ("view", "list")])) { "Show as a flat list" }
                } @else {
                    a href=(self.link("keys", &[prefix])) { "Show by folder" }
                }
            }
            @if scan.readable.is_limited {
                p.notice {
                    "Only the keys that you have permission to read are listed: "
                    @for (number, range) in scan.readable.ranges().iter().enumerate() { @if number > 0 { ", " } (describe(range)) }
                    "."
                }
            }
            @if !listing.rows.is_empty() {
                (rows)
            } @else if listing.next.is_some() {
                p.empty { "Nothing found so far. More keys remain to be read." }
            } @else if is_search {
                p.empty { "No " @if !scan.from.is_empty() { "further " } "key name here contains this text." }
            } @else {
                p.empty { "There are no keys here." }
            }
            @if let Some(next) = &listing.next {
                @let next = key_text(next);
                p { a.button href=(self.link("keys", &[&params.parameters()[..], &[("from", &next)]].concat()))
                    rel="next" {
                    @if is_search { "Continue search" } @else { "Next" }
                } }
            }
        })
    }

    async fn rows(&self, rows: &[Row]) -> Html {
        let Self { app, scan, .. } = self;
        let (mut counts, mut keys) = (Vec::new(), Vec::new());
        for row in rows {
            match row {
                Row::Folder(folder) => counts.push(self.count(folder)),
                Row::Key(key) => keys.push(key.clone()),
            }
        }
        // Values that are too large to be read together are left out.
        let values = async {
            if keys.is_empty() {
                return Vec::new();
            }
            app.client.get_many(keys).revision(scan.revision).await.map(|response| response.kvs).unwrap_or_default()
        };
        let (counts, values) = tokio::join!(join_all(counts), values);
        let mut counts = counts.into_iter();
        let cut = scan.omitted;
        html! {
            table.keys {
                (columns(&["Key", "Value", "Modified"]))
                tbody { @for row in rows {
                    @match row {
                        Row::Folder(folder) => tr.folder {
                            th scope="row" { a href=(self.link("keys", &[("prefix", &key_text(folder))])) { (name(&folder[cut..])) } }
                            td colspan="2" data-name="Contains" { @if let Some(keys) = counts.next().flatten() { (counted(keys, "key")) } }
                        },
                        Row::Key(key) => tr {
                            @let found = values.iter().find(|kv| kv.key == key);
                            th scope="row" { a href=(self.link("key", &[("key", &key_text(key))])) {
                                @if key.len() == cut { em { "(key named like this folder)" } } @else { (scan.search.highlight(&key[cut..])) }
                            } }
                            td.preview data-name="Value" { @if let Some(kv) = found { (preview(&kv.value)) } }
                            td data-name="Modified" { @if let Some(kv) = found { "revision " (kv.mod_revision) } }
                        },
                    }
                } }
            }
        }
    }
}

struct LiveTable {
    table: Table,
    changes: Changes,
    /// How long the last read took; `None` before the first read, which shows the changes made while the page was
    /// loading or hidden.
    took: Option<Duration>,
}

impl Live for LiveTable {
    async fn next(&mut self) -> Option<Html> {
        if let Some(took) = self.took {
            tokio::time::sleep(took.saturating_mul(REST_FACTOR).min(REFRESH_INTERVAL)).await;
            self.changes.receive(REFRESH_INTERVAL).await?;
        }
        let begun = Instant::now();
        let table = self.table.show().await;
        self.took = Some(begun.elapsed());
        Some(html! { (table) (self.changes.show()) })
    }
}

/// A key or a folder with links to the folders above it.
pub(super) fn path(key: &[u8], is_key: bool) -> Html {
    let parts: Vec<_> = key.split_inclusive(|byte| *byte == SEPARATOR).collect();
    let mut above = Vec::new();
    html! {
        a href="keys" { "Keys" } " "
        @for (number, part) in parts.iter().enumerate() {
            @let () = above.extend_from_slice(part);
            @if number + 1 == parts.len() && (is_key || part.last() != Some(&SEPARATOR)) {
                strong { (name(part)) }
            } @else {
                a href=(link("keys", &[("prefix", &key_text(&above))])) { (name(part)) }
            }
        }
    }
}
