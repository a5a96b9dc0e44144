//! A claimant's entry in a lock queue: checks whether the claimant's turn has come, and waits until it has.
//!
//! With N permits, it is a claimant's turn once fewer than N earlier claimants are left, and all of them asked for N
//! permits too. A lock is the case N = 1. So the latest of any set of holders has counted all the others, and a
//! claimant that asked for another N, or knows nothing of semaphores, never holds the name together with them.
//!
//! The work of a claimant depends on N, and not on the length of the queue:
//!
//! - To know that it must wait, it needs to see only N earlier claimants. The server numbers leases in ascending
//!   order, so the keys just below its own are the claimants just before it.
//! - A few earlier claimants may have greater keys: those that got their lease later but joined sooner, and clients of
//!   etcd. It lists the greater keys once, when it joins, before many later claimants are among them.
//! - It watches the 2N - 1 earlier claimants whose keys are nearest, and reads again only when fewer than N of them are left. So a
//!   release notifies about 2N - 1 waiters, and normally only the next holder sends a request.
//!
//! No waiter relies on another to pass a notification on, so a waiter that has crashed takes up one permit at most.

use std::cmp::Ordering;
use std::collections::HashSet;

use bytes::Bytes;
use d_engine_proto::v1::{self, txn_operation::Operation, txn_result};
use d_engine_proto::{Epoch, LeaseId, Revision, limits};
use tokio::sync::OwnedSemaphorePermit;

use super::claimant::{LockClaimant, LockStatus, printable};
use super::fencing::FencingToken;
use super::queue::{ClaimRequest, Queue, lease_ended};
use crate::client::Client;
use crate::requests::write;
use crate::types::{Consistency, Error, ErrorKind, Header, KeyRange, KeyValue, Outcome};

/// Keys that the joining transaction lists.
const JOIN_KEYS_MAX: u64 = 100;
/// A claimant with a larger key and value joins with a plain put, as the transaction or its response could be too large.
const JOIN_BYTES_MAX: usize = 4096;
/// Upper bound of the encoded size of a listed key's revisions, version and lease.
const KEY_METADATA_BYTES_MAX: u64 = 64;
/// The extra keys that a claimant reads, because its own key and those of later claimants are among the results.
const SPARE_KEYS: u64 = 8;
/// Holders that an error message names.
const NAMED_MAX: usize = 3;

/// One claimant's entry in a queue. The [`Claim`](super::queue::Claim) keeps its key alive.
#[derive(Debug)]
pub(super) struct QueueEntry {
    client: Client,
    request: ClaimRequest,
    key: Bytes,
    pub(super) token: FencingToken,
    /// The earlier claimants with greater keys that may still be there; `None` until they were listed.
    greater_keys: Option<Vec<Bytes>>,
    /// Whether the queue was seen to be empty when the claimant joined.
    is_alone: bool,
    /// The latest revision at which the queue was read.
    pub(super) seen: Revision,
    /// Held until the queue was first read; see [`Claims::join_limiter`](crate::calls::Claims::join_limiter).
    join_slot: Option<OwnedSemaphorePermit>,
}

/// Earlier claimants that keep a claimant waiting.
#[derive(Debug)]
pub(super) struct Blockers {
    /// In the order of the queue.
    claimants: Vec<LockClaimant>,
    /// Whether there are no other earlier claimants.
    is_complete: bool,
}

impl QueueEntry {
    /// Writes the key of `lease`, with the cancellation of `client`. Later requests are not cancelled.
    pub(super) async fn create(
        client: &Client,
        request: &ClaimRequest,
        lease: LeaseId,
        join_slot: Option<OwnedSemaphorePermit>,
    ) -> Result<Self, Error> {
        let key = request.queue.key(lease);
        let mut entry = Self { key, join_slot, ..Self::unjoined(client.uncancelled(), request) };
        if entry.key.len() + request.value.len() > JOIN_BYTES_MAX {
            entry.set_position(client.put(&entry.key, &request.value).lease(lease).await?.header);
        } else {
            entry.put_and_list(client, lease).await?;
        }
        Ok(entry)
    }

    /// Reads a queue without joining it, and returns the claimants that would block a new claimant. After `None`, only
    /// joining shows whether the name is free. The returned entry has no key, and serves only for
    /// [`describe_holders`](Self::describe_holders).
    ///
    /// # Errors
    /// `FailedPrecondition` if the holders use another number of permits.
    pub(super) async fn preview(client: &Client, request: &ClaimRequest) -> Result<Option<(Self, Blockers)>, Error> {
        let mut entry = Self::unjoined(client.clone(), request);
        let last =
            client.range(request.queue.range()).descending().keys_only().limit(entry.window() as u64 + SPARE_KEYS);
        // A stale read could show a holder that has released the name.
        let page = match last.consistency(Consistency::Linearizable).await {
            // The servers may enforce another consistency.
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => return Ok(None),
            page => page?,
        };
        entry.set_position(page.header);
        entry.token.revision = entry.seen.next();
        let mut keys: Vec<_> = entry.earlier(page.kvs).map(|kv| kv.key).collect();
        if keys.len() < entry.permits() {
            return Ok(None);
        }
        let is_complete = page.rest.is_none() && keys.len() <= entry.window();
        keys.truncate(entry.window());
        let blockers = Blockers { claimants: entry.read(&keys).await?, is_complete };
        Ok(entry.must_wait_for(&blockers).await?.then_some((entry, blockers)))
    }

    fn unjoined(client: Client, request: &ClaimRequest) -> Self {
        let (request, seen) = (request.clone(), Revision(0));
        let token = FencingToken { epoch: Epoch(0), revision: seen };
        Self { client, request, key: Bytes::new(), token, greater_keys: None, is_alone: false, seen, join_slot: None }
    }

    fn set_position(&mut self, Header { epoch, revision, .. }: Header) {
        (self.token, self.seen) = (FencingToken { epoch, revision }, revision);
    }

    /// Writes the key, and in the same transaction looks for a smaller key and lists the claimants with greater keys,
    /// unless there are too many. A separate read would also return all claimants that join meanwhile, which in a burst
    /// is most of them.
    async fn put_and_list(&mut self, client: &Client, lease: LeaseId) -> Result<(), Error> {
        let (whole, own) = (self.queue().range(), KeyRange::key(&self.key));
        let list = |range: KeyRange, limit| {
            Operation::Range(v1::RangeRequest {
                range: Some(range.into()),
                limit,
                keys_only: true,
                ..Default::default()
            })
        };
        // The session must be able to keep the response for a retry, also if the name is long.
        let fitting = limits::SESSION_ANSWER_BYTES_MAX / 2 / (self.key.len() as u64 + KEY_METADATA_BYTES_MAX);
        let (key, value) = (self.key.clone(), self.request.value.clone());
        let then = [
            Operation::Put(v1::PutRequest { key, value, lease: lease.get(), ..Default::default() }),
            list(KeyRange::between(whole.start(), own.end()), 1),
            list(KeyRange::between(own.end(), whole.end()), fitting.min(JOIN_KEYS_MAX)),
        ];
        let then = then.map(|step| v1::TxnOperation { operation: Some(step) });
        let mut request = v1::TxnRequest { then: then.into(), ..Default::default() };
        let mut response = write(client, &mut request, client.call_timeout()).await?;
        self.set_position(response.header.unwrap_or_default().into());
        let mut last_list = || match response.results.pop()?.result? {
            txn_result::Result::Range(listed) if !listed.more => Some(listed.kvs.into_iter().map(KeyValue::from)),
            _ => None,
        };
        self.greater_keys =
            last_list().map(|kvs| kvs.filter(|kv| self.queue().is_entry(kv)).map(|kv| kv.key).collect());
        if let Some(smallest) = last_list().and_then(|mut kvs| kvs.next()).filter(|kv| kv.key == self.key) {
            self.token.revision = smallest.create_revision;
            self.is_alone = self.greater_keys.as_ref().is_some_and(Vec::is_empty);
        }
        Ok(())
    }

    fn queue(&self) -> &Queue {
        &self.request.queue
    }

    fn permits(&self) -> usize {
        self.request.permits as usize
    }

    /// The number of earlier claimants that are watched.
    fn window(&self) -> usize {
        2 * self.permits() - 1
    }

    fn earlier(&self, kvs: Vec<KeyValue>) -> impl Iterator<Item = KeyValue> {
        kvs.into_iter().filter(|kv| kv.create_revision < self.token.revision && self.queue().is_entry(kv))
    }

    /// Reads the queue. Returns `None` if it is this claimant's turn.
    ///
    /// The reads need not be at one revision, and any node that has seen the claimant join may answer: earlier
    /// claimants only ever leave, so a stale read can only show too many of them.
    ///
    /// # Errors
    /// `LeaseNotFound` if the claimant's key is gone; `FailedPrecondition` if the holders use another number of
    /// permits.
    pub(super) async fn blockers(&mut self) -> Result<Option<Blockers>, Error> {
        let _join_slot = self.join_slot.take();
        if self.is_alone {
            return Ok(None);
        }
        loop {
            let (mut keys, mut is_complete) = self.nearest_below().await?;
            let greater_keys = self.greater_keys.as_deref().unwrap_or_default();
            let reads_greater = keys.len() < self.window();
            if reads_greater {
                keys.extend_from_slice(greater_keys);
            } else {
                is_complete &= greater_keys.is_empty();
            }
            let blockers = Blockers { claimants: self.read(&keys).await?, is_complete };
            if reads_greater {
                let keys = blockers.claimants.iter().map(|claimant| &claimant.key);
                self.greater_keys = Some(keys.filter(|key| **key > self.key).cloned().collect());
            }

            if self.must_wait_for(&blockers).await? {
                return Ok(Some(blockers));
            }
            if is_complete {
                return Ok(None);
            }
        }
    }

    /// Whether these earlier claimants are enough to keep this one waiting.
    async fn must_wait_for(&self, blockers: &Blockers) -> Result<bool, Error> {
        if blockers.claimants.iter().all(|claimant| claimant.permits == self.request.permits) {
            return Ok(blockers.claimants.len() >= self.permits());
        }
        // The blocker with another number of permits may be about to get this error itself. Only the holders count.
        match self.holders(blockers).await?.first().filter(|holder| holder.permits != self.request.permits) {
            Some(holder) => Err(self.permit_mismatch(holder)),
            None => Ok(true),
        }
    }

    /// The keys of the earlier claimants just below this one, and whether there are no more. The descending read also
    /// fills `greater_keys`, unless they are known.
    async fn nearest_below(&mut self) -> Result<(Vec<Bytes>, bool), Error> {
        let whole = self.queue().range();
        let mut rest = Some(match self.greater_keys {
            Some(_) => KeyRange::between(whole.start(), KeyRange::key(&self.key).end()),
            None => whole,
        });
        let mut limit = self.window() as u64 + SPARE_KEYS;
        let (mut greater, mut is_present, mut keys) = (Vec::new(), false, Vec::new());
        while let Some(range) = rest.take_if(|_| keys.len() < self.window()) {
            let page = self.client.range(range).descending().keys_only().limit(limit).min_revision(self.seen).await?;
            for kv in page.kvs.into_iter().filter(|kv| self.request.queue.is_entry(kv)) {
                match kv.key.cmp(&self.key) {
                    Ordering::Greater => greater.push(kv),
                    Ordering::Equal => (is_present, self.token.revision) = (true, kv.create_revision),
                    Ordering::Less if kv.create_revision < self.token.revision => keys.push(kv.key),
                    Ordering::Less => {}
                }
            }
            (self.seen, rest) = (page.header.revision, page.rest);
            // Many other keys may lie below the name.
            limit = limits::RANGE_PAGE_KEYS_MAX.min(8 * limit);
        }
        if !is_present {
            return Err(lease_ended());
        }
        if self.greater_keys.is_none() {
            self.greater_keys = Some(self.earlier(greater).map(|kv| kv.key).collect());
        }
        let is_complete = rest.is_none() && keys.len() <= self.window();
        keys.truncate(self.window());
        Ok((keys, is_complete))
    }

    /// The earlier claimants among these keys that are still there, in the order of the queue.
    async fn read(&self, keys: &[Bytes]) -> Result<Vec<LockClaimant>, Error> {
        let (mut claimants, mut rest) = (Vec::new(), keys);
        let mut at_once = usize::try_from(limits::GET_MANY_KEYS_MAX).unwrap_or(usize::MAX);
        while !rest.is_empty() {
            let (keys, later) = rest.split_at(at_once.min(rest.len()));
            match self.client.get_many(keys).min_revision(self.seen).await {
                Ok(found) => {
                    claimants.extend(self.earlier(found.kvs).map(|kv| LockClaimant::of(kv, self.token.epoch)));
                    rest = later;
                }
                // The keys or their values are too large for one message.
                Err(error) if keys.len() > 1 && is_too_large(&error) => at_once = keys.len() / 2,
                Err(error) => return Err(error),
            }
        }
        claimants.sort_by_key(|claimant| claimant.token);
        Ok(claimants)
    }

    /// Waits until the nearest blockers no longer keep this claimant waiting. Others still may.
    pub(super) async fn wait_for_blockers(&self, blockers: Blockers) -> Result<(), Error> {
        let (mut agreeing, mut disagreeing) = (HashSet::new(), HashSet::new());
        // The lowest keys are those just below this one, and then those just above it: no other earlier claimant is in
        // the watched range.
        let mut nearest = blockers.claimants;
        nearest.sort_by(|one, other| one.key.cmp(&other.key));
        for claimant in nearest.into_iter().take(self.window()) {
            let keys = if claimant.permits == self.request.permits { &mut agreeing } else { &mut disagreeing };
            keys.insert(claimant.key);
        }
        let keys = || agreeing.iter().chain(&disagreeing);
        let (Some(lowest), Some(highest)) = (keys().min(), keys().max()) else { return Ok(()) };
        let range = KeyRange::between(lowest, KeyRange::key(highest).end());
        let mut watch = self.client.watch_range(range).from(self.seen.next()).deletes_only().keys_only().await?;
        while agreeing.len() >= self.permits() || !disagreeing.is_empty() {
            // A watch ends only after an error.
            for deletion in watch.next().await.ok_or_else(lease_ended)??.events.iter() {
                agreeing.remove(&deletion.key()[..]);
                disagreeing.remove(&deletion.key()[..]);
            }
        }
        Ok(())
    }

    /// Returns the first holders, one more than an error message names. Unless the blockers are complete, this lists
    /// the whole queue, so it is only for errors.
    async fn holders(&self, blockers: &Blockers) -> Result<Vec<LockClaimant>, Error> {
        let first = if blockers.is_complete {
            blockers.claimants.iter().take(NAMED_MAX + 1).cloned().collect()
        } else {
            let all = self.client.range(self.queue().range()).keys_only().min_revision(self.seen).all().await?;
            let mut earlier: Vec<_> = self.earlier(all).collect();
            earlier.sort_by_key(|kv| kv.create_revision);
            let keys: Vec<_> = earlier.into_iter().take(NAMED_MAX + 1).map(|kv| kv.key).collect();
            self.read(&keys).await?
        };
        Ok(LockStatus::of(first).holders)
    }

    /// The error message that says that the name is held, and by whom.
    pub(super) async fn describe_holders(&self, blockers: &Blockers) -> String {
        // That the name was held is certain, even if its holders cannot be read or have left since.
        let holders = self.holders(blockers).await.unwrap_or_default();
        let mut named: Vec<_> = holders.iter().take(NAMED_MAX).map(LockClaimant::display_name).collect();
        if holders.len() > NAMED_MAX {
            named.push("and others".to_owned());
        }
        let holders = if named.is_empty() { "another client".to_owned() } else { named.join("; ") };
        let name = printable(self.queue().name());
        match self.request.permits {
            1 => format!("{} \"{name}\" is already held by {holders}", self.request.noun),
            permits if blockers.claimants.iter().any(|claimant| claimant.permits != permits) => format!(
                "semaphore \"{name}\" is held by {holders}, and an earlier request waits for it as a lock or with \
                 another number of permits"
            ),
            permits => format!("semaphore \"{name}\" has no free permit ({permits} permits): it is held by {holders}"),
        }
    }

    fn permit_mismatch(&self, holder: &LockClaimant) -> Error {
        let [theirs, ours] = [holder.permits, self.request.permits].map(|permits| match permits {
            1 => "a lock or election".to_owned(),
            permits => format!("a semaphore with {permits} permits"),
        });
        let message = format!(
            "\"{}\" is held as {theirs} by {}, but this request is for {ours}: use the same number of permits in every \
             client, or wait until all holders have released it",
            printable(self.queue().name()),
            holder.display_name(),
        );
        Error::new(self.request.operation, ErrorKind::FailedPrecondition, Outcome::NotApplied, message)
    }
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::ResourceExhausted) && !error.is_retryable()
}
