//! Repeatedly kills a process that writes a history with compactions, and checks the recovered state.

use super::script::{Contents, Script};
use super::*;
use crate::killed::{index_of, run_and_kill, task, tell};

const ROUNDS: u32 = 12;

#[test]
fn a_killed_process_leaves_state_records_index_and_versions_of_one_submission() {
    let seed = seed();
    let mut rng = fastrand::Rng::with_seed(seed);
    let directory = tempfile::tempdir().unwrap();
    let mut durable_before = 0;
    for round in 0..ROUNDS {
        let reached = run_and_kill(module_path!(), directory.path(), seed, durable_before + rng.u64(20..400)).durable;
        let store = VersionStore::open_tiny(directory.path()).unwrap();
        let durable = index_of(store.recovered().position);
        let context = format!("seed {seed}, round {round}, submission {durable}");
        assert!(durable >= reached && durable >= durable_before, "{context}: {reached} was durable");
        let script = Script::at(seed, store.recovered().position);
        assert_eq!(*store.recovered(), script.state, "{context}");
        let records: BTreeMap<_, _> = store.recovered_records().unwrap().into_iter().collect();
        assert_eq!(records, script.records, "{context}");
        script.check(&store, &mut rng, &context);
        script.check_clean(&Contents::when_clean(&store, script.state.compacted), &context);
        script.check(&store, &mut rng, &context);
        durable_before = durable;
    }
    assert!(durable_before > 0, "no round made anything durable, so nothing was shown");
}

/// Continues the script from the state of the directory, until killed.
#[test]
#[ignore = "the process that a_killed_process_leaves_state_records_index_and_versions_of_one_submission kills"]
fn child() {
    let (directory, seed) = task();
    let store = VersionStore::open_tiny(&directory).unwrap();
    let mut script = Script::at(seed, store.recovered().position);
    loop {
        store.submit(script.next()).unwrap();
        tell(script.state.position, store.durable());
    }
}
