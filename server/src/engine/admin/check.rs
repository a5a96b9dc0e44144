//! The consistency check, which compares the states of all members. The replicated state machines are equal by
//! construction, but a bug, a bad disk or bad memory can break that silently, and reads would then depend on which
//! member responds.
//!
//! ```text
//! leader     proposes a check ──► entry i ──────────────► asks all for the hash after i ──► compares the hashes
//! member     applies entry i, keeps that state (cloning it costs nothing), hashes it in the background
//! ```
//! A member whose state differs from the *reference state* stops, and its data directory is marked, so that no restart
//! serves from it. That destroys the last good copy if the reference is wrong. So a state is the reference only if a
//! quorum of the voters holds it, and more members hold it than any other state, learners included: one voter against
//! one learner proves nothing. The members that keep running are then a quorum. Otherwise no member can tell which
//! state is correct, the leader least of all: the check raises the alarm, and stops no member.
//!
//! A member that has caught up from the leader's snapshot (a *copy*) agrees with the leader even if the leader's state
//! is corrupt. So such a member does not count in favour of the leader's state until a check has found all voters
//! equal. The list of copies (`snapshot_recipients`) is only in the memory of the node that sent the snapshots: a
//! restart loses it, and another leader does not have it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::v1::{self, CheckFinding, command::Command};
use d_engine_proto::{LogIndex, NodeId, Term};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::{Consensus, StartError, StateHash, StopReason, StopRecord};
use crate::engine::write::OnFollower;
use crate::engine::{Deadline, Engine, EngineError, Inner, availability, deadline_exceeded};
use crate::limits::{CHECK_TIMEOUT, STATE_HASH_TIMEOUT};
use crate::metrics::{CheckOutcome, Metrics};
use crate::state_machine::kv::{KvStateMachine, STATE_HASH_KIND, Store};
use crate::work::cooperative_yield;

pub(in crate::engine) struct ConsistencyChecker {
    /// Allows one check at a time, because each member keeps only one hash.
    running: tokio::sync::Mutex<()>,
    /// The divergence that this node found in its last check as the leader.
    alarm: Mutex<Option<Alarm>>,
    consensus: Consensus,
    metrics: Arc<Metrics>,
}

struct Alarm {
    term: Term,
    index: LogIndex,
    text: String,
}

impl ConsistencyChecker {
    pub(in crate::engine) fn new(consensus: Consensus, metrics: Arc<Metrics>) -> Self {
        metrics.create_check_series();
        Self { running: tokio::sync::Mutex::default(), alarm: Mutex::default(), consensus, metrics }
    }

    /// The alarm text of this node's last check; empty if the states were equal, or if a later leader has checked
    /// since.
    pub(in crate::engine) fn divergence_alarm(&self) -> String {
        let (term, last_hashed_index) = (self.consensus.term(), self.consensus.state_hash().map(|state| state.index));
        let alarm = self.alarm.lock();
        // If the term has changed and this node has hashed its state at a later index, a later leader has checked.
        let latest = alarm.as_ref().filter(|alarm| alarm.term == term || last_hashed_index <= Some(alarm.index));
        latest.map(|alarm| alarm.text.clone()).unwrap_or_default()
    }
}

impl Engine {
    /// Runs a consistency check, which compares the states of all members. Only the leader serves this request.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn check(&self, deadline: Deadline) -> Result<v1::CheckResponse, EngineError> {
        cooperative_yield().await;
        self.authorize_admin()?;
        let propose = async {
            let command = Command::StateCheck(v1::StateCheck {});
            let (header, _) = self.propose(command, OnFollower::Redirect, deadline).await?;
            Ok((header, self.inner.kv.with_store(Store::checked).unwrap_or(LogIndex(0))))
        };
        self.inner.consistency_checker.run(Box::pin(propose), deadline).await
    }
}

impl ConsistencyChecker {
    /// Compares the states after the entry that `propose` puts into the log, and tells diverged members to stop.
    /// `propose` returns the header for the response, and the index of that entry.
    pub(super) async fn run(
        &self,
        propose: impl Future<Output = Result<(Option<v1::ResponseHeader>, LogIndex), EngineError>>,
        deadline: Deadline,
    ) -> Result<v1::CheckResponse, EngineError> {
        let waiting_for = "another consistency check to finish";
        let _running =
            tokio::time::timeout_at(deadline, self.running.lock()).await.map_err(|_| deadline_exceeded(waiting_for))?;
        let consensus = &self.consensus;
        let (term, members) = (consensus.term(), consensus.membership());
        let (header, index) = propose.await?;
        // Each member gets this long to apply the entry and hash its state.
        let timeout = STATE_HASH_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let hashes = consensus.state_hashes(index, timeout).await;
        let is_quorum = |holders: &[NodeId]| consensus.is_quorum(holders);
        let result = CheckResult::of(&hashes, consensus.node_id(), &consensus.snapshot_recipients(), is_quorum);
        let different = result.members_with(CheckFinding::Different);
        self.metrics.state_checked(result.outcome(), different.len());
        let response = v1::CheckResponse { header, index: index.get(), members: result.to_member_checks(&hashes) };
        if different.is_empty() {
            *self.alarm.lock() = None;
            let same = result.members_with(CheckFinding::Same);
            if members.voters().all(|voter| same.contains(&voter)) {
                // All voters are equal, so these members no longer count as copies.
                consensus.clear_verified_snapshot_recipients(&same);
            }
            return Ok(response);
        }
        let raise_alarm = |text: String| {
            tracing::error!(index = index.get(), alarm = text, "the consistency check found that the states differ");
            *self.alarm.lock() = Some(Alarm { term, index, text });
        };
        let nodes = different.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let Some(reference) = result.reference else {
            raise_alarm(format!(
                "after log entry {index} the states of nodes {nodes} differed, and no majority agrees on a state, so \
                 no member stops by itself (a member that has just copied the leader's snapshot does not count): \
                 compare the members with a backup and replace those that are wrong, or start any member that is \
                 down and run `d-engine check`"
            ));
            return Ok(response);
        };
        let diverged = format!("after log entry {index} the state of node {nodes} diverged from the cluster's");
        // Hashing takes long. The hashes stay valid under another leader, but this node may have missed membership
        // changes since, and the holders of the reference state may no longer be a quorum. So catch up with the
        // current leader (`confirm_read`), under the same timeout as for hashing. Then check that the membership is
        // unchanged, and that the holders are still a quorum.
        let confirmed = tokio::time::timeout(STATE_HASH_TIMEOUT, consensus.confirm_read()).await;
        let is_current = matches!(confirmed, Ok(Ok(_))) && consensus.membership() == members;
        let is_certain =
            is_current && guard!("check-majority", consensus.is_quorum(&result.members_with(CheckFinding::Same)));
        if !is_certain {
            let text = format!(
                "{diverged}, but the quorum was lost or the members changed during the check, so no member was \
                 stopped: run `d-engine check` again"
            );
            raise_alarm(text.clone());
            return Err(availability::unavailable(consensus, text));
        }
        raise_alarm(format!(
            "{diverged}; a diverged member stops: remove the member, move its data aside and add it again"
        ));
        // If this node has diverged too, it is notified last: once it stops, it cannot notify the other members.
        let (local, others): (Vec<_>, Vec<_>) = different.into_iter().partition(|id| *id == consensus.node_id());
        for id in others.into_iter().chain(local) {
            consensus.tell_diverged(id, reference).await;
        }
        Ok(response)
    }
}

/// The hash of each member's state; `None` if the member did not report one.
type Hashes = BTreeMap<NodeId, Option<StateHash>>;

#[derive(Debug, PartialEq, Eq)]
struct CheckResult {
    /// The reference state; `None` if no majority agrees on a state.
    reference: Option<StateHash>,
    /// If the states differ and there is no reference, every member that contradicts another is `Different`, and none
    /// is `Same`. Clients infer from this whether members stop.
    findings: BTreeMap<NodeId, CheckFinding>,
}

impl CheckResult {
    /// Finds the reference state. `copies` are the members that got their state from the leader's snapshot.
    fn of(hashes: &Hashes, leader: NodeId, copies: &[NodeId], is_quorum: impl Fn(&[NodeId]) -> bool) -> Self {
        let states = || hashes.values().flatten().copied();
        let leader_hash = hashes.get(&leader).copied().flatten();
        let holders = |state: StateHash| -> Vec<NodeId> {
            // A copy counts only for a state that is known to differ from the leader's, so for no state if the leader's
            // hash is unknown.
            let is_independent = |id: &NodeId| {
                guard!("check-copy", !copies.contains(id))
                    || leader_hash.is_some_and(|leader_state| leader_state != state)
            };
            hashes.iter().filter(|(_, hash)| **hash == Some(state)).map(|(id, _)| *id).filter(is_independent).collect()
        };
        // Two hashes contradict each other if they come from the same version of the hash function, and differ.
        let rivals = |state: StateHash| states().filter(move |other| other.contradicts(state));
        let reference = states().find(|state| {
            let agreeing = holders(*state);
            let outnumbers = |rival| holders(rival).len() < agreeing.len();
            guard!("check-majority", is_quorum(&agreeing) && rivals(*state).all(outnumbers))
        });
        let is_different = |state: StateHash| match reference {
            Some(reference) => state.contradicts(reference),
            None => rivals(state).next().is_some(),
        };
        // Without a reference, members that agree with the leader are still `Same` if no two hashes contradict.
        let undisputed = leader_hash.filter(|_| !states().any(&is_different));
        let finding = |hash: Option<StateHash>| match hash {
            Some(state) if is_different(state) => CheckFinding::Different,
            Some(_) if hash == reference.or(undisputed) => CheckFinding::Same,
            _ => CheckFinding::Unknown,
        };
        Self { reference, findings: hashes.iter().map(|(id, hash)| (*id, finding(*hash))).collect() }
    }

    fn members_with(&self, finding: CheckFinding) -> Vec<NodeId> {
        self.findings.iter().filter(|(_, found)| **found == finding).map(|(id, _)| *id).collect()
    }

    fn outcome(&self) -> CheckOutcome {
        let none_differs = self.members_with(CheckFinding::Different).is_empty();
        let none_is_unknown = self.members_with(CheckFinding::Unknown).is_empty();
        match (none_differs, none_is_unknown) {
            (false, _) => CheckOutcome::Different,
            (true, false) => CheckOutcome::Incomplete,
            (true, true) => CheckOutcome::Same,
        }
    }

    fn to_member_checks(&self, hashes: &Hashes) -> Vec<v1::MemberCheck> {
        let member_check = |(id, finding): (&NodeId, &CheckFinding)| {
            let hash = hashes.get(id).copied().flatten().map_or(0, |state| state.hash);
            v1::MemberCheck { node_id: id.get(), finding: *finding as i32, hash }
        };
        self.findings.iter().map(member_check).collect()
    }
}

/// Runs a check at every interval while this node is the leader. Ends with the engine.
pub(in crate::engine) async fn check_periodically(engine: Weak<Inner>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(engine) = engine.upgrade().map(Engine::from_inner) else { return };
        if engine.is_leader()
            && let Err(error) = engine.check(Instant::now() + CHECK_TIMEOUT).await
        {
            tracing::debug!(%error, "the consistency check did not complete");
        }
    }
}

/// Hashes the state that each consistency check has captured. If several states are waiting, only the latest is hashed.
pub(in crate::engine) async fn hash_states(kv: Arc<KvStateMachine>, consensus: Consensus) {
    loop {
        let (index, store) = kv.next_check().await;
        let hash = crate::work::spawn_blocking(move || store.hash()).await;
        match hash {
            Ok(hash) => consensus.publish_state_hash(StateHash { index, kind: STATE_HASH_KIND, hash }),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Stops this node once the leader reports that its state has diverged.
pub(in crate::engine) async fn stop_if_diverged(consensus: Consensus, directory: Option<PathBuf>) {
    let mut divergence = consensus.state_mismatch();
    let Ok(reference) = divergence.wait_for(Option::is_some).await.map(|reference| *reference) else { return };
    let (Some(reference), Some(local)) = (reference, consensus.state_hash()) else { return };
    let failure = StartError::Diverged { index: local.index, ours: local.hash, right: reference.hash };
    // The record in the data directory keeps this member from starting again.
    if let Some(directory) = directory {
        StopRecord { directory, ..consensus.stop_record().clone() }
            .save(StopReason::Diverged(failure.to_string()))
            .await;
    }
    consensus.fatal_error().fail(failure);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the members' states. `states` has one character for each member: equal letters are equal hashes, a
    /// capital letter comes from another version of the hash function, and `-` is no response. The first member is the
    /// leader, the first `voters` members are voters, and the rest are learners. Returns whether there is a reference
    /// state, and each member's finding: `=` for the same, `!` for different, and `?` for unknown.
    fn classify(states: &str, voters: u32) -> (bool, String) {
        classify_with_copies(states, voters, &[])
    }

    /// As `classify`. The members in `copies` got their state from the leader's snapshot.
    fn classify_with_copies(states: &str, voters: u32, copies: &[NodeId]) -> (bool, String) {
        let hash =
            |state: char| StateHash { index: LogIndex(9), kind: state.is_uppercase().into(), hash: state.into() };
        let hashes = (1..).map(NodeId).zip(states.chars().map(|state| (state != '-').then(|| hash(state)))).collect();
        let is_quorum = |ids: &[NodeId]| 2 * ids.iter().filter(|id| id.get() <= voters).count() > voters as usize;
        let result = CheckResult::of(&hashes, NodeId(1), copies, is_quorum);
        let sign = |finding: &CheckFinding| match finding {
            CheckFinding::Same => '=',
            CheckFinding::Different => '!',
            _ => '?',
        };
        (result.reference.is_some(), result.findings.values().map(sign).collect())
    }

    #[test]
    fn reference_state_needs_a_quorum_and_a_strict_plurality() {
        for (states, voters, findings) in [
            ("a", 1, "="),
            ("aaa", 3, "==="),
            ("aa-", 3, "==?"),
            ("aba", 3, "=!="),
            ("abb", 3, "!=="),
            ("-bb", 3, "?=="),
            ("abbb-", 5, "!===?"),
            ("abccc", 5, "!!==="),
            ("aab", 1, "==!"),
            ("aabc", 2, "==!!"),
            ("aa-b", 3, "==?!"),
            ("aAa", 3, "=?="),
        ] {
            assert_eq!(classify(states, voters), (true, findings.to_owned()), "{states} with {voters} voters");
        }
    }

    #[test]
    fn member_restored_from_leader_snapshot_cannot_confirm_leader_state() {
        for (states, voters, has_reference, findings) in [
            ("aba", 3, false, "!!!"),
            ("-ba", 3, false, "?!!"),
            ("a-a", 3, false, "=?="),
            ("aaa", 3, true, "==="),
            ("aab", 3, true, "==!"),
            ("abb", 3, true, "!=="),
            ("abaaa", 5, true, "=!==="),
        ] {
            assert_eq!(
                classify_with_copies(states, voters, &[NodeId(3)]),
                (has_reference, findings.to_owned()),
                "{states}"
            );
        }
    }

    #[test]
    fn no_reference_state_without_a_quorum_and_a_strict_plurality() {
        for (states, voters, findings) in [
            ("ab", 2, "!!"),
            ("ab-", 3, "!!?"),
            ("-ab", 3, "?!!"),
            ("abc", 3, "!!!"),
            ("aabb", 4, "!!!!"),
            ("aab-", 4, "!!!?"),
            ("aab--", 5, "!!!??"),
            // Learners do not count towards a quorum, but they do count towards the plurality.
            ("abaa", 2, "!!!!"),
            ("ab", 1, "!!"),
            ("abb", 1, "!!!"),
            ("aabb", 3, "!!!!"),
            // Hashes from different versions of the hash function are not comparable.
            ("Aab", 3, "?!!"),
            ("aA-", 3, "=??"),
            ("a--", 3, "=??"),
            ("-a-", 3, "???"),
        ] {
            assert_eq!(classify(states, voters), (false, findings.to_owned()), "{states} with {voters} voters");
        }
    }
}
