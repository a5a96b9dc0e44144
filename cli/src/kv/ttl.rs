//! Tells a key's own TTL from a lease that a client has granted. A read shows both as a lease, but the list of leases
//! has only the granted ones.

use std::time::Duration;

use d_engine_client::{Client, Error, ErrorKind, KeyValue, LeaseId, Revision};

/// How often the lookup of a TTL follows a key that is being rewritten.
const ATTEMPTS_MAX: usize = 100;

#[derive(Clone, Copy, Debug)]
pub(super) enum Lifetime {
    Permanent,
    /// Its own TTL, of which this much remains.
    Ttl(Duration),
    /// A granted lease.
    Lease,
    /// The key had a lease or a TTL, and has since expired or been deleted.
    Ended,
}

/// The lifetime of a key that was read at `revision`. Leases have no history, so it is the present one.
pub(super) async fn lifetime(client: &Client, kv: &KeyValue, revision: Revision) -> Result<Lifetime, Error> {
    let (mut lease, mut revision) = (kv.lease, revision);
    for _ in 0..ATTEMPTS_MAX {
        let Some(id) = lease else { return Ok(Lifetime::Permanent) };
        match of_lease(client, id, revision).await {
            // Each put of a key with a TTL replaces its lease.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                let now = client.get(&kv.key).min_revision(revision).await?;
                let Some(kv) = now.kv.filter(|now| now.create_revision == kv.create_revision) else {
                    return Ok(Lifetime::Ended);
                };
                (lease, revision) = (kv.lease, now.header.revision);
            }
            found => return found,
        }
    }
    Ok(Lifetime::Ended)
}

async fn of_lease(client: &Client, lease: LeaseId, revision: Revision) -> Result<Lifetime, Error> {
    match client.leases().after(LeaseId(lease.get() - 1)).limit(1).min_revision(revision).await {
        Ok(next) if next.leases.first().is_some_and(|next| next.lease == lease) => return Ok(Lifetime::Lease),
        // A denied list has a lease with a key that the caller may not read: another lease, or this one if it has
        // several keys.
        Err(error) if !error.is_permission_denied() => return Err(error),
        _ => {}
    }
    let found = client.lease_time_to_live(lease).min_revision(revision).await?;
    // Rounded up to whole seconds, so that the key never expires early.
    let remaining = Duration::from_secs(found.remaining.as_secs() + 1).min(found.ttl);
    Ok(if found.key_count > 1 { Lifetime::Lease } else { Lifetime::Ttl(remaining) })
}
