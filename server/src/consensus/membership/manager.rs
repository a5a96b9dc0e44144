//! Changes of the membership: those that are asked for, and those a leader makes by itself.
//!
//! One task per node. It makes one change at a time, and only while its node leads; a change under way goes on if its
//! caller gives up. By itself, the task
//!
//! - finishes a change that an earlier leader left half done (joint consensus), and steps down if this node has no
//!   vote,
//! - records the new addresses of members that have moved, and adds fresh nodes that ask for it; a voter that has moved
//!   is a learner until it has caught up (`identity` says why),
//! - promotes learners that are to become voters and have caught up,
//! - replaces a member whose empty successor asks for it (`replacement`).
//!
//! An id may be used again with another data directory, since a node campaigns only while the membership in its log
//! names its own incarnation. Without this:
//! ```text
//! members {3} ── {1,2,3} ── {1,2} ── {1,2,3'}      3' has lost the disk of 3, and replays this log from the beginning
//!            ╰─ 3' is cut off here: "I am the only voter", leads and acknowledges, beside the leader of {1,2}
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

use super::bootstrap::{Bootstrap, is_at};
use super::introduction::{Introduction, is_waiting_for, with_addresses};
use super::replacement::Requests;
use super::request::{ChangeError, Job};
use super::view::View;
use crate::consensus::election::{Leadership, SetBack, Transfer, UnresponsiveMembers};
use crate::consensus::failure::Poison;
use crate::consensus::log::Raft;
use crate::consensus::peers::{Peers, RepeatedWarning};
use crate::consensus::requests::Forwarding;
use crate::consensus::types::{Member, server_state};
use crate::limits::MEMBER_CHANGES_WAITING_MAX;
use crate::metrics::{ChangeOutcome, Metrics};
use crate::state_machine::StateMachine;

/// How often a leader looks for something to do by itself. After a failure it waits five times as long.
const ROUND: Duration = Duration::from_millis(200);

/// The name of the task that makes one change.
const CHANGE: &str = "a membership change";

/// A change, whether it is forced, and who waits for its result.
type ChangeRequest = (Job, bool, oneshot::Sender<Result<(), ChangeError>>);

/// A node's membership manager, as its other parts see it.
pub(crate) struct MembershipManager {
    changes: mpsc::Sender<ChangeRequest>,
    introductions: mpsc::Sender<Introduction>,
    /// Locked during each change, and while the machine's version is raised. So a new member is checked against a version
    /// that stays, and a new version against members that stay.
    pub(crate) turn: Arc<Mutex<()>>,
}

impl MembershipManager {
    /// Makes a change, which goes on even if this future is dropped.
    pub(crate) async fn change(&self, change: Job, force: bool) -> Result<(), ChangeError> {
        let (answer, answered) = oneshot::channel();
        self.changes.try_send((change, force, answer)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ChangeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ChangeError::NotLeader,
        })?;
        answered.await.unwrap_or_else(|_| Err(ChangeError::Interrupted { reason: "the node is shutting down".into() }))
    }

    /// Takes note of a node that said hello. If there is no room for that, the node will say it again.
    pub(crate) fn introduce(&self, introduction: Introduction) {
        let _ = self.introductions.try_send(introduction);
    }
}

/// The task that changes the membership.
#[derive(Clone)]
pub(crate) struct MembershipTask {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) set_back: Arc<SetBack>,
    pub(crate) transfer: Transfer,
    pub(crate) forwarding: Arc<Forwarding>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) metrics: Arc<Metrics>,
}

/// What a leader does by itself.
enum Action {
    StepDown,
    RetryTransfer,
    LeaveJoint,
    UpdateAddresses(u32, Member),
    /// As `UpdateAddresses`, for a voter whose peers do not all know yet that it has moved.
    Move(u32, Member),
    Add(Member, u32),
    Promote(u32),
    /// With the time for which this node has led.
    ConsiderReplacement(Introduction, Duration),
}

impl MembershipTask {
    pub(crate) fn start(self, poison: &Poison) -> MembershipManager {
        let (changes, requests) = mpsc::channel(MEMBER_CHANGES_WAITING_MAX);
        let (introductions, introduced) = mpsc::channel(MEMBER_CHANGES_WAITING_MAX);
        tokio::spawn(poison.guard("membership monitoring", self.clone().follow_membership()));
        tokio::spawn(poison.guard("self-replacement monitoring", self.clone().count_replacements()));
        let turn = Arc::new(Mutex::new(()));
        tokio::spawn(
            poison.guard("the membership manager", self.run(requests, introduced, turn.clone(), poison.clone())),
        );
        MembershipManager { changes, introductions, turn }
    }

    /// Follows the membership: which peers to forget, and whether this node may campaign.
    async fn follow_membership(self) {
        let mut metrics = server_state(&self.raft);
        let mut known = BTreeMap::new();
        let local = &self.bootstrap.local;
        let mut is_only_process = self.bootstrap.is_only_process.subscribe();
        let mut set_back = self.set_back.follow();
        loop {
            let membership = metrics.borrow_watched().membership_config.clone();
            let members: BTreeMap<u32, Member> = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
            let own = members.get(&local.node_id).filter(|member| member.incarnation == local.incarnation);
            let is_member = own.is_some_and(|own| self.bootstrap.is_at(&own.peer_address) || *is_only_process.borrow());
            if members != known {
                self.peers.keep_only(&members);
                known = members;
            }
            let promised = self.leadership.promise.inherited();
            // Revoked if the entry that named this node is truncated. That is in time: the leader that truncates it was
            // heard just now, so no campaign is due.
            let may_campaign = is_member && promised.is_zero() && guard!("rollback-campaign", self.set_back.is_over());
            self.peers.failover.allow(&self.raft, may_campaign);
            tokio::select! {
                changed = WatchReceiver::changed(&mut metrics) => if changed.is_err() {
                    return;
                },
                // Their other ends live as long as this task.
                _ = is_only_process.changed() => {}
                _ = set_back.changed() => {}
                () = tokio::time::sleep(promised), if !promised.is_zero() => {}
            }
        }
    }

    async fn run(
        self,
        mut requests: mpsc::Receiver<ChangeRequest>,
        mut introduced: mpsc::Receiver<Introduction>,
        turn: Arc<Mutex<()>>,
        poison: Poison,
    ) {
        let mut ended = server_state(&self.raft);
        let mut round = tokio::time::interval(ROUND);
        round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut arrivals: VecDeque<Introduction> = VecDeque::new();
        // The version of the machine against which the arrivals were checked, at least.
        let mut checked_version = 0;
        let mut successors = Requests::default();
        let mut unresponsive = UnresponsiveMembers::default();
        let unreachable_warning = RepeatedWarning::default();
        let mut under_way: Option<tokio::task::JoinHandle<bool>> = None;
        let mut rest_until = Instant::now();
        loop {
            let idle = under_way.is_none();
            let finished = async {
                match &mut under_way {
                    // Its guard has made a panic the node's failure.
                    Some(task) => task.await.unwrap_or(false),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                well = finished => {
                    under_way = None;
                    if !well {
                        rest_until = Instant::now() + 5 * ROUND;
                    }
                }
                Some((change, force, answer)) = requests.recv(), if idle => {
                    let (membership_task, turn) = (self.clone(), turn.clone());
                    under_way = Some(tokio::spawn(poison.guard(CHANGE, async move {
                        let _turn = turn.lock().await;
                        let changed = membership_task.change_with_retry(&change, force).await;
                        membership_task.count(change.name(), &changed);
                        // The caller may have given up.
                        let _ = answer.send(changed);
                        true
                    })));
                }
                Some(introduction) = introduced.recv() => {
                    if self.may_be_successor(&introduction) {
                        successors.push(introduction);
                    } else if let Some(arrival) = self.accept_introduction(introduction, &unreachable_warning).await
                        && arrivals.len() < MEMBER_CHANGES_WAITING_MAX
                    {
                        arrivals.push_back(arrival);
                    }
                }
                _ = round.tick() => self.log_unresponsive(&mut unresponsive),
                changed = WatchReceiver::changed(&mut ended) => if changed.is_err() {
                    return;
                },
            }
            if under_way.is_none()
                && Instant::now() >= rest_until
                && let Ok(turn) = turn.clone().try_lock_owned()
            {
                let version = self.state_machine.machine_versions().agreed;
                if std::mem::replace(&mut checked_version, version) != version {
                    // They introduce themselves again.
                    arrivals.clear();
                }
                let Some(view) = self.view().await else {
                    arrivals.clear();
                    continue;
                };
                // Replacements come last: a rejected one is requested again and again.
                let action = self.next_action(&view, &mut arrivals).or_else(|| {
                    let next = requests.is_empty().then(|| successors.pop(view.vote)).flatten();
                    next.map(|(node, led_for)| Action::ConsiderReplacement(node, led_for))
                });
                if let Some(action) = action {
                    let membership_task = self.clone();
                    let performing = async move {
                        let _turn = turn;
                        membership_task.perform(action, view).await
                    };
                    under_way = Some(tokio::spawn(poison.guard(CHANGE, performing)));
                }
            }
        }
    }

    /// Logs which members stop answering this node while it leads, and which answer again.
    fn log_unresponsive(&self, unresponsive: &mut UnresponsiveMembers) {
        let changes = unresponsive.changes(&self.raft.metrics().borrow_watched(), &self.transfer.latency);
        for (id, answers) in changes {
            let member = self.raft.metrics().borrow_watched().membership_config.membership().get_node(&id).cloned();
            let address = member.map(|member| self.peers.address_of(id, &member));
            let address = address.as_deref().filter(|address| !address.is_empty()).unwrap_or("an unknown address");
            if answers {
                tracing::info!("member {id} at {address} responds again");
            } else {
                let reason = self.peers.last_failure(id);
                let reason = reason.as_deref().unwrap_or("it is down, or this node cannot reach it");
                tracing::warn!("member {id} at {address} does not respond: {reason}");
            }
        }
    }

    /// The most urgent action.
    fn next_action(&self, view: &View, arrivals: &mut VecDeque<Introduction>) -> Option<Action> {
        let me = self.bootstrap.local.node_id;
        if self.leadership.transfer_has_failed(view.vote.leader_id().term) {
            reached!("transfer/retried");
            return Some(Action::RetryTransfer);
        }
        if !view.committed {
            return None;
        }
        if !view.voters.contains(&me) {
            reached!("membership/leader-without-vote");
            return Some(Action::StepDown);
        }
        if view.joint && view.may_change_voters() {
            reached!("membership/inherited-joint");
            return Some(Action::LeaveJoint);
        }
        if let Some(member) = view.own_update.clone() {
            return Some(Action::UpdateAddresses(me, member));
        }
        while let Some(Introduction { id, incarnation, addresses, joins }) = arrivals.pop_front() {
            match (view.members.get(&id), joins) {
                (Some(member), _) if member.incarnation == incarnation && !is_at(member, &addresses) => {
                    let is_in_place = member.peer_address == addresses.peer;
                    let may_decide = is_in_place
                        || !view.voters.contains(&id)
                        || self.peers.addresses.current().may_decide_move(from_ref(&view.voters), id, &addresses.peer);
                    let member = with_addresses(member, addresses);
                    return Some(if may_decide {
                        Action::UpdateAddresses(id, member)
                    } else {
                        Action::Move(id, member)
                    });
                }
                (Some(member), _) if is_waiting_for(member, &addresses) => {
                    let member = Member { incarnation, ..with_addresses(member, addresses) };
                    return Some(Action::UpdateAddresses(id, member));
                }
                (None, Some(promotable)) => {
                    reached!("membership/node-asks-to-join");
                    let member = Member { incarnation, promotable, ..Member::default() };
                    return Some(Action::Add(with_addresses(&member, addresses), id));
                }
                _ => {}
            }
        }
        let learners = view.members.iter().filter(|(id, member)| member.promotable && !view.voters.contains(id));
        let ready = learners.filter(|(id, _)| view.caught_up(**id).is_ok());
        ready.min_by_key(|(_, member)| member.moved_from().is_some()).map(|(id, _)| Action::Promote(*id))
    }

    /// Returns whether it succeeded.
    async fn perform(&self, action: Action, view: View) -> bool {
        let (name, done) = match action {
            Action::RetryTransfer => return self.transfer.retry(view.vote).await,
            Action::ConsiderReplacement(node, led_for) => return self.consider_replacement(&view, node, led_for).await,
            Action::StepDown => {
                tracing::info!("the leader is no longer a voter: transferring leadership");
                let transferred = self.transfer.run(None).await.is_ok();
                // In a joint configuration this node still has a vote, and the others may need it.
                if !transferred && !view.joint {
                    let _ = self.raft.trigger().refresh_server_state(Some(view.vote), view.position).await;
                }
                return transferred;
            }
            Action::LeaveJoint => {
                tracing::info!("finishing the membership change that an earlier leader began");
                ("finish", self.commit(ChangeMembers::AddVoterIds(BTreeSet::new())).await)
            }
            Action::UpdateAddresses(id, member) if !self.may_record(&view, id, &member.peer_address).await => {
                return false;
            }
            Action::UpdateAddresses(id, member) => {
                tracing::info!(
                    node = id,
                    peer = member.peer_address,
                    client = member.client_address,
                    "a member has new addresses"
                );
                let mut moved = self.members_moved_along(&view).await;
                moved.insert(id, member);
                ("move", self.commit(ChangeMembers::SetNodes(moved)).await)
            }
            Action::Move(id, member) => ("move", self.move_voter(&view, id, member).await),
            Action::Add(member, id) => ("add", self.add(id, member).await),
            Action::Promote(id) if !self.has_arrived(&view, id).await => return false,
            Action::Promote(id) => ("promote", self.promote(&view, id, false).await),
        };
        self.count(name, &done);
        if let Err(error) = &done {
            tracing::warn!(change = name, %error, "a membership change failed; the leader will retry it");
        }
        done.is_ok()
    }

    fn count(&self, name: &'static str, made: &Result<(), ChangeError>) {
        let outcome = match made {
            Ok(()) => ChangeOutcome::Done,
            // Another node has to make the change, and counts it.
            Err(ChangeError::NotLeader) => return,
            Err(ChangeError::Interrupted { .. }) => ChangeOutcome::Interrupted,
            Err(_) => ChangeOutcome::Refused,
        };
        self.metrics.membership_change(name, outcome);
    }
}
