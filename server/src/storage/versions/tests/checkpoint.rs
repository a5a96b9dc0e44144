//! Checkpoints of a history that is being written and cleaned.

use std::thread;

use super::script::{Contents, Script};
use super::*;

#[test]
fn a_copy_is_the_history_up_to_one_submission_while_more_are_submitted() {
    let seed = seed();
    let root = tempfile::tempdir().unwrap();
    let store = VersionStore::open_tiny(&root.path().join("versions")).unwrap();
    let mut script = Script::new(seed);
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut before = None;
    for number in 0..8 {
        let path = root.path().join(number.to_string());
        let state = thread::scope(|scope| {
            scope.spawn(|| (0..60).for_each(|_| store.submit(script.next()).unwrap()));
            let durable = store.durable();
            let state = store.checkpoint(&path).unwrap();
            assert!(state.position >= durable && state.position >= before, "seed {seed}, copy {number}");
            state
        });
        before = state.position;

        let copy = VersionStore::open_tiny(&path).unwrap();
        let script = Script::at(seed, state.position);
        let context = format!("seed {seed}, copy {number}, {:?}", state.position);
        assert_eq!(state, script.state, "{context}");
        assert_eq!(*copy.recovered(), state, "{context}");
        let records: BTreeMap<_, _> = copy.recovered_records().unwrap().into_iter().collect();
        assert_eq!(records, script.records, "{context}");
        script.check(&copy, &mut rng, &context);
        // The copy continues independently, and its cleaning does not affect the original.
        script.check_clean(&Contents::when_clean(&copy, state.compacted), &context);
        script.check(&copy, &mut rng, &context);
    }
    store.flush().unwrap();
    script.check(&store, &mut rng, &format!("seed {seed}, the store itself"));
}

#[test]
fn a_history_that_is_read_after_it_was_replaced_does_not_take_the_new_one_with_it() {
    let root = tempfile::tempdir().unwrap();
    let (path, copy) = (root.path().join("versions"), root.path().join("copy"));
    let old = VersionStore::open(&path).unwrap();
    submit(&old, vec![put(b"a", 1)], state(1)).unwrap();
    old.checkpoint(&copy).unwrap();
    let (new, ()) = VersionStore::install(&path, &copy, |_| Ok(())).unwrap();
    old.retire();
    assert!(new.is_replaced_store_still_open(&path));
    drop(new);
    // A start while the old history still has readers.
    let rejected = VersionStore::open_newest(&path).err();
    assert!(matches!(rejected, Some(StorageError::Locked { .. })), "{rejected:?}");
    drop(old);
    let new = VersionStore::open_newest(&path).unwrap();
    assert_eq!(scan_all(&new, 1).unwrap(), [version(b"a", 1)]);
    assert!(!new.is_replaced_store_still_open(&path));
}

/// An operator may make such a copy before an upgrade.
#[test]
fn an_operators_copy_beside_a_history_never_replaces_it() {
    let root = tempfile::tempdir().unwrap();
    let (path, kept) = (root.path().join("versions"), root.path().join("versions.20260807"));
    let store = VersionStore::open(&path).unwrap();
    submit(&store, vec![put(b"a", 1)], state(1)).unwrap();
    store.checkpoint(&kept).unwrap();
    submit(&store, vec![put(b"a", 2)], state(2)).unwrap();
    store.flush().unwrap();
    drop(store);
    let reopened = |revision| {
        let store = VersionStore::open_newest(&path).unwrap();
        assert_eq!(store.recovered().revision, Revision(revision));
        assert!(kept.exists());
        store
    };
    let replaced = reopened(2);
    let (installed, ()) = VersionStore::install(&path, &kept, |_| Ok(())).unwrap();
    replaced.retire();
    drop(replaced);
    let number = installed.path().to_owned();
    drop(installed);
    drop(reopened(1));
    // A copy is ignored even under the number with which the directory was installed.
    fs::create_dir(&number).unwrap();
    for file in fs::read_dir(&path).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), number.join(file.file_name())).unwrap();
    }
    let store = reopened(1);
    submit(&store, vec![put(b"a", 3)], state(3)).unwrap();
    store.flush().unwrap();
    drop(store);
    drop(reopened(3));
}

/// Store format 2 does not mark the directories that were installed.
#[test]
fn a_directory_that_the_first_release_installed_is_opened() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("versions");
    let store = VersionStore::open(&path).unwrap();
    submit(&store, vec![put(b"a", 1)], state(1)).unwrap();
    store.flush().unwrap();
    drop(store);
    fs::rename(&path, root.path().join("versions.1")).unwrap();
    assert_eq!(VersionStore::open_newest(&path).unwrap().recovered().revision, Revision(1));
}

#[test]
fn a_copy_holds_what_was_submitted_before_and_is_never_made_into_what_exists() {
    let root = tempfile::tempdir().unwrap();
    let store = VersionStore::open(&root.path().join("versions")).unwrap();
    // So many that some still wait to be written.
    let last = 5000;
    for revision in 1..=last {
        submit(&store, vec![put(b"a", revision)], state(revision)).unwrap();
    }
    let copy = root.path().join("copy");
    assert_eq!(store.checkpoint(&copy).unwrap(), state(last));
    assert!(matches!(store.checkpoint(&copy), Err(StorageError::Io { .. })));
    submit(&store, vec![put(b"a", last + 1)], state(last + 1)).unwrap();
    store.flush().unwrap();
    assert_eq!(scan_all(&VersionStore::open(&copy).unwrap(), last).unwrap(), [version(b"a", last)]);
}
