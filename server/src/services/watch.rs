//! `d_engine.v1.Watch`: multiplexes many watches on one stream.
//!
//! A response is not encoded once per watch: it is a list of watch IDs, followed by an encoded body that
//! those watches share. If the client allows it, watches on the same keys that have reached the same revision are
//! merged into a group with one cursor and one response, so that thousands of them cost a few bytes each.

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

use super::authenticator::Authenticator;
use super::error::{add_details_to_tonic_error, detailed_status, to_status};
use super::small_buffers::SmallBuffers;
use crate::engine::{Engine, EngineError};
use crate::limits::{CLIENT_MESSAGE_BYTES_MAX, WATCHES_PER_STREAM_MAX};
use crate::watch::{Delivery, Update, VersionReadLimit, Watch, WatchError, check_key_limit};

/// The IDs of all watches of a stream (up to 10 bytes each) and the largest event together fit in the 4 MiB that
/// generated gRPC clients accept. An event may hold a key twice, with its new value and with its previous value.
const _: () = assert!(
    10 * WATCHES_PER_STREAM_MAX as u64 + 2 * protocol::REQUEST_BYTES_MAX + 4 * protocol::KEY_BYTES_MAX + 1024 < 4 << 20
);

pub(super) async fn serve(
    authenticator: &Authenticator,
    request: axum::extract::Request,
) -> http::Response<tonic::body::Body> {
    let watch = |request: Request<Streaming<v1::WatchRequest>>| {
        let engine = authenticator.engine_for_caller(&request);
        future::ready(WatchStream::new(engine, request.into_inner()).map(Response::new))
    };
    let mut grpc = Grpc::new(SmallBuffers(WatchCodec)).max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX);
    grpc.streaming(service_fn(watch), request).await
}

/// An encoded `WatchResponse`, in two parts that are concatenated on the wire.
struct EncodedResponse {
    encoded_ids: Bytes,
    /// The field `kind`, which many responses may share.
    body: Bytes,
}

impl EncodedResponse {
    fn new(watch_id: u64, kind: Kind) -> Self {
        Self { encoded_ids: encode_ids(&[watch_id]), body: encode_body(kind) }
    }

    fn ended_with(watch_id: u64, code: ErrorCode, message: String) -> Self {
        let detail = v1::ErrorDetail::of(code, Outcome::NotApplied);
        Self::new(watch_id, Kind::Ended(v1::WatchEnded { error: Some(detail), message }))
    }
}

fn encode_ids(watches: &[u64]) -> Bytes {
    // The protocol has the first ID in `watch_id`, and the others in `also`.
    let (watch_id, also) = watches.split_first().map_or((0, Vec::new()), |(first, rest)| (*first, rest.to_vec()));
    v1::WatchResponse { watch_id, also, kind: None }.encode_to_vec().into()
}

fn encode_body(kind: Kind) -> Bytes {
    v1::WatchResponse { kind: Some(kind), ..v1::WatchResponse::default() }.encode_to_vec().into()
}

/// The response that ends a watch with this error.
fn ended(error: &EngineError) -> Kind {
    Kind::Ended(v1::WatchEnded { error: Some(error.detail()), message: error.to_string() })
}

#[derive(Clone, Copy)]
struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = EncodedResponse;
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
    type Item = EncodedResponse;
    type Error = Status;

    fn encode(&mut self, response: EncodedResponse, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(response.encoded_ids.len() + response.body.len());
        buffer.put_slice(&response.encoded_ids);
        buffer.put_slice(&response.body);
        Ok(())
    }
}

impl Decoder for WatchCodec {
    type Item = v1::WatchRequest;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<v1::WatchRequest>, Status> {
        v1::WatchRequest::decode(buffer).map(Some).map_err(|error| {
            let message = format!("the request is malformed: {error}");
            detailed_status(ErrorCode::InvalidArgument, Outcome::NotApplied, message)
        })
    }
}

/// The state of one gRPC stream, which yields its responses. Dropping it ends its watches.
struct WatchStream {
    engine: Engine,
    requests: Streaming<v1::WatchRequest>,
    is_input_open: bool,
    /// The group of each open watch.
    group_by_id: HashMap<u64, Arc<Mutex<WatchGroup>>>,
    groups: SelectAll<Abortable<GroupResponseStream>>,
    /// The latest response of a group, held back while another ready group might merge with it.
    merge_candidate: Option<GroupResponse>,
    /// The response to a request, which had to wait for `merge_candidate` to be sent. It is sent before any other.
    queued_response: Option<EncodedResponse>,
    /// Limits how many watches of this stream read the history on disk at once.
    version_read_limit: VersionReadLimit,
    terminated: Pin<Box<dyn Future<Output = EngineError> + Send>>,
    /// Resolves when the caller may have lost the permission for some of the watches.
    permissions_changed: Pin<Box<dyn Future<Output = ()> + Send>>,
    has_ended: bool,
}

impl WatchStream {
    fn new(engine: Engine, requests: Streaming<v1::WatchRequest>) -> Result<Self, Status> {
        let Some(registry) = engine.watches() else { return Err(to_status(WatchError::Disabled.into())) };
        let (stopped, stale, node) = (registry.stopped(), engine.until_too_stale_for_watches(), engine.clone());
        let terminated = Box::pin(async move {
            tokio::select! {
                () = stopped => EngineError::from(WatchError::Stopping),
                () = stale => match node.consensus().leader() {
                    Some(_) => node.unavailable("it is behind the leader; watch through another node"),
                    None => EngineError::from(WatchError::CutOff),
                },
            }
        });
        let (group_by_id, groups, version_read_limit) = (HashMap::new(), SelectAll::new(), VersionReadLimit::default());
        let (is_input_open, merge_candidate, queued_response, has_ended) = (true, None, None, false);
        let permissions_changed = Box::pin(engine.permissions_changed());
        Ok(Self {
            engine,
            requests,
            is_input_open,
            group_by_id,
            groups,
            merge_candidate,
            queued_response,
            version_read_limit,
            terminated,
            permissions_changed,
            has_ended,
        })
    }

    fn handle(&mut self, request: v1::WatchRequest) -> Option<EncodedResponse> {
        let id = request.watch_id;
        // Any request with the ID of an open watch ends that watch, even an invalid request.
        let existing = self.group_by_id.remove(&id);
        if let Some(group) = &existing {
            group.lock().remove(id);
        }
        Some(match request.action {
            Some(Action::Create(_)) if existing.is_some() => {
                let message = format!(
                    "watch {id} already exists on this stream and has now been cancelled: give each watch a unique id"
                );
                EncodedResponse::ended_with(id, ErrorCode::InvalidArgument, message)
            }
            Some(Action::Create(create)) => match self.create(id, &create) {
                Ok(created) => EncodedResponse::new(id, Kind::Created(created)),
                Err(error) => EncodedResponse::new(id, ended(&error)),
            },
            Some(Action::Cancel(_)) => {
                existing?;
                EncodedResponse::ended_with(id, ErrorCode::Cancelled, "the watch was cancelled".to_owned())
            }
            None => EncodedResponse::ended_with(id, ErrorCode::InvalidArgument, "action is missing".to_owned()),
        })
    }

    fn create(&mut self, id: u64, create: &v1::WatchCreate) -> Result<v1::WatchCreated, EngineError> {
        if self.group_by_id.len() >= WATCHES_PER_STREAM_MAX {
            let limit = "watches_per_stream_max";
            return Err(WatchError::TooMany { max: WATCHES_PER_STREAM_MAX, limit }.into());
        }
        check_key_limit(create)?;
        let watch = self.engine.watch_in(create, &self.version_read_limit)?;
        let header = self.engine.header(watch.applied());
        let is_stale = !self.engine.consensus().is_replica_fresh();
        let created = v1::WatchCreated { header, from_revision: watch.from().get(), is_stale };
        let (abort, registration) = AbortHandle::new_pair();
        let (range, shared) = (create.range.clone(), create.shared);
        let group = WatchGroup { ids: vec![id], encoded_ids: None, range, shared, watch, delivery: None, abort };
        let group = Arc::new(Mutex::new(group));
        self.group_by_id.insert(id, Arc::clone(&group));
        self.groups.push(Abortable::new(GroupResponseStream(group), registration));
        Ok(created)
    }

    /// Polls the groups for the next response. The responses of each watch stay in order.
    fn poll_next_response(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<EncodedResponse, Status>>> {
        loop {
            let latest = match self.groups.poll_next_unpin(context) {
                Poll::Ready(Some((group, Ok(body)))) => GroupResponse { group, body },
                Poll::Ready(Some((_, Err(WatchError::Stopping)))) => {
                    return self.end(to_status(WatchError::Stopping.into()));
                }
                Poll::Ready(Some((group, Err(error)))) => {
                    group.lock().ids.iter().for_each(|id| drop(self.group_by_id.remove(id)));
                    GroupResponse { group, body: encode_body(ended(&error.into())) }
                }
                // No other group is ready, so the candidate cannot be merged.
                Poll::Ready(None) | Poll::Pending if self.merge_candidate.is_some() => {
                    return Poll::Ready(self.merge_candidate.take().map(|candidate| Ok(candidate.into_encoded())));
                }
                // There are no watches, but the client may still create some.
                Poll::Ready(None) if self.is_input_open => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            };
            match self.merge_candidate.take() {
                Some(candidate) if candidate.can_merge(&latest) => {
                    self.merge_candidate = Some(self.merge(candidate, latest));
                }
                candidate => {
                    self.merge_candidate = Some(latest);
                    if let Some(candidate) = candidate {
                        return Poll::Ready(Some(Ok(candidate.into_encoded())));
                    }
                }
            }
        }
    }

    fn merge(&mut self, one: GroupResponse, other: GroupResponse) -> GroupResponse {
        let is_one_larger = one.group.lock().ids.len() >= other.group.lock().ids.len();
        let (target, source) = if is_one_larger { (one, other) } else { (other, one) };
        {
            let (mut group, mut absorbed) = (target.group.lock(), source.group.lock());
            for id in &absorbed.ids {
                self.group_by_id.insert(*id, Arc::clone(&target.group));
            }
            group.ids.append(&mut absorbed.ids);
            group.encoded_ids = None;
            // From now on, the target group's watch delivers the events for both groups.
            group.watch.join(&mut absorbed.watch);
            absorbed.abort.abort();
        }
        target
    }

    /// Ends one group for which the caller has lost the permission, if there is any, and returns its final response.
    fn cancel_unauthorized(&mut self) -> Option<EncodedResponse> {
        let (group, error) = self.group_by_id.values().find_map(|group| {
            let rejected = self.engine.authorize_watch(group.lock().range.as_ref());
            rejected.err().map(|error| (Arc::clone(group), error))
        })?;
        // No events may follow the final response.
        self.merge_candidate.take_if(|candidate| Arc::ptr_eq(&candidate.group, &group));
        let mut group = group.lock();
        let ids = std::mem::take(&mut group.ids);
        ids.iter().for_each(|id| drop(self.group_by_id.remove(id)));
        group.abort.abort();
        Some(EncodedResponse { encoded_ids: encode_ids(&ids), body: encode_body(ended(&error)) })
    }

    fn end(&mut self, status: Status) -> Poll<Option<Result<EncodedResponse, Status>>> {
        self.has_ended = true;
        Poll::Ready(Some(Err(status)))
    }
}

impl Stream for WatchStream {
    type Item = Result<EncodedResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }
        if let Poll::Ready(error) = this.terminated.as_mut().poll(context) {
            return this.end(to_status(error));
        }
        if let Some(response) = this.queued_response.take() {
            return Poll::Ready(Some(Ok(response)));
        }
        if this.permissions_changed.as_mut().poll(context).is_ready() {
            // Subscribes before the check, so that no change during the check is missed.
            let changed_again = this.engine.permissions_changed();
            match this.cancel_unauthorized() {
                // Checks again at the next poll, because other groups may be affected too.
                Some(response) => {
                    this.permissions_changed = Box::pin(future::ready(()));
                    return Poll::Ready(Some(Ok(response)));
                }
                None => {
                    this.permissions_changed = Box::pin(changed_again);
                    context.waker().wake_by_ref();
                }
            }
        }
        while this.is_input_open {
            match this.requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => {
                    // The held-back response may be for the same watch, so it is sent first.
                    let held_back = this.merge_candidate.take().map(GroupResponse::into_encoded);
                    let response = this.handle(request);
                    if held_back.is_some() {
                        this.queued_response = response;
                        return Poll::Ready(held_back.map(Ok));
                    }
                    if response.is_some() {
                        return Poll::Ready(response.map(Ok));
                    }
                }
                Poll::Ready(Some(Err(rejection))) => {
                    let has_details = DetailedStatus::from_status(&rejection).is_some();
                    return this.end(if has_details { rejection } else { add_details_to_tonic_error(&rejection) });
                }
                Poll::Ready(None) => this.is_input_open = false,
                Poll::Pending => break,
            }
        }
        this.poll_next_response(context)
    }
}

/// One watch, or several that were merged.
struct WatchGroup {
    ids: Vec<u64>,
    encoded_ids: Option<Bytes>,
    range: Option<v1::KeyRange>,
    /// Whether the client allows one response to address several watches.
    shared: bool,
    /// The single watch that serves the whole group.
    watch: Watch,
    /// The batch of events that is being sent, and the position in it.
    delivery: Option<(Arc<Delivery>, usize)>,
    abort: AbortHandle,
}

impl WatchGroup {
    /// Ends one watch of the group, and the group with its last watch.
    fn remove(&mut self, id: u64) {
        self.ids.retain(|other| *other != id);
        self.encoded_ids = None;
        self.watch.part();
        if self.ids.is_empty() {
            self.abort.abort();
        }
    }
}

struct GroupResponse {
    group: Arc<Mutex<WatchGroup>>,
    body: Bytes,
}

impl GroupResponse {
    /// Whether both groups allow sharing, and their responses have one body: the same memory, not just equal bytes.
    /// Such groups watch the same keys and have reached the same revision, so their next responses will be equal, too.
    fn can_merge(&self, other: &Self) -> bool {
        std::ptr::eq(self.body.as_ref(), other.body.as_ref()) && self.group.lock().shared && other.group.lock().shared
    }

    fn into_encoded(self) -> EncodedResponse {
        let mut group = self.group.lock();
        let WatchGroup { ids, encoded_ids: cached, .. } = &mut *group;
        EncodedResponse { encoded_ids: cached.get_or_insert_with(|| encode_ids(ids)).clone(), body: self.body }
    }
}

/// A group as a stream of its responses. Only [`WatchStream`] locks groups, so the lock is uncontended.
struct GroupResponseStream(Arc<Mutex<WatchGroup>>);

impl Stream for GroupResponseStream {
    type Item = (Arc<Mutex<WatchGroup>>, Result<Bytes, WatchError>);

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut group = self.0.lock();
        let group = &mut *group;
        let response = loop {
            if let Some((delivery, position)) = &mut group.delivery {
                if let Some(body) = delivery.next_frame(position) {
                    break Ok(body);
                }
                group.delivery = None;
            }
            match std::task::ready!(group.watch.poll_next(context)) {
                Some(Ok(Update::Events(delivery))) => group.delivery = Some((delivery, 0)),
                Some(Ok(Update::Bookmark(revision))) => {
                    break Ok(encode_body(Kind::Bookmark(v1::WatchBookmark { revision: revision.get() })));
                }
                Some(Err(error)) => break Err(error),
                None => return Poll::Ready(None),
            }
        };
        Poll::Ready(Some((Arc::clone(&self.0), response)))
    }
}
