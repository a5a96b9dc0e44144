//! Reads of a history.

use d_engine_client::{Client, Error, History, HistoryBegin, KeyChange, Revision};
use d_engine_conformance::text::{Text, encode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::calls::unix_ms;
use crate::lines::{Read, key_value};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReadHistory {
    key: Text,
    prefix: Option<Text>,
    after_revision: u64,
    limit: u64,
    cursor: Option<String>,
    #[serde(flatten)]
    pub(crate) read: Read,
}

impl ReadHistory {
    pub(crate) fn request(&self, client: &Client) -> History {
        let request = match &self.prefix {
            Some(prefix) => client.history_prefix(&prefix.0),
            None => client.history(&self.key.0),
        };
        request.after_revision(Revision(self.after_revision)).limit(self.limit)
    }
}

pub(crate) async fn history_page(client: &Client, read: &ReadHistory) -> Result<Value, Error> {
    let page = read.request(client).page(read.cursor.as_deref()).await?;
    let mut answer = history(&page.changes, page.begin);
    answer["cursor"] = page.cursor.unwrap_or_default().into();
    Ok(answer)
}

pub(crate) fn history(changes: &[KeyChange], begin: HistoryBegin) -> Value {
    json!({
        "changes": changes.iter().map(change).collect::<Value>(),
        "begin": { "revision": begin.revision.get(), "time_ms": begin.time.map_or(0, unix_ms) },
    })
}

fn change(change: &KeyChange) -> Value {
    json!({
        "key": encode(&change.key),
        "revision": change.revision.get(),
        "kv": change.kv.as_ref().map(key_value),
        "previous": change.previous.as_ref().map(key_value),
        "time_ms": change.time.map_or(0, unix_ms),
        "author": change.author.as_deref().unwrap_or_default(),
        "expired": change.expired,
    })
}
