//! `etcdserverpb.Watch`: multiplexes many watches on one stream, and sends each watch's events in whole revisions.
//!
//! Clients resume after the last revision they saw, and treat a message without events as proof that they have all
//! events up to its revision. So the events of a revision are split across messages only for watches that ask for
//! fragments, and progress is reported only once every watch of the stream has sent all its events up to that revision.

mod encoder;

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use d_engine_proto::etcd::watch_create_request::FilterType;
use d_engine_proto::etcd::watch_request::RequestUnion as Action;
use d_engine_proto::{EncodedCodec, ErrorCode, Revision, etcd, v1};
use futures_util::stream::{AbortHandle, Abortable, SelectAll};
use futures_util::{FutureExt, Stream, StreamExt, future};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status, Streaming};

use super::error::{COMPACTED, STOPPED, TIMED_OUT, etcd_status, to_status};
use super::range::{ChunkedBody, GatewayRequest};
use super::{EtcdService, RequestContext, to_etcd_header, translate};
use crate::engine::{Engine, EngineError};
use crate::limits::WATCHES_PER_STREAM_MAX;
use crate::services::pipeline::grpc_response;
use crate::state_machine::kv::KvError;
use crate::watch::{Delivery, Update, VersionReadLimit, Watch, WatchError};
use encoder::{PendingResponse, ResponseEncoder};

/// The watch ID in a response that applies to all watches of the stream, or that rejects a new watch.
const NO_ID: i64 = -1;
/// The HTTP gateway converts a whole message to JSON at once, which takes about this many times the memory of the
/// message's events.
const JSON_MEMORY_FACTOR: usize = 6;
/// Up to this much memory for JSON is allowed without checking the available response memory.
const JSON_BYTES_ALWAYS_ALLOWED: usize = 48 << 20;
/// The initial interval between checks of the watches' progress, while a progress request is pending.
const PROGRESS_BACKOFF_MIN: Duration = Duration::from_millis(1);
/// The longest such interval. The wait can be long, because a watch may have much history to read.
const PROGRESS_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The route of `etcdserverpb.Watch/Watch`. It bypasses tonic's generated server, because one message may be as large
/// as the store.
pub(super) fn route(etcd: Arc<EtcdService>) -> MethodRouter {
    any(move |request: axum::extract::Request| {
        let etcd = Arc::clone(&etcd);
        async move { etcd.watch(request).await.unwrap_or_else(Status::into_http) }
    })
}

impl EtcdService {
    async fn watch(&self, request: axum::extract::Request) -> Result<http::Response<tonic::body::Body>, Status> {
        let (parts, body) = request.into_parts();
        let no_compression = None;
        let messages =
            Streaming::new_request(EncodedCodec, body, no_compression, Some(self.settings.message_bytes_max()));
        let request = Request::from_parts(MetadataMap::from_headers(parts.headers), parts.extensions, messages);
        // After "no leader", clients end their watches permanently. After "request timed out", they resume on another
        // member. See `Client::Watch` of `clientv3`.
        let make_retryable =
            |rejected: Status| if rejected.code() == Code::Unavailable { etcd_status(TIMED_OUT) } else { rejected };
        let RequestContext { engine, .. } = self.request_context(&request).await.map_err(make_retryable)?;
        let leader_lost = self.error_if_required_leader_lost(
            &request,
            self.authenticator.engine_without_permission_checks().until_too_stale_for_watches(),
        );
        // Unit tests do not wait for the configured time.
        let progress_interval =
            if cfg!(test) { Duration::from_millis(50) } else { self.settings.config.progress_interval };
        let stream = WatchStream::new(engine, request, leader_lost, progress_interval)?;
        Ok(grpc_response(ChunkedBody::new(ResponseEncoder::new(stream))))
    }
}

/// The state of one gRPC stream, which yields its responses. Dropping it ends its watches.
struct WatchStream {
    engine: Engine,
    requests: Streaming<Bytes>,
    /// Whether the client uses the HTTP gateway, which converts each response to JSON.
    is_for_gateway: bool,
    is_input_open: bool,
    watches: HashMap<i64, WatchEntry>,
    next_id: i64,
    updates: SelectAll<Abortable<WatchUpdates>>,
    /// Queued responses, which are sent before any further events.
    ready: VecDeque<etcd::WatchResponse>,
    /// The revision of a pending progress request, which is answered once all events up to it have been sent.
    progress_requested: Option<Revision>,
    /// The timer for the next check of that request, with exponential backoff.
    progress_timer: Option<Pin<Box<Sleep>>>,
    progress_backoff: Duration,
    /// Triggers the periodic progress notifications, which are sent even without events.
    progress_ticker: Interval,
    version_read_limit: VersionReadLimit,
    /// Resolves with the error that ends the stream.
    terminated: Pin<Box<dyn Future<Output = Status> + Send>>,
    permissions_changed: Pin<Box<dyn Future<Output = ()> + Send>>,
    ended: bool,
}

/// One watch of the stream. It has no `source` if its filters exclude all events.
struct WatchEntry {
    /// The engine's watch, and the handle that ends its stream in [`WatchStream::updates`].
    source: Option<(Arc<Mutex<Watch>>, AbortHandle)>,
    range: Option<v1::KeyRange>,
    progress_notify: bool,
    /// Whether a revision may be split across messages.
    accepts_fragments: bool,
}

/// A watch ID and its watch, as a stream that tags each update with the ID. Only the [`WatchStream`] locks the watch,
/// so the lock is uncontended.
struct WatchUpdates(i64, Arc<Mutex<Watch>>);

impl Stream for WatchUpdates {
    type Item = (i64, Result<Update, WatchError>);

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.1.lock().poll_next(context).map(|update| update.map(|update| (self.0, update)))
    }
}

impl WatchStream {
    fn new(
        engine: Engine,
        request: Request<Streaming<Bytes>>,
        leader_lost: future::BoxFuture<'static, Status>,
        progress_interval: Duration,
    ) -> Result<Self, Status> {
        let registry = engine.watches().ok_or_else(|| to_status(WatchError::Disabled.into()))?;
        let stopped = Box::pin(registry.stopped().map(|()| etcd_status(STOPPED)));
        let terminated = future::select(stopped, leader_lost).map(|ended| ended.factor_first().0).boxed();
        let mut progress_ticker = tokio::time::interval_at(Instant::now() + progress_interval, progress_interval);
        progress_ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            permissions_changed: Box::pin(engine.permissions_changed()),
            engine,
            is_for_gateway: request.extensions().get::<GatewayRequest>().is_some(),
            requests: request.into_inner(),
            is_input_open: true,
            watches: HashMap::new(),
            next_id: 0,
            updates: SelectAll::new(),
            ready: VecDeque::new(),
            progress_requested: None,
            progress_timer: None,
            progress_backoff: PROGRESS_BACKOFF_MIN,
            progress_ticker,
            version_read_limit: VersionReadLimit::default(),
            terminated,
            ended: false,
        })
    }

    /// Handles a request from the client. An error ends the stream.
    fn handle(&mut self, request: Bytes) -> Result<(), Status> {
        let request = etcd::WatchRequest::decode(request).map_err(|error| Status::internal(error.to_string()))?;
        match request.request_union {
            Some(Action::CreateRequest(create)) => return self.create(&create),
            Some(Action::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(Action::ProgressRequest(_)) => self.progress_requested = Some(self.engine.revision()),
            None => {}
        }
        Ok(())
    }

    /// Cancels a watch. An unknown ID gets no response.
    fn cancel(&mut self, id: i64) {
        if self.end_watch(id) {
            let canceled = self.response_for(id, self.engine.revision());
            self.ready.push_back(etcd::WatchResponse { canceled: true, ..canceled });
        }
    }

    fn create(&mut self, create: &etcd::WatchCreateRequest) -> Result<(), Status> {
        self.engine.record_token_use();
        let revision = self.engine.revision();
        let reject = |stream: &mut Self, cancel_reason: String| {
            let base = stream.response_for(NO_ID, revision);
            stream.ready.push_back(etcd::WatchResponse { created: true, canceled: true, cancel_reason, ..base });
            Ok(())
        };
        // A negative start revision is rejected with the same reason as a compacted one.
        let Ok(from_revision) = u64::try_from(create.start_revision) else {
            return reject(self, etcd_status(COMPACTED).message().to_owned());
        };
        let Some(range) = watched_range(create) else {
            return reject(self, "mvcc: watcher range is empty".to_owned());
        };
        if let Err(error) = self.engine.authorize_watch(Some(&range)) {
            // Clients retry a failed stream, but treat a cancelled watch as final.
            if error.code() == ErrorCode::Unavailable {
                return Err(etcd_status(TIMED_OUT));
            }
            // Formatted like a gRPC error in Go, because etcd's clients compare the whole reason with that text.
            let denial = to_status(error);
            return reject(self, format!("rpc error: code = {:?} desc = {}", denial.code(), denial.message()));
        }
        // With watch ID 0, the client lets the server choose the ID.
        if create.watch_id != 0 && self.watches.contains_key(&create.watch_id) {
            return reject(self, "mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let id = if create.watch_id == 0 { self.allocate_id() } else { create.watch_id };
        let filters: Vec<_> = create.filters().collect();
        let [no_puts, no_deletes] = [FilterType::Noput, FilterType::Nodelete].map(|filter| filters.contains(&filter));
        let watch_request = v1::WatchCreate {
            range: Some(range),
            from_revision,
            previous: create.prev_kv,
            no_puts,
            no_deletes,
            ..v1::WatchCreate::default()
        };
        let started = if self.watches.len() >= WATCHES_PER_STREAM_MAX {
            Err(WatchError::TooMany { max: WATCHES_PER_STREAM_MAX, limit: "watches_per_stream_max" }.into())
        } else if no_puts && no_deletes {
            Ok(None)
        } else {
            self.engine.watch_in(&watch_request, &self.version_read_limit).map(Some)
        };
        let created = |revision| etcd::WatchResponse { created: true, ..self.response_for(id, revision) };
        match started {
            Ok(watch) => {
                self.ready.push_back(created(watch.as_ref().map_or(revision, Watch::applied)));
                let source = watch.map(|watch| {
                    let (watch, (abort, registration)) = (Arc::new(Mutex::new(watch)), AbortHandle::new_pair());
                    self.updates.push(Abortable::new(WatchUpdates(id, Arc::clone(&watch)), registration));
                    (watch, abort)
                });
                let (progress_notify, accepts_fragments) = (create.progress_notify, create.fragment);
                let entry = WatchEntry { source, range: watch_request.range, progress_notify, accepts_fragments };
                self.watches.insert(id, entry);
            }
            Err(error) => match compacted_revision(&error) {
                Some(minimum) => {
                    self.ready.push_back(created(revision));
                    self.ready.push_back(self.compacted_response(id, minimum));
                }
                None => return reject(self, format!("etcdserver: {error}")),
            },
        }
        Ok(())
    }

    fn allocate_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn end_watch(&mut self, id: i64) -> bool {
        let Some(entry) = self.watches.remove(&id) else { return false };
        if let Some((watch, abort)) = entry.source {
            watch.lock().part();
            abort.abort();
        }
        true
    }

    /// Cancels the watches for which the caller has lost the permission. If the caller's token is no longer valid, or
    /// it has none and authentication is now enabled, the whole stream must fail instead: clients then authenticate and
    /// resume on a new stream, whereas they treat a cancelled watch as final.
    fn cancel_unauthorized(&mut self) -> Result<(), Status> {
        let denial =
            |(id, entry): (&i64, &WatchEntry)| Some((*id, self.engine.authorize_watch(entry.range.as_ref()).err()?));
        let denials: Vec<_> = self.watches.iter().filter_map(denial).collect();
        for (id, error) in denials {
            if matches!(error.code(), ErrorCode::Unauthenticated | ErrorCode::Unavailable) {
                return Err(etcd_status(TIMED_OUT));
            }
            self.end_watch(id);
            let base = self.response_for(id, self.engine.revision());
            let cancel_reason = to_status(error).message().to_owned();
            self.ready.push_back(etcd::WatchResponse { canceled: true, cancel_reason, ..base });
        }
        Ok(())
    }

    /// An empty response for one watch, or for all watches with [`NO_ID`].
    fn response_for(&self, watch_id: i64, revision: Revision) -> etcd::WatchResponse {
        etcd::WatchResponse { header: to_etcd_header(self.engine.header(revision)), watch_id, ..Default::default() }
    }

    /// The response that cancels a watch whose revision was compacted. `minimum` is the oldest retained revision.
    fn compacted_response(&self, id: i64, minimum: Revision) -> etcd::WatchResponse {
        let compact_revision = minimum.get().cast_signed();
        etcd::WatchResponse { canceled: true, compact_revision, ..self.response_for(id, Revision(0)) }
    }

    /// Whether the node has enough free memory to convert a batch of events to JSON. Always true for a gRPC client,
    /// whose messages are encoded in chunks.
    fn has_memory_for(&self, delivery: &Delivery) -> bool {
        let json_bytes = delivery.bytes().saturating_mul(JSON_MEMORY_FACTOR);
        !self.is_for_gateway
            || json_bytes <= JSON_BYTES_ALWAYS_ALLOWED
            || json_bytes <= self.engine.response_memory_limit()
    }

    fn handle_update(
        &mut self,
        id: i64,
        update: Result<Update, WatchError>,
    ) -> Result<Option<PendingResponse>, Status> {
        let Some(entry) = self.watches.get(&id) else { return Ok(None) };
        match update {
            Ok(Update::Events(delivery)) if !self.has_memory_for(&delivery) => {
                return self.handle_update(id, Err(WatchError::out_of_memory(delivery.last_revision())));
            }
            Ok(Update::Events(delivery)) => {
                let base = self.response_for(id, delivery.last_revision());
                return Ok(Some(PendingResponse {
                    base,
                    delivery: Some(delivery),
                    accepts_fragments: entry.accepts_fragments,
                }));
            }
            Ok(Update::Bookmark(revision)) => {
                if entry.progress_notify {
                    self.ready.push_back(self.response_for(id, revision));
                }
            }
            Err(WatchError::Stopping) => return Err(etcd_status(STOPPED)),
            Err(error) => {
                self.end_watch(id);
                let error = EngineError::from(error);
                let canceled = match compacted_revision(&error) {
                    Some(minimum) => self.compacted_response(id, minimum),
                    None => {
                        let base = self.response_for(id, self.engine.revision());
                        let cancel_reason = format!("etcdserver: {error}");
                        etcd::WatchResponse { canceled: true, cancel_reason, ..base }
                    }
                };
                self.ready.push_back(canceled);
            }
        }
        Ok(None)
    }

    /// The revision up to which every watch has sent all its events. `None` while any watch has sent events after that
    /// revision, or starts after it: reporting it would move the client's resume point for that watch backwards.
    fn progress(&self) -> Option<Revision> {
        // The last revision whose events were dispatched to the watches. It is read before the watches' own progress,
        // so that events that are dispatched later do not count.
        let mut progress = self.engine.watches().map_or(Revision(0), |registry| registry.dispatched());
        let mut latest_resume_point = Revision(0);
        for (watch, _) in self.watches.values().filter_map(|entry| entry.source.as_ref()) {
            let watch = watch.lock();
            progress = progress.min(watch.progress());
            // The watch's client would resume after `cursor`. Its `progress` is later if no event matched since then.
            latest_resume_point = latest_resume_point.max(watch.cursor());
        }
        (latest_resume_point <= progress).then_some(progress)
    }

    /// Returns the response to a pending progress request once all watches have reached its revision.
    fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<etcd::WatchResponse> {
        let Some(progress_requested) = self.progress_requested else { return Poll::Pending };
        loop {
            if let Some(progress) = self.progress().filter(|progress| *progress >= progress_requested) {
                (self.progress_requested, self.progress_timer, self.progress_backoff) =
                    (None, None, PROGRESS_BACKOFF_MIN);
                return Poll::Ready(self.response_for(NO_ID, progress));
            }
            let backoff = self.progress_backoff;
            let progress_timer = self.progress_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(backoff)));
            std::task::ready!(progress_timer.as_mut().poll(context));
            (self.progress_timer, self.progress_backoff) = (None, (2 * backoff).min(PROGRESS_BACKOFF_MAX));
        }
    }

    /// Queues a progress notification for each watch that asked for them, even without events: some applications treat
    /// a long silence as a dead server.
    fn queue_progress_notifications(&mut self) {
        let watches = self.watches.iter().filter(|(_, entry)| entry.progress_notify);
        let reached = watches.map(|(id, entry)| {
            let progress = entry.source.as_ref().map(|(watch, _)| watch.lock().progress());
            (*id, progress.unwrap_or_else(|| self.engine.revision()))
        });
        // A watch that starts at a future revision reports a progress above the store's revision, and is skipped.
        let started = reached.filter(|(_, revision)| *revision <= self.engine.revision());
        let notifications: Vec<_> = started.map(|(id, revision)| self.response_for(id, revision)).collect();
        self.ready.extend(notifications);
    }

    fn end(&mut self, status: Status) -> Poll<Option<Result<PendingResponse, Status>>> {
        self.ended = true;
        Poll::Ready(Some(Err(status)))
    }
}

impl Stream for WatchStream {
    type Item = Result<PendingResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(status) = this.terminated.as_mut().poll(context) {
            return this.end(status);
        }
        while this.permissions_changed.as_mut().poll(context).is_ready() {
            this.permissions_changed = Box::pin(this.engine.permissions_changed());
            if let Err(status) = this.cancel_unauthorized() {
                return this.end(status);
            }
        }
        loop {
            if let Some(response) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(response.into())));
            }
            if this.is_input_open {
                match this.requests.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(request))) => match this.handle(request) {
                        Ok(()) => continue,
                        Err(status) => return this.end(status),
                    },
                    Poll::Ready(Some(Err(status))) => return this.end(status),
                    Poll::Ready(None) => this.is_input_open = false,
                    Poll::Pending => {}
                }
            }
            match this.updates.poll_next_unpin(context) {
                Poll::Ready(Some((id, update))) => match this.handle_update(id, update) {
                    Ok(Some(events)) => return Poll::Ready(Some(Ok(events))),
                    Ok(None) => continue,
                    Err(status) => return this.end(status),
                },
                // No watch is left, and the client can create no more.
                Poll::Ready(None) if !this.is_input_open => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => {}
            }
            if this.progress_ticker.poll_tick(context).is_ready() {
                this.queue_progress_notifications();
                continue;
            }
            return this.poll_progress(context).map(|progress| Some(Ok(progress.into())));
        }
    }
}

/// The key range of a new watch; `None` if the range is empty. An empty key means the smallest key.
fn watched_range(create: &etcd::WatchCreateRequest) -> Option<v1::KeyRange> {
    let key = if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key.clone() };
    let range = translate::key_range(&key, &create.range_end);
    (range.end.is_empty() || range.end > range.start).then_some(range)
}

fn compacted_revision(error: &EngineError) -> Option<Revision> {
    match error {
        EngineError::Refused(KvError::Compacted { minimum, .. }) => Some(*minimum),
        _ => None,
    }
}
