//! Corrupted, truncated, missing or arbitrary files give an error or correct data, never a wrong record and never a
//! panic.

use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};

use super::crash::scratch;
use super::*;

/// A closed directory after random writes, all of them synced, and its model.
fn written(seed: u64, writes: usize) -> (tempfile::TempDir, Model) {
    let root = scratch();
    let mut rng = Rng::with_seed(seed);
    let mut model = Model::default();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for _ in 0..writes {
        engine.write(&model.random_write(&mut rng), Durability::Fsync).unwrap();
    }
    (root, model)
}

/// As [`written`], but nothing is purged: every segment is needed.
fn appended() -> (tempfile::TempDir, Model) {
    let root = scratch();
    let mut model = Model::default();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=60_u8 {
        let operation = append(1, index.into(), &[index; 2000]);
        model.apply(&operation);
        engine.write(&[operation], Durability::Fsync).unwrap();
    }
    (root, model)
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let mut files = recovery::list_files(directory).unwrap();
    files.retain(|path| path.extension().is_some_and(|extension| extension == recovery::EXTENSION));
    files.sort();
    files
}

fn copy(directory: &Path) -> tempfile::TempDir {
    let copy = scratch();
    for path in recovery::list_files(directory).unwrap() {
        fs::copy(&path, copy.path().join(path.file_name().unwrap())).unwrap();
    }
    copy
}

/// Returns whether the directory can be opened and read. If so, checks that it matches the model.
fn matches_model(directory: &Path, model: &Model, context: &str) -> bool {
    let engine = match SegmentStorageEngine::open_sized(directory, SMALL) {
        Ok(engine) => engine,
        Err(error) => {
            assert!(matches!(error, StorageError::Corrupt { .. }), "{context}: {error}");
            return false;
        }
    };
    assert_eq!(engine.state().unwrap(), model.state(), "{context}");
    let records = engine.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).unwrap();
    assert!(records == model.records(), "{context}: other records");
    true
}

#[test]
fn a_changed_bit_anywhere_is_refused_or_changes_nothing() {
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    let (root, model) = written(seed, 60);
    let files = segments(root.path());
    let mut rejected = 0;
    for round in 0..400 {
        let copy = copy(root.path());
        let path = copy.path().join(rng.choice(&files).unwrap().file_name().unwrap());
        let mut bytes = fs::read(&path).unwrap();
        let position = rng.usize(0..bytes.len());
        bytes[position] ^= 1 << rng.u8(0..8);
        fs::write(&path, &bytes).unwrap();
        let context = format!("seed {seed}, round {round}, {} changed at {position}", path.display());
        rejected += usize::from(!matches_model(copy.path(), &model, &context));
    }
    // Most bits are preallocated zeros.
    assert!(rejected > 20, "seed {seed}: {rejected} of 400 changes were noticed");
}

/// Corruption is detected even in the very last write, because its frames show that they were complete.
#[test]
fn a_changed_bit_in_the_last_write_is_refused_with_file_and_offset() {
    let (root, _) = written(7, 5);
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    let start = engine.writer.lock().end;
    let vote = Vote { term: Term(99), node_id: NodeId(1), committed: false };
    let last = [StorageOperation::SaveVote(vote), StorageOperation::SaveCommitted(position(99, 1))];
    engine.write(&last, Durability::Fsync).unwrap();
    let end = engine.writer.lock().end;
    drop(engine);
    let newest = segments(root.path()).pop().unwrap();
    for byte in start..end {
        for bit in 0..8 {
            let copy = copy(root.path());
            let path = copy.path().join(newest.file_name().unwrap());
            let mut bytes = fs::read(&path).unwrap();
            bytes[usize::try_from(byte).unwrap()] ^= 1 << bit;
            fs::write(&path, &bytes).unwrap();
            let rejected = SegmentStorageEngine::open_sized(copy.path(), SMALL).unwrap_err();
            let StorageError::Corrupt { path: named, message, .. } = &rejected else { panic!("{rejected}") };
            assert_eq!(*named, path);
            assert!(message.contains("at byte "), "{message}");
        }
    }
}

#[test]
fn a_changed_bit_in_a_sealed_value_with_zeros_is_corruption() {
    for (durability, reopens) in
        [(Durability::Fsync, false), (Durability::OperatingSystem, false), (Durability::Fsync, true)]
    {
        let root = scratch();
        let open = || SegmentStorageEngine::open_sized(root.path(), SMALL);
        let mut engine = open().unwrap();
        engine.write(&[append(1, 1, &[0; 2048])], durability).unwrap();
        let end = engine.writer.lock().end;
        if reopens {
            drop(engine);
            engine = open().unwrap();
        } else if durability == Durability::OperatingSystem {
            engine.seal().unwrap();
            assert_eq!(engine.writer.lock().end, end, "an unsynced write was sealed");
            engine.sync().unwrap();
        }
        engine.seal().unwrap();
        drop(engine);
        let path = segments(root.path()).pop().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        bytes[usize::try_from(end).unwrap() - 2] ^= 1;
        fs::write(&path, &bytes).unwrap();
        assert!(matches!(open(), Err(StorageError::Corrupt { .. })), "{durability:?}, {reopens}");
    }
}

#[test]
fn a_seal_is_written_once_and_changes_no_content() {
    let seed = seed();
    let (root, mut rng, mut model) = (scratch(), Rng::with_seed(seed), Model::default());
    for round in 0..60 {
        let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
        engine.write(&model.random_write(&mut rng), Durability::Fsync).unwrap();
        engine.seal().unwrap();
        let sequence = engine.writer.lock().next_sequence;
        engine.seal().unwrap();
        assert_eq!(engine.writer.lock().next_sequence, sequence);
        drop(engine);
        assert!(matches_model(root.path(), &model, &format!("seed {seed}, round {round}")));
    }
}

#[test]
fn no_missing_file_makes_the_log_look_shorter() {
    let (root, model) = appended();
    let files = segments(root.path());
    assert!(files.len() > 2, "{files:?}");
    // Only the newest segment is not declared by another one.
    for file in &files[..files.len() - 1] {
        let copy = copy(root.path());
        fs::remove_file(copy.path().join(file.file_name().unwrap())).unwrap();
        assert!(!matches_model(copy.path(), &model, "a file is missing"), "{}", file.display());
    }
    let copy = copy(root.path());
    for file in &files {
        fs::remove_file(copy.path().join(file.file_name().unwrap())).unwrap();
    }
    assert!(!matches_model(copy.path(), &model, "every file is missing"));
    fs::remove_file(root.path().join("FORMAT")).unwrap();
    let rejected = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap_err();
    assert!(matches!(rejected, StorageError::Foreign { .. }), "{rejected}");
}

#[test]
fn a_segment_in_another_place_is_refused() {
    let (root, model) = appended();
    let files = segments(root.path());
    let copy = copy(root.path());
    let at = |file: &Path| copy.path().join(file.file_name().unwrap());
    fs::copy(&files[0], at(&files[1])).unwrap();
    assert!(!matches_model(copy.path(), &model, "another's content"));
}

/// A way to corrupt a file.
#[derive(Clone, Debug)]
enum Change {
    Random(Vec<u8>),
    Zeros(usize),
    Cut,
    /// The bytes from elsewhere in the file.
    Copied(usize, usize),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 1..200).prop_map(Change::Random),
        (1_usize..2000).prop_map(Change::Zeros),
        Just(Change::Cut),
        (any::<usize>(), 1_usize..2000).prop_map(|(from, length)| Change::Copied(from, length)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever the newest segment contains, it either opens with a log whose last entry matches its state, or is
    /// rejected.
    #[test]
    fn no_bytes_make_the_reader_panic(
        seed in 0_u64..4,
        changes in proptest::collection::vec((any::<usize>(), change()), 1..4),
    ) {
        let (root, _) = written(seed, 12);
        let path = segments(root.path()).pop().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        for (offset, change) in changes {
            let offset = offset % bytes.len().max(1);
            let replacement = match change {
                Change::Random(bytes) => bytes,
                Change::Zeros(length) => vec![0; length],
                Change::Cut => { bytes.truncate(offset); Vec::new() }
                Change::Copied(from, length) => {
                    bytes.iter().skip(from % bytes.len().max(1)).take(length).copied().collect()
                }
            };
            for (byte, new) in bytes.iter_mut().skip(offset).zip(replacement) {
                *byte = new;
            }
        }
        fs::write(&path, &bytes).unwrap();
        match SegmentStorageEngine::open_sized(root.path(), SMALL) {
            Ok(engine) => {
                let state = engine.state().unwrap();
                let records = engine.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).unwrap();
                assert_eq!(records.last().map(|record| record.position), state.last);
            }
            Err(error) => assert!(matches!(error, StorageError::Corrupt { .. }), "{error}"),
        }
    }

    /// A file of nothing but random bytes behind a valid header.
    #[test]
    fn random_frames_are_nothing_or_damage(tail in proptest::collection::vec(any::<u8>(), 0..3000)) {
        let root = scratch();
        drop(SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap());
        let path = segments(root.path()).pop().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        bytes.extend(&tail);
        fs::write(&path, &bytes).unwrap();
        match SegmentStorageEngine::open_sized(root.path(), SMALL) {
            Ok(engine) => assert_eq!(engine.state().unwrap(), StorageState::default()),
            Err(error) => assert!(matches!(error, StorageError::Corrupt { .. }), "{error}"),
        }
    }
}
