//! Reads: the barrier that comes first, and whether memory or the history answers.

pub(super) mod joining;
pub(super) mod local;
pub(super) mod responses;
pub(super) mod rule;
pub(super) mod watches;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_proto::{Revision, v1};

use crate::consensus::{Consensus, Role};
use crate::engine::read::rule::{Lack, Next, ReadTime, next};
use crate::engine::{CONFIRMATION, Deadline, Engine, EngineError, TURN, availability, deadline_exceeded};
use crate::state_machine::kv::{KvError, PastStore, ReadError, ReadPoint, Store, Touches};

const HISTORY: &str = "the history to be read";

impl Engine {
    /// Reads; while there is no leader, waits for one.
    pub(super) async fn read_with_retry<Request, Response, T>(
        &self,
        policy: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
        request: Request,
        read: Reading<Request, Response, T>,
    ) -> Result<T, EngineError>
    where
        Request: Touches + Clone + Send + 'static,
        Response: 'static,
        T: Send + 'static,
    {
        self.check_running()?;
        self.retry(deadline, || self.read_range(policy, options, deadline, request.clone(), read)).await
    }

    /// Reads on a blocking thread, unless the answer is small: whatever else this thread runs, heartbeats included,
    /// must not wait.
    async fn read_range<Request, Response, T>(
        &self,
        policy: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
        request: Request,
        read: Reading<Request, Response, T>,
    ) -> Result<T, EngineError>
    where
        Request: Touches + Send + 'static,
        Response: 'static,
        T: Send + 'static,
    {
        let point = self.read_point(policy, options, deadline).await?.0;
        let permitted = match &point {
            ReadPoint::Current(store) => self.permit_touches(store, &request),
            ReadPoint::Past(_) => self.inner.kv.with_store(|store| self.permit_touches(store, &request)),
        };
        self.write_event(self.audited("Kv/Range", Some(&request)), permitted.as_ref().map(|_| self.revision()));
        permitted?;
        let header = match &point {
            ReadPoint::Current(store) if read.is_small => {
                return Ok((read.finish)(self.header(store.revision()), (read.current)(store, &request)?));
            }
            ReadPoint::Current(store) => self.header(store.revision()),
            ReadPoint::Past(_) => self.header(self.revision()),
        };
        let slots = match &point {
            ReadPoint::Current(_) => &self.inner.ranges,
            ReadPoint::Past(_) => &self.inner.past_ranges,
        };
        let Ok(Ok(slot)) = tokio::time::timeout_at(deadline, slots.clone().acquire_owned()).await else {
            return Err(deadline_exceeded(TURN));
        };
        let kv = self.inner.kv.clone();
        let read = move |patience, asked| {
            let _slot = slot;
            let response = match point {
                ReadPoint::Current(store) => (read.current)(&store, &request)?,
                ReadPoint::Past(revision) => match kv.rewound(Revision(options.revision), (read.range)(&request)) {
                    Some(store) => (read.current)(&store, &request)?,
                    None => (read.past)(&revision.wait(patience)?.while_asked(asked), &request)?,
                },
            };
            Ok((read.finish)(header, response))
        };
        self.read_blocking(deadline, read).await
    }

    /// Reads on a blocking thread. `read` is given the time that the caller will wait, and a reference that is dead
    /// once it has stopped waiting.
    pub(super) async fn read_blocking<T: Send + 'static>(
        &self,
        deadline: Deadline,
        read: impl FnOnce(Duration, Weak<()>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let patience = deadline.saturating_duration_since(Deadline::now());
        let asking = Arc::new(());
        let asked = Arc::downgrade(&asking);
        match tokio::time::timeout_at(deadline, crate::work::spawn_blocking(move || read(patience, asked))).await {
            Ok(Ok(read)) => read.map_err(explain_past),
            Ok(Err(_)) => Err(self.unavailable("the read was aborted")),
            Err(_) => Err(deadline_exceeded(HISTORY)),
        }
    }

    /// Passes the read barrier of `policy`, and waits for what else the read needs. Returns where to read, and the store
    /// time of the read.
    pub(super) async fn read_point(
        &self,
        policy: v1::Consistency,
        options: v1::ReadOptions,
        deadline: Deadline,
    ) -> Result<(ReadPoint, ReadTime), EngineError> {
        let read_time = read_barrier(self.consensus(), policy, deadline).await?;
        loop {
            let store = self.inner.kv.current();
            match next(&store, options, read_time) {
                Next::Wait(lack) => self.wait_for(lack, deadline).await?,
                Next::Past => {
                    self.check_data(&store)?;
                    // The revision may have become the current one a moment ago: then its store has to be looked at.
                    if let past @ ReadPoint::Past(_) = self.inner.kv.at(Revision(options.revision))? {
                        return Ok((past, read_time));
                    }
                }
                Next::Answer | Next::NoData => {
                    self.check_data(&store)?;
                    return Ok((ReadPoint::Current(store), read_time));
                }
            }
        }
    }

    /// Waits until the store has what a read lacks.
    pub(super) async fn wait_for(&self, lack: Lack, deadline: Deadline) -> Result<(), EngineError> {
        match lack {
            Lack::Revision(minimum) => self.wait_for_revision(minimum, deadline).await,
            Lack::Expiry(now) => self.wait_for_expiry(now, deadline).await,
        }
    }

    /// Refuses every read of a node that has ended.
    pub(super) fn check_running(&self) -> Result<(), EngineError> {
        if self.inner.ended.load(Ordering::Acquire) { Err(self.unavailable("it has stopped")) } else { Ok(()) }
    }

    /// The policy by which a read is served.
    pub(super) fn policy(&self, asked: v1::Consistency) -> Result<v1::Consistency, EngineError> {
        self.check_running()?;
        self.inner.config.read_policy.choose(asked)
    }

    pub(super) async fn wait_for_revision(&self, minimum: Revision, deadline: Deadline) -> Result<(), EngineError> {
        let mut revision = self.inner.kv.revisions();
        if *revision.borrow() >= minimum {
            return Ok(());
        }
        match tokio::time::timeout_at(deadline, revision.wait_for(|applied| *applied >= minimum)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(self.unavailable("it is shutting down")),
            Err(_) => Err(self.behind(minimum)),
        }
    }

    pub(super) fn behind(&self, minimum: Revision) -> EngineError {
        let applied = *self.inner.kv.revisions().borrow();
        EngineError::Behind { node: self.inner.consensus.node_id(), applied, minimum }
    }
}

/// How to answer a request from the current or a past state, and what to make of the answer.
pub(super) struct Reading<Request, Response, T> {
    pub(super) current: fn(&Store, &Request) -> Result<Response, KvError>,
    pub(super) past: fn(&PastStore, &Request) -> Result<Response, ReadError>,
    /// The keys that the request is about; `None`: all.
    pub(super) range: fn(&Request) -> Option<&v1::KeyRange>,
    pub(super) finish: fn(Option<v1::ResponseHeader>, Response) -> T,
    pub(super) is_small: bool,
}

impl<Request, Response, T> Clone for Reading<Request, Response, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Request, Response, T> Copy for Reading<Request, Response, T> {}

/// Returns the store time of the reads that have arrived, once a read of this policy may look at the store.
pub(super) async fn read_barrier(
    consensus: &Consensus,
    policy: v1::Consistency,
    deadline: Deadline,
) -> Result<ReadTime, EngineError> {
    let confirmed = async {
        if policy == v1::Consistency::Eventual {
            return Ok(None);
        }
        if policy == v1::Consistency::Lease
            && let Some(now) = consensus.confirm_read_by_lease().await?
        {
            return Ok(Some(now));
        }
        consensus.confirm_read().await.map(Some)
    };
    if policy == v1::Consistency::Lease && consensus.role() != Role::Leader {
        return Err(availability::not_leader(consensus));
    }
    match tokio::time::timeout_at(deadline, confirmed).await {
        Ok(confirmed) => confirmed.map_err(|error| availability::explain_read(consensus, error)),
        Err(_) => Err(deadline_exceeded(CONFIRMATION)),
    }
}

fn explain_past(error: ReadError) -> EngineError {
    match error {
        ReadError::Refused(refused) => refused.into(),
        ReadError::Storage(error) => EngineError::Storage(Arc::new(error)),
        ReadError::NotWritten { .. } | ReadError::GivenUp => deadline_exceeded(HISTORY),
    }
}
