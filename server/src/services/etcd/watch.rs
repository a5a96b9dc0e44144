//! `etcdserverpb.Watch`: many watches on one stream, each answered in whole revisions.
//!
//! Clients resume after the last revision they saw, and take a message without events as proof that nothing else
//! happened up to its revision. So a revision is split only for watches that ask for fragments, and progress is
//! reported only once every watch of the stream has sent everything up to it.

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

use super::error::{COMPACTED, STOPPED, TIMED_OUT, status, to_status};
use super::range::{ForGateway, Pieces};
use super::{Call, Etcd, header, translate};
use crate::engine::{Engine, EngineError};
use crate::limits::WATCHES_PER_STREAM_MAX;
use crate::services::pipeline::response;
use crate::state_machine::kv::KvError;
use crate::watch::{Delivery, Lane, Update, Watch, WatchError};
use encoder::{Answer, Encoder};

/// Stands for all watches of a stream, and for one that was refused.
const NO_ID: i64 = -1;
/// The gateway converts a whole message to JSON at once, which takes about this many times the memory of its events.
const JSON_COST: usize = 6;
/// The memory that it may take without a measurement.
const JSON_BYTES_MIN: usize = 48 << 20;
/// First pause between two checks of the watches' progress, while the client waits for it.
const PROGRESS_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Longest such pause: one of them may have much to read.
const PROGRESS_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The route of this method. It is implemented by hand because one message may be as large as the store.
pub(super) fn route(etcd: Arc<Etcd>) -> MethodRouter {
    any(move |request: axum::extract::Request| {
        let etcd = Arc::clone(&etcd);
        async move { etcd.watch(request).await.unwrap_or_else(Status::into_http) }
    })
}

impl Etcd {
    async fn watch(&self, request: axum::extract::Request) -> Result<http::Response<tonic::body::Body>, Status> {
        let (parts, body) = request.into_parts();
        let messages = Streaming::new_request(EncodedCodec, body, None, Some(self.settings.message_bytes_max()));
        let request = Request::from_parts(MetadataMap::from_headers(parts.headers), parts.extensions, messages);
        // At "no leader", clients end their watches for good; after this error they go on with another member. See
        // `Client::Watch` of `clientv3`.
        let retried = |refused: Status| if refused.code() == Code::Unavailable { status(TIMED_OUT) } else { refused };
        let Call { engine, .. } = self.begin(&request).await.map_err(retried)?;
        let leaderless = self.leaderless(&request, self.gate.trusted().until_stale());
        // Unit tests do not wait for the configured time.
        let progress_interval =
            if cfg!(test) { Duration::from_millis(50) } else { self.settings.limits.progress_interval };
        let session = Session::new(engine, request, leaderless, progress_interval)?;
        Ok(response(Pieces::new(Encoder::new(session))))
    }
}

/// The answers of one stream. Dropping it ends its watches.
struct Session {
    engine: Engine,
    requests: Streaming<Bytes>,
    is_for_gateway: bool,
    /// Whether the client may still send requests.
    open: bool,
    watches: HashMap<i64, Entry>,
    next_id: i64,
    events: SelectAll<Abortable<Sending>>,
    /// What is to be sent before anything else.
    ready: VecDeque<etcd::WatchResponse>,
    /// The client waits for a notification that everything up to this revision has been sent.
    asked_for: Option<Revision>,
    /// The current pause between two checks for that; each is longer than the one before.
    pause: Option<Pin<Box<Sleep>>>,
    pause_length: Duration,
    /// When the next notifications of progress are due although nothing happens.
    signs_of_life: Interval,
    lane: Lane,
    /// Ready with the reason when the stream has to end.
    over: Pin<Box<dyn Future<Output = Status> + Send>>,
    /// Ready when the caller may have lost the right to some of the watches.
    permissions_changed: Pin<Box<dyn Future<Output = ()> + Send>>,
    ended: bool,
}

/// A watch of the stream. It has no source if its filters exclude all events.
struct Entry {
    source: Option<(Arc<Mutex<Watch>>, AbortHandle)>,
    range: Option<v1::KeyRange>,
    tells_progress: bool,
    /// Whether it accepts parts of a revision.
    splits: bool,
}

/// A watch as a stream of its updates. Only the session locks it, so nobody ever waits for the lock.
struct Sending(i64, Arc<Mutex<Watch>>);

impl Stream for Sending {
    type Item = (i64, Result<Update, WatchError>);

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.1.lock().poll_next(context).map(|update| update.map(|update| (self.0, update)))
    }
}

impl Session {
    fn new(
        engine: Engine,
        request: Request<Streaming<Bytes>>,
        leaderless: future::BoxFuture<'static, Status>,
        progress_interval: Duration,
    ) -> Result<Self, Status> {
        let hub = engine.watches().ok_or_else(|| to_status(WatchError::Disabled.into()))?;
        let stopped = Box::pin(hub.stopped().map(|()| status(STOPPED)));
        let over = future::select(stopped, leaderless).map(|ended| ended.factor_first().0).boxed();
        let mut signs_of_life = tokio::time::interval_at(Instant::now() + progress_interval, progress_interval);
        signs_of_life.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            permissions_changed: Box::pin(engine.permissions_changed()),
            engine,
            is_for_gateway: request.extensions().get::<ForGateway>().is_some(),
            requests: request.into_inner(),
            open: true,
            watches: HashMap::new(),
            next_id: 0,
            events: SelectAll::new(),
            ready: VecDeque::new(),
            asked_for: None,
            pause: None,
            pause_length: PROGRESS_PAUSE_MIN,
            signs_of_life,
            lane: Lane::default(),
            over,
            ended: false,
        })
    }

    /// An error ends the stream.
    fn handle(&mut self, request: Bytes) -> Result<(), Status> {
        let request = etcd::WatchRequest::decode(request).map_err(|error| Status::internal(error.to_string()))?;
        match request.request_union {
            Some(Action::CreateRequest(create)) => return self.create(&create),
            Some(Action::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(Action::ProgressRequest(_)) => self.asked_for = Some(self.engine.revision()),
            None => {}
        }
        Ok(())
    }

    /// An unknown watch gets no answer.
    fn cancel(&mut self, id: i64) {
        if self.end_watch(id) {
            let canceled = self.about(id, self.engine.revision());
            self.ready.push_back(etcd::WatchResponse { canceled: true, ..canceled });
        }
    }

    fn create(&mut self, create: &etcd::WatchCreateRequest) -> Result<(), Status> {
        self.engine.note_token_use();
        let revision = self.engine.revision();
        let refused = |session: &Self, reason: String| etcd::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..session.about(NO_ID, revision)
        };
        let Ok(from_revision) = u64::try_from(create.start_revision) else {
            let refused = refused(self, status(COMPACTED).message().to_owned());
            self.ready.push_back(refused);
            return Ok(());
        };
        let Some(range) = range(create) else {
            let refused = refused(self, "mvcc: watcher range is empty".to_owned());
            self.ready.push_back(refused);
            return Ok(());
        };
        if let Err(error) = self.engine.permit_watch(Some(&range)) {
            // Clients retry a stream, but take it as final if a watch is cancelled.
            if code(&error) == Some(ErrorCode::Unavailable) {
                return Err(status(TIMED_OUT));
            }
            // Go's text of a gRPC error, with which etcd's clients compare the whole reason.
            let denial = to_status(error);
            let refused = refused(self, format!("rpc error: code = {:?} desc = {}", denial.code(), denial.message()));
            self.ready.push_back(refused);
            return Ok(());
        }
        if create.watch_id != 0 && self.watches.contains_key(&create.watch_id) {
            let refused = refused(self, "mvcc: duplicate watch ID provided on the WatchStream".to_owned());
            self.ready.push_back(refused);
            return Ok(());
        }
        let id = if create.watch_id == 0 { self.free_id() } else { create.watch_id };
        let filters: Vec<_> = create.filters().collect();
        let [no_puts, no_deletes] = [FilterType::Noput, FilterType::Nodelete].map(|filter| filters.contains(&filter));
        let wanted = v1::WatchCreate {
            range: Some(range),
            from_revision,
            previous: create.prev_kv,
            no_puts,
            no_deletes,
            ..v1::WatchCreate::default()
        };
        let begun = if self.watches.len() >= WATCHES_PER_STREAM_MAX {
            Err(WatchError::TooMany { max: WATCHES_PER_STREAM_MAX, limit: "watches_per_stream_max" }.into())
        } else if no_puts && no_deletes {
            Ok(None)
        } else {
            self.engine.watch_in(&wanted, &self.lane).map(Some)
        };
        let created = |revision| etcd::WatchResponse { created: true, ..self.about(id, revision) };
        match begun {
            Ok(watch) => {
                self.ready.push_back(created(watch.as_ref().map_or(revision, Watch::applied)));
                let source = watch.map(|watch| {
                    let (watch, (over, registration)) = (Arc::new(Mutex::new(watch)), AbortHandle::new_pair());
                    self.events.push(Abortable::new(Sending(id, Arc::clone(&watch)), registration));
                    (watch, over)
                });
                let (tells_progress, splits) = (create.progress_notify, create.fragment);
                let entry = Entry { source, range: wanted.range, tells_progress, splits };
                self.watches.insert(id, entry);
            }
            Err(error) => match compacted(&error) {
                Some(minimum) => {
                    self.ready.push_back(created(revision));
                    self.ready.push_back(self.fallen_behind(id, minimum));
                }
                None => {
                    let refused = refused(self, format!("etcdserver: {error}"));
                    self.ready.push_back(refused);
                }
            },
        }
        Ok(())
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Returns whether there was such a watch.
    fn end_watch(&mut self, id: i64) -> bool {
        let Some(entry) = self.watches.remove(&id) else { return false };
        if let Some((watch, over)) = entry.source {
            watch.lock().part();
            over.abort();
        }
        true
    }

    /// Ends the watches to which the caller has lost the right. If it is no longer logged in, or was not while that was not
    /// needed, the stream has to end: clients log in for another one and go on there, whereas they take it as final if a
    /// watch is cancelled.
    fn end_unpermitted(&mut self) -> Result<(), Status> {
        let refused = |(id, entry): (&i64, &Entry)| Some((*id, self.engine.permit_watch(entry.range.as_ref()).err()?));
        let refused: Vec<_> = self.watches.iter().filter_map(refused).collect();
        for (id, error) in refused {
            if matches!(code(&error), Some(ErrorCode::Unauthenticated | ErrorCode::Unavailable)) {
                return Err(status(TIMED_OUT));
            }
            self.end_watch(id);
            let about = self.about(id, self.engine.revision());
            let cancel_reason = to_status(error).message().to_owned();
            self.ready.push_back(etcd::WatchResponse { canceled: true, cancel_reason, ..about });
        }
        Ok(())
    }

    /// An answer about a watch, or about all.
    fn about(&self, watch_id: i64, revision: Revision) -> etcd::WatchResponse {
        etcd::WatchResponse { header: header(self.engine.header(revision)), watch_id, ..Default::default() }
    }

    /// The answer to a watch whose history was compacted up to this revision.
    fn fallen_behind(&self, id: i64, minimum: Revision) -> etcd::WatchResponse {
        let compact_revision = minimum.get().cast_signed();
        etcd::WatchResponse { canceled: true, compact_revision, ..self.about(id, Revision(0)) }
    }

    fn has_memory_for(&self, delivery: &Delivery) -> bool {
        let json_bytes = delivery.bytes().saturating_mul(JSON_COST);
        !self.is_for_gateway || json_bytes <= JSON_BYTES_MIN || json_bytes <= self.engine.response_capacity()
    }

    /// Handles an update of a watch, and returns its events, if it has any.
    fn handle_update(&mut self, id: i64, update: Result<Update, WatchError>) -> Result<Option<Answer>, Status> {
        let Some(entry) = self.watches.get(&id) else { return Ok(None) };
        match update {
            Ok(Update::Events(delivery)) if !self.has_memory_for(&delivery) => {
                return self.handle_update(id, Err(WatchError::out_of_memory(delivery.last_revision())));
            }
            Ok(Update::Events(delivery)) => {
                let about = self.about(id, delivery.last_revision());
                return Ok(Some(Answer { about, delivery: Some(delivery), splits: entry.splits }));
            }
            Ok(Update::Bookmark(revision)) => {
                if entry.tells_progress {
                    self.ready.push_back(self.about(id, revision));
                }
            }
            Err(WatchError::Stopping) => return Err(status(STOPPED)),
            Err(error) => {
                self.end_watch(id);
                let error = EngineError::from(error);
                let canceled = match compacted(&error) {
                    Some(minimum) => self.fallen_behind(id, minimum),
                    None => {
                        let about = self.about(id, self.engine.revision());
                        let cancel_reason = format!("etcdserver: {error}");
                        etcd::WatchResponse { canceled: true, cancel_reason, ..about }
                    }
                };
                self.ready.push_back(canceled);
            }
        }
        Ok(None)
    }

    /// The revision up to which every watch has sent everything. `None` while a watch has sent more, or begins at a
    /// later revision: its client would go back.
    fn progress(&self) -> Option<Revision> {
        // Read before the watches, so that what is dispatched later does not count.
        let mut progress = self.engine.watches().map_or(Revision(0), |hub| hub.dispatched());
        let mut said = Revision(0);
        for (watch, _) in self.watches.values().filter_map(|entry| entry.source.as_ref()) {
            let watch = watch.lock();
            progress = progress.min(watch.progress());
            said = said.max(watch.cursor());
        }
        (said <= progress).then_some(progress)
    }

    /// The answer to a request for progress, once there is one.
    fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<etcd::WatchResponse> {
        let Some(asked_for) = self.asked_for else { return Poll::Pending };
        loop {
            if let Some(progress) = self.progress().filter(|progress| *progress >= asked_for) {
                (self.asked_for, self.pause, self.pause_length) = (None, None, PROGRESS_PAUSE_MIN);
                return Poll::Ready(self.about(NO_ID, progress));
            }
            let length = self.pause_length;
            let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(length)));
            std::task::ready!(pause.as_mut().poll(context));
            (self.pause, self.pause_length) = (None, (2 * length).min(PROGRESS_PAUSE_MAX));
        }
    }

    /// Sends the progress of the watches that asked for it, even if nothing happened: some programs take a long silence
    /// for a dead server.
    fn give_signs_of_life(&mut self) {
        let watches = self.watches.iter().filter(|(_, entry)| entry.tells_progress);
        let reached = watches.map(|(id, entry)| {
            let progress = entry.source.as_ref().map(|(watch, _)| watch.lock().progress());
            (*id, progress.unwrap_or_else(|| self.engine.revision()))
        });
        // A watch from a future revision has no progress yet.
        let begun = reached.filter(|(_, revision)| *revision <= self.engine.revision());
        let told: Vec<_> = begun.map(|(id, revision)| self.about(id, revision)).collect();
        self.ready.extend(told);
    }

    fn end(&mut self, status: Status) -> Poll<Option<Result<Answer, Status>>> {
        self.ended = true;
        Poll::Ready(Some(Err(status)))
    }
}

fn code(error: &EngineError) -> Option<ErrorCode> {
    ErrorCode::from_number(error.detail().code)
}

impl Stream for Session {
    type Item = Result<Answer, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(status) = this.over.as_mut().poll(context) {
            return this.end(status);
        }
        while this.permissions_changed.as_mut().poll(context).is_ready() {
            this.permissions_changed = Box::pin(this.engine.permissions_changed());
            if let Err(status) = this.end_unpermitted() {
                return this.end(status);
            }
        }
        loop {
            if let Some(response) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(response.into())));
            }
            if this.open {
                match this.requests.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(request))) => match this.handle(request) {
                        Ok(()) => continue,
                        Err(status) => return this.end(status),
                    },
                    Poll::Ready(Some(Err(status))) => return this.end(status),
                    Poll::Ready(None) => this.open = false,
                    Poll::Pending => {}
                }
            }
            match this.events.poll_next_unpin(context) {
                Poll::Ready(Some((id, update))) => match this.handle_update(id, update) {
                    Ok(Some(events)) => return Poll::Ready(Some(Ok(events))),
                    Ok(None) => continue,
                    Err(status) => return this.end(status),
                },
                // Without watches there is only the client to wait for.
                Poll::Ready(None) if !this.open => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => {}
            }
            if this.signs_of_life.poll_tick(context).is_ready() {
                this.give_signs_of_life();
                continue;
            }
            return this.poll_progress(context).map(|progress| Some(Ok(progress.into())));
        }
    }
}

/// What a watch asks for; `None` if there can be no such key. Without a key it begins at the first one.
fn range(create: &etcd::WatchCreateRequest) -> Option<v1::KeyRange> {
    let key = if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key.clone() };
    let range = translate::keys(&key, &create.range_end);
    (range.end.is_empty() || range.end > range.start).then_some(range)
}

/// The oldest revision left, if that is why a watch cannot be served.
fn compacted(error: &EngineError) -> Option<Revision> {
    match error {
        EngineError::Refused(KvError::Compacted { minimum, .. }) => Some(*minimum),
        _ => None,
    }
}
