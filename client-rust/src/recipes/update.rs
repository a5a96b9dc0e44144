//! Read-modify-write of one key with a function of the application.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::update_steps::{Commit, UpdateSteps};
use crate::client::Client;
use crate::types::{Error, Header, IntoBytes, KeyValue};

/// The change that the function of an [update](Client::update) makes to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes this value.
    Put(Bytes),
    /// Deletes the key.
    Delete,
    /// Leaves the key as it is.
    Keep,
}

impl Change {
    /// Writes this value.
    pub fn put(value: impl IntoBytes) -> Self {
        Self::Put(value.into_bytes())
    }
}

/// The result of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpdateResponse {
    /// The responding node, and the revision of the write. Without a write, the revision at which the key was read.
    pub header: Header,
    /// Whether the key was written or deleted.
    pub changed: bool,
    /// The key after the update, or `None` if it does not exist.
    pub kv: Option<KeyValue>,
}

type Function<'a, E> = Box<dyn FnMut(Option<&KeyValue>) -> Result<Change, E> + Send + 'a>;

/// A read-modify-write of one key; await it to run it.
#[must_use = "a request is sent when awaited"]
pub struct Update<'a, E = Error> {
    client: Client,
    key: Bytes,
    function: Function<'a, E>,
    ttl: Option<Duration>,
    timeout: Option<Duration>,
}

impl<E> Update<'_, E> {
    /// Gives the key a TTL, from 100 milliseconds to a year, if this update creates it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets the timeout of the whole update, with all its attempts.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

impl<E> fmt::Debug for Update<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Update").field("key", &self.key).finish_non_exhaustive()
    }
}

impl<'a, E: From<Error> + Send + 'a> IntoFuture for Update<'a, E> {
    type Output = Result<UpdateResponse, E>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, key, mut function, ttl, timeout } = self;
        Box::pin(async move {
            let mut steps = UpdateSteps::begin(&client, key, ttl, timeout).await?;
            loop {
                let change = function(steps.read().kv.as_ref())?;
                if let Commit::Done(response) = steps.commit(change).await? {
                    return Ok(response);
                }
            }
        })
    }
}

impl Client {
    /// Reads a key, and applies the [`Change`] that `function` returns if the key is still unchanged. Otherwise it calls
    /// `function` again with the newer value, so the function should have no side effects. It gets `None` if the key does
    /// not exist.
    ///
    /// The key keeps its lease, or the remaining time of its own TTL. Updates of one key take turns within a client. Between
    /// clients, an update that has waited long has the advantage.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::Change;
    ///
    /// client.put("admins", "alice").await?;
    /// let updated = client.update("admins", |admins| match admins {
    ///     Some(admins) => Change::put([&admins.value[..], b",bob"].concat()),
    ///     None => Change::put("bob"),
    /// });
    /// assert_eq!(updated.await?.kv.map(|kv| kv.value).as_deref(), Some(&b"alice,bob"[..]));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get) and [`put`](Self::put), and also `DeadlineExceeded` if other writers kept changing
    /// the key. After a write whose outcome is unknown, the update fails without calling `function` again.
    pub fn update<'a>(
        &self,
        key: impl IntoBytes,
        mut function: impl FnMut(Option<&KeyValue>) -> Change + Send + 'a,
    ) -> Update<'a> {
        self.try_update(key, move |kv| Ok(function(kv)))
    }

    /// Like [`update`](Self::update), with a function that may fail. Its error ends the update, and nothing is written.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::Change;
    ///
    /// client.put("limit", "many").await?;
    /// let doubled = client.try_update("limit", |kv| -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
    ///     let Some(kv) = kv else { return Ok(Change::Keep) };
    ///     let limit: u32 = str::from_utf8(&kv.value)?.parse()?;
    ///     Ok(Change::put((2 * limit).to_string()))
    /// });
    /// assert!(doubled.await.is_err());
    /// # Ok(()) }) }
    /// ```
    pub fn try_update<'a, E: From<Error>>(
        &self,
        key: impl IntoBytes,
        function: impl FnMut(Option<&KeyValue>) -> Result<Change, E> + Send + 'a,
    ) -> Update<'a, E> {
        Update { client: self.clone(), key: key.into_bytes(), function: Box::new(function), ttl: None, timeout: None }
    }
}
