//! Many proposals of one caller at once. The runtime has one thread, so that nothing leaves the queue before the test
//! waits for something.

use std::collections::VecDeque;

use super::*;

fn group(commands: &[(u64, &'static [u8])]) -> VecDeque<(OperationTag, Bytes)> {
    commands
        .iter()
        .map(|(serial, command)| (OperationTag { id: 100 + serial, serial: *serial }, Bytes::from_static(command)))
        .collect()
}

fn propose_all(node: &Node, commands: VecDeque<(OperationTag, Bytes)>, completion_queue: &CompletionQueue) {
    node.consensus.propose_all(ProposalFlow::Local, commands, EntryRequirements::NONE, completion_queue);
}

/// The next answers, by the serials of their proposals.
async fn answers(completion_queue: &CompletionQueue, count: usize) -> Vec<(u64, Answer)> {
    let mut all = Vec::new();
    while all.len() < count {
        within(std::future::poll_fn(|context| completion_queue.poll_take(context, &mut all))).await;
    }
    all.into_iter()
        .map(|(tag, answer)| {
            assert_eq!(tag.id, 100 + tag.serial);
            (tag.serial, answer)
        })
        .collect()
}

#[tokio::test]
async fn a_group_is_applied_in_its_order_and_each_command_has_its_own_answer() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let completion_queue = CompletionQueue::default();
    propose_all(leader, group(&[(1, b"a"), (2, b"b")]), &completion_queue);
    propose_all(leader, group(&[(3, b"c")]), &completion_queue);
    let expected = [(1, Ok("1".into())), (2, Ok("2".into())), (3, Ok("3".into()))];
    assert_eq!(answers(&completion_queue, 3).await, expected);
    assert_eq!(leader.list.commands(), ["a", "b", "c"]);
    assert_eq!(leader.consensus.pending_bytes(), 0);
}

#[tokio::test]
async fn only_a_queued_proposal_can_be_withdrawn() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let completion_queue = CompletionQueue::default();
    propose_all(leader, group(&[(1, b"a"), (2, b"b"), (3, b"c")]), &completion_queue);
    assert!(completion_queue.withdraw(2));
    assert_eq!(answers(&completion_queue, 2).await, [(1, Ok("1".into())), (3, Ok("2".into()))]);
    assert_eq!(leader.list.commands(), ["a", "c"]);
    for serial in 1..=3 {
        assert!(!completion_queue.withdraw(serial), "{serial} has left the queue");
    }
}

#[tokio::test]
async fn nothing_is_proposed_for_a_caller_that_is_gone() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let completion_queue = CompletionQueue::default();
    propose_all(leader, group(&[(1, b"a"), (2, b"b")]), &completion_queue);
    drop(completion_queue);
    leader.consensus.propose(Bytes::from_static(b"c")).await.unwrap();
    assert_eq!(leader.list.commands(), ["c"]);
    assert_eq!(leader.consensus.pending_bytes(), 0);
}

#[tokio::test]
async fn the_answers_to_a_caller_that_is_gone_are_given_to_no_other_caller() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let (gone, other) = (CompletionQueue::default(), CompletionQueue::default());
    propose_all(leader, group(&[(1, b"a"), (2, b"b")]), &gone);
    propose_all(leader, group(&[(1, b"c")]), &other);
    // One log entry has all commands as soon as the first commands have been dequeued.
    while gone.withdraw(0) {
        tokio::task::yield_now().await;
    }
    drop(gone);
    assert_eq!(answers(&other, 1).await, [(1, Ok("3".into()))]);
}

#[tokio::test]
async fn a_refused_command_does_not_affect_the_others_of_its_group() {
    static LARGE: [u8; 500 << 10] = [0; 500 << 10];
    static TOO_LARGE: [u8; crate::limits::COMMAND_BYTES_MAX + 1] = [0; crate::limits::COMMAND_BYTES_MAX + 1];
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let completion_queue = CompletionQueue::default();
    let commands = group(&[(1, &TOO_LARGE), (2, &LARGE), (3, b"small"), (4, &LARGE), (5, &LARGE), (6, b"small")]);
    propose_all(leader, commands, &completion_queue);
    let mut answers = answers(&completion_queue, 6).await;
    answers.sort_by_key(|(serial, _)| *serial);
    let overloaded = Err(ProposeError::Overloaded { pending_bytes_max: 1 << 20 });
    let expected = [
        (1, Err(ProposeError::TooLarge { bytes: TOO_LARGE.len() })),
        (2, Ok("1".into())),
        (3, Ok("2".into())),
        (4, Ok("3".into())),
        (5, overloaded.clone()),
        (6, overloaded),
    ];
    assert_eq!(answers, expected);
    assert_eq!(leader.consensus.pending_bytes(), 0);
}

#[tokio::test]
async fn a_group_is_refused_by_a_node_that_does_not_lead() {
    let cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader().await.consensus.node_id();
    for node in cluster.nodes.iter().filter(|node| node.consensus.node_id() != leader) {
        let completion_queue = CompletionQueue::default();
        propose_all(node, group(&[(1, b"a"), (2, b"b")]), &completion_queue);
        let rejected = Err(ProposeError::NotLeader);
        assert_eq!(answers(&completion_queue, 2).await, [(1, rejected.clone()), (2, rejected)]);
    }
}

#[tokio::test]
async fn a_group_that_a_node_took_before_it_stopped_is_answered() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let completion_queue = CompletionQueue::default();
    leader.consensus.stop().await;
    propose_all(leader, group(&[(1, b"a"), (2, b"b")]), &completion_queue);
    for (serial, answer) in answers(&completion_queue, 2).await {
        assert!(answer.is_err(), "{serial}: {answer:?}");
    }
}
