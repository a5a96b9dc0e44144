//! Backups in etcd's format, compared with those in d-engine's own. `tests/integration/etcd/` has the tests with a real
//! etcd.

use std::fs::{self, File};
use std::time::Duration;

use d_engine_proto::v1::{self, access_change::Change, command::Command};
use d_engine_proto::{LeaseId, LogIndex, NodeId, Revision, Term};
use prost::Message;

use super::bolt::writer::{BoltWriter, PageLayout};
use super::extension::BackupExtension;
use super::*;
use crate::backup::{Archive, Backup, Origin};
use crate::engine::Engine;
use crate::state_machine::kv::{KvStateMachine, REVISION_GAP};
use crate::state_machine::{CommittedEntry, EntryContent, StateMachine, StoreTime};
use crate::storage::LogPosition;

/// A store with data that etcd's format lacks: a TTL in milliseconds, a key with its own TTL, and a password.
fn store(path: &Path) -> KvStateMachine {
    let put = |key: &'static str| v1::PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
    let password = Engine::password_from_bcrypt("$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW").ok();
    let user = v1::UserPassword { user: "app".into(), password, keep_old: false };
    let commands = [
        Command::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 10_500, lease: 77, session: None }),
        Command::Put(v1::PutRequest { lease: 77, ..put("leased") }),
        Command::Put(v1::PutRequest { ttl_ms: 20_001, ..put("expiring") }),
        Command::Access(v1::AccessChange { change: Some(Change::AddUser(user)) }),
    ];
    let commands = commands.into_iter().map(|command| v1::Command::from(command).encode_to_vec().into()).collect();
    let content = EntryContent::Commands { store_time: StoreTime(Duration::from_secs(5)), commands };
    let kv = KvStateMachine::open(path).unwrap();
    kv.apply(&CommittedEntry { position: LogPosition { term: Term(3), index: LogIndex(8) }, content }).unwrap();
    kv
}

fn save(kv: &KvStateMachine, directory: &Path) -> PathBuf {
    let [copy, archive, scratch, file] = ["copy", "archive", "scratch", "file"].map(|name| directory.join(name));
    let backup = Backup::begin(kv, &copy, Origin { cluster_id: 0xabc, node_id: NodeId(2), unix_ms: 1 }).unwrap();
    backup.write(&mut File::create(&archive).unwrap()).unwrap();
    fs::create_dir(&scratch).unwrap();
    let converted = convert_to_etcd(Archive::open(&archive).unwrap(), &scratch, File::create(&file).unwrap()).unwrap();
    assert_eq!(converted.bytes, file.metadata().unwrap().len());
    assert!(converted.warnings[0].contains("set the passwords"));
    file
}

fn open(file: &Path, verify: bool) -> EtcdData {
    EtcdData::open(File::open(file).unwrap(), file, verify, &mut |_, _, _| {}).unwrap()
}

#[test]
fn backup_in_etcds_format_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let kv = store(&directory.path().join("source"));
    let data = open(&save(&kv, directory.path()), true);
    assert_eq!((data.summary().checksum, data.manifest().unwrap().cluster_id), (Checksum::Verified, 0xabc));
    let contents = |kv: &KvStateMachine| {
        let store = kv.current();
        let keys = ["leased", "expiring"].map(|key| store.current_version(key.as_bytes()).unwrap().clone());
        let leases = keys.clone().map(|key| (store.lease(key.lease).unwrap().ttl, store.key_has_ttl(key.key())));
        (
            keys,
            leases,
            store.auth_store().list_users_and_roles(None, None),
            store.auth_store().user("app").unwrap().passwords.clone(),
        )
    };
    for voters in [1, 3] {
        let root = directory.path().join(voters.to_string());
        let members = (1..=voters).map(|id| (NodeId(id), format!("127.0.0.1:{id}"))).collect();
        let options =
            RestoreOptions { continue_revisions: voters > 1, ..RestoreOptions::new(root.clone(), NodeId(1), members) };
        let migrated = data.restore(&options, &mut |_, _, _| {}).unwrap();
        let restored = KvStateMachine::open(&root.join("state")).unwrap();
        assert_eq!(contents(&restored), contents(&kv));
        let state = restored.current().state().clone();
        assert!(state.last_lease > LeaseId(REVISION_GAP) && state.last_session.get() >= REVISION_GAP);
        assert_eq!((state.revision > Revision(REVISION_GAP), migrated.warnings.is_empty()), (voters == 1, voters == 1));
    }
}

#[test]
fn greater_bump_skips_the_ids_of_an_earlier_restore() {
    let directory = tempfile::tempdir().unwrap();
    let data = open(&save(&store(&directory.path().join("source")), directory.path()), true);
    let [first, second] = [1000, 5000].map(|revision_bump: u64| {
        let root = directory.path().join(revision_bump.to_string());
        let members = (1..=3).map(|id| (NodeId(id), format!("127.0.0.1:{id}"))).collect();
        let options = RestoreOptions { revision_bump, ..RestoreOptions::new(root.clone(), NodeId(1), members) };
        data.restore(&options, &mut |_, _, _| {}).unwrap();
        let state = KvStateMachine::open(&root.join("state")).unwrap().current().state().clone();
        [state.last_lease.get(), state.last_session.get()]
    });
    assert_eq!(second, first.map(|id| id + 4000));
}

#[test]
fn extension_is_ignored_once_etcds_part_has_changed() {
    let directory = tempfile::tempdir().unwrap();
    let file = save(&store(&directory.path().join("source")), directory.path());
    let mut bytes = fs::read(&file).unwrap();
    let key = bytes.windows(12).position(|found| found == b"authRevision").unwrap();
    bytes[key + 12 + 7] += 1;
    fs::write(&file, bytes).unwrap();
    assert_eq!(open(&file, false).manifest(), None);
}

#[test]
fn backup_whose_counters_would_overflow_is_rejected() {
    let manifest = v1::ArchiveManifest { epoch: u64::MAX, ..Default::default() };
    for record in [
        BackupExtension { manifest, ..BackupExtension::default() },
        BackupExtension { last_lease: u64::MAX, ..BackupExtension::default() },
        BackupExtension { last_session: u64::MAX, ..BackupExtension::default() },
    ] {
        let write = |layout| {
            let file = tempfile::tempfile().unwrap();
            let mut writer = BoltWriter::begin(&file, layout).unwrap();
            writer.put(extension::KEY.into(), record.encode_to_vec()).unwrap();
            for bucket in [extension::BUCKET, "key", "meta"] {
                writer.end_bucket(bucket).unwrap();
            }
            (writer.finish().unwrap(), file)
        };
        let (_, file) = write(write(PageLayout::default()).0);
        let error = EtcdData::open(file, "file".as_ref(), true, &mut |_, _, _| {}).unwrap_err();
        assert!(error.to_string().contains("invalid epoch or ID"), "{error}");
    }
}
