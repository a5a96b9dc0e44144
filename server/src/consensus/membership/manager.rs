//! Runs membership changes: those that are requested, and those that a leader makes automatically.
//!
//! There is one task per node. It makes one change at a time, and only while its node leads. A change in progress
//! continues even if its caller stops waiting. Without a request, the task
//!
//! - finishes a change that an earlier leader left in joint consensus, and steps down if this node is not a voter,
//! - records the new addresses of members that have moved (`docs/internals/clones-and-moves.md`),
//! - adds empty nodes that ask to join, and promotes promotable learners that have caught up,
//! - replaces a member that has lost its data, when its successor requests it.
//!
//! A node ID may be reused with another data directory, since a node campaigns only while the membership in its log has
//! its own incarnation. Without that rule:
//! ```text
//! The log has the memberships {3}, {1,2,3}, {1,2}, {1,2,3'}. 3' is node 3 with a new disk, and replays that log.
//! If 3' is partitioned after {3}, it leads as the "only voter", and commits entries concurrently with the real leader.
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, reached};
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::Instant;

use super::announcement::{Announcement, is_unstarted_member_at, member_with_addresses};
use super::bootstrap::{Bootstrap, membership_records_addresses};
use super::preconditions::{check_caught_up, may_change_voters};
use super::replacement::ReplacementQueue;
use super::request::{ChangeError, ChangeRequest};
use crate::consensus::cluster::ClusterView;
use crate::consensus::election::{DiskRollbackTracker, Failover, Leadership, LeadershipTransfer};
use crate::consensus::failure::FatalError;
use crate::consensus::log::Raft;
use crate::consensus::peers::Peers;
use crate::consensus::requests::Forwarding;
use crate::consensus::types::{Member, watch_server_state};
use crate::limits::{LogRateLimit, MEMBER_CHANGES_WAITING_MAX};
use crate::metrics::{ChangeOutcome, Metrics};
use crate::state_machine::StateMachine;

/// How often a leader checks for automatic changes. After a failure, it waits five times as long.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

const CHANGE_TASK_NAME: &str = "a membership change";

type QueuedChange = (ChangeRequest, bool, oneshot::Sender<Result<(), ChangeError>>);

pub(crate) struct MembershipManager {
    changes: mpsc::Sender<QueuedChange>,
    announcements: mpsc::Sender<Announcement>,
    /// Held during each change, and while the state machine's version is raised. So the version cannot change while a
    /// new member is checked against it, and the members cannot change while a new version is checked against them.
    pub(crate) change_lock: Arc<Mutex<()>>,
}

impl MembershipManager {
    pub(crate) async fn change(&self, change: ChangeRequest, force: bool) -> Result<(), ChangeError> {
        let (result_tx, result_rx) = oneshot::channel();
        self.changes.try_send((change, force, result_tx)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ChangeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ChangeError::NotLeader,
        })?;
        result_rx.await.unwrap_or_else(|_| Err(ChangeError::Interrupted { reason: "the node is shutting down".into() }))
    }

    /// Queues a node's announcement. If the queue is full, the node will repeat it.
    pub(crate) fn queue_announcement(&self, announcement: Announcement) {
        let _ = self.announcements.try_send(announcement);
    }
}

#[derive(Clone)]
pub(crate) struct MembershipTask {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) bootstraps_alone: bool,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) rollback: Arc<DiskRollbackTracker>,
    pub(crate) transfer: LeadershipTransfer,
    /// Provides the cluster's feature level, which a new member must support.
    pub(crate) forwarding: Arc<Forwarding>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) metrics: Arc<Metrics>,
}

enum Action {
    StepDown,
    RetryTransfer,
    LeaveJoint,
    /// Record a member's new addresses, or the incarnation of a member that has started for the first time.
    UpdateAddresses(u32, Member),
    /// As `UpdateAddresses`, but also demotes the voter to a learner, because the process at the new address may be a
    /// clone.
    MoveVoter(u32, Member),
    Add(Member, u32),
    Promote(u32),
    /// Decide whether the announced node replaces a member. The duration is how long the leader has led.
    ConsiderReplacement(Announcement, Duration),
}

impl MembershipTask {
    pub(crate) fn start(self, fatal_error: &FatalError) -> MembershipManager {
        let (changes, requests) = mpsc::channel(MEMBER_CHANGES_WAITING_MAX);
        let (announcements, incoming_announcements) = mpsc::channel(MEMBER_CHANGES_WAITING_MAX);
        tokio::spawn(fatal_error.guard("membership monitoring", self.clone().follow_membership()));
        tokio::spawn(fatal_error.guard("self-replacement monitoring", self.clone().count_replacements()));
        let change_lock = Arc::new(Mutex::new(()));
        tokio::spawn(fatal_error.guard(
            "the membership manager",
            self.run(requests, incoming_announcements, change_lock.clone(), fatal_error.clone()),
        ));
        MembershipManager { changes, announcements, change_lock }
    }

    /// Watches the membership, to drop the state of former peers and to decide whether this node may campaign.
    async fn follow_membership(self) {
        let mut raft_state = watch_server_state(&self.raft);
        let mut known_members = BTreeMap::new();
        let local = &self.bootstrap.local;
        let mut clone_check_passed = self.bootstrap.clone_check_passed.subscribe();
        let mut rollback = self.rollback.subscribe();
        loop {
            let membership = raft_state.borrow_watched().membership_config.clone();
            let members: BTreeMap<u32, Member> = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
            let own = members.get(&local.node_id).filter(|member| member.incarnation == local.incarnation);
            // If this node runs at another address than its log records, another process may be running on a copy of
            // its data. So this node counts as the member only once it has checked for such a process, and found none.
            let is_member = own.is_some_and(|own| {
                self.bootstrap.is_own_peer_address(&own.peer_address) || *clone_check_passed.borrow()
            });
            if members != known_members {
                if self.bootstraps_alone && members.len() > 1 && known_members.len() <= 1 {
                    tracing::warn!(
                        "this node has other members, but its configuration lists only itself, so it would start a \
                         second, empty cluster if it lost its data: set cluster.initial_cluster_state = \"existing\" \
                         (--initial-cluster-state existing)"
                    );
                }
                self.peers.retain_members(&members);
                known_members = members;
            }
            let promise_time_left = self.leadership.vote_promise.remaining_from_before_restart();
            // The permission to campaign is revoked if the entry that made this node a member is truncated. That is
            // early enough: this node has just heard from the leader that truncates the entry, so no campaign is due.
            let may_campaign =
                is_member && promise_time_left.is_zero() && guard!("rollback-campaign", self.rollback.has_caught_up());
            self.failover.set_may_campaign(&self.raft, may_campaign);
            tokio::select! {
                changed = WatchReceiver::changed(&mut raft_state) => if changed.is_err() {
                    return;
                },
                _ = clone_check_passed.changed() => {}
                _ = rollback.changed() => {}
                () = tokio::time::sleep(promise_time_left), if !promise_time_left.is_zero() => {}
            }
        }
    }

    async fn run(
        self,
        mut requests: mpsc::Receiver<QueuedChange>,
        mut incoming_announcements: mpsc::Receiver<Announcement>,
        change_lock: Arc<Mutex<()>>,
        fatal_error: FatalError,
    ) {
        let mut raft_state = watch_server_state(&self.raft);
        let mut check_timer = tokio::time::interval(CHECK_INTERVAL);
        check_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut verified: VecDeque<Announcement> = VecDeque::new();
        // The queued announcements were checked against at least this version of the state machine.
        let mut checked_version = 0;
        let mut successors = ReplacementQueue::default();
        let announcement_warning = LogRateLimit::default();
        // The task of the current change. It returns false if the next automatic change should back off.
        let mut in_progress: Option<tokio::task::JoinHandle<bool>> = None;
        let mut backoff_until = Instant::now();
        loop {
            let idle = in_progress.is_none();
            let finished = async {
                match &mut in_progress {
                    Some(task) => task.await.unwrap_or(false),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                succeeded = finished => {
                    in_progress = None;
                    if !succeeded {
                        backoff_until = Instant::now() + 5 * CHECK_INTERVAL;
                    }
                }
                Some((change, force, result_tx)) = requests.recv(), if idle => {
                    let (membership_task, change_lock) = (self.clone(), change_lock.clone());
                    in_progress = Some(tokio::spawn(fatal_error.guard(CHANGE_TASK_NAME, async move {
                        let _change_lock = change_lock.lock().await;
                        let changed = membership_task.change_with_retry(&change, force).await;
                        membership_task.record_change_metric(change.metric_label(), &changed);
                        let _ = result_tx.send(changed);
                        true
                    })));
                }
                Some(announcement) = incoming_announcements.recv() => {
                    // A member's ID with another incarnation may be a successor. The leader asks that node later
                    // whether it requests a replacement.
                    if self.may_request_replacement(&announcement) {
                        successors.push(announcement);
                    } else if let Some(accepted) = self.verify_announcement(announcement, &announcement_warning).await
                        && verified.len() < MEMBER_CHANGES_WAITING_MAX
                    {
                        verified.push_back(accepted);
                    }
                }
                _ = check_timer.tick() => {}
                changed = WatchReceiver::changed(&mut raft_state) => if changed.is_err() {
                    return;
                },
            }
            if in_progress.is_none()
                && Instant::now() >= backoff_until
                && let Ok(change_lock) = change_lock.clone().try_lock_owned()
            {
                let version = self.state_machine.machine_versions().agreed;
                if std::mem::replace(&mut checked_version, version) != version {
                    // The queued nodes may not support the new version. They will announce themselves again.
                    verified.clear();
                }
                let Some(view) = self.leader_view().await else {
                    verified.clear();
                    continue;
                };
                // Replacements come last, because a rejected replacement is requested again and again.
                let action = self.next_action(&view, &mut verified).or_else(|| {
                    let next = requests.is_empty().then(|| successors.pop(view.vote)).flatten();
                    next.map(|(node, led_for)| Action::ConsiderReplacement(node, led_for))
                });
                if let Some(action) = action {
                    let membership_task = self.clone();
                    let performing = async move {
                        let _change_lock = change_lock;
                        membership_task.perform(action, view).await
                    };
                    in_progress = Some(tokio::spawn(fatal_error.guard(CHANGE_TASK_NAME, performing)));
                }
            }
        }
    }

    /// `None` unless this node leads.
    pub(super) async fn leader_view(&self) -> Option<ClusterView> {
        ClusterView::read_exact(&self.raft, &self.peers.table).await.filter(|view| view.leads)
    }

    /// This node's record with its actual addresses, if the membership records others.
    pub(super) fn unrecorded_own_move(&self, view: &ClusterView) -> Option<Member> {
        let (member, addresses) = view.members.get(&view.me).zip(self.bootstrap.addresses())?;
        (!membership_records_addresses(member, &addresses)).then(|| member_with_addresses(member, addresses))
    }

    /// The most urgent action.
    fn next_action(&self, view: &ClusterView, verified: &mut VecDeque<Announcement>) -> Option<Action> {
        let me = self.bootstrap.local.node_id;
        if self.leadership.transfer_has_failed(view.term) {
            reached!("transfer/retried");
            return Some(Action::RetryTransfer);
        }
        if !view.is_membership_committed {
            return None;
        }
        if !view.voters().contains(&me) {
            reached!("membership/leader-without-vote");
            return Some(Action::StepDown);
        }
        let own_move = self.unrecorded_own_move(view);
        if view.is_joint() && may_change_voters(own_move.is_some()) {
            reached!("membership/inherited-joint");
            return Some(Action::LeaveJoint);
        }
        if let Some(member) = own_move {
            return Some(Action::UpdateAddresses(me, member));
        }
        while let Some(Announcement { id, incarnation, addresses, joins_as_voter }) = verified.pop_front() {
            match (view.members.get(&id), joins_as_voter) {
                (Some(member), _)
                    if member.incarnation == incarnation && !membership_records_addresses(member, &addresses) =>
                {
                    let is_at_recorded_address = member.peer_address == addresses.peer;
                    // The member keeps its role if its peer address is unchanged, if it is only a learner, or if this
                    // node can trust the new address on its own, as when its configuration lists that address.
                    let keeps_role = is_at_recorded_address
                        || !view.voters().contains(&id)
                        || self.peers.addresses.current().may_accept_move_alone(
                            from_ref(view.voters()),
                            id,
                            &addresses.peer,
                        );
                    let member = member_with_addresses(member, addresses);
                    return Some(if keeps_role {
                        Action::UpdateAddresses(id, member)
                    } else {
                        Action::MoveVoter(id, member)
                    });
                }
                (Some(member), _) if is_unstarted_member_at(member, &addresses) => {
                    let member = Member { incarnation, ..member_with_addresses(member, addresses) };
                    return Some(Action::UpdateAddresses(id, member));
                }
                (None, Some(promotable)) => {
                    reached!("membership/node-asks-to-join");
                    let member = Member { incarnation, promotable, ..Member::default() };
                    return Some(Action::Add(member_with_addresses(&member, addresses), id));
                }
                _ => {}
            }
        }
        let learners = view.members.iter().filter(|(id, member)| member.promotable && !view.voters().contains(id));
        let ready = learners.filter(|(id, _)| check_caught_up(view, **id).is_ok());
        // Learners whose address an operator has changed, and that still report the old one, come last.
        ready.min_by_key(|(_, member)| member.moved_from().is_some()).map(|(id, _)| Action::Promote(*id))
    }

    async fn perform(&self, action: Action, view: ClusterView) -> bool {
        let (metric_label, result) = match action {
            Action::RetryTransfer => return self.transfer.retry_or_step_down(view.vote).await,
            Action::ConsiderReplacement(node, led_for) => return self.consider_replacement(&view, node, led_for).await,
            Action::StepDown => {
                tracing::info!("the leader is no longer a voter: transferring leadership");
                let any_voter = None;
                let transferred = self.transfer.run(any_voter).await.is_ok();
                // If the transfer failed, `refresh_server_state` makes this node step down anyway. That is skipped in a
                // joint configuration, where this node still has a vote, and the others may need it.
                if !transferred && !view.is_joint() {
                    let _ = self.raft.trigger().refresh_server_state(Some(view.vote), view.membership_log_id).await;
                }
                return transferred;
            }
            Action::LeaveJoint => {
                tracing::info!("finishing the membership change that an earlier leader began");
                // An empty change only makes openraft leave joint consensus.
                ("finish", self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::new())).await)
            }
            Action::UpdateAddresses(id, member) if !self.may_record_address(&view, id, &member.peer_address).await => {
                return false;
            }
            Action::UpdateAddresses(id, member) => {
                tracing::info!(
                    node = id,
                    peer = member.peer_address,
                    client = member.client_address,
                    "a member has new addresses"
                );
                let mut moved = self.records_for_cluster_move(&view).await;
                moved.insert(id, member);
                ("move", self.commit_change(ChangeMembers::SetNodes(moved)).await)
            }
            Action::MoveVoter(id, member) => ("move", self.move_voter(&view, id, member).await),
            Action::Add(member, id) => ("add", self.add_learner(id, member).await),
            // The match index may stem from an earlier process with this ID, so the learner has to confirm by a hello.
            Action::Promote(id) if !self.runs_at_recorded_address(&view, id).await => return false,
            Action::Promote(id) => {
                let force = false;
                ("promote", self.promote(&view, id, force).await)
            }
        };
        self.record_change_metric(metric_label, &result);
        if let Err(error) = &result {
            tracing::warn!(change = metric_label, %error, "a membership change failed; the leader will retry it");
        }
        result.is_ok()
    }

    fn record_change_metric(&self, metric_label: &'static str, result: &Result<(), ChangeError>) {
        let outcome = match result {
            Ok(()) => ChangeOutcome::Done,
            // Another node has to make the change, and counts it in its own metrics.
            Err(ChangeError::NotLeader) => return,
            Err(ChangeError::Interrupted { .. }) => ChangeOutcome::Interrupted,
            Err(_) => ChangeOutcome::Refused,
        };
        self.metrics.membership_change(metric_label, outcome);
    }
}
