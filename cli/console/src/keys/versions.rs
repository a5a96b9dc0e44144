//! One page of the history of a key, with a link to restore each version.

use d_engine_client::{HistoryPage, KeyValue, Revision};
use maud::{Html, html};

use super::history::{CHANGES_MAX, attribution, before, beginning, effect};
use super::notation::ViewOptions;
use super::value::block;
use crate::app::App;
use crate::failure::Failure;
use crate::page::{key_text, link};

pub(super) struct Versions<'a> {
    pub(super) app: &'a App,
    pub(super) key: &'a [u8],
    pub(super) current: Option<&'a KeyValue>,
    pub(super) until: Revision,
    pub(super) options: &'a ViewOptions,
}

impl Versions<'_> {
    pub(super) async fn show(&self) -> Html {
        let page = self.app.client.history(self.key).revision(self.until).limit(CHANGES_MAX).page(None).await;
        html! {
            section #history {
                h2 { "History" }
                @match page {
                    Ok(page) => (self.list(&page)),
                    Err(error) => (Failure::from(error).notice()),
                }
            }
        }
    }

    fn list(&self, page: &HistoryPage) -> Html {
        let types = &self.app.message_types;
        let valid_until = std::iter::once(self.until).chain(page.changes.iter().map(before));
        let oldest = page.changes.last().filter(|_| page.cursor.is_none());
        html! {
            (beginning(page))
            ol.versions {
                @for (change, last) in page.changes.iter().zip(valid_until) {
                    li id=(format!("revision-{}", change.revision)) {
                        div.when { (attribution(change)) (self.links(change.revision, change.kv.as_ref(), last, page)) }
                        div { (effect(change, self.options, types)) }
                    }
                }
                @if let Some((oldest, kv)) = oldest.and_then(|oldest| Some((oldest, oldest.previous.as_ref()?))) {
                    li id=(format!("revision-{}", kv.mod_revision)) {
                        div.when { (self.links(kv.mod_revision, Some(kv), before(oldest), page)) }
                        div { p.hint { "The value before these changes" } (block(&self.options.render(&kv.value, types))) }
                    }
                }
            }
            @match page.changes.last() {
                None => p.empty { "The history has no change of this key." },
                Some(oldest) if page.cursor.is_some() => {
                    @let until = before(oldest).to_string();
                    p { a.button href=(link("key", &[("key", &key_text(self.key)), ("until", &until)])) rel="next" { "Older changes" } }
                },
                Some(_) => {},
            }
        }
    }

    /// The links name a version by the `last` revision at which it was valid, which is the last to leave the history.
    fn links(&self, written: Revision, version: Option<&KeyValue>, last: Revision, page: &HistoryPage) -> Html {
        let is_current = self.current.is_some_and(|current| current.mod_revision == written);
        let is_readable = version.is_some() && !is_current && last >= page.begin.revision;
        let (key, last) = (key_text(self.key), last.to_string());
        html! {
            @if is_readable {
                a.hint href=(link("key", &[("key", &key), ("revision", &last)])) { "revision " (written) }
                @if self.app.writable { a.button.small href=(link("key-restore", &[("key", &key), ("from", &last)])) { "Restore" } }
            } @else {
                span { "revision " (written) @if is_current { " (current)" } }
            }
        }
    }
}
