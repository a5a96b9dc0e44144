//! Reads the past of keys, and says who made a change, when, and where the history begins.

use std::time::Duration;

use d_engine_cli_common::rollback::{RollbackError, Target, check_gaps};
use d_engine_client::{Client, ErrorKind, HistoryPage, KeyChange, KeyRange, KeyValue, Revision};
use maud::{Html, html};

use super::notation::ViewOptions;
use super::value::transition;
use crate::clock::date_and_time;
use crate::failure::Failure;
use crate::message_types::MessageTypes;
use crate::page::name;

pub(super) const CHANGES_MAX: u64 = 50;
/// A hint is not worth a long wait.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

/// The begin and the gaps of the history, without changes, if history rules are known to cover all of these keys.
pub(super) async fn kept_extent(client: &Client, keys: KeyRange) -> Option<HistoryPage> {
    let history = client.within(HINT_TIMEOUT).history_range(keys).after_revision(Revision(u64::MAX));
    history.page(None).await.ok().filter(|page| page.begin.time.is_some())
}

/// The version of a key at a revision, which may have been compacted; 0 means now. `None` if the key did not exist.
pub(super) async fn version_at(client: &Client, key: &[u8], revision: Revision) -> Result<Option<KeyValue>, Failure> {
    match client.get(key).revision(revision).await {
        Err(error) if error.kind() == ErrorKind::Compacted => {}
        response => return Ok(response?.kv),
    }
    // Read first, so that the history has every change that this read has seen.
    let mut version = client.get(key).await?.kv;
    let mut pages = client.history(key).after_revision(revision).pages();
    while let Some(mut page) = pages.next().await? {
        let target = Target::Revision(revision);
        check_gaps(target, &page.gaps)?;
        if page.begin.revision > revision {
            return Err(RollbackError::HistoryTooShort { target, begin: page.begin }.into());
        }
        version = page.changes.pop().map_or(version, |oldest| oldest.previous);
    }
    Ok(version)
}

pub(super) fn before(change: &KeyChange) -> Revision {
    Revision(change.revision.get().saturating_sub(1))
}

/// The time and the author of a change, as far as a rule has kept them.
pub(super) fn attribution(change: &KeyChange) -> Html {
    html! {
        @if let Some(time) = change.time { strong { (date_and_time(time)) } }
        @if let Some(author) = &change.author { span.author { "by " (name(author.as_bytes())) } }
    }
}

pub(super) fn effect(change: &KeyChange, options: &ViewOptions, types: &MessageTypes) -> Html {
    let [before, after] = [&change.previous, &change.kv].map(|kv| kv.as_ref().map(|kv| &kv.value[..]));
    html! {
        @if change.expired {
            p.deleted { "Expired with its lease or TTL" }
        } @else if after.is_none() {
            p.deleted { "Deleted" }
        } @else if before.is_none() {
            p.hint { "Created" }
        }
        (transition(before, after, options, types))
    }
}

pub(super) fn beginning(HistoryPage { begin, gaps, .. }: &HistoryPage) -> Html {
    html! {
        p #begin .hint {
            @if begin.revision == Revision(0) {
                "The history is complete. "
            } @else {
                "The history begins after revision " (begin.revision) ". "
            }
            @match begin.time {
                Some(time) => { "Times and authors are kept since " (date_and_time(time)) "." },
                None => {
                    "Without a history rule, a change has no time or author, and is kept only until it is compacted. "
                    "An administrator can add a rule with " code { "d-engine history keep" } "."
                },
            }
            @for gap in gaps {
                " The cluster was restored at " (date_and_time(gap.before_time)) " from a backup of revision "
                (gap.after_revision) ": any changes in between are lost."
            }
        }
    }
}
