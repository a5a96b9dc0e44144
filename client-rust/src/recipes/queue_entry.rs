//! A claimant's entry in a lock queue: checks whether the claimant's turn has come, and waits until it has.
//!
//! With N permits, it is a claimant's turn once fewer than N earlier claimants are left, and all of them asked for N
//! permits too. A lock is the case N = 1. So the latest of any set of holders has counted all the others, and a
//! claimant that asked for another N, or knows nothing of semaphores, never holds the name together with them.
//!
//! The work of a claimant depends on N, and not on the length of the queue:
//!
//! - To know that it must wait, it needs to see only N earlier claimants. Lease IDs roughly ascend with the time, so the
//!   keys just below its own are usually the claimants just before it. The joining transaction lists them.
//! - A few earlier claimants may have greater keys: those that drew their ID later but joined sooner, those whose clock
//!   is ahead, and clients of etcd. It lists the greater keys once, when it joins, before later claimants are among them.
//! - It watches the latest 2N - 1 earlier claimants that it has seen, and reads again only when fewer than N of them are
//!   left. So a release notifies about 2N - 1 waiters, and normally only the next holder sends a request.
//!
//! No waiter relies on another to pass a notification on, so a waiter that has crashed takes up one permit at most.

use std::cmp::{Ordering, Reverse};
use std::collections::HashSet;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::v1::{self, txn_operation::Operation, txn_result};
use d_engine_proto::{Epoch, LeaseId, Revision, limits};
use tokio::sync::OwnedSemaphorePermit;

use super::claim::{ClaimRequest, lease_ended};
use super::claimant::{LockClaimant, LockStatus, printable};
use super::fencing::FencingToken;
use super::queue::Queue;
use crate::calls::JOINING_MAX;
use crate::client::Client;
use crate::requests::write;
use crate::types::{Consistency, Error, ErrorKind, Header, KeyRange, KeyValue, Outcome};

const GREATER_KEYS_MAX: u64 = 100;
/// A claimant with a larger key and value lists nothing when it joins, as the transaction or its response could be too
/// large.
const JOIN_BYTES_MAX: usize = 4096;
/// Upper bound of the encoded size of a listed key's revisions, version and lease.
const KEY_METADATA_BYTES_MAX: u64 = 64;
/// The extra keys that a claimant reads, because its own key and those of later claimants are among the results.
const SPARE_KEYS: u64 = 8;
const NAMED_MAX: usize = 3;

/// One claimant's entry in a queue. The [`Claim`](super::claim::Claim) keeps its key alive.
#[derive(Debug)]
pub(super) struct QueueEntry {
    client: Client,
    request: ClaimRequest,
    pub(super) lease: LeaseId,
    key: Bytes,
    pub(super) token: FencingToken,
    /// The earlier claimants with greater keys that may still be there, in the order of the queue; `None` until they
    /// were listed.
    greater_keys: Option<Vec<Bytes>>,
    /// The earlier claimants that the joining transaction has listed, until they are first used.
    listed: Option<Blockers>,
    pub(super) seen: Revision,
    /// The revision of the latest read that found this claimant's key; 0 before the first.
    pub(super) present_at: Revision,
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
    /// None of them had left by this revision.
    revision: Revision,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Joined {
    Created,
    /// Another client has the same lease ID.
    Collided,
}

impl QueueEntry {
    /// The entry for `lease`, whose key is still to be written. Its reads are not cancelled with `client`.
    pub(super) fn new(
        client: &Client,
        request: &ClaimRequest,
        lease: LeaseId,
        join_slot: Option<OwnedSemaphorePermit>,
    ) -> Self {
        Self { lease, key: request.queue.key(lease), join_slot, ..Self::unjoined(client.uncancelled(), request) }
    }

    pub(super) fn can_list(request: &ClaimRequest) -> bool {
        request.queue.name().len() + request.value.len() <= JOIN_BYTES_MAX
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
        let blockers = Blockers { claimants: entry.read(&keys).await?, is_complete, revision: entry.seen };
        Ok(entry.must_wait_for(&blockers).await?.then_some((entry, blockers)))
    }

    fn unjoined(client: Client, request: &ClaimRequest) -> Self {
        let (request, seen) = (request.clone(), Revision(0));
        let token = FencingToken { epoch: Epoch(0), revision: seen };
        let (lease, key, present_at) = (LeaseId(0), Bytes::new(), Revision(0));
        Self { client, request, lease, key, token, greater_keys: None, listed: None, seen, present_at, join_slot: None }
    }

    fn set_position(&mut self, Header { epoch, revision, .. }: Header) {
        (self.token, self.seen) = (FencingToken { epoch, revision }, revision);
    }

    /// Writes the key unless it exists, with the cancellation of `client`.
    pub(super) async fn put(&mut self, client: &Client) -> Result<Joined, Error> {
        let (key, value, lease) = (self.key.clone(), self.request.value.clone(), self.lease.get());
        let mut request = v1::CompareAndSwapRequest { key, value, lease, ..Default::default() };
        let response = write(client, &mut request, client.call_timeout()).await?;
        self.set_position(response.header.unwrap_or_default().into());
        Ok(if response.succeeded { Joined::Created } else { Joined::Collided })
    }

    /// Like [`put`](Self::put), and in the same transaction lists the claimants on both sides of the key. A separate
    /// read would also return all claimants that join meanwhile, which in a burst is most of them.
    pub(super) async fn put_and_list(&mut self, client: &Client) -> Result<Joined, Error> {
        let (whole, own) = (self.queue().range(), KeyRange::key(&self.key));
        let (key, value) = (self.key.clone(), self.request.value.clone());
        // The session must be able to keep the response for a retry. The other claimants probably have similar values.
        let fitting =
            limits::SESSION_ANSWER_BYTES_MAX / 4 / ((key.len() + value.len()) as u64 + KEY_METADATA_BYTES_MAX);
        let list = |range: KeyRange, order: v1::RangeOrder, limit: u64| {
            let (range, order, limit) = (Some(range.into()), order.into(), limit.min(fitting));
            Operation::Range(v1::RangeRequest { range, order, limit, ..Default::default() })
        };
        let below_max = (self.window() + JOINING_MAX) as u64;
        let then = [
            Operation::Put(v1::PutRequest { key: key.clone(), value, lease: self.lease.get(), ..Default::default() }),
            list(KeyRange::between(whole.start(), own.start()), v1::RangeOrder::Descending, below_max),
            list(KeyRange::between(own.end(), whole.end()), v1::RangeOrder::Ascending, GREATER_KEYS_MAX),
        ];
        let then = then.map(|step| v1::TxnOperation { operation: Some(step) }).into();
        let target = Some(v1::compare::Target::CreateRevision(0));
        let is_absent = v1::Compare { key, relation: v1::compare::Relation::Equal.into(), target };
        let compare = if guard!("absent-key") { vec![is_absent] } else { Vec::new() };
        let mut request = v1::TxnRequest { compare, then, ..Default::default() };
        let mut response = write(client, &mut request, client.call_timeout()).await?;
        if !response.succeeded {
            return Ok(Joined::Collided);
        }
        self.set_position(response.header.unwrap_or_default().into());
        let mut last_list = || match response.results.pop()?.result? {
            txn_result::Result::Range(listed) => Some(listed),
            _ => None,
        };
        if let (Some(greater), Some(below)) = (last_list(), last_list())
            && !greater.more
        {
            let kvs = below.kvs.into_iter().chain(greater.kvs.into_iter().filter(|_| guard!("greater-keys")));
            let claimants = self.claimants(kvs.map(KeyValue::from).collect());
            self.greater_keys = Some(self.greater_among(&claimants).collect());
            self.listed = Some(Blockers { claimants, is_complete: !below.more, revision: self.seen });
        }
        Ok(Joined::Created)
    }

    fn queue(&self) -> &Queue {
        &self.request.queue
    }

    fn permits(&self) -> usize {
        self.request.permits as usize
    }

    fn window(&self) -> usize {
        2 * self.permits() - 1
    }

    fn earlier(&self, kvs: Vec<KeyValue>) -> impl Iterator<Item = KeyValue> {
        kvs.into_iter().filter(|kv| kv.create_revision < self.token.revision && self.queue().is_entry(kv))
    }

    fn claimants(&self, kvs: Vec<KeyValue>) -> Vec<LockClaimant> {
        let mut claimants: Vec<_> = self.earlier(kvs).map(|kv| LockClaimant::of(kv, self.token.epoch)).collect();
        claimants.sort_by_key(|claimant| claimant.token);
        claimants
    }

    fn greater_among(&self, claimants: &[LockClaimant]) -> impl Iterator<Item = Bytes> {
        claimants.iter().map(|claimant| &claimant.key).filter(|key| **key > self.key).cloned()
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
        loop {
            let blockers = match self.listed.take() {
                Some(listed) => listed,
                None => self.read_blockers().await?,
            };
            if self.must_wait_for(&blockers).await? {
                return Ok(Some(blockers));
            }
            if blockers.is_complete {
                return Ok(None);
            }
        }
    }

    /// Reads the earlier claimants just below this one, and those with greater keys: only the latest of these, if the
    /// former are enough to keep it waiting.
    async fn read_blockers(&mut self) -> Result<Blockers, Error> {
        let (mut keys, is_complete) = self.nearest_below().await?;
        let greater_keys = self.greater_keys.as_deref().unwrap_or_default();
        let unread = if keys.len() < self.window() { 0 } else { greater_keys.len().saturating_sub(self.window()) };
        keys.extend_from_slice(&greater_keys[unread..]);
        let claimants = self.read(&keys).await?;
        self.greater_keys =
            Some(greater_keys[..unread].iter().cloned().chain(self.greater_among(&claimants)).collect());
        Ok(Blockers { claimants, is_complete: is_complete && unread == 0, revision: self.seen })
    }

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
        let (mut greater, mut present_at, mut below) = (Vec::<KeyValue>::new(), None, Vec::<KeyValue>::new());
        while let Some(range) = rest.take_if(|_| below.len() < self.window()) {
            let page = self.client.range(range).descending().keys_only().limit(limit).min_revision(self.seen).await?;
            for kv in page.kvs.into_iter().filter(|kv| self.request.queue.is_entry(kv)) {
                match kv.key.cmp(&self.key) {
                    Ordering::Greater => greater.push(kv),
                    Ordering::Equal if kv.create_revision == self.token.revision => {
                        present_at = Some(page.header.revision);
                    }
                    Ordering::Less if kv.create_revision < self.token.revision => below.push(kv),
                    Ordering::Equal | Ordering::Less => {}
                }
            }
            (self.seen, rest) = (page.header.revision, page.rest);
            // Many other keys may lie below the name.
            limit = limits::RANGE_PAGE_KEYS_MAX.min(8 * limit);
        }
        if guard!("own-key") && present_at.is_none() {
            return Err(lease_ended());
        }
        self.present_at = present_at.unwrap_or(self.present_at);
        if self.greater_keys.is_none() {
            greater.sort_by_key(|kv| kv.create_revision);
            self.greater_keys = Some(self.earlier(greater).map(|kv| kv.key).collect());
        }
        let is_complete = rest.is_none() && below.len() <= self.window();
        below.sort_by_key(|kv| Reverse(kv.create_revision));
        Ok((below.into_iter().take(self.window()).map(|kv| kv.key).collect(), is_complete))
    }

    /// The earlier claimants among these keys that are still there, in the order of the queue.
    async fn read(&self, keys: &[Bytes]) -> Result<Vec<LockClaimant>, Error> {
        let (mut kvs, mut rest) = (Vec::new(), keys);
        let mut at_once = usize::try_from(limits::GET_MANY_KEYS_MAX).unwrap_or(usize::MAX);
        while !rest.is_empty() {
            let (keys, later) = rest.split_at(at_once.min(rest.len()));
            match self.client.get_many(keys).min_revision(self.seen).await {
                Ok(found) => {
                    kvs.extend(found.kvs);
                    rest = later;
                }
                // The keys or their values are too large for one message.
                Err(error) if keys.len() > 1 && is_too_large(&error) => at_once = keys.len() / 2,
                Err(error) => return Err(error),
            }
        }
        Ok(self.claimants(kvs))
    }

    /// Waits until the latest blockers no longer keep this claimant waiting. Others still may.
    pub(super) async fn wait_for_blockers(&mut self, blockers: Blockers) -> Result<(), Error> {
        let (mut agreeing, mut disagreeing) = (HashSet::new(), HashSet::new());
        for claimant in blockers.claimants.into_iter().rev().take(self.window()) {
            let keys = if claimant.permits == self.request.permits { &mut agreeing } else { &mut disagreeing };
            keys.insert(claimant.key);
        }
        let keys = || agreeing.iter().chain(&disagreeing);
        let (Some(lowest), Some(highest)) = (keys().min(), keys().max()) else { return Ok(()) };
        let range = KeyRange::between(lowest, KeyRange::key(highest).end());
        let from = blockers.revision.next();
        let mut watch = self.client.watch_range(range).from(from).deletes_only().keys_only().await?;
        while agreeing.len() >= self.permits() || !disagreeing.is_empty() {
            // A watch ends only after an error.
            for deletion in watch.next().await.ok_or_else(lease_ended)??.events.iter() {
                agreeing.remove(&deletion.key()[..]);
                disagreeing.remove(&deletion.key()[..]);
                self.seen = self.seen.max(deletion.revision());
                if let Some(greater_keys) = self.greater_keys.as_mut().filter(|_| *deletion.key() > self.key) {
                    greater_keys.retain(|key| key != deletion.key());
                }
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
