//! The bytes of formats 1 and 2. Never edit them: applications have them in logs and backups. A new format gets its
//! own.

use super::*;

const OPEN: &[u8] = b"\xc1\x01";
const ADD: &[u8] = b"\xc1\x01\x0a\x06\x08\x01\x10\x03\x18\x02\x12\x0e\x81\xa3Add\x81\xa6amount\x64";
const REPLIES: [&[u8]; 2] = [b"\x08\x02\x10\x01", b"\x08\x02\x1a\x01\x64"];
const ENGINE: &[u8] = b"\xc1\x01\x0a\x04\x08\x07\x10\x02\x10\x09\x1a\x04\x08\x07\x10\x01\x22\x07\x6d\x65\x6d\x62\x65\
    \x72\x73\x28\x01\x32\x22\x08\x01\x12\x1e\x08\x80\xdd\xdb\x01\x10\x89\xc0\xe2\x85\xe3\x68\x18\
    \x02\x22\x0e\x08\x03\x11\x67\xf8\x78\x97\x00\x00\x00\x00\x1a\x01\x64";
const SNAPSHOT: [(&str, &[u8]); 2] = [("engine", ENGINE), ("machine", b"\x81\xa5total\x64")];

fn replayed() -> MachineAdapter<Counter> {
    let adapter = MachineAdapter::new(Counter::default());
    append(&adapter, EntryContent::Membership("members".into())).unwrap();
    let commands =
        EntryContent::Commands { store_time: StoreTime::from_nanos(9), commands: vec![OPEN.into(), ADD.into()] };
    assert_eq!(append(&adapter, commands).unwrap(), REPLIES);
    adapter
}

#[test]
fn commands_replies_and_snapshots_are_written_as_recorded() {
    assert_eq!([open(), add(3, 2)], [OPEN, ADD]);
    let directory = tempfile::tempdir().unwrap();
    replayed().save(directory.path()).unwrap();
    for (file, recorded) in SNAPSHOT {
        assert_eq!(Bytes::from(std::fs::read(directory.path().join(file)).unwrap()), Bytes::from(recorded));
    }
}

#[test]
fn recorded_snapshot_is_restored_with_its_sessions() {
    let (directory, adapter) = (tempfile::tempdir().unwrap(), MachineAdapter::new(Counter::default()));
    for (file, recorded) in SNAPSHOT {
        std::fs::write(directory.path().join(file), recorded).unwrap();
    }
    adapter.restore(directory.path()).unwrap();
    assert_eq!(adapter.applied(), replayed().applied());
    assert_eq!(apply(&adapter, 1, &[ADD.into()]).unwrap().response[..], [100]);
    assert_eq!(total(&adapter), Some(100), "the retry is not applied");
    assert_eq!(apply(&adapter, 1, &[OPEN.into()]).unwrap().session, 2);
}

#[test]
fn an_agreed_version_is_written_in_format_2_and_restored() {
    const AGREE: &[u8] = b"\xc1\x02\x18\x02";
    const ENGINE: &[u8] = b"\xc1\x02\x0a\x04\x08\x07\x10\x01\x38\x02";
    assert_eq!(Request::agree_on_version(2).to_bytes(), AGREE);
    let (directory, adapter) = (tempfile::tempdir().unwrap(), MachineAdapter::new(Counter::default()));
    // A former leader's entry may have a lower version.
    apply(&adapter, 0, &[AGREE.into(), Request::agree_on_version(1).to_bytes()]).unwrap();
    adapter.save(directory.path()).unwrap();
    assert_eq!(Bytes::from(std::fs::read(directory.path().join("engine")).unwrap()), Bytes::from(ENGINE));
    let restored = MachineAdapter::new(Counter::default());
    restored.restore(directory.path()).unwrap();
    assert_eq!(restored.machine_versions().agreed, 2);
}
