//! Compares reads at past revisions with a plain list of the keys at each revision, and checks their memory and disk
//! use.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use d_engine_proto::Revision;
use d_engine_proto::v1::txn_operation::Operation;
use d_engine_proto::v1::{self, SelectionOrder, command::Command};
use fastrand::Rng;

use super::{apply, contents, delete, delete_range, entry, get, key_range, put, txn};
use crate::state_machine::StateMachine;
use crate::state_machine::kv::collector::RangeCollector;
use crate::state_machine::kv::etcd_range::non_empty_interval;
use crate::state_machine::kv::{
    CollectedRange, KvError, KvStateMachine, PastStore, ReadError, ReadMemoryBudget, ReadPoint, Store,
};
use crate::storage::versions::VersionStore;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// The keys at each revision, in ascending order.
type Model = BTreeMap<u64, Vec<v1::KeyValue>>;

fn any_key(rng: &mut Rng) -> Vec<u8> {
    (0..rng.usize(1..5)).map(|_| [0, b'a', b'b'][rng.usize(..3)]).collect()
}

fn any_command(rng: &mut Rng, revision: u64) -> Command {
    let key = any_key(rng);
    let put = put(&key, &vec![rng.u8(..3); rng.usize(..3) * 40]);
    match rng.u8(..100) {
        0 => Command::Forget(v1::Forget { before: revision.saturating_sub(rng.u64(..150)).max(1), raise: false }),
        1..=2 => Command::DeleteRange(delete_range(&key, &[&key[..], b"b"].concat())),
        3..=20 => Command::Delete(delete(&key)),
        21..=40 => {
            let deleted = if rng.bool() { key } else { any_key(rng) };
            let mut operations = vec![Operation::Put(put), Operation::Delete(delete(&deleted))];
            rng.shuffle(&mut operations);
            Command::Txn(txn(operations))
        }
        _ => Command::Put(put),
    }
}

fn any_selection(rng: &mut Rng, revision: u64) -> v1::Selection {
    let (a, b) = (any_key(rng), any_key(rng));
    let range = match rng.u8(..4) {
        0 => key_range(b"", b""),
        1 => key_range(&a, b""),
        2 => key_range(&a, &[&a[..], b"\0"].concat()),
        _ => key_range(&a, &b),
    };
    let bound = |rng: &mut Rng| if rng.u8(..6) == 0 { revision.saturating_sub(rng.u64(..80)).cast_signed() } else { 0 };
    v1::Selection {
        range: Some(range),
        revision,
        order: if rng.bool() { SelectionOrder::Key.into() } else { rng.i32(0..5) },
        descending: rng.bool(),
        limit: [0, 1, 2, 7, 30][rng.usize(..5)],
        keys_only: rng.u8(..4) == 0,
        count_only: rng.u8(..8) == 0,
        mod_revision_min: bound(rng),
        mod_revision_max: bound(rng),
        create_revision_min: bound(rng),
        create_revision_max: bound(rng),
    }
}

fn select_naively(keys: &[v1::KeyValue], selection: &v1::Selection) -> v1::Selected {
    let v1::KeyRange { start, end } = selection.range.clone().unwrap();
    let mut kvs: Vec<_> =
        keys.iter().filter(|kv| kv.key >= start && (end.is_empty() || kv.key < end)).cloned().collect();
    let count = kvs.len() as u64;
    let within = |revision: u64, min: i64, max: i64| {
        revision.cast_signed() >= min && (max == 0 || revision.cast_signed() <= max)
    };
    kvs.retain(|kv| {
        !selection.count_only
            && within(kv.mod_revision, selection.mod_revision_min, selection.mod_revision_max)
            && within(kv.create_revision, selection.create_revision_min, selection.create_revision_max)
    });
    let rank = |kv: &v1::KeyValue| match selection.order() {
        SelectionOrder::Key => (0, kv.key.to_vec()),
        SelectionOrder::Value => (0, kv.value.to_vec()),
        SelectionOrder::Version => (kv.version, Vec::new()),
        SelectionOrder::CreateRevision => (kv.create_revision, Vec::new()),
        SelectionOrder::ModRevision => (kv.mod_revision, Vec::new()),
    };
    kvs.sort_by(|a, b| if selection.descending { rank(b).cmp(&rank(a)) } else { rank(a).cmp(&rank(b)) });
    let more = selection.limit > 0 && kvs.len() as u64 > selection.limit;
    if more {
        kvs.truncate(usize::try_from(selection.limit).unwrap());
    }
    kvs.iter_mut().filter(|_| selection.keys_only).for_each(|kv| kv.value.clear());
    v1::Selected { kvs, more, count }
}

fn complete(
    past: &PastStore,
    mut collected: CollectedRange,
    selection: &v1::Selection,
) -> Result<v1::Selected, ReadError> {
    while let Some((index, bytes)) = collected.deferred.pop_front() {
        collected.versions[index] = past.read_deferred(&collected.versions[index])?;
        assert_eq!(collected.versions[index].value().len(), bytes);
    }
    Ok(collected.into_selected(selection.keys_only, usize::MAX)?.0)
}

/// Checks one random read with every read strategy.
fn check_read(machine: &KvStateMachine, model: &Model, rng: &mut Rng) -> Result<(), ReadError> {
    let (oldest, newest) = machine.with_store(|store| (store.compacted().get().max(1), store.revision().get()));
    let revision = if rng.bool() { rng.u64(oldest..=newest) } else { newest.saturating_sub(rng.u64(..9)).max(oldest) };
    let (selection, keys) = (any_selection(rng, revision), &model[&revision]);
    let expected = select_naively(keys, &selection);
    let past = match machine.at(Revision(revision))? {
        ReadPoint::Current(store) => {
            assert_eq!(store.select(&selection)?, expected, "{selection:?}");
            return Ok(());
        }
        ReadPoint::Past(past) => past.into_memory_only_store().allow_disk_reads(LONG_TIMEOUT, None),
    };
    assert_eq!(past.select(&selection)?, expected, "{selection:?}");
    let key = any_key(rng);
    assert_eq!(past.get(&get(&key))?.kv.as_ref(), keys.iter().find(|kv| kv.key == key), "{key:?} at {revision}");
    let Some(interval) = non_empty_interval(selection.range.as_ref()) else { return Ok(()) };
    let count = v1::RangeRequest { range: selection.range.clone(), count_only: true, ..Default::default() };
    assert_eq!(past.range(&count)?.count, Some(expected.count), "{selection:?}");
    let v1::Selection { range, limit, descending, keys_only, .. } = selection.clone();
    let order = if descending { v1::RangeOrder::Descending } else { v1::RangeOrder::Ascending }.into();
    let page = past.range(&v1::RangeRequest { range: range.clone(), limit, order, keys_only, ..Default::default() })?;
    let plain = select_naively(keys, &v1::Selection { range, limit, descending, keys_only, ..Default::default() });
    assert_eq!((page.kvs, page.more), (plain.kvs, plain.more), "{selection:?}");
    let read_budget = ReadMemoryBudget { bytes_max: usize::MAX, defer_after_bytes: rng.usize(..2000) };
    let collector = || RangeCollector::new(&selection, read_budget);
    for collected in [past.collect_by_changes(&interval, collector()), past.collect_by_scan(&interval, collector())] {
        assert_eq!(
            complete(&past, past.fail_if_compacted_meanwhile(collected)?, &selection)?,
            expected,
            "{selection:?}"
        );
    }
    Ok(())
}

#[test]
fn past_reads_match_the_model_during_writes_compactions_and_restarts() {
    let mut rng = Rng::with_seed(crate::seed::seed());
    let directory = tempfile::tempdir().unwrap();
    let (mut twin, mut model, mut index) = (Store::default(), Model::new(), 0);
    // The changes since a revision are all on disk, partly in memory, or all in memory.
    for cache_bytes in [0, 8 << 10, 1 << 20] {
        let versions = VersionStore::open_tiny(directory.path()).unwrap();
        let machine = KvStateMachine::load(versions).unwrap().with_change_cache_bytes(cache_bytes);
        for _ in 0..20 {
            let mut entries = Vec::new();
            for _ in 0..8 {
                let mut commands = Vec::new();
                for _ in 0..rng.usize(1..5) {
                    let revision = twin.revision().get();
                    let command =
                        if revision == 0 { Command::Put(put(b"a", b"")) } else { any_command(&mut rng, revision) };
                    model.insert(apply(&mut twin, command.clone()).revision, contents(&twin));
                    commands.push(v1::Command::from(command));
                }
                index += 1;
                entries.push(entry(index, &commands));
            }
            machine.apply(&entries[0]).unwrap();
            // The reader has its own generator, so that timing does not change later commands.
            let mut reading = rng.fork();
            thread::scope(|scope| {
                scope.spawn(|| entries[1..].iter().for_each(|entry| drop(machine.apply(entry).unwrap())));
                for _ in 0..10 {
                    match check_read(&machine, &model, &mut reading) {
                        Err(ReadError::Refused(KvError::Compacted { requested, .. })) => {
                            assert!(requested < twin.compacted());
                        }
                        checked => checked.unwrap(),
                    }
                }
            });
            (0..15).for_each(|_| check_read(&machine, &model, &mut rng).unwrap());
        }
        machine.flush().unwrap();
    }
}

const KEYS: u64 = 200;
const VALUE_BYTES: usize = 10_000;

/// Puts all keys and then the first `changed` again. Returns the store between the two, which does not use the disk
/// yet.
fn overwritten(directory: &tempfile::TempDir, changed: u64, cache_bytes: usize) -> PastStore {
    let machine = KvStateMachine::open(directory.path()).unwrap().with_change_cache_bytes(cache_bytes);
    for (index, key) in (1..).zip((0..KEYS).chain(0..changed)) {
        machine.apply(&entry(index, &[Command::Put(put(&key.to_be_bytes(), &[7; VALUE_BYTES])).into()])).unwrap();
    }
    let Ok(ReadPoint::Past(past)) = machine.at(Revision(KEYS)) else { panic!("it is past") };
    past.into_memory_only_store()
}

fn everything() -> v1::Selection {
    v1::Selection { range: Some(key_range(b"", b"")), ..Default::default() }
}

#[test]
fn a_past_read_holds_only_what_its_response_needs() {
    let directory = tempfile::tempdir().unwrap();
    let past = overwritten(&directory, KEYS, 0).allow_disk_reads(LONG_TIMEOUT, None);
    let read_budget = ReadMemoryBudget::with_bytes_max(5 * VALUE_BYTES);
    for selection in [
        v1::Selection { keys_only: true, ..everything() },
        v1::Selection { descending: true, limit: 1, ..everything() },
        v1::Selection { order: SelectionOrder::Value.into(), limit: 2, ..everything() },
    ] {
        assert_eq!(past.collect_range(&selection, read_budget).unwrap().count, KEYS);
    }
    assert!(matches!(past.collect_range(&everything(), read_budget), Err(ReadError::Refused(KvError::AnswerTooLarge))));
    let collected = past
        .collect_range(&everything(), ReadMemoryBudget { defer_after_bytes: 3 * VALUE_BYTES, ..read_budget })
        .unwrap();
    assert!(complete(&past, collected, &everything()).unwrap() == past.select(&everything()).unwrap());
}

#[test]
fn unchanged_keys_and_recent_changes_need_no_disk() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (changed, unchanged) = (get(&0_u64.to_be_bytes()), get(&10_u64.to_be_bytes()));
    let old = overwritten(&directories[0], 10, 0);
    assert_eq!(old.get(&unchanged).unwrap().kv.unwrap().version, 1);
    assert!(matches!(old.get(&changed), Err(ReadError::GivenUp)));

    let recent = overwritten(&directories[1], 10, 1 << 20);
    assert_eq!(recent.get(&changed).unwrap().kv.unwrap().version, 1);
    assert!(recent.range(&v1::RangeRequest { range: everything().range, ..Default::default() }).unwrap().more);
    for past in [recent, old.allow_disk_reads(LONG_TIMEOUT, None)] {
        assert_eq!(
            past.collect_range(&everything(), ReadMemoryBudget::with_bytes_max(usize::MAX)).unwrap().own_bytes
                / VALUE_BYTES,
            10
        );
    }
}

#[test]
fn a_past_page_is_the_same_after_its_values_have_grown_shrunk_or_were_deleted() {
    const LARGE: usize = 400_000;
    for cache_bytes in [0, 64 << 20] {
        let directory = tempfile::tempdir().unwrap();
        let machine = KvStateMachine::open(directory.path()).unwrap().with_change_cache_bytes(cache_bytes);
        let (mut stores, mut index) = (Vec::new(), 0);
        for bytes in [Some(1), Some(LARGE), Some(1), None] {
            for key in (0..24).map(|number| [number * 7 % 24]) {
                let command =
                    bytes.map_or(Command::Delete(delete(&key)), |bytes| Command::Put(put(&key, &vec![7; bytes])));
                index += 1;
                machine.apply(&entry(index, &[command.into()])).unwrap();
            }
            stores.push(machine.current());
            for then in &stores {
                let Ok(ReadPoint::Past(past)) = machine.at(then.revision()) else { continue };
                let past = past.wait(LONG_TIMEOUT).unwrap();
                for order in [v1::RangeOrder::Ascending, v1::RangeOrder::Descending] {
                    let request =
                        v1::RangeRequest { range: everything().range, order: order.into(), ..Default::default() };
                    assert!(past.range(&request).unwrap() == then.range(&request).unwrap(), "{past:?} at {index}");
                }
            }
        }
    }
}
