//! The changes of all keys in a folder, including the keys that no longer exist.

use axum::extract::{Query, State};
use d_engine_client::KeyRange;
use maud::{Html, html};
use serde::Deserialize;

use super::history::{CHANGES_MAX, attribution, before, beginning, effect};
use super::listing::path;
use super::notation::ViewOptions;
use super::write::written_notice;
use crate::app::App;
use crate::failure::Failure;
use crate::page::{Section, key_bytes, key_link, layout, link, rollback_link};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    prefix: String,
    cursor: Option<String>,
    /// The revision of a rollback that was just made here.
    written: Option<u64>,
}

pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Result<Html, Failure> {
    let (prefix, types) = (key_bytes(&params.prefix), &app.message_types);
    let history = app.client.history_range(KeyRange::prefix(&prefix)).limit(CHANGES_MAX);
    let page = history.page(params.cursor.as_deref()).await?;
    let body = html! {
        h1 { "History" }
        p.path { (path(&prefix, false)) }
        (written_notice(params.written))
        (beginning(&page))
        @if page.changes.is_empty() { p.empty { "The history has no change of these keys." } }
        ol.versions {
            @for changes in page.changes.chunk_by(|one, other| one.revision == other.revision) {
                @if let Some(first) = changes.first() {
                    li id=(format!("revision-{}", first.revision)) {
                        div.when {
                            (attribution(first))
                            span { "revision " (first.revision) }
                            @if app.writable && !prefix.is_empty() && before(first) >= page.begin.revision {
                                a.button.small href=(rollback_link(&params.prefix, before(first))) { "Roll back to before this" }
                            }
                        }
                        div { @for change in changes.iter().rev() {
                            p.key { (key_link(&change.key)) }
                            (effect(change, &ViewOptions::of_key(&change.key, types), types))
                        } }
                    }
                }
            }
        }
        @if let Some(cursor) = &page.cursor {
            p { a.button href=(link("keys-history", &[("prefix", &params.prefix), ("cursor", cursor)])) rel="next" { "Older changes" } }
        }
    };
    Ok(layout(&app, format!("History {}", params.prefix).trim_end(), Section::Keys, None, &body))
}
