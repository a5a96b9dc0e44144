//! The log, snapshot and backup of a `Machine`, as each release has written them: see `tests/released/README.md`.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine::machine::{Context, Machine, Replica, Restore};
use d_engine::prelude::*;
use d_engine::server::config::LogEngine;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::source::root;
use serde::{Deserialize, Serialize};

use super::list;
use super::operations::{address, operator, save};

const ENGINES: [(LogEngine, &str); 2] = [(LogEngine::Segments, "segments"), (LogEngine::RocksDb, "rocksdb")];
/// It has the state of the first engine's directory.
const BACKUP: &str = "backup.snapshot";

/// Keeps every command with its time. The recordings contain these types, so only add variants. Version 0 is stored in
/// format 1, and any other in format 2.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Journal<const VERSION: u32> {
    entries: Vec<(u64, Entry)>,
}

/// Has each shape that serde gives a variant.
#[derive(Debug, Serialize, Deserialize)]
enum Entry {
    Mark,
    Note(String),
    Measure(i64, f64),
    Host { address: IpAddr, owner: Option<String>, ports: BTreeMap<u16, bool>, key: Vec<u8> },
}

impl<const VERSION: u32> Journal<VERSION> {
    /// Where a release's recording is.
    const DIRECTORY: &str = if VERSION == 0 { "machine" } else { "versioned-machine" };
}

impl<const VERSION: u32> Machine for Journal<VERSION> {
    const NAME: &'static str = "journal";
    const VERSION: u32 = VERSION;
    type Command = Entry;
    type Response = usize;

    fn apply(&mut self, entry: Entry, context: &Context) -> usize {
        // A replay that lost the version would apply other rules.
        assert_eq!(context.version, VERSION);
        self.entries.push((context.time.as_nanos(), entry));
        self.entries.len()
    }
}

fn entries(note: &str) -> [Entry; 5] {
    let host = |owner| Entry::Host {
        address: Ipv4Addr::new(192, 0, 2, 1).into(),
        owner,
        ports: [(80, false), (443, true)].into(),
        key: vec![0, 127, 255],
    };
    [Entry::Note(note.to_owned()), Entry::Mark, Entry::Measure(i64::MIN, 0.1), host(None), host(Some("Zoë".into()))]
}

async fn describe<const VERSION: u32>(replica: &Replica<Journal<VERSION>>) -> String {
    let line = |(time, entry): &(u64, Entry)| format!("{time} {entry:?}\n");
    replica.read(|journal| journal.entries.iter().map(line).collect()).await.unwrap()
}

/// Node 1 as the only member. It purges all of the log that a snapshot covers.
fn first(fleet: &Fleet) -> RaftNodeConfig {
    let mut config = list::config(fleet, 1);
    config.cluster.initial_cluster.truncate(1);
    config.cluster.listen_address = Some(config.cluster.initial_cluster[0].address.clone());
    config.raft.snapshot.retained_log_entries = 0;
    config
}

async fn start<const VERSION: u32>(config: RaftNodeConfig) -> Replica<Journal<VERSION>> {
    Replica::start(config, Journal::default()).await.unwrap()
}

fn tar(options: &[&str], archive: &Path, directory: &Path) {
    let mut tar = Command::new("tar");
    let output = tar.arg("--file").arg(archive).arg("--directory").arg(directory).args(options).output().unwrap();
    assert!(output.status.success(), "{tar:?}: {output:?}");
}

fn unpack(recording: &Path, name: &str, directory: &Path) {
    fs::create_dir_all(directory).unwrap();
    tar(&["--extract", "--gzip"], &recording.join(format!("{name}.tar.gz")), directory);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes the recordings of a release"]
async fn record() {
    let commit = std::env::var("D_ENGINE_RECORD").expect("it names the directory, by the commit");
    let release = root().join("tests/released").join(commit);
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    record_version::<0>(&release).await;
    record_version::<1>(&release).await;
}

async fn record_version<const VERSION: u32>(release: &Path) {
    let recording = release.join(Journal::<VERSION>::DIRECTORY);
    fs::create_dir_all(&recording).unwrap();
    for (engine, name) in ENGINES {
        let fleet = Fleet::prepared(2);
        let mut config = first(&fleet);
        config.raft.persistence.engine = Some(engine);
        let replica = start::<VERSION>(config.clone()).await;
        for entry in entries("in the snapshot") {
            replica.execute(entry).await.unwrap();
        }
        replica.engine().consensus().unwrap().trigger_snapshot().await.unwrap();
        for entry in entries("in the log") {
            replica.execute(entry).await.unwrap();
        }
        fs::write(recording.join(format!("{name}.txt")), describe(&replica).await).unwrap();
        // While the node runs, as a crash would leave it.
        let options = ["--create", "--gzip", "--sort=name", "--mtime=@0", "--numeric-owner", "--exclude=LOG*", "."];
        tar(&options, &recording.join(format!("{name}.tar.gz")), &config.cluster.db_root_dir);
        if engine == ENGINES[0].0 {
            fs::copy(save(replica.engine(), &fleet).await, recording.join(BACKUP)).unwrap();
        }
        replica.engine().stop().await.unwrap();
    }
}

/// The recordings of this version, of each release that has one.
fn recordings<const VERSION: u32>() -> Vec<PathBuf> {
    let releases = root().join("tests/released").read_dir().unwrap();
    let directories = releases.map(|it| it.unwrap().path().join(Journal::<VERSION>::DIRECTORY));
    let found: Vec<_> = directories.filter(|it| it.exists()).collect();
    assert!(!found.is_empty());
    found
}

/// Node 1 has the recorded state, adds to it, and keeps it across a restart. A new member gets the same state.
async fn continues<const VERSION: u32>(fleet: &Fleet, recording: &Path, name: &str) {
    let contents = recording.join(format!("{name}.txt"));
    let recorded = fs::read_to_string(&contents).unwrap();
    let old = start::<VERSION>(first(fleet)).await;
    assert_eq!(describe(&old).await, recorded, "{}", contents.display());
    assert_eq!(old.execute(Entry::Mark).await.unwrap(), recorded.lines().count() + 1);
    assert!(old.read(|journal| journal.entries.is_sorted_by_key(|(time, _)| time)).await.unwrap(), "time went back");
    let written = describe(&old).await;
    old.engine().stop().await.unwrap();

    let mut growing = first(fleet);
    growing.cluster.initial_cluster_state = d_engine::server::config::InitialClusterState::Existing;
    let (old, new) = (start::<VERSION>(growing).await, start::<VERSION>(list::config(fleet, 2)).await);
    assert_eq!(describe(&old).await, written, "{}", contents.display());
    operator(old.engine()).add_member(&address(new.engine())).await.unwrap();
    assert_eq!(describe(&new).await, written, "{}", contents.display());
    for replica in [new, old] {
        replica.engine().stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_directory_opens_with_its_snapshot_and_log() {
    open_directories::<0>().await;
    open_directories::<1>().await;
}

async fn open_directories<const VERSION: u32>() {
    for recording in recordings::<VERSION>() {
        for (_, name) in ENGINES {
            let fleet = Fleet::prepared(2);
            unpack(&recording, name, &first(&fleet).cluster.db_root_dir);
            continues::<VERSION>(&fleet, &recording, name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_survivor_is_recovered() {
    recover_survivors::<0>().await;
    recover_survivors::<1>().await;
}

async fn recover_survivors<const VERSION: u32>() {
    for recording in recordings::<VERSION>() {
        for (_, name) in ENGINES {
            let (fleet, survivor) = (Fleet::prepared(2), tempfile::tempdir().unwrap());
            unpack(&recording, name, survivor.path());
            Replica::restore(Restore::from_survivor(survivor.path()), first(&fleet), Journal::<VERSION>::default())
                .await
                .unwrap();
            continues::<VERSION>(&fleet, &recording, name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_backup_is_restored() {
    restore_backups::<0>().await;
    restore_backups::<1>().await;
}

async fn restore_backups<const VERSION: u32>() {
    for recording in recordings::<VERSION>() {
        let (fleet, backup) = (Fleet::prepared(2), Restore::from_backup(recording.join(BACKUP)));
        Replica::restore(backup, first(&fleet), Journal::<VERSION>::default()).await.unwrap();
        continues::<VERSION>(&fleet, &recording, ENGINES[0].1).await;
    }
}
