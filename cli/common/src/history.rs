//! The versions of one key that are still kept.

use std::time::Duration;

use d_engine_client::{Client, Error, ErrorKind, Revision, WatchEvent, WatchStream};

/// A key that does not exist has no version at which to stop: its history is over once nothing more arrives for this
/// long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(300);

/// The result of reading a key's history: where it begins, and a watch of later changes.
#[derive(Debug)]
pub struct Read {
    /// The oldest revision that is kept.
    pub oldest: Revision,
    /// The changes from here on.
    pub changes: WatchStream,
}

/// Passes every change of the key that is kept to `each`, from the oldest one on, and returns once it has passed that
/// of revision `current`, the key's last one; `None` if the key does not exist. Later changes may be among them.
///
/// # Errors
/// As [`Client::get`] and [`Client::watch`].
pub async fn read(
    client: &Client,
    key: &[u8],
    current: Option<Revision>,
    mut each: impl FnMut(WatchEvent),
) -> Result<Read, Error> {
    let (oldest, mut changes) = from_oldest(client, key).await?;
    let mut reached = Revision(0);
    // The version at the oldest revision may have been written before it, where no event shows it.
    match client.get(key).revision(oldest).await {
        Ok(answer) => {
            if let Some(kv) = answer.kv.filter(|kv| kv.mod_revision < oldest) {
                reached = kv.mod_revision;
                each(WatchEvent::Put { kv, previous: None });
            }
        }
        // Nothing was written yet; if the key exists, its first version is on its way.
        Err(error) if error.kind() == ErrorKind::FutureRevision => {}
        Err(error) => return Err(error),
    }
    while current.is_none_or(|current| reached < current) {
        let next = match current {
            Some(_) => changes.next().await,
            None => tokio::time::timeout(IDLE_TIMEOUT, changes.next()).await.unwrap_or_default(),
        };
        let Some(update) = next else { break };
        for event in update?.events {
            reached = event.revision();
            each(event);
        }
    }
    Ok(Read { oldest, changes })
}

/// Watches from the oldest revision that is left.
async fn from_oldest(client: &Client, key: &[u8]) -> Result<(Revision, WatchStream), Error> {
    let mut oldest = Revision(1);
    loop {
        match client.watch(key).from(oldest).await {
            Ok(changes) => return Ok((oldest, changes)),
            Err(error) if error.kind() == ErrorKind::Compacted => match error.revision() {
                Some(minimum) if minimum > oldest => oldest = minimum,
                _ => return Err(error),
            },
            Err(error) => return Err(error),
        }
    }
}
