//! Helpers for all forms that change a key. A change applies only if no other client has changed the key since it was
//! shown.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use d_engine_cli_common::encoding::decode_key;
use d_engine_cli_common::units::duration_words;
use d_engine_client::{Change, Client, Error, KeyRange, KeyValue, Revision};
use maud::{Html, html};

use super::history;
use crate::app::App;
use crate::failure::Failure;
use crate::page::{Section, layout, link};

/// The key or prefix that a form names, if the console may change keys.
pub(super) fn writable_key(app: &App, text: &str) -> Result<Vec<u8>, Failure> {
    if !app.writable {
        return Err(Failure::ReadOnly);
    }
    parse_key(text)
}

/// The key or prefix that a form names. It is never empty.
pub(super) fn parse_key(text: &str) -> Result<Vec<u8>, Failure> {
    match decode_key(text) {
        Ok(key) if key.is_empty() => Err(Failure::Request("the key is empty".to_owned())),
        Ok(key) => Ok(key),
        Err(_) => Err(Failure::Request(
            r"the key is ambiguous: `\xNN` stands only for an invisible byte. Write a backslash before `x` as `\x5c`"
                .to_owned(),
        )),
    }
}

/// The revision that last changed a key; 0 if it does not exist.
pub(super) fn revision_of(kv: Option<&KeyValue>) -> Revision {
    kv.map_or(Revision(0), |kv| kv.mod_revision)
}

#[derive(Debug)]
pub(super) enum Written {
    At(Revision),
    /// The key has changed, to the very state that was wanted. The same form may have been sent twice.
    Already,
    /// The key has changed to this state, and nothing was written.
    Conflict(Option<KeyValue>),
}

/// Writes `value`, or deletes the key if there is none, provided that the key was last changed at revision `shown`. The
/// key keeps its lease, or the remaining time of its TTL.
pub(super) async fn replace(
    client: &Client,
    key: &[u8],
    shown: Revision,
    value: Option<&[u8]>,
) -> Result<Written, Error> {
    let change = |current: Option<&KeyValue>| match value {
        _ if revision_of(current) != shown => Change::Keep,
        Some(value) => Change::put(value),
        None => Change::Delete,
    };
    let response = client.update(key, change).await?;
    Ok(match response.kv {
        _ if response.changed => Written::At(response.header.revision),
        // A key that the console creates never expires.
        Some(kv) if shown == Revision(0) && kv.lease.is_some() => Written::Conflict(Some(kv)),
        kv if kv.as_ref().map(|kv| &kv.value[..]) == value => Written::Already,
        kv => Written::Conflict(kv),
    })
}

/// A page that asks for confirmation, which it may do again after a conflict.
pub(super) fn confirmation(app: &App, title: &str, has_conflict: bool, body: &Html) -> Response {
    let status = if has_conflict { StatusCode::CONFLICT } else { StatusCode::OK };
    (status, layout(app, title, Section::Keys, None, body)).into_response()
}

/// Redirects to the page of a key that was just changed at this revision; `None` if no change was needed.
pub(super) fn redirect_to_key(key: &str, revision: Option<Revision>) -> Response {
    let written = revision.unwrap_or_default().to_string();
    Redirect::to(&link("key", &[("key", key), ("written", &written)])).into_response()
}

/// Reports the parameter `written` of a redirect: the revision of a change, or 0 if none was needed.
pub(super) fn written_notice(written: Option<u64>) -> Html {
    html! {
        @match written {
            None => {},
            Some(0) => p.notice.good role="status" { "This change had already been made." },
            Some(revision) => p.notice.good role="status" { "Change applied at revision " (revision) "." },
        }
    }
}

/// Says for how long a change of these keys can be undone.
pub(super) async fn undo_hint(app: &App, keys: KeyRange) -> Html {
    let is_kept = history::kept_extent(&app.client, keys).await.is_some();
    html! {
        p.hint {
            "An earlier value can be restored from its key's history "
            @match app.observer.history_retention() {
                _ if is_kept => "for as long as the history rule keeps it.",
                Some(retention) if retention > Duration::ZERO => { "for about " (duration_words(retention)) "." },
                _ => "until the history is compacted.",
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_key_has_only_the_escapes_that_are_shown() {
        assert!(parse_key(r"D:\tools\x64").is_err());
        assert_eq!(parse_key(r"D:\tools\x5cx64\xff\x20").unwrap(), b"D:\\tools\\x64\xff ");
    }
}
