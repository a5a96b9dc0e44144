//! Interprets a round of hello responses: which are accepted, whether this node must stop, and what it does next. This
//! module is pure. In a response, 0 means "none" for every ID.

use std::collections::BTreeMap;

use d_engine_common::{guard, reached};
use d_engine_proto::{PEER_PROTOCOL_VERSION, v1};

use crate::consensus::failure::MembershipRefused;
use crate::consensus::peers::wire::log_id_from_wire;
use crate::consensus::types::{LogId, Member};
use crate::state_machine::are_state_machines_compatible;

pub(super) type HelloResponses = BTreeMap<u32, v1::HelloResponse>;

/// The last membership in this node's log, committed or not.
#[derive(Default)]
pub(super) struct LocalMembership {
    pub(super) members: BTreeMap<u32, Member>,
    pub(super) position: Option<LogId>,
    /// Whether the membership has this node with its current incarnation.
    pub(super) is_member: bool,
    /// Whether the membership records this node's configured peer address.
    pub(super) is_at_recorded_address: bool,
    /// Whether this node may request a self-replacement: the feature is enabled, and the node's log has it neither as a
    /// voter nor as a committed member. It may be an uncommitted learner, if the leader that began its replacement was
    /// deposed.
    pub(super) may_self_replace: bool,
}

impl LocalMembership {
    /// This node's address according to the responder's log, unless that log is older than this node's. An outdated
    /// address is not checked for clones: a process there is itself the clone, and no reason for this node to stop.
    pub(super) fn reported_address<'a>(&self, hello: &'a v1::HelloResponse) -> Option<&'a String> {
        let is_current = hello.membership.map(log_id_from_wire) >= self.position;
        Some(&hello.known_address).filter(|address| is_current && !address.is_empty())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandshakeStage {
    /// Some member has not responded yet. An unexpected node at a configured address is a configuration error.
    Starting,
    /// All other members have responded as expected since this process started. So an unexpected node is no
    /// configuration error: its address was reassigned later.
    Confirmed,
}

pub(super) struct HelloResult {
    /// The node that was expected.
    pub(super) id: u32,
    pub(super) address: String,
    pub(super) response: Result<v1::HelloResponse, String>,
}

pub(super) struct HelloRound<'a> {
    pub(super) node_id: u32,
    pub(super) incarnation: u64,
    pub(super) cluster_id: Option<u64>,
    pub(super) own_address: Option<String>,
    pub(super) state_machine: &'a str,
    pub(super) initial_cluster: &'a [v1::InitialMember],
    pub(super) local_membership: &'a LocalMembership,
    /// The address at which this node contacts each member: the recorded one, or a new one that this node has accepted.
    pub(super) known_addresses: BTreeMap<u32, String>,
    pub(super) stage: HandshakeStage,
    pub(super) probes: &'a [HelloResult],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HelloOutcome {
    Expected,
    /// The expected member responds at this address and not at its *known address*, at which this node has contacted it
    /// so far. `Peers::accept_new_address` decides which address to use.
    Moved,
    OtherIncarnation,
    ClonedMember {
        original: String,
    },
    UnexpectedNode(MembershipRefused),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// The handshake is complete: all members have responded, and the membership records this node's addresses.
    Confirm,
    /// Announce this node's addresses to all members again: only a member that leads at that moment records them.
    Announce,
    Retry,
    FormCluster,
    Wait,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum MemberStatus {
    Recorded,
    Unrecorded,
    Founder,
    NonMember,
}

pub(super) fn next_step(status: MemberStatus, hellos: &HelloResponses, missing: usize) -> NextStep {
    match (status, missing) {
        (MemberStatus::Recorded, 0) => NextStep::Confirm,
        (MemberStatus::Recorded, _) => NextStep::Retry,
        (MemberStatus::Unrecorded, _) => NextStep::Announce,
        (MemberStatus::Founder, _)
            if guard!("all-respond", missing == 0) && guard!("empty-majority", are_all_empty(hellos)) =>
        {
            NextStep::FormCluster
        }
        (MemberStatus::Founder | MemberStatus::NonMember, _) => NextStep::Wait,
    }
}

pub(super) fn are_all_empty(hellos: &HelloResponses) -> bool {
    hellos.values().all(|hello| hello.cluster_id == 0)
}

pub(super) fn check_incarnation_is_known(
    node_id: u32,
    ours: u64,
    cluster_id: u64,
    known: u64,
) -> Result<(), MembershipRefused> {
    if guard!("wiped-member", known == ours) {
        return Ok(());
    }
    reached!("handshake/lost-directory");
    Err(MembershipRefused::LostDirectory { node_id, cluster_id, known, ours })
}

impl HelloRound<'_> {
    /// Evaluates the response of the node at `address`, which is expected to be `id`. An error means that this node
    /// must not run.
    pub(super) fn evaluate_response(
        &self,
        id: u32,
        address: &str,
        hello: &v1::HelloResponse,
    ) -> Result<HelloOutcome, MembershipRefused> {
        if let Err(mismatch) = self.check_peer(id, address, hello) {
            return self.handle_unexpected_node(id, address, mismatch);
        }
        self.check_state_machine(id, address, hello)?;
        self.check_own_membership(hello)?;
        self.check_own_address(hello)?;
        self.check_initial_clusters_match(id, address, hello)?;
        if !self.local_membership.is_member {
            return Ok(HelloOutcome::Expected);
        }
        if self.local_membership.members.get(&id).is_none_or(|member| member.incarnation != hello.incarnation) {
            reached!("handshake/other-incarnation");
            return Ok(HelloOutcome::OtherIncarnation);
        }
        match self.process_at_known_address(id) {
            None => Ok(HelloOutcome::Moved),
            Some((process, _)) if process == hello.process => Ok(HelloOutcome::Expected),
            // Another process responds at the member's known address, so the responder is a clone. This node is not at
            // its recorded address either, so it counts as a clone too.
            Some((_, original)) if self.has_moved() => {
                Err(MembershipRefused::InUse { node_id: id, here: address.to_owned(), there: original.to_owned() })
            }
            Some((_, original)) => Ok(HelloOutcome::ClonedMember { original: original.to_owned() }),
        }
    }

    /// Whether a member's data was recovered into a new cluster, as by `--force-new-cluster`, and the recovered node
    /// responds at the member's known address. This node must then stop, or two clusters would accept writes.
    pub(super) fn finds_force_recovered_member(&self) -> bool {
        self.probes.iter().any(|HelloResult { id, address, response }| {
            let (Ok(hello), Some(member)) = (response, self.local_membership.members.get(id)) else { return false };
            self.known_addresses.get(id) == Some(address)
                && self.cluster_id.is_some_and(|ours| ![0, ours].contains(&hello.cluster_id))
                && hello.former_incarnations.contains(&member.incarnation)
        })
    }

    fn check_peer(&self, id: u32, address: &str, hello: &v1::HelloResponse) -> Result<(), MembershipRefused> {
        let address = address.to_owned();
        if hello.protocol_version != PEER_PROTOCOL_VERSION {
            return Err(MembershipRefused::OtherProtocol { peer: id, address, theirs: hello.protocol_version });
        }
        if hello.node_id != id {
            return Err(MembershipRefused::OtherNode { address, expected: id, found: hello.node_id });
        }
        match self.cluster_id.filter(|ours| ![0, *ours].contains(&hello.cluster_id)) {
            Some(ours) => Err(MembershipRefused::OtherCluster { peer: id, address, theirs: hello.cluster_id, ours }),
            None => Ok(()),
        }
    }

    fn handle_unexpected_node(
        &self,
        id: u32,
        address: &str,
        mismatch: MembershipRefused,
    ) -> Result<HelloOutcome, MembershipRefused> {
        // A member that runs with etcd's flags marks the other entries of its `initial_cluster` as `joining`, and that
        // list is usually outdated. So such an entry says nothing about which node should respond.
        let is_reliable = |listed: &v1::InitialMember| !(listed.joining && self.local_membership.is_member);
        let is_configured =
            self.initial_cluster.iter().any(|it| it.id == id && it.address == address && is_reliable(it));
        // A node that belongs to a cluster keeps running: the address may have been reused by another node, and this
        // node's own peers may start at any time. That does not excuse a different protocol version.
        let is_tolerated = self.cluster_id.is_some() && !matches!(mismatch, MembershipRefused::OtherProtocol { .. });
        // This node runs where its log records it, and knows the member at another address or not at all. So only the
        // entry in `initial_cluster` is outdated.
        let is_address_outdated = self.local_membership.is_at_recorded_address
            && self.known_addresses.get(&id).is_none_or(|known| known != address);
        if is_tolerated || is_address_outdated || self.stage == HandshakeStage::Confirmed || !is_configured {
            return Ok(HelloOutcome::UnexpectedNode(mismatch));
        }
        Err(mismatch)
    }

    /// Checks that this node neither forms nor joins a cluster with a different state machine. A peer that only asks to
    /// join must not stop this node.
    fn check_state_machine(&self, id: u32, address: &str, hello: &v1::HelloResponse) -> Result<(), MembershipRefused> {
        let peer_joins = hello.cluster_id == 0 && joins(&hello.initial_cluster, id);
        if self.local_membership.is_member
            || peer_joins
            || are_state_machines_compatible(self.state_machine, &hello.state_machine)
        {
            return Ok(());
        }
        let (ours, theirs) = (self.state_machine.to_owned(), hello.state_machine.clone());
        Err(MembershipRefused::OtherStateMachine { peer: id, address: address.to_owned(), ours, theirs })
    }

    fn check_own_membership(&self, hello: &v1::HelloResponse) -> Result<(), MembershipRefused> {
        let (node_id, cluster_id) = (self.node_id, hello.cluster_id);
        let position = hello.membership.map(log_id_from_wire);
        let knows_other_incarnation = ![0, self.incarnation].contains(&hello.known_incarnation);
        // A lost data directory is no error if this node may replace the member that had it.
        if knows_other_incarnation && self.local_membership.may_self_replace {
            return Ok(());
        }
        // This node was removed if a membership without it was committed after the membership that has it.
        if self.local_membership.is_member && !hello.is_member && position > self.local_membership.position {
            reached!("handshake/removed");
            return Err(MembershipRefused::Removed { node_id, cluster_id });
        }
        // A peer that lags may still know this node's ID by an earlier data directory that has been removed since. So
        // only the newest membership counts. If a leader has added this node, but this node's log does not show that
        // yet, all followers that respond may lag too, so only the leader's response counts.
        let is_being_added = self.cluster_id.is_some() && !self.local_membership.is_member;
        let is_current = position >= self.newest_membership() && (!is_being_added || hello.leader_id == hello.node_id);
        if is_current && hello.known_incarnation != 0 {
            check_incarnation_is_known(node_id, self.incarnation, cluster_id, hello.known_incarnation)?;
        }
        Ok(())
    }

    /// Fails if this process is a stale copy: a newer committed membership has this member at another address.
    fn check_own_address(&self, hello: &v1::HelloResponse) -> Result<(), MembershipRefused> {
        let (local, there) = (self.local_membership, &hello.committed_address);
        if let Some(own) = &self.own_address
            && local.is_at_recorded_address
            && hello.membership.map(log_id_from_wire) > local.position
            && !there.is_empty()
            && ![there, &hello.known_address].contains(&own)
            && guard!("left-behind")
        {
            reached!("handshake/left-behind");
            return Err(MembershipRefused::InUse { node_id: self.node_id, here: own.clone(), there: there.clone() });
        }
        Ok(())
    }

    /// Checks that two empty nodes would form the same cluster. Once the cluster is formed, its membership counts, and
    /// the `initial_cluster` lists may differ from it. A node that joins later lists only the members that it was
    /// given.
    fn check_initial_clusters_match(
        &self,
        id: u32,
        address: &str,
        hello: &v1::HelloResponse,
    ) -> Result<(), MembershipRefused> {
        let both_are_empty = self.cluster_id.is_none() && hello.cluster_id == 0;
        let one_joins = joins(self.initial_cluster, self.node_id) || joins(&hello.initial_cluster, id);
        // Two members may both have lost their data, and have different lists because they joined at different times.
        let is_self_replacing =
            self.local_membership.may_self_replace && self.responses().any(|other| other.cluster_id != 0);
        if both_are_empty && !one_joins && !is_self_replacing && hello.initial_cluster != self.initial_cluster {
            return Err(MembershipRefused::DifferingLists {
                peer: id,
                address: address.to_owned(),
                ours: describe(self.initial_cluster),
                theirs: describe(&hello.initial_cluster),
            });
        }
        Ok(())
    }

    fn responses(&self) -> impl Iterator<Item = &v1::HelloResponse> {
        self.probes.iter().filter_map(|probe| probe.response.as_ref().ok())
    }

    fn newest_membership(&self) -> Option<LogId> {
        let reported = self.responses().filter_map(|hello| hello.membership).map(log_id_from_wire);
        reported.max().max(self.local_membership.position)
    }

    fn process_at_known_address(&self, id: u32) -> Option<(u64, &str)> {
        let (member, address) = (self.local_membership.members.get(&id)?, self.known_addresses.get(&id)?);
        let probe = self.probes.iter().find(|probe| probe.id == id && probe.address == *address)?;
        let hello = probe.response.as_ref().ok()?;
        ((hello.node_id, hello.incarnation) == (id, member.incarnation)).then_some((hello.process, address.as_str()))
    }

    fn has_moved(&self) -> bool {
        let recorded = self.local_membership.members.get(&self.node_id);
        recorded.zip(self.own_address.as_ref()).is_some_and(|(recorded, own)| recorded.peer_address != *own)
    }
}

fn joins(list: &[v1::InitialMember], id: u32) -> bool {
    list.iter().any(|member| member.id == id && member.joining)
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
mod tests;
