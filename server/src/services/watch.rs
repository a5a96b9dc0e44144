//! `d_engine.v1.Watch`: many watches on one stream.
//!
//! An answer is not encoded once per watch: it is a list of watch ids followed by bytes that they share. Watches of the
//! same keys that have reached the same point are merged, if their client agrees: one cursor and one answer, so that
//! thousands on one stream cost a few bytes each.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use d_engine_proto::v1::{self, Outcome, watch_request::Action, watch_response::Kind};
use d_engine_proto::{DetailedStatus, ErrorCode, limits as protocol};
use futures_util::stream::{AbortHandle, Abortable, SelectAll};
use futures_util::{Stream, StreamExt, future};
use parking_lot::Mutex;
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::error::{explain, status, to_status};
use super::gate::Gate;
use super::small_buffers::SmallBuffers;
use crate::engine::{Engine, EngineError};
use crate::limits::{CLIENT_MESSAGE_BYTES_MAX, WATCHES_PER_STREAM_MAX};
use crate::watch::{Delivery, Lane, Update, Watch, WatchError};

/// The ids of all watches of a stream fit, beside the largest event, in the 4 MiB that generated stubs accept.
const _: () = assert!(
    10 * WATCHES_PER_STREAM_MAX as u64 + 2 * protocol::REQUEST_BYTES_MAX + 4 * protocol::KEY_BYTES_MAX + 1024 < 4 << 20
);

/// Serves a stream of watches.
pub(super) async fn serve(gate: &Gate, request: axum::extract::Request) -> http::Response<tonic::body::Body> {
    let watch = |request: Request<Streaming<v1::WatchRequest>>| {
        let engine = gate.engine_for(&request);
        future::ready(Events::new(engine, request.into_inner()).map(Response::new))
    };
    let mut grpc = Grpc::new(SmallBuffers(WatchCodec)).max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX);
    grpc.streaming(service_fn(watch), request).await
}

/// An answer as it is sent: a `WatchResponse` in two parts.
struct Answer {
    /// The ids of the watches that it is for.
    names: Bytes,
    /// Its `kind`.
    body: Bytes,
}

impl Answer {
    fn new(watch_id: u64, kind: Kind) -> Self {
        Self { names: names(&[watch_id]), body: body(kind) }
    }

    fn refused(watch_id: u64, code: ErrorCode, message: String) -> Self {
        let detail = v1::ErrorDetail::of(code, Outcome::NotApplied);
        Self::new(watch_id, Kind::Ended(v1::WatchEnded { error: Some(detail), message }))
    }
}

fn names(watches: &[u64]) -> Bytes {
    let (watch_id, also) = watches.split_first().map_or((0, Vec::new()), |(first, rest)| (*first, rest.to_vec()));
    v1::WatchResponse { watch_id, also, kind: None }.encode_to_vec().into()
}

fn body(kind: Kind) -> Bytes {
    v1::WatchResponse { kind: Some(kind), ..v1::WatchResponse::default() }.encode_to_vec().into()
}

fn ended(error: &EngineError) -> Kind {
    Kind::Ended(v1::WatchEnded { error: Some(error.detail()), message: error.to_string() })
}

#[derive(Clone, Copy)]
struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = Answer;
    type Decode = v1::WatchRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for WatchCodec {
    type Item = Answer;
    type Error = Status;

    fn encode(&mut self, answer: Answer, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // An `EncodeBuf` grows as needed.
        buffer.reserve(answer.names.len() + answer.body.len());
        buffer.put_slice(&answer.names);
        buffer.put_slice(&answer.body);
        Ok(())
    }
}

impl Decoder for WatchCodec {
    type Item = v1::WatchRequest;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<v1::WatchRequest>, Status> {
        v1::WatchRequest::decode(buffer).map(Some).map_err(|error| {
            let message = format!("the request is malformed: {error}");
            status(ErrorCode::InvalidArgument, Outcome::NotApplied, message)
        })
    }
}

/// The answers of one stream. Dropping it ends its watches.
struct Events {
    engine: Engine,
    requests: Streaming<v1::WatchRequest>,
    /// Whether the client may still send requests.
    open: bool,
    /// The open watches, with the group that each belongs to.
    ids: HashMap<u64, Arc<Mutex<Group>>>,
    groups: SelectAll<Abortable<Sending>>,
    /// The last answer of a group, held back until no other group is ready to join it.
    held: Option<LastAnswer>,
    /// Is sent before everything else.
    next: Option<Answer>,
    lane: Lane,
    /// Ready when this node can no longer serve any watch.
    over: Pin<Box<dyn Future<Output = EngineError> + Send>>,
    /// Ready when the caller may have lost the right to some of the watches.
    permissions_changed: Pin<Box<dyn Future<Output = ()> + Send>>,
    ended: bool,
}

impl Events {
    fn new(engine: Engine, requests: Streaming<v1::WatchRequest>) -> Result<Self, Status> {
        let Some(hub) = engine.watches() else { return Err(to_status(WatchError::Disabled.into())) };
        let (stopped, stale, node) = (hub.stopped(), engine.until_stale(), engine.clone());
        let over = Box::pin(async move {
            tokio::select! {
                () = stopped => EngineError::from(WatchError::Stopping),
                () = stale => match node.consensus().leader() {
                    Some(_) => node.unavailable("it is behind the leader; watch through another node"),
                    None => EngineError::from(WatchError::CutOff),
                },
            }
        });
        let (ids, groups, lane) = (HashMap::new(), SelectAll::new(), Lane::default());
        let (open, held, next, ended) = (true, None, None, false);
        let permissions_changed = Box::pin(engine.permissions_changed());
        Ok(Self { engine, requests, open, ids, groups, held, next, lane, over, permissions_changed, ended })
    }

    /// The answer to a request, if it has one.
    fn handle(&mut self, request: v1::WatchRequest) -> Option<Answer> {
        let id = request.watch_id;
        // Any request with the id of an open watch ends that watch, even an invalid one.
        let existing = self.ids.remove(&id);
        if let Some(group) = &existing {
            group.lock().part(id);
        }
        Some(match request.action {
            Some(Action::Create(_)) if existing.is_some() => {
                let message = format!(
                    "watch {id} already exists on this stream and has now been cancelled: give each watch a unique id"
                );
                Answer::refused(id, ErrorCode::InvalidArgument, message)
            }
            Some(Action::Create(create)) => match self.create(id, &create) {
                Ok(created) => Answer::new(id, Kind::Created(created)),
                Err(error) => Answer::new(id, ended(&error)),
            },
            Some(Action::Cancel(_)) => {
                existing?;
                Answer::refused(id, ErrorCode::Cancelled, "the watch was cancelled".to_owned())
            }
            None => Answer::refused(id, ErrorCode::InvalidArgument, "action is missing".to_owned()),
        })
    }

    fn create(&mut self, id: u64, create: &v1::WatchCreate) -> Result<v1::WatchCreated, EngineError> {
        if self.ids.len() >= WATCHES_PER_STREAM_MAX {
            let limit = "watches_per_stream_max";
            return Err(WatchError::TooMany { max: WATCHES_PER_STREAM_MAX, limit }.into());
        }
        let watch = self.engine.watch_in(create, &self.lane)?;
        let header = self.engine.header(watch.applied());
        let is_stale = !self.engine.consensus().is_fresh();
        let created = v1::WatchCreated { header, from_revision: watch.from().get(), is_stale };
        let (over, registration) = AbortHandle::new_pair();
        let (range, shared) = (create.range.clone(), create.shared);
        let group = Group { ids: vec![id], names: None, range, shared, watch, delivery: None, over };
        let group = Arc::new(Mutex::new(group));
        self.ids.insert(id, Arc::clone(&group));
        self.groups.push(Abortable::new(Sending(group), registration));
        Ok(created)
    }

    /// The next answer of the watches. Those of one watch stay in their order.
    fn next_answer(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Answer, Status>>> {
        loop {
            let last = match self.groups.poll_next_unpin(context) {
                Poll::Ready(Some((group, Ok(body)))) => LastAnswer { group, body },
                Poll::Ready(Some((_, Err(WatchError::Stopping)))) => {
                    return self.end(to_status(WatchError::Stopping.into()));
                }
                Poll::Ready(Some((group, Err(error)))) => {
                    group.lock().ids.iter().for_each(|id| drop(self.ids.remove(id)));
                    LastAnswer { group, body: body(ended(&error.into())) }
                }
                // No other group is ready to join it.
                Poll::Ready(None) | Poll::Pending if self.held.is_some() => {
                    return Poll::Ready(self.held.take().map(|held| Ok(held.answer())));
                }
                // Without watches there is only the client to wait for.
                Poll::Ready(None) if self.open => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            };
            match self.held.take() {
                Some(held) if held.may_join(&last) => self.held = Some(self.join(held, last)),
                held => {
                    self.held = Some(last);
                    if let Some(held) = held {
                        return Poll::Ready(Some(Ok(held.answer())));
                    }
                }
            }
        }
    }

    /// Merges two groups whose last answers were the same.
    fn join(&mut self, one: LastAnswer, other: LastAnswer) -> LastAnswer {
        let larger = one.group.lock().ids.len() >= other.group.lock().ids.len();
        let (stays, joins) = if larger { (one, other) } else { (other, one) };
        {
            let (mut group, mut joining) = (stays.group.lock(), joins.group.lock());
            for id in &joining.ids {
                self.ids.insert(*id, Arc::clone(&stays.group));
            }
            group.ids.append(&mut joining.ids);
            group.names = None;
            group.watch.join(&mut joining.watch);
            joining.over.abort();
        }
        stays
    }

    /// Ends a watch to which the caller has lost the right, if there is one, and returns the answer that says so.
    fn end_unpermitted(&mut self) -> Option<Answer> {
        let (group, error) = self.ids.values().find_map(|group| {
            let refused = self.engine.permit_watch(group.lock().range.as_ref());
            refused.err().map(|error| (Arc::clone(group), error))
        })?;
        let mut group = group.lock();
        let ids = std::mem::take(&mut group.ids);
        ids.iter().for_each(|id| drop(self.ids.remove(id)));
        group.over.abort();
        Some(Answer { names: names(&ids), body: body(ended(&error)) })
    }

    fn end(&mut self, status: Status) -> Poll<Option<Result<Answer, Status>>> {
        self.ended = true;
        Poll::Ready(Some(Err(status)))
    }
}

impl Stream for Events {
    type Item = Result<Answer, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(error) = this.over.as_mut().poll(context) {
            return this.end(to_status(error));
        }
        if let Some(answer) = this.next.take() {
            return Poll::Ready(Some(Ok(answer)));
        }
        if this.permissions_changed.as_mut().poll(context).is_ready() {
            // Before the check, so that no change during it is missed.
            let changed_again = this.engine.permissions_changed();
            match this.end_unpermitted() {
                // There may be more.
                Some(answer) => {
                    this.permissions_changed = Box::pin(future::ready(()));
                    return Poll::Ready(Some(Ok(answer)));
                }
                None => {
                    this.permissions_changed = Box::pin(changed_again);
                    context.waker().wake_by_ref();
                }
            }
        }
        while this.open {
            match this.requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => {
                    // The answer held back may be for the same watch, and goes first.
                    let before = this.held.take().map(LastAnswer::answer);
                    let answer = this.handle(request);
                    if before.is_some() {
                        this.next = answer;
                        return Poll::Ready(before.map(Ok));
                    }
                    if answer.is_some() {
                        return Poll::Ready(answer.map(Ok));
                    }
                }
                Poll::Ready(Some(Err(refusal))) => {
                    let detailed = DetailedStatus::from_status(&refusal).is_some();
                    return this.end(if detailed { refusal } else { explain(&refusal) });
                }
                Poll::Ready(None) => this.open = false,
                Poll::Pending => break,
            }
        }
        this.next_answer(context)
    }
}

/// One watch, or several that were merged.
struct Group {
    ids: Vec<u64>,
    /// `ids` as they are sent, once they have been encoded.
    names: Option<Bytes>,
    /// The keys that are watched.
    range: Option<v1::KeyRange>,
    /// Whether its answers may be for several watches.
    shared: bool,
    /// Stands for all of them.
    watch: Watch,
    /// A delivery, and how far it has been sent.
    delivery: Option<(Arc<Delivery>, usize)>,
    /// Removes the group from its stream.
    over: AbortHandle,
}

impl Group {
    /// Ends one of its watches.
    fn part(&mut self, id: u64) {
        self.ids.retain(|other| *other != id);
        self.names = None;
        self.watch.part();
        if self.ids.is_empty() {
            self.over.abort();
        }
    }
}

/// The last answer of a group.
struct LastAnswer {
    group: Arc<Mutex<Group>>,
    body: Bytes,
}

impl LastAnswer {
    /// Whether the last answer of both groups is the very same frame, so that the next one will be, too.
    fn may_join(&self, other: &Self) -> bool {
        std::ptr::eq(self.body.as_ref(), other.body.as_ref()) && self.group.lock().shared && other.group.lock().shared
    }

    fn answer(self) -> Answer {
        let mut group = self.group.lock();
        let Group { ids, names: known, .. } = &mut *group;
        Answer { names: known.get_or_insert_with(|| names(ids)).clone(), body: self.body }
    }
}

/// A group as a stream of its answers. Only [`Events`] locks groups, so nobody ever waits for a lock.
struct Sending(Arc<Mutex<Group>>);

impl Stream for Sending {
    type Item = (Arc<Mutex<Group>>, Result<Bytes, WatchError>);

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut group = self.0.lock();
        let group = &mut *group;
        let answer = loop {
            if let Some((delivery, sent)) = &mut group.delivery {
                if let Some(body) = delivery.next_frame(sent) {
                    break Ok(body);
                }
                group.delivery = None;
            }
            match std::task::ready!(group.watch.poll_next(context)) {
                Some(Ok(Update::Events(delivery))) => group.delivery = Some((delivery, 0)),
                Some(Ok(Update::Bookmark(revision))) => {
                    break Ok(body(Kind::Bookmark(v1::WatchBookmark { revision: revision.get() })));
                }
                Some(Err(error)) => break Err(error),
                None => return Poll::Ready(None),
            }
        };
        Poll::Ready(Some((Arc::clone(&self.0), answer)))
    }
}
