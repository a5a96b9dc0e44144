//! openraft's heartbeats to one member, which renew the leader lease, also over a link that is slower than that lease.
//!
//! An acknowledgement counts from when its heartbeat was sent. Over a slow link it has expired when it arrives, and
//! openraft takes no writes. So the leader asks such a member to extend its promise: see `election::extended_promise`.
//! During the extension, the member has already promised all that a further heartbeat could ask for, and the leader
//! acknowledges openraft's heartbeats in its place:
//! ```text
//! leader    sent ───── round trip ─────► acknowledges in the member's place ──┤ lease ┤
//! member         └──► received ─────────────── extension ─────────────────────────┤ election timeout ┤ may vote
//! ```
//! Such an acknowledgement relies on clocks, as the lease does. It must not confirm a linearizable read: see
//! [`Extensions::was_used_since`].

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_common::{reached, without};
use d_engine_proto::v1;
use futures_util::FutureExt;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::acknowledged::Follower;
use super::links::{ConnectionClass, within};
use super::network::Peers;
use super::wire::{append_result_from_wire, append_to_wire};
use crate::clock::{Moment, milliseconds};
use crate::consensus::types::{Member, Types};
use crate::limits::lease_ms_below;

/// An extension has to last until the next heartbeat's response. The rest is for jitter, and for opening a stream.
const EXTENSION_ROUND_TRIPS: u32 = 4;

type Answer = Result<AppendResult<Types>, RPCError<Types>>;

/// The extensions that members have confirmed. They outlast openraft's clients, which a membership change replaces.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    ends: Mutex<BTreeMap<u32, (Follower, Moment)>>,
    last_used: Mutex<Option<Moment>>,
}

impl Extensions {
    /// Whether openraft has got an acknowledgement since `moment` that no member has sent.
    pub(crate) fn was_used_since(&self, moment: Moment) -> bool {
        *self.last_used.lock() >= Some(moment)
    }

    fn note(&self, follower: Follower, sent: Moment, extension_ms: u64) {
        let mut ends = self.ends.lock();
        match lease_ms_below(extension_ms) {
            0 => ends.remove(&follower.id),
            ms => ends.insert(follower.id, (follower, sent + Duration::from_millis(ms))),
        };
    }

    fn covers(&self, follower: Follower, now: Moment) -> bool {
        self.ends.lock().get(&follower.id).is_some_and(|(known, end)| *known == follower && now < *end)
    }
}

/// The heartbeats to one member. Each is answered before the next is sent.
#[derive(Default)]
pub(super) struct LeaseHeartbeats {
    /// Taken out while a heartbeat is unanswered.
    stream: Option<HeartbeatStream>,
    /// The heartbeat that renews the extension. If it is not acknowledged, the extension ends, and so openraft gets the
    /// response to the next one.
    renewal: Option<JoinHandle<Option<HeartbeatStream>>>,
}

impl LeaseHeartbeats {
    pub(super) async fn send(
        &mut self,
        peers: &Peers,
        id: u32,
        member: &Member,
        request: AppendEntriesRequest<Types>,
    ) -> Answer {
        let follower = Follower { id, incarnation: member.incarnation, leader: request.vote };
        // A sole voter elects itself without a request that its promise could hold back.
        let is_covered = || peers.extensions.covers(follower, Moment::now()) && !peers.latency.is_sole_voter(id);
        if let Some(renewal) = self.renewal.take_if(|renewal| renewal.is_finished() || !is_covered()) {
            self.stream = renewal.await.ok().flatten();
        }
        if !is_covered() {
            return exchange(peers, follower, member, &mut self.stream, request).await;
        }
        reached!("lease/extended");
        if self.renewal.is_none() {
            let (peers, member, mut stream) = (peers.clone(), member.clone(), self.stream.take());
            self.renewal = Some(tokio::spawn(async move {
                let _ = exchange(&peers, follower, &member, &mut stream, request).await;
                stream
            }));
        }
        // The clock is read under the lock, so that the value never goes back.
        peers.extensions.last_used.lock().replace(Moment::now());
        Ok(Ok(None))
    }
}

/// Sends a heartbeat and waits for its response. If that takes too long, or this future is dropped, the stream is dropped
/// too, so that a late response is never taken for that to a later heartbeat.
async fn exchange(
    peers: &Peers,
    follower: Follower,
    member: &Member,
    stream: &mut Option<HeartbeatStream>,
    mut request: AppendEntriesRequest<Types>,
) -> Answer {
    let id = follower.id;
    peers.announced_commit.announce(request.leader_commit.as_ref());
    let named_by_openraft = request.prev_log_id;
    request.prev_log_id = peers.acknowledged.last(follower).max(named_by_openraft);
    let names_more = request.prev_log_id > named_by_openraft;
    let round_trip = peers.latency.round_trip_to_cover(id).filter(|_| !without!("lease-extension")).unwrap_or_default();
    let extension_ms = milliseconds(EXTENSION_ROUND_TRIPS * round_trip);
    let route = Some(peers.route(id, member.incarnation));
    let request = v1::AppendRequest { extension_ms, ..append_to_wire(route, request) };
    let answered = within(peers.timeout(id, member), async {
        let mut open = match stream.take().and_then(HeartbeatStream::if_open) {
            Some(open) => open,
            None => HeartbeatStream::open(peers, id, member).await?,
        };
        let sent = Moment::now();
        let answer = open.ask(request).await?;
        *stream = Some(open);
        Ok((sent, answer))
    });
    let (sent, answer) = answered.await.map_err(|status| {
        peers.priorities.note_failed_heartbeat(id, Moment::now());
        peers.latency.note(id, None);
        peers.extensions.ends.lock().remove(&id);
        peers.unreachable(id, status)
    })?;
    peers.latency.note(id, Some(Moment::now().since(sent)));
    peers.promises.note(id, &answer);
    let result = match append_result_from_wire(answer, peers.local.node_id) {
        // openraft knows already, or learns it by its next append.
        Ok(Err(AppendError::Conflict { .. })) if names_more => Ok(Ok(None)),
        result => result,
    };
    let confirmed_ms = if matches!(result, Ok(Ok(_))) { answer.extension_ms.min(extension_ms) } else { 0 };
    peers.extensions.note(follower, sent, confirmed_ms);
    result
}

struct HeartbeatStream {
    requests: mpsc::Sender<v1::AppendRequest>,
    answers: Streaming<v1::AppendResponse>,
}

impl HeartbeatStream {
    async fn open(peers: &Peers, id: u32, member: &Member) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::channel(1);
        let (mut client, outgoing) =
            peers.stream_to(id, member, ConnectionClass::Control, ReceiverStream::new(outgoing))?;
        Ok(Self { requests, answers: client.heartbeat(outgoing).await?.into_inner() })
    }

    /// Between two heartbeats, nothing but the end of the stream can arrive.
    fn if_open(mut self) -> Option<Self> {
        self.answers.message().now_or_never().is_none().then_some(self)
    }

    async fn ask(&mut self, request: v1::AppendRequest) -> Result<v1::AppendResponse, Status> {
        let ended = || Status::unavailable("the peer closed the heartbeat stream");
        self.requests.send(request).await.map_err(|_| ended())?;
        self.answers.message().await?.ok_or_else(ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftVote;

    #[test]
    fn extension_counts_for_one_term_and_data_directory_and_allows_for_clock_drift() {
        let (extensions, at) = (Extensions::default(), |ms| Moment::default() + Duration::from_millis(ms));
        let follower = Follower { id: 2, incarnation: 7, leader: RaftVote::new_committed(3, 1) };
        extensions.note(follower, at(0), 1050);
        assert!(extensions.covers(follower, at(990)) && !extensions.covers(follower, at(1000)));
        assert!(!extensions.covers(Follower { incarnation: 8, ..follower }, at(1)));
        assert!(!extensions.covers(Follower { leader: RaftVote::new_committed(4, 1), ..follower }, at(1)));
        extensions.note(follower, at(1), 0);
        assert!(!extensions.covers(follower, at(1)), "as from a release that knows no extensions");
    }
}
