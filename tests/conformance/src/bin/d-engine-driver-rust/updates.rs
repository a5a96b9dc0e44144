//! Updates with a function, and writes with a condition.

use std::error::Error as StdError;
use std::time::Duration;

use d_engine_client::{Change, Client, CompareAndSwapResponse, Error, KeyValue, LeaseId, Revision};
use d_engine_conformance::text::Text;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::lines::key_value;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct UpdateKey {
    key: Text,
    work: String,
    value: Text,
    ttl_ms: Option<u64>,
    interfere: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct WriteIf {
    key: Text,
    /// `None` for a deletion.
    value: Option<Text>,
    if_revision: u64,
    if_absent: bool,
    lease: Option<u64>,
    ttl_ms: Option<u64>,
}

pub(crate) async fn update_key(client: &Client, request: UpdateKey) -> Result<Value, Error> {
    let mut calls = 0;
    let function = |kv: Option<&KeyValue>| -> Result<Change, Box<dyn StdError + Send + Sync>> {
        calls += 1;
        if calls <= request.interfere {
            block_in_place(|| Handle::current().block_on(client.put(&request.key.0, "x").into_future()))?;
        }
        match request.work.as_str() {
            "append" => Ok(Change::put([kv.map_or(&[][..], |kv| &kv.value), &request.value.0].concat())),
            "delete" => Ok(Change::Delete),
            "keep" => Ok(Change::Keep),
            _ => Err("planned failure".into()),
        }
    };
    let mut update = client.try_update(&request.key.0, function);
    if let Some(ttl_ms) = request.ttl_ms {
        update = update.ttl(Duration::from_millis(ttl_ms));
    }
    let (revision, changed, kv) = match update.await.map_err(|failure| failure.downcast::<Error>()) {
        Ok(updated) => (updated.header.revision.get(), updated.changed, updated.kv),
        Err(Ok(error)) => return Err(*error),
        Err(Err(_)) => (0, false, None),
    };
    Ok(json!({ "revision": revision, "changed": changed, "kv": kv.as_ref().map(key_value), "calls": calls }))
}

pub(crate) async fn write_if(client: &Client, request: WriteIf) -> Result<Value, Error> {
    let (key, revision) = (request.key.0, Revision(request.if_revision));
    let mut write = match request.value {
        Some(value) if request.if_absent => client.put(key, value.0).if_absent(),
        Some(value) => client.put(key, value.0).if_revision(revision),
        None => client.delete(key).if_revision(revision),
    };
    if let Some(lease) = request.lease {
        write = write.lease(LeaseId(lease));
    }
    if let Some(ttl_ms) = request.ttl_ms {
        write = write.ttl(Duration::from_millis(ttl_ms));
    }
    Ok(swapped(&write.await?))
}

pub(crate) fn swapped(response: &CompareAndSwapResponse) -> Value {
    json!({
        "revision": response.header.revision.get(),
        "succeeded": response.succeeded,
        "current": response.current.as_ref().map(key_value),
    })
}
