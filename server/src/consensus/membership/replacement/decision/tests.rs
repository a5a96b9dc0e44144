//! Each row changes one situation: node 1 leads three voters, and an empty node asks to replace member 3.

use super::*;
use crate::consensus::types::Member;

struct Situation {
    view: ClusterView,
    has_waited_for_responses: bool,
    successor: v1::HelloResponse,
    is_at_member_address: bool,
    hello_at_known_address: Option<v1::HelloResponse>,
    voters: Vec<v1::HelloResponse>,
    replaced_too_often: Vec<u32>,
}

type Row = (&'static str, fn(&mut Situation), Result<(), Rejection>);

fn hello(id: u32) -> v1::HelloResponse {
    v1::HelloResponse {
        node_id: id,
        incarnation: u64::from(id) * 11,
        cluster_id: 7,
        leader_id: 1,
        ..Default::default()
    }
}

impl Situation {
    fn new() -> Self {
        let mut situation = Self {
            view: ClusterView::of_leader(0),
            has_waited_for_responses: true,
            successor: v1::HelloResponse { node_id: 3, incarnation: 99, replaces: 33, ..Default::default() },
            is_at_member_address: true,
            hello_at_known_address: None,
            voters: Vec::new(),
            replaced_too_often: Vec::new(),
        };
        situation.add(1).add(2).add(3).silence(3).voters.remove(0);
        situation
    }

    fn add(&mut self, id: u32) -> &mut Self {
        self.view.members.insert(id, Member { incarnation: hello(id).incarnation, ..Member::default() });
        self.view.voter_sets[0].insert(id);
        self.view.lags.insert(id, 0);
        self.voters.push(hello(id));
        self
    }

    fn silence(&mut self, id: u32) -> &mut Self {
        self.view.lags.remove(&id);
        self.voters.retain(|hello| hello.node_id != id);
        self
    }

    fn demote(&mut self, id: u32, promotable: bool) -> &mut Self {
        self.view.voter_sets[0].remove(&id);
        self.view.members.get_mut(&id).unwrap().promotable = promotable;
        self
    }
}

fn check(rows: &[Row]) {
    for (name, change, expected) in rows {
        let mut situation = Situation::new();
        change(&mut situation);
        let evidence = ReplacementEvidence {
            id: 3,
            leader_id: 1,
            cluster_id: 7,
            view: &situation.view,
            has_unrecorded_move: false,
            has_waited_for_responses: situation.has_waited_for_responses,
            successor: &situation.successor,
            is_at_member_address: situation.is_at_member_address,
            hello_at_known_address: situation.hello_at_known_address.as_ref(),
            voters: &situation.voters,
            replaced_too_often: &situation.replaced_too_often,
        };
        assert_eq!(decide(&evidence), *expected, "{name}");
    }
}

#[test]
fn only_the_successor_at_the_members_address_can_request_a_replacement() {
    const NOT_REQUESTED: Result<(), Rejection> = Err(Rejection::NotRequested);
    check(&[
        ("an empty successor", |_| {}, Ok(())),
        ("an earlier leader has contacted it", |s| s.successor.cluster_id = 7, Ok(())),
        ("it has not opted in", |s| s.successor.replaces = 0, NOT_REQUESTED),
        ("it names an earlier incarnation", |s| s.successor.replaces = 32, NOT_REQUESTED),
        ("it is the member already", |s| s.successor.incarnation = 33, NOT_REQUESTED),
        ("it has another ID", |s| s.successor.node_id = 4, NOT_REQUESTED),
        ("it is of another cluster", |s| s.successor.cluster_id = 8, NOT_REQUESTED),
        ("the member was removed", |s| _ = s.view.members.remove(&3), NOT_REQUESTED),
        ("it is elsewhere", |s| s.is_at_member_address = false, Err(Rejection::OtherAddress)),
    ]);
}

#[test]
fn a_member_that_may_still_run_is_not_replaced() {
    check(&[
        ("it responds to heartbeats", |s| _ = s.view.lags.insert(3, 0), Err(Rejection::RecentlyHeard)),
        ("it responds to a hello", |s| s.hello_at_known_address = Some(hello(3)), Err(Rejection::StillResponds)),
        ("it had no time to respond", |s| s.has_waited_for_responses = false, Err(Rejection::NewLeader)),
    ]);
}

#[test]
fn the_other_voters_must_be_a_quorum_now() {
    let no_quorum = |responding, voters| Err(Rejection::NoQuorum { responding, voters });
    check(&[
        ("node 2 has just died", |s| s.voters.clear(), no_quorum(1, 3)),
        ("node 2 misses heartbeats", |s| _ = s.view.lags.remove(&2), no_quorum(1, 3)),
        ("node 2 is empty too", |s| s.voters[0].incarnation = 98, no_quorum(1, 3)),
        ("node 2 follows another leader", |s| s.voters[0].leader_id = 2, no_quorum(1, 3)),
        ("one of two voters", |s| _ = s.demote(2, false), no_quorum(1, 2)),
        ("the learner of a single voter", |s| _ = s.demote(2, false).demote(3, false), Ok(())),
        ("two of four voters", |s| _ = s.add(4).silence(4), no_quorum(2, 4)),
        ("three of five voters", |s| _ = s.add(4).add(5).silence(5), Ok(())),
    ]);
}

#[test]
fn one_change_is_under_way_at_a_time() {
    check(&[
        ("joint consensus", |s| s.view.voter_sets.insert(0, [1, 2].into()), Err(Rejection::ChangeInProgress)),
        ("an uncommitted change", |s| s.view.is_membership_committed = false, Err(Rejection::ChangeInProgress)),
        ("another is demoted", |s| _ = s.add(4).demote(4, true).silence(4), Err(Rejection::OtherLearner(4))),
        ("another catches up", |s| _ = s.add(4).demote(4, true).demote(3, true), Err(Rejection::OtherLearner(4))),
        ("a permanent learner", |s| _ = s.add(4).demote(4, false), Ok(())),
        ("an earlier leader began this one", |s| _ = s.demote(3, true), Ok(())),
        ("two learners are lost", |s| _ = s.add(4).demote(4, true).silence(4).demote(3, true), Ok(())),
    ]);
}

#[test]
fn the_limit_holds_if_any_voter_remembers_it() {
    check(&[
        ("the leader", |s| s.replaced_too_often = vec![3], Err(Rejection::TooOften)),
        ("a follower", |s| s.voters[0].replaced_too_often = vec![3], Err(Rejection::TooOften)),
        ("for another member", |s| s.voters[0].replaced_too_often = vec![2], Ok(())),
    ]);
}
