//! A changed etcd database is read or rejected, without a panic. One that is also restored gives a store that opens.
#![no_main]

use std::fs::{self, File};
use std::sync::LazyLock;

use d_engine_fuzz::{Seed, message};
use d_engine_proto::{NodeId, Revision, v1};
use d_engine_server::migration::fuzzing::{Bucket, database, fingerprint};
use d_engine_server::migration::{EtcdData, MigrationError, RestoreOptions};
use d_engine_server::state_machine::kv::KvStateMachine;
use prost::Message;

const LEASE: u64 = 7;
const LAST_REVISION: u64 = 12;
const PASSWORD: &[u8] = b"$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
/// A restore takes far longer than a read, so only inputs that begin with this byte or a greater one are restored.
const RESTORED_FROM: u8 = 250;

/// A snapshot of etcd, and a backup of d-engine in etcd's format.
static SEEDS: LazyLock<[Seed; 2]> = LazyLock::new(|| {
    [bucket("cluster", b"clusterVersion", b"3.5.0"), backup_record()].map(|origin| {
        let meta = bucket("meta", b"finishedCompactRev", &position(3, b""));
        let alarm = bucket("alarm", &message(&[(1, 1), (2, 2)], &[]), b"");
        let file = database(&[vec![history(), meta, alarm, origin], leases_and_users()].concat());
        let file = file.expect("it is written");
        restore(&open(&file).expect("the seed is valid")).expect("the seed is restored");
        Seed::new(file)
    })
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [choice, edits @ ..] = input else { return };
    if let Ok(data) = open(&SEEDS[usize::from(*choice) % SEEDS.len()].edited(edits))
        && *choice >= RESTORED_FROM
    {
        let _ = restore(&data);
    }
});

fn open(content: &[u8]) -> Result<EtcdData, MigrationError> {
    let path = tempfile::NamedTempFile::new().expect("a file").into_temp_path();
    fs::write(&path, content).expect("it is written");
    EtcdData::open(File::open(&path).expect("it opens"), &path, true, &mut |_, _, _| {})
}

fn restore(data: &EtcdData) -> Result<(), MigrationError> {
    let directory = tempfile::tempdir().expect("a directory");
    let members = [(NodeId(1), "127.0.0.1:1".to_owned())].into();
    let mut options = RestoreOptions::new(directory.path().to_owned(), NodeId(1), members);
    // A backup of d-engine jumps by the clock.
    options.continue_revisions = data.manifest().is_none();
    data.restore(&options, &mut |_, _, _| {})?;
    let restored = KvStateMachine::open(&directory.path().join("state")).expect("a restored store opens");
    drop(restored);
    Ok(())
}

fn bucket(name: &'static str, key: &[u8], value: &[u8]) -> Bucket {
    (name, vec![(key.to_vec(), value.to_vec())])
}

fn position(revision: u64, mark: &[u8]) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &[0; 8], mark].concat()
}

/// Two keys are put in turn from revision 2, and then one is deleted.
fn history() -> Bucket {
    let puts = (2..LAST_REVISION).map(|revision| {
        let (key, created, lease) = if revision % 2 == 0 { (b"a", 2, LEASE) } else { (b"b", 3, 0) };
        let numbers = [(2, created), (3, revision), (4, revision / 2), (6, lease)];
        (position(revision, b""), message(&numbers, &[(1, key), (5, b"value")]))
    });
    ("key", puts.chain([(position(LAST_REVISION, b"t"), message(&[], &[(1, b"b")]))]).collect())
}

fn leases_and_users() -> Vec<Bucket> {
    let permission = message(&[(1, 2)], &[(2, b"a"), (3, b"c")]);
    vec![
        bucket("lease", &LEASE.to_be_bytes(), &message(&[(1, LEASE), (2, 60), (1001, 60_000)], &[])),
        bucket("auth", b"authEnabled", &[1]),
        bucket("authRoles", b"app", &message(&[], &[(1, b"app"), (2, &permission)])),
        bucket("authUsers", b"root", &message(&[], &[(1, b"root"), (2, PASSWORD), (3, b"app"), (3, b"root")])),
    ]
}

/// Its counters are large, because an edit cannot make a number longer.
fn backup_record() -> Bucket {
    let manifest = v1::ArchiveManifest { revision: LAST_REVISION, epoch: 1 << 62, ..Default::default() };
    let fingerprint = fingerprint(&leases_and_users(), LAST_REVISION - 1, Revision(LAST_REVISION));
    let numbers = [(1, 1), (4, 1 << 63), (5, 1 << 63), (6, 1)];
    bucket("d-engine", b"backup", &message(&numbers, &[(2, &manifest.encode_to_vec()), (3, &fingerprint)]))
}
