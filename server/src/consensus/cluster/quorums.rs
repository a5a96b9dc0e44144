//! How fast this node reaches a quorum.
//!
//! This node always counts towards a quorum, if it is a voter. A quorum *without* a member is still a majority of all
//! voters. If a follower has fast links to a quorum without its leader, the slow links are the leader's own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_common::guard;
use d_engine_common::quorum::Quorum;

use super::latency::{LatencyEstimate, SLOW_IN_A_ROW};
use super::peer::Peer;
use crate::clock::Moment;
use crate::config::consensus::Timings;

/// The lease extension for a link whose round trip is not known yet. It suffices for round trips of a second.
const FIRST_EXTENSION: Duration = Duration::from_secs(2);

/// The peers' latency estimates, together with the voters.
pub(crate) struct Quorums<'a> {
    pub(super) me: u32,
    pub(super) timings: Timings,
    pub(super) voter_sets: &'a [BTreeSet<u32>],
    pub(super) peers: &'a BTreeMap<u32, Peer>,
}

impl Quorums<'_> {
    /// The round trip within which a quorum responds; zero if the quorum needs no slow link, or if no quorum responds.
    pub(super) fn round_trip(&self) -> Duration {
        // A fast link has `None`, which is within every limit.
        let suffices =
            |limit: &Duration| self.is_quorum(|_, link| link.responds && link.round_trip_if_slow() <= Some(*limit));
        let slow = self.peers.values().filter_map(|peer| peer.latency.round_trip_if_slow());
        slow.chain([Duration::ZERO]).filter(suffices).min().unwrap_or_default()
    }

    /// The time since which this leader has been waiting for heartbeat responses from so many voters that the remaining
    /// voters are not a quorum.
    pub(crate) fn overdue_since(&self) -> Option<Moment> {
        let wait_starts = self.peers.values().filter_map(|peer| peer.latency.waiting_since);
        wait_starts.filter(|at| !self.is_quorum(|_, link| link.waiting_since.is_none_or(|since| since > *at))).min()
    }

    /// The lease extension to request from a member. An extension can delay a failover, so it is zero unless the quorum
    /// needs that member.
    pub(crate) fn lease_extension_to_request(&self, id: u32, now: Moment) -> Duration {
        let Some(Peer { latency: member, .. }) = self.peers.get(&id) else { return Duration::ZERO };
        let is_late = |link: &LatencyEstimate| link.is_late(now, self.timings);
        // A member whose disk hangs responds to hellos at once, but perhaps to no heartbeat. So a fast link is not
        // enough: the member's heartbeat responses must not be late either.
        let is_prompt = |link: &LatencyEstimate| {
            link.responds && link.round_trip_if_slow().is_none() && guard!("prompt-quorum", !is_late(link))
        };
        // The extension has to last until the next response arrives, which is two round trips and a heartbeat interval
        // after the acknowledged heartbeat was sent. The third round trip is for jitter.
        let extension_for = |round_trip: Duration| 3 * round_trip + self.timings.heartbeat;
        let extension = match member.round_trip_if_slow() {
            // The link may have just become slow.
            _ if is_late(member) && !self.is_quorum(|_, link| !is_late(link)) => {
                extension_for(member.last_heartbeat_round_trip()).max(FIRST_EXTENSION)
            }
            Some(round_trip) if !self.is_quorum(|_, link| is_prompt(link)) => extension_for(round_trip),
            _ => return Duration::ZERO,
        };
        // A leader without a quorum must not keep the members that it reaches from electing another leader.
        if self.is_quorum(|_, link| link.responds) && guard!("lease-extension") { extension } else { Duration::ZERO }
    }

    /// Whether a quorum responds, but only over slow links. Also true if there are [`Self::faster_voters`], which needs
    /// no series of slow round trips.
    pub(crate) fn are_slow(&self) -> bool {
        self.need(|link| link.slow_in_a_row >= SLOW_IN_A_ROW) || !self.faster_voters().is_empty()
    }

    /// The members that report fast links to a quorum without this leader, and so would be better leaders. Empty unless
    /// this leader's round trips to a quorum take longer than its lease.
    pub(crate) fn faster_voters(&self) -> Vec<u32> {
        let exceeds_lease = |link: &LatencyEstimate| link.exceeds(self.timings.lease);
        if !self.need(exceeds_lease) {
            return Vec::new();
        }
        // Two reports are required, because a single late acknowledgement may be due to a paused process.
        self.peers_where(|link| link.responds && link.fast_quorum_reports >= 2 && exceeds_lease(link))
    }

    /// The members that respond, and whose links are not known to be slow.
    pub(crate) fn possibly_fast_peers(&self) -> Vec<u32> {
        self.peers_where(LatencyEstimate::may_be_fast)
    }

    /// False only if this node is known to have no fast links to a quorum without the member `excluded`.
    pub(crate) fn may_be_fast_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, link| id != excluded && link.may_be_fast())
    }

    /// Whether the last round trips to a quorum without the member `excluded` were fast.
    pub(crate) fn are_fast_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, link| id != excluded && link.is_fast_now())
    }

    /// As [`Self::are_fast_without`], but a link that was slow counts only once all its samples are fast.
    pub(crate) fn are_steadily_fast_without(&self, excluded: u32) -> bool {
        self.is_quorum(|id, link| id != excluded && link.is_fast_now() && !link.is_slow)
    }

    fn peers_where(&self, holds: impl Fn(&LatencyEstimate) -> bool) -> Vec<u32> {
        self.peers.iter().filter(|(_, peer)| holds(&peer.latency)).map(|(id, _)| *id).collect()
    }

    /// Whether a quorum responds, but not without a link for which `is_slow` holds.
    fn need(&self, is_slow: impl Fn(&LatencyEstimate) -> bool) -> bool {
        !self.is_quorum(|_, link| link.responds && !is_slow(link)) && self.is_quorum(|_, link| link.responds)
    }

    fn is_quorum(&self, counts: impl Fn(u32, &LatencyEstimate) -> bool) -> bool {
        let counts = |id| id == self.me || self.peers.get(&id).is_some_and(|peer| counts(id, &peer.latency));
        Quorum::is_reached_in(self.voter_sets, counts)
    }
}
