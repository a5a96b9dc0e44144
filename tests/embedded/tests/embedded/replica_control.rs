//! What a control plane needs of a `Replica`: changes, versions, decisions, timers, and snapshots that stall nothing.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use d_engine::machine::{Consistency, Context, Leader, Machine, Outcome, Replica, StateDigest, StoreTime, codec};
use d_engine::prelude::*;
use d_engine::proto::{ErrorCode, v1};
use d_engine::server::config::InitialClusterState;
use d_engine::server::consensus::MemberChange;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::cluster::allow_new_cluster;
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::replica::{config, make_leader, stop};

/// Lets a test hold up `save`, and see how many members are in it.
#[derive(Default)]
struct Saves {
    gate: Mutex<()>,
    begun: watch::Sender<u32>,
    clones: bool,
}

/// Records the context of each command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Journal<const VERSION: u32> {
    /// The version, the term and the time.
    entries: Vec<(u32, u64, StoreTime)>,
    timer: Option<StoreTime>,
    #[serde(skip)]
    saves: Arc<Saves>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Record,
    Upload(Vec<u8>),
    SetTimer(Option<Duration>),
}

impl<const VERSION: u32> Machine for Journal<VERSION> {
    const NAME: &'static str = "journal";
    const VERSION: u32 = VERSION;
    type Command = Command;
    type Response = (u32, u64, StoreTime);

    fn apply(&mut self, command: Command, context: &Context) -> Self::Response {
        match command {
            Command::Record => {}
            Command::Upload(bytes) => assert_eq!(bytes, vec![u8::MAX; 1 << 20]),
            Command::SetTimer(after) => self.timer = after.map(|after| context.time.after(after)),
        }
        self.entries.push((context.version, context.term, context.time));
        (context.version, context.term, context.time)
    }

    fn next_timer(&self) -> Option<(StoreTime, Command)> {
        Some((self.timer?, Command::SetTimer(None)))
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        self.saves.clones.then(|| self.clone())
    }

    fn save(&self, snapshot: &mut dyn Write) -> io::Result<()> {
        self.saves.begun.send_modify(|begun| *begun += 1);
        drop(self.saves.gate.blocking_lock());
        codec::write(self, snapshot)
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        *self = Self { saves: self.saves.clone(), ..codec::read(snapshot)? };
        Ok(())
    }

    /// As with a new field, which changes the hash of the same state.
    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest { version: 1, hash: self.entries.len() as u64 + u64::from(VERSION) })
    }
}

async fn start<const VERSION: u32>(config: RaftNodeConfig) -> Replica<Journal<VERSION>> {
    Replica::start(config, Journal::default()).await.unwrap()
}

async fn start_three(fleet: &Fleet) -> [Replica<Journal<0>>; 3] {
    let replicas = [start(config(fleet, 1)).await, start(config(fleet, 2)).await, start(config(fleet, 3)).await];
    make_leader(replicas[0].engine(), &[replicas[1].engine(), replicas[2].engine()]).await;
    replicas
}

/// Node 1 alone is the cluster, and node 2 waits to be added. Also returns the address of that.
fn founder_and_newcomer(fleet: &Fleet) -> (RaftNodeConfig, RaftNodeConfig, String) {
    let (mut founder, newcomer) = (config(fleet, 1), config(fleet, 2));
    let address = newcomer.cluster.initial_cluster[1].address.clone();
    founder.cluster.initial_cluster.truncate(1);
    founder.cluster.initial_cluster_state = InitialClusterState::Existing;
    allow_new_cluster(&founder.cluster.db_root_dir);
    founder.cluster.listen_address = Some(founder.cluster.initial_cluster[0].address.clone());
    founder.raft.snapshot.retained_log_entries = 0;
    (founder, newcomer, address)
}

fn applied(engine: &EmbeddedEngine) -> u64 {
    engine.consensus().unwrap().progress().applied.get()
}

#[tokio::test]
async fn a_new_member_shows_nothing_until_it_has_the_data_and_then_follows_changes_across_its_snapshot() {
    let fleet = Fleet::prepared(2);
    let (founder, mut newcomer, peer_address) = founder_and_newcomer(&fleet);
    newcomer.network.call_timeout = Duration::from_millis(300);
    let founder = start::<0>(founder).await;
    for _ in 0..300 {
        founder.execute(Command::Record).await.unwrap();
    }
    let consensus = founder.engine().consensus().unwrap();
    consensus.trigger_snapshot().await.unwrap();
    let newcomer = start::<0>(newcomer).await;
    let error = newcomer.read_with(Consistency::Eventual, |_| ()).await.unwrap_err();
    assert!(error.to_string().contains("has no data yet"), "{error}");

    let mut lengths = newcomer.changes(|journal| journal.entries.len());
    let add = consensus.change_members(MemberChange::Add { peer_address, promotable: false }, false);
    let ready = async {
        newcomer.engine().wait_ready(TIMEOUT).await.unwrap();
        newcomer.read_with(Consistency::Eventual, |journal| journal.entries.len()).await.unwrap()
    };
    let (added, when_ready, first) = tokio::join!(add, ready, timeout(TIMEOUT, lengths.next()));
    assert_eq!((added, when_ready, first.unwrap()), (Ok(()), 300, Some(300)));
    founder.execute(Command::Record).await.unwrap();
    assert_eq!(timeout(TIMEOUT, lengths.next()).await.unwrap(), Some(301));

    stop([newcomer.engine(), founder.engine()]).await;
    assert_eq!(lengths.next().await, None);
    assert!(matches!(founder.wait_for(|_| None::<()>).await, Err(LocalClientError::Stopped)));
}

#[tokio::test]
async fn a_new_cluster_begins_with_its_version_and_takes_no_older_node() {
    let fleet = Fleet::prepared(2);
    let (founder, newcomer, peer_address) = founder_and_newcomer(&fleet);
    let founder = start::<2>(founder).await;
    assert_eq!(founder.execute(Command::Record).await.unwrap().0, 2);
    let older = start::<1>(newcomer).await;
    let add = MemberChange::Add { peer_address, promotable: false };
    let error = founder.engine().consensus().unwrap().change_members(add, false).await.unwrap_err();
    assert!(error.to_string().contains("agreed on version 2"), "{error}");
    stop([older.engine(), founder.engine()]).await;
}

#[tokio::test]
async fn an_older_node_is_not_added_while_the_leader_has_yet_to_apply_the_agreement() {
    let (fleet, saves) = (Fleet::prepared(3), Arc::new(Saves::default()));
    let address = |id: usize| config(&fleet, 1).cluster.initial_cluster[id - 1].address.clone();
    let leader = Journal::<1> { saves: saves.clone(), ..Journal::default() };
    let old = start::<0>(founder_and_newcomer(&fleet).0).await;
    let [learner, older] = [start::<0>(config(&fleet, 2)).await, start::<0>(config(&fleet, 3)).await];
    old.execute(Command::Record).await.unwrap();
    let add = |id| MemberChange::Add { peer_address: address(id), promotable: false };
    old.engine().consensus().unwrap().change_members(add(2), false).await.unwrap();
    stop([learner.engine(), old.engine()]).await;

    let leader = Replica::start(founder_and_newcomer(&fleet).0, leader).await.unwrap();
    leader.execute(Command::Record).await.unwrap();
    let (gate, consensus) = (saves.gate.lock().await, leader.engine().consensus().unwrap());
    let (saved, added) = tokio::join!(consensus.trigger_snapshot(), async {
        saves.begun.subscribe().wait_for(|begun| *begun > 0).await.unwrap();
        let (before, learner) = (consensus.progress().last_log, start::<1>(config(&fleet, 2)).await);
        wait::until("the agreement", TIMEOUT, || async { (consensus.progress().last_log > before).then_some(()) })
            .await;
        let resume = wait::pass(Duration::from_millis(300)).map(|()| drop(gate));
        let (added, ()) = tokio::join!(consensus.change_members(add(3), false), resume);
        stop([learner.engine()]).await;
        added
    });
    saved.unwrap();
    assert!(added.unwrap_err().to_string().contains("agreed on version 1"));
    stop([older.engine(), leader.engine()]).await;
}

#[tokio::test]
async fn a_learner_that_is_down_holds_the_version_and_a_replay_keeps_the_old_one() {
    let fleet = Fleet::prepared(2);
    let (founder, newcomer, peer_address) = founder_and_newcomer(&fleet);
    let (old, learner) = (start::<0>(founder.clone()).await, start::<1>(newcomer.clone()).await);
    old.execute(Command::Record).await.unwrap();
    let add = MemberChange::Add { peer_address, promotable: false };
    old.engine().consensus().unwrap().change_members(add, false).await.unwrap();
    stop([learner.engine(), old.engine()]).await;

    let upgraded = start::<1>(founder).await;
    assert_eq!(upgraded.execute(Command::Record).await.unwrap().0, 0);
    let learner = start::<1>(newcomer).await;
    wait::until("the new version", TIMEOUT, || async {
        (upgraded.execute(Command::Record).await.unwrap().0 == 1).then_some(())
    })
    .await;
    let entries = learner.read(|journal| journal.entries.clone()).await.unwrap();
    assert_eq!(entries, upgraded.read(|journal| journal.entries.clone()).await.unwrap());
    assert_eq!((entries[0].0, entries[1].0), (0, 0));
    stop([learner.engine(), upgraded.engine()]).await;
}

#[tokio::test]
async fn members_with_different_versions_are_not_compared() {
    let fleet = Fleet::prepared(3);
    let old = [start::<0>(config(&fleet, 1)).await, start::<0>(config(&fleet, 2)).await];
    let new = start::<1>(config(&fleet, 3)).await;
    make_leader(old[0].engine(), &[old[1].engine(), new.engine()]).await;
    let client = Client::builder().endpoints([old[0].engine().listen_address().unwrap().to_string()]);
    let check = client.call_timeout(TIMEOUT).build().unwrap().check().await.unwrap();
    assert!(!format!("{check:?}").contains("Different"), "{check:?}");
    new.execute(Command::Record).await.unwrap();
    stop([new.engine(), old[1].engine(), old[0].engine()]).await;
}

#[tokio::test]
async fn a_decision_is_applied_in_its_own_term_or_never() {
    let fleet = Fleet::prepared(3);
    let [first, second, third] = start_three(&fleet).await;
    let decide = async |leader: Leader<Journal<0>>| leader.execute(Command::Record).await.map(|it| (leader, it));
    let (deposed, (_, term, _)) = wait::until("a decision", TIMEOUT, || async {
        make_leader(first.engine(), &[second.engine(), third.engine()]).await;
        first.while_leader(decide).await.unwrap()?.ok()
    })
    .await;
    assert_eq!(term, deposed.term());
    // As after a pause: first as a follower, and then as the leader of a later term.
    for (leader, other) in [(&second, &first), (&first, &second)] {
        make_leader(leader.engine(), &[other.engine(), third.engine()]).await;
        let error = deposed.execute(Command::Record).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), (ErrorCode::FailedPrecondition, Outcome::NotApplied), "{error}");
    }
    assert_eq!(third.read(|journal| journal.entries.last().unwrap().1).await.unwrap(), term);
    stop([third.engine(), second.engine(), first.engine()]).await;
}

#[tokio::test]
async fn idle_time_is_recorded_for_the_next_leader_only_while_a_timer_is_set() {
    let fleet = Fleet::prepared(3);
    let [first, second, third] = start_three(&fleet).await;
    stop([second.engine()]).await;
    let (.., set_at) = third.execute(Command::SetTimer(Some(Duration::from_secs(3600)))).await.unwrap();
    let before = applied(third.engine());
    wait::until("idle entries", TIMEOUT, || async { (applied(third.engine()) >= before + 4).then_some(()) }).await;
    make_leader(third.engine(), &[first.engine()]).await;
    let soon = Duration::from_millis(300);
    let (.., now) = third.execute(Command::SetTimer(Some(soon))).await.unwrap();
    assert!(now >= set_at.after(Duration::from_secs(1)), "{set_at:?}, {now:?}");

    let fired = third.wait_for(|journal| journal.entries.last().copied().filter(|_| journal.timer.is_none()));
    let (_, term, fired_at) = timeout(TIMEOUT, fired).await.unwrap().unwrap();
    assert!(fired_at >= now.after(soon), "{now:?}, {fired_at:?}");
    let before = applied(third.engine());
    wait::pass(Duration::from_secs(3)).await;
    let elections = third.engine().consensus().unwrap().term().get() - term;
    // One entry may have been on its way.
    assert!(applied(third.engine()) <= before + 1 + elections);
    stop([third.engine(), first.engine()]).await;
}

#[tokio::test]
async fn commands_and_reads_continue_while_a_clone_is_saved() {
    let fleet = Fleet::prepared(1);
    let saves = Arc::new(Saves { clones: true, ..Saves::default() });
    let replica = Replica::start(config(&fleet, 1), Journal::<0> { saves: saves.clone(), ..Journal::default() });
    let replica = replica.await.unwrap();
    replica.execute(Command::Record).await.unwrap();
    let (gate, consensus) = (saves.gate.lock().await, replica.engine().consensus().unwrap());
    let (saved, ()) = tokio::join!(consensus.trigger_snapshot(), async {
        saves.begun.subscribe().wait_for(|begun| *begun > 0).await.unwrap();
        replica.execute(Command::Record).await.unwrap();
        assert_eq!(replica.read(|journal| journal.entries.len()).await.unwrap(), 2);
        drop(gate);
    });
    saved.unwrap();
    stop([replica.engine()]).await;
    let restarted = start::<0>(config(&fleet, 1)).await;
    assert_eq!(restarted.read(|journal| journal.entries.len()).await.unwrap(), 2);
    stop([restarted.engine()]).await;
}

#[tokio::test]
async fn members_take_turns_at_their_snapshots() {
    let (fleet, saves) = (Fleet::prepared(3), Arc::new(Saves { clones: true, ..Saves::default() }));
    let mut replicas = Vec::new();
    for id in 1..=3 {
        let mut config = config(&fleet, id);
        config.raft.snapshot.log_entries_max = 50;
        replicas
            .push(Replica::start(config, Journal::<0> { saves: saves.clone(), ..Journal::default() }).await.unwrap());
    }
    replicas[0].execute(Command::Record).await.unwrap();
    // A quorum need not include this member, which can save only what it has applied.
    assert_eq!(replicas[2].read(|journal| journal.entries.len()).await.unwrap(), 1);
    let (gate, mut begun) = (saves.gate.lock().await, saves.begun.subscribe());
    let consensus = replicas[2].engine().consensus().unwrap();
    let (saved, ()) = tokio::join!(consensus.trigger_snapshot(), async {
        begun.wait_for(|begun| *begun == 1).await.unwrap();
        for _ in 0..50 {
            replicas[0].execute(Command::Record).await.unwrap();
        }
        wait::pass(Duration::from_secs(1)).await;
        assert_eq!(*begun.borrow(), 1, "the other snapshots are due, and wait");
        drop(gate);
    });
    saved.unwrap();
    timeout(TIMEOUT, begun.wait_for(|begun| *begun >= 3)).await.unwrap().unwrap();
    stop([0, 1, 2].map(|index| replicas[index].engine())).await;
}

#[tokio::test]
async fn any_executor_reads_waits_and_sends_a_mebibyte() {
    let fleet = Fleet::prepared(1);
    let replica = start::<0>(config(&fleet, 1)).await;
    let clone = replica.clone();
    let without_tokio = async move {
        clone.execute(Command::Upload(vec![u8::MAX; 1 << 20])).await.unwrap();
        for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual] {
            assert_eq!(clone.read_with(consistency, |journal| journal.entries.len()).await.unwrap(), 1);
        }
        assert_eq!(clone.changes(|journal| journal.entries.len()).next().await, Some(1));
    };
    std::thread::spawn(|| futures::executor::block_on(without_tokio)).join().unwrap();
    stop([replica.engine()]).await;
}

#[tokio::test]
async fn a_state_that_would_be_restored_differently_keeps_its_log_and_raises_an_alarm() {
    #[derive(Default, Serialize, Deserialize)]
    struct Quota {
        limit: Option<Box<Option<u8>>>,
    }
    impl Machine for Quota {
        const NAME: &'static str = "quota";
        type Command = Option<u8>;
        type Response = ();

        fn apply(&mut self, limit: Option<u8>, _: &Context) {
            self.limit = Some(Box::new(limit));
        }
    }
    let fleet = Fleet::prepared(2);
    let config = founder_and_newcomer(&fleet).0;
    let address = config.cluster.initial_cluster[0].address.clone();
    let replica = Replica::start(config.clone(), Quota::default()).await.unwrap();
    replica.execute(None).await.unwrap();
    replica.engine().consensus().unwrap().trigger_snapshot().await.unwrap_err();
    stop([replica.engine()]).await;

    let replica = Replica::start(config, Quota::default()).await.unwrap();
    assert_eq!(replica.read(|quota| quota.limit.clone()).await.unwrap(), Some(Box::new(None)));
    let consensus = replica.engine().consensus().unwrap();
    let client = Client::builder().endpoints([&address]).call_timeout(TIMEOUT).build().unwrap();
    let alarms = async || client.ask_status(&address, v1::StatusRequest::default()).await.unwrap().load.unwrap().alarms;
    consensus.trigger_snapshot().await.unwrap_err();
    let [alarm] = &alarms().await[..] else { panic!("not one alarm") };
    assert!(alarm.name == "snapshot_failed" && alarm.message.contains("the field `limit`"), "{alarm:?}");
    replica.execute(Some(1)).await.unwrap();
    consensus.trigger_snapshot().await.unwrap();
    assert_eq!(alarms().await, []);
    stop([replica.engine()]).await;
}
