//! The task of a registration. In each round it reads the key, writes it if need be, and waits for a change.
//!
//! Every write and the deletion are conditional on the version that was read. Only the first write of a registration
//! replaces another owner's version. After that, a newer version supersedes the registration until the key is deleted.
//! So a restarted instance takes over with one put, and two owners never take turns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::txn_operation::Operation;
use d_engine_proto::{LeaseId, Revision, v1};
use futures_util::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::OPERATION;
use super::shared_lease::{SharedLease, background_call, jitter};
use super::status::{RegistrationState, Status};
use crate::calls::{CLEANUP_TIMEOUT, Generation, Hold};
use crate::client::Client;
use crate::connection::FAILED_PERIOD;
use crate::observe::Notice;
use crate::protocol::Idempotency;
use crate::recipes::lease_id::draw_lease_id;
use crate::recipes::pending_key::PendingKey;
use crate::recipes::waits::{is_recoverable, pause};
use crate::requests::write_or_read;
use crate::types::{Error, ErrorKind, HoldState, LossReason, Outcome};

/// The key is read again after one to two of these periods without a change. No watch reports that a server was rolled back.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// A key that was left alone for this long counts as settled: earlier rounds no longer lengthen the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// A registration that has failed to reach the cluster for this long logs a warning. A failover is shorter.
const WARN_AFTER: Duration = Duration::from_secs(4);
/// How many different writes with an unknown outcome are remembered. A read precedes each, and shows whether the earlier
/// ones were applied by then.
const UNCONFIRMED_MAX: usize = 8;

pub(super) struct Registrar {
    client: Client,
    key: Bytes,
    full_key: Bytes,
    /// Whether the first write, too, leaves another owner's version alone.
    if_absent: bool,
    value: watch::Receiver<Bytes>,
    status: watch::Sender<Status>,
    lease: Arc<SharedLease>,
    /// The lease of the last write that was sent.
    hold: Option<Arc<Hold>>,
    /// The revision of the last write that is known to be applied; 0 before the first.
    written: Revision,
    /// The lease and the value of later writes that may have been applied.
    unconfirmed: VecDeque<(LeaseId, Bytes)>,
    /// The first write, unless the grant that was sent with it has succeeded.
    pending: Option<PendingKey>,
}

struct KeyRead {
    kv: Option<v1::KeyValue>,
    revision: Revision,
}

impl KeyRead {
    fn mod_revision(&self) -> Revision {
        Revision(self.kv.as_ref().map_or(0, |kv| kv.mod_revision))
    }
}

enum Swap {
    Applied(Revision),
    Conflict(KeyRead),
}

impl Registrar {
    pub(super) fn new(
        client: Client,
        key: Bytes,
        ttl: Duration,
        if_absent: bool,
        value: watch::Receiver<Bytes>,
        status: watch::Sender<Status>,
    ) -> Self {
        let (full_key, lease) = (client.scope().namespace.join(&key), SharedLease::of(&client, ttl));
        let (hold, written, unconfirmed) = (None, Revision(0), VecDeque::new());
        Self { client, key, full_key, if_absent, value, status, lease, hold, written, unconfirmed, pending: None }
    }

    /// Keeps the key present until `closed` is cancelled, and then deletes it. A client that is being closed ends this
    /// at any point, and the lease is revoked instead.
    pub(super) async fn run(mut self, closed: CancellationToken) {
        let client_closed = self.client.shared().claims.closing().clone();
        closed.run_until_cancelled(self.maintain()).await;
        let result = match client_closed.run_until_cancelled(self.deregister()).await {
            Some(result) => result,
            None => self.end_with_client().await,
        };
        self.status.send_replace(Status::Closed(result));
    }

    async fn maintain(&mut self) {
        let (mut retries, mut is_recovering, mut failing_since) = (0, false, None);
        loop {
            let generation = self.client.shared().generation();
            let begun = failing_since.unwrap_or_else(Instant::now);
            let reconciled = self.reconcile(is_recovering).await;
            failing_since = reconciled.is_err().then_some(begun);
            is_recovering = true;
            // Updates do not shorten the backoff after an error.
            let (mut value, follows_updates) = (self.value.clone(), reconciled.is_ok());
            let next_round = async {
                match reconciled {
                    Ok(revision) => {
                        let since = Instant::now();
                        self.wait_for_change(revision).await;
                        if since.elapsed() >= STABLE_AFTER {
                            retries = 0;
                        }
                    }
                    Err(error) if self.is_temporary(&error, generation) => self.report_outage(error, begun),
                    Err(error) => {
                        self.report(Status::Failed(error.for_operation(OPERATION, &self.describe("cannot register"))));
                        let period = FAILED_PERIOD.min(self.lease.ttl);
                        sleep(period + jitter(&self.client, period)).await;
                    }
                }
                pause(&self.client, &mut retries).await;
            };
            tokio::select! {
                biased;
                () = next_round => {}
                Ok(()) = value.changed(), if follows_updates => {}
            }
        }
    }

    /// Writes the key unless it is current or another owner's. Returns the revision as of which the status is true.
    async fn reconcile(&mut self, is_recovering: bool) -> Result<Revision, Error> {
        if let Some(hold) = self.hold.as_ref().filter(|hold| hold.has_lapsed()) {
            if matches!(*self.status.borrow(), Status::Registered { .. }) {
                self.report(Status::Pending(None));
            }
            // The renewal goes first. The reads of a whole fleet would delay it.
            let _ = timeout(self.client.call_timeout(), hold.confirmed()).await;
        }
        self.value.mark_unchanged();
        // A stale read does no harm: the condition of the write or the watch shows what came after it.
        let request = v1::GetRequest { key: self.full_key.clone(), read: None };
        let read = background_call(&self.client, request, Idempotency::NoSideEffects).await?;
        let mut found = KeyRead { kv: read.kv, revision: Revision(read.header.unwrap_or_default().revision) };
        loop {
            self.confirm_if_own_write(&found);
            self.verify_lease(&found);
            // An older version does not come from another owner: a restore has brought it back.
            if (self.if_absent || self.written != Revision(0)) && found.mod_revision() > self.written {
                self.report(Status::Superseded(self.superseded()));
                return Ok(found.revision);
            }
            let was_superseded = matches!(*self.status.borrow(), Status::Superseded(_));
            if found.kv.is_none() && was_superseded {
                // The newer owner may be alive and about to write the key again. It goes first, and the put conflicts.
                sleep(self.lease.jitter_max()).await;
            }
            if found.kv.is_none() && !matches!(*self.status.borrow(), Status::Pending(_) | Status::Failed(_)) {
                self.report(Status::Pending(None));
            }
            if !is_recovering
                && self.hold.is_none()
                && let Some(newer) = self.put_with_grant(found.mod_revision()).await?
            {
                found = newer;
                continue;
            }
            let hold = self.lease.get(is_recovering).await?;
            let value = self.value.borrow_and_update().clone();
            let is_current = found.mod_revision() == self.written
                && found.kv.as_ref().is_some_and(|kv| kv.lease == hold.lease.get() && kv.value == value);
            hold.registered_key.lock().replace(self.full_key.clone());
            self.hold = Some(Arc::clone(&hold));
            if !is_current {
                let swap = self.put(found.mod_revision(), hold.lease, &value).await;
                if swap.as_ref().is_err_and(|error| error.kind() == ErrorKind::LeaseNotFound) {
                    // The keeper would notice only with its next renewal.
                    hold.lose(LossReason::Revoked);
                }
                match swap? {
                    Swap::Applied(revision) => found.revision = revision,
                    Swap::Conflict(newer) => {
                        found = newer;
                        continue;
                    }
                }
            }
            self.report(Status::Registered { value, hold });
            return Ok(found.revision);
        }
    }

    /// Keeps a lease that has lapsed only if the key shows that it is still this client's.
    fn verify_lease(&self, found: &KeyRead) {
        let Some(hold) = self.hold.as_ref().filter(|hold| hold.has_lapsed()) else { return };
        if found.mod_revision() == self.written && found.kv.as_ref().is_some_and(|kv| kv.lease == hold.lease.get()) {
            hold.verified();
        } else {
            hold.lose(LossReason::Expired);
        }
    }

    /// Confirms a write whose response was lost, if that write has produced the version that was read.
    fn confirm_if_own_write(&mut self, found: &KeyRead) {
        if found.mod_revision() > self.written
            && found.kv.as_ref().is_some_and(|kv| self.unconfirmed.contains(&(LeaseId(kv.lease), kv.value.clone())))
        {
            self.confirm(found.mod_revision());
        }
    }

    fn confirm(&mut self, written: Revision) {
        self.written = written;
        self.unconfirmed.clear();
        // A monotonic read must show the key.
        self.client.shared().record_revision(written.get());
    }

    /// Writes the key together with the grant of the first lease, and returns the key as of that write. Returns `None`
    /// if there is a lease already, or the write has overtaken the grant.
    async fn put_with_grant(&mut self, expected: Revision) -> Result<Option<KeyRead>, Error> {
        let (shared, lease, value) = (Arc::clone(&self.lease), draw_lease_id(), self.value.borrow().clone());
        let put = async {
            self.pending = Some(PendingKey::new(&self.client, None, &self.key, &value, lease));
            self.put(expected, lease, &value).await
        };
        let Some((granted, swap)) = shared.grant_with(lease, put).await else { return Ok(None) };
        let may_be_written = self.written != Revision(0) || !self.unconfirmed.is_empty();
        if let Some(pending) = self.pending.take_if(|_| granted.is_ok() || !may_be_written) {
            pending.dismiss();
        }
        self.hold = Some(granted?);
        match swap {
            Ok(Swap::Applied(revision)) => {
                let kv = v1::KeyValue { value, mod_revision: revision.get(), lease: lease.get(), ..Default::default() };
                Ok(Some(KeyRead { kv: Some(kv), revision }))
            }
            Ok(Swap::Conflict(newer)) => Ok(Some(newer)),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn put(&mut self, expected: Revision, lease: LeaseId, value: &Bytes) -> Result<Swap, Error> {
        // Recorded first, because closing the registration drops this future.
        let (earlier, write) = (self.unconfirmed.clone(), (lease, value.clone()));
        self.unconfirmed.retain(|other| *other != write);
        self.unconfirmed.push_front(write);
        self.unconfirmed.truncate(UNCONFIRMED_MAX);
        let (key, value, lease) = (self.full_key.clone(), value.clone(), lease.get());
        let put = Operation::Put(v1::PutRequest { key, value, lease, ..Default::default() });
        let result = self.swap(expected, put).await;
        match &result {
            Ok(Swap::Applied(revision)) => self.confirm(*revision),
            Err(error) if error.outcome() != Outcome::NotApplied => {}
            Ok(Swap::Conflict(_)) | Err(_) => self.unconfirmed = earlier,
        }
        result
    }

    /// Applies `write` if the key was last changed at the revision `expected`, and reads the key otherwise.
    async fn swap(&self, expected: Revision, write: Operation) -> Result<Swap, Error> {
        let request = write_or_read(self.full_key.clone(), v1::compare::Target::ModRevision(expected.get()), write);
        let mut response = background_call(&self.client, request, Idempotency::NotIdempotent).await?;
        let revision = Revision(response.header.unwrap_or_default().revision);
        Ok(match response.results.pop().and_then(|result| result.result) {
            Some(v1::txn_result::Result::Get(read)) => Swap::Conflict(KeyRead { kv: read.kv, revision }),
            _ => Swap::Applied(revision),
        })
    }

    /// Waits until the status, which was true at `revision`, may have become stale.
    async fn wait_for_change(&self, revision: Revision) {
        let changed = async {
            // An error of the watch only ends the wait. If it matters, the next read fails too.
            if let Ok(mut watch) = self.client.watch(&self.key).from(revision.next()).keys_only().await {
                watch.next().await;
            }
        };
        // A superseded registration does not replace a lease that has ended.
        let is_registered = matches!(*self.status.borrow(), Status::Registered { .. });
        let hold = self.hold.as_ref().filter(|hold| is_registered || hold.state() == HoldState::Held);
        if hold.is_some_and(|hold| hold.has_lapsed()) {
            return;
        }
        tokio::select! {
            () = changed => {}
            Some(()) = OptionFuture::from(hold.map(|hold| hold.lapsed())) => {}
            () = sleep(RESYNC_PERIOD + jitter(&self.client, RESYNC_PERIOD)) => {}
        }
    }

    /// The lease of the last write, unless the key is certainly not this registration's.
    fn hold_of_key(&self) -> Option<Arc<Hold>> {
        let owns_nothing = self.written == Revision(0) || matches!(*self.status.borrow(), Status::Superseded(_));
        self.hold.clone().filter(|_| !owns_nothing || !self.unconfirmed.is_empty())
    }

    /// Whether the key was last seen on this lease, and not on an earlier one.
    fn is_attached_to(&self, lease: &Arc<Hold>) -> bool {
        matches!(&*self.status.borrow(), Status::Registered { hold, .. } if Arc::ptr_eq(hold, lease))
    }

    /// Waits until the lease of a closing client is revoked, which deletes the key.
    async fn end_with_client(&self) -> Result<(), Error> {
        let Some(hold) = self.hold_of_key() else { return Ok(()) };
        let error = match self.lease.revoke(&hold).await {
            Ok(true) if self.is_attached_to(&hold) => return Ok(()),
            Ok(_) => Error::closed(OPERATION),
            Err(error) => error,
        };
        Err(self.not_deleted(error))
    }

    /// Deletes the key if it is this registration's. Retries through an outage, unless the lease ends and takes the key.
    async fn deregister(&mut self) -> Result<(), Error> {
        let Some(hold) = self.hold_of_key() else { return Ok(()) };
        // The last registration needs only the revocation. A successor's key is attached to another lease.
        let is_last = self.is_attached_to(&hold) && !hold.has_lapsed() && self.lease.retire();
        // A lease that is missing may have been rolled back, and have left an older version of the key.
        if is_last && matches!(self.lease.revoke(&hold).await, Ok(true)) && hold.state() == HoldState::Released {
            return Ok(());
        }
        let retries_help = || is_last || hold.state() == HoldState::Held;
        let (mut expected, mut retries, end) = (self.written, 0, Instant::now() + CLEANUP_TIMEOUT);
        let result = loop {
            let delete = Operation::Delete(v1::DeleteRequest { key: self.full_key.clone(), ..Default::default() });
            match self.swap(expected, delete).await {
                Ok(Swap::Applied(_)) if expected == Revision(0) => break Ok(()),
                Ok(Swap::Applied(revision)) => {
                    self.confirm(revision);
                    break Ok(());
                }
                Ok(Swap::Conflict(found)) => {
                    self.confirm_if_own_write(&found);
                    expected = found.mod_revision();
                    if found.kv.is_none() || expected > self.written {
                        break Ok(());
                    }
                }
                Err(error) if is_recoverable(&error) && retries_help() && Instant::now() < end => {
                    pause(&self.client, &mut retries).await;
                }
                Err(error) => break Err(self.not_deleted(error)),
            }
        };
        if result.is_err() || !self.unconfirmed.is_empty() {
            // The key may exist, now or later, and the other registrations would keep it alive. They move to a new lease.
            hold.end(HoldState::Released);
        }
        result
    }

    fn not_deleted(&self, error: Error) -> Error {
        error.for_operation("close", &self.describe("only its lease's expiry will delete"))
    }

    fn is_temporary(&self, error: &Error, begun: Generation) -> bool {
        is_recoverable(error)
            || matches!(error.kind(), ErrorKind::AlreadyAcknowledged | ErrorKind::LeaseExists | ErrorKind::Closed)
            || self.client.shared().is_followed_restore(error, begun)
    }

    /// Records why a pending registration makes no progress. An outage changes no other state.
    fn report_outage(&self, cause: Error, since: Instant) {
        if self.status.borrow().state() == RegistrationState::Pending {
            if since.elapsed() >= WARN_AFTER && cause.kind() != ErrorKind::Closed {
                self.client
                    .shared()
                    .warn(&self.describe("waiting for the cluster to register"), &cause.message_with_endpoint());
            }
            self.report(Status::Pending(Some(cause)));
        }
    }

    fn report(&self, status: Status) {
        let previous = self.status.send_replace(status.clone());
        match (previous, status) {
            (Status::Failed(_), Status::Failed(_)) | (Status::Superseded(_), Status::Superseded(_)) => {}
            // Before the first write, the caller of `register` gets the error.
            (_, Status::Failed(_)) if self.written == Revision(0) && !self.if_absent => {}
            (_, Status::Failed(error) | Status::Superseded(error)) => {
                self.client.shared().notice(&Notice::Registration(error));
            }
            _ => {}
        }
    }

    fn superseded(&self) -> Error {
        let message = self.describe("another owner has overwritten")
            + ", so this registration waits until the key is deleted: give each instance a key of its own";
        Error::new(OPERATION, ErrorKind::FailedPrecondition, Outcome::NotApplied, message)
    }

    fn describe(&self, beginning: &str) -> String {
        format!("{beginning} the key {:?}", String::from_utf8_lossy(&self.key))
    }
}
