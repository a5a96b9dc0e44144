//! A leader that is elected during a membership change, and cannot finish it.

use std::collections::BTreeMap;

use super::*;
use crate::consensus::types::{Entry, LogId, Payload, RaftMembership, entry};
use crate::storage::{Identity, StorageState};

/// A disk that stores the vote for a candidate, and fails when that candidate sends its first request as the leader.
struct FailingAfterVote(MemoryStorageEngine);

impl StorageEngine for FailingAfterVote {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.0.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.0.read(start, end, bytes_max)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.0.sync()
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        if operations.iter().any(|operation| matches!(operation, StorageOperation::SaveVote(vote) if vote.committed)) {
            return Err(StorageError::Corrupt { what: "the vote".into(), path: "log".into(), message: "worn".into() });
        }
        self.0.write(operations, durability)
    }
}

/// The log of member `id`, with these entries, of which the first is committed.
pub(super) fn log_of(id: u32, payloads: &[Payload]) -> MemoryStorageEngine {
    let mut operations = vec![
        StorageOperation::SaveIdentity(Identity { node_id: NodeId(id), incarnation: id.into(), cluster_id: Some(7) }),
        StorageOperation::SaveVote(Vote { term: Term(1), node_id: NodeId(2), committed: true }),
    ];
    operations.extend(payloads.iter().cloned().zip(0..).map(|(payload, index)| {
        StorageOperation::Append(entry::encode(&Entry { log_id: LogId::new_term_index(1, index), payload }))
    }));
    operations.push(StorageOperation::SaveCommitted(LogPosition { term: Term(1), index: LogIndex(0) }));
    let log = MemoryStorageEngine::default();
    log.write(&operations, Durability::Fsync).unwrap();
    log
}

/// A log entry with these sets of voters.
pub(super) fn configuration(members: &[v1::InitialMember], voters: &[&[u32]]) -> Payload {
    let recorded = members.iter().map(|member| {
        let (address, incarnation) = (member.address.clone(), member.id.into());
        (member.id, Member { peer_address: address.clone(), client_address: address, incarnation, ..Member::default() })
    });
    let voters = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
    Payload::Membership(RaftMembership::new(voters, recorded.collect::<BTreeMap<_, _>>()).unwrap())
}

/// Otherwise the change may still be lost, or an operator may stop a node that the previous voters still need.
#[tokio::test]
async fn a_repeated_change_is_not_reported_as_made_before_it_is_complete() {
    for case in ["add", "promote", "demote", "remove", "promote removed"] {
        let (first, second, third) = (listen().await, listen().await, listen().await);
        let all = [member(1, &first), member(2, &second), member(3, &third)];
        let [two, three] = [2, 3].map(|count| configuration(&all[..count], &[&[1, 2]]));
        let log = match case {
            "add" => [two, three],
            "promote" => [three, configuration(&all, &[&[1, 2], &[1, 2, 3]])],
            "demote" => [three, configuration(&all, &[&[1, 2], &[1]])],
            _ => [three, two],
        };
        let leader = Node::start(1, &all, Arc::new(log_of(1, &log)), first).await;
        let follower = Node::start(2, &all, Arc::new(FailingAfterVote(log_of(2, &log[..1]))), second).await;
        within(follower.consensus.failure().wait_for(Option::is_some)).await.unwrap();

        let change = |change| within(leader.consensus.change_members(change, false));
        let repeated = match case {
            "add" => {
                let peer_address = all[2].address.clone();
                let placement = v1::MemberPlacement { id: 3, peer_address, is_new: true, promotable: false };
                within(leader.consensus.add_or_move_member(placement)).await
            }
            "promote" | "promote removed" => change(MemberChange::Promote(NodeId(3))).await,
            "demote" => change(MemberChange::Demote(NodeId(2))).await,
            _ => change(MemberChange::Remove(NodeId(3))).await,
        };
        assert!(matches!(repeated, Err(ChangeError::InProgress)), "{case}: {repeated:?}");
    }
}

/// Node 1 may be a clone. If it completed the promotion first, it could commit with node 3, and its original with node
/// 2.
#[tokio::test]
async fn a_leader_that_has_moved_records_its_address_before_it_leaves_joint_consensus() {
    let (former, moved, second, third) = (listen().await, listen().await, listen().await, listen().await);
    let recorded = [member(1, &former), member(2, &second), member(3, &third)];
    let configured = [member(1, &moved), recorded[1].clone(), recorded[2].clone()];
    drop((former, third));
    let log = [configuration(&recorded, &[&[1, 2]]), configuration(&recorded, &[&[1, 2], &[1, 2, 3]])];
    let disk = Arc::new(log_of(1, &log));
    let leader = Node::start(1, &configured, disk.clone(), moved).await;
    let _follower = Node::start(2, &configured, Arc::new(log_of(2, &log[..1])), second).await;

    let completed = until_some("the promotion is complete", || {
        let end = disk.state().unwrap().last?.index.get() + 1;
        let records = disk.read(LogIndex(2), LogIndex(end), usize::MAX).unwrap();
        records.into_iter().find_map(|record| match entry::decode(record).unwrap().payload {
            Payload::Membership(membership) if membership.get_joint_config().len() == 1 => Some(membership),
            _ => None,
        })
    });
    assert_eq!(completed.await.get_node(&1).unwrap().peer_address, leader.address);
}

#[tokio::test]
async fn a_quorum_of_a_joint_configuration_has_a_majority_of_both_sets_of_voters() {
    let (first, second, third) = (listen().await, listen().await, listen().await);
    let all = [member(1, &first), member(2, &second), member(3, &third)];
    let log = [configuration(&all, &[&[1, 2], &[1, 2, 3]])];
    let node = Node::start(1, &all, Arc::new(log_of(1, &log)), first).await;
    until("it knows the members", || node.consensus.membership().voters().count() == 3).await;
    assert!(node.consensus.is_quorum(&[1, 2].map(NodeId)));
    assert!(!node.consensus.is_quorum(&[1, 3].map(NodeId)));
}

/// The configuration is the joint one from {1, 2} to {2}. Only node 1 can be elected, since its log is longer, and node
/// 2 fails right after its vote.
#[tokio::test]
async fn a_leader_whose_only_successor_is_silent_pauses_between_attempts_to_step_down() {
    let (mut logged, _logging) = read_log();
    let (first, second) = (listen().await, listen().await);
    let members = [member(1, &first), member(2, &second)];
    let log = [configuration(&members, &[&[1, 2], &[2]]), Payload::Blank];
    let _leader = Node::start(1, &members, Arc::new(log_of(1, &log)), first).await;
    let successor = Node::start(2, &members, Arc::new(FailingAfterVote(log_of(2, &log[..1]))), second).await;
    within(successor.consensus.failure().wait_for(Option::is_some)).await.unwrap();

    // The leader reports the silence after its liveness timeout: enough time for thousands of attempts without a pause.
    let silent = format!("member 2 at {}", successor.address);
    let log = within(logged.wait_for(|log| log.contains(&silent))).await.unwrap();
    let attempts = log.matches("is no longer a voter").count();
    assert!((1..100).contains(&attempts), "{attempts} attempts");
}
