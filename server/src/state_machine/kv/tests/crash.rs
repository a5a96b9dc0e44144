//! Kills a process that applies entries, again and again, and checks what it left.

use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_model::Model;
use d_engine_proto::Revision;
use d_engine_proto::v1::{self, access_change::Change, command::Command};

use super::random::log_entry;
use super::replay::apply_to_model;
use super::{contents, entry, put};
use crate::killed::{index_of, run_and_kill, task, tell};
use crate::seed::seed;
use crate::state_machine::StateMachine;
use crate::state_machine::kv::{KvStateMachine, ReadPoint};
use crate::storage::versions::VersionStore;

const ROUNDS: u32 = 8;

fn open(path: &Path) -> KvStateMachine {
    KvStateMachine::load(VersionStore::open_tiny(path).unwrap()).unwrap()
}

#[test]
fn a_killed_process_leaves_exactly_a_prefix_of_what_it_applied() {
    let seed = seed();
    let directory = tempfile::tempdir().unwrap();
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut durable_before = 0;
    for round in 0..ROUNDS {
        let reached = run_and_kill(module_path!(), directory.path(), seed, durable_before + rng.u64(50..600));
        let machine = open(directory.path());
        let durable = index_of(machine.applied().position);
        let context = format!("seed {seed}, round {round}, entry {durable} after {reached:?}");
        assert!(durable >= durable_before && durable >= reached.durable, "{context}");
        assert_eq!(machine.durable(), machine.applied().position, "{context}");

        let mut model = Model::default();
        for index in 1..=durable {
            apply_to_model(&mut model, &log_entry(seed, index));
        }
        let store = machine.current();
        store.validate().expect(&context);
        assert_eq!(store.revision(), Revision(model.state.revision), "{context}");
        assert_eq!(contents(&store), model.state.keys.values().cloned().collect::<Vec<_>>(), "{context}");
        for _ in 0..20 {
            // The present was compared above.
            let revision = rng.u64(model.state.compacted..=model.state.revision);
            let ReadPoint::Past(past) = machine.at(Revision(revision)).unwrap() else { continue };
            let past = past.wait(std::time::Duration::ZERO).expect(&context);
            let keys = super::all_pages(|request| past.range(request).unwrap());
            assert_eq!(keys, model.at(revision).into_values().collect::<Vec<_>>(), "{context}, at {revision}");
        }
        durable_before = durable;
    }
    assert!(durable_before > 0, "no round made anything durable, so nothing was shown");
}

/// Applies the log from the last entry in the directory on, until killed.
#[test]
#[ignore = "the process that a_killed_process_leaves_exactly_a_prefix_of_what_it_applied kills"]
fn child() {
    let (directory, seed) = task();
    let machine = open(&directory);
    for index in index_of(machine.applied().position) + 1..u64::MAX {
        machine.apply(&log_entry(seed, index)).unwrap();
        tell(machine.applied().position, machine.durable());
    }
}

#[test]
fn a_change_of_permissions_becomes_durable_without_further_writes() {
    let (directory, timeout) = (tempfile::tempdir().unwrap(), Duration::from_secs(60));
    let machine = KvStateMachine::open(directory.path()).unwrap();
    let change = v1::AccessChange { change: Some(Change::AddRole("role".to_owned())) };
    let commands = [Command::Put(put(b"key", b"value")), Command::Access(change)].map(v1::Command::from);
    machine.apply(&entry(1, &commands)).unwrap();
    // A read of the history moves the entry to a memtable, which the passing of time alone does not flush.
    machine.versions().wait_written(Revision(1), timeout).unwrap();
    let deadline = Instant::now() + timeout;
    while machine.durable().is_none() {
        assert!(Instant::now() < deadline, "a crash would bring back the old permissions");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}
