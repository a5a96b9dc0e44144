//! A voter's promise to help elect no other leader, including itself, while the leader lease may be valid. Each
//! acknowledgement gives that promise for `election_max`, the maximum election timeout, and openraft enforces it. This
//! module covers the two cases that openraft does not: a restart, and a slow link. Without this module, a restart could
//! cause a stale read (time runs downwards):
//!
//! ```text
//! leader A                 voter B                          candidate C
//! heartbeat ──────────────► acknowledges: no other vote
//! lease runs until t        killed, restarted
//!                           forgot the promise  ◄────────── vote for me
//!                           grants              ──────────► leads, acknowledges a write
//! reads under its lease: stale
//! ```
//! So a starting node honors the longest promise that it can have given. openraft's own rule is not enough: it applies
//! only if the stored vote is for an elected leader, and exempts a candidate with that leader's ID.
//!
//! The length of that promise is computed from the current election timeout, so a node that restarts with a shorter
//! timeout ends an older promise too early. That is why timeouts are shortened on one member at a time: the other
//! members keep their promises until the leader knows the new timeouts.
//!
//! On a slow link, the lease would expire before the acknowledgement arrives. So a heartbeat may request an
//! *extension*: extra time on top of the usual promise. The leader may rely only on the extension that the follower
//! confirms in its response. The follower extends its promise before openraft sees the heartbeat, and checks the
//! promise again after openraft has cast a vote. So if a vote and a heartbeat race, either the vote comes first and
//! openraft rejects the heartbeat, or the extension comes first and the vote is withheld.
//!
//! The extension has to survive a restart. So the follower records its length in a file in the data directory, and
//! confirms to the leader no more than the file records.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::clock::{Moment, milliseconds};
use crate::config::consensus::Timings;
use crate::consensus::types::{StoredMembership, TypeConfig};
use crate::limits::lease_ms_below;
use crate::storage::{FileIoGate, Identity, StorageState, durable_file};
use crate::work::spawn_blocking;

/// The longest extension, and so the most that an extension adds to a failover.
const EXTENSION_MAX: Duration = Duration::from_secs(10);

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct VotePromise {
    state: Mutex<State>,
    needs_longer_record: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The highest term of any leader whose heartbeat has arrived. "This leader" below is the leader of that term.
    term: u64,
    requested: Duration,
    extension: Duration,
    until: Moment,
    /// The end of any promise that this node may have given before it restarted.
    inherited_until: Moment,
    /// The extension that is known to be on disk. Never more than the file records.
    recorded: Duration,
    /// Whether the file may exist. This is also set after a failed write.
    has_file: bool,
}

impl VotePromise {
    pub(crate) fn may_exist_from_before_restart(
        identity: &Identity,
        state: &StorageState,
        membership: &StoredMembership,
    ) -> bool {
        let log_is_unused = state.vote.is_none() && state.last.is_none() && state.purged.is_none();
        // The recorded voter may have this node's ID but another incarnation. Then its directory was lost, and it is a
        // different node.
        let is_me = |id| membership.get_node(&id).is_some_and(|member| member.incarnation == identity.incarnation);
        let is_sole_voter = matches!(membership.voter_ids().collect::<Vec<_>>()[..], [only] if is_me(only));
        // A sole voter has promised nothing, unless its last vote was for a leader that has removed itself since.
        let has_voted_for_itself = state.vote.is_none_or(|vote| vote.node_id == identity.node_id);
        let has_promised_nothing = log_is_unused || (is_sole_voter && has_voted_for_itself);
        !has_promised_nothing && guard!("vote-withholding")
    }

    /// Resumes the promise from before the restart. Call it before this node can vote. The promise lasts from now for
    /// `election_max` plus the extension that the file at `path` records.
    pub(crate) async fn resume_after_restart(&self, path: PathBuf, election_max: Duration) {
        let recorded = spawn_blocking(move || read(&path)).await.unwrap_or(EXTENSION_MAX);
        let extension = if guard!("extended-promise") { recorded } else { Duration::ZERO };
        if !extension.is_zero() {
            reached!("vote/extended-promise");
        }
        let mut state = self.state.lock();
        (state.inherited_until, state.has_file) = (Moment::now() + extension + election_max, !recorded.is_zero());
    }

    pub(crate) fn remaining_from_before_restart(&self) -> Duration {
        self.state.lock().inherited_until.since(Moment::now())
    }

    /// Extends the promise to the leader of `term` by `requested`, up to `limit`. Returns the extension to confirm to
    /// the leader, which is no more than the file records so far. The caller sets a `limit` if the other voters could
    /// elect a leader over fast links, so that a slow leader does not delay a failover. Call it for every heartbeat,
    /// before openraft sees the heartbeat.
    pub(crate) fn extend(
        &self,
        now: Moment,
        term: u64,
        requested: Duration,
        limit: Duration,
        election_max: Duration,
    ) -> Duration {
        let mut state = self.state.lock();
        if term > state.term {
            // The earlier leader's lease ended before this one was elected, so the promise to it ends too.
            (state.term, state.until) = (term, Moment::default());
        }
        if term < state.term || requested.is_zero() {
            return Duration::ZERO;
        }
        state.requested = requested.min(EXTENSION_MAX);
        state.extension = state.requested.min(limit);
        state.until = state.until.max(now + state.extension + election_max);
        if state.requested > state.recorded {
            self.needs_longer_record.notify_one();
        }
        state.extension.min(state.recorded)
    }

    /// Ends the promise to the leader of `term`, which has given up its lease.
    pub(super) fn release(&self, term: u64) {
        let mut state = self.state.lock();
        if state.term == term {
            state.until = Moment::default();
        }
    }

    /// The granted extension, or zero once the promise has ended. The leader may be silent for that much longer than
    /// `election_max` before this node stops trusting it.
    pub(super) fn extension(&self, now: Moment) -> Duration {
        let state = self.state.lock();
        if now < state.until { state.extension } else { Duration::ZERO }
    }

    pub(super) fn ends_at(&self) -> Moment {
        self.state.lock().ends_at()
    }

    /// Whether this node must neither send nor grant `request`. A leadership transfer is exempt, because the leader has
    /// given up its lease.
    pub(crate) fn forbids_vote(&self, now: Moment, request: &VoteRequest<TypeConfig>) -> bool {
        let forbids = now < self.ends_at() && request.leadership_transfer_from.is_none();
        if forbids {
            reached!("vote/withheld");
        }
        forbids
    }

    pub(crate) async fn keep_extension_persisted(self: Arc<Self>, path: PathBuf, io_gate: FileIoGate) {
        let mut has_logged_failure = false;
        while Arc::strong_count(&self) > 1 {
            let update = self.state.lock().next_file_update(Moment::now());
            if let Some(extension) = update {
                let file = path.clone();
                match spawn_blocking(io_gate.unless_closed(move || write(&file, extension))).await {
                    Ok(Ok(Ok(()))) => self.state.lock().recorded = extension,
                    Ok(Ok(Err(error))) if !has_logged_failure => {
                        has_logged_failure = true;
                        let path = path.display();
                        tracing::warn!(%error, "cannot write {path}, which the leader lease needs on a slow network");
                    }
                    Ok(Ok(Err(_))) => {}
                    _ => return,
                }
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.needs_longer_record.notified()).await;
        }
    }
}

impl State {
    fn ends_at(&self) -> Moment {
        if guard!("extended-promise") { self.until.max(self.inherited_until) } else { self.inherited_until }
    }

    /// The extension that the file has to record from now on, if that has changed; zero: the file is to be removed.
    fn next_file_update(&mut self, now: Moment) -> Option<Duration> {
        let has_promise_ended = now >= self.until.max(self.inherited_until);
        if has_promise_ended {
            self.recorded = Duration::ZERO;
            return std::mem::take(&mut self.has_file).then_some(Duration::ZERO);
        }
        let is_record_too_short = self.requested > self.recorded;
        self.has_file |= is_record_too_short;
        // The file records 25% more than was requested, so that jitter causes few writes. It must also keep covering
        // the promise from before the restart.
        let wanted = (self.requested * 5 / 4).max(self.inherited_until.since(now)).min(EXTENSION_MAX);
        is_record_too_short.then(|| Duration::from_millis(milliseconds(wanted)))
    }
}

/// The duration in milliseconds of each peer's promise, by its latest response.
#[derive(Debug, Default)]
pub(crate) struct VotePromiseDurations(pub(super) watch::Sender<BTreeMap<u32, u64>>);

impl VotePromiseDurations {
    /// Call it before openraft sees the response: no acknowledgement may count for longer than its promise.
    pub(crate) fn note_response(&self, peer: u32, response: &v1::AppendResponse) {
        // 0: the peer follows another leader, or its release is too old to report the duration.
        let promise_ms = response.promise_ms;
        if promise_ms > 0 && guard!("shorter-promise") {
            self.0.send_if_modified(|durations| durations.insert(peer, promise_ms) != Some(promise_ms));
        }
    }

    /// Returns `lease`, shortened to fit the shortest promise among `members` with a margin for clock drift. A member
    /// that has not responded is assumed to have this node's timeouts.
    pub(super) fn limit_lease(&self, lease: Duration, members: impl Iterator<Item = u32>) -> Duration {
        let promise_durations = self.0.borrow();
        let shortest = members.filter_map(|member| promise_durations.get(&member).copied()).min();
        shortest.map_or(lease, |promise_ms| lease.min(Duration::from_millis(lease_ms_below(promise_ms))))
    }

    /// The heartbeat interval, shortened in the same proportion as the shortest promise shortens the lease.
    pub(crate) fn heartbeat_interval(&self, timings: Timings) -> Duration {
        let shortest = self.0.borrow().values().copied().min().map(lease_ms_below).map(Duration::from_millis);
        let lease = shortest.filter(|lease| *lease < timings.lease && guard!("shorter-interval"));
        lease.map_or(timings.heartbeat, |lease| timings.heartbeat.mul_f64(lease.div_duration_f64(timings.lease)))
    }
}

/// Reads the recorded extension, which is zero without a file. An unreadable file counts as the longest extension.
fn read(path: &Path) -> Duration {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Duration::ZERO,
        text => {
            let ms = text.ok().and_then(|text| text.strip_suffix('\n')?.parse().ok());
            ms.map_or(EXTENSION_MAX, Duration::from_millis).min(EXTENSION_MAX)
        }
    }
}

/// Records the extension, or removes the file if it is zero.
///
/// Writes in place: a torn file lacks its line break, and so counts as the longest extension.
fn write(path: &Path, extension: Duration) -> io::Result<()> {
    if extension.is_zero() {
        return fs::remove_file(path);
    }
    durable_file::overwrite(path, format!("{}\n", milliseconds(extension)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftVote;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Moment {
        Moment::default() + seconds * SECOND
    }

    fn vote_request() -> VoteRequest<TypeConfig> {
        VoteRequest::new(RaftVote::new(9, 2), None)
    }

    #[test]
    fn promise_holds_until_it_expires_or_its_leader_has_no_lease() {
        let promise = VotePromise::default();
        for (term, requested) in [(5, 4), (5, 1), (5, 0), (4, 9)] {
            promise.extend(at(0), term, requested * SECOND, Duration::MAX, SECOND);
        }
        promise.release(4);
        assert!(promise.forbids_vote(at(4), &vote_request()) && !promise.forbids_vote(at(5), &vote_request()));
        let transfer = VoteRequest { leadership_transfer_from: Some(RaftVote::new_committed(5, 1)), ..vote_request() };
        assert!(!promise.forbids_vote(at(4), &transfer));
        promise.extend(at(1), 6, Duration::ZERO, Duration::MAX, SECOND);
        assert!(!promise.forbids_vote(at(1), &vote_request()), "a later leader");
        promise.extend(at(1), 6, Duration::MAX, Duration::MAX, SECOND);
        assert!(promise.forbids_vote(at(11), &vote_request()) && !promise.forbids_vote(at(12), &vote_request()));
        promise.release(6);
        assert!(!promise.forbids_vote(at(1), &vote_request()));
    }

    #[test]
    fn extension_limit_does_not_shorten_existing_promise() {
        let promise = VotePromise::default();
        promise.state.lock().recorded = EXTENSION_MAX;
        assert_eq!(promise.extend(at(0), 5, 4 * SECOND, SECOND, SECOND), SECOND);
        assert_eq!(promise.ends_at(), at(2));
        promise.extend(at(0), 5, 4 * SECOND, Duration::MAX, SECOND);
        promise.extend(at(1), 5, 4 * SECOND, SECOND, SECOND);
        assert_eq!(promise.ends_at(), at(5));
    }

    #[test]
    fn only_persisted_extension_is_confirmed() {
        let promise = VotePromise::default();
        assert_eq!(promise.state.lock().next_file_update(at(0)), None, "fast links need no file");
        assert_eq!(promise.extend(at(0), 5, 4 * SECOND, Duration::MAX, SECOND), Duration::ZERO);
        assert_eq!(promise.state.lock().next_file_update(at(0)), Some(5 * SECOND));
        promise.state.lock().recorded = 5 * SECOND;
        assert_eq!(promise.extend(at(0), 5, 7 * SECOND, Duration::MAX, SECOND), 5 * SECOND);
        assert_eq!(promise.state.lock().next_file_update(at(8)), Some(Duration::ZERO));
        assert_eq!(
            promise.extend(at(8), 5, SECOND, Duration::MAX, SECOND),
            Duration::ZERO,
            "the file is being removed"
        );
    }

    #[test]
    fn lease_is_bounded_by_shortest_vote_promise() {
        let promise_durations = VotePromiseDurations::default();
        let own = Duration::from_secs(5);
        // Peer 4 reports 0, which means "no duration" and does not bound the lease.
        for (peer, promise_ms) in [(2, 7500), (3, 375), (4, 0)] {
            promise_durations.note_response(peer, &v1::AppendResponse { promise_ms, ..Default::default() });
        }
        assert_eq!(promise_durations.limit_lease(own, [1, 2, 4].into_iter()), own);
        let bounded = promise_durations.limit_lease(own, [1, 2, 3].into_iter());
        let with_clock_drift = bounded * 105 / 100;
        assert!(with_clock_drift < Duration::from_millis(375), "{bounded:?}");
    }

    #[tokio::test]
    async fn promise_survives_restart() {
        let directory = tempfile::tempdir().unwrap();
        let (path, promise, start) = (directory.path().join("FILE"), VotePromise::default(), Moment::now());
        promise.resume_after_restart(path.clone(), SECOND).await;
        assert!(promise.forbids_vote(start, &vote_request()) && promise.remaining_from_before_restart() <= SECOND);
        write(&path, 4 * SECOND).unwrap();
        assert_eq!(read(&path), 4 * SECOND);
        promise.resume_after_restart(path.clone(), SECOND).await;
        promise.extend(start, 5, Duration::ZERO, Duration::MAX, SECOND);
        assert!(promise.forbids_vote(start + 4 * SECOND, &vote_request()));
        fs::write(&path, "40").unwrap();
        assert_eq!(read(&path), EXTENSION_MAX, "a torn file");
    }
}
