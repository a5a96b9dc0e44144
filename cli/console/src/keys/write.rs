//! Helpers for all forms that change a key. A change applies only if no other client has changed the key since it was
//! shown.

use std::time::Duration;

use axum::response::{IntoResponse, Redirect, Response};
use d_engine_cli_common::encoding::decode_key;
use d_engine_client::{Client, Compare, Error, ErrorKind, KeyValue, Op, Relation, Revision, Txn};
use maud::{Markup, html};

use crate::app::App;
use crate::clock::duration_words;
use crate::failure::Failure;
use crate::page::link;

/// The key or prefix that a form names, if the console may change keys.
pub(super) fn writable_key(app: &App, text: &str) -> Result<Vec<u8>, Failure> {
    if !app.writable {
        return Err(Failure::ReadOnly);
    }
    parse_key(text)
}

fn parse_key(text: &str) -> Result<Vec<u8>, Failure> {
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

/// Replaces `current` and returns the revision of the change; `None` if the key has changed since `current` was read.
/// The key keeps its lease or its TTL.
pub(super) async fn replace(
    client: &Client,
    key: &[u8],
    current: Option<&KeyValue>,
    value: &[u8],
) -> Result<Option<Revision>, Error> {
    let unchanged = Compare::mod_revision(key, Relation::Equal, revision_of(current));
    let put = Op::put(key, value);
    let txn = |put| Txn::new().when(unchanged.clone()).then(put);
    let response = match current.and_then(|kv| kv.lease) {
        None => client.txn(txn(put)).await,
        Some(lease) => match client.txn(txn(put.clone().lease(lease))).await {
            // A key with a TTL has a private lease, to which no put can attach a key, not even the same key again.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                let ttl = client.lease_time_to_live(lease).await?.ttl;
                client.txn(txn(put.ttl(ttl))).await
            }
            response => response,
        },
    }?;
    Ok(response.succeeded.then_some(response.header.revision))
}

/// Redirects to the page of a key that was just changed.
pub(super) fn redirect_to_key(key: &str, revision: Revision) -> Response {
    Redirect::to(&link("key", &[("key", key), ("written", &revision.to_string())])).into_response()
}

/// Says for how long a change can be undone.
pub(super) fn undo_hint(app: &App) -> Markup {
    html! {
        p.hint {
            "An earlier value can be restored from its key's history "
            @match app.observer.history_retention() {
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
