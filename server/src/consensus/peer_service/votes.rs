//! The checks of a vote request.
//!
//! A leader votes for no other node while its lease is valid, since the lease relies on the leader's own vote too.
//! openraft grants the vote as soon as the leader is deposed, which may be before the last lease read ends:
//! ```text
//! leader A                          voter B                          candidate C
//! lease, acknowledged by B
//! hears of C's term: deposed        denies, as it has promised ◄──── vote for me
//! grants ──────────────────────────────────────────────────────────► leads, acknowledges a write
//! reads under its lease: stale
//! ```
//! So a node grants no vote while its own lease is valid. The wait ends with the lease, since only a leader renews a
//! lease.

use std::collections::BTreeSet;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use futures_util::future::select_ok;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteResponse;
use tonic::{Request, Status};

use super::{PeerService, unavailable_status};
use crate::clock::Moment;
use crate::consensus::election::candidate_may_predate_restore;
use crate::consensus::membership::MOVE_WITHOUT_QUORUM;
use crate::consensus::peers::wire::{candidate_address_from_wire, vote_request_from_wire, vote_response_to_wire};

impl PeerService {
    pub(super) async fn handle_vote(
        &self,
        request: Request<v1::VoteRequest>,
        is_pre_vote: bool,
    ) -> Result<v1::VoteResponse, Status> {
        let recorded_address = candidate_address_from_wire(&request);
        let request = request.into_inner();
        let route = request.route.unwrap_or_default();
        self.check_route(request.route.as_ref(), request.last_log.map(|last| last.term)).await?;
        let verified = self.verify_candidate(&route, recorded_address).await;
        // The verification may have been the first hello to the candidate.
        self.node.peers.too_old.check_sender(&route)?;
        let (own_vote, leader, last_contact) = {
            let metrics = self.node.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.current_leader, metrics.last_leader_contact)
        };
        let request = vote_request_from_wire(&request, own_vote)?;
        self.reject_vote_for_own_id(&request.vote)?;
        let candidate = request.vote.leader_id().voted_for;
        let denial = VoteResponse { vote: own_vote, vote_granted: false, last_log_id: None };
        let denied = || Ok(vote_response_to_wire(&denial, candidate));
        if let Err(reason) = verified {
            reached!("vote/unverified");
            tracing::info!(candidate, reason, "vote denied: the candidate cannot be verified at its known address");
            return denied();
        }
        if !guard!("rollback-vote", self.rollback.may_vote_for(request.last_log_id)) {
            reached!("vote/rolled-back");
            tracing::info!(candidate, "vote denied: the candidate lacks entries that this node acknowledged and lost");
            return denied();
        }
        if candidate_may_predate_restore(&request, &self.node.log.bounds(), &own_vote, self.restored_at)
            && guard!("restore-vote")
        {
            reached!("vote/earlier-restore");
            tracing::warn!(
                candidate,
                "vote denied: the candidate may be left from an earlier restore of etcd's data; if it is not, and no \
                 leader is elected, start the remaining members, or stop all members and recover from the candidate with \
                 `d-engine etcd --force-new-cluster` or `d-engine snapshot restore --from-data-dir`"
            );
            return denied();
        }
        // A pre-vote elects no leader, and a leader that transfers leadership has given up its lease.
        let respects_leases = !is_pre_vote && request.leadership_transfer_from.is_none();
        if respects_leases && self.node.leadership.lease_is_valid() && guard!("own-lease") {
            reached!("vote/own-lease");
            tracing::info!(candidate, "vote denied: this node still holds the leader lease");
            return denied();
        }
        // openraft grants a vote to its current leader's ID even during that leader's lease. But the candidate may be
        // another process with that ID.
        let promised_until = last_contact.map(|at| at.into_inner().0 + self.node.bootstrap.timings.election_max);
        let has_leaders_id = leader == Some(candidate) && guard!("same-id-lease");
        if respects_leases && has_leaders_id && promised_until >= Some(Moment::now()) {
            reached!("vote/same-id-lease");
            tracing::info!(candidate, "vote denied: a leader with the candidate's ID may still hold the leader lease");
            return denied();
        }
        let is_promised = || self.node.leadership.vote_promise.forbids_vote(Moment::now(), &request);
        if is_promised() {
            tracing::debug!(candidate, "vote denied: this node has just restarted, or has extended the leader lease");
            return denied();
        }
        if is_pre_vote && self.node.network.failover.still_trusts_leader(&request) {
            reached!("vote/leader-kept");
            tracing::debug!(candidate, "pre-vote denied: the leader may only be paused");
            return denied();
        }
        // Within a term, only one process per node ID may get this node's vote.
        if !is_pre_vote && self.candidates.has_conflicting_process(&request, route.from_process) {
            reached!("vote/rival");
            tracing::info!(
                candidate,
                "vote denied: another process with the candidate's id may already have received this vote"
            );
            return denied();
        }
        let (raft, raft_request) = (&self.node.raft, request.clone());
        let response = if is_pre_vote { raft.pre_vote(raft_request).await } else { raft.vote(raft_request).await }
            .map_err(unavailable_status)?;
        // Checked again, because a heartbeat may have extended the promise while openraft handled the request.
        if is_promised() {
            return denied();
        }
        if is_pre_vote && response.vote_granted {
            self.node.network.failover.note_pre_vote_granted(
                self.node.local.node_id,
                candidate,
                request.vote.leader_id().term,
            );
        }
        Ok(vote_response_to_wire(&response, candidate))
    }

    /// Checks that the candidate is the process that responds at the member's address. The member may have moved, so
    /// four addresses may differ:
    ///
    /// - `recorded_address`: from the candidate's own log, sent with its request.
    /// - `latest` and `committed`: from the latest and the committed membership in this node's log.
    /// - `configured`: from this node's `initial_cluster`, unless this node's log has already confirmed that address.
    ///
    /// The cases:
    ///
    /// 1. `recorded_address` is set, and `latest` differs or is missing: the candidate must respond at
    ///    `recorded_address` or at `configured`. Its log counts, because it gets the vote only if that log is newer.
    /// 2. Otherwise, if `latest` is set: it must respond there, or at its new address if this node has accepted a move.
    /// 3. Neither log gives an address: there is nothing to check.
    async fn verify_candidate(&self, route: &v1::Route, recorded_address: Option<String>) -> Result<(), String> {
        let &v1::Route { from: id, from_incarnation: incarnation, from_process: process, .. } = route;
        let [latest, committed] = {
            let metrics = self.node.raft.metrics();
            let metrics = metrics.borrow_watched();
            [&metrics.membership_config, &metrics.committed_membership_config].map(|stored| {
                stored.membership().get_node(&id).filter(|member| member.incarnation == incarnation).cloned()
            })
        };
        // From here on, `recorded_address` is set only in case 1.
        let recorded_address = recorded_address.filter(|address| {
            latest.as_ref().is_none_or(|member| member.peer_address != *address) && guard!("candidate-address")
        });
        let addresses = match (recorded_address, latest) {
            (Some(recorded), latest) => {
                reached!("vote/candidate-address");
                let configured = self.node.peers.addresses.current().configured_new_address(id).map(str::to_owned);
                // `configured` is skipped if it equals `latest`: the candidate's newer log has replaced that address,
                // and a clone may run there. But if the candidate's log has the `committed` address, that log may
                // merely lack an uncommitted move to `latest`, so `configured` is tried in any case.
                let may_lack_move = committed.is_some_and(|member| member.peer_address == recorded);
                let should_try = |address: &String| {
                    may_lack_move || latest.as_ref().is_none_or(|member| member.peer_address != *address)
                };
                configured.filter(should_try).into_iter().chain([recorded]).collect()
            }
            (None, Some(member)) => BTreeSet::from([self.node.peers.address_of(id, &member)]),
            (None, None) => return Ok(()),
        };
        let verify =
            async |address: String| match self.node.peers.is_process_at(&address, id, incarnation, process).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(format!("{address}: another process with the same data directory responds there")),
                Err(reason) => Err(format!(
                    "{address}: {reason}; if the candidate has moved and no leader is elected, {MOVE_WITHOUT_QUORUM}"
                )),
            };
        // Concurrently: a request to the candidate's former address may hang until the election is over.
        select_ok(addresses.into_iter().map(|address| Box::pin(verify(address)))).await.map(drop)
    }
}
