//! Links: the gRPC streams that carry watches. A client has at most one link per node, which all its watches on that
//! node share.
//!
//! A link is opened by its first watch and ends with its last. Its task reads messages as they arrive. A message for
//! several watches is decoded once and shared by them. If several messages for the same watches have arrived, they are
//! joined. A link that does not answer a ping ends, and its watches resume elsewhere.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use d_engine_common::exclusive::can_wait;
use d_engine_common::guard;
use d_engine_proto::v1::watch_response::Kind;
use d_engine_proto::{ErrorCode, Revision, v1};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use super::assembler::Assembler;
use super::mailbox::{EndReason, Mailbox, WakeBatch, WatchMessage};
use crate::connection::counted::Counted;
use crate::connection::transport::ReceiveCounter;
use crate::connection::{Address, AuthChannel, Network, PING_PERIOD, REPLY_BYTES_MAX};
use crate::protocol::{Failure, Namespace, Problem, stream_failure};
use crate::types::WatchUpdate;

const METHOD: &str = "/d_engine.v1.Watch/Watch";
/// Servers of all versions reject this request, which shows that they are alive. No watch has its ID.
const PING: v1::WatchRequest = v1::WatchRequest { watch_id: 0, action: None };
/// How many watches share one decoded message. Each watch changes the message's reference count, and if all watches
/// shared one count, the CPU cores would contend for its cache line.
const SHARERS_MAX: usize = 256;
const ANSWERS_AT_ONCE: usize = 16;
/// A reader yields after it has assembled this many events of one revision. Its thread may also renew leases.
const EVENTS_PER_POLL_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct WatchLinks(Mutex<BTreeMap<Address, Arc<Link>>>);

impl WatchLinks {
    pub(crate) fn established(&self, tried: &[Address]) -> Option<Address> {
        let links = self.0.lock();
        let mut working = links.iter().filter(|(_, link)| link.state.lock().phase == Phase::Established);
        working.find(|(address, _)| !tried.contains(address)).map(|(address, _)| address.clone())
    }

    pub(crate) fn has_link(&self, address: &Address) -> bool {
        self.0.lock().contains_key(address)
    }

    /// Starts a watch on the node at `address`. The prefix of `namespace` is stripped from its keys.
    pub(crate) fn subscribe(
        &self,
        network: &Arc<Network>,
        address: &Address,
        create: v1::WatchCreate,
        namespace: &Namespace,
        mailbox_bytes_max: u32,
    ) -> Subscription {
        let mut links = self.0.lock();
        if let Some(link) = links.get(address) {
            let mut state = link.state.lock();
            if state.phase != Phase::Ended {
                return state.add(link, create, namespace, mailbox_bytes_max);
            }
        }
        let link = Arc::new(Link::default());
        let subscription = link.state.lock().add(&link, create, namespace, mailbox_bytes_max);
        links.insert(address.clone(), Arc::clone(&link));
        // A runtime that is shutting down drops the task at once, which takes this lock.
        drop(links);
        network.tasks.spawn(LinkTask { network: Arc::clone(network), address: address.clone(), link }.run());
        subscription
    }

    /// Makes further watches open new links. Existing links keep running.
    pub(crate) fn retire(&self) {
        self.0.lock().clear();
    }

    fn forget(&self, address: &Address, link: &Arc<Link>) {
        let mut links = self.0.lock();
        if links.get(address).is_some_and(|current| Arc::ptr_eq(current, link)) {
            links.remove(address);
        }
    }
}

#[derive(Default)]
struct Link {
    state: Mutex<LinkState>,
    requests: Notify,
    idle: Notify,
}

#[derive(Default)]
struct LinkState {
    phase: Phase,
    next_id: u64,
    watches: HashMap<u64, (Namespace, Arc<Mailbox>)>,
    /// The cached recipients of the last message for several watches, because the next message usually has the same
    /// recipients. Cleared when any watch ends.
    recipients: Recipients,
    /// How many watches have ended. Recipients are cached only if none ended while the message was delivered.
    ended_watches: u64,
    /// Requests that were not sent yet: at most a ping, one creation per watch, and one cancellation for each that was
    /// created.
    requests: VecDeque<v1::WatchRequest>,
}

/// The watches that a message names, except those that have ended.
#[derive(Default)]
struct Recipients {
    ids: Vec<u64>,
    /// Sorted by namespace and id, since the watches of one reader were mostly opened one after the other.
    list: Vec<Recipient>,
}

struct Recipient {
    namespace: Namespace,
    id: u64,
    mailbox: Arc<Mailbox>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Opening,
    Established,
    Ended,
}

impl LinkState {
    fn add(
        &mut self,
        link: &Arc<Link>,
        create: v1::WatchCreate,
        namespace: &Namespace,
        mailbox_bytes_max: u32,
    ) -> Subscription {
        self.next_id += 1;
        let id = self.next_id;
        let mailbox = Arc::new(Mailbox::new(mailbox_bytes_max));
        self.watches.insert(id, (namespace.clone(), Arc::clone(&mailbox)));
        self.request(link, id, v1::watch_request::Action::Create(create));
        Subscription { link: Arc::clone(link), id, mailbox, assembler: None }
    }

    /// Removes a watch, without telling the node. Returns false if it was removed before.
    fn remove(&mut self, link: &Link, id: u64) -> bool {
        let removed = self.watches.remove(&id).is_some();
        self.recipients = Recipients::default();
        self.ended_watches += 1;
        if self.watches.is_empty() {
            self.phase = Phase::Ended;
            link.requests.notify_one();
            link.idle.notify_one();
        }
        removed
    }

    fn cancel(&mut self, link: &Link, id: u64) {
        if !self.remove(link, id) {
            return;
        }
        match self.requests.iter().position(|request| request.watch_id == id) {
            Some(unsent) => drop(self.requests.remove(unsent)),
            None => self.request(link, id, v1::watch_request::Action::Cancel(v1::WatchCancel {})),
        }
    }

    /// Returns the recipients of a message. They are taken out of the cache, and may be put back if none of them is
    /// gone.
    fn recipients(&mut self, ids: Vec<u64>) -> Recipients {
        if self.recipients.ids == ids {
            return std::mem::take(&mut self.recipients);
        }
        let recipient = |id: &u64| {
            let (namespace, mailbox) = self.watches.get(id)?;
            Some(Recipient { namespace: namespace.clone(), id: *id, mailbox: Arc::clone(mailbox) })
        };
        let mut list: Vec<_> = ids.iter().filter_map(recipient).collect();
        list.sort_unstable_by(|one, other| (&one.namespace, one.id).cmp(&(&other.namespace, other.id)));
        Recipients { ids, list }
    }

    fn request(&mut self, link: &Link, watch_id: u64, action: v1::watch_request::Action) {
        self.requests.push_back(v1::WatchRequest { watch_id, action: Some(action) });
        link.requests.notify_one();
    }
}

impl Link {
    async fn serve(self: &Arc<Self>, network: &Network, address: &Address) -> Failure {
        let connection = match network.connections.get(address).await {
            Ok(connection) => connection,
            Err(failure) => return failure,
        };
        let on_reject = || network.log_in(address, &connection);
        let received = ReceiveCounter::default();
        let failure = tokio::select! {
            biased;
            ended = self.run_stream(Counted(connection.channel.clone(), received.clone()), on_reject) => match ended {
                Ok(()) => return Failure::Lost(Problem::text("the node closed the stream of watches")),
                Err(status) => stream_failure(status),
            },
            () = self.until_silent(&received), if !connection.channel.is_in_process() => {
                Failure::Lost(Problem::text("the node does not respond on the stream of watches"))
            }
        };
        if matches!(failure, Failure::Lost(_)) {
            network.connections.discard(address, &connection);
        }
        failure
    }

    /// Pings the node, and returns once nothing at all follows a ping. Bookmarks would not do: they come only while keys
    /// change.
    async fn until_silent(&self, received: &ReceiveCounter) {
        loop {
            tokio::time::sleep(PING_PERIOD / 2).await;
            let before = received.bytes();
            {
                let requests = &mut self.state.lock().requests;
                if requests.front() != Some(&PING) {
                    requests.push_front(PING);
                }
            }
            self.requests.notify_one();
            tokio::time::sleep(PING_PERIOD / 2).await;
            if received.bytes() == before && guard!("watch-ping") {
                return;
            }
        }
    }

    /// `on_reject` is called before a watch learns that the client needs a new login.
    async fn run_stream(
        self: &Arc<Self>,
        channel: Counted<AuthChannel>,
        on_reject: impl Fn(),
    ) -> Result<(), tonic::Status> {
        let mut grpc = Grpc::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(Problem::of(&error).message))?;
        let requests = stream::unfold(Arc::clone(self), |link| async move { Some((link.next_request().await?, link)) });
        let codec = ProstCodec::<v1::WatchRequest, v1::WatchResponse>::default();
        let path = PathAndQuery::from_static(METHOD);
        let answers = grpc.streaming(tonic::Request::new(requests), path, codec).await?.into_inner();
        {
            let mut state = self.state.lock();
            if state.phase == Phase::Opening {
                state.phase = Phase::Established;
            }
        }
        let mut answers = answers.ready_chunks(ANSWERS_AT_ONCE);
        while let Some(answers) = answers.next().await {
            let mut answers = answers.into_iter().peekable();
            while let Some(answer) = answers.next() {
                let mut answer = answer?;
                while answers.peek_mut().is_some_and(|next| next.as_mut().is_ok_and(|next| join(&mut answer, next))) {
                    answers.next();
                }
                if is_unauthenticated(&answer) {
                    on_reject();
                }
                self.deliver(answer).await;
            }
        }
        Ok(())
    }

    /// Returns the next request to send; `None` once the link has ended, as an HTTP/2 stream is over only when its
    /// sender is, too.
    async fn next_request(&self) -> Option<v1::WatchRequest> {
        loop {
            {
                let mut state = self.state.lock();
                if state.phase == Phase::Ended {
                    return None;
                }
                if let Some(request) = state.requests.pop_front() {
                    return Some(request);
                }
            }
            self.requests.notified().await;
        }
    }

    /// Delivers a message. If it has many recipients, this yields in between: readers then find the message in the
    /// processor's cache, and no other task has to wait for all of it.
    async fn deliver(&self, answer: v1::WatchResponse) {
        let v1::WatchResponse { watch_id, also: mut ids, kind: Some(kind) } = answer else { return };
        ids.push(watch_id);
        let (recipients, ended_watches) = {
            let mut state = self.state.lock();
            (state.recipients(ids), state.ended_watches)
        };
        let mut wakes = WakeBatch::default();
        let by_namespace = recipients.list.chunk_by(|one, next| one.namespace == next.namespace);
        let mut delivered = 0;
        for chunk in by_namespace.flat_map(|group| group.chunks(SHARERS_MAX)) {
            if delivered >= SHARERS_MAX {
                delivered = 0;
                tokio::task::yield_now().await;
            }
            delivered += chunk.len();
            let message = WatchMessage::read(&kind, &chunk[0].namespace);
            for Recipient { id, mailbox, .. } in chunk {
                if mailbox.put(message.clone(), &mut wakes) {
                    continue;
                }
                let mut state = self.state.lock();
                if matches!(kind, Kind::Ended(_)) {
                    state.remove(self, *id);
                } else {
                    state.cancel(self, *id);
                }
            }
        }
        let mut state = self.state.lock();
        if state.ended_watches == ended_watches && recipients.ids.len() > 1 {
            state.recipients = recipients;
        }
    }

    fn end(&self, failure: &Failure) {
        let mut wakes = WakeBatch::default();
        let mut state = self.state.lock();
        state.phase = Phase::Ended;
        state.recipients = Recipients::default();
        state.requests.clear();
        self.requests.notify_one();
        for (_, (_, mailbox)) in state.watches.drain() {
            mailbox.put(WatchMessage::Ended(Box::new(EndReason::Failed(failure.clone()))), &mut wakes);
        }
    }
}

fn is_unauthenticated(answer: &v1::WatchResponse) -> bool {
    let Some(Kind::Ended(v1::WatchEnded { error: Some(error), .. })) = &answer.kind else { return false };
    error.code == ErrorCode::Unauthenticated.number()
}

/// Appends the events of the next message to this one, if both are for the same watches and could have been one
/// message.
fn join(answer: &mut v1::WatchResponse, next: &mut v1::WatchResponse) -> bool {
    let (Some(Kind::Events(events)), Some(Kind::Events(more))) = (&mut answer.kind, &mut next.kind) else {
        return false;
    };
    let revision = |event: Option<&v1::WatchEvent>| event.and_then(|event| Some(event.kv.as_ref()?.mod_revision));
    let joins = !events.incomplete
        && !more.incomplete
        && revision(events.events.last()) < revision(more.events.first())
        && events.encoded_len() + more.encoded_len() <= REPLY_BYTES_MAX
        && (answer.watch_id, &answer.also) == (next.watch_id, &next.also);
    if joins {
        events.events.append(&mut more.events);
    }
    joins
}

/// The task of a link. However it ends, all its watches are ended, too.
struct LinkTask {
    network: Arc<Network>,
    address: Address,
    link: Arc<Link>,
}

impl LinkTask {
    async fn run(self) {
        let Self { network, address, link } = &self;
        let failure = tokio::select! {
            failure = link.serve(network, address) => failure,
            () = link.idle.notified() => Failure::Closed { sent: true },
            () = network.tasks.closed.cancelled() => Failure::Closed { sent: true },
        };
        self.end(&failure);
    }

    fn end(&self, failure: &Failure) {
        tracing::debug!(address = %self.address, cause = failure.message(), "a stream of watches ended");
        self.link.end(failure);
        self.network.watches.forget(&self.address, &self.link);
    }
}

impl Drop for LinkTask {
    fn drop(&mut self) {
        if self.link.state.lock().phase != Phase::Ended {
            self.end(&Failure::Lost(Problem::text("the client's runtime has shut down")));
        }
    }
}

/// One watch on a link. Dropping it ends the watch on the node.
pub(crate) struct Subscription {
    link: Arc<Link>,
    id: u64,
    mailbox: Arc<Mailbox>,
    /// `None` until the watch is created.
    assembler: Option<Assembler>,
}

/// An item that a watch delivers. Items arrive in the order of these variants.
#[derive(Debug)]
pub(crate) enum Delivery {
    Created(v1::WatchCreated),
    Update(WatchUpdate),
    Ended(EndReason),
}

impl Subscription {
    /// The next delivery. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Delivery {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Delivery> {
        let buffered = |assembler: Option<&Assembler>| assembler.map_or(0, Assembler::buffered);
        let yield_at = buffered(self.assembler.as_ref()) + EVENTS_PER_POLL_MAX;
        loop {
            let message = ready!(self.mailbox.poll_take(context));
            if let Some(delivery) = self.open(message) {
                return Poll::Ready(delivery);
            }
            if buffered(self.assembler.as_ref()) >= yield_at && can_wait(context) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    fn open(&mut self, message: WatchMessage) -> Option<Delivery> {
        let update = match (message, &mut self.assembler) {
            (WatchMessage::Ended(ending), _) => return Some(Delivery::Ended(*ending)),
            (WatchMessage::Created(created), None) => {
                self.assembler = Some(Assembler::starting_at(Revision(created.from_revision)));
                return Some(Delivery::Created(*created));
            }
            (WatchMessage::Events(batch), Some(assembler)) => assembler.events(batch),
            (WatchMessage::Bookmark(revision), Some(assembler)) => assembler.bookmark(revision),
            _ => Err("the node sent the messages of a watch in the wrong order"),
        };
        match update {
            Ok(update) => update.map(Delivery::Update),
            Err(message) => Some(Delivery::Ended(EndReason::unreadable(message))),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.link.state.lock().cancel(&self.link, self.id);
    }
}

#[cfg(test)]
#[path = "links_tests.rs"]
mod tests;
