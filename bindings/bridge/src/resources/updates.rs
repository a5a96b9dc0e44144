//! The two steps of a read-modify-write, between which the host runs the application's function.

use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{CancellationToken, Change, Client, Commit, UpdateResponse, UpdateSteps};
use tokio::sync::Mutex as AsyncMutex;

use super::{Handles, Resource, ResourceError};
use crate::builder::optional_millis;
use crate::messages::{BeginUpdate, ClientReply, CommitUpdate, Opened, UpdateAction, Updated, key_value};
use crate::replies;

impl Handles {
    pub(super) async fn begin_update(
        &self,
        client: &Client,
        BeginUpdate { key, ttl_ms }: BeginUpdate,
        timeout: Option<Duration>,
    ) -> Result<ClientReply, ResourceError> {
        let steps = UpdateSteps::begin(client, key, optional_millis(ttl_ms), timeout).await?;
        let (revision, kv) = (steps.read().header.revision.get(), steps.read().kv.clone());
        let opened = Opened { revision, kvs: kv.map(key_value).into_iter().collect(), ..Opened::default() };
        Ok(self.insert(Resource::Update(Arc::new(AsyncMutex::new(steps))), opened))
    }

    pub(super) async fn commit_update(
        &self,
        CommitUpdate { handle, action, value }: CommitUpdate,
        cancel: CancellationToken,
    ) -> Result<ClientReply, ResourceError> {
        let (Resource::Update(steps), _) = self.find(handle)? else { return Err(ResourceError::UnknownHandle) };
        let change = match UpdateAction::try_from(action) {
            Ok(UpdateAction::Keep) => Change::Keep,
            Ok(UpdateAction::Put) => Change::Put(value),
            Ok(UpdateAction::Delete) => Change::Delete,
            Err(_) => return Err(ResourceError::Invalid("the action of the update is unknown")),
        };
        let Ok(mut steps) = steps.try_lock() else {
            return Err(ResourceError::Invalid("the previous attempt of the update has not ended"));
        };
        steps.cancel_with(cancel);
        let commit = steps.commit(change).await;
        let again = matches!(commit, Ok(Commit::Again));
        if !again {
            // Forget it at once, so that the next update of the key need not wait for the host.
            self.forget(handle);
        }
        let (header, changed, kv) = match commit? {
            Commit::Done(UpdateResponse { header, changed, kv, .. }) => (header, changed, kv),
            Commit::Again => (steps.read().header, false, steps.read().kv.clone()),
        };
        let (header, kv) = (Some(replies::header(header)), kv.map(key_value));
        Ok(ClientReply::Updated(Updated { header, again, changed, kv }))
    }
}
