//! `etcdserverpb.Watch`: many watches on one stream, each answered in whole revisions.
//!
//! Clients resume after the last revision they saw, and take a message without events as proof that nothing else
//! happened up to its revision. So a revision is split only for watches that ask for fragments, and progress is
//! reported only once every watch of the stream has sent everything up to it.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_proto::etcd::watch_create_request::FilterType;
use d_engine_proto::etcd::watch_request::RequestUnion as Action;
use d_engine_proto::etcd::{self, event::EventType};
use d_engine_proto::{ErrorCode, Revision, limits, v1};
use futures_util::stream::{AbortHandle, Abortable, SelectAll};
use futures_util::{FutureExt, Stream, StreamExt, future};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};
use tonic::{Code, Request, Response, Status, Streaming};

use super::error::{COMPACTED, STOPPED, TIMED_OUT, status, to_status};
use super::translate::{self, key_value};
use super::{Call, Etcd, header};
use crate::engine::{Engine, EngineError};
use crate::limits::WATCHES_PER_STREAM_MAX;
use crate::state_machine::kv::KvError;
use crate::watch::{Lane, Update, Watch, WatchError, block_if_many};

/// Stands for all watches of a stream, and for one that was refused.
const NO_ID: i64 = -1;
/// Bytes of the events in a message, for watches that accept fragments.
const FRAGMENT_BYTES: usize = 2 << 20;
/// For other watches, a message with this many bytes of events ends with the current revision. The largest event still
/// fits beside them in the 4 MiB that most clients accept: a larger message would end the watch.
const WHOLE_BYTES: usize = 512 << 10;
const _: () = assert!(WHOLE_BYTES as u64 + 2 * limits::REQUEST_BYTES_MAX + 4 * limits::KEY_BYTES_MAX + 1024 < 4 << 20);
/// First pause between two checks of the watches' progress, while the client waits for it.
const PROGRESS_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Longest such pause: one of them may have much to read.
const PROGRESS_PAUSE_MAX: Duration = Duration::from_millis(100);

#[tonic::async_trait]
impl etcd::watch_server::Watch for Etcd {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<etcd::WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<Streaming<etcd::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        // At "no leader", clients end their watches for good; after this error they go on with another member. See
        // `Client::Watch` of `clientv3`.
        let retried = |refused: Status| if refused.code() == Code::Unavailable { status(TIMED_OUT) } else { refused };
        let Call { engine, .. } = self.begin(&request).await.map_err(retried)?;
        let leaderless = self.leaderless(&request);
        // Unit tests do not wait for the configured time.
        let progress_interval =
            if cfg!(test) { Duration::from_millis(50) } else { self.settings.limits.progress_interval };
        let session = Session::new(engine, request.into_inner(), leaderless, progress_interval)?;
        Ok(Response::new(Box::pin(session)))
    }
}

/// The answers of one stream. Dropping it ends its watches.
struct Session {
    engine: Engine,
    requests: Streaming<etcd::WatchRequest>,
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
    rights_changed: Pin<Box<dyn Future<Output = ()> + Send>>,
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
        requests: Streaming<etcd::WatchRequest>,
        leaderless: future::BoxFuture<'static, Status>,
        progress_interval: Duration,
    ) -> Result<Self, Status> {
        let hub = engine.watches().ok_or_else(|| to_status(WatchError::Disabled.into()))?;
        let stopped = Box::pin(hub.stopped().map(|()| status(STOPPED)));
        let over = future::select(stopped, leaderless).map(|ended| ended.factor_first().0).boxed();
        let mut signs_of_life = tokio::time::interval_at(Instant::now() + progress_interval, progress_interval);
        signs_of_life.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            rights_changed: Box::pin(engine.rights_changed()),
            engine,
            requests,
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
    fn handle(&mut self, request: etcd::WatchRequest) -> Result<(), Status> {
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

    /// Handles an update of a watch.
    fn handle_update(&mut self, id: i64, update: Result<Update, WatchError>) -> Result<(), Status> {
        let Some(entry) = self.watches.get(&id) else { return Ok(()) };
        match update {
            Ok(Update::Events(delivery)) => {
                let about = self.about(id, delivery.last_revision());
                let splits = entry.splits;
                let ready = &mut self.ready;
                block_if_many(delivery.event_count(), || messages(about, delivery.events().map(event), splits, ready));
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
        Ok(())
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

    fn end(&mut self, status: Status) -> Poll<Option<Result<etcd::WatchResponse, Status>>> {
        self.ended = true;
        Poll::Ready(Some(Err(status)))
    }
}

fn code(error: &EngineError) -> Option<ErrorCode> {
    ErrorCode::from_number(error.detail().code)
}

impl Stream for Session {
    type Item = Result<etcd::WatchResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(status) = this.over.as_mut().poll(context) {
            return this.end(status);
        }
        while this.rights_changed.as_mut().poll(context).is_ready() {
            this.rights_changed = Box::pin(this.engine.rights_changed());
            if let Err(status) = this.end_unpermitted() {
                return this.end(status);
            }
        }
        loop {
            if let Some(response) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(response)));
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
                    Ok(()) => continue,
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
            return this.poll_progress(context).map(|progress| Some(Ok(progress)));
        }
    }
}

/// What a watch asks for; `None` if there can be no such key. Without a key it begins at the first one.
fn range(create: &etcd::WatchCreateRequest) -> Option<v1::KeyRange> {
    let key = if create.key.is_empty() { bytes::Bytes::from_static(b"\0") } else { create.key.clone() };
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

/// Writes a delivery as one message, or as several if it is large. A revision is split only for a watch that accepts
/// fragments.
fn messages(
    about: etcd::WatchResponse,
    events: impl Iterator<Item = etcd::Event>,
    splits: bool,
    messages: &mut VecDeque<etcd::WatchResponse>,
) {
    let (mut gathered, mut bytes, mut last) = (Vec::with_capacity(events.size_hint().0), 0, 0);
    for event in events {
        let (size, revision) = (event.encoded_len(), event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        let is_full =
            if splits { bytes > 0 && bytes + size > FRAGMENT_BYTES } else { bytes >= WHOLE_BYTES && revision != last };
        if is_full {
            let events = std::mem::take(&mut gathered);
            let mut message = etcd::WatchResponse { fragment: splits, events, ..about.clone() };
            // Some clients resume after the revision in the header. Those that accept fragments keep the first header
            // for all of them.
            if let (false, Some(header)) = (splits, &mut message.header) {
                header.revision = last;
            }
            messages.push_back(message);
            bytes = 0;
        }
        (bytes, last) = (bytes + size, revision);
        gathered.push(event);
    }
    messages.push_back(etcd::WatchResponse { events: gathered, ..about });
}

fn event(event: v1::WatchEvent) -> etcd::Event {
    let kind = match event.kind() {
        v1::watch_event::Kind::Delete => EventType::Delete,
        _ => EventType::Put,
    };
    etcd::Event { r#type: kind.into(), kv: event.kv.map(key_value), prev_kv: event.previous.map(key_value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages as the revisions that their headers name, whether more is to come, and the revisions of their events.
    fn divided(events: &[(i64, usize)], splits: bool) -> Vec<(i64, bool, Vec<i64>)> {
        let put = |&(mod_revision, kibibytes): &(i64, usize)| {
            let kv = etcd::KeyValue { mod_revision, value: vec![0; kibibytes << 10].into(), ..Default::default() };
            etcd::Event { kv: Some(kv), ..Default::default() }
        };
        let header = Some(etcd::ResponseHeader { revision: 4, ..Default::default() });
        let mut sent = VecDeque::new();
        messages(etcd::WatchResponse { header, ..Default::default() }, events.iter().map(put), splits, &mut sent);
        let revisions = |message: &etcd::WatchResponse| {
            message.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect::<Vec<_>>()
        };
        sent.iter().map(|sent| (sent.header.unwrap().revision, sent.fragment, revisions(sent))).collect()
    }

    #[test]
    fn a_large_delivery_is_divided_between_revisions_unless_the_watch_takes_parts_of_them() {
        let events = [(1, 1500), (1, 1500), (2, 3000), (3, 10), (4, 10)];
        let whole = [(1, false, vec![1, 1]), (2, false, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(divided(&events, false), whole);
        let parts = [(4, true, vec![1]), (4, true, vec![1]), (4, true, vec![2]), (4, false, vec![3, 4])];
        assert_eq!(divided(&events, true), parts);
        let small = [(1, 10), (2, 10), (4, 3000)];
        assert_eq!(divided(&small, false), [(4, false, vec![1, 2, 4])]);
    }
}
