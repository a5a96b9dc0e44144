//! A follower's part of a leader lease over a slow link: see `peers::lease_heartbeats`.
//!
//! A heartbeat may ask for an extension. The follower then helps to elect no other leader, itself included, for that much
//! longer than its election timeout. openraft knows nothing of this, so the promise is kept where votes leave the node.
//! It is made before openraft sees the heartbeat, and checked after openraft has cast a vote. So a vote either makes
//! openraft reject the heartbeat, or is held back.
//!
//! A promise has to outlast a restart: see `vote_withholding`. So the follower confirms no longer an extension than a
//! file in its data directory names, and a node that starts with that file waits for as long.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use d_engine_common::{reached, without};
use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::clock::{Moment, milliseconds};
use crate::consensus::types::Types;
use crate::storage::FileAccess;
use crate::work::spawn_blocking;

/// The longest extension, and so the most that it adds to a failover.
const EXTENSION_MAX: Duration = Duration::from_secs(10);

/// The pause between two checks whether the file is up to date.
const ROUND: Duration = Duration::from_millis(500);

/// What this node has promised beyond its election timeout.
#[derive(Debug, Default)]
pub(crate) struct ExtendedPromise(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The term of the latest leader, the extension that it last asked for, and the end of the promise to it.
    term: u64,
    extension: Duration,
    until: Moment,
    /// The end of what an earlier process may have promised.
    inherited_until: Moment,
    /// Never more than the file names.
    recorded: Duration,
    /// Also after a write that failed.
    has_file: bool,
}

impl ExtendedPromise {
    /// Takes over the promise of an earlier process. To be called before this node can vote.
    pub(crate) async fn load(&self, path: PathBuf, election_max: Duration) {
        let recorded = spawn_blocking(move || read(&path)).await.unwrap_or(EXTENSION_MAX);
        if !recorded.is_zero() {
            let mut state = self.0.lock();
            (state.inherited_until, state.has_file) = (Moment::now() + recorded + election_max, true);
        }
    }

    /// To be called with every heartbeat, before openraft sees it. Returns the extension to confirm.
    pub(crate) fn make(&self, now: Moment, term: u64, asked: Duration, election_max: Duration) -> Duration {
        let mut state = self.0.lock();
        if term > state.term {
            // The earlier leader's lease ended before this one was elected.
            (state.term, state.until) = (term, Moment::default());
        }
        if term < state.term || asked.is_zero() {
            return Duration::ZERO;
        }
        state.extension = asked.min(EXTENSION_MAX);
        state.until = state.until.max(now + state.extension + election_max);
        state.extension.min(state.recorded)
    }

    /// To be called when the leader of `term` has given up its lease.
    pub(crate) fn release(&self, term: u64) {
        let mut state = self.0.lock();
        if state.term == term {
            state.until = Moment::default();
        }
    }

    /// How much longer than usual the leader may be silent.
    pub(super) fn extension(&self, now: Moment) -> Duration {
        let state = self.0.lock();
        if now < state.until { state.extension } else { Duration::ZERO }
    }

    /// Whether this node must neither send nor grant `request`. A leader that authorizes one has given up its lease.
    pub(crate) fn forbids(&self, now: Moment, request: &VoteRequest<Types>) -> bool {
        let forbids = self.0.lock().holds(now) && request.leadership_transfer_from.is_none();
        if forbids {
            reached!("vote/extended-promise");
        }
        forbids && !without!("extended-promise")
    }

    /// Keeps the file up to date, until the promise is dropped or the node stops.
    pub(crate) async fn keep_recorded(promise: Weak<Self>, path: PathBuf, access: FileAccess) {
        let mut is_logged = false;
        while let Some(promise) = promise.upgrade() {
            let due = promise.0.lock().due_record(Moment::now());
            if let Some(extension) = due {
                let file = path.clone();
                match spawn_blocking(access.guard(move || write(&file, extension))).await {
                    Ok(Ok(Ok(()))) => promise.0.lock().recorded = extension,
                    Ok(Ok(Err(error))) if !is_logged => {
                        is_logged = true;
                        let path = path.display();
                        tracing::warn!(%error, "cannot write {path}, which the leader lease needs on a slow network");
                    }
                    Ok(Ok(Err(_))) => {}
                    _ => return,
                }
            }
            tokio::time::sleep(ROUND).await;
        }
    }
}

impl State {
    fn holds(&self, now: Moment) -> bool {
        now < self.until.max(self.inherited_until)
    }

    /// What the file has to name from now on, if that has changed; zero: it is to be removed.
    fn due_record(&mut self, now: Moment) -> Option<Duration> {
        if !self.holds(now) {
            self.recorded = Duration::ZERO;
            return std::mem::take(&mut self.has_file).then_some(Duration::ZERO);
        }
        self.has_file = true;
        // With some room, so that jitter causes few writes.
        let wanted = (self.extension * 5 / 4).max(self.inherited_until.since(now)).min(EXTENSION_MAX);
        (self.extension > self.recorded).then(|| Duration::from_millis(milliseconds(wanted)))
    }
}

/// A file that cannot be read may name any extension.
fn read(path: &Path) -> Duration {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Duration::ZERO,
        text => {
            let ms = text.ok().and_then(|text| text.strip_suffix('\n')?.parse().ok());
            ms.map_or(EXTENSION_MAX, Duration::from_millis).min(EXTENSION_MAX)
        }
    }
}

/// Writes in place: a torn file lacks its line break, and so counts as the longest extension.
fn write(path: &Path, extension: Duration) -> io::Result<()> {
    if extension.is_zero() {
        return fs::remove_file(path);
    }
    let mut file = File::create(path)?;
    writeln!(file, "{}", milliseconds(extension))?;
    file.sync_all()?;
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::RaftVote;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Moment {
        Moment::default() + seconds * SECOND
    }

    fn campaign() -> VoteRequest<Types> {
        VoteRequest::new(RaftVote::new(9, 2), None)
    }

    #[test]
    fn promise_holds_until_it_expires_or_its_leader_has_no_lease() {
        let promise = ExtendedPromise::default();
        for (term, asked) in [(5, 4), (5, 1), (5, 0), (4, 9)] {
            promise.make(at(0), term, asked * SECOND, SECOND);
        }
        promise.release(4);
        assert!(promise.forbids(at(4), &campaign()) && !promise.forbids(at(5), &campaign()));
        let transfer = VoteRequest { leadership_transfer_from: Some(RaftVote::new_committed(5, 1)), ..campaign() };
        assert!(!promise.forbids(at(4), &transfer));
        promise.make(at(1), 6, Duration::ZERO, SECOND);
        assert!(!promise.forbids(at(1), &campaign()), "a later leader");
        promise.make(at(1), 6, Duration::MAX, SECOND);
        assert!(promise.forbids(at(11), &campaign()) && !promise.forbids(at(12), &campaign()));
        promise.release(6);
        assert!(!promise.forbids(at(1), &campaign()));
    }

    #[test]
    fn only_a_recorded_extension_is_confirmed() {
        let promise = ExtendedPromise::default();
        assert_eq!(promise.0.lock().due_record(at(0)), None, "fast links need no file");
        assert_eq!(promise.make(at(0), 5, 4 * SECOND, SECOND), Duration::ZERO);
        assert_eq!(promise.0.lock().due_record(at(0)), Some(5 * SECOND));
        promise.0.lock().recorded = 5 * SECOND;
        assert_eq!(promise.make(at(0), 5, 7 * SECOND, SECOND), 5 * SECOND);
        assert_eq!(promise.0.lock().due_record(at(8)), Some(Duration::ZERO));
        assert_eq!(promise.make(at(8), 5, SECOND, SECOND), Duration::ZERO, "the file is being removed");
    }

    #[tokio::test]
    async fn promise_outlasts_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let (path, promise, start) = (directory.path().join("FILE"), ExtendedPromise::default(), Moment::now());
        promise.load(path.clone(), SECOND).await;
        assert!(!promise.forbids(start, &campaign()));
        write(&path, 4 * SECOND).unwrap();
        assert_eq!(read(&path), 4 * SECOND);
        promise.load(path.clone(), SECOND).await;
        promise.make(start, 5, Duration::ZERO, SECOND);
        assert!(promise.forbids(start + 4 * SECOND, &campaign()));
        fs::write(&path, "40").unwrap();
        assert_eq!(read(&path), EXTENSION_MAX, "a torn file");
    }
}
