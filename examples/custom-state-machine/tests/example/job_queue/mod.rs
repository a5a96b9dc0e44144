//! A job queue with its own storage, which implements `StateMachine`: on one node that is restarted, and on three nodes of
//! which one is lost.

mod machine;
mod queue;

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine::machine::contract;
use d_engine::prelude::*;
use d_engine::proto::{NodeId, v1};
use d_engine::server::consensus::MemberChange;
use d_engine::server::storage::LogPosition;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use machine::JobQueue;
use queue::{Answer, Command, Question};

async fn start(fleet: &Fleet, id: u32) -> EmbeddedEngine {
    let config = fleet.config(id);
    let directory = config.with_extension("");
    let storage = Arc::new(RocksDBStorageEngine::new(directory.join("log")).unwrap());
    let queue = Arc::new(JobQueue::open(directory.join("queue")).unwrap());
    EmbeddedEngine::start_custom(storage, queue, config.to_str()).await.unwrap()
}

async fn tell(client: &EmbeddedClient, command: &Command) -> Result<Answer, LocalClientError> {
    let answer = client.propose(serde_json::to_vec(command).unwrap()).await?;
    Ok(serde_json::from_slice(&answer).unwrap())
}

async fn counts(client: &EmbeddedClient) -> Result<Answer, LocalClientError> {
    let answer = client.query(serde_json::to_vec(&Question::Counts).unwrap()).await?;
    Ok(serde_json::from_slice(&answer).unwrap())
}

fn add(work: &str) -> Command {
    Command::Add { work: work.into() }
}

fn take(worker: &str, for_ms: u64) -> Command {
    Command::Take { worker: worker.into(), for_ms }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queue_survives_restarts_and_time_goes_on_where_it_stood() {
    let fleet = Fleet::prepared(1);
    for round in 1..=3 {
        let engine = start(&fleet, 1).await;
        engine.wait_ready(TIMEOUT).await.unwrap();
        let client = engine.client();
        assert_eq!(tell(&client, &add("work")).await.unwrap(), Answer::Added(round));
        engine.stop().await.unwrap();
    }
    let engine = start(&fleet, 1).await;
    engine.wait_ready(TIMEOUT).await.unwrap();
    let client = engine.client();
    let work = "work".to_owned();
    assert_eq!(tell(&client, &take("slow", 50)).await.unwrap(), Answer::Taken { id: 1, work: work.clone() });
    wait::until("a job to be given to the next", TIMEOUT, || async {
        match tell(&client, &take("quick", 60_000)).await.unwrap() {
            Answer::Taken { id: 1, .. } => Some(()),
            Answer::Taken { .. } | Answer::Nothing => None,
            other => panic!("{other:?}"),
        }
    })
    .await;
    let finish = Command::Finish { id: 1, worker: "slow".into() };
    assert_eq!(tell(&client, &finish).await.unwrap(), Answer::NotYours);
    engine.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_commands_are_answered_and_key_value_calls_are_unsupported() {
    let fleet = Fleet::prepared(1);
    let engine = start(&fleet, 1).await;
    engine.wait_ready(TIMEOUT).await.unwrap();
    let error = engine.connect_with(Client::builder().call_timeout(TIMEOUT)).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unsupported && error.to_string().contains("custom state machine"), "{error}");
    let client = engine.client();
    let answer = client.propose("nonsense").await.unwrap();
    assert!(matches!(serde_json::from_slice(&answer).unwrap(), Answer::Malformed(_)));
    assert_eq!(counts(&client).await.unwrap(), Answer::Counts { waiting: 0, taken: 0 });
    for error in [
        client.put("k", "v").await.unwrap_err(),
        client.get_eventual("k").await.unwrap_err(),
        client.watch("k").await.map(drop).unwrap_err(),
        client.engine().map(drop).unwrap_err(),
    ] {
        assert!(matches!(error, LocalClientError::Unsupported { .. }), "{error}");
        assert!(error.to_string().contains("propose"), "{error}");
    }
    engine.stop().await.unwrap();
}

/// The thread that applies entries may be the only one that sends heartbeats.
#[test]
fn entries_are_applied_while_the_file_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let queue = JobQueue::open(directory.path()).unwrap();
    // Each flush writes to a temporary file with a new name.
    let unfinished_file = || {
        let mut files = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
        files.find(|file| !file.ends_with("queue.json"))
    };
    std::thread::scope(|scope| {
        let applying = scope.spawn(|| {
            let (begun, mut indexes) = (Instant::now(), 1_u64..);
            loop {
                assert!(begun.elapsed() < TIMEOUT, "entries always waited for the flush");
                let Some(file) = unfinished_file() else { continue };
                for index in indexes.by_ref().take(10) {
                    let position = LogPosition { term: 1.into(), index: index.into() };
                    queue.apply(&CommittedEntry { position, content: EntryContent::Blank }).unwrap();
                }
                if file.exists() {
                    break;
                }
            }
        });
        while !applying.is_finished() {
            queue.flush().unwrap();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_have_one_queue_and_go_on_without_one_which_can_be_removed() {
    let fleet = Fleet::prepared(3);
    let mut engines = Vec::new();
    for id in 1..=3 {
        engines.push(start(&fleet, id).await);
    }
    let (mut expected, mut lost) = (0, None);
    for _ in 0..2 {
        let leader =
            wait::until("a leader", TIMEOUT, || async { engines.iter().position(|engine| engine.is_leader()) }).await;
        let client = engines[leader].client();
        wait::until("it to serve", TIMEOUT, || async { counts(&client).await.ok() }).await;
        if let Some(lost) = lost {
            let consensus = engines[leader].consensus().unwrap();
            consensus.change_members(MemberChange::Remove(lost), false).await.unwrap();
            assert_eq!(consensus.membership().get(lost), None);
        }
        for _ in 0..10 {
            expected += 1;
            assert_eq!(tell(&client, &add("work")).await.unwrap(), Answer::Added(expected));
        }
        for engine in &engines {
            engine.wait_ready(TIMEOUT).await.unwrap();
            let waiting = usize::try_from(expected).unwrap();
            assert_eq!(counts(&engine.client()).await.unwrap(), Answer::Counts { waiting, taken: 0 });
            if !engine.is_leader() {
                assert!(tell(&engine.client(), &add("work")).await.unwrap_err().is_not_leader());
            }
        }
        let stopped = engines.remove(leader);
        stopped.stop().await.unwrap();
        lost = Some(NodeId(stopped.node_id()));
        if engines.len() == 1 {
            break;
        }
    }
    // One of two is no majority: the node refuses, instead of answering from its own state. The node that has gone may
    // have elected it, so for a moment it may still believe that it leads.
    let last = engines[0].client();
    wait::until("the last one to refuse", TIMEOUT, || async {
        // A write that it accepts meanwhile would wait for a quorum until the call timeout.
        let refused = tokio::time::timeout(Duration::from_secs(1), tell(&last, &add("work"))).await.ok()?.unwrap_err();
        (refused.outcome() == v1::Outcome::NotApplied).then_some(())
    })
    .await;
    assert!(counts(&last).await.is_err());
    for engine in engines {
        engine.stop().await.unwrap();
    }
}

#[test]
fn queue_keeps_the_contract() {
    let commands =
        [add("a"), add("b"), take("slow", 50), take("quick", 60_000), Command::Finish { id: 1, worker: "slow".into() }];
    let commands = commands.map(|command| serde_json::to_vec(&command).unwrap().into());
    let queries = [serde_json::to_vec(&Question::Counts).unwrap().into()];
    let scratch = tempfile::tempdir().unwrap();
    contract::check_state_machine(scratch.path(), |directory| JobQueue::open(directory), &commands, &queries).unwrap();
}
