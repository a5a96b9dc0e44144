//! A leader checks the voters that have a higher priority than itself, and transfers leadership to one of them.
//!
//! `election::preference` decides. While no voter has a higher priority, this task sleeps and sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_common::reached;
use futures_util::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::network::Peers;
use crate::clock::Moment;
use crate::consensus::election::{
    Candidate, Ineligible, MANUAL_TRANSFER_HOLD, Preference, Ranking, Requirements, Transfer, TransferError,
    responsive_members,
};
use crate::consensus::types::{LogId, Member, server_state};

/// The shortest time between two checks.
const ROUND: Duration = Duration::from_secs(1);

/// The cluster as a leader sees it that has a voter of higher priority.
struct View {
    /// The delay starts over when either changes.
    term_and_membership: (u64, Option<LogId>),
    is_membership_changing: bool,
    last_index: u64,
    committed_index: u64,
    /// The voters that respond to heartbeats, with how many entries each lacks.
    responsive: BTreeMap<u32, u64>,
    /// The voters of higher priority.
    preferred: BTreeMap<u32, Member>,
}

/// The task that moves leadership to the highest priority.
pub(crate) struct PriorityTransfer {
    pub(crate) peers: Peers,
    pub(crate) transfer: Transfer,
}

impl PriorityTransfer {
    /// Runs until openraft stops.
    pub(crate) async fn run(self) {
        let (mut node, mut ranking) = (server_state(&self.transfer.raft), self.peers.priorities.subscribe());
        let (mut preference, mut term_and_membership) = (Preference::default(), None);
        let (mut logged, mut logged_hold) = (BTreeMap::new(), None);
        while self.transfer.raft.metrics().borrow_watched().running_state.is_ok() {
            let Some(view) = self.view() else {
                term_and_membership = None;
                let has_priorities = *ranking.borrow() != Ranking::default();
                tokio::select! {
                    // openraft reports a new role before the metrics that `view` reads.
                    () = tokio::time::sleep(ROUND), if has_priorities => {}
                    changed = WatchReceiver::changed(&mut node) => if changed.is_err() {
                        return;
                    },
                    // Its sender lives as long as this task.
                    _ = ranking.changed() => {}
                }
                continue;
            };
            if term_and_membership.replace(view.term_and_membership) != Some(view.term_and_membership) {
                preference.start_over();
                logged.clear();
            }
            let (term, next_check) = (view.term_and_membership.0, tokio::time::Instant::now() + ROUND);
            if !self.peers.priorities.is_chosen(term, Moment::now()) {
                self.check(&view, &mut preference, &mut logged).await;
            } else {
                preference.start_over();
                if logged_hold.replace(term) != Some(term) {
                    tracing::info!(
                        "leader priorities are ignored for {MANUAL_TRANSFER_HOLD:?} after a manual leadership transfer"
                    );
                }
            }
            tokio::time::sleep_until(next_check).await;
        }
    }

    /// Checks the preferred voters once, and transfers leadership if that is due. `logged` has why each of them was
    /// ineligible in the previous check.
    async fn check(&self, before: &View, preference: &mut Preference, logged: &mut BTreeMap<u32, Ineligible>) {
        let slow_store_time = self.transfer.slow_store_time();
        tokio::time::sleep(self.transfer.timings.election_min + slow_store_time.unwrap_or_default()).await;
        let Some(view) = self.view() else { return };
        let asked = view.preferred.iter().map(|(id, member)| self.ask(&view, *id, member));
        let mut candidates = join_all(asked).await;
        // A response may have brought a new priority.
        let Some(view) = self.view().filter(|view| view.term_and_membership == before.term_and_membership) else {
            return;
        };
        candidates.retain(|candidate| view.preferred.contains_key(&candidate.id));
        let required = Requirements {
            last_index: before.last_index,
            committed_index: before.committed_index,
            voters: view.responsive.keys().copied().collect(),
            allows_slow_disk: slow_store_time.is_some(),
        };
        let decision = preference.decide(Moment::now(), &required, &candidates);
        for (id, reason) in decision.ineligible.iter().filter(|(id, reason)| logged.get(id) != Some(reason)) {
            tracing::info!(
                reason = reason.to_string(),
                "member {id} has a higher leader priority, but cannot lead yet"
            );
        }
        *logged = decision.ineligible;
        // Without a lease, this leader has no quorum or is transferring leadership already.
        let may_transfer = self.transfer.leadership.lease_is_valid()
            && !view.is_membership_changing
            && !self.peers.priorities.is_chosen(view.term_and_membership.0, Moment::now());
        if let Some(successor) = decision.successor.filter(|_| may_transfer) {
            self.transfer_to(successor, preference).await;
        }
    }

    async fn ask(&self, view: &View, id: u32, member: &Member) -> Candidate {
        let hello = self.peers.hello(id, &self.peers.address_of(id, member), Vec::new(), None).await.ok();
        let hello = hello.filter(|hello| (hello.node_id, hello.incarnation) == (id, member.incarnation));
        let Some(hello) = hello else {
            return Candidate { id, process: 0, report: Default::default(), log: None };
        };
        self.peers.priorities.note_response(id, hello.candidacy.as_ref());
        let log = view.responsive.get(&id).map(|behind| (view.last_index.saturating_sub(*behind), *behind));
        Candidate { id, process: hello.process, report: hello.candidacy.unwrap_or_default(), log }
    }

    async fn transfer_to(&self, successor: u32, preference: &mut Preference) {
        let priorities = &self.peers.priorities;
        let (priority, own_priority) = (priorities.of(successor), priorities.of(self.peers.local.node_id));
        reached!("transfer/priority");
        tracing::info!(priority, own_priority, "member {successor} has a higher leader priority and is ready to lead");
        match self.transfer.run(Some(successor)).await {
            Ok(leader) if leader.leader_id == successor => self.transfer.metrics.priority_transfer(true),
            Ok(_) | Err(TransferError::NotTaken { .. }) => {
                reached!("transfer/priority-failed");
                tracing::warn!("member {successor} did not take over leadership despite its higher leader priority");
                self.transfer.metrics.priority_transfer(false);
            }
            // The transfer has not begun, so no write was paused.
            Err(_) => return preference.start_over(),
        }
        preference.note_transfer(Moment::now(), successor);
    }

    /// `None` unless this node leads and a voter has a higher priority.
    fn view(&self) -> Option<View> {
        let ranking = self.peers.priorities.ranking();
        let metrics = self.transfer.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let voters: BTreeSet<u32> = membership.voter_ids().collect();
        let is_preferred = |id: u32| voters.contains(&id) && ranking.of(id) > ranking.of(metrics.id);
        let preferred: BTreeMap<u32, Member> =
            membership.nodes().filter(|(id, _)| is_preferred(**id)).map(|(id, member)| (*id, member.clone())).collect();
        if metrics.state != ServerState::Leader || preferred.is_empty() {
            return None;
        }
        let mut responsive = responsive_members(&metrics, self.transfer.timings.liveness_timeout()).unwrap_or_default();
        responsive.retain(|id, _| voters.contains(id));
        Some(View {
            term_and_membership: (metrics.current_term, *membership.log_id()),
            is_membership_changing: membership.membership().get_joint_config().len() > 1
                || membership.log_id() != metrics.committed_membership_config.log_id(),
            last_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.as_ref().map_or(0, |id| id.index()),
            responsive,
            preferred,
        })
    }
}
