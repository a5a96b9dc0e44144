//! A changed WAL of etcd is read or rejected, without a panic. One that is cut never seems to have fewer writes.
#![no_main]

use std::fs;
use std::sync::LazyLock;

use d_engine_fuzz::{Seed, message};
use d_engine_server::migration::fuzzing::{is_from_etcdutl, unapplied_writes};

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;
/// The writes in the seed after its first entry.
const WRITES: u64 = 4;

/// What `etcdutl` writes for one member, and then a put, a nested transaction, a lease and `auth enable`.
static SEED: LazyLock<Seed> = LazyLock::new(|| {
    let member = message(&[(3, 1)], &[(4, br#"{"name":"a","peerURLs":["http://[::1]:2380"]}"#)]);
    let mut frames = vec![
        frame(CHECKSUM, &[]),
        frame(METADATA, &message(&[(1, 1), (2, 9)], &[])),
        frame(ENTRY, &message(&[(1, 1), (3, 1)], &[(4, &member)])),
        frame(SNAPSHOT, &message(&[(1, 1)], &[])),
    ];
    let put = message(&[], &[(1, b"key"), (2, b"value")]);
    let txn = |tag, operation: &[u8]| message(&[], &[(2, &message(&[], &[(tag, operation)]))]);
    let nested = txn(4, &txn(2, &put));
    let requests = [(4, put), (6, nested), (8, message(&[(1, 60), (2, 7)], &[])), (1000, Vec::new())];
    for (index, (tag, request)) in (2..).zip(requests) {
        frames.push(frame(ENTRY, &message(&[(3, index)], &[(4, &message(&[], &[(tag, &request)]))])));
    }
    Seed::new([frames.concat(), vec![0; 1024]].concat())
});

libfuzzer_sys::fuzz_target!(|edits: &[u8]| {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    fs::write(directory.join("0-0.wal"), SEED.edited(edits)).expect("it is written");
    let _ = is_from_etcdutl(directory);
    let is_only_cut = edits.len() < 3;
    match unapplied_writes(directory, 1) {
        Ok(writes) => assert!(writes == WRITES || !is_only_cut, "{writes} writes"),
        Err(error) => assert!(!edits.is_empty(), "the seed is rejected: {error}"),
    }

    // A file that is not the last one has other rules. Here the input itself is an entry, too.
    let next = [frame(CHECKSUM, &[]), frame(ENTRY, edits), vec![0; 8]].concat();
    fs::write(directory.join("1-6.wal"), next).expect("it is written");
    let _ = unapplied_writes(directory, 1);
});

fn frame(kind: u64, data: &[u8]) -> Vec<u8> {
    let record = message(&[(1, kind), (2, 0)], &[(3, data)]);
    let padding = record.len().next_multiple_of(8) - record.len();
    let length = record.len() as u64 | ((0x80 | padding as u64) << 56);
    [&length.to_le_bytes()[..], &record, &vec![0; padding]].concat()
}
