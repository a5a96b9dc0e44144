//! Receives a leader's entries and heartbeats.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::v1;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use super::{AppendResponses, PeerService, unavailable_status};
use crate::clock::{Moment, milliseconds};
use crate::consensus::peers::predecessor::clear_vote_if_for;
use crate::consensus::peers::wire::{append_from_wire, append_result_to_wire};
use crate::consensus::types::{RaftInstant, RaftVote, TypeConfig, to_log_position};
use crate::limits::HEARTBEATS_IN_FLIGHT_MAX;

impl PeerService {
    pub(super) async fn append(
        self: Arc<Self>,
        mut requests: Streaming<v1::AppendRequest>,
    ) -> Result<AppendResponses, Status> {
        let first_request = requests.message().await?.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
        self.check_route(first_request.route.as_ref(), first_request.vote.map(|vote| vote.term)).await?;
        let has_lost_quorum = Arc::new(AtomicBool::new(first_request.has_lost_quorum));
        let route = first_request.route.unwrap_or_default();
        let first_request = self.decode_and_check_append(first_request)?;
        let leader = first_request.vote;
        // A malformed request ends the stream. The leader notices the missing response and opens a new stream.
        let (service, latest_quorum_flag) = (self.clone(), Arc::clone(&has_lost_quorum));
        let stream_guard = self.node.network.failover.track_leader_stream(leader.leader_id().term);
        let rest = requests.scan(stream_guard, move |_, request| {
            let request =
                request.inspect(|request| latest_quorum_flag.store(request.has_lost_quorum, Ordering::Relaxed));
            // The stream may have been opened before a hello showed that the leader is too old.
            let request = service.node.peers.too_old.check_sender(&route).and(request);
            let request = request.and_then(|request| service.decode_and_check_append(request));
            ready(request.inspect_err(|error| tracing::debug!(%error, "an append stream broke")).ok())
        });
        let requests: Pin<Box<dyn Stream<Item = AppendEntriesRequest<TypeConfig>> + Send>> =
            Box::pin(stream::iter([first_request]).chain(rest));
        let raft = self.node.raft.clone();
        let responses = raft.stream_append(requests).map(move |result| match result {
            Ok(result) => {
                // A rolled-back node has recovered once it has the lost entries on disk again. Appends must report that
                // too, not only heartbeats: while clients write, the entry that a heartbeat names may never be on disk
                // yet.
                if let Ok(last) = result {
                    self.rollback.record_durable(last);
                }
                Ok(self.append_response(&leader, has_lost_quorum.load(Ordering::Relaxed), &result))
            }
            Err(fatal) => Err(unavailable_status(fatal)),
        });
        // A response that equals the previous response is dropped. Only a successful response can repeat, since any
        // other result ends the stream.
        let mut previous = None;
        Ok(Box::pin(
            responses.try_filter(move |response| ready(previous.replace(response.result) != Some(response.result))),
        ))
    }

    fn decode_and_check_append(&self, request: v1::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let mut request = append_from_wire(request)?;
        self.reject_vote_for_own_id(&request.vote)?;
        // openraft keeps the commit position of a request that it rejects. After a restore or a rollback, a deposed
        // leader's commit position may name an entry that the current leader's log does not have.
        let is_deposed = request.vote < self.node.raft.metrics().borrow_watched().vote;
        if is_deposed && guard!("deposed-commit") {
            request.leader_commit = None;
        }
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        self.stop_on_log_conflict(&request.vote, request.prev_log_id.iter().chain(entries).map(to_log_position))?;
        Ok(request)
    }

    /// Builds the response to an append. It tells the current leader, and only that leader, for how long this node will
    /// vote for no other candidate.
    fn append_response(
        &self,
        leader: &RaftVote,
        has_lost_quorum: bool,
        result: &AppendResult<TypeConfig>,
    ) -> v1::AppendResponse {
        if let Err(AppendError::HigherVote(higher)) = result {
            let higher_vote = clear_vote_if_for(*higher, leader.leader_id().voted_for);
            return append_result_to_wire(&Err(AppendError::HigherVote(higher_vote)));
        }
        // Contact with a leader that has lost its quorum does not count as hearing from a leader.
        if guard!("quorum-contact", !has_lost_quorum) {
            self.node.leadership.note_leader_contact();
        }
        v1::AppendResponse {
            promise_ms: milliseconds(self.node.bootstrap.timings.election_max),
            ..append_result_to_wire(result)
        }
    }

    /// Handles a heartbeat. openraft queues its response behind earlier work, such as the installation of a snapshot.
    /// Meanwhile the leader would lose its lease, and could confirm no reads. So this method responds as soon as
    /// openraft has seen the heartbeat: from then on, this node votes for no other candidate until the election timeout
    /// has passed.
    async fn heartbeat(
        &self,
        request: v1::AppendRequest,
        since_last_heartbeat: Duration,
    ) -> Result<v1::AppendResponse, Status> {
        self.check_route(request.route.as_ref(), request.vote.map(|vote| vote.term)).await?;
        let (has_lost_quorum, requested_extension) =
            (request.has_lost_quorum, Duration::from_millis(request.extension_ms));
        let request = self.decode_and_check_append(request)?;
        if !request.entries.is_empty() {
            return Err(Status::invalid_argument("a heartbeat must not carry entries"));
        }
        let leader = request.vote;
        // A deposed leader must not delay the election of its successor.
        let is_deposed = !requested_extension.is_zero() && leader < self.node.raft.metrics().borrow_watched().vote;
        let requested = if is_deposed { Duration::ZERO } else { requested_extension };
        let extension = self.node.network.extend_vote_promise(&leader, requested, since_last_heartbeat).await;
        let (extension_ms, has_fast_quorum) = (milliseconds(extension.confirmed), extension.has_fast_quorum);
        let arrived = RaftInstant(Moment::now());
        // Whether openraft has accepted this leader's vote since the heartbeat arrived.
        let acknowledged = async {
            let (sender, is_accepted) = oneshot::channel();
            // Not `with_raft_state`: that logs an error if openraft answers the append first and this future is
            // dropped.
            let submitted = self.node.raft.external_request(move |state| {
                let _ = sender.send(*state.vote_ref() == leader && state.vote_last_modified() >= Some(arrived));
            });
            submitted.await.ok()?;
            is_accepted.await.ok()
        };
        let result = tokio::select! {
            // The order matters: openraft has to receive the heartbeat before the query for its effect.
            biased;
            handled = self.node.raft.append_entries(request) => match handled.map_err(unavailable_status)? {
                Ok(matched) => {
                    self.rollback.record_durable(matched);
                    Ok(None)
                }
                Err(rejected) => {
                    // A conflict means that this node has lost an acknowledged entry, unless the node is replacing a
                    // member whose disk was lost. The first heartbeats to such a replacement name an entry that the
                    // lost data directory acknowledged.
                    if let AppendError::Conflict { log_id, .. } = rejected
                        && self.node.bootstrap.self_replacement.incarnation_to_replace() == 0
                    {
                        self.rollback.record_lost_entry(log_id).await.map_err(Status::internal)?;
                    }
                    Err(rejected)
                }
            },
            Some(true) = acknowledged => Ok(None),
        };
        Ok(v1::AppendResponse {
            extension_ms,
            has_fast_quorum,
            ..self.append_response(&leader, has_lost_quorum, &result)
        })
    }

    pub(super) fn heartbeats(
        self: Arc<Self>,
        requests: Streaming<v1::AppendRequest>,
    ) -> impl Stream<Item = Result<v1::AppendResponse, Status>> + Send {
        let (service, mut stream_guard, mut arrived) = (self.clone(), None, Moment::default());
        let responses = requests.map_ok(move |heartbeat| {
            let (service, term) = (service.clone(), heartbeat.vote.map(|vote| vote.term));
            let previous_arrival = std::mem::replace(&mut arrived, Moment::now());
            let since_last_heartbeat = arrived.since(previous_arrival);
            async move { Ok((term.unwrap_or_default(), service.heartbeat(heartbeat, since_last_heartbeat).await?)) }
        });
        // Heartbeats are handled concurrently, or they would queue up on a busy node.
        let failover = Arc::clone(&self.node.network.failover);
        responses.try_buffered(HEARTBEATS_IN_FLIGHT_MAX).map_ok(move |(term, response)| {
            stream_guard.get_or_insert_with(|| failover.track_leader_stream(term));
            response
        })
    }
}
