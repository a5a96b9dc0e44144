//! Sends openraft's heartbeats to one member. They renew the leader lease, even over a link whose round trip is longer
//! than the lease.
//!
//! openraft sends a heartbeat only after the response to the last heartbeat. While openraft waits, this module repeats
//! the heartbeat, so that the member hears from its leader in every interval, however slow the link is.
//!
//! The leader counts a member's promise from the time at which it sent the heartbeat. Over a slow link, the resulting
//! lease has expired when the acknowledgement arrives, and openraft accepts no writes. So the leader asks such a member
//! for an extension. During the extension, the member has already promised all that a further heartbeat could ask for,
//! and the leader acknowledges openraft's heartbeats on the member's behalf:
//! ```text
//! leader    sent ───── round trip ─────► acknowledges in the member's place ──┤ lease ┤
//! member         └──► received ─────────────── extension ─────────────────────────┤ election timeout ┤ may vote
//! ```
//! Such an acknowledgement relies on clocks, as the lease does. It must not confirm a linearizable read: see
//! [`LeaseExtensions::has_acknowledged_for_member_since`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d_engine_common::reached;
use d_engine_proto::v1;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use openraft::RaftMetrics;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::acknowledged::FollowerSession;
use super::links::ConnectionClass;
use super::raft_network::RaftNetwork;
use super::wire::{append_result_from_wire, append_to_wire, unreachable_error};
use crate::clock::{Moment, milliseconds};
use crate::config::consensus::Timings;
use crate::consensus::cluster::fast_round_trip_max;
use crate::consensus::types::{Member, TypeConfig};
use crate::limits::{HEARTBEATS_IN_FLIGHT_MAX, lease_ms_below};

type AppendRpcResult = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The lease extensions that members have confirmed.
#[derive(Debug, Default)]
pub(crate) struct LeaseExtensions {
    ends: Mutex<BTreeMap<u32, (FollowerSession, Moment)>>,
    last_acknowledged_for_member: Mutex<Option<Moment>>,
}

impl LeaseExtensions {
    pub(crate) fn has_acknowledged_for_member_since(&self, moment: Moment) -> bool {
        *self.last_acknowledged_for_member.lock() >= Some(moment)
    }

    /// Records a confirmed extension. A member never shortens its promise, so a shorter extension does not end an
    /// earlier one.
    fn note(&self, follower: FollowerSession, sent: Moment, extension_ms: u64) {
        // The member's clock may run faster than the leader's, so the leader counts on less than the whole extension.
        let extension_minus_clock_drift = Duration::from_millis(lease_ms_below(extension_ms));
        let end = sent + extension_minus_clock_drift;
        if extension_ms > 0 && !self.covers(follower, end) {
            self.ends.lock().insert(follower.id, (follower, end));
        }
    }

    fn discard(&self, id: u32) {
        self.ends.lock().remove(&id);
    }

    fn covers(&self, follower: FollowerSession, moment: Moment) -> bool {
        self.ends.lock().get(&follower.id).is_some_and(|(known, end)| *known == follower && moment < *end)
    }
}

/// The heartbeats to one member. The mutex is never locked: it makes this `Sync`, as openraft requires.
#[derive(Default)]
pub(super) struct LeaseHeartbeats(Mutex<Option<HeartbeatStream>>);

impl LeaseHeartbeats {
    /// Sends openraft's heartbeat. A failure or a cancellation drops the stream, and the next call opens a new one.
    pub(super) async fn send(
        &mut self,
        network: &RaftNetwork,
        id: u32,
        member: &Member,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> AppendRpcResult {
        let follower = FollowerSession { id, incarnation: member.incarnation, leader_vote: request.vote };
        let sending = async {
            let mut stream = match self.0.get_mut().take().and_then(HeartbeatStream::if_open) {
                Some(open) => open,
                None => HeartbeatStream::open(network, id, member)?,
            };
            let result = stream.exchange(network, follower, &request, network.peers.timeout(id, member)).await?;
            *self.0.get_mut() = Some(stream);
            Ok(result)
        };
        sending.await.unwrap_or_else(|status| {
            // Counts as an unanswered heartbeat even if none was sent, so that a leader without a quorum goes silent.
            network.peers.table.update(id, |peer| {
                peer.latency.note_heartbeat_sent(Moment::now());
                peer.latency.note_failure();
            });
            network.lease_extensions.discard(id);
            Err(network.peers.unreachable_error(id, status))
        })
    }
}

/// A stream of heartbeats, whose responses arrive in order. Unanswered heartbeats end with their stream, so a response
/// is never mistaken for the response to a later heartbeat.
struct HeartbeatStream {
    requests: mpsc::Sender<v1::AppendRequest>,
    responses: BoxStream<'static, Result<v1::AppendResponse, Status>>,
    unanswered: VecDeque<PendingHeartbeat>,
    /// The time spent waiting for the next response. Counted in intervals, so that a pause of this process does not
    /// count.
    waited: Duration,
    /// When this stream was last polled. A gap of more than two heartbeat intervals counts as a pause of this process.
    last_polled: Moment,
    last_resumed: Moment,
}

struct PendingHeartbeat {
    sent: Moment,
    extension_ms: u64,
    /// Whether this module replaced openraft's `prev_log_id` with a later one: the last entry that the member has ever
    /// acknowledged to this leader. A member whose disk was rolled back lacks that entry, and so detects its loss.
    has_later_prev_log_id: bool,
}

impl HeartbeatStream {
    fn open(network: &RaftNetwork, id: u32, member: &Member) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::channel(HEARTBEATS_IN_FLIGHT_MAX);
        let (mut client, outgoing) =
            network.prepare_append_stream(id, member, ConnectionClass::Control, ReceiverStream::new(outgoing))?;
        let opened = async move { client.heartbeat(outgoing).await.map(Response::into_inner) };
        let (responses, now) = (opened.try_flatten_stream().boxed(), Moment::now());
        Ok(Self {
            requests,
            responses,
            unanswered: VecDeque::new(),
            waited: Duration::ZERO,
            last_polled: now,
            last_resumed: now,
        })
    }

    /// Returns the stream unless it has ended. While no heartbeat awaits a response, only the end of the stream can
    /// arrive.
    fn if_open(mut self) -> Option<Self> {
        (!self.unanswered.is_empty() || self.responses.next().now_or_never().is_none()).then_some(self)
    }

    /// Sends `request` in every interval, until the member has responded to it or an extension covers it. The outer
    /// error means that the stream has broken or timed out, and must not be reused.
    async fn exchange(
        &mut self,
        network: &RaftNetwork,
        follower: FollowerSession,
        request: &AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<AppendRpcResult, Status> {
        // During a membership change, the member may be the only voter of the old or the new configuration. A sole
        // voter elects itself without a vote request, so its promise could not stop it, and does not count.
        let is_sole_voter = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.membership_config.get_joint_config().iter().any(|voters| voters.iter().eq([&follower.id]))
        };
        let is_covered = || {
            network.lease_extensions.covers(follower, Moment::now())
                && network.peers.table.with_raft_metrics(is_sole_voter) != Some(true)
        };
        let timings @ Timings { heartbeat: interval, .. } = network.peers.table.timings;
        // The responses to the heartbeats of earlier calls arrive first, and do not answer `request`.
        let mut older_unanswered = self.unanswered.len();
        loop {
            // During a transfer, or without a quorum, heartbeats would keep the members from electing a successor.
            let is_repeat = self.unanswered.len() > older_unanswered;
            let is_transferring =
                is_repeat && network.leadership.is_lease_suspended(follower.leader_vote.leader_id().term);
            if !network.failover.must_stop_sending() && !is_transferring {
                self.send(network, follower, request.clone());
            } else if self.unanswered.is_empty() {
                return Ok(Err(unreachable_error(Status::unavailable("this leader has no quorum"))));
            }
            // With an extension, the wait only collects responses, and ends before openraft's next heartbeat is due.
            let was_covered = is_covered();
            let wait_time =
                if was_covered { network.promise_durations.heartbeat_interval(timings) * 3 / 4 } else { interval };
            let mut wait_deadline = Instant::now() + wait_time;
            self.waited += wait_time;
            while let Some(result) = self.receive(network, follower, wait_deadline).await? {
                let answers_request = older_unanswered == 0;
                if answers_request || matches!(result, Ok(Err(AppendError::HigherVote(_)))) {
                    return Ok(result);
                }
                older_unanswered -= 1;
                // An older heartbeat's response has just granted an extension, so there is no need to keep waiting.
                // The responses that have arrived are still read: in later calls, they would count as slow round trips.
                if !was_covered && is_covered() {
                    wait_deadline = wait_deadline.min(Instant::now());
                }
            }
            if self.waited >= timeout {
                return Err(Status::deadline_exceeded(format!("the peer did not respond within {timeout:?}")));
            }
            if is_covered() {
                reached!("lease/extended");
                // The clock is read under the lock, so that the value never decreases.
                network.lease_extensions.last_acknowledged_for_member.lock().replace(Moment::now());
                return Ok(Ok(Ok(None)));
            }
        }
    }

    /// Sends one heartbeat, with a request for an extension if one is needed. Does nothing if too many are unanswered.
    fn send(
        &mut self,
        network: &RaftNetwork,
        follower: FollowerSession,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) {
        if self.unanswered.len() >= HEARTBEATS_IN_FLIGHT_MAX {
            return;
        }
        network.announced_commit.announce(request.leader_commit.as_ref());
        let openraft_prev_log_id = request.prev_log_id;
        request.prev_log_id = network.acknowledged.last_log_id(follower).max(openraft_prev_log_id);
        let has_later_prev_log_id = request.prev_log_id > openraft_prev_log_id;
        let extension =
            network.peers.table.with_quorums(|quorums| quorums.lease_extension_to_request(follower.id, Moment::now()));
        let (extension_ms, sent) = (milliseconds(extension), Moment::now());
        let route = Some(network.peers.route(follower.id, follower.incarnation));
        // The channel has capacity, and the response stream reports a closed stream.
        let _ = self.requests.try_send(v1::AppendRequest { extension_ms, ..append_to_wire(route, request) });
        if self.unanswered.is_empty() {
            (self.last_polled, self.waited) = (sent, Duration::ZERO);
        }
        self.unanswered.push_back(PendingHeartbeat { sent, extension_ms, has_later_prev_log_id });
        network.peers.table.update(follower.id, |peer| peer.latency.note_heartbeat_sent(sent));
    }

    async fn receive(
        &mut self,
        network: &RaftNetwork,
        follower: FollowerSession,
        until: Instant,
    ) -> Result<Option<AppendRpcResult>, Status> {
        let (id, response) = (follower.id, timeout_at(until, self.responses.next()).await);
        let now = Moment::now();
        let since_last_poll = now.since(std::mem::replace(&mut self.last_polled, now));
        if since_last_poll > 2 * network.peers.table.timings.heartbeat {
            self.last_resumed = now;
        }
        let Ok(response) = response else { return Ok(None) };
        let ended = || Status::unavailable("the peer closed the heartbeat stream");
        let response = response.ok_or_else(ended)??;
        let PendingHeartbeat { sent, extension_ms, has_later_prev_log_id } =
            self.unanswered.pop_front().ok_or_else(ended)?;
        self.waited = Duration::ZERO;
        let (awaits_more, timings) = (!self.unanswered.is_empty(), network.peers.table.timings);
        network.peers.table.update(id, |peer| {
            peer.latency.note_heartbeat_response(sent, now, awaits_more, timings.lease);
            // A round trip that spans a pause of this process says nothing about the link.
            if sent >= self.last_resumed {
                peer.latency.note_round_trip(sent, now, fast_round_trip_max(timings));
                if response.has_fast_quorum {
                    peer.latency.note_fast_quorum_report();
                }
            }
        });
        // Before openraft sees the response, because the shortest promise limits the lease.
        network.promise_durations.note_response(id, &response);
        let result = match append_result_from_wire(response, network.peers.local.node_id) {
            // The conflict is about this module's `prev_log_id`, not openraft's, so report an acknowledgement that
            // confirms no entry. openraft already knows of the conflict, or finds it with its next append.
            Ok(Err(AppendError::Conflict { .. })) if has_later_prev_log_id => Ok(Ok(None)),
            result => result,
        };
        match result {
            Ok(Ok(_)) => network.lease_extensions.note(follower, sent, response.extension_ms.min(extension_ms)),
            // The extension ends, so that openraft gets the member's real response to a later heartbeat.
            _ => network.lease_extensions.discard(id),
        }
        Ok(Some(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::peers::wire::append_result_to_wire;
    use crate::consensus::tests::with_network_of_leader;
    use crate::consensus::types::RaftVote;

    #[test]
    fn extension_is_scoped_to_term_and_incarnation_and_allows_for_clock_drift() {
        let (extensions, at) = (LeaseExtensions::default(), |ms| Moment::default() + Duration::from_millis(ms));
        let follower = FollowerSession { id: 2, incarnation: 7, leader_vote: RaftVote::new_committed(3, 1) };
        extensions.note(follower, at(0), 0);
        assert!(!extensions.covers(follower, at(0)), "as from a release that knows no extensions");
        extensions.note(follower, at(0), 1050);
        extensions.note(follower, at(1), 100);
        assert!(extensions.covers(follower, at(990)) && !extensions.covers(follower, at(1000)));
        assert!(!extensions.covers(FollowerSession { incarnation: 8, ..follower }, at(1)));
        assert!(!extensions.covers(FollowerSession { leader_vote: RaftVote::new_committed(4, 1), ..follower }, at(1)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn responses_that_have_piled_up_during_a_pause_are_read_at_once() {
        const PILED_UP: usize = 5;
        const EXTENSION: Duration = Duration::from_secs(600);
        let (sent, extension_ms) = (Moment::now(), milliseconds(EXTENSION));
        let pending = |_| PendingHeartbeat { sent, extension_ms, has_later_prev_log_id: false };
        let response = v1::AppendResponse { extension_ms, ..append_result_to_wire(&Ok(None)) };
        let responses = futures_util::stream::repeat(Ok(response)).take(PILED_UP);
        let mut stream = HeartbeatStream {
            requests: mpsc::channel(1).0,
            responses: responses.chain(futures_util::stream::pending()).boxed(),
            unanswered: (0..PILED_UP).map(pending).collect(),
            waited: Duration::ZERO,
            last_polled: sent,
            last_resumed: sent,
        };
        let vote = RaftVote::new_committed(1, 1);
        let follower = FollowerSession { id: 2, incarnation: 7, leader_vote: vote };
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };

        let exchange = async |network: &RaftNetwork| stream.exchange(network, follower, &request, EXTENSION).await;
        assert!(matches!(with_network_of_leader(exchange).await, Ok(Ok(Ok(None)))));
        assert_eq!(stream.unanswered.len(), 1, "only the new heartbeat has no response");
    }
}
