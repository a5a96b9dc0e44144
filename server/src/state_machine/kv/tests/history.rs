//! History rules: random logs against the model, the limits, and what is left on disk.

use std::path::Path;

use d_engine_model::Model;
use d_engine_proto::v1::change_history_request::Change;
use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::command_reply::Reply;
use d_engine_proto::{ErrorCode, NodeId, Revision, limits};
use fastrand::Rng;

use super::replay::check_answers;
use super::*;
use crate::backup::{Backup, Origin};
use crate::limits::JOURNAL_GAPS_MAX;
use crate::seed::seed;
use crate::state_machine::StateMachine;
use crate::state_machine::kv::{HistoryQuery, KvStateMachine, verify_snapshot};
use crate::storage::versions::VersionStore;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);
const NOON_MS: u64 = 1_800_000_000_000;

fn open(path: &Path) -> KvStateMachine {
    KvStateMachine::load(VersionStore::open_tiny(path).unwrap()).unwrap()
}

fn stamped(command: Command) -> v1::Command {
    v1::Command { stamp: Some(v1::Stamp { time_unix_ms: NOON_MS, author: "alice".to_owned() }), ..command.into() }
}

fn admin(change: Change) -> v1::Command {
    stamped(Command::ChangeHistory(v1::ChangeHistoryRequest { change: Some(change) }))
}

fn keep(prefix: &[u8], retention_ms: u64) -> Change {
    Change::Keep(v1::KeepHistory { prefix: Bytes::copy_from_slice(prefix), retention_ms })
}

fn run(machine: &KvStateMachine, commands: &[v1::Command]) {
    let index = machine.applied().position.map_or(1, |position| position.index.get() + 1);
    let replies = decode(&machine.apply(&entry(index, commands)).unwrap());
    assert!(!replies.iter().any(|reply| matches!(reply.reply, Some(Reply::Error(_)))), "{replies:?}");
}

/// The changes of all pages, and the begin of the last one.
fn read(machine: &KvStateMachine, request: &v1::HistoryRequest, newest: u64) -> (Vec<v1::KeyChange>, v1::HistoryBegin) {
    let (mut changes, mut request) = (Vec::new(), request.clone());
    loop {
        let page = machine.read_history(&HistoryQuery::new(&request).unwrap(), Revision(newest), LONG_TIMEOUT).unwrap();
        assert!(request.limit == 0 || page.changes.len() as u64 <= request.limit);
        assert!(page.encoded_len() as u64 <= limits::ANSWER_BYTES_MAX);
        changes.extend(page.changes);
        if page.next_page.is_empty() {
            return (changes, page.begin.unwrap());
        }
        request.page = page.next_page;
    }
}

fn read_all(machine: &KvStateMachine, start: &[u8], end: &[u8]) -> (Vec<v1::KeyChange>, v1::HistoryBegin) {
    let request = v1::HistoryRequest { range: Some(key_range(start, end)), ..Default::default() };
    read(machine, &request, machine.current().revision().get())
}

fn random_change(rng: &mut Rng) -> Change {
    const PREFIXES: [&[u8]; 6] = [b"a", b"a\0", b"\0", b"\xff", b"b", b""];
    let prefix = PREFIXES[rng.usize(..PREFIXES.len())];
    match rng.u32(..12) {
        0 | 1 => Change::Drop(Bytes::from_static(prefix)),
        2 => Change::Erase(random_range(rng)),
        3 => Change::LimitBytes(rng.u64(65_000..200_000)),
        _ => keep(prefix, rng.u64(900..30_000)),
    }
}

fn random_range(rng: &mut Rng) -> v1::KeyRange {
    let key = random::get(rng).key;
    match rng.u32(..3) {
        0 => random::range(rng).range.unwrap(),
        1 => key_range(&key, &[&key[..], b"\0"].concat()),
        _ => key_range(&key[..1], &[key[0], 0xff, 0xff, 0xff]),
    }
}

/// An entry of the random log with changes of the rules. Most commands have a stamp, from clocks that differ.
fn random_entry(rng: &mut Rng, store: &Store, seed: u64, index: u64) -> CommittedEntry {
    let mut entry = if rng.u32(..8) == 0 { random::review(rng, store, index) } else { random::log_entry(seed, index) };
    if let EntryContent::Commands { commands, .. } = &mut entry.content {
        if rng.u32(..6) == 0 {
            commands.insert(rng.usize(..=commands.len()), admin(random_change(rng)).encode_to_vec().into());
        }
        for command in commands {
            let time_unix_ms = if rng.u32(..8) == 0 { 0 } else { NOON_MS + 100 * index + rng.u64(..500) };
            let stamp =
                (rng.u32(..8) != 0).then(|| v1::Stamp { time_unix_ms, author: format!("user {}", rng.u8(..3)) });
            *command = v1::Command { stamp, ..v1::Command::decode(command.clone()).unwrap() }.encode_to_vec().into();
        }
    }
    entry
}

#[test]
fn random_histories_match_the_model_across_restarts_and_snapshots() {
    let mut changes_with_time = 0;
    for seed in (0..4).map(|run| seed().wrapping_add(run)) {
        let (directory, mut rng) = (tempfile::tempdir().unwrap(), Rng::with_seed(seed));
        let path = directory.path().join("state");
        let (mut machine, mut model) = (open(&path), Model::default());
        for index in 1..=400 {
            let (entry, context) =
                (random_entry(&mut rng, &machine.current(), seed, index), format!("seed {seed}, entry {index}"));
            check_answers(&mut model, &entry, &machine.apply(&entry).unwrap(), &context);
            let hash = machine.current().hash();
            if index == 300 {
                let snapshot = tempfile::tempdir_in(directory.path()).unwrap();
                machine.save(snapshot.path()).unwrap();
                verify_snapshot(snapshot.path()).unwrap();
                machine = open(&directory.path().join("other"));
                machine.restore(snapshot.path()).unwrap();
            } else if index < 300 && index % 70 == 0 {
                machine.flush().unwrap();
                drop(machine);
                machine = open(&path);
            }
            assert_eq!(machine.current().hash(), hash, "{context}");
            let revision = model.state.revision;
            let request = v1::HistoryRequest {
                range: Some(random_range(&mut rng)),
                after_revision: if rng.u32(..4) == 0 { rng.u64(..=revision + 1) } else { 0 },
                limit: rng.u64(..8),
                ..Default::default()
            };
            let newest = if rng.u32(..4) == 0 { rng.u64(..=revision) } else { revision };
            let (changes, begin) = read(&machine, &request, newest);
            assert_eq!(model.check_history(&request, newest, &changes, begin), Ok(()), "{context}: {request:?}");
            let times: Vec<_> = changes.iter().map(|change| change.time_unix_ms).filter(|time| *time != 0).collect();
            assert!(times.is_sorted_by(|newer, older| newer >= older), "{context}");
            changes_with_time += times.len();
        }
    }
    assert!(changes_with_time > 100, "{changes_with_time}");
}

#[test]
fn write_without_stamp_is_rejected_below_a_rule_and_its_retry_is_applied() {
    let mut store = Store::default();
    let register = Command::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 0 });
    apply_at(&mut store, 1, &[admin(keep(b"config/", 1000)), register.into()]);
    let session = Some(v1::SessionCall { session: 1, sequence: 1, acknowledged_through: 0 });
    let write = v1::Command { session, ..stamped(Command::Put(put(b"config/a", b"1"))) };
    let commands = [v1::Command { stamp: None, ..write.clone() }, write, Command::Put(put(b"other", b"1")).into()];
    let output = apply_at(&mut store, 2, &commands);
    let replies = decode(&output.answers);
    let code = ErrorCode::Unavailable.number().unsigned_abs();
    assert!(matches!(&replies[0].reply, Some(Reply::Error(error)) if error.code == code));
    assert_eq!((replies[1].revision, replies[2].revision, output.kept.len()), (1, 2, 1));
}

#[test]
fn hash_covers_kept_changes_and_is_unchanged_without_rules() {
    let hash = |rule: v1::Command, author: &str, last: v1::Command| {
        let (mut store, mut write) = (Store::default(), stamped(Command::Put(put(b"config/a", b"1"))));
        write.stamp.as_mut().unwrap().author = author.to_owned();
        apply_at(&mut store, 1, &[rule, write, last]);
        store.hash()
    };
    let (rule, tick) = (|| admin(keep(b"config/", 1000)), || v1::Command::from(Command::Tick(v1::Tick {})));
    assert_ne!(hash(rule(), "anna", tick()), hash(rule(), "bert", tick()));
    assert_eq!(hash(rule(), "anna", admin(Change::Drop("config/".into()))), hash(tick(), "bert", tick()));
}

#[test]
fn retention_ignores_the_wall_clock_and_the_longest_one_wins() {
    let mut store = Store::default();
    let write = stamped(Command::Put(put(b"config/db/a", b"1")));
    apply_at(&mut store, 0, &[admin(keep(b"config/", 1000)), admin(keep(b"config/db/", 5000)), write]);
    let (both, mut tick) = (store.journal_bytes(), stamped(Command::Tick(v1::Tick {})));
    tick.stamp.as_mut().unwrap().time_unix_ms = 10 * NOON_MS;
    for (store_ms, bytes) in [(999, both), (1000, both / 2), (4999, both / 2), (5000, 0)] {
        apply_at(&mut store, store_ms, std::slice::from_ref(&tick));
        assert_eq!(store.journal_bytes(), bytes, "at {store_ms} ms");
    }
}

#[test]
fn size_limit_drops_the_oldest_changes_from_the_disk() {
    const LIMIT: u64 = 128 << 10;
    let directory = tempfile::tempdir().unwrap();
    let machine = open(directory.path());
    run(&machine, &[admin(keep(b"a", 1_000_000)), admin(keep(b"b", 1_000_000)), admin(Change::LimitBytes(LIMIT))]);
    for revision in 1..=600 {
        let compact = v1::CompactRequest { target: Some(v1::compact_request::Target::Revision(revision)) };
        run(&machine, &[stamped(Command::Put(put(b"a", &[7; 2000]))), Command::Compact(compact).into()]);
        assert!(machine.current().journal_bytes() <= LIMIT);
    }
    run(&machine, &[stamped(Command::Put(put(b"b", &vec![7; 200_000])))]);
    let (changes, begin) = read_all(&machine, b"a", b"b");
    assert!(changes.len() >= 30, "a change above the limit drops nothing of other rules");
    assert_eq!(begin.revision, 600 - changes.len() as u64);
    assert!(machine.current().journal_evicted_bytes() > 2_000_000);
    machine.versions().reclaim(0).blocking_recv().unwrap().unwrap();
    assert!(machine.versions().usage().table_bytes < 200_000 + 2 * LIMIT);
}

#[test]
fn large_changes_and_large_revisions_span_pages() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    run(&machine, &[admin(keep(b"k", 1_000_000))]);
    (0..4).for_each(|byte| run(&machine, &[stamped(Command::Put(put(b"k", &vec![byte; 1_400_000])))]));
    assert_eq!(read_all(&machine, b"k", b"k\0").0.len(), 4);
    let puts: Vec<_> = (0..1500).map(|key| stamped(Command::Put(put(format!("k/{key}").as_bytes(), b"")))).collect();
    run(&machine, &puts);
    run(&machine, &[stamped(Command::DeleteRange(delete_range(b"k/", b"k0")))]);
    assert_eq!(read_all(&machine, b"k/", b"k0").0.len(), 3000);
}

#[test]
fn erased_value_leaves_the_history_and_the_files() {
    let directory = tempfile::tempdir().unwrap();
    let machine = open(directory.path());
    let is_on_disk = || {
        machine.versions().reclaim(0).blocking_recv().unwrap().unwrap();
        let files = std::fs::read_dir(directory.path()).unwrap();
        let mut contents = files.filter_map(|file| std::fs::read(file.unwrap().path()).ok());
        contents.any(|content| content.windows(7).any(|bytes| bytes == b"hunter2"))
    };
    run(&machine, &[admin(keep(b"c/", 1_000_000)), admin(keep(b"c/s", 1_000_000))]);
    for (key, value) in [("c/other", "1"), ("c/secret", "hunter2"), ("c/secret", "rotated")] {
        run(&machine, &[stamped(Command::Put(put(key.as_bytes(), value.as_bytes())))]);
    }
    assert!(is_on_disk());
    run(&machine, &[admin(Change::Erase(key_range(b"c/secret", b"c/secret\0")))]);
    let (changes, begin) = read_all(&machine, b"c/", b"c0");
    assert_eq!((changes.len(), &changes[0].key[..], begin.revision), (1, &b"c/other"[..], 4));
    assert_eq!(read_all(&machine, b"c/other", b"c/other\0").1.revision, 0);
    assert!(machine.at(Revision(3)).is_err());
    assert!(!is_on_disk());
}

#[test]
fn backup_right_after_an_erasure_lacks_the_erased_value() {
    let directory = tempfile::tempdir().unwrap();
    let machine = open(&directory.path().join("state"));
    let is_in_backup = || {
        let (origin, mut archive) = (Origin { cluster_id: 1, node_id: NodeId(1), unix_ms: 0 }, Vec::new());
        Backup::begin(&machine, &directory.path().join("copy"), origin).unwrap().write(&mut archive).unwrap();
        archive.windows(7).any(|bytes| bytes == b"hunter2")
    };
    run(&machine, &[admin(keep(b"c/", 1_000_000))]);
    for value in ["hunter2", "rotated"] {
        run(&machine, &[stamped(Command::Put(put(b"c/secret", value.as_bytes())))]);
    }
    assert!(is_in_backup());
    run(&machine, &[admin(Change::Erase(key_range(b"c/secret", b"c/secret\0")))]);
    assert!(!is_in_backup());
}

/// The client may lack the permission to read other keys, and its application may not know its namespace.
#[test]
fn page_token_names_neither_a_key_outside_the_range_nor_its_prefix() {
    for (prefix, limit) in [(&b"team/"[..], 0), (b"team/", 7), (b"team", 0), (b"unrelated/", 0)] {
        let directory = tempfile::tempdir().unwrap();
        let machine = open(directory.path());
        run(&machine, &[admin(keep(prefix, 1_000_000))]);
        for (folder, count) in [("team/", 30), ("team-hidden/", 200), ("team/", 30), ("team0hidden/", 200)] {
            let write = |key| stamped(Command::Put(put(format!("{folder}{key}").as_bytes(), b"")));
            run(&machine, &(0..count).map(write).collect::<Vec<_>>());
        }
        let mut request =
            v1::HistoryRequest { range: Some(key_range(b"team/\0", b"team0")), limit, ..Default::default() };
        let (newest, mut count) = (machine.current().revision(), 0);
        loop {
            let page = machine.read_history(&HistoryQuery::new(&request).unwrap(), newest, LONG_TIMEOUT).unwrap();
            let token = page.next_page.escape_ascii().to_string();
            assert!(!token.contains("hidden") && !token.contains("team"), "{token}");
            (count, request.page) = (count + page.changes.len(), page.next_page);
            if request.page.is_empty() {
                break;
            }
        }
        assert_eq!(count, 60);
    }
}

#[test]
fn every_restore_leaves_a_gap_that_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let machine = open(directory.path());
    run(&machine, &[admin(keep(b"c/", 1_000_000)), stamped(Command::Put(put(b"c/a", b"1")))]);
    let mut restored = Vec::new();
    for hours in 1..=JOURNAL_GAPS_MAX as u64 + 1 {
        let time = Duration::from_millis(NOON_MS + hours * 3_600_000);
        restored.push(machine.begin_epoch(time, Revision(0), position(1), Bytes::new()).unwrap().revision.get());
    }
    drop(machine);

    let machine = open(directory.path());
    let gaps = |start: &[u8], end: &[u8]| {
        let request = v1::HistoryRequest { range: Some(key_range(start, end)), ..Default::default() };
        let newest = machine.current().revision();
        machine.read_history(&HistoryQuery::new(&request).unwrap(), newest, LONG_TIMEOUT).unwrap().gaps
    };
    let found = gaps(b"c/", b"c0");
    assert!(found.iter().map(|gap| &gap.before_revision).eq(&restored[1..]), "the oldest two are one: {found:?}");
    let v1::HistoryGap { after_revision, after_unix_ms, before_unix_ms, .. } = found[0];
    assert_eq!((after_revision, after_unix_ms, before_unix_ms), (1, NOON_MS, NOON_MS + 2 * 3_600_000));
    assert_eq!(gaps(b"d/", b"d0"), [], "without a rule, the history begins at the last restore");
}

#[test]
fn corrupt_kept_change_fails_reads_and_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    let machine = open(&path);
    run(&machine, &[admin(keep(b"c/", 1_000_000)), stamped(Command::Put(put(b"c/a", b"1")))]);
    machine.flush().unwrap();
    drop(machine);
    crate::storage::versions::corrupt_first_kept_change(&path);

    let machine = open(&path);
    let request = v1::HistoryRequest { range: Some(key_range(b"c/", b"c0")), ..Default::default() };
    assert!(machine.read_history(&HistoryQuery::new(&request).unwrap(), Revision(1), LONG_TIMEOUT).is_err());
    assert!(machine.corruption().is_set());
    let snapshot = tempfile::tempdir_in(directory.path()).unwrap();
    assert!(machine.save(snapshot.path()).is_err() || verify_snapshot(snapshot.path()).is_err());
}
