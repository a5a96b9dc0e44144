//! Joins a lock queue in one commit: the claimant draws the ID of its lease, and sends the grant and its key together.
//!
//! The two requests may be applied in either order, and the ID may be in use. So the claimant is in the queue only if
//! its own grant has succeeded, and its key was created after that. Otherwise it writes the key again or draws another
//! ID. `tests/models/locks.pml` checks this.

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_common::guard;
use d_engine_proto::{LeaseId, Revision};
use futures_util::future::{OptionFuture, join};

use super::claim::{Claim, ClaimRequest};
use super::lease_id::draw_lease_id;
use super::pending_key::PendingKey;
use super::queue_entry::{Joined, QueueEntry};
use super::waits::acquire_slot;
use crate::client::Client;
use crate::lease::LeaseKeeper;
use crate::types::{Error, ErrorKind, Outcome};

/// How many IDs one join draws at most. Even a second one is rare.
const DRAWS_MAX: usize = 4;

/// Joins a queue, maybe after an earlier try under `lease`. That lease has to end first: servers that were unavailable
/// give it its full TTL again, and the claimant would wait for itself. Afterwards `lease` is the one that this try was
/// granted, also if the try fails. Dropping the future leaves the queue.
pub(super) async fn join_queue(
    client: &Client,
    request: &ClaimRequest,
    lease: &mut Option<LeaseId>,
) -> Result<(Claim, QueueEntry), Error> {
    if let Some(former) = *lease {
        match client.revoke_lease(former).await {
            Err(error) if error.kind() != ErrorKind::LeaseNotFound => return Err(error),
            _ => *lease = None,
        }
    }
    let mut lists = QueueEntry::can_list(request);
    for _ in 0..DRAWS_MAX {
        let limiter = client.shared().claims.join_limiter(request.queue.name());
        let join_slot = acquire_slot(client, limiter, client.call_timeout()).await;
        let mut entry = QueueEntry::new(client, request, draw_lease_id(), join_slot);
        let (claim, early) = match grant(client, request, &mut entry, lists).await {
            Err(error) if error.kind() == ErrorKind::LeaseExists => continue,
            granted => granted?,
        };
        *lease = Some(claim.lease());
        let joined = match early {
            Some(joined) => joined,
            None if lists => entry.put_and_list(client).await,
            None => entry.put(client).await,
        };
        match joined {
            Ok(Joined::Created) => return Ok((claim, entry)),
            Ok(Joined::Collided) => {}
            // The values of the other claimants have made the response too large.
            Err(error) if lists && error.kind() == ErrorKind::AlreadyAcknowledged => lists = false,
            Err(error) => return Err(error),
        }
        claim.leave(None).await?;
        *lease = None;
    }
    let message = format!("each of {DRAWS_MAX} random lease IDs, or the key for it, was already in use");
    Err(Error::new(request.operation, ErrorKind::LeaseExists, Outcome::NotApplied, message))
}

/// Grants the entry's lease and, if it `lists` the queue, writes its key at the same time. Also returns the result of
/// that write, unless the key is still to be written.
async fn grant(
    client: &Client,
    request: &ClaimRequest,
    entry: &mut QueueEntry,
    lists: bool,
) -> Result<(Claim, Option<Result<Joined, Error>>), Error> {
    let (lease, sent) = (entry.lease, Moment::now());
    // A claimant that gives up in an outage would have to withdraw a key that it has never sent.
    let is_paired = lists && client.shared().state.lock().topology.leader_is_usable();
    let mut pending = is_paired.then(|| {
        let name = Bytes::copy_from_slice(request.queue.name());
        PendingKey::new(client, Some(name), &request.queue.key(lease), &request.value, lease)
    });
    let write = OptionFuture::from(if is_paired { Some(entry.put_and_list(client)) } else { None });
    let (granted, joined) = join(client.grant_lease(request.ttl).id(lease).into_future(), write).await;
    let may_be_written = match &joined {
        Some(Ok(Joined::Created)) => true,
        Some(Err(error)) => error.outcome() != Outcome::NotApplied,
        Some(Ok(Joined::Collided)) | None => false,
    };
    if let Some(pending) = pending.take_if(|_| !may_be_written) {
        pending.dismiss();
    }
    let (ttl, granted_at) = match granted {
        Err(error) if !guard!("own-grant") && error.kind() == ErrorKind::LeaseExists => (request.ttl, Revision(0)),
        granted => granted.map(|granted| (granted.ttl, granted.header.revision))?,
    };
    let keeper = LeaseKeeper::adopt(client.clone(), lease, ttl, sent, client.call_timeout()).await;
    let claim = Claim::new(client, request, keeper);
    if let Some(pending) = pending {
        pending.dismiss();
    }
    let joined = match joined {
        // The write has overtaken the grant.
        Some(Err(error)) if error.kind() == ErrorKind::LeaseNotFound => None,
        // The key was attached to an earlier lease with this ID, and was deleted with it.
        Some(Ok(Joined::Created)) if guard!("grant-first") && granted_at >= entry.token.revision => {
            Some(Ok(Joined::Collided))
        }
        joined => joined,
    };
    Ok((claim, joined))
}
