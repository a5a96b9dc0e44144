//! One pipelined stream of `AppendEntries` requests to one peer. The responses arrive in the order of the requests.
//!
//! openraft produces a request without entries for every new commit position. Watches and reads on the peer wait for
//! that position. The response to such a request would only repeat the previous match index, so the peer omits it.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_proto::{LogIndex, v1};
use futures_util::{Stream, StreamExt, ready};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::PollSender;
use tonic::Status;

use super::links::max_transfer_time;
use super::wire::{append_result_from_wire, append_to_wire, unreachable_error};
use crate::consensus::types::{LogId, Payload, TypeConfig};

/// A stream's timeout allows for the transfer of its oldest unanswered request or, if that is more, of all unanswered
/// requests up to this many bytes. On a congested link, a lost packet delays even a small request, and a timeout would
/// resend everything behind that request.
const CONGESTED_BYTES: usize = 256 << 10;

/// The largest commit position that this node has announced to any peer, as an index.
///
/// A peer may apply an entry, and show it to a reader, before this node has applied the entry. A later read on this
/// node must show the entry too. So every lease read waits for the commit index that was announced before the read
/// began:
/// ```text
/// 1. The leader commits X and tells follower B. B applies X, and a linearizable read on B shows X.
/// 2. A lease read then begins on the leader, which has not applied X yet. Without the wait, it would miss X.
/// ```
#[derive(Debug, Default)]
pub(crate) struct AnnouncedCommit(AtomicU64);

impl AnnouncedCommit {
    /// Records a commit position. Call it before the message is sent.
    pub(super) fn announce(&self, committed: Option<&LogId>) {
        if let Some(committed) = committed {
            self.0.fetch_max(committed.index(), Ordering::AcqRel);
        }
    }

    pub(crate) fn index(&self) -> LogIndex {
        LogIndex(self.0.load(Ordering::Acquire))
    }
}

/// Yields to the other ready tasks before a request with only a commit position is sent, so that the writers of the
/// committed entries get their responses first.
pub(super) async fn yield_if_commit_only(request: v1::AppendRequest) -> v1::AppendRequest {
    if request.entries.is_empty() {
        tokio::task::yield_now().await;
    }
    request
}

/// The outer error is a transport failure, and the inner error is the peer's rejection.
type AppendRpcResult = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

pub(super) struct PeerStream<R> {
    pub(super) peer: u32,
    pub(super) requests: mpsc::Sender<v1::AppendRequest>,
    pub(super) responses: R,
    /// How long the peer may be silent after even a slow link would have delivered a request. openraft purges nothing
    /// that an open stream may still send, so a hung peer would block log compaction. After a timeout, the peer may
    /// need a snapshot. A link that stops delivering is detected sooner, by `TCP_USER_TIMEOUT`.
    pub(super) response_timeout: Duration,
    pub(super) peer_count: usize,
    /// The stream ends if the peer's match index is below this index, so that log compaction can proceed.
    pub(super) force_snapshot_below: Arc<AtomicU64>,
}

pub(super) struct AppendPipeline<S, R> {
    /// The first request, which was taken from `input` before the stream was opened.
    first: Option<AppendEntriesRequest<TypeConfig>>,
    /// openraft's requests, and where to send them. `None` once either has ended.
    input: Option<(S, PollSender<v1::AppendRequest>)>,
    leader: u32,
    peer: u32,
    route: Option<v1::Route>,
    announced_commit: Arc<AnnouncedCommit>,
    responses: R,
    /// The last log ID and the size in bytes of each request that awaits a response.
    unanswered: VecDeque<(Option<LogId>, usize)>,
    /// When the peer last responded, or was sent a request while none was unanswered.
    silent_since: Instant,
    /// Fires no later than the deadline of the oldest unanswered request, and is extended only when it fires.
    timer: Pin<Box<Sleep>>,
    response_timeout: Duration,
    peer_count: usize,
    force_snapshot_below: Arc<AtomicU64>,
    /// The value of `force_snapshot_below` when the stream began. Only a higher value ends the stream. The initial
    /// value can be ignored, because a new stream sends only entries that the log still has, or just the commit
    /// position to a peer that is getting a snapshot.
    force_snapshot_below_at_start: u64,
    ended: bool,
}

impl<S, R> AppendPipeline<S, R>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    R: Stream<Item = Result<v1::AppendResponse, Status>> + Unpin,
{
    pub(super) fn new(
        first: AppendEntriesRequest<TypeConfig>,
        input: S,
        route: Option<v1::Route>,
        announced_commit: Arc<AnnouncedCommit>,
        peer_stream: PeerStream<R>,
    ) -> Self {
        let PeerStream { peer, requests, responses, response_timeout, peer_count, force_snapshot_below } = peer_stream;
        Self {
            leader: first.vote.leader_id().voted_for,
            first: Some(first),
            peer,
            input: Some((input, PollSender::new(requests))),
            route,
            announced_commit,
            responses,
            unanswered: VecDeque::new(),
            silent_since: Instant::now(),
            timer: Box::pin(tokio::time::sleep(response_timeout)),
            response_timeout,
            peer_count,
            force_snapshot_below_at_start: force_snapshot_below.load(Ordering::Relaxed),
            force_snapshot_below,
            ended: false,
        }
    }

    /// Sends requests as long as openraft has any and the connection accepts them. Unless one of the two has ended,
    /// it polls until one returns `Pending`, because only that registers the waker.
    fn send(&mut self, context: &mut Context<'_>) {
        while let Some((input, sender)) = &mut self.input {
            match sender.poll_reserve(context) {
                Poll::Pending => return,
                // The peer has closed the stream, and the response stream reports why.
                Poll::Ready(Err(_)) => {
                    self.input = None;
                    return;
                }
                Poll::Ready(Ok(())) => {}
            }
            let is_first = self.first.is_some();
            let request = match self.first.take() {
                Some(first) => Some(first),
                None => match input.poll_next_unpin(context) {
                    Poll::Pending => return,
                    Poll::Ready(request) => request,
                },
            };
            let Some(request) = request else {
                self.input = None;
                return;
            };
            // The peer may omit the response to any request without entries, except the first of the stream.
            let expects_response = is_first || !request.entries.is_empty();
            if expects_response {
                if self.unanswered.is_empty() {
                    self.silent_since = Instant::now();
                    self.timer.as_mut().reset(self.silent_since + self.response_timeout);
                }
                self.unanswered.push_back((request.last_log_id(), entry_bytes(&request)));
            }
            self.announced_commit.announce(request.leader_commit.as_ref());
            let request = append_to_wire(self.route.take(), request);
            // Sending cannot fail for lack of capacity, which was reserved. `responses` reports a closed stream.
            let _ = sender.send_item(request);
        }
    }

    fn needs_snapshot(&self, matched: Option<&LogId>) -> bool {
        let index = self.force_snapshot_below.load(Ordering::Relaxed);
        index > self.force_snapshot_below_at_start && matched.map_or(0, LogId::index) < index
    }

    /// Ready once the peer has been silent for `response_timeout`, plus the time that the slowest supported link needs
    /// for the unanswered requests (see `CONGESTED_BYTES`).
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.timer.as_mut().poll(context));
        let oldest_bytes = self.unanswered.front().map_or(0, |(_, bytes)| *bytes);
        let total_bytes: usize = self.unanswered.iter().map(|(_, bytes)| bytes).sum();
        let transfer_time = max_transfer_time(oldest_bytes.max(total_bytes.min(CONGESTED_BYTES)), self.peer_count);
        let deadline = self.silent_since + self.response_timeout + transfer_time;
        self.timer.as_mut().reset(deadline);
        self.timer.as_mut().poll(context)
    }

    fn receive(&mut self, context: &mut Context<'_>) -> Poll<Option<AppendRpcResult>> {
        let Some(response) = ready!(self.responses.poll_next_unpin(context)) else { return Poll::Ready(None) };
        self.silent_since = Instant::now();
        self.timer.as_mut().reset(self.silent_since + self.response_timeout);
        let result =
            response.map_err(unreachable_error).and_then(|response| append_result_from_wire(response, self.leader));
        let Ok(Ok(matched)) = result else { return Poll::Ready(Some(result)) };
        self.unanswered.drain(..self.unanswered.partition_point(|(last, _)| *last <= matched));
        if self.needs_snapshot(matched.as_ref()) {
            tracing::warn!(
                peer = self.peer,
                "a member accepts log entries more slowly than they are written; sending it a snapshot instead"
            );
            let status = Status::aborted("the peer is too slow to catch up from the retained log");
            return Poll::Ready(Some(Err(unreachable_error(status))));
        }
        Poll::Ready(Some(result))
    }
}

impl<S, R> Stream for AppendPipeline<S, R>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    R: Stream<Item = Result<v1::AppendResponse, Status>> + Unpin,
{
    type Item = AppendRpcResult;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<AppendRpcResult>> {
        let this = &mut *self;
        if this.ended {
            return Poll::Ready(None);
        }
        this.send(context);
        let result = match this.receive(context) {
            Poll::Ready(result) => result,
            Poll::Pending if this.unanswered.is_empty() => return Poll::Pending,
            Poll::Pending => {
                ready!(this.poll_timeout(context));
                Some(Err(unreachable_error(Status::deadline_exceeded("the peer stopped responding to appends"))))
            }
        };
        // Any response other than a match ends the stream. openraft then opens a new stream.
        this.ended = !matches!(result, Some(Ok(Ok(_))));
        Poll::Ready(result)
    }
}

pub(super) fn entry_bytes(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    const OVERHEAD_BYTES: usize = 32;
    let payload_bytes = |payload: &Payload| if let Payload::Normal(batch) = payload { batch.bytes() } else { 0 };
    request.entries.iter().map(|entry| OVERHEAD_BYTES + payload_bytes(&entry.payload)).sum()
}

#[cfg(test)]
mod tests {
    use futures_util::poll;
    use openraft::errors::RPCError;
    use openraft::raft::AppendError;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::consensus::peers::wire::append_result_to_wire;
    use crate::consensus::types::{Entry, RaftVote};

    fn id(index: u64) -> LogId {
        LogId::new_term_index(1, index)
    }

    /// A request with the entries after `previous` up to `last`. If they are equal, it is a commit-only request.
    fn request(previous: u64, last: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: RaftVote::new_committed(1, 1),
            prev_log_id: Some(id(previous)),
            entries: (previous + 1..=last).map(|index| Entry { log_id: id(index), payload: Payload::Blank }).collect(),
            leader_commit: None,
        }
    }

    const PEER: u32 = 2;

    struct Peer {
        requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
        sent: mpsc::Receiver<v1::AppendRequest>,
        response_sender: mpsc::Sender<Result<v1::AppendResponse, Status>>,
        force_snapshot_below: Arc<AtomicU64>,
    }

    impl Peer {
        /// Responds that the peer's log matches the leader's up to index `last`.
        async fn matches(&self, last: u64) {
            let response = append_result_to_wire(&Ok(Some(id(last))));
            self.response_sender.send(Ok(response)).await.unwrap();
        }
    }

    fn open(first: AppendEntriesRequest<TypeConfig>) -> (impl Stream<Item = AppendRpcResult> + Unpin, Peer) {
        open_with_snapshot_threshold(0, first)
    }

    /// As [`open`], with an initial value for `force_snapshot_below`.
    fn open_with_snapshot_threshold(
        force_snapshot_below: u64,
        first: AppendEntriesRequest<TypeConfig>,
    ) -> (impl Stream<Item = AppendRpcResult> + Unpin, Peer) {
        let (requests, input) = mpsc::channel(16);
        let (outgoing, sent) = mpsc::channel(16);
        let (response_sender, responses) = mpsc::channel(16);
        let (input, responses) = (ReceiverStream::new(input), ReceiverStream::new(responses));
        let force_snapshot_below = Arc::new(AtomicU64::new(force_snapshot_below));
        let response_timeout = Duration::from_secs(5);
        let peer_stream = PeerStream {
            peer: PEER,
            requests: outgoing,
            responses,
            response_timeout,
            peer_count: 4,
            force_snapshot_below: force_snapshot_below.clone(),
        };
        let appends = AppendPipeline::new(first, input, None, Arc::default(), peer_stream);
        (appends, Peer { requests, sent, response_sender, force_snapshot_below })
    }

    #[tokio::test]
    async fn append_responses_are_yielded_in_order() {
        let (mut appends, peer) = open(request(0, 1));
        peer.requests.send(request(1, 2)).await.unwrap();
        assert!(poll!(appends.next()).is_pending());
        peer.matches(1).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(1))));
        peer.matches(2).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(2))));
    }

    #[tokio::test(start_paused = true)]
    async fn commit_only_request_is_sent_immediately_and_needs_no_response() {
        let (mut appends, mut peer) = open(request(0, 3));
        peer.requests.send(request(3, 3)).await.unwrap();
        assert!(poll!(appends.next()).is_pending());
        assert_eq!(peer.sent.try_recv().unwrap().entries.len(), 3);
        assert_eq!(peer.sent.try_recv().unwrap().entries, []);
        peer.matches(3).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(3))));
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(poll!(appends.next()).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn response_to_commit_only_request_does_not_acknowledge_later_entries() {
        let (mut appends, peer) = open(request(0, 3));
        peer.requests.send(request(3, 3)).await.unwrap();
        peer.requests.send(request(3, 4)).await.unwrap();
        for _ in 0..2 {
            peer.matches(3).await;
            assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(3))));
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(matches!(poll!(appends.next()), Poll::Ready(Some(Err(RPCError::Unreachable(_))))));
    }

    #[tokio::test]
    async fn conflict_is_yielded_immediately_and_ends_stream() {
        let (mut appends, peer) = open(request(3, 3));
        peer.requests.send(request(3, 3)).await.unwrap();
        assert!(poll!(appends.next()).is_pending());
        let conflict = Err(AppendError::Conflict { log_id: id(3), hint: None });
        peer.response_sender.send(Ok(append_result_to_wire(&conflict))).await.unwrap();
        assert_eq!(appends.next().await.unwrap().unwrap(), conflict);
        assert!(appends.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_peer_times_out_but_idle_peer_does_not() {
        let (mut appends, peer) = open(request(0, 1));
        assert!(poll!(appends.next()).is_pending());
        peer.matches(1).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(1))));
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(poll!(appends.next()).is_pending(), "nothing is unanswered");
        peer.requests.send(request(1, 2)).await.unwrap();
        assert!(poll!(appends.next()).is_pending());
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(matches!(appends.next().await, Some(Err(RPCError::Unreachable(_)))));
    }

    #[tokio::test(start_paused = true)]
    async fn response_timeout_grows_with_request_size() {
        let large = request(0, 32 << 10);
        let at_one_megabit = Duration::from_micros(8 * entry_bytes(&large) as u64);
        let (mut appends, _peer) = open(large);
        assert!(poll!(appends.next()).is_pending());
        // Four peers share the link.
        tokio::time::advance(5 * at_one_megabit).await;
        assert!(poll!(appends.next()).is_pending());
        tokio::time::advance(2 * at_one_megabit).await;
        assert!(matches!(appends.next().await, Some(Err(RPCError::Unreachable(_)))));
    }

    #[tokio::test]
    async fn forced_snapshot_closes_lagging_stream_but_allows_commit_only_requests() {
        let (mut appends, peer) = open(request(0, 2));
        peer.requests.send(request(2, 4)).await.unwrap();
        assert!(poll!(appends.next()).is_pending());
        peer.force_snapshot_below.store(2, Ordering::Relaxed);
        peer.matches(2).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(2))), "it has what is to be purged");
        peer.force_snapshot_below.store(5, Ordering::Relaxed);
        peer.matches(4).await;
        assert!(matches!(appends.next().await, Some(Err(RPCError::Unreachable(_)))));
        assert!(appends.next().await.is_none());

        let (mut appends, peer) = open_with_snapshot_threshold(5, request(4, 4));
        assert!(poll!(appends.next()).is_pending());
        peer.matches(4).await;
        assert_eq!(appends.next().await.unwrap().unwrap(), Ok(Some(id(4))));
    }
}
