//! Forms a new cluster, and finds out whether this node may take part in an existing one.
//!
//! A fresh cluster is formed once, by the initial voter with the lowest id, after *every* initial member has said
//! hello: all fresh, all with the same list. Their incarnations go into the first membership. Since the one node that
//! may form it asks everybody first, a node whose peers already form a cluster never bootstraps another.
//!
//! A restarted node says hello too, to learn whether the cluster still knows this data directory, and whether another
//! process has a copy of it (`identity`). So does a node that waits to be added, and a member that hears no leader: it
//! may have been removed, or addresses may have changed (`membership::manager`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_proto::{PEER_PROTOCOL_VERSION, text, v1};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::config::Profile;
use crate::config::consensus::Timings;
use crate::consensus::election::{Leadership, Role};
use crate::consensus::failure::MembershipRefused;
use crate::consensus::log::{Log, Raft};
use crate::consensus::peers::wire::{log_id_from_wire, log_id_to_wire};
use crate::consensus::peers::{LocalIdentity, Peers};
use crate::consensus::types::{LogId, Member};
use crate::storage::Identity;

/// Pause between two rounds of hellos of a node that waits to be a member.
const HELLO_PERIOD: Duration = Duration::from_millis(100);
/// Longest pause between two rounds of a member, which only checks that the cluster still has it.
const HELLO_PERIOD_MAX: Duration = Duration::from_secs(5);
/// Rounds between two log lines about missing nodes.
const ROUNDS_PER_REPORT: u32 = 50;
/// Rounds, six seconds, in which a member that finds another node at a member's address still waits for silent members:
/// after a power cut, members start one after the other.
const ROUNDS_OF_DOUBT: u32 = 5;

/// What this node says about itself, and the list it was started with.
pub(crate) struct Bootstrap {
    pub(crate) local: Arc<LocalIdentity>,
    /// Sorted by id, this node included.
    pub(crate) initial_cluster: Vec<v1::InitialMember>,
    /// If set, the cluster exists, and a new one is formed only once this file is there.
    pub(crate) new_cluster_file: Option<PathBuf>,
    pub(crate) client_address: String,
    pub(crate) application_address: String,
    pub(crate) timings: Timings,
    /// Whether this node has looked for another process with its data directory since it started, and found none.
    pub(crate) is_only_process: watch::Sender<bool>,
    /// The first message from a cluster that has another data directory as its member at this node's address.
    pub(crate) misdirected: OnceLock<v1::Route>,
}

type Hellos = BTreeMap<u32, v1::HelloResponse>;

/// The nodes that are not there, with what was found at each of their addresses.
type Missing = BTreeMap<u32, Vec<String>>;

/// Logged with the id of the member, where it is, and where the copy is.
pub(super) const COPY_FOUND: &str = "two processes use this member's data directory or a copy of it: the process at \
                                     the member's known address remains the member; stop the copy";

/// The last membership in this node's log, committed or not.
#[derive(Default)]
struct LocalMembership {
    members: BTreeMap<u32, Member>,
    position: Option<LogId>,
    /// Whether it has this node with this very data directory.
    is_member: bool,
}

/// What the answers to a round of hellos are judged by.
struct Round<'a> {
    bootstrap: &'a Bootstrap,
    peers: &'a Peers,
    local_membership: &'a LocalMembership,
    number: u32,
    /// Position of the newest membership that any node reported.
    newest: Option<LogId>,
    /// Whether the other members have confirmed this node before.
    confirmed: bool,
    /// Whether others of this node's cluster answer, or may still be starting: then the directory is where it belongs,
    /// even if another node answers at a member's address.
    in_place: bool,
    /// The processes that answer as members where these were last known to be, with the places.
    in_their_places: BTreeMap<u32, (u64, &'a String)>,
}

impl Bootstrap {
    pub(crate) fn answer_hello(&self, raft: &Raft, route: &v1::Route) -> v1::HelloResponse {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let (effective, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
        let of_sender = |member: &Member| member.incarnation == route.from_incarnation;
        let leader = metrics.current_leader.and_then(|id| Some((id, effective.membership().get_node(&id)?)));
        v1::HelloResponse {
            protocol_version: PEER_PROTOCOL_VERSION,
            node_id: self.local.node_id,
            incarnation: self.local.incarnation,
            cluster_id: self.local.cluster_id().unwrap_or(0),
            initial_cluster: self.initial_cluster.clone(),
            client_address: self.client_address.clone(),
            application_address: self.application_address.clone(),
            candidacy: None,
            known_incarnation: effective.membership().get_node(&route.from).map_or(0, |member| member.incarnation),
            membership: committed.log_id().as_ref().map(log_id_to_wire),
            is_member: committed.membership().get_node(&route.from).is_some_and(of_sender),
            was_added: effective
                .membership()
                .get_node(&self.local.node_id)
                .is_some_and(|member| member.incarnation == self.local.incarnation),
            leader_id: leader.map_or(0, |(id, _)| id),
            leader_address: leader.map_or_else(String::new, |(_, member)| member.peer_address.clone()),
            applies_plans: true,
            knows_users: true,
            knows_bcrypt: true,
            knows_counters: true,
            members: committed
                .nodes()
                .filter(|_| route.from == 0)
                .map(|(id, member)| v1::InitialMember {
                    id: *id,
                    address: member.peer_address.clone(),
                    learner: !committed.voter_ids().any(|voter| voter == *id),
                    joining: !member.has_started(),
                })
                .collect(),
            process: self.local.process,
            known_address: effective
                .membership()
                .get_node(&route.from)
                .filter(|member| of_sender(member))
                .map_or_else(String::new, |member| member.peer_address.clone()),
        }
    }

    /// Where this node is reached; `None` if the list it was started with does not say.
    pub(crate) fn addresses(&self) -> Option<v1::Addresses> {
        let own = self.initial_cluster.iter().find(|member| member.id == self.local.node_id)?;
        Some(v1::Addresses {
            peer: own.address.clone(),
            client: self.client_address.clone(),
            application: self.application_address.clone(),
        })
    }

    /// Says hello to the node at `address`, which is expected to be `to`; 0: any node.
    pub(super) async fn hello(&self, peers: &Peers, to: u32, address: &str) -> Result<v1::HelloResponse, String> {
        peers.hello(to, address, self.initial_cluster.clone(), self.addresses()).await
    }

    /// Forms the cluster, or waits until it is formed and has this node. A member says hello until all others have
    /// confirmed it and the membership records its addresses. It does so again whenever the leader falls silent: this
    /// node may have been removed, or the others may have moved.
    pub(crate) async fn run(
        &self,
        raft: Raft,
        log: Log,
        peers: Peers,
        leadership: Arc<Leadership>,
    ) -> Result<(), MembershipRefused> {
        let mut hellos = Hellos::new();
        let mut rounds = 0;
        let mut period = HELLO_PERIOD;
        let mut confirmed = false;
        loop {
            let Some(local_membership) = self.local_membership(&raft).await else { return Ok(()) };
            let missing = self.ask(&peers, &local_membership, &mut hellos, confirmed, rounds).await?;
            let alone = hellos.values().all(|hello| hello.cluster_id == 0);
            if local_membership.is_member {
                self.refuse_double(&peers, &local_membership, &hellos).await?;
                if missing.is_empty() && self.is_recorded(&local_membership) {
                    if !confirmed && local_membership.members.len() == 1 {
                        self.warn_of_other_clusters(&peers).await;
                    }
                    confirmed = true;
                    hellos.clear();
                    if !self.wait_for_silent_leader(&raft, &leadership).await {
                        return Ok(());
                    }
                    period = HELLO_PERIOD;
                } else {
                    if missing.is_empty() {
                        // The leader was told the addresses, but may have been deposed before it recorded them: say
                        // hello again.
                        hellos.clear();
                    }
                    period = (2 * period).min(HELLO_PERIOD_MAX);
                }
            } else if missing.is_empty()
                && alone
                && self.founder() == Some(self.local.node_id)
                && self.may_form_cluster().await
            {
                self.listen_for_former_cluster().await?;
                self.form_cluster(&raft, &log, &hellos).await;
            } else if rounds % ROUNDS_PER_REPORT == ROUNDS_PER_REPORT - 1 {
                self.report_waiting(&missing, alone);
            }
            rounds += 1;
            tokio::time::sleep(period).await;
        }
    }

    /// Whether the nodes may take their cluster for a new one.
    async fn may_form_cluster(&self) -> bool {
        let Some(file) = self.new_cluster_file.clone() else { return true };
        crate::work::spawn_blocking(move || file.exists()).await.unwrap_or(false)
    }

    /// The first member of an etcd cluster often lists only itself for good, so it has no member to ask after it has lost
    /// its data. Before a named member forms a cluster alone, it gives the members that it may have had time to call.
    async fn listen_for_former_cluster(&self) -> Result<(), MembershipRefused> {
        if self.initial_cluster.len() > 1 || Profile::parse(&self.application_address).is_none() {
            return Ok(());
        }
        // Counted in rounds, so that a stall of this process does not use up the time.
        for _ in 0..self.timings.liveness_timeout().as_millis().div_ceil(HELLO_PERIOD.as_millis()) {
            if self.misdirected.get().is_some() {
                break;
            }
            tokio::time::sleep(HELLO_PERIOD).await;
        }
        self.misdirected.get().map_or(Ok(()), |route| {
            Err(MembershipRefused::LostDirectory {
                node_id: route.to,
                cluster_id: route.cluster_id,
                known: route.to_incarnation,
                ours: self.local.incarnation,
            })
        })
    }

    /// Logs what keeps this node from being a member.
    fn report_waiting(&self, missing: &Missing, alone: bool) {
        if !alone {
            tracing::info!(
                "waiting for the cluster's leader to contact this node: unless it is configured to join, add it with \
                 `d-engine member add`"
            );
            return;
        }
        let missing = missing.iter().map(|(id, found)| format!("node {id} at {}", found.join(", at ")));
        let missing = missing.collect::<Vec<_>>().join("; ");
        let founder = self.founder();
        if let Some(file) = &self.new_cluster_file {
            tracing::warn!(
                missing,
                founder,
                "this node has no data, but cluster.initial_cluster_state says that its cluster exists: mount the \
                 volume, and start the members that have data; to form a new cluster instead, create the file {} on \
                 node {}",
                text::path(file),
                founder.unwrap_or_default()
            );
        } else if missing.is_empty() {
            tracing::info!(
                founder,
                "all initial members respond to this node: the founder forms the cluster once they also respond to \
                 the founder, whose log names the missing members"
            );
        } else {
            tracing::info!(
                missing,
                "waiting for every initial member before the cluster is formed: start the missing members, and check \
                 their addresses in cluster.initial_cluster"
            );
        }
    }

    /// Looks for another process that has this node's data directory: see `identity`.
    async fn refuse_double(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &Hellos,
    ) -> Result<(), MembershipRefused> {
        // A node without a port is nowhere.
        if let Some(own) = self.addresses().filter(|_| !self.client_address.is_empty()) {
            let recorded = local_membership.members.get(&self.local.node_id).map(|member| &member.peer_address);
            let known = hellos.values().map(|hello| &hello.known_address).filter(|address| !address.is_empty());
            let addresses: BTreeSet<&String> = known.chain(recorded).chain([&own.peer]).collect();
            let calls = addresses.into_iter().map(async |address| {
                let hello = self.hello(peers, self.local.node_id, address).await.ok()?;
                self.local.is_double(hello.node_id, hello.incarnation, hello.process).then_some(address)
            });
            if let Some(there) = join_all(calls).await.into_iter().flatten().next() {
                return Err(self.in_use(self.local.node_id, &own.peer, there));
            }
        }
        self.is_only_process.send_replace(true);
        Ok(())
    }

    fn in_use(&self, node_id: u32, here: &str, there: &str) -> MembershipRefused {
        MembershipRefused::InUse { node_id, here: here.to_owned(), there: there.to_owned() }
    }

    /// Asks openraft's core, since its metrics are still empty right after the start. `None`: it has stopped.
    async fn local_membership(&self, raft: &Raft) -> Option<LocalMembership> {
        let membership = raft.with_raft_state(|state| state.membership_state.effective().clone()).await.ok()?;
        let members: BTreeMap<u32, Member> = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        let own = members.get(&self.local.node_id);
        let is_member = own.is_some_and(|member| member.incarnation == self.local.incarnation);
        Some(LocalMembership { members, position: *membership.log_id(), is_member })
    }

    fn is_recorded(&self, local_membership: &LocalMembership) -> bool {
        let own = local_membership.members.get(&self.local.node_id);
        own.zip(self.addresses()).is_none_or(|(member, addresses)| is_at(member, &addresses))
    }

    /// Whether this node is to be reached where its log says.
    fn is_in_its_place(&self, local_membership: &LocalMembership) -> bool {
        let own = local_membership.members.get(&self.local.node_id);
        own.is_none_or(|member| self.is_at(&member.peer_address))
    }

    /// Whether its peers reach this node at `address`, by its configuration.
    pub(super) fn is_at(&self, address: &str) -> bool {
        self.addresses().is_none_or(|own| own.peer == address)
    }

    /// Waits until the leader is silent. Returns false once the node has stopped.
    async fn wait_for_silent_leader(&self, raft: &Raft, leadership: &Leadership) -> bool {
        let patience = self.timings.liveness_timeout();
        loop {
            tokio::time::sleep(patience).await;
            if raft.metrics().borrow_watched().running_state.is_err() {
                return false;
            }
            if leadership.role() != Role::Leader && leadership.leader_silent_for() > patience {
                return true;
            }
        }
    }

    /// Says hello to every node that has not answered yet. A node that is no member asks all of them in every round,
    /// since their answers change. Returns the nodes that did not answer.
    async fn ask(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &mut Hellos,
        confirmed: bool,
        number: u32,
    ) -> Result<Missing, MembershipRefused> {
        let addresses = self.addresses_to_ask(peers, local_membership, hellos);
        if !local_membership.is_member {
            hellos.clear();
        }
        let calls = addresses.iter().flat_map(|(id, addresses)| addresses.iter().map(move |address| (*id, address)));
        let calls = calls.map(async |(id, address)| (id, address, self.hello(peers, id, address).await));
        let answers = join_all(calls).await;
        let memberships = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok()?.membership);
        let newest = memberships.map(log_id_from_wire).max();
        let is_of_ours = |hello: &v1::HelloResponse| {
            hello.protocol_version == PEER_PROTOCOL_VERSION && Some(hello.cluster_id) == self.local.cluster_id()
        };
        let heard = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok());
        let in_doubt = number < ROUNDS_OF_DOUBT && answers.iter().any(|(_, _, answer)| answer.is_err());
        let in_place = hellos.values().chain(heard).any(is_of_ours) || (local_membership.is_member && in_doubt);
        let in_their_places = answers.iter().filter_map(|(id, address, answer)| {
            let (member, hello) = (local_membership.members.get(id)?, answer.as_ref().ok()?);
            let is_member = (hello.node_id, hello.incarnation) == (*id, member.incarnation);
            (is_member && peers.address_of(*id, member) == **address).then_some((*id, (hello.process, *address)))
        });
        let in_their_places = in_their_places.collect();
        let round =
            Round { bootstrap: self, peers, local_membership, number, newest, confirmed, in_place, in_their_places };
        let mut missing = Missing::new();
        for (id, address, answer) in &answers {
            let (id, address) = (*id, *address);
            let answer = answer.as_ref().map_err(String::as_str);
            let reason = match answer {
                Ok(hello) => round.find_fault(id, address, hello)?,
                Err(reason) => Some(reason),
            };
            if let Some(reason) = reason {
                missing.entry(id).or_default().push(format!("{address}: {reason}"));
            } else if let Ok(hello) = answer {
                hellos.entry(id).or_insert_with(|| hello.clone());
            }
        }
        missing.retain(|id, _| !hellos.contains_key(id));
        Ok(missing)
    }

    /// The addresses at which to ask each node. A member leaves out those that have answered.
    fn addresses_to_ask(
        &self,
        peers: &Peers,
        local_membership: &LocalMembership,
        hellos: &Hellos,
    ) -> BTreeMap<u32, Vec<String>> {
        let mut addresses: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        if local_membership.is_member {
            for (id, member) in &local_membership.members {
                addresses.entry(*id).or_default().push(peers.address_of(*id, member));
            }
        } else {
            // The leader may not be in `initial_cluster`.
            let leaders = hellos.values().filter(|hello| hello.leader_id != 0);
            for leader in leaders {
                addresses.entry(leader.leader_id).or_default().push(leader.leader_address.clone());
            }
        }
        for initial in &self.initial_cluster {
            // An initial member that was removed is not waited for, nor one that joins later.
            let awaited = if local_membership.is_member {
                local_membership.members.contains_key(&initial.id)
            } else {
                !initial.joining
            };
            let known = addresses.entry(initial.id).or_default();
            if awaited && !known.contains(&initial.address) {
                known.push(initial.address.clone());
            }
        }
        addresses.remove(&self.local.node_id);
        let has_answered = |id: &u32| local_membership.is_member && hellos.contains_key(id);
        addresses.retain(|id, addresses| !addresses.is_empty() && !has_answered(id));
        addresses
    }

    /// Warns of initial members that belong to other clusters: nodes that first ran alone have a cluster each, and
    /// never become one by listing each other. Each node is asked once.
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
                     cluster; to make them one cluster, keep the data of one node, empty the data directories of the \
                     other nodes, and start those nodes with status = \"joining\""
                );
            }
        }
    }

    pub(super) fn is_configured(&self, id: u32, address: &str) -> bool {
        self.initial_cluster.iter().any(|member| member.id == id && member.address == *address)
    }

    /// Checks the answer of the node expected to be `id`. `newest` is the position of the newest membership that any
    /// node reported in this round.
    fn check(
        &self,
        id: u32,
        address: &str,
        hello: &v1::HelloResponse,
        local_membership: &LocalMembership,
        newest: Option<LogId>,
    ) -> Result<(), MembershipRefused> {
        let address = || address.to_owned();
        if hello.protocol_version != PEER_PROTOCOL_VERSION {
            let theirs = hello.protocol_version;
            return Err(MembershipRefused::OtherProtocol { peer: id, address: address(), theirs });
        }
        if hello.node_id != id {
            return Err(MembershipRefused::OtherNode { address: address(), expected: id, found: hello.node_id });
        }
        let other_cluster = |ours: &u64| hello.cluster_id != 0 && hello.cluster_id != *ours;
        if let Some(ours) = self.local.cluster_id().filter(other_cluster) {
            let theirs = hello.cluster_id;
            return Err(MembershipRefused::OtherCluster { peer: id, address: address(), theirs, ours });
        }
        // A membership without this node, committed after the one that has it, removes it.
        if local_membership.is_member
            && !hello.is_member
            && hello.membership.map(log_id_from_wire) > local_membership.position
        {
            return Err(MembershipRefused::Removed { node_id: self.local.node_id, cluster_id: hello.cluster_id });
        }
        // A peer that lags may still know this node by a directory that was lost and has been removed since.
        let lags = hello.membership.map(log_id_from_wire) < newest.max(local_membership.position);
        if !lags && hello.known_incarnation != 0 && hello.known_incarnation != self.local.incarnation {
            return Err(MembershipRefused::LostDirectory {
                node_id: self.local.node_id,
                cluster_id: hello.cluster_id,
                known: hello.known_incarnation,
                ours: self.local.incarnation,
            });
        }
        // Once the cluster is formed, its membership counts, and the lists may differ from it. A node that joins later
        // lists only the members that it was told of.
        let both_are_fresh = self.local.cluster_id().is_none() && hello.cluster_id == 0;
        let joins = |list: &[v1::InitialMember], id| list.iter().any(|member| member.id == id && member.joining);
        let one_joins = joins(&self.initial_cluster, self.local.node_id) || joins(&hello.initial_cluster, id);
        if both_are_fresh && !one_joins && hello.initial_cluster != self.initial_cluster {
            return Err(MembershipRefused::DifferingLists {
                peer: id,
                address: address(),
                ours: describe(&self.initial_cluster),
                theirs: describe(&hello.initial_cluster),
            });
        }
        Ok(())
    }

    /// The node that forms a new cluster.
    fn founder(&self) -> Option<u32> {
        let voters = self.initial_cluster.iter().filter(|member| !member.learner && !member.joining);
        voters.map(|member| member.id).min()
    }

    /// Writes the first membership. After a crash in between, this is repeated with the same cluster id.
    async fn form_cluster(&self, raft: &Raft, log: &Log, hellos: &Hellos) {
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
        self.local.form(cluster_id);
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
            // If it stays, it has no effect: from now on, there is data.
            let _ = crate::work::spawn_blocking(move || std::fs::remove_file(file)).await;
        }
    }

    /// What the membership records of an initial member; without a hello it is this node.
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

impl Round<'_> {
    /// Why the answer of the node at `address` does not count as that of node `id`. If it counts, and that is a member
    /// that has moved, it is reached there from now on. An error means that this node must not run.
    fn find_fault(
        &self,
        id: u32,
        address: &str,
        hello: &v1::HelloResponse,
    ) -> Result<Option<&'static str>, MembershipRefused> {
        if !self.is_expected(id, address, hello)? {
            return Ok(Some("another node responds at this address"));
        }
        if !self.local_membership.is_member {
            return Ok(None);
        }
        if self.local_membership.members.get(&id).is_none_or(|member| member.incarnation != hello.incarnation) {
            return Ok(Some("it has a different data directory"));
        }
        match self.in_their_places.get(&id) {
            Some((process, _)) if *process == hello.process => {}
            Some((_, place)) => {
                // If this node is not where its log says either, it is one of the copies.
                if !self.bootstrap.is_in_its_place(self.local_membership) {
                    return Err(self.bootstrap.in_use(id, address, place));
                }
                tracing::warn!(member = id, at = place, copy = address, "{COPY_FOUND}");
                return Ok(Some("a copy of the member responds at this address"));
            }
            None => self.peers.set_address(id, hello.incarnation, address),
        }
        Ok((hello.cluster_id == 0).then_some("it has not joined the cluster yet"))
    }

    /// Whether the node that answered at `address` is `id`; if not, its answer is ignored. An error means that this
    /// node must not run.
    fn is_expected(&self, id: u32, address: &str, hello: &v1::HelloResponse) -> Result<bool, MembershipRefused> {
        let member = self.local_membership.members.get(&id);
        let is_address_of_member = || member.is_some_and(|member| self.peers.address_of(id, member) == address);
        match self.bootstrap.check(id, address, hello, self.local_membership, self.newest) {
            Ok(()) => Ok(true),
            // Once this node is confirmed, an address may have passed to another node.
            Err(
                refused @ (MembershipRefused::OtherNode { .. }
                | MembershipRefused::OtherCluster { .. }
                | MembershipRefused::OtherProtocol { .. }),
            ) if self.confirmed || !self.bootstrap.is_configured(id, address) => {
                tracing::debug!(%refused, "the peer is not the expected member");
                Ok(false)
            }
            // Ignored only at a member's address: a copy of this directory that is configured for another cluster must
            // not join the old one.
            Err(MembershipRefused::OtherNode { .. } | MembershipRefused::OtherCluster { .. })
                if self.in_place && is_address_of_member() =>
            {
                if self.number % ROUNDS_PER_REPORT == ROUNDS_OF_DOUBT {
                    tracing::warn!(
                        member = id,
                        address,
                        found = hello.node_id,
                        cluster = format_args!("{:016x}", hello.cluster_id),
                        "another node responds at the address of a member: correct cluster.initial_cluster, and if \
                         the member is permanently gone, remove it with `d-engine member remove`"
                    );
                }
                Ok(false)
            }
            Err(refused) => Err(refused),
        }
    }
}

/// Whether the membership records these addresses of the member, or did until an operator replaced the peer address:
/// see `placement`.
pub(super) fn is_at(member: &Member, addresses: &v1::Addresses) -> bool {
    let is_recorded = member.peer_address == addresses.peer && member.application_address == addresses.application;
    let was_replaced = || {
        let moved =
            Profile::parse(&addresses.application).map(|own| Profile { moved_from: Some(&addresses.peer), ..own });
        moved.is_some() && moved == Profile::parse(&member.application_address)
    };
    member.client_address == addresses.client && (is_recorded || was_replaced())
}

fn describe(members: &[v1::InitialMember]) -> String {
    let describe_one = |member: &v1::InitialMember| {
        let learner = if member.learner { " (learner)" } else { "" };
        let joining = if member.joining { " (joining)" } else { "" };
        format!("{}={}{learner}{joining}", member.id, member.address)
    };
    members.iter().map(describe_one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 and its list, and what node 2 answers to its hello.
    fn bootstrap() -> (Bootstrap, v1::HelloResponse) {
        let member = |id| v1::InitialMember { id, address: format!("n{id}:9081"), learner: false, joining: false };
        let bootstrap = Bootstrap {
            local: Arc::new(LocalIdentity::new(1, 11, None)),
            initial_cluster: vec![member(1), member(2)],
            new_cluster_file: None,
            client_address: String::new(),
            application_address: String::new(),
            timings: crate::consensus::tests::TIMINGS,
            is_only_process: watch::Sender::new(false),
            misdirected: OnceLock::new(),
        };
        let hello = v1::HelloResponse {
            protocol_version: PEER_PROTOCOL_VERSION,
            node_id: 2,
            incarnation: 22,
            initial_cluster: bootstrap.initial_cluster.clone(),
            ..Default::default()
        };
        (bootstrap, hello)
    }

    /// What a newer version adds to its hello is ignored, but not its protocol version.
    #[test]
    fn an_older_or_newer_peer_is_refused_by_its_version() {
        let (bootstrap, hello) = bootstrap();
        let hello = |protocol_version| v1::HelloResponse { protocol_version, ..hello.clone() };
        let check = |hello: &v1::HelloResponse| bootstrap.check(2, "n2:9081", hello, &LocalMembership::default(), None);
        check(&hello(PEER_PROTOCOL_VERSION)).unwrap();
        for theirs in [PEER_PROTOCOL_VERSION - 1, PEER_PROTOCOL_VERSION + 1] {
            let refused = check(&hello(theirs)).unwrap_err();
            assert_eq!(refused, MembershipRefused::OtherProtocol { peer: 2, address: "n2:9081".into(), theirs });
            let message = refused.to_string();
            let versions = format!("uses peer protocol {theirs}, but this node uses {PEER_PROTOCOL_VERSION}");
            assert!(message.contains(&versions) && message.contains("upgrade the older"), "{message}");
        }
    }

    #[test]
    fn only_a_membership_as_new_as_any_that_is_known_tells_of_a_lost_directory() {
        let (bootstrap, hello) = bootstrap();
        let at = |index| Some(LogId::new_term_index(1, index));
        let check = |index, known_here, newest| {
            let membership = Some(v1::LogId { term: 1, index });
            let hello = v1::HelloResponse { cluster_id: 7, known_incarnation: 10, membership, ..hello.clone() };
            let local_membership = LocalMembership { position: known_here, ..LocalMembership::default() };
            bootstrap.check(2, "n2:9081", &hello, &local_membership, newest)
        };
        for (known_here, newest) in [(at(5), at(4)), (None, at(5))] {
            check(4, known_here, newest).unwrap();
        }
        for (known_here, newest) in [(at(5), at(5)), (None, at(5))] {
            let refused = check(5, known_here, newest).unwrap_err();
            assert!(matches!(refused, MembershipRefused::LostDirectory { known: 10, ours: 11, .. }), "{refused}");
        }
    }
}
