//! Election backoff: a node gives an election enough time to finish before it starts the next election.
//!
//! openraft's election timeout is fixed, and runs while a vote is being synced. On slow disks, every election would
//! time out before it finishes (time runs downwards):
//! ```text
//! candidate B, fsyncs of 300 ms            voter C, fsyncs of 300 ms
//! stores its vote for term 5 ────────────► stores the vote
//! times out, campaigns for term 6          times out, campaigns for term 6
//! ```
//! So after a node has stored a vote, it requests no pre-vote until it knows a leader or a pause has passed. The pause
//! allows for the latencies that the node has measured. The pause doubles with each failed election, to allow for
//! delays that the node cannot measure, such as the other members' disks. The first election after a leader failure
//! never waits, and the backoff makes no node grant a vote sooner.

use std::time::Duration;

use d_engine_common::reached;

use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::log::VoteWriteTiming;

/// The longest pause, before a random jitter of up to 100% is added.
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// How long a candidate waits for a vote. A late vote still counts, unless the next election has begun.
pub(crate) const VOTE_TIMEOUT: Duration = PAUSE_MAX.saturating_mul(2);

const WARNING_ELECTIONS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct ElectionBackoff {
    /// The write of the vote for which the pause was chosen, and the end of that pause.
    pause: Option<(VoteWriteTiming, Moment)>,
    elections: u32,
    /// The last term in which this node has let another candidate go first, and the time until which this node waits
    /// for that candidate.
    deferred: (u64, Moment),
}

impl ElectionBackoff {
    /// The earliest time at which this node may campaign for `term`. `vote` is the last vote that this process stored,
    /// and `last_leader_term` the last term in which it knew a leader. `round_trip` is zero unless the quorum is slow.
    pub(super) fn earliest_campaign(
        &mut self,
        term: u64,
        vote: Option<VoteWriteTiming>,
        last_leader_term: u64,
        round_trip: Duration,
        timings: Timings,
    ) -> Moment {
        let (deferred_term, deferral_ends) = self.deferred;
        let deferred_until = if deferred_term == term { deferral_ends } else { Moment::default() };
        let Some(vote) = vote.filter(|vote| vote.term > last_leader_term) else { return deferred_until };
        // The pause is chosen once for each stored vote. A vote in a new term counts as one more election, unless a
        // leader was known in between.
        match self.pause {
            Some((last, until)) if last == vote => return until.max(deferred_until),
            Some((last, _)) if last.term == vote.term => {}
            Some((last, _)) if last.term > last_leader_term => self.elections = self.elections.saturating_add(1),
            _ => self.elections = 1,
        }
        let pause = pause(self.elections, vote.took, round_trip, timings).mul_f64(1.0 + fastrand::f64());
        if !pause.is_zero() {
            reached!("election/backoff");
            let cause = cause(vote.took, round_trip, timings);
            let message = format!("the election is slow: {cause}; this node waits {pause:.1?} before it campaigns");
            if self.elections >= WARNING_ELECTIONS {
                tracing::warn!(term = vote.term, elections = self.elections, "{message}");
            } else {
                tracing::info!(term = vote.term, "{message}");
            }
        }
        self.pause = Some((vote, vote.at + pause));
        (vote.at + pause).max(deferred_until)
    }

    /// Lets another candidate go first. Over slow links, all voters request pre-votes before any response arrives, and
    /// would split the vote. A node defers only once in a term, because that candidate may be unable to win.
    pub(super) fn defer(&mut self, term: u64, until: Moment) {
        let (deferred_term, _) = self.deferred;
        if term > deferred_term {
            self.deferred = (term, until);
        }
    }
}

fn pause(elections: u32, sync: Duration, round_trip: Duration, timings: Timings) -> Duration {
    let doubling_timeout = timings.election_max.saturating_mul(2_u32.saturating_pow(elections.saturating_sub(1)));
    // Only a failed election suggests a delay that this node cannot measure.
    let unmeasured_delay_pause = if elections > 1 { doubling_timeout / 2 } else { Duration::ZERO };
    // A fast disk and network fit into the normal election timeout, so they add nothing to the pause.
    if sync + round_trip < timings.election_min / 2 {
        return unmeasured_delay_pause.min(PAUSE_MAX);
    }
    // The election needs the fsync and the round trips that were measured. The winner also has to store the result of
    // the election, and to open its replication streams, for which four election timeouts are allowed.
    let estimate = sync + 2 * round_trip + 4 * timings.election_max;
    // The estimate is capped, because a disk that hung once may be fast by now. The cap is 12 election timeouts at
    // first, and doubles with each failed election.
    estimate.min(doubling_timeout.saturating_mul(12)).max(unmeasured_delay_pause).min(PAUSE_MAX)
}

fn cause(sync: Duration, round_trip: Duration, timings: Timings) -> String {
    let disk = format!("this node's disk took {sync:.1?} to sync a vote");
    let network = format!("a round trip to another member takes {round_trip:.1?}");
    let (disk_is_slow, network_is_slow) = (sync >= timings.election_min / 4, !round_trip.is_zero());
    match (disk_is_slow, network_is_slow) {
        (true, true) => format!("{disk}, and {network}"),
        (true, false) => disk,
        (false, true) => network,
        (false, false) => "the vote was split, or another voter's disk or network is slow".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const TIMINGS: Timings =
        Timings { lease: ms(250), election_min: ms(250), election_max: ms(375), heartbeat: ms(83) };

    /// The backoff in milliseconds before the next campaign, after a vote in `term` that took `sync_ms` to sync.
    fn pause_after(backoff: &mut ElectionBackoff, term: u64, last_leader_term: u64, sync_ms: u64) -> u128 {
        let vote = VoteWriteTiming { term, at: Moment::default(), took: ms(sync_ms) };
        backoff
            .earliest_campaign(term + 1, Some(vote), last_leader_term, Duration::ZERO, TIMINGS)
            .since(vote.at)
            .as_millis()
    }

    #[test]
    fn backoff_doubles_with_each_failed_election_until_a_leader_is_known() {
        let backoff = &mut ElectionBackoff::default();
        let shortest = [0, 375, 750, 1500, 3000, 6000, 12_000].into_iter().chain([16_000; 70]);
        for (term, shortest) in (2..).zip(shortest) {
            let pause = pause_after(backoff, term, 1, 1);
            assert!((shortest..=2 * shortest).contains(&pause), "{pause} ms in term {term}");
            assert_eq!(pause_after(backoff, term, 1, 1), pause, "asking again is no further election");
        }
        assert_eq!(pause_after(backoff, 100, 100, 1000), 0, "a failover never waits");
        assert_eq!(pause_after(backoff, 101, 100, 1), 0);
    }

    #[test]
    fn first_backoff_grows_with_vote_sync_latency_up_to_a_cap() {
        assert_eq!(pause(1, ms(1000), ms(0), TIMINGS), ms(2500));
        assert_eq!(pause(1, ms(60_000), ms(0), TIMINGS), ms(4500));
        assert_eq!(cause(ms(1000), ms(0), TIMINGS), "this node's disk took 1.0s to sync a vote");
        assert_eq!(cause(ms(1), ms(1000), TIMINGS), "a round trip to another member takes 1.0s");
    }

    #[test]
    fn candidate_that_cannot_win_delays_the_others_only_once() {
        let (mut backoff, start) = (ElectionBackoff::default(), Moment::default());
        backoff.defer(5, start + ms(100));
        backoff.defer(5, start + ms(200));
        assert_eq!(
            [5, 6].map(|term| backoff.earliest_campaign(term, None, 4, ms(0), TIMINGS)),
            [start + ms(100), start]
        );
    }
}
