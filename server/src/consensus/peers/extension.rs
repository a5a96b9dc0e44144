//! The follower's side of a lease extension: decides how much to grant.
//!
//! A promise that ends within the leader timeout costs nothing. A longer promise delays a failover, so it needs
//! evidence that there is no *fast quorum* that could take over: a quorum without the leader, whose round trips are
//! short enough for a lease without an extension.
//!
//! A leader also requests an extension when this node was merely paused. The two cases differ in timing: after a pause
//! the heartbeats arrive in a burst, while on a slow link they keep their interval.

use std::time::Duration;

use d_engine_common::{guard, reached};
use futures_util::future::join_all;

use super::raft_network::RaftNetwork;
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::cluster::fast_round_trip_max;
use crate::consensus::types::RaftVote;

pub(crate) struct ExtensionGrant {
    pub(crate) confirmed: Duration,
    /// Whether the extension was limited because this node has fast links to a quorum without the leader.
    pub(crate) has_fast_quorum: bool,
}

impl RaftNetwork {
    /// Extends this node's promise by up to `requested`. Call it for every heartbeat, before openraft sees it.
    pub(crate) async fn extend_vote_promise(
        &self,
        leader_vote: &RaftVote,
        requested: Duration,
        since_last_heartbeat: Duration,
    ) -> ExtensionGrant {
        let (Timings { election_max, heartbeat, .. }, leader) = (self.peers.table.timings, leader_vote.leader_id());
        let extend_up_to =
            |limit| self.leadership.vote_promise.extend(Moment::now(), leader.term, requested, limit, election_max);
        let free_extension_max = self.failover.leader_timeout.saturating_sub(election_max);
        let limited = ExtensionGrant { confirmed: extend_up_to(free_extension_max), has_fast_quorum: false };
        if requested <= free_extension_max {
            return limited;
        }
        // If a fast quorum may exist, measure the links again to find out, unless the heartbeats suggest a pause.
        if self.peers.table.with_quorums(|quorums| quorums.may_be_fast_without(leader.voted_for))
            && guard!("extension-limit")
        {
            let arrived_on_schedule = (heartbeat / 2..2 * heartbeat).contains(&since_last_heartbeat);
            // Boxed, so that the future of an ordinary heartbeat stays small.
            if !arrived_on_schedule || !Box::pin(self.try_measure_fast_links(leader.voted_for)).await {
                return limited;
            }
            if self.peers.table.with_quorums(|quorums| quorums.are_fast_without(leader.voted_for)) {
                reached!("lease/extension-limited");
                return ExtensionGrant { has_fast_quorum: true, ..limited };
            }
        }
        ExtensionGrant { confirmed: extend_up_to(Duration::MAX), ..limited }
    }

    /// Measures the round trip to each member, except `leader`, whose link is not known to be slow. The periodic hellos
    /// would detect too late that all these links have become slow. Returns false if this node was paused meanwhile,
    /// which makes the measurement invalid.
    async fn try_measure_fast_links(&self, leader: u32) -> bool {
        // A probe that times out is recorded as a round trip, which must count as slow. The timer and `Moment` use
        // different clocks, so the timeout has a margin above the longest fast round trip.
        let (sent, timeout) = (Moment::now(), fast_round_trip_max(self.peers.table.timings) * 9 / 8);
        // The measurement takes much longer than its timeout only if this process is paused.
        let was_not_paused = || Moment::now().since(sent) < 2 * timeout;
        let measure = async |id: u32| match tokio::time::timeout(timeout, self.peers.probe_member(id)).await {
            Ok(None) => self.peers.table.update(id, |peer| peer.latency.note_failure()),
            Ok(Some(_)) | Err(_) if was_not_paused() => self.peers.table.note_round_trip(id, sent),
            Ok(Some(_)) | Err(_) => {}
        };
        let ids = self.peers.table.with_quorums(|quorums| quorums.possibly_fast_peers());
        join_all(ids.into_iter().filter(|id| *id != leader).map(measure)).await;
        was_not_paused()
    }
}
