//! `d-engine kv get --history`: the versions of one key that are still kept.

use std::time::Duration;

use d_engine_cli_common::history;
use d_engine_client::{Client, Error, KeyValue, Revision, WatchEvent};
use serde_json::json;

use crate::args::{ClientArgs, OutputFormat};
use crate::change::Change;
use crate::failure::Failure;
use crate::output::{self, HeaderJson};
use crate::table;

/// The timeout of the whole command, unless --timeout is given.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Shows the changes of the key, from the oldest revision that is left to its current version.
///
/// A key that does not exist is not found, even if it has a history: there would be no current version to stop at.
pub(crate) async fn show(key: &[u8], args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let now = client.get(key).min_revision(args.min_revision()).await?;
    let Some(current) = now.kv else {
        return Err(Failure::NotFound(format!("key {}", args.encoding.encode(key))));
    };
    let events = tokio::time::timeout(args.timeout.unwrap_or(TIMEOUT), versions(&client, key, current.mod_revision))
        .await
        .map_err(|_| Failure::Unhealthy("reading the history timed out; increase --timeout".to_owned()))??;
    let changes = events.iter().map(Change::event);
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": HeaderJson::from(now.header),
            "history": changes.map(|change| change.json(true)).collect::<Vec<_>>(),
        })),
        OutputFormat::Table => table::print(
            ["REVISION", "CHANGE", "VERSION", "VALUE"],
            changes.map(|change| {
                let of_kv = |show: &dyn Fn(&KeyValue) -> String| change.kv.map(show).unwrap_or_default();
                [
                    change.revision.to_string(),
                    change.kind.name().to_owned(),
                    of_kv(&|kv| kv.version.to_string()),
                    of_kv(&|kv| args.encoding.encode(&kv.value)),
                ]
            }),
        ),
    }
}

/// The changes that led from the oldest version left to `current`.
async fn versions(client: &Client, key: &[u8], current: Revision) -> Result<Vec<WatchEvent>, Error> {
    let mut events = Vec::new();
    history::read(client, key, Some(current), |event| events.push(event)).await?;
    // Later changes are not part of the answer.
    events.retain(|event| event.revision() <= current);
    Ok(events)
}
