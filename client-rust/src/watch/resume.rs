//! Opens a watch on some node, and resumes it from its cursor on another when it breaks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{DetailedStatus, ErrorCode, Revision, v1};
use tokio::sync::watch;
use tokio::time::Instant;

use super::stream::{CREATION_TIMEOUT, OPERATION};
use crate::calls::{Generation, NoRoute, WaitError};
use crate::client::Client;
use crate::connection::{Address, Delivery, EndReason, Subscription};
use crate::observe::Notice;
use crate::protocol::{Failure, Idempotency, Problem};
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind, Outcome};

const CREATION_DOUBLINGS_MAX: u32 = 4;

/// A watch that was served for this long counts as working: failures before it no longer lengthen the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// How long to wait for a node before looking again. A change of the topology ends the wait early.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

pub(super) struct ResumeState {
    pub(super) client: Client,
    generation: Generation,
    create: v1::WatchCreate,
    mailbox_bytes_max: u32,
    /// The cursor with which the watch was or will be requested from a node. `None` until a node has said where a watch
    /// without a start revision begins.
    cursor: Option<Revision>,
    active: Option<Active>,
    opened: bool,
    pub(super) creation_timeout: Duration,
    /// Nodes that failed since the cursor last advanced, or since every node had its turn. Being served for a while is
    /// not enough: the nodes on the wrong side of a partition each do that, and could pass the watch back and forth.
    tried: Vec<Address>,
    failures: u32,
    resume_at: Instant,
    last_failure: Option<(Address, Failure)>,
    pub(super) live: watch::Sender<bool>,
}

struct Active {
    address: Address,
    begun: Instant,
}

impl ResumeState {
    pub(super) fn new(client: Client, create: v1::WatchCreate, mailbox_bytes_max: u32) -> Self {
        Self {
            generation: client.shared().generation(),
            client,
            mailbox_bytes_max,
            cursor: create.from_revision.checked_sub(1).map(Revision),
            create,
            active: None,
            opened: false,
            creation_timeout: CREATION_TIMEOUT,
            tried: Vec::new(),
            failures: 0,
            resume_at: Instant::now(),
            last_failure: None,
            live: watch::Sender::new(false),
        }
    }

    /// Finds a node that serves the watch from the cursor on. Returns the cursor with which it begins.
    pub(super) async fn open(&mut self) -> Result<(Revision, Subscription), Error> {
        let seen = self.client.shared().max_revision_seen.load(Ordering::Relaxed);
        loop {
            let Some(mut subscription) = self.subscribe().await? else { continue };
            let timeout = self.creation_timeout * (1 << self.failures.min(CREATION_DOUBLINGS_MAX));
            let delivery = match tokio::time::timeout(timeout, subscription.next()).await {
                Ok(delivery) => delivery,
                Err(_) => Delivery::Ended(EndReason::Failed(Failure::TimedOut { sent: true, after: timeout })),
            };
            self.client.shared().check_generation(OPERATION, self.generation)?;
            match delivery {
                // The node is behind, and would report as new what the caller has already written or read.
                Delivery::Created(created) if self.cursor.is_none() && (1..=seen).contains(&created.from_revision) => {
                    self.cursor = Some(Revision(seen));
                }
                Delivery::Created(created) => match self.created(&created) {
                    Ok(cursor) => return Ok((cursor, subscription)),
                    Err(failure) => self.failed(failure)?,
                },
                delivery => self.ended(delivery)?,
            }
        }
    }

    pub(super) async fn resume(mut self: Box<Self>) -> Result<(Subscription, Box<Self>), Error> {
        let (_, subscription) = self.open().await?;
        Ok((subscription, self))
    }

    pub(super) fn interrupted(&mut self, cursor: Revision, ending: Delivery) -> Result<(), Error> {
        if self.cursor < Some(cursor) {
            self.cursor = Some(cursor);
            self.failures = 0;
            self.tried.clear();
        }
        self.ended(ending)
    }

    fn ended(&mut self, ending: Delivery) -> Result<(), Error> {
        match ending {
            Delivery::Ended(EndReason::Failed(failure)) => self.failed(failure),
            // The reader was too slow, which says nothing about the node.
            _ => {
                self.detach();
                Ok(())
            }
        }
    }

    async fn subscribe(&mut self) -> Result<Option<Subscription>, Error> {
        let shared = self.client.shared();
        tokio::select! {
            () = tokio::time::sleep_until(self.resume_at) => {}
            () = shared.closed().cancelled() => {}
        }
        let address = match shared.network.watches.established(&self.tried) {
            _ if shared.closed().is_cancelled() => return Err(Error::closed(OPERATION)),
            Some(address) => address,
            None => {
                match shared
                    .choose(ServedBy::Sticky, &self.tried, &shared.deadline(Instant::now() + SEARCH_TIMEOUT))
                    .await
                {
                    Ok(address) => address,
                    Err(NoRoute::Ended(WaitError::Deadline)) => return Ok(None),
                    Err(NoRoute::Ended(_)) => return Err(Error::closed(OPERATION)),
                    Err(NoRoute::Rejected(rejection)) => return Err(rejection.error(OPERATION)),
                }
            }
        };
        if self.tried.contains(&address) {
            self.tried.clear();
        }
        self.create.from_revision = self.cursor.map_or(0, |cursor| cursor.get().saturating_add(1));
        let (create, namespace) = (self.create.clone(), &self.client.scope().namespace);
        let subscription =
            shared.network.watches.subscribe(&shared.network, &address, create, namespace, self.mailbox_bytes_max);
        self.active = Some(Active { address, begun: Instant::now() });
        Ok(Some(subscription))
    }

    fn created(&mut self, created: &v1::WatchCreated) -> Result<Revision, Failure> {
        // A watch can be opened during an outage. But resuming on a stale node would report stale data as current again
        // and again.
        if created.is_stale && self.opened && guard!("watch-rotation") {
            let detail = v1::ErrorDetail::of(ErrorCode::Unavailable, v1::Outcome::NotApplied);
            let message = "the node has no leader, or is behind it".to_owned();
            return Err(Failure::ServerError(Box::new(DetailedStatus { message, detail })));
        }
        if let Some(active) = &self.active {
            let shared = self.client.shared();
            shared.record_answer(&active.address, created.header.as_ref(), active.begun.elapsed())?;
        }
        let requested = self.create.from_revision;
        if created.from_revision == 0 || (requested != 0 && created.from_revision != requested) {
            let message = format!("asked for revision {requested}, but the node began with {}", created.from_revision);
            return Err(Failure::Lost(Problem::text(message)));
        }
        let cursor = Revision(created.from_revision - 1);
        self.cursor = Some(cursor);
        self.live.send_replace(true);
        if std::mem::replace(&mut self.opened, true) {
            let shared = self.client.shared();
            shared.counters.watch_resumes.add();
            shared.notice(&Notice::WatchResumed);
        }
        Ok(cursor)
    }

    fn failed(&mut self, failure: Failure) -> Result<(), Error> {
        let served = *self.live.borrow();
        let Some(active) = self.detach() else { return Ok(()) };
        let shared = self.client.shared();
        shared.note_stream_failure(&active.address, &failure);
        let logs_in = shared.should_reauthenticate(&failure);
        let Some(at_least) = resume_after(&failure).or(logs_in.then_some(Duration::ZERO)) else {
            return Err(failure.into_error(OPERATION, Idempotency::NoSideEffects, active.address.as_str()));
        };
        if served && active.begun.elapsed() >= STABLE_AFTER {
            self.failures = 0;
            if !guard!("watch-rotation") {
                self.tried.clear();
            }
        }
        let shared = self.client.shared();
        let pause = at_least.max(shared.backoff(self.failures));
        tracing::debug!(address = %active.address, cause = failure.message(), ?pause, "a watch will resume");
        self.resume_at = Instant::now() + pause;
        self.failures = self.failures.saturating_add(1);
        if !logs_in {
            self.tried.push(active.address.clone());
        }
        self.last_failure = Some((active.address, failure));
        Ok(())
    }

    fn detach(&mut self) -> Option<Active> {
        self.live.send_replace(false);
        self.active.take()
    }

    pub(super) fn not_opened(self, timeout: Duration) -> Error {
        match self.last_failure {
            Some((address, failure)) => failure
                .into_error(OPERATION, Idempotency::NoSideEffects, address.as_str())
                .with_retry_summary(format!("{timeout:?} and {} retries", self.failures)),
            None => {
                let message = format!("no node was available within {timeout:?}");
                Error::new(OPERATION, ErrorKind::Unavailable, Outcome::NotApplied, message)
            }
        }
    }
}

/// How long to wait at least before requesting a watch again that ended with this failure; `None` if a retry cannot
/// help.
fn resume_after(failure: &Failure) -> Option<Duration> {
    match failure {
        Failure::NotSent(_) | Failure::Lost(_) | Failure::TimedOut { .. } => Some(Duration::ZERO),
        // Logins from this address are throttled for a while.
        Failure::LoginFailed(ErrorKind::ResourceExhausted, _) => Some(Duration::ZERO),
        Failure::LoginFailed(..) | Failure::WrongCluster(_) | Failure::Closed { .. } | Failure::Cancelled { .. } => {
            None
        }
        Failure::ServerError(status) => match status.code()? {
            ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::DeadlineExceeded
            | ErrorCode::ResourceExhausted
            | ErrorCode::Behind
            | ErrorCode::LeadershipLost
            | ErrorCode::Internal
            | ErrorCode::Cancelled => Some(Duration::from_millis(status.detail.backoff_ms)),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_resumes_after_transient_errors_and_ends_after_permanent_ones() {
        let rejected = |code: i32| {
            let detail = v1::ErrorDetail { code, backoff_ms: 7, ..v1::ErrorDetail::default() };
            resume_after(&Failure::ServerError(Box::new(DetailedStatus { message: String::new(), detail })))
        };
        let goes_on: Vec<_> =
            ErrorCode::ALL.iter().filter(|code| rejected(code.number()).is_some()).map(|code| code.name()).collect();
        let expected = [
            "NotLeader",
            "Unavailable",
            "DeadlineExceeded",
            "ResourceExhausted",
            "Behind",
            "LeadershipLost",
            "Internal",
            "Cancelled",
        ];
        assert_eq!(goes_on, expected);
        assert_eq!(rejected(ErrorCode::ResourceExhausted.number()), Some(Duration::from_millis(7)));
        assert_eq!(rejected(999), None, "a code of a newer server");
        assert_eq!(resume_after(&Failure::Lost(Problem::text("reset"))), Some(Duration::ZERO));
        assert_eq!(resume_after(&Failure::WrongCluster(String::new())), None);
    }
}
