//! The state machine, the log in front of it and the watches behind it, without a node around them.

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use d_engine::server::consensus::{FatalError, instruction_guard};
use d_engine::server::metrics::Metrics;
use d_engine::server::state_machine::kv::KvStateMachine;
use d_engine::server::state_machine::{CommittedEntry, EntryContent, StateMachine, StoreTime};
use d_engine::server::storage::LogPosition;
use d_engine::server::watch::{RegistrySettings, Update, VersionReadLimit, WatchRegistry};
use d_engine_proto::v1::change_history_request::Change;
use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::command_reply::Reply;
use d_engine_proto::{LogIndex, Term, v1};
use prost::Message;
use tokio::sync::Semaphore;

use crate::callgrind;
use crate::data::{BATCH, HISTORY_PREFIX, HISTORY_RETENTION, KEYS, Random, key};

const ROUNDS: usize = 16;
const WATCHERS: u32 = 100;

/// Entries with puts, one after the other.
struct Log {
    random: Random,
    index: u64,
}

impl Log {
    fn next(&mut self, keys: impl IntoIterator<Item = Bytes>) -> CommittedEntry {
        let commands = self.random.commands(keys);
        self.entry(commands)
    }

    fn entry(&mut self, commands: Vec<Bytes>) -> CommittedEntry {
        self.index += 1;
        let position = LogPosition { term: Term(1), index: LogIndex(self.index) };
        CommittedEntry { position, content: EntryContent::Commands { store_time: StoreTime::default(), commands } }
    }

    /// A batch of puts of random keys.
    fn next_batch(&mut self) -> CommittedEntry {
        let keys = self.random.keys();
        self.next(keys)
    }
}

pub(crate) fn count() {
    // Before there is a store: its threads allocate and free memory at any time, which changes the cost of allocations
    // from run to run by more than such a short path may vary.
    count_append();
    let directory = tempfile::tempdir().expect("a directory");
    let (kv, mut log) = filled_store(directory.path());
    count_apply("apply one", &kv, &mut log);
    count_fan_out(&kv, log);
    drop(kv);

    // A second store gets the same entries, so that only the rule makes the two counts differ.
    let directory = tempfile::tempdir().expect("a directory");
    let (kv, mut log) = filled_store(directory.path());
    add_history_rule(&kv, &mut log);
    count_apply("apply one outside a history rule", &kv, &mut log);
}

fn filled_store(directory: &Path) -> (Arc<KvStateMachine>, Log) {
    let kv = Arc::new(KvStateMachine::open(directory).expect("a store"));
    let mut log = Log { random: Random::new(), index: 0 };
    for first in (0..KEYS).step_by(BATCH) {
        apply(&kv, &log.next((first..KEYS.min(first + BATCH)).map(key)));
    }
    kv.flush().expect("a disk");
    (kv, log)
}

fn add_history_rule(kv: &KvStateMachine, log: &mut Log) {
    let retention_ms = u64::try_from(HISTORY_RETENTION.as_millis()).expect("the retention is short");
    let change = Some(Change::Keep(v1::KeepHistory { prefix: HISTORY_PREFIX.into(), retention_ms }));
    let stamp = Some(v1::Stamp { time_unix_ms: 1, ..v1::Stamp::default() });
    let command = v1::Command { stamp, ..Command::ChangeHistory(v1::ChangeHistoryRequest { change }).into() };
    let applied = kv.apply(&log.entry(vec![command.encode_to_vec().into()])).expect("it is applied");
    let reply = v1::CommandReply::decode(&applied[0][..]).expect("a reply").reply;
    assert!(matches!(reply, Some(Reply::ChangeHistory(_))), "{reply:?}");
    kv.flush().expect("a disk");
}

fn apply(kv: &KvStateMachine, entry: &CommittedEntry) {
    black_box(kv.apply(entry).expect("it is applied"));
}

/// The work of the thread that applies entries; another one writes them behind.
fn count_apply(name: &str, kv: &KvStateMachine, log: &mut Log) {
    apply(kv, &log.next_batch());
    let entries: Vec<_> = (0..ROUNDS).map(|_| log.next_batch()).collect();
    let work = || entries.iter().for_each(|entry| apply(kv, entry));
    callgrind::count(&format!("entry of {BATCH} puts: {name}"), ROUNDS * BATCH, &callgrind::ALONE, work);
}

/// An entry on its way from the leader's commands to the wire, and from there to the state machine of a follower.
fn count_append() {
    let mut random = Random::new();
    let keys = random.keys();
    let commands = random.commands(keys);
    let encode = || instruction_guard::append(LogIndex(1), black_box(&commands)).encode_to_vec();
    let encodes = || (0..ROUNDS).for_each(|_| drop(black_box(encode())));
    encodes();
    callgrind::count(
        &format!("entry of {BATCH} puts: encode one for a follower"),
        ROUNDS * BATCH,
        &callgrind::ALONE,
        encodes,
    );

    let message = Bytes::from(encode());
    let decode = || {
        let request = v1::AppendRequest::decode(black_box(message.clone())).expect("what was encoded decodes");
        let entries = instruction_guard::committed(request).expect("it is well-formed");
        assert_eq!(entries.len(), 1);
        drop(black_box(entries));
    };
    let decodes = || (0..ROUNDS).for_each(|_| decode());
    decodes();
    callgrind::count(
        &format!("entry of {BATCH} puts: decode one on a follower"),
        ROUNDS * BATCH,
        &callgrind::ALONE,
        decodes,
    );
}

/// One key with many watchers, each of which waits when it changes. Another thread applies the change.
fn count_fan_out(kv: &Arc<KvStateMachine>, mut log: Log) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _within = runtime.enter();
    let registry = WatchRegistry::start(
        kv.clone(),
        RegistrySettings::default(),
        Arc::new(Metrics::default()),
        &FatalError::default(),
    );
    let range = v1::KeyRange { start: key(1), end: key(2) };
    let create = v1::WatchCreate { range: Some(range), ..v1::WatchCreate::default() };
    let taken = Arc::new(Semaphore::new(0));
    for _ in 0..WATCHERS {
        let mut watch = registry.watch(&create, &VersionReadLimit::default()).expect("a watch");
        let taken = taken.clone();
        runtime.spawn(async move {
            while let Some(update) = watch.next().await {
                if let Update::Events(delivery) = update.expect("a watch goes on") {
                    black_box(delivery.frames());
                    taken.add_permits(1);
                }
            }
        });
    }
    let (change, changes) = sync_channel::<()>(1);
    let applied = kv.clone();
    let applier = std::thread::spawn(move || {
        for () in changes {
            apply(&applied, &log.next([key(1)]));
        }
    });
    let fan_out = || {
        runtime.block_on(async {
            for _ in 0..ROUNDS {
                change.send(()).expect("the other thread lives");
                taken.acquire_many(WATCHERS).await.expect("it is open").forget();
            }
        });
    };
    fan_out();
    callgrind::count(
        &format!("event for {WATCHERS} watchers: deliver to one"),
        ROUNDS * WATCHERS as usize,
        &callgrind::ALONE,
        fan_out,
    );
    drop(change);
    applier.join().expect("it ends");
}
