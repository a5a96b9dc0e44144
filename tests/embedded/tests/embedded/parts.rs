//! An application's state machine and log, whose methods hang, fail or panic on request.

use std::collections::HashMap;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine::prelude::*;
use d_engine::proto::LogIndex;
use d_engine::server::storage::{
    Durability, LogPosition, LogRecord, MemoryStorageEngine, StorageOperation, StorageState,
};
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};

/// The message of every error and panic.
pub(super) const CAUSE: &str = "the test's own fault";

pub(super) enum Fault {
    Fail,
    Panic,
    /// Until the sender is dropped.
    Hang(Receiver<()>),
}

/// Both parts of one node. The state is the list of all commands.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) log: MemoryStorageEngine,
    state: Mutex<(AppliedState, Vec<String>)>,
    /// What the next call of each method does.
    faults: Mutex<HashMap<&'static str, Fault>>,
    /// Calls that hang at the moment.
    pub(super) hanging: AtomicUsize,
}

impl Parts {
    pub(super) async fn start(self: &Arc<Self>, fleet: &Fleet, id: u32) -> Result<EmbeddedEngine, EmbeddedError> {
        EmbeddedEngine::start_custom(self.clone(), self.clone(), fleet.config(id).to_str()).await
    }

    /// Starts a single node, and waits until it is ready.
    pub(super) async fn ready(self: &Arc<Self>, fleet: &Fleet) -> EmbeddedEngine {
        let engine = self.start(fleet, 1).await.unwrap();
        engine.wait_ready(TIMEOUT).await.unwrap();
        engine
    }

    pub(super) fn commands(&self) -> Vec<String> {
        self.state.lock().unwrap().1.clone()
    }

    pub(super) fn arm(&self, method: &'static str, fault: Fault) {
        self.faults.lock().unwrap().insert(method, fault);
    }

    pub(super) fn disarm(&self) {
        self.faults.lock().unwrap().clear();
    }

    pub(super) fn is_armed(&self, method: &str) -> bool {
        self.faults.lock().unwrap().contains_key(method)
    }

    /// The next call of the method hangs until the result is dropped.
    pub(super) fn hang(&self, method: &'static str) -> SyncSender<()> {
        let (release, held) = sync_channel(1);
        self.arm(method, Fault::Hang(held));
        release
    }

    /// Proposes the command `hung`, and waits until it hangs in `apply`.
    pub(super) async fn hang_in_apply(&self, engine: &EmbeddedEngine) -> SyncSender<()> {
        let (release, client) = (self.hang("apply"), engine.client());
        tokio::spawn(async move { client.propose("hung").await });
        until("apply to hang", || self.hanging.load(SeqCst) > 0).await;
        release
    }

    fn enter(&self, method: &'static str) -> Result<(), StorageError> {
        let fault = self.faults.lock().unwrap().remove(method);
        match fault {
            Some(Fault::Fail) => {
                return Err(StorageError::Io { action: method, path: "list".into(), message: CAUSE.into() });
            }
            Some(Fault::Panic) => panic!("{CAUSE}"),
            Some(Fault::Hang(held)) => {
                self.hanging.fetch_add(1, SeqCst);
                let _ = held.recv();
                self.hanging.fetch_sub(1, SeqCst);
            }
            None => {}
        }
        Ok(())
    }
}

/// The positions of the last entry and of the membership, store time, the membership, and the commands.
type Saved = ([(u64, u64); 2], u64, Vec<u8>, Vec<String>);

impl StateMachine for Parts {
    fn applied(&self) -> AppliedState {
        self.enter("applied").unwrap();
        self.state.lock().unwrap().0.clone()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.state.lock().unwrap().0.position
    }

    fn may_block(&self, _: &CommittedEntry) -> bool {
        self.enter("may_block").is_ok()
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        self.enter("apply")?;
        let (applied, list) = &mut *self.state.lock().unwrap();
        applied.position = Some(entry.position);
        match &entry.content {
            EntryContent::Blank => {}
            EntryContent::Membership(members) => applied.membership = Some((entry.position, members.clone())),
            EntryContent::Commands { store_time, commands } => {
                applied.store_time = *store_time;
                list.extend(commands.iter().map(|command| command.escape_ascii().to_string()));
                return Ok(commands.clone());
            }
        }
        Ok(Vec::new())
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        self.enter("query").map(|()| query)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.enter("flush")
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        self.enter("save")?;
        let (applied, list) = self.state.lock().unwrap().clone();
        let (since, members) = applied.membership.clone().unwrap();
        let positions = [applied.position.unwrap(), since].map(|at| (at.term.get(), at.index.get()));
        let saved: Saved = (positions, applied.store_time.as_nanos(), members.into(), list);
        std::fs::write(directory.join("list"), serde_json::to_vec(&saved).unwrap()).unwrap();
        Ok(applied)
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.enter("restore")?;
        let file = std::fs::read(directory.join("list")).unwrap();
        let (positions, time, members, list): Saved = serde_json::from_slice(&file).unwrap();
        let [last, since] = positions.map(|(term, index)| LogPosition { term: term.into(), index: index.into() });
        let (store_time, membership) = (StoreTime::from_nanos(time), Some((since, members.into())));
        *self.state.lock().unwrap() = (AppliedState { position: Some(last), store_time, membership }, list);
        Ok(())
    }
}

impl StorageEngine for Parts {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.log.state()
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.log.read(start, end, bytes_max)
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.enter("write").and_then(|()| self.log.write(operations, durability))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.enter("sync").and_then(|()| self.log.sync())
    }
}

/// Configurations with further lines.
pub(super) fn configured(ids: u32, extra: &str) -> Fleet {
    let fleet = Fleet::prepared(ids);
    for file in (1..=ids).map(|id| fleet.config(id).with_extension("toml")) {
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + extra).unwrap();
    }
    fleet
}

/// Configurations of nodes that run on the test's runtime, so that the test can pause them by blocking it.
pub(super) fn on_callers_runtime(ids: u32) -> Fleet {
    configured(ids, "[runtime]\nworker_threads = 0\n")
}

/// Three ready nodes, the leader first.
pub(super) async fn three(fleet: &Fleet) -> Vec<(EmbeddedEngine, Arc<Parts>)> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let parts = Arc::<Parts>::default();
        nodes.push((parts.start(fleet, id).await.unwrap(), parts));
    }
    let mut leader = 0;
    for (engine, _) in &nodes {
        leader = engine.wait_ready(TIMEOUT).await.unwrap().leader_id;
    }
    nodes.swap(0, leader as usize - 1);
    nodes
}

pub(super) async fn until(what: &str, condition: impl Fn() -> bool) {
    wait::until(what, TIMEOUT, || async { condition().then_some(()) }).await;
}

#[track_caller]
pub(super) fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl std::fmt::Display>, expected: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

/// Runs the current test again in a process of its own, with an empty working directory. `None` in that process.
pub(super) fn run_in_child() -> Option<ExitStatus> {
    const IS_CHILD: &str = "EMBEDDED_TEST_CHILD";
    std::env::var_os(IS_CHILD).is_none().then(|| {
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", std::thread::current().name().unwrap()]).env(IS_CHILD, "1");
        child.current_dir(&directory).status().unwrap()
    })
}
