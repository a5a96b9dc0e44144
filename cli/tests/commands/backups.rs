//! Backups at the shell: what is printed about them is true, whatever their names are.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicI32, Ordering};

use d_engine_fake_nodes::{refusal, serve, unused_address};
use d_engine_proto::v1::maintenance_server::{Maintenance, MaintenanceServer};
use d_engine_proto::{ErrorCode, v1};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::{Request, Response, Status};

use crate::access::ROOT;
use crate::process::start_with_flags;
use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, code_and_message, ended, output_of, run, send, until};

/// For a [`Fake`], which passes no read barrier.
const EVENTUAL: &str = "--consistency=eventual";

/// A node that never sends a complete backup.
enum Fake {
    /// It begins, and never continues.
    Stuck,
    /// It reports that its own data is corrupt.
    Damaged,
    /// It rejects this many requests as it would a provisional token, and then reports corrupt data.
    CatchingUp(AtomicI32),
}

#[tonic::async_trait]
impl Maintenance for Fake {
    type SnapshotStream = BoxStream<'static, Result<v1::SnapshotPiece, Status>>;

    async fn snapshot(&self, _: Request<v1::SnapshotSaveRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        if matches!(self, Self::CatchingUp(left) if left.fetch_sub(1, Ordering::Relaxed) > 0) {
            return Err(refusal(ErrorCode::Unavailable, v1::Outcome::NotApplied, true).into());
        }
        if let Self::Damaged | Self::CatchingUp(_) = self {
            return Err(refusal(ErrorCode::Internal, v1::Outcome::NotApplied, false).into());
        }
        let first = v1::SnapshotPiece { data: "begun".into(), total_bytes: 1000 };
        Ok(Response::new(stream::iter([Ok(first)]).chain(stream::pending()).boxed()))
    }

    async fn compact(&self, _: Request<v1::CompactRequest>) -> Result<Response<v1::CompactResponse>, Status> {
        Err(Status::unimplemented("it sends backups"))
    }

    async fn check(&self, _: Request<v1::CheckRequest>) -> Result<Response<v1::CheckResponse>, Status> {
        Err(Status::unimplemented("it sends backups"))
    }
}

impl Fake {
    /// Returns its address, and the runtime that it runs on.
    fn start(self) -> (String, Runtime) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder().add_service(MaintenanceServer::new(self));
        (address, serve(listener, server))
    }
}

#[test]
fn an_interrupted_save_removes_only_its_own_unfinished_file() {
    let (address, _runtime) = Fake::Stuck.start();
    let root = TempDir::new().unwrap();
    let file = root.path().join("backup");
    let save = ["snapshot", "save", file.to_str().unwrap(), EVENTUAL];
    let names = || -> Vec<_> { root.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect() };
    let mut first = Command::new(PROGRAM).args(save).env("D_ENGINE_ENDPOINTS", &address).spawn().unwrap();
    let begun = until("the unfinished file", || Some(names()).filter(|names| !names.is_empty()));
    let dead_address = unused_address();
    let (code, message) = code_and_message(run(&dead_address, &save, b""));
    assert_eq!(code, 5, "{message}");
    assert_eq!(names(), begun, "another run that fails takes nothing away");
    send("-TERM", &first.id().to_string());
    assert_eq!(ended(&mut first).code(), Some(128 + 15));
    assert!(names().is_empty(), "{:?} is left", names());
}

#[test]
fn a_node_that_is_down_is_passed_over_and_one_with_damaged_data_is_not() {
    let server = Server::start();
    let root = TempDir::new().unwrap();
    let file = root.path().join("backup");
    let save = |first: &str, consistency: &str| {
        let endpoints = format!("{first},{}", server.address);
        code_and_message(run(&endpoints, &["snapshot", "save", file.to_str().unwrap(), consistency], b""))
    };
    let (damaged, _runtime) = Fake::Damaged.start();
    let (code, message) = save(&damaged, EVENTUAL);
    assert_eq!(code, 5, "{message}");
    assert!(message.contains(&damaged), "{message}");
    let dead_address = unused_address();
    let (code, message) = save(&dead_address, "--consistency=linearizable");
    assert_eq!(code, 0, "{message}");
}

/// `top` and `check` send their requests in the same way.
#[test]
fn a_user_waits_for_a_node_that_is_catching_up_until_the_timeout() {
    let save = |rejections: i32, timeout: &str| {
        let (address, _runtime) = Fake::CatchingUp(rejections.into()).start();
        code_and_message(run(&address, &["snapshot", "save", "-", EVENTUAL, ROOT, timeout], b"")).1
    };
    let message = save(3, LONG_TIMEOUT);
    assert!(message.contains("(Internal)"), "{message}");
    let message = save(i32::MAX, "--timeout=300ms");
    assert!(message.contains("(Unavailable)"), "{message}");
}

/// As after a pause of the daily job, or a night with a wrong clock.
#[test]
fn enough_backups_stay_however_old_they_are() {
    let server = Server::start();
    let root = TempDir::new().unwrap();
    let directory = root.path().to_str().unwrap();
    let first = server.json(&["snapshot", "save", directory])["file"].as_str().unwrap().to_owned();
    for day in 10..20 {
        std::fs::copy(&first, root.path().join(format!("2001-02-{day}T000000Z.snapshot"))).unwrap();
    }
    std::fs::remove_file(first).unwrap();
    let names = || {
        let mut names: Vec<_> =
            root.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    };
    server.text(&["snapshot", "save", directory, "--keep", "14d"]);
    let left = names();
    assert_eq!((left.len(), left[0].as_str()), (7, "2001-02-14T000000Z.snapshot"), "{left:?}");
    std::fs::remove_file(root.path().join(&left[6])).unwrap();
    server.text(&["snapshot", "save", directory, "--keep", "14d", "--keep-at-least", "2"]);
    assert_eq!(names()[0], "2001-02-19T000000Z.snapshot");
    assert_eq!(names().len(), 2);
}

/// For programs that encrypt a backup, or store it elsewhere.
#[test]
fn a_backup_goes_through_pipes() {
    let server = Server::start();
    server.text(&["kv", "put", "k", "v"]);
    let root = TempDir::new().unwrap();
    let piped =
        |arguments: &[&str], input: &[u8]| output_of(server.command().args(arguments).current_dir(root.path()), input);
    let saved = piped(&["snapshot", "save", "-"], b"");
    let said = String::from_utf8(saved.stderr).unwrap();
    assert!(saved.status.success() && said.contains("1 key") && said.contains("verified"), "{said}");
    assert!(root.path().read_dir().unwrap().next().is_none(), "no file is called -");

    let inspected = piped(&["snapshot", "inspect", "-", "-o", "json"], &saved.stdout);
    let inspected: Value = serde_json::from_slice(&inspected.stdout).unwrap();
    assert_eq!(inspected["keys"], 1, "{inspected}");
    assert_eq!(inspected["bytes"], saved.stdout.len(), "{inspected}");
    let cut = &saved.stdout[..saved.stdout.len() / 2];
    let (code, message) = code_and_message(piped(&["snapshot", "inspect", "-"], cut));
    assert!(code == 5 && message.contains("standard input is truncated"), "{message}");

    let restore = ["snapshot", "restore", "-", "--data-dir", "restored", "--node-id", "1"];
    let restored = piped(&restore, &saved.stdout);
    assert!(restored.status.success() && root.path().join("restored/state").is_dir(), "{restored:?}");
}

/// The node would count a backup that was never stored.
#[test]
fn no_node_is_asked_for_what_cannot_be_written() {
    let dead_address = unused_address();
    let (code, message) = code_and_message(run(&dead_address, &["snapshot", "save", "/nowhere/backup"], b""));
    assert_eq!(code, 5, "{message}");
    assert!(message.contains("cannot write /nowhere/backup"), "{message}");
}

#[test]
fn a_directory_is_no_backup_and_no_disk_is_blamed() {
    let root = TempDir::new().unwrap();
    let (survivor, made) = (root.path().to_str().unwrap(), root.path().join("made"));
    let restore = ["restore", survivor, "--data-dir", made.to_str().unwrap(), "--node-id", "1"];
    for (arguments, code, told) in
        [(&["inspect", survivor][..], 5, "is not a d-engine snapshot"), (&restore[..], 2, "--from-data-dir")]
    {
        let output = Command::new(PROGRAM).arg("snapshot").args(arguments).output().unwrap();
        let (found, message) = code_and_message(output);
        assert_eq!(found, code, "{message}");
        assert!(message.contains(told) && !message.contains("check the disk"), "{message}");
    }
    assert!(!made.exists());
}

#[test]
fn a_restored_node_is_started_by_the_command_that_is_printed() {
    let server = Server::start();
    let root = TempDir::new().unwrap();
    let [file, data] = ["backup", "Anna's data"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    server.text(&["snapshot", "save", &file]);
    let restore = ["restore", &file, "--data-dir", &data, "--node-id", "1", "--advertise-address", "n1.example:9081"];
    let told = server.text(&[&["snapshot"][..], &restore].concat());
    let config = root.path().join("node.toml");
    std::fs::write(&config, "store.max_bytes = 200000000").unwrap();
    let command = told.lines().find_map(|line| line.split_once("such as TLS: ")).unwrap().1;
    let command = command.replace("FILE", config.to_str().unwrap());
    // It only checks the configuration, and starts nothing.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("{command} --check-config")]).env("PATH", Path::new(PROGRAM).parent().unwrap());
    let checked = shell.env_remove("CONFIG_PATH").output().unwrap();
    assert!(checked.status.success(), "{command}: {checked:?}");
    let checked = String::from_utf8(checked.stdout).unwrap();
    assert!(checked.contains("max_bytes = 200000000"), "{checked}");
    for line in [format!("db_root_dir = \"{data}\""), "advertise_address = \"n1.example:9081\"".to_owned()] {
        assert!(checked.contains(&line), "{line} is missing in:\n{checked}");
    }
}

/// The way back in without the password of `root`.
#[test]
fn a_backup_can_be_restored_without_its_users() {
    let server = Server::start();
    let root = TempDir::new().unwrap();
    let [file, data, password] =
        ["backup", "data", "password"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&password, "secret").unwrap();
    server.text(&["kv", "put", "key", "value"]);
    server.text(&["user", "add", "root", "--role", "root", "--new-password-file", &password]);
    server.text(&["auth", "enable"]);
    let (code, refusal) = server.failure(&["kv", "get", "key"]);
    assert!(code == 5 && refusal.contains("Unauthenticated"), "{code}: {refusal}");
    server.text(&["--user", "root", "--password-file", &password, "snapshot", "save", &file]);

    let told = server.text(&["snapshot", "restore", &file, "--data-dir", &format!("{data}-locked"), "--node-id", "1"]);
    assert!(told.contains("--without-users"), "{told}");
    server.text(&["snapshot", "restore", &file, "--data-dir", &data, "--node-id", "1", "--without-users"]);
    let member = ["--initial-cluster", "1=127.0.0.1:0"];
    let (_process, restored, _) =
        start_with_flags(root.path(), &[&["--data-dir", &data, "--node-id", "1"][..], &member].concat());
    assert_eq!(restored.text(&["auth", "status"]), "authentication is disabled\n");
    assert_eq!(restored.text(&["kv", "get", "key", "--raw"]), "value");
    assert_eq!(restored.json(&["user", "list"])["users"], Value::Array(Vec::new()));
}

#[test]
fn json_tells_of_a_path_that_is_no_text() {
    let server = Server::start();
    let root = TempDir::new().unwrap();
    let [file, data] = [&b"backup\xff"[..], &b"data\xff"[..]].map(|name| root.path().join(OsStr::from_bytes(name)));
    let json = |arguments: &[&OsStr]| -> Value {
        let mut command = server.command();
        command.args(["-o", "json", "snapshot"]).args(arguments);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let [save, restore, to, number, one] = ["save", "restore", "--data-dir", "--node-id", "1"].map(OsStr::new);
    let saved = json(&[save, file.as_os_str()]);
    assert!(saved["file"].as_str().unwrap().ends_with("backup\u{fffd}"), "{saved}");
    let made = json(&[restore, file.as_os_str(), to, data.as_os_str(), number, one]);
    assert!(made["data_dir"].as_str().unwrap().ends_with("data\u{fffd}"), "{made}");
}

#[test]
fn a_restore_that_could_repeat_fencing_tokens_needs_the_operators_decision() {
    const AHEAD_OF_THE_CLOCK: u64 = 1_000_000_000_000_000;
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let restore = |into: &str, flags: &[&str]| {
        server
            .run(&[&["snapshot", "restore", "-o", "json", "--node-id", "1", "--data-dir", &path(into)], flags].concat())
    };
    let revision = |into: &str, flags: &[&str]| {
        let restored = restore(into, flags);
        assert!(restored.status.success(), "{restored:?}");
        serde_json::from_slice::<serde_json::Value>(&restored.stdout).unwrap()["revision"].as_u64().unwrap()
    };
    let rejects = |flags: &[&str], words: &str| {
        let rejected = restore("rejected", flags);
        assert!(
            !rejected.status.success() && String::from_utf8_lossy(&rejected.stderr).contains(words),
            "{rejected:?}"
        );
        assert_eq!(std::fs::read_dir(path("rejected")).map_or(0, Iterator::count), 0);
    };
    let file = path("backup.db");
    server.text(&["kv", "put", "key", "value"]);
    server.text(&["snapshot", "save", &file, "--format", "etcd"]);

    // Several members cannot agree on the clock.
    let several = [&file, "--initial-cluster", "1=127.0.0.1:1,2=127.0.0.1:2", "--initial-cluster-token", "secret"];
    rejects(&several, "--continue-revisions");
    rejects(&[&several[..], &["--bump-revision", "0"]].concat(), "--continue-revisions");
    let last = revision("continued", &[&several[..], &["--continue-revisions"]].concat());
    assert_eq!(revision("bumped", &[&several[..], &["--bump-revision", "1000"]].concat()), last + 1000);
    assert!(revision("alone", &[&file]) > 1 << 40);

    let ahead = revision("ahead", &[&file, "--bump-revision", &AHEAD_OF_THE_CLOCK.to_string()]);
    let survivor = ["--from-data-dir", &path("ahead")];
    rejects(&survivor, "Set the clock");
    rejects(&[&survivor[..], &["--continue-revisions"]].concat(), "only for etcd's data");
    rejects(&[&survivor[..], &["--bump-revision", &u64::MAX.to_string()]].concat(), "smaller --bump-revision");
    let bump = ["--bump-revision", &AHEAD_OF_THE_CLOCK.to_string()];
    assert_eq!(revision("recovered", &[survivor, bump].concat()), ahead + AHEAD_OF_THE_CLOCK);
}
