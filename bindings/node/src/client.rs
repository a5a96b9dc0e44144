//! A client and its queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_bridge::messages::{ClientOptions, EndBlock};
use d_engine_bridge::{BridgeError, ClientCore, Core as _, OpenError, Submitter};
use d_engine_client::{CacheState, KeyRange, Revision};
use napi::bindgen_prelude::{ArrayBuffer, Buffer, BufferSlice, Function};
use napi::threadsafe_function::{ThreadsafeCallContext, ThreadsafeFunctionCallMode};
use napi::{Env, Error, Result, Status};
use napi_derive::napi;
use prost::Message;

use crate::cache::{self, NativeScan};

/// A client of one cluster. It is closed when it is garbage-collected, or when its worker thread ends.
#[napi]
#[derive(Debug)]
pub struct NativeClient {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    core: Arc<ClientCore>,
    queue: Submitter,
    /// Whether closing the client has interrupted a request.
    interrupted: AtomicBool,
}

#[napi]
impl NativeClient {
    /// Creates a client from its encoded `ClientOptions`, without waiting for a node.
    ///
    /// `receive` gets each encoded `AnswerBatch`, and `null` once the
    /// client is closed and all operations have their responses. `environment` replaces the variables of the process.
    ///
    /// # Errors
    /// Invalid options, or the system has no threads or descriptors left.
    #[napi(constructor)]
    pub fn new(
        options: &[u8],
        environment: BTreeMap<String, String>,
        receive: Function<'_, Option<Buffer>, ()>,
    ) -> Result<Self, String> {
        let receive = receive
            .build_threadsafe_function::<Option<Vec<u8>>>()
            .weak::<true>()
            .build_callback(|call: ThreadsafeCallContext<Option<Vec<u8>>>| {
                // Copied, because Node.js would free an external buffer only in a later turn of its event loop.
                let copy = |answers| BufferSlice::copy_from(&call.env, answers)?.into_buffer(&call.env);
                call.value.map(copy).transpose()
            })
            .map_err(|error| rejected(&BridgeError::NoRuntime(error.to_string())))?;
        let opened = ClientOptions::from_bytes(options)
            .and_then(|options| options.open_with(|builder| builder.environment_from(environment)));
        let core = opened.map(Arc::new).map_err(|error| match error {
            OpenError::Bridge(error) => rejected(&error),
            OpenError::Options(error) => Error::new(error.kind().number().to_string(), error),
        })?;
        // The responses that wait for the event loop are bounded by the operations that JavaScript has submitted.
        let post = move |answers| receive.call(answers, ThreadsafeFunctionCallMode::NonBlocking) == Status::Ok;
        // Node.js forbids further calls once it has reported that the worker thread has ended.
        let is_running = AtomicBool::new(true);
        let queue = Submitter::open(Arc::clone(&core), move |answers| {
            is_running.store(is_running.load(Ordering::Relaxed) && post(answers), Ordering::Relaxed);
        });
        Ok(Self { shared: Arc::new(Shared { core, queue, interrupted: AtomicBool::new(false) }) })
    }

    /// Starts the operations in the first `size` bytes, an encoded `OperationBatch`: all of them, or none.
    ///
    /// # Errors
    /// The client is closed, or has too many operations in flight.
    #[napi]
    pub fn submit(&self, operations: &[u8], size: u32) -> Result<(), String> {
        let operations = operations.get(..size as usize).unwrap_or(operations);
        self.shared.queue.submit(operations).map_err(|error| rejected(&error))
    }

    /// Begins to close the client, by default with the usual timeout. `inside` has the handles of the blocks that the caller is in.
    #[napi]
    pub fn close(&self, timeout_ms: Option<f64>, inside: Vec<i64>) {
        let inside: Vec<u64> = inside.into_iter().map(i64::cast_unsigned).collect();
        let shared = Arc::clone(&self.shared);
        let close = async move {
            let finished = shared.core.close_inside(timeout_ms.map(duration), &inside).await;
            shared.interrupted.fetch_or(!finished, Ordering::SeqCst);
            shared.queue.close();
        };
        self.shared.core.io_thread().spawn(close);
    }

    /// Whether closing the client has interrupted a request.
    #[napi]
    pub fn interrupted(&self) -> bool {
        self.shared.interrupted.load(Ordering::SeqCst)
    }

    /// Ends an open resource, without waiting for the servers. An unknown handle does nothing.
    #[napi]
    pub fn forget(&self, handle: i64) {
        self.shared.core.forget(handle.cast_unsigned());
    }

    /// Ends a resource whose object was garbage-collected, once nothing else needs it.
    #[napi]
    pub fn detach(&self, handle: i64) {
        self.shared.core.detach(handle.cast_unsigned());
    }

    /// Begins a block, for which closing the client waits. Returns an encoded `OperationError` if the resource is no
    /// longer held.
    #[napi]
    pub fn begin_work(&self, handle: i64) -> Option<Buffer> {
        self.shared.core.begin_work(handle.cast_unsigned()).map(|error| error.encode_to_vec().into())
    }

    /// Ends a block with the fields of an `EndBlock`, and releases in the background. Returns an encoded `Verdict`.
    #[napi]
    pub fn end_block(&self, handle: i64, end: i32, error: String, candidate: i64) -> Buffer {
        let (handle, candidate) = (handle.cast_unsigned(), candidate.cast_unsigned());
        self.shared.core.end_block(EndBlock { handle, end, error: error.into(), candidate }).encode_to_vec().into()
    }

    /// Takes the next log record, an encoded `Noticed`. It also works after the queue has closed.
    #[napi]
    pub fn take_notice(&self) -> Option<Buffer> {
        self.shared.core.notices().take().map(|notice| notice.encode_to_vec().into())
    }

    /// The state of a lease, a lock or a leadership: "held", "released", or the name of the reason for its loss.
    #[napi]
    pub fn hold_state(&self, handle: i64) -> &'static str {
        self.shared.core.hold_state(handle.cast_unsigned()).name()
    }

    /// The encoded `OperationError` of a lease, a lock or a leadership that is lost.
    #[napi]
    pub fn hold_error(&self, handle: i64) -> Option<Buffer> {
        self.shared.core.hold_error(handle.cast_unsigned()).map(|error| error.encode_to_vec().into())
    }

    /// The state of a registration, numbered as in `StateChange`. `hold_error` returns the cause of a problem.
    #[napi]
    pub fn registration_state(&self, handle: i64) -> u32 {
        self.shared.core.registration_state(handle.cast_unsigned()) as u32
    }

    /// The revision up to which a watch has no undelivered changes; 0 once the watch has ended.
    #[napi]
    pub fn cursor(&self, handle: i64) -> u64 {
        self.shared.core.cursor(handle.cast_unsigned()).map_or(0, Revision::get)
    }

    /// Reads a key of a cache. Returns an encoded `Opened`, with the stamp and the key if it exists, or with a failure.
    #[napi]
    pub fn cache_get<'env>(&self, env: &'env Env, handle: i64, key: &[u8]) -> Result<BufferSlice<'env>> {
        BufferSlice::copy_from(env, self.shared.core.cached_key(handle.cast_unsigned(), key).encode_to_vec())
    }

    /// Reads the keys of a cache from `start` to `end`. Returns an encoded `Opened`, with the keys or with a failure.
    #[napi]
    pub fn cache_range<'a>(&self, env: &'a Env, handle: i64, start: &[u8], end: &[u8]) -> Result<BufferSlice<'a>> {
        let read = self.shared.core.cached(handle.cast_unsigned(), &KeyRange::between(start.to_vec(), end.to_vec()));
        BufferSlice::copy_from(env, read.encode_to_vec())
    }

    /// The same as `cache_range`, in pages.
    #[napi]
    pub fn cache_scan(&self, handle: i64, start: &[u8], end: &[u8]) -> NativeScan {
        NativeScan::new(&self.shared.core, handle.cast_unsigned(), KeyRange::between(start.to_vec(), end.to_vec()))
    }

    /// The generations of a cache, which JavaScript must only load. `null` if the runtime cannot share them.
    #[napi]
    pub fn cache_generations<'env>(&self, env: &'env Env, handle: i64) -> Result<Option<ArrayBuffer<'env>>> {
        cache::share(env, self.shared.core.cache_generations(handle.cast_unsigned()))
    }

    /// The encoded `OperationError` of a cache that has ended.
    #[napi]
    pub fn cache_error(&self, handle: i64) -> Option<Buffer> {
        self.shared.core.cache_error(handle.cast_unsigned()).map(|error| error.encode_to_vec().into())
    }

    /// The revision that a cache has reached; 0 once it is closed.
    #[napi]
    pub fn cache_revision(&self, handle: i64) -> u64 {
        self.shared.core.cache(handle.cast_unsigned()).map_or(0, |cache| cache.revision().get())
    }

    /// Whether a cache has loaded. False once it is closed.
    #[napi]
    pub fn is_cache_loaded(&self, handle: i64) -> bool {
        self.shared.core.cache(handle.cast_unsigned()).is_some_and(|cache| cache.is_loaded())
    }

    /// Whether a cache receives changes at the moment.
    #[napi]
    pub fn cache_state(&self, handle: i64) -> &'static str {
        match self.shared.core.cache(handle.cast_unsigned()).map(|cache| cache.state()) {
            Some(CacheState::Fresh) => "fresh",
            Some(CacheState::Stale) => "stale",
            _ => "ended",
        }
    }

    /// The leader of the cluster, if the client knows one.
    #[napi]
    pub fn leader(&self) -> Option<NativeLeader> {
        self.shared.core.client().leader().map(|leader| NativeLeader {
            node_id: leader.id.get(),
            client_address: leader.client_address,
            application_address: leader.application_address,
            term: leader.term.get(),
        })
    }

    /// The counters of the client.
    #[napi]
    pub fn stats(&self) -> NativeStats {
        let stats = self.shared.core.client().stats();
        NativeStats {
            calls: stats.calls.cast_signed(),
            in_flight: stats.in_flight.cast_signed(),
            failures: stats.failures.cast_signed(),
            unknown_outcomes: stats.unknown_outcomes.cast_signed(),
            retries: stats.retries.cast_signed(),
            redirects: stats.redirects.cast_signed(),
            leader_changes: stats.leader_changes.cast_signed(),
            watch_resumes: stats.watch_resumes.cast_signed(),
        }
    }
}

impl Drop for NativeClient {
    /// Releases the locks of a terminated worker thread, and ends the queue.
    fn drop(&mut self) {
        // No JavaScript runs any more, so its blocks would never end.
        self.shared.core.abandon_work();
        // With a zero timeout, its requests would be interrupted, and the locks kept until they expire.
        self.close(None, Vec::new());
    }
}

/// `LeaderHint` of the protocol.
#[napi(object, object_from_js = false)]
#[derive(Debug)]
#[expect(missing_docs, reason = "documented in TypeScript")]
pub struct NativeLeader {
    pub node_id: u32,
    pub client_address: String,
    pub application_address: String,
    pub term: u64,
}

/// `Stats` of `node/src/native.ts`. In JavaScript, an `i64` is a number and a `u64` is a `bigint`.
#[napi(object, object_from_js = false)]
#[derive(Debug)]
#[expect(missing_docs, reason = "documented in TypeScript")]
pub struct NativeStats {
    pub calls: i64,
    pub in_flight: i64,
    pub failures: i64,
    pub unknown_outcomes: i64,
    pub retries: i64,
    pub redirects: i64,
    pub leader_changes: i64,
    pub watch_resumes: i64,
}

fn rejected(error: &BridgeError) -> Error<String> {
    Error::new(error.code().to_string(), error)
}

/// Converts milliseconds that JavaScript has checked not to be negative.
fn duration(millis: f64) -> Duration {
    Duration::try_from_secs_f64(millis / 1000.0).unwrap_or(Duration::MAX)
}
