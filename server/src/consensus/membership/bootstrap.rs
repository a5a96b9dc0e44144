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
//! A restarted node sends hellos too, to learn whether the cluster still knows its data directory, and whether a
//! *clone* runs: another process on a copy of that directory. Hellos are also sent by a node that waits to be added,
//! and by an *isolated* member, which hears from no leader or leads without a quorum. That member may have been removed
//! or replaced, or members may have *moved* to new addresses.
//!
//! Hellos are sent in rounds. After each round, `next_step` returns one of these steps:
//!
//! - `Confirm`: all members have responded, and the membership records this node's addresses. The hellos pause.
//! - `Announce`: this node is a member, but the membership records other addresses for it. It tells the leader.
//! - `Retry`: this node is a member, and asks again the members that have not responded.
//! - `FormCluster`: this node is the founder, and all initial members have responded without data.
//! - `Wait`: this node is not a member, and waits for the initial members, the founder or a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_common::{guard, reached, text};
use d_engine_proto::{PEER_PROTOCOL_VERSION, v1};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::handshake::{
    HandshakeStage, HelloOutcome, HelloResponses, HelloResult, HelloRound, LocalMembership, MemberStatus, NextStep,
    are_all_empty, check_incarnation_is_known, next_step,
};
use super::replacement::SelfReplacement;
use crate::config::EtcdMemberInfo;
use crate::config::consensus::Timings;
use crate::consensus::election::{Leadership, Role};
use crate::consensus::failure::{MembershipRefused, StopReason, StopRecord};
use crate::consensus::log::{Log, Raft};
use crate::consensus::peers::wire::log_id_to_wire;
use crate::consensus::peers::{LocalIdentity, Peers, RateLimitedWarning, TOO_OLD, is_too_old};
use crate::consensus::types::{Member, StoredMembership};
use crate::feature_level::FeatureLevel;
use crate::state_machine::are_state_machines_compatible;
use crate::storage::{FileIoGate, Identity};

/// Pause between two rounds of hellos of a node that waits to be a member.
const HELLO_PERIOD: Duration = Duration::from_millis(100);
/// The longest pause between two rounds of a member, which only checks that it is still in the membership.
const HELLO_PERIOD_MAX: Duration = Duration::from_secs(5);
/// Rounds between two log lines about missing nodes.
const ROUNDS_PER_REPORT: u32 = 50;
/// Rounds in which a founder waits for joining members that do not respond: three seconds if they refuse connections,
/// and much longer if the hellos time out.
const JOINING_ROUNDS: u32 = 30;
/// The number of rounds, about a second, after which a node that is still *confined* logs a warning. A confined node
/// may be a clone, so it contacts only the addresses in its configuration, and not the cluster that its log records.
const CONFINED_ROUNDS: u32 = 3;

const CONFINED: &str = "this node may be a copy, and stays out of the cluster in its data: its configuration has the \
    peer address of no member; if it has moved, list a running member in cluster.initial_cluster (--initial-cluster), \
    or all new addresses on every member if all have moved; to use a copy, stop it and make it a separate cluster \
    with `d-engine snapshot restore --from-data-dir` or `d-engine etcd --force-new-cluster`";

const ISOLATED: &str = "this node hears no leader that has a quorum: start or reconnect the missing members; if a \
    member's address is outdated or unknown, make sure that no copy of it can run elsewhere, and restart this node \
    with that member's current address in cluster.initial_cluster (--initial-cluster)";

/// This node's identity, addresses and initial cluster, and the state of its handshakes with the other nodes.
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
    /// The incarnations of the data directories from which this one was recovered, as by `--force-new-cluster`. The
    /// members of those old clusters stop when they find their peer's incarnation in this list.
    pub(crate) former_incarnations: Vec<u64>,
    /// Records on disk why this node must stay stopped, even if its supervisor restarts it.
    pub(crate) stop_record: StopRecord,
    /// This node's peer address in the membership, while this process responds there and not at its configured address.
    pub(crate) retained_peer_address: Mutex<Option<String>>,
    /// Limits the warning that another node responds at a member's address.
    pub(crate) address_warning: RateLimitedWarning,
    /// The state of self-replacement, in which an empty node (the *successor*) replaces the member that has its ID.
    pub(crate) self_replacement: Arc<SelfReplacement>,
    /// Why this node was not a member after the last round of hellos in which it had to wait.
    pub(crate) waiting_reason: Mutex<Option<String>>,
}

/// The nodes that did not respond as expected, with the problem at each of their addresses.
type MissingNodes = BTreeMap<u32, Vec<String>>;

fn describe_missing(missing: &MissingNodes) -> String {
    let clauses = missing.iter().map(|(id, problems)| format!("; missing: node {id} at {}", problems.join(", at ")));
    clauses.collect::<Vec<_>>().concat()
}

/// Logged with the member's ID, its address, and the clone's address.
pub(super) const CLONE_FOUND: &str = "two processes use this member's data directory or a copy of it: the process at \
                                     the member's known address remains the member; stop the copy";

impl Bootstrap {
    /// Builds the response to a hello from the sender in `route`.
    pub(crate) fn hello_response(&self, raft: &Raft, leadership: &Leadership, route: &v1::Route) -> v1::HelloResponse {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let (effective, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
        let is_sender = |member: &Member| member.incarnation == route.from_incarnation;
        // In `route` and in the response, an ID or incarnation of 0 means "none".
        // A leader without a quorum may have been deposed. It does not name itself to a node that has joined a cluster,
        // because that node would trust its outdated membership, and might stop.
        let leader = metrics.current_leader.filter(|_| route.cluster_id == 0 || !leadership.has_lost_quorum());
        let leader = leader.and_then(|id| Some((id, effective.membership().get_node(&id)?)));
        v1::HelloResponse {
            protocol_version: PEER_PROTOCOL_VERSION,
            node_id: self.local.node_id,
            incarnation: self.local.incarnation,
            cluster_id: self.local.cluster_id().unwrap_or(0),
            initial_cluster: self.initial_cluster.clone(),
            client_address: self.client_address.clone(),
            application_address: self.application_address.clone(),
            known_incarnation: effective.membership().get_node(&route.from).map_or(0, |member| member.incarnation),
            membership: committed.log_id().as_ref().map(log_id_to_wire),
            is_member: committed.membership().get_node(&route.from).is_some_and(is_sender),
            was_added: effective
                .membership()
                .get_node(&self.local.node_id)
                .is_some_and(|member| member.incarnation == self.local.incarnation),
            leader_id: leader.map_or(0, |(id, _)| id),
            leader_address: leader.map_or_else(String::new, |(_, member)| member.peer_address.clone()),
            feature_level: FeatureLevel::advertised().number(),
            members: committed
                .nodes()
                // Only a sender that has no node ID yet needs the member list.
                .filter(|_| route.from == 0)
                .map(|(id, member)| v1::InitialMember {
                    id: *id,
                    address: member.peer_address.clone(),
                    learner: !committed.voter_ids().any(|voter| voter == *id),
                    // Here, `joining` marks a member that an operator has added, and whose node has never started.
                    joining: !member.has_started(),
                })
                .collect(),
            process: self.local.process_id,
            known_address: effective
                .membership()
                .get_node(&route.from)
                .filter(|member| is_sender(member))
                .map_or_else(String::new, |member| member.peer_address.clone()),
            replaces: self.self_replacement.incarnation_to_replace(),
            allows_self_replacement: self.self_replacement.is_enabled,
            replaced_too_often: self.self_replacement.replaced_too_often(),
            replacement_rejection: self.self_replacement.last_rejection_reason(route.from),
            state_machine: self.local.state_machine_name.to_owned(),
            applied_index: Some(metrics.last_applied.as_ref().map_or(0, |id| id.index())),
            unix_time_ms: crate::clock::milliseconds(crate::clock::unix_time()),
            // The position of this node's latest membership, if this node runs at the address recorded there.
            in_place_at: effective
                .log_id()
                .as_ref()
                .filter(|_| self.is_at_recorded_address(effective, committed))
                .map(log_id_to_wire),
            // The sender's committed address. A sender that runs at another address may be a stale copy, and stops.
            // Empty during a move, such as while the sender still reports an address that an operator has replaced
            // (`moved_from`).
            committed_address: committed
                .get_node(&route.from)
                .filter(|member| {
                    is_sender(member)
                        && member.moved_from().is_none()
                        && !may_return_to_former_address(committed, route.from)
                })
                .map_or_else(String::new, |member| member.peer_address.clone()),
            former_incarnations: self.former_incarnations.clone(),
            // The peer service fills in the rest.
            ..Default::default()
        }
    }

    /// This node's addresses; `None` if `initial_cluster` does not list the node.
    pub(crate) fn addresses(&self) -> Option<v1::Addresses> {
        let own = self.initial_cluster.iter().find(|member| member.id == self.local.node_id)?;
        Some(v1::Addresses {
            peer: self.retained_peer_address.lock().clone().unwrap_or_else(|| own.address.clone()),
            client: self.client_address.clone(),
            application: self.application_address.clone(),
        })
    }

    /// Sends a hello request to the node at `address`, which is expected to have the ID `to`; 0: any node.
    pub(super) async fn hello(&self, peers: &Peers, to: u32, address: &str) -> Result<v1::HelloResponse, String> {
        let hello = peers.hello(to, address, self.initial_cluster.clone(), self.addresses()).await?;
        if Some(hello.cluster_id) == self.local.cluster_id() {
            // The response may show that this node is no clone, and so end its confinement (see `CONFINED_ROUNDS`).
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
        // While `Starting`, an incompatible node at a configured address is a configuration error. Once all members
        // have responded (`Confirmed`), the address may merely have been reassigned.
        let mut stage = HandshakeStage::Starting;
        // Whether any response or request has shown that a cluster exists already.
        let mut has_met_cluster = false;
        let missing_warning = RateLimitedWarning::default();
        loop {
            let Some(local_membership) = self.local_membership(&raft).await else { return Ok(()) };
            if local_membership.is_member && local_membership.may_self_replace {
                // This node is replacing a member, and the entry that records it is not committed. A new leader may
                // have discarded that entry, so all members are asked again.
                hellos.clear();
            }
            let cluster_id = self.local.cluster_id();
            let round_asks_all = hellos.is_empty();
            // An error means that this node must stop: for example, it was removed or has lost its data directory.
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

    /// Sends this node's addresses to the leader, which alone can record them. They are new, or the leader erased them
    /// because this node was absent when the whole cluster moved. This node's log may be too old to locate the leader,
    /// so this also asks the initial members that the log lacks, then sends a hello to each leader that is reported.
    async fn announce_to_leader(&self, peers: &Peers, local_membership: &LocalMembership, hellos: &HelloResponses) {
        let unknown = self.initial_cluster.iter().filter(|listed| !local_membership.members.contains_key(&listed.id));
        let responses = join_all(unknown.map(|listed| self.hello(peers, listed.id, &listed.address))).await;
        let responses = responses.iter().flatten().filter(|hello| Some(hello.cluster_id) == self.local.cluster_id());
        let leaders = hellos.values().chain(responses).map(|hello| (hello.leader_id, &hello.leader_address));
        let uncontacted: BTreeSet<_> =
            leaders.filter(|(id, _)| ![0, self.local.node_id].contains(id) && !hellos.contains_key(id)).collect();
        join_all(uncontacted.into_iter().map(|(id, address)| self.hello(peers, id, address))).await;
    }

    /// Whether this node may treat the empty initial members as a new cluster.
    async fn may_form_cluster(&self) -> bool {
        let Some(file) = self.new_cluster_file.clone() else {
            // A node that has asked for a self-replacement knows that its cluster exists.
            return guard!("empty-majority", !self.self_replacement.was_ever_requested());
        };
        crate::work::spawn_blocking(move || guard!("existing-cluster", file.exists())).await.unwrap_or(false)
    }

    /// In etcd deployments, the first member often keeps an `initial_cluster` that lists only itself, so it has no
    /// member to ask after it has lost its data. So before a node in etcd mode forms a cluster alone, it waits for
    /// requests from any former peers. Fails if such a request shows that this node has lost its data directory.
    async fn listen_for_former_cluster(&self) -> Result<(), MembershipRefused> {
        if self.initial_cluster.len() > 1 || EtcdMemberInfo::parse(&self.application_address).is_none() {
            return Ok(());
        }
        // Counted in rounds, so that a stall of this process does not use up the time.
        for _ in 0..self.timings.liveness_timeout().as_millis().div_ceil(HELLO_PERIOD.as_millis()) {
            if self.route_to_old_incarnation.get().is_some() {
                break;
            }
            tokio::time::sleep(HELLO_PERIOD).await;
        }
        self.route_to_old_incarnation.get().map_or(Ok(()), |route| {
            check_incarnation_is_known(route.to, self.local.incarnation, route.cluster_id, route.to_incarnation)
        })
    }

    /// Why this node does not belong to a cluster yet, in the words of its log messages; `None` if it does.
    pub(crate) fn problem(&self) -> Option<String> {
        let waiting =
            || self.waiting_reason.lock().clone().unwrap_or_else(|| "it is contacting the other members".to_owned());
        let unjoined = || self.local.cluster_id().is_none().then(|| format!("not in a cluster yet: {}", waiting()));
        self.self_replacement.problem().or_else(unjoined)
    }

    /// Records why this node is not a member yet, and logs the reason periodically.
    fn report_waiting(&self, missing: &MissingNodes, all_are_empty: bool, round: u32) {
        let founder = self.founder().unwrap_or_default();
        let is_joining = self.is_joining(self.local.node_id);
        let mut reason = match &self.new_cluster_file {
            _ if !all_are_empty => "waiting for the cluster's leader to contact this node: add it with `d-engine \
                 member add`, or, if it is configured to join, look for a rejection in the leader's log; a single-node \
                 cluster accepts members only with cluster.initial_cluster_state = \"existing\""
                .to_owned(),
            _ if is_joining => {
                "this node has no data and is configured to join: start a member that has data".to_owned()
            }
            Some(file) => format!(
                "this node has no data, but cluster.initial_cluster_state says that its cluster exists: mount the \
                 volume, and start the members that have data; to form a new cluster instead, create the file {} on \
                 node {founder}",
                text::path(file)
            ),
            None if missing.is_empty() => format!(
                "all initial members respond to this node: node {founder} forms the cluster once they also respond to \
                 that node, whose log names the missing members"
            ),
            None => "waiting for every initial member before the cluster is formed: start the missing members, and \
                     check their addresses in cluster.initial_cluster"
                .to_owned(),
        };
        reason.push_str(&describe_missing(missing));
        // An `incarnation_to_replace` of 0: this node is not asking to replace an earlier incarnation.
        if round % ROUNDS_PER_REPORT == ROUNDS_PER_REPORT - 1 && self.self_replacement.incarnation_to_replace() == 0 {
            if all_are_empty && (is_joining || self.new_cluster_file.is_some()) {
                tracing::warn!("{reason}");
            } else {
                tracing::info!("{reason}");
            }
        }
        *self.waiting_reason.lock() = Some(reason);
    }

    /// Checks for a clone, by sending a hello to every address that is known for this node. Each process has a random
    /// ID (`process`), which tells this process from a clone. Also finds out whether the configured peer address is
    /// outdated. In a deployment that came from etcd, it may have been outdated for years, because etcd reads that
    /// address only at the first start.
    async fn check_for_clone(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &HelloResponses,
    ) -> Result<(), MembershipRefused> {
        // A node that listens on no port has no address to check.
        let own = self.initial_cluster.iter().find(|member| member.id == self.local.node_id);
        if let Some(configured) = own.map(|own| &own.address).filter(|_| !self.client_address.is_empty()) {
            let recorded = local_membership.members.get(&self.local.node_id).map(|member| &member.peer_address);
            let reported = hellos.values().filter_map(|hello| local_membership.reported_address(hello));
            let addresses: BTreeSet<&String> = reported.chain(recorded).chain([configured]).collect();
            let calls = addresses
                .into_iter()
                .map(async |address| Some((address, self.hello(peers, self.local.node_id, address).await.ok()?)));
            let mut responses: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
            let is_here =
                |address: &String| responses.get(address).is_some_and(|hello| hello.process == self.local.process_id);
            if is_here(configured) {
                self.retained_peer_address.lock().take();
            } else if let Some(recorded) = recorded.filter(|recorded| is_here(recorded)) {
                self.retain_recorded_address(recorded, configured);
                // A clone at the configured address is no reason for the member to stop.
                responses.remove(configured);
            }
            responses.retain(|_, hello| self.local.is_clone(hello.node_id, hello.incarnation, hello.process));
            if let Some(there) = responses.into_keys().next() {
                reached!("clone/stops");
                let (here, there) = (configured.clone(), there.clone());
                return Err(MembershipRefused::InUse { node_id: self.local.node_id, here, there });
            }
        }
        self.clone_check_passed.send_replace(true);
        Ok(())
    }

    fn retain_recorded_address(&self, recorded: &str, configured: &str) {
        if self.retained_peer_address.lock().replace(recorded.to_owned()).is_none() {
            tracing::warn!(
                "this node keeps its peer address {recorded}, because it does not respond at the configured one, \
                 {configured}: correct cluster.initial_cluster (--initial-cluster and --initial-advertise-peer-urls); \
                 to move the node, make it reachable at the new address and restart it"
            );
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

    /// Whether this node's addresses differ from its record in the membership.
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
        // `None`: that membership does not have this node with its current incarnation.
        is_here(latest) == Some(true) && is_here(committed) != Some(false)
    }

    /// Whether this node hears from no leader, or leads without a quorum.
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

    /// Sends a hello to every node that has not responded yet. A node that is not a member asks all nodes in every
    /// round, since their responses change. Returns the nodes that did not respond.
    async fn send_hellos(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &mut HelloResponses,
        stage: HandshakeStage,
    ) -> Result<MissingNodes, MembershipRefused> {
        let addresses = self.addresses_to_ask(peers, local_membership, hellos);
        if !local_membership.is_member {
            hellos.clear();
        }
        let calls = addresses.iter().flat_map(|(id, addresses)| addresses.iter().map(move |address| (*id, address)));
        let ask = async |(id, address): (u32, &String)| HelloResult {
            id,
            address: address.clone(),
            response: self.hello(peers, id, address).await,
        };
        let probes = join_all(calls.map(ask)).await;
        let members = local_membership.members.iter();
        let round = HelloRound {
            node_id: self.local.node_id,
            incarnation: self.local.incarnation,
            cluster_id: self.local.cluster_id(),
            own_address: self.addresses().map(|own| own.peer),
            state_machine: self.local.state_machine_name,
            initial_cluster: &self.initial_cluster,
            local_membership,
            known_addresses: members.map(|(id, member)| (*id, peers.address_of(*id, member))).collect(),
            stage,
            probes: &probes,
        };
        // A node that was recovered from a member's data has formed a new cluster, which replaces this node's cluster.
        if round.finds_force_recovered_member() {
            self.stop_record.save(StopReason::ClusterReplaced).await;
            return Err(self.stop_record.report_cluster_replaced(self.local.cluster_id()));
        }
        let mut missing = MissingNodes::new();
        for HelloResult { id, address, response } in &probes {
            let problem = match response {
                Ok(hello) => process_response(&round, peers, &self.address_warning, *id, address, hello)?,
                Err(reason) => Some(reason.as_str()),
            };
            if let Some(problem) = problem {
                let address = if address.is_empty() { "an unknown address" } else { address };
                missing.entry(*id).or_default().push(format!("{address}: {problem}"));
            } else if let Ok(hello) = response {
                hellos.entry(*id).or_insert_with(|| hello.clone());
            }
        }
        missing.retain(|id, _| !hellos.contains_key(id));
        Ok(missing)
    }

    /// The addresses at which to ask each node. A member omits the nodes that have responded.
    fn addresses_to_ask(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &HelloResponses,
    ) -> BTreeMap<u32, Vec<String>> {
        let mut addresses: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        if local_membership.is_member {
            for (id, member) in &local_membership.members {
                addresses.entry(*id).or_default().push(peers.address_of(*id, member));
            }
        } else {
            // The leader may not be in `initial_cluster`. A `leader_id` of 0: the hello names no leader.
            let leaders = hellos.values().filter(|hello| hello.leader_id != 0);
            for leader in leaders {
                addresses.entry(leader.leader_id).or_default().push(leader.leader_address.clone());
            }
        }
        for initial in &self.initial_cluster {
            // An initial member that was removed is not waited for. A node that has a log forms no cluster, so it need
            // not ask the joining members, whose listed IDs may be mere placeholders (`node::auto_id`).
            let should_ask = if local_membership.is_member {
                local_membership.members.contains_key(&initial.id)
            } else {
                !initial.joining || (local_membership.members.is_empty() && guard!("ask-joining"))
            };
            let known = addresses.entry(initial.id).or_default();
            if should_ask && !known.contains(&initial.address) {
                known.push(initial.address.clone());
            }
        }
        addresses.remove(&self.local.node_id);
        let has_answered = |id: &u32| local_membership.is_member && hellos.contains_key(id);
        addresses.retain(|id, addresses| !addresses.is_empty() && !has_answered(id));
        addresses
    }

    /// Warns of initial members that belong to other clusters: nodes that first ran alone each have their own cluster,
    /// and never merge by listing each other. Each node is asked once.
    async fn warn_of_other_clusters(&self, peers: &Peers) {
        for other in &self.initial_cluster {
            if other.id != self.local.node_id
                && let Ok(hello) = self.hello(peers, other.id, &other.address).await
                && hello.cluster_id != 0
                && Some(hello.cluster_id) != self.local.cluster_id()
            {
                tracing::warn!(
                    node = other.id,
                    address = other.address,
                    cluster = format_args!("{:016x}", hello.cluster_id),
                    "a node in cluster.initial_cluster belongs to another cluster, and this node is a single-node \
                     cluster; to make them one cluster, keep the data of one node, move the data directories of the \
                     other nodes aside, and start those nodes with status = \"joining\", or in etcd mode add them with \
                     `etcdctl member add`"
                );
            }
        }
    }

    pub(super) fn initial_cluster_lists(&self, id: u32, address: &str) -> bool {
        self.initial_cluster.iter().any(|member| member.id == id && member.address == *address)
    }

    fn is_joining(&self, id: u32) -> bool {
        self.initial_cluster.iter().any(|member| member.id == id && member.joining)
    }

    /// The node that forms a new cluster.
    fn founder(&self) -> Option<u32> {
        let voters = self.initial_cluster.iter().filter(|member| !member.learner && !member.joining);
        voters.map(|member| member.id).min()
    }

    /// Saves the cluster ID and writes the first membership. After a crash in between, the next start reuses that ID.
    async fn form_cluster(&self, raft: &Raft, log: &Log, hellos: &HelloResponses) {
        let cluster_id = self.local.cluster_id().unwrap_or_else(|| fastrand::u64(1..));
        let identity = Identity {
            node_id: self.local.node_id.into(),
            incarnation: self.local.incarnation,
            cluster_id: Some(cluster_id),
        };
        if let Err(error) = log.save_identity(identity).await {
            tracing::error!(%error, "the cluster cannot be formed: the identity of this node cannot be saved");
            return;
        }
        self.local.set_formed_cluster_id(cluster_id);
        let voters = self.initial_cluster.iter().filter(|member| !member.learner && !member.joining);
        let voters: BTreeMap<u32, Member> =
            voters.map(|member| (member.id, self.member_of(member, hellos.get(&member.id)))).collect();
        if let Err(error) = raft.initialize(voters).await {
            tracing::error!(%error, "the cluster cannot be formed");
            return;
        }
        let cluster = format!("{cluster_id:016x}");
        match &self.new_cluster_file {
            None if self.initial_cluster.len() > 1 => tracing::warn!(
                cluster,
                "formed the cluster, which is new and empty; if these nodes held data before, it is missing: stop \
                 them and mount their volumes; from now on, start them with cluster.initial_cluster_state = \
                 \"existing\", so that an unmounted volume cannot form another new cluster"
            ),
            _ => tracing::info!(cluster, "formed the cluster"),
        }
        if let Some(file) = self.new_cluster_file.clone() {
            // If the removal fails, the file has no effect, because the node has data from now on.
            let _ =
                crate::work::spawn_blocking(self.file_io_gate.unless_closed(move || std::fs::remove_file(file))).await;
        }
    }

    /// The membership record of an initial member. `hello` is `None` for this node.
    fn member_of(&self, initial: &v1::InitialMember, hello: Option<&v1::HelloResponse>) -> Member {
        Member {
            peer_address: initial.address.clone(),
            client_address: hello.map_or(&self.client_address, |hello| &hello.client_address).clone(),
            application_address: hello.map_or(&self.application_address, |h| &h.application_address).clone(),
            incarnation: hello.map_or(self.local.incarnation, |hello| hello.incarnation),
            promotable: false,
        }
    }
}

/// Evaluates one response, and acts on it. Returns why the response does not count, if it does not.
fn process_response(
    round: &HelloRound<'_>,
    peers: &Peers,
    address_warning: &RateLimitedWarning,
    id: u32,
    address: &str,
    hello: &v1::HelloResponse,
) -> Result<Option<&'static str>, MembershipRefused> {
    if hello.node_id == id && peers.addresses.current().is_stale_copy_at_old_address(address, hello) {
        return Ok(Some("the member has moved, and left a copy behind"));
    }
    if is_too_old(hello) {
        return Ok(Some(TOO_OLD));
    }
    match round.evaluate_response(id, address, hello)? {
        HelloOutcome::Expected => {}
        HelloOutcome::Moved => {
            if let Some(member) = round.local_membership.members.get(&id) {
                peers.accept_new_address(id, member, address);
            }
        }
        HelloOutcome::OtherIncarnation => return Ok(Some("it has a different data directory")),
        HelloOutcome::ClonedMember { original } => {
            reached!("clone/found-by-member");
            tracing::warn!(member = id, at = original, copy = address, "{CLONE_FOUND}");
            return Ok(Some("a copy of the member responds at this address"));
        }
        HelloOutcome::UnexpectedNode(mismatch) => {
            reached!("handshake/stranger");
            if round.cluster_id.is_some() && address_warning.should_log() {
                tracing::warn!(
                    "another node responds at the address of member {id}: {mismatch}; if that member is permanently \
                     gone, remove it with `d-engine member remove`"
                );
            }
            return Ok(Some("another node responds at this address"));
        }
    }
    // A stored membership may have a member with another state machine. Neither side can tell which one is wrong.
    if round.local_membership.is_member && !are_state_machines_compatible(round.state_machine, &hello.state_machine) {
        tracing::error!(
            member = id,
            theirs = hello.state_machine,
            ours = round.state_machine,
            "a member runs a different state machine than this node: remove the wrong one from the cluster"
        );
    }
    Ok((round.local_membership.is_member && hello.cluster_id == 0).then_some("it has not joined the cluster yet"))
}

/// Whether the membership records these addresses of the member, or did until an operator replaced the peer address. In
/// etcd mode, `application_address` holds an `EtcdMemberInfo`, whose `moved_from` is the replaced address.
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
