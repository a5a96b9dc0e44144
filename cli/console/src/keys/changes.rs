//! The latest changes of some keys, as they happen.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_client::{Bytes, Client, Error, KeyRange, Revision, WatchEvent, WatchStream};
use futures_util::StreamExt;
use futures_util::stream::SelectAll;
use maud::{Html, html};
use tokio::time::timeout;

use crate::page::{count, key_link, preview};

const CHANGES_MAX: usize = 15;
/// Updates that are waiting are taken together, but no more than this many at once.
const UPDATES_MAX: usize = 10_000;
/// Watches of one page. Changes in further ranges show only when the table is next refreshed.
const WATCHES_MAX: usize = 32;

pub(super) struct Changes {
    watches: SelectAll<WatchStream>,
    /// The newest at the end.
    last: VecDeque<Change>,
    seen: u64,
}

struct Change {
    revision: Revision,
    key: Bytes,
    /// `None`: the key was deleted.
    value: Option<Html>,
}

impl Changes {
    pub(super) async fn watch(client: &Client, keys: &[KeyRange]) -> Result<Self, Error> {
        let mut watches = SelectAll::new();
        for range in keys.iter().take(WATCHES_MAX) {
            watches.push(client.watch_range(range.clone()).await?);
        }
        Ok(Self { watches, last: VecDeque::new(), seen: 0 })
    }

    /// Waits up to `wait` for a change, and takes all that have arrived. `None` if a watch has ended.
    pub(super) async fn receive(&mut self, mut wait: Duration) -> Option<()> {
        for _ in 0..UPDATES_MAX {
            let Ok(update) = timeout(std::mem::take(&mut wait), self.watches.next()).await else { break };
            let update = update?.ok()?;
            self.seen += update.events.len() as u64;
            for event in update.events.iter().rev().take(CHANGES_MAX).rev() {
                self.add(event);
            }
        }
        Some(())
    }

    fn add(&mut self, event: &WatchEvent) {
        let value = match event {
            WatchEvent::Put { kv, .. } => Some(preview(&kv.value)),
            WatchEvent::Delete { .. } => None,
        };
        if self.last.len() >= CHANGES_MAX {
            self.last.pop_front();
        }
        let key = Bytes::copy_from_slice(event.key());
        self.last.push_back(Change { revision: event.revision(), key, value });
    }

    pub(super) fn show(&self) -> Html {
        show(&self.last, self.seen)
    }
}

pub(super) fn none_yet() -> Html {
    show(&VecDeque::new(), 0)
}

fn show(last: &VecDeque<Change>, seen: u64) -> Html {
    html! {
        section #changes aria-label="Changes" {
            h2 { "Live changes" }
            @if last.is_empty() { p.hint { "None yet. Changes appear here while this page is visible." } }
            ol.log {
                @for change in last.iter().rev() {
                    li {
                        span.revision { "revision " (change.revision) }
                        (key_link(&change.key))
                        @match &change.value {
                            Some(value) => span.preview { (value) },
                            None => span.deleted { "deleted" },
                        }
                    }
                }
            }
            @if seen > last.len() as u64 { p.hint { "The latest of " (count(seen)) " changes." } }
        }
    }
}
