//! Each row changes one situation: node 1 restarts as a member of cluster 7, and members 2 and 3 respond.

use super::*;

struct Situation {
    cluster_id: Option<u64>,
    initial_cluster: Vec<v1::InitialMember>,
    local_membership: LocalMembership,
    stage: HandshakeStage,
    /// Only the first probe is evaluated.
    probes: Vec<HelloResult>,
}

type Row = (&'static str, fn(&mut Situation), &'static str);

fn address(id: u32) -> String {
    format!("n{id}:9081")
}

fn incarnation(id: u32) -> u64 {
    u64::from(id) * 11
}

fn position(index: u64) -> Option<v1::LogId> {
    (index > 0).then_some(v1::LogId { term: 1, index })
}

impl Situation {
    fn new() -> Self {
        let initial = |id| v1::InitialMember { id, address: address(id), learner: false, joining: false };
        let initial_cluster: Vec<_> = (1..=3).map(initial).collect();
        let member = |id| (id, Member { peer_address: address(id), incarnation: incarnation(id), ..Member::default() });
        let hello = |id| v1::HelloResponse {
            protocol_version: PEER_PROTOCOL_VERSION,
            node_id: id,
            incarnation: incarnation(id),
            process: id.into(),
            cluster_id: 7,
            initial_cluster: initial_cluster.clone(),
            known_incarnation: incarnation(1),
            is_member: true,
            membership: position(5),
            ..Default::default()
        };
        let probes = (2..=3).map(|id| HelloResult { id, address: address(id), response: Ok(hello(id)) }).collect();
        let (members, position) = ((1..=3).map(member).collect(), position(5).map(log_id_from_wire));
        let local_membership = LocalMembership {
            members,
            position,
            is_member: true,
            is_at_recorded_address: true,
            may_self_replace: false,
        };
        Self { cluster_id: Some(7), initial_cluster, local_membership, stage: HandshakeStage::Starting, probes }
    }

    fn hello(&mut self) -> &mut v1::HelloResponse {
        self.probes[0].response.as_mut().unwrap()
    }

    /// Node 1 has no data, and node 2 knows it by this incarnation, in the membership at this index.
    fn empty(&mut self, known_incarnation: u64, index: u64) -> &mut Self {
        (self.cluster_id, self.local_membership) = (None, LocalMembership::default());
        self.knows(known_incarnation, index)
    }

    fn knows(&mut self, known_incarnation: u64, index: u64) -> &mut Self {
        let hello = self.hello();
        (hello.known_incarnation, hello.is_member, hello.membership) = (known_incarnation, false, position(index));
        self
    }

    /// Nodes 1 and 2 have no data, and different lists.
    fn differing_lists(&mut self) -> &mut Self {
        self.empty(0, 0).hello().cluster_id = 0;
        self.hello().initial_cluster.pop();
        self
    }

    /// Node 2 belongs to another cluster, and node 3 does not respond in this round.
    fn stranger_and_silence(&mut self) {
        self.hello().cluster_id = 8;
        self.probes[1].response = Err("down".to_owned());
    }

    /// This process responds as node 2 at another address, which is now the configured one.
    fn second_address(&mut self, process: u64) -> &mut Self {
        let response = Ok(v1::HelloResponse { process, ..self.hello().clone() });
        self.initial_cluster[1].address = address(9);
        self.probes.insert(0, HelloResult { id: 2, address: address(9), response });
        self
    }

    /// Node 1 is not at its recorded address.
    fn moved(&mut self) -> &mut Self {
        (self.initial_cluster[0].address, self.local_membership.is_at_recorded_address) = (address(8), false);
        self
    }

    /// Node 2 has committed a membership at this index that has node 1 elsewhere.
    fn recorded_elsewhere(&mut self, index: u64) {
        (self.hello().committed_address, self.hello().membership) = (address(7), position(index));
    }

    fn decide(&self) -> Result<HelloOutcome, MembershipRefused> {
        let members = self.local_membership.members.iter();
        let round = HelloRound {
            node_id: 1,
            incarnation: incarnation(1),
            cluster_id: self.cluster_id,
            own_address: Some(self.initial_cluster[0].address.clone()),
            state_machine: "queue",
            initial_cluster: &self.initial_cluster,
            local_membership: &self.local_membership,
            known_addresses: members.map(|(id, member)| (*id, member.peer_address.clone())).collect(),
            stage: self.stage,
            probes: &self.probes,
        };
        let HelloResult { id, address, response } = &self.probes[0];
        round.evaluate_response(*id, address, response.as_ref().unwrap())
    }
}

fn check(rows: &[Row]) {
    for (name, change, expected) in rows {
        let mut situation = Situation::new();
        change(&mut situation);
        let decision = format!("{:?}", situation.decide());
        assert!(decision.starts_with(expected), "{name}: {decision}");
    }
}

#[test]
fn a_member_is_the_process_at_its_known_address() {
    check(&[
        ("nothing has changed", |_| {}, "Ok(Expected"),
        ("it has lost its data", |s| s.hello().incarnation = 99, "Ok(OtherIncarnation"),
        ("one process has two addresses", |s| _ = s.second_address(2), "Ok(Expected"),
        ("its old address is silent", |s| s.second_address(9).probes[1].response = Err(String::new()), "Ok(Moved"),
        ("the original still runs", |s| _ = s.second_address(9), r#"Ok(ClonedMember { original: "n2:9081""#),
        ("this node was left behind", |s| s.recorded_elsewhere(6), "Err(InUse"),
        ("node 2 has missed its move", |s| s.recorded_elsewhere(4), "Ok(Expected"),
        ("this node moves on", |s| s.moved().recorded_elsewhere(6), "Ok(Expected"),
        ("this node is a copy too", |s| s.second_address(9).initial_cluster[0].address = address(8), "Err(InUse"),
    ]);
}

#[test]
fn an_unexpected_node_stops_only_a_node_that_may_be_misconfigured() {
    check(&[
        ("another ID, and node 3 responds", |s| s.hello().node_id = 4, "Ok(UnexpectedNode"),
        ("another cluster, and node 3 responds", |s| s.hello().cluster_id = 8, "Ok(UnexpectedNode"),
        ("node 3 is silent", Situation::stranger_and_silence, "Ok(UnexpectedNode"),
        ("an outdated list", |s| s.second_address(9).hello().cluster_id = 8, "Ok(UnexpectedNode"),
        ("configured for another cluster", |s| s.moved().second_address(9).hello().cluster_id = 8, "Ok(UnexpectedNode"),
        ("this node is empty", |s| s.empty(0, 5).hello().node_id = 4, "Err(OtherNode"),
        ("an older protocol", |s| s.hello().protocol_version -= 1, "Err(OtherProtocol"),
        (
            "once confirmed",
            |s| (s.stage, s.hello().protocol_version) = (HandshakeStage::Confirmed, 0),
            "Ok(UnexpectedNode",
        ),
        (
            "not configured",
            |s| (s.initial_cluster[1].address, s.hello().node_id) = (address(9), 4),
            "Ok(UnexpectedNode",
        ),
    ]);
}

#[test]
fn only_the_newest_membership_stops_a_removed_or_wiped_node() {
    check(&[
        ("removed later", |s| _ = s.knows(0, 6), "Err(Removed"),
        ("replaced later", |s| _ = s.knows(10, 6), "Err(Removed"),
        ("the peer lags behind this node", |s| _ = s.knows(10, 4), "Ok(Expected"),
        ("wiped", |s| _ = s.empty(10, 5), "Err(LostDirectory"),
        ("wiped, but the peer lags behind node 3", |s| _ = s.empty(10, 4), "Ok(Expected"),
        ("never added", |s| _ = s.empty(0, 5), "Ok(Expected"),
    ]);
}

#[test]
fn only_a_leader_stops_a_node_that_catches_up() {
    fn catch_up(situation: &mut Situation, leader: u32) {
        situation.empty(10, 5).hello().leader_id = leader;
        situation.cluster_id = Some(7);
    }
    check(&[
        ("a follower may have missed its addition", |s| catch_up(s, 3), "Ok(Expected"),
        ("the leader has replaced it", |s| catch_up(s, 2), "Err(LostDirectory"),
    ]);
}

#[test]
fn a_possible_successor_keeps_running_unless_it_was_removed() {
    fn enable(situation: &mut Situation) {
        situation.local_membership.may_self_replace = true;
    }
    check(&[
        ("wiped", |s| enable(s.empty(10, 5)), "Ok(Expected"),
        ("its replacement was not committed", |s| enable(s.knows(10, 6)), "Ok(Expected"),
        ("removed", |s| enable(s.knows(0, 6)), "Err(Removed"),
        ("the peer is wiped too", |s| enable(s.differing_lists()), "Ok(Expected"),
    ]);
}

#[test]
fn empty_nodes_need_the_same_list_unless_one_joins() {
    check(&[
        ("both are empty", |s| _ = s.differing_lists(), "Err(DifferingLists"),
        ("this node joins", |s| s.differing_lists().initial_cluster[0].joining = true, "Ok(Expected"),
        ("the peer joins", |s| s.differing_lists().hello().initial_cluster[1].joining = true, "Ok(Expected"),
        ("the peer has a cluster", |s| s.differing_lists().hello().cluster_id = 7, "Ok(Expected"),
    ]);
}

#[test]
fn another_protocol_version_is_reported_with_both_versions() {
    for theirs in [PEER_PROTOCOL_VERSION - 1, PEER_PROTOCOL_VERSION + 1] {
        let mut situation = Situation::new();
        situation.hello().protocol_version = theirs;
        let message = situation.decide().unwrap_err().to_string();
        let versions = format!("uses peer protocol {theirs}, but this node uses {PEER_PROTOCOL_VERSION}");
        assert!(message.contains(&versions) && message.contains("upgrade the older"), "{message}");
    }
}

#[test]
fn only_the_founder_forms_a_cluster_and_only_of_empty_nodes() {
    for (status, cluster_id, missing, expected) in [
        (MemberStatus::Founder, 0, 0, NextStep::FormCluster),
        (MemberStatus::Founder, 0, 1, NextStep::Wait),
        (MemberStatus::Founder, 7, 0, NextStep::Wait),
        (MemberStatus::NonMember, 0, 0, NextStep::Wait),
        (MemberStatus::Recorded, 7, 0, NextStep::Confirm),
        (MemberStatus::Recorded, 7, 1, NextStep::Retry),
        (MemberStatus::Unrecorded, 7, 0, NextStep::Announce),
        (MemberStatus::Unrecorded, 7, 1, NextStep::Announce),
    ] {
        let hellos = HelloResponses::from([(2, v1::HelloResponse { cluster_id, ..Default::default() })]);
        assert_eq!(next_step(status, &hellos, missing), expected, "{status:?} {cluster_id} {missing}");
    }
}

#[test]
fn only_a_new_node_stops_for_a_different_state_machine() {
    check(&[
        ("another name", |s| s.empty(0, 5).hello().state_machine = "dns".into(), "Err(OtherStateMachine"),
        ("the same name", |s| s.empty(0, 5).hello().state_machine = "queue".into(), "Ok(Expected"),
        ("not named yet", |s| s.empty(0, 5).hello().state_machine = "custom".into(), "Ok(Expected"),
        ("a released member", |s| s.empty(0, 5).hello().state_machine.clear(), "Ok(Expected"),
        ("this node is a member", |s| s.hello().state_machine = "dns".into(), "Ok(Expected"),
        (
            "the peer only asks to join",
            |s| {
                let hello = s.empty(0, 0).hello();
                (hello.cluster_id, hello.initial_cluster[1].joining, hello.state_machine) = (0, true, "dns".into());
            },
            "Ok(Expected",
        ),
    ]);
}

#[test]
fn a_member_looks_for_its_original_only_where_a_current_log_has_it() {
    let local = Situation::new().local_membership;
    for (index, looks) in [(4, false), (5, true), (6, true)] {
        let hello = v1::HelloResponse { known_address: address(9), membership: position(index), ..Default::default() };
        assert_eq!(local.reported_address(&hello).is_some(), looks, "{index}");
    }
}
