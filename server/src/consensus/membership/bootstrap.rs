//! Bootstraps a new cluster, and finds out whether this node may take part in an existing cluster.
//!
//! A new cluster is formed once, by the *founder*: the initial voter with the lowest ID. The founder waits until
//! *every* initial member has responded to a hello request, all without data and all with the same `initial_cluster`.
//! Their incarnations go into the first membership. Since only the founder may form a cluster, and it asks all members
//! first, a node whose peers already form a cluster never bootstraps another.
//!
//! An initial member that is marked as *joining* waits to be added to a running cluster. The founder asks it too: it
//! may have joined long ago, and have the data that the founder has lost. But it may also be started only once the
//! cluster runs, so the founder waits for it only briefly.
//!
//! A restarted node sends hellos too, to learn whether the cluster still knows its data directory, and whether a clone
//! runs. So does a node that waits to be added, and an *isolated* member, which hears from no leader or leads without a
//! quorum. That member may have been removed or replaced, or the others may have moved.

mod founding;
mod response;
mod round;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::handshake::{
    HandshakeStage, HelloResponses, LocalMembership, MemberStatus, NextStep, are_all_empty, next_step,
};
use super::replacement::SelfReplacement;
use crate::config::EtcdMemberInfo;
use crate::config::consensus::Timings;
use crate::consensus::election::{Leadership, Role};
use crate::consensus::failure::{MembershipRefused, StopRecord};
use crate::consensus::log::{Log, Raft};
use crate::consensus::peers::{LocalIdentity, Peers};
use crate::consensus::types::{Member, StoredMembership};
use crate::limits::LogRateLimit;
use crate::storage::FileIoGate;

const HELLO_PERIOD: Duration = Duration::from_millis(100);
/// The longest pause between two rounds of a member, which only checks that it is still in the membership.
const HELLO_PERIOD_MAX: Duration = Duration::from_secs(5);
const ROUNDS_PER_REPORT: u32 = 50;
/// Rounds in which a founder waits for joining members that do not respond: three seconds if they refuse connections,
/// and much longer if the hellos time out.
const JOINING_ROUNDS: u32 = 30;
/// The number of rounds, about a second, after which a node that is still confined logs a warning.
const CONFINED_ROUNDS: u32 = 3;

const CONFINED: &str = "this node may be a copy, and stays out of the cluster in its data: its configuration has the \
    peer address of no member; if it has moved, list a running member in cluster.initial_cluster (--initial-cluster), \
    or all new addresses on every member if all have moved; to use a copy, stop it and make it a separate cluster \
    with `d-engine snapshot restore --from-data-dir` or `d-engine etcd --force-new-cluster`";

const ISOLATED: &str = "this node hears no leader that has a quorum: start or reconnect the missing members; if a \
    member's address is outdated or unknown, make sure that no copy of it can run elsewhere, and restart this node \
    with that member's current address in cluster.initial_cluster (--initial-cluster)";

pub(crate) struct Bootstrap {
    pub(crate) local: Arc<LocalIdentity>,
    /// Sorted by id, this node included.
    pub(crate) initial_cluster: Vec<v1::InitialMember>,
    /// If set, the cluster is expected to exist, and a new cluster is formed only once this file exists.
    pub(crate) new_cluster_file: Option<PathBuf>,
    pub(crate) file_io_gate: FileIoGate,
    pub(crate) client_address: String,
    pub(crate) application_address: String,
    pub(crate) timings: Timings,
    /// Whether this node has checked for a running clone of its data directory since it started, and found none. Until
    /// then, a node that is not at its recorded peer address does not campaign.
    pub(crate) clone_check_passed: watch::Sender<bool>,
    /// The header of the first message for another incarnation at this address. It shows that a cluster exists already.
    pub(crate) route_to_old_incarnation: OnceLock<v1::Route>,
    pub(crate) former_incarnations: Vec<u64>,
    pub(crate) stop_record: StopRecord,
    /// This node's peer address in the membership, while this process responds there and not at its configured address.
    pub(crate) retained_peer_address: Mutex<Option<String>>,
    pub(crate) address_warning: LogRateLimit,
    pub(crate) self_replacement: Arc<SelfReplacement>,
    pub(crate) waiting_reason: Mutex<Option<String>>,
}

/// The nodes that did not respond as expected, with the problem at each of their addresses.
type MissingNodes = BTreeMap<u32, Vec<String>>;

fn describe_missing(missing: &MissingNodes) -> String {
    let clauses = missing.iter().map(|(id, problems)| format!("; missing: node {id} at {}", problems.join(", at ")));
    clauses.collect::<Vec<_>>().concat()
}

pub(super) const CLONE_FOUND: &str = "two processes use this member's data directory or a copy of it: the process at \
                                     the member's known address remains the member; stop the copy";

impl Bootstrap {
    /// This node's addresses; `None` if `initial_cluster` does not list the node.
    pub(crate) fn addresses(&self) -> Option<v1::Addresses> {
        let own = self.initial_cluster.iter().find(|member| member.id == self.local.node_id)?;
        Some(v1::Addresses {
            peer: self.retained_peer_address.lock().clone().unwrap_or_else(|| own.address.clone()),
            client: self.client_address.clone(),
            application: self.application_address.clone(),
        })
    }

    pub(super) async fn hello(&self, peers: &Peers, to: u32, address: &str) -> Result<v1::HelloResponse, String> {
        let hello = peers.hello(to, address, self.initial_cluster.clone(), self.addresses()).await?;
        if Some(hello.cluster_id) == self.local.cluster_id() {
            peers.addresses.current().note_response(address, &hello);
        }
        Ok(hello)
    }

    /// Forms the cluster, or waits until the cluster is formed and has this node as a member. A member sends hellos
    /// until all others have confirmed it and the membership records its addresses. It does so again whenever the
    /// leader stops responding: this node may have been removed, or the others may have moved.
    pub(crate) async fn run(
        &self,
        raft: Raft,
        log: Log,
        peers: Peers,
        leadership: Arc<Leadership>,
    ) -> Result<(), MembershipRefused> {
        let mut hellos = HelloResponses::new();
        let mut rounds = 0;
        let mut period = HELLO_PERIOD;
        let mut stage = HandshakeStage::Starting;
        let mut has_met_cluster = false;
        let missing_warning = LogRateLimit::default();
        loop {
            let Some(local_membership) = self.local_membership(&raft).await else { return Ok(()) };
            if local_membership.is_member && local_membership.may_self_replace {
                // This node is replacing a member, and the entry that records it is not committed. A new leader may
                // have discarded that entry, so all members are asked again.
                hellos.clear();
            }
            let cluster_id = self.local.cluster_id();
            let round_asks_all = hellos.is_empty();
            let result = self.send_hellos(&peers, &local_membership, &mut hellos, stage).await;
            if result.is_err()
                && !guard!("outdated-hellos", local_membership.is_member)
                && (self.local.cluster_id() != cluster_id
                    || self.local_membership(&raft).await.is_some_and(|now| now.is_member))
            {
                // A leader added this node while the round waited for a silent member, so the responses of the round
                // are outdated. The cluster ID is compared too, because this node gets that ID with the leader's first
                // message, before its log has it as a member.
                hellos.clear();
                continue;
            }
            let missing = result?;
            self.self_replacement.update_request(self.local.incarnation, local_membership.may_self_replace, &hellos);
            if local_membership.is_member {
                self.check_for_clone(&peers, &local_membership, &hellos).await?;
                if rounds % ROUNDS_PER_REPORT == CONFINED_ROUNDS
                    && peers.addresses.current().is_confined_as_possible_clone()
                {
                    reached!("clone/confined");
                    tracing::warn!("{CONFINED}");
                }
            }
            has_met_cluster |=
                local_membership.is_member || !are_all_empty(&hellos) || self.route_to_old_incarnation.get().is_some();
            // A silent joining member may hold the data of an existing cluster. So the founder stops waiting for it
            // only after `JOINING_ROUNDS`, and only if nothing shows that a cluster exists.
            // The response of a node that is too old does not count, but that node may hold such data too.
            let may_have_cluster = has_met_cluster || peers.too_old_problem(None).is_some();
            let awaits_joining = (may_have_cluster || rounds < JOINING_ROUNDS) && guard!("ask-joining");
            let awaited = missing.keys().filter(|id| awaits_joining || !self.is_joining(**id));
            let step = next_step(self.status(&local_membership), &hellos, awaited.count());
            let is_isolated = local_membership.is_member && self.is_isolated(&leadership);
            // This node may be isolated because the leader has moved to an address that this node's log lacks. But a
            // leader at an unknown address may also lead a cluster of clones. So this node contacts it only if it
            // already reaches another member at an address that the log lacks.
            let has_missed_move = is_isolated && peers.addresses.current().has_unrecorded_moves();
            if step == NextStep::Announce || has_missed_move {
                self.announce_to_leader(&peers, &local_membership, &hellos).await;
            }
            match step {
                // Until the entry that makes it a member is committed, a successor may have to renew or withdraw its
                // replacement request.
                NextStep::Confirm if local_membership.may_self_replace => hellos.clear(),
                NextStep::Confirm => {
                    if stage == HandshakeStage::Starting && local_membership.members.len() == 1 {
                        self.warn_of_other_clusters(&peers).await;
                    }
                    stage = HandshakeStage::Confirmed;
                    hellos.clear();
                    if !self.wait_until_hello_is_due(&raft, &leadership).await {
                        return Ok(());
                    }
                    period = HELLO_PERIOD;
                }
                NextStep::Announce => {
                    hellos.clear();
                    period = (2 * period).min(HELLO_PERIOD_MAX);
                }
                NextStep::Retry => {
                    // A member that is down must not keep this node from asking the others again.
                    if period == HELLO_PERIOD_MAX && is_isolated {
                        hellos.clear();
                        if round_asks_all && missing_warning.should_log() {
                            tracing::warn!("{ISOLATED}{}", describe_missing(&missing));
                        }
                    }
                    period = (2 * period).min(HELLO_PERIOD_MAX);
                }
                NextStep::FormCluster if self.may_form_cluster().await => {
                    self.listen_for_former_cluster().await?;
                    self.form_cluster(&raft, &log, &hellos).await;
                }
                NextStep::FormCluster | NextStep::Wait => {
                    self.report_waiting(&missing, are_all_empty(&hellos), rounds);
                }
            }
            rounds += 1;
            tokio::time::sleep(period).await;
        }
    }

    /// Reads the membership from openraft's core, whose metrics are empty at startup. `None`: openraft has stopped.
    async fn local_membership(&self, raft: &Raft) -> Option<LocalMembership> {
        let memberships = raft.with_raft_state(|state| {
            (state.membership_state.effective().clone(), state.membership_state.committed().clone())
        });
        let (membership, committed) = memberships.await.ok()?;
        let members: BTreeMap<u32, Member> = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        let own = members.get(&self.local.node_id);
        let is_member = own.is_some_and(|member| member.incarnation == self.local.incarnation);
        let is_voter = is_member && membership.voter_ids().any(|id| id == self.local.node_id);
        let is_at_recorded_address = self.is_at_recorded_address(&membership, &committed);
        let own_committed = committed.membership().get_node(&self.local.node_id);
        let is_committed = own_committed.is_some_and(|member| member.incarnation == self.local.incarnation);
        let may_self_replace = self.self_replacement.is_enabled && !is_voter && !is_committed;
        Some(LocalMembership {
            members,
            position: *membership.log_id(),
            is_member,
            is_at_recorded_address,
            may_self_replace,
        })
    }

    fn status(&self, local_membership: &LocalMembership) -> MemberStatus {
        let own = local_membership.members.get(&self.local.node_id);
        match local_membership.is_member {
            true if self.has_unrecorded_addresses(own) => MemberStatus::Unrecorded,
            true => MemberStatus::Recorded,
            false if local_membership.members.is_empty() && self.founder() == Some(self.local.node_id) => {
                MemberStatus::Founder
            }
            false => MemberStatus::NonMember,
        }
    }

    fn has_unrecorded_addresses(&self, recorded: Option<&Member>) -> bool {
        recorded
            .zip(self.addresses())
            .is_some_and(|(recorded, addresses)| !membership_records_addresses(recorded, &addresses))
    }

    /// Whether `address` is the peer address that this node announces; also true if it announces none.
    pub(super) fn is_own_peer_address(&self, address: &str) -> bool {
        self.addresses().is_none_or(|own| own.peer == address)
    }

    /// Whether this node runs at the peer address that its log records. A move that a later leader may still discard
    /// does not count. If an operator has replaced the address, the former one (`moved_from`) is compared.
    fn is_at_recorded_address(&self, latest: &StoredMembership, committed: &StoredMembership) -> bool {
        let is_here = |membership: &StoredMembership| {
            let own =
                membership.get_node(&self.local.node_id).filter(|own| own.incarnation == self.local.incarnation)?;
            Some(self.addresses().is_some_and(|here| here.peer == own.moved_from().unwrap_or(&own.peer_address)))
        };
        is_here(latest) == Some(true) && is_here(committed) != Some(false)
    }

    fn is_isolated(&self, leadership: &Leadership) -> bool {
        match leadership.role() {
            Role::Leader => leadership.has_lost_quorum() && guard!("predecessor-stops"),
            _ => leadership.leader_silent_for() > self.timings.liveness_timeout(),
        }
    }

    /// Waits until this node is isolated, or the membership records other addresses for it, such as those of a clone
    /// that ran while this node was paused. Returns false once the node has stopped.
    async fn wait_until_hello_is_due(&self, raft: &Raft, leadership: &Leadership) -> bool {
        loop {
            tokio::time::sleep(self.timings.liveness_timeout()).await;
            if raft.metrics().borrow_watched().running_state.is_err() {
                return false;
            }
            let recorded = raft.metrics().borrow_watched().membership_config.clone();
            if self.is_isolated(leadership)
                || self.has_unrecorded_addresses(recorded.membership().get_node(&self.local.node_id))
            {
                return true;
            }
        }
    }

    pub(super) fn initial_cluster_lists(&self, id: u32, address: &str) -> bool {
        self.initial_cluster.iter().any(|member| member.id == id && member.address == *address)
    }

    fn is_joining(&self, id: u32) -> bool {
        self.initial_cluster.iter().any(|member| member.id == id && member.joining)
    }
}

/// Whether the membership records these addresses of the member, or did until an operator replaced the peer address.
pub(super) fn membership_records_addresses(member: &Member, addresses: &v1::Addresses) -> bool {
    let is_recorded = member.peer_address == addresses.peer && member.application_address == addresses.application;
    let was_replaced = || {
        let moved = EtcdMemberInfo::parse(&addresses.application)
            .map(|own| EtcdMemberInfo { moved_from: Some(&addresses.peer), ..own });
        moved.is_some() && moved == EtcdMemberInfo::parse(&member.application_address)
    };
    member.client_address == addresses.client && (is_recorded || was_replaced())
}

/// Whether a member may return to its former address without the entry that records its move. A voter that moves is
/// demoted, and may return until it is promoted again. A member that was absent when its whole cluster moved has had
/// its addresses erased, and may return until it reports new ones.
pub(super) fn may_return_to_former_address(membership: &StoredMembership, id: u32) -> bool {
    let Some(member) = membership.get_node(&id).filter(|member| member.moved_from().is_none()) else { return false };
    let is_learner = membership.get_joint_config().last().is_some_and(|voters| !voters.contains(&id));
    (member.promotable && is_learner) || member.client_address.is_empty()
}
