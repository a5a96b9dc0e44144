//! The requests that wait for a lock, a leadership or a run. Closing the client withdraws them.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{CancellationToken, Client, Election, Error, ErrorKind, Leadership, Once, OnceResult};
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinSet;

use super::{Handles, Resource, ResourceError};
use crate::messages::{Claim, ClientReply, Handle, Opened};
use crate::once;
use crate::replies::held;

/// Time within which a cancelled call ends. It waits for its node's answer for half of it.
const CANCELLED: Duration = Duration::from_millis(200);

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
        let mut lock = client.semaphore(name, permits).label(String::from_utf8_lossy(&label));
        if !value.is_empty() {
            lock = lock.value(value);
        }
        if ttl_ms != 0 {
            lock = lock.ttl(Duration::from_millis(ttl_ms));
        }
        if let Some(timeout) = timeout {
            lock = lock.timeout(timeout);
        }
        self.claim(cancel, async move {
            let guard = if now { lock.acquire_now().await? } else { lock.acquire().await? };
            Ok((held(guard.token(), guard.lease(), guard.key()), Some(Resource::Lock(Arc::new(guard)))))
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
        let mut election = election(client, &claim);
        if let Some(timeout) = timeout {
            election = election.timeout(timeout);
        }
        self.claim(cancel, async move { election.campaign(claim.value).await.map(elected) }).await
    }

    pub(super) fn candidate(&self, client: &Client, claim: &Claim) -> ClientReply {
        // It outlives this request and its cancellation.
        let candidate = election(&client.cancelled_by(CancellationToken::new()), claim).candidate(&claim.value);
        self.opened(Resource::Candidate(Arc::new(AsyncMutex::new(candidate))), Opened::default())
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
                OnceResult::Won(run) => {
                    (Opened { last_run, ..held(run.token(), run.lease(), run.key()) }, Some(Resource::Run(run.into())))
                }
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
                    Ok((opened, Some(resource))) => Ok(handles.opened(resource, opened)),
                    Ok((opened, None)) => Ok(ClientReply::Opened(opened)),
                    Err(error) => Err(ResourceError::Call(error)),
                },
                // Another client holds the lock, and the claim behind it is still being withdrawn. That goes on in the
                // background.
                () = overdue(&cancel) => Err(ResourceError::Cancelled),
            }
        });
        match task.join_next().await {
            Some(Ok(claimed)) => claimed,
            Some(Err(fault)) if fault.is_panic() => resume_unwind(fault.into_panic()),
            _ => Err(ResourceError::Closed),
        }
    }
}

/// Resolves when a call should have ended after its cancellation.
async fn overdue(cancel: &CancellationToken) {
    cancel.cancelled().await;
    tokio::time::sleep(CANCELLED).await;
}

fn election(client: &Client, claim: &Claim) -> Election {
    let election = client.election(&claim.name);
    if claim.ttl_ms == 0 { election } else { election.ttl(Duration::from_millis(claim.ttl_ms)) }
}

fn elected(leadership: Leadership) -> (Opened, Option<Resource>) {
    let opened = held(leadership.token(), leadership.lease(), leadership.key());
    (opened, Some(Resource::Leadership(Arc::new(leadership))))
}
