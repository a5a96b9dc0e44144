//! The client of an embedded engine.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use d_engine_proto::v1::{self, Consistency};
use d_engine_proto::{ErrorCode, TimeToLive};

use super::watch::prefix_range_end;
use super::{EventReceiver, LocalClientError, SnapshotWatch, WatchReceiver, WatchRequest};
use crate::consensus::{Consensus, FatalError, StartError};
use crate::engine::{CustomEngine, Deadline, Engine, EngineError};
use crate::node::RequestEngine;
use crate::work::{read_may_skip_yield, return_after_yield};

/// Another name for [`EmbeddedClient`].
pub type LocalKvClient = EmbeddedClient;

const USE_CUSTOM_API: &str = "this engine runs a custom state machine; use propose and query, or its Replica";
const USE_REPLICA_API: &str = "this engine belongs to a Replica; use Replica::execute and Replica::read";
const USE_KV_API: &str = "this engine runs the key-value store; use put, get and the other key-value methods";

/// The most attempts to read the keys, if their revision is compacted before the watch begins.
const SNAPSHOT_WATCH_ATTEMPTS_MAX: u32 = 5;

/// A client for the engine in the same process. It reads from the engine's memory and writes to its Raft log.
///
/// Keys and values are passed as any byte type and returned as [`Bytes`] that share the engine's memory. Writes and
/// linearizable reads time out after `network.call_timeout_ms` (default: 5 seconds). A write on a follower is not
/// forwarded; see [`LocalClientError::NotLeader`]. Dropping a request's future abandons the request, but an abandoned
/// write may still be applied. Requests and watches take part in Tokio's cooperative scheduling, so a loop over them
/// lets other tasks run.
///
/// The client may outlive its engine. Every request, including eventual reads, then returns
/// [`LocalClientError::Stopped`], or [`LocalClientError::Failed`] if the node has failed.
pub struct EmbeddedClient {
    /// `None` once the engine has stopped.
    request_engine: ArcSwapOption<RequestEngine>,
    close_reason: OnceLock<LocalClientError>,
    /// Holds the node's fatal error, if it has one, without keeping the node alive.
    fatal_error: FatalError,
    call_timeout: Duration,
    /// Whether the engine belongs to a `Replica`, which accepts only its own typed commands.
    is_typed: AtomicBool,
}

impl EmbeddedClient {
    pub(super) fn new(request_engine: RequestEngine, call_timeout: Duration) -> Self {
        let fatal_error = request_engine.consensus().fatal_error().clone();
        Self {
            request_engine: ArcSwapOption::from_pointee(request_engine),
            close_reason: OnceLock::new(),
            fatal_error,
            call_timeout,
            is_typed: false.into(),
        }
    }

    /// Rejects `propose` and `query` from now on. Called for the engine of a [`Replica`](super::Replica), whose
    /// commands are typed: every member would stop at a log entry that it cannot decode.
    pub(super) fn reject_untyped_requests(&self) {
        self.is_typed.store(true, Ordering::Relaxed);
    }

    /// Releases the engine. From now on, requests return the `reason` of the first call to this method.
    pub(super) fn close(&self, reason: LocalClientError) {
        self.close_reason.get_or_init(|| reason);
        self.request_engine.store(None);
    }

    /// As [`close`](Self::close), for an engine that is asked to stop. An engine that has failed keeps reporting its
    /// failure.
    pub(super) fn stop(&self) {
        self.close(self.running_engine().err().unwrap_or(LocalClientError::Stopped));
    }

    /// Returns the node's request engine, whichever state machine it runs. Fails once the node has stopped or failed.
    pub(super) fn running_engine(&self) -> Result<Arc<RequestEngine>, LocalClientError> {
        match self.request_engine.load_full() {
            None => Err(self.close_reason.get().cloned().unwrap_or(LocalClientError::Stopped)),
            Some(_) if self.fatal_error.has_failed() => Err(LocalClientError::failed(&self.fatal_error)),
            Some(request_engine) => Ok(request_engine),
        }
    }

    pub(super) fn failure(&self) -> Option<StartError> {
        self.fatal_error.failure().borrow().clone()
    }

    /// Whether this node is the leader and its leader lease is valid right now.
    pub(super) fn is_leader(&self) -> bool {
        !self.fatal_error.has_failed()
            && self.request_engine.load().as_ref().is_some_and(|request_engine| request_engine.consensus().is_leader())
    }

    /// As [`is_leader`](Self::is_leader), in this term.
    pub(super) fn is_leader_in_term(&self, term: u64) -> bool {
        // The lease is checked before the term: a new term is published before its lease, so a valid lease is never
        // paired with an earlier term.
        let leads = |consensus: &Consensus| consensus.is_leader() && consensus.term().get() == term;
        !self.fatal_error.has_failed()
            && self.request_engine.load().as_ref().is_some_and(|request_engine| leads(request_engine.consensus()))
    }

    /// Returns the full key-value API, which takes protocol messages: transactions, leases, reads at past revisions,
    /// membership and status.
    ///
    /// # Errors
    /// [`LocalClientError::Stopped`], [`LocalClientError::Failed`] and [`LocalClientError::Unsupported`].
    pub fn engine(&self) -> Result<Engine, LocalClientError> {
        match &*self.running_engine()? {
            RequestEngine::Kv(engine) => Ok(engine.clone()),
            RequestEngine::Custom(_) => {
                Err(LocalClientError::Unsupported { operation: "this operation", remedy: USE_CUSTOM_API })
            }
        }
    }

    /// Returns the deadline for a request to [`engine`](Self::engine) that starts now.
    #[must_use]
    pub fn deadline(&self) -> Deadline {
        Deadline::now() + self.call_timeout
    }

    async fn run_on_kv_store<T>(
        &self,
        operation: &'static str,
        request: impl AsyncFnOnce(&Engine, Deadline) -> Result<T, EngineError>,
    ) -> Result<T, LocalClientError> {
        let result = match self.running_engine().as_deref() {
            Ok(request_engine @ RequestEngine::Kv(engine)) => {
                request(engine, self.deadline()).await.map_err(|error| self.convert_error(error, request_engine))
            }
            Ok(_) => Err(LocalClientError::Unsupported { operation, remedy: USE_CUSTOM_API }),
            Err(error) => Err(error.clone()),
        };
        return_after_yield(result).await
    }

    /// Converts an error. If the engine stopped during the request and that may have caused the error, the request
    /// returns `close_reason`, like every later request.
    pub(super) fn convert_error(&self, error: EngineError, request_engine: &RequestEngine) -> LocalClientError {
        let may_be_due_to_stop =
            matches!(error, EngineError::NotLeader { .. } | EngineError::Unavailable { .. } | EngineError::Storage(_));
        match self.close_reason.get() {
            Some(reason) if may_be_due_to_stop => reason.clone(),
            _ => LocalClientError::from_engine_error(error, request_engine),
        }
    }

    async fn run_on_custom_state_machine<T>(
        &self,
        operation: &'static str,
        request: impl AsyncFnOnce(&CustomEngine, Deadline) -> Result<T, EngineError>,
    ) -> Result<T, LocalClientError> {
        let result = match self.running_engine().as_deref() {
            Ok(_) if self.is_typed.load(Ordering::Relaxed) => {
                Err(LocalClientError::Unsupported { operation, remedy: USE_REPLICA_API })
            }
            Ok(request_engine @ RequestEngine::Custom(engine)) => {
                request(engine, self.deadline()).await.map_err(|error| self.convert_error(error, request_engine))
            }
            Ok(_) => Err(LocalClientError::Unsupported { operation, remedy: USE_KV_API }),
            Err(error) => Err(error.clone()),
        };
        return_after_yield(result).await
    }

    /// Writes a key. On success, the write is committed and visible to reads on this node.
    ///
    /// # Errors
    /// See [`LocalClientError`]. For every write, its [`outcome`](LocalClientError::outcome) tells whether the write
    /// may have been applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), LocalClientError> {
        self.put_request(key.as_ref(), value.as_ref(), 0).await
    }

    /// Writes a key that is deleted when its TTL expires, unless it is overwritten first. The TTL is measured by the
    /// cluster's clock and never expires early. A plain number means seconds; the range is 100 milliseconds to one
    /// year.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: impl Into<TimeToLive>,
    ) -> Result<(), LocalClientError> {
        self.put_request(key.as_ref(), value.as_ref(), ttl.into().as_ms()).await
    }

    async fn put_request(&self, key: &[u8], value: &[u8], ttl_ms: u64) -> Result<(), LocalClientError> {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        let request = v1::PutRequest { key, value, ttl_ms, ..v1::PutRequest::default() };
        self.run_on_kv_store("put", async |engine, deadline| engine.put(request, deadline).await).await.map(drop)
    }

    /// Reads a key with the read consistency configured in `raft.read_consistency.default_policy`.
    ///
    /// # Errors
    /// See [`LocalClientError`]. Every read is safe to retry.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, LocalClientError> {
        self.get_with(key.as_ref(), Consistency::Unspecified).await
    }

    /// Reads the latest committed value, on any node. It costs one quorum round trip, which concurrent reads share.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_linearizable(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, LocalClientError> {
        self.get_with(key.as_ref(), Consistency::Linearizable).await
    }

    /// Reads the latest committed value from the leader's memory, under its leader lease. The read is linearizable as
    /// long as clock drift stays within the bound that the lease allows for.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`LocalClientError::NotLeader`] on a node that is not the leader.
    pub async fn get_lease(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, LocalClientError> {
        self.get_with(key.as_ref(), Consistency::Lease).await
    }

    /// Reads the value that this node has applied, even without a quorum. The value is committed but may be stale.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_eventual(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, LocalClientError> {
        self.get_with(key.as_ref(), Consistency::Eventual).await
    }

    async fn get_with(&self, key: &[u8], consistency: Consistency) -> Result<Option<Bytes>, LocalClientError> {
        let result = 'read: {
            if !self.fatal_error.has_failed()
                && let Some(request_engine @ RequestEngine::Kv(engine)) = self.request_engine.load().as_deref()
            {
                match engine.try_get_value(key, consistency) {
                    // No yield is needed while the task has Tokio budget left, unless the caller runs inside
                    // `while_leader` and leadership has ended: the yield then stops it.
                    Ok(Some(found)) if read_may_skip_yield() => return Ok(found),
                    Ok(Some(found)) => break 'read Ok(found),
                    Ok(None) => {}
                    Err(error) => break 'read Err(self.convert_error(error, request_engine)),
                }
            }
            return self
                .run_on_kv_store("get", async |engine, deadline| engine.get_value(key, consistency, deadline).await)
                .await;
        };
        return_after_yield(result).await
    }

    /// Reads several keys at one revision, with the consistency of [`get`](Self::get), and returns one result per key
    /// in request order. At most 1024 keys are allowed, and their values must fit in one response.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_multi<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, LocalClientError> {
        let keys: Vec<Bytes> = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let request = v1::GetManyRequest { keys: keys.clone(), read: None };
        let found = self
            .run_on_kv_store("get_multi", async |engine, deadline| engine.get_many(request, deadline).await)
            .await?;
        Ok(found.into_entries(&keys).map(|entry| entry.map(|kv| kv.value)).collect())
    }

    /// Reads every key that begins with `prefix`, with its value, in byte order and at one revision, with the
    /// consistency of [`get`](Self::get). It returns all results at once; use [`engine`](Self::engine) to paginate.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<(Bytes, Bytes)>, LocalClientError> {
        let (start, end) = (Bytes::copy_from_slice(prefix.as_ref()), prefix_range_end(prefix.as_ref()));
        let scan = async |engine: &Engine, deadline| {
            engine.get_key_values(start, end, Consistency::Unspecified, deadline).await
        };
        Ok(self.run_on_kv_store("scan_prefix", scan).await?.1)
    }

    /// Deletes a key. Deleting a missing key succeeds.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), LocalClientError> {
        let request = v1::DeleteRequest { key: Bytes::copy_from_slice(key.as_ref()), ..v1::DeleteRequest::default() };
        self.run_on_kv_store("delete", async |engine, deadline| engine.delete(request, deadline).await).await.map(drop)
    }

    /// Writes a key if its value is `expected`, or, with `None`, if the key does not exist. Returns whether it was
    /// written.
    ///
    /// # Errors
    /// As [`put`](Self::put). A failed comparison returns `false`, not an error.
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<impl AsRef<[u8]>>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, LocalClientError> {
        let request = v1::CompareAndSwapRequest {
            key: Bytes::copy_from_slice(key.as_ref()),
            expected: expected.map(|expected| Bytes::copy_from_slice(expected.as_ref())),
            value: Bytes::copy_from_slice(value.as_ref()),
            ..v1::CompareAndSwapRequest::default()
        };
        let response = self.run_on_kv_store("compare_and_swap", async |engine, deadline| {
            engine.compare_and_swap(request, deadline).await
        });
        Ok(response.await?.succeeded)
    }

    /// Atomically adds `delta` to a counter and returns its new value. A missing key counts as 0. The value is stored
    /// as decimal text.
    ///
    /// # Errors
    /// As [`put`](Self::put). The code is `NotANumber` if the key holds something else than a signed 64-bit integer,
    /// and `CounterOverflow` if the result is not one.
    pub async fn increment(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, LocalClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let request = v1::IncrementRequest { key, delta, ..v1::IncrementRequest::default() };
        let response =
            self.run_on_kv_store("increment", async |engine, deadline| engine.increment(request, deadline).await);
        Ok(response.await?.value)
    }

    /// Watches a key for every change after the revision that this node has applied.
    ///
    /// # Errors
    /// See [`LocalClientError`].
    pub async fn watch(&self, key: impl AsRef<[u8]>) -> Result<WatchReceiver, LocalClientError> {
        self.watch_events(WatchRequest::key(key)).await.map(WatchReceiver)
    }

    /// Watches all keys that begin with `prefix`, like [`watch`](Self::watch). An empty prefix matches all keys.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<WatchReceiver, LocalClientError> {
        self.watch_events(WatchRequest::prefix(prefix)).await.map(WatchReceiver)
    }

    /// Watches with full events, which include revisions and, on request, previous values. Takes a key or a
    /// [`WatchRequest`].
    ///
    /// # Errors
    /// As [`watch`](Self::watch); `Compacted` if the start revision has been compacted.
    pub async fn watch_events(&self, request: impl Into<WatchRequest>) -> Result<EventReceiver, LocalClientError> {
        let WatchRequest(create) = request.into();
        let watch = self.run_on_kv_store("watch", async |engine, _| engine.watch(&create)).await?;
        Ok(EventReceiver::new(watch))
    }

    /// Reads the watched keys at one revision, with the consistency of [`get`](Self::get), and watches them from the
    /// next revision, so that no change is missed. Use it to maintain a cache. Takes a key or a [`WatchRequest`], whose
    /// [`from`](WatchRequest::from) is ignored.
    ///
    /// If the watch ends while the engine is still running, call this method again to rebuild the cache.
    ///
    /// ```
    /// use d_engine_server::embedded::{EmbeddedEngine, WatchEvent, WatchRequest};
    /// use std::collections::BTreeMap;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let file = directory.path().join("node.toml");
    /// # std::fs::write(&file, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db")))?;
    /// # let engine = EmbeddedEngine::start_with(&file).await?;
    /// # engine.wait_ready(std::time::Duration::from_secs(5)).await?;
    /// # let client = engine.client();
    /// client.put("services/a", "10.0.0.1:80").await?;
    /// let mut services = client.watch_from_snapshot(WatchRequest::prefix("services/")).await?;
    /// let mut cache: BTreeMap<_, _> = services.pairs.into_iter().collect();
    /// client.put("services/b", "10.0.0.2:80").await?;
    /// match services.watch.recv().await {
    ///     Some(WatchEvent::Put(key, value)) => drop(cache.insert(key, value)),
    ///     Some(WatchEvent::Delete(key)) => drop(cache.remove(&key)),
    ///     None => println!("the watch ended: {:?}", services.watch.end_reason()),
    /// }
    /// assert_eq!(cache.len(), 2);
    /// # engine.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`watch`](Self::watch); `Compacted` if the keys' revision is repeatedly compacted before the watch begins.
    pub async fn watch_from_snapshot(
        &self,
        request: impl Into<WatchRequest>,
    ) -> Result<SnapshotWatch, LocalClientError> {
        let request = request.into();
        let mut attempts = 1;
        loop {
            let v1::KeyRange { start, end } = request.0.range.clone().unwrap_or_default();
            let list = async |engine: &Engine, deadline| {
                engine.get_key_values(start, end, Consistency::Unspecified, deadline).await
            };
            let (revision, pairs) = self.run_on_kv_store("watch_from_snapshot", list).await?;
            match self.watch_events(request.clone().from(revision.next())).await {
                Ok(events) => return Ok(SnapshotWatch { revision, pairs, watch: WatchReceiver(events) }),
                Err(error) if error.code() == ErrorCode::Compacted && attempts < SNAPSHOT_WATCH_ATTEMPTS_MAX => {
                    attempts += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Replicates a command for a custom state machine and returns the state machine's response.
    ///
    /// # Errors
    /// As [`put`](Self::put); [`LocalClientError::Unsupported`] on the key-value store.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, LocalClientError> {
        let command = command.into();
        self.run_on_custom_state_machine("propose", async |engine, deadline| engine.propose(command, deadline).await)
            .await
    }

    /// Queries a custom state machine, with the consistency of [`get`](Self::get).
    ///
    /// # Errors
    /// As [`get`](Self::get); [`LocalClientError::Unsupported`] on the key-value store.
    pub async fn query(&self, query: impl Into<Bytes>) -> Result<Bytes, LocalClientError> {
        self.query_with(query, Consistency::Unspecified).await
    }

    /// Like [`query`](Self::query), with the given read consistency.
    ///
    /// # Errors
    /// As [`query`](Self::query).
    pub async fn query_with(
        &self,
        query: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Bytes, LocalClientError> {
        let query = query.into();
        self.run_on_custom_state_machine("query", async |engine, deadline| {
            engine.query(query, consistency, deadline).await
        })
        .await
    }
}

/// Shows no key and no value.
impl fmt::Debug for EmbeddedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request_engine = self.running_engine();
        let node = request_engine.as_ref().map(|request_engine| request_engine.consensus().node_id().get());
        f.debug_struct("EmbeddedClient").field("node", &node).finish_non_exhaustive()
    }
}
