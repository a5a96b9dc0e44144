//! The requests that wait for a lock, a leadership or a run. Closing the client withdraws them.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{CancellationToken, Client, Election, Error, ErrorKind, Leadership, Lock, Once, OnceResult};
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinSet;

use super::{Handles, Resource, ResourceError};
use crate::builder::{BuilderExt, optional_millis};
use crate::messages::{Claim, ClientReply, Handle, Opened};
use crate::once;
use crate::replies::opened_hold;

/// How long a cancelled call may take to return. It waits up to half of this for the node's response.
const CANCEL_GRACE_PERIOD: Duration = Duration::from_millis(200);

impl Handles {
    pub(super) async fn lock(
        self: &Arc<Self>,
        client: &Client,
        Claim { name, value, ttl_ms, now, permits, label }: Claim,
        timeout: Option<Duration>,
        cancel: CancellationToken,
    ) -> Result<ClientReply, ResourceError> {
        // The client rejects numbers that are too large.
        let permits = permits.map_or(1, |permits| u32::try_from(permits).unwrap_or(u32::MAX));
        let lock = client
            .semaphore(name, permits)
            .label(String::from_utf8_lossy(&label))
            .with_if(!value.is_empty(), |lock| lock.value(value))
            .with_some(optional_millis(ttl_ms), Lock::ttl)
            .with_some(timeout, Lock::timeout);
        self.claim(cancel, async move {
            let guard = if now { lock.acquire_now().await? } else { lock.acquire().await? };
            Ok((opened_hold(guard.token(), guard.lease(), guard.key()), Some(Resource::Lock(Arc::new(guard)))))
        })
        .await
    }

    pub(super) async fn campaign(
        self: &Arc<Self>,
        client: &Client,
        claim: Claim,
        timeout: Option<Duration>,
        cancel: CancellationToken,
    ) -> Result<ClientReply, ResourceError> {
        let election = election(client, &claim).with_some(timeout, Election::timeout);
        self.claim(cancel, async move { election.campaign(claim.value).await.map(elected) }).await
    }

    pub(super) fn candidate(&self, client: &Client, claim: &Claim) -> ClientReply {
        // The candidate outlives this request and its cancellation.
        let candidate = election(&client.cancelled_by(CancellationToken::new()), claim).candidate(&claim.value);
        self.insert(Resource::Candidate(Arc::new(AsyncMutex::new(candidate))), Opened::default())
    }

    pub(super) async fn next_term(
        self: &Arc<Self>,
        Handle { handle }: Handle,
        cancel: CancellationToken,
    ) -> Result<ClientReply, ResourceError> {
        let (Resource::Candidate(candidate), _) = self.find(handle)? else { return Err(ResourceError::UnknownHandle) };
        let cancelled = cancel.clone();
        let campaign = async move {
            let mut candidate = candidate.lock().await;
            let leadership = cancelled.run_until_cancelled(candidate.next_term()).await.transpose()?;
            Ok(leadership.map(elected).unwrap_or_default())
        };
        match self.claim(cancel, campaign).await? {
            ClientReply::Opened(Opened { handle: 0, .. }) => Err(ResourceError::Cancelled),
            reply => Ok(reply),
        }
    }

    pub(super) async fn once(
        self: &Arc<Self>,
        request: Once,
        cancel: CancellationToken,
    ) -> Result<ClientReply, ResourceError> {
        let claimed = self.claim(cancel, async move {
            let result = request.claim().await?;
            let last_run = Some(once::last_run(&result));
            Ok(match result {
                OnceResult::Won(run) => (
                    Opened { last_run, ..opened_hold(run.token(), run.lease(), run.key()) },
                    Some(Resource::Run(run.into())),
                ),
                OnceResult::Skipped { .. } => (Opened { last_run, ..Opened::default() }, None),
            })
        });
        let was_closing = *self.closing.borrow();
        claimed.await.map_err(|error| match error {
            ResourceError::Closed if !was_closing => ResourceError::ClaimInterrupted(ErrorKind::Closed),
            ResourceError::Cancelled => ResourceError::ClaimInterrupted(ErrorKind::Cancelled),
            error => error,
        })
    }

    /// Waits for a lock or a leadership until the client begins to close. The claim runs in a task of its own, because
    /// the thread that waits here may be the one that closes the client, in a signal handler.
    async fn claim(
        self: &Arc<Self>,
        cancel: CancellationToken,
        claim: impl Future<Output = Result<(Opened, Option<Resource>), Error>> + Send + 'static,
    ) -> Result<ClientReply, ResourceError> {
        // Closing the client waits until all receivers are dropped.
        if *self.closing.borrow() {
            return Err(ResourceError::Closed);
        }
        let (handles, mut closing) = (Arc::clone(self), self.closing.subscribe());
        // Dropping the set aborts the task.
        let mut task = JoinSet::new();
        task.spawn(async move {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => Err(ResourceError::Closed),
                claimed = claim => match claimed {
                    Ok((opened, Some(resource))) => Ok(handles.insert(resource, opened)),
                    Ok((opened, None)) => Ok(ClientReply::Opened(opened)),
                    Err(error) => Err(ResourceError::Call(error)),
                },
                // Another client holds the lock, and withdrawing this claim takes long. That continues in the
                // background.
                () = cancel_grace_expired(&cancel) => Err(ResourceError::Cancelled),
            }
        });
        match task.join_next().await {
            Some(Ok(claimed)) => claimed,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => Err(ResourceError::Closed),
        }
    }
}

async fn cancel_grace_expired(cancel: &CancellationToken) {
    cancel.cancelled().await;
    tokio::time::sleep(CANCEL_GRACE_PERIOD).await;
}

fn election(client: &Client, claim: &Claim) -> Election {
    client.election(&claim.name).with_some(optional_millis(claim.ttl_ms), Election::ttl)
}

fn elected(leadership: Leadership) -> (Opened, Option<Resource>) {
    let opened = opened_hold(leadership.token(), leadership.lease(), leadership.key());
    (opened, Some(Resource::Leadership(Arc::new(leadership))))
}
