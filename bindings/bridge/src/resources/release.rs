//! Releases leases, locks, leaderships, runs and registrations.

use std::time::Duration;

use d_engine_client::{CancellationToken, ErrorKind, HoldState, LossReason};
use futures_util::FutureExt;

use super::{Handles, Resource, ResourceError};

pub(crate) const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

impl Handles {
    /// Releases a lease, a lock or a leadership. If that fails, the handle stays valid, so that the host can try again.
    /// A run first records its `result`, if there is one.
    pub(super) async fn release(
        &self,
        handle: u64,
        result: Option<Result<(), String>>,
        timeout: Option<Duration>,
        cancel: &CancellationToken,
    ) -> Result<(), ResourceError> {
        // An unknown handle was already released.
        let Some((resource, usage)) = self.begin_release(handle) else { return Ok(()) };
        // The cluster is probably unreachable, and a successor may already be running.
        if resource.actual_state() == HoldState::Lost(LossReason::Expired) {
            release_in_background(resource);
            return Err(self.hold_error(handle).map_or(ResourceError::UnknownHandle, ResourceError::Call));
        }
        let was_released = resource.hold_state() == HoldState::Released;
        let mut release = Box::pin(async move {
            let _until_released = usage;
            match (&resource, result, timeout) {
                (Resource::Run(run), Some(result), None) => run.finish(result).await.map_err(ResourceError::Call),
                (Resource::Run(run), Some(result), Some(timeout)) => {
                    run.finish_within(result, timeout).await.map_err(ResourceError::Call)
                }
                _ => release_resource(resource.clone(), timeout.unwrap_or(RELEASE_TIMEOUT)).await,
            }
        });
        let released = tokio::select! {
            // Polled first, so that the release always starts.
            biased;
            released = &mut release => released,
            () = cancel.cancelled() => {
                // Continue in the background, or the lease would last for its whole TTL.
                tokio::spawn(release);
                Err(ResourceError::ReleaseUnfinished)
            }
        };
        match released {
            Err(ResourceError::Call(error)) if was_released && error.kind() == ErrorKind::Closed => {}
            released => released?,
        }
        // A run that has finished while its client closes keeps the reason of its loss.
        if self.hold_state(handle).loss().is_none() {
            self.forget(handle);
        }
        Ok(())
    }
}

/// Releases a lease, a lock or a leadership. It is no longer held afterwards, even after an error.
async fn release_resource(resource: Resource, timeout: Duration) -> Result<(), ResourceError> {
    match resource {
        Resource::Lock(lock) => lock.release_within(timeout).await?,
        Resource::Run(run) => run.release_within(timeout).await?,
        Resource::Leadership(leadership) => leadership.resign_within(timeout).await?,
        Resource::Registration(registration) => registration.close_within(timeout).await?,
        Resource::Lease(lease) => lease.revoke_within(timeout).await.map(|_| ())?,
        _ => return Err(ResourceError::UnknownHandle),
    }
    Ok(())
}

/// Starts the release before returning, because a closing client waits only for releases that have started.
pub(super) fn release_in_background(resource: Resource) {
    let mut release = Box::pin(release_resource(resource, RELEASE_TIMEOUT));
    if release.as_mut().now_or_never().is_none() {
        tokio::spawn(release);
    }
}
