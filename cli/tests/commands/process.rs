//! A server as a process that others start, signal and read: its log, its signals, and who may read its files.

use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::wait::TIMEOUT;
use rustix::fs::OFlags;
use tempfile::TempDir;

use crate::shell::{PROGRAM, Server, block_on, ended, run, send, until};

/// `d-engine server` in a directory of its own, on ports that the system chooses.
fn server(program: &str, options: &[&str], directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(options).current_dir(directory).env_remove("CONFIG_PATH").env("D_ENGINE_LOG", "info");
    command.args(["server", "--listen-address", "127.0.0.1:0", "--data-dir", "data"]);
    command
}

/// Starts it, and reads its log until it serves.
fn start(command: &mut Command) -> (Child, Lines<BufReader<ChildStderr>>) {
    let mut server = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(server.stderr.take().unwrap()).lines();
    assert!(said(&mut log, "node started"));
    (server, log)
}

fn said(log: &mut Lines<BufReader<ChildStderr>>, words: &str) -> bool {
    log.map_while(Result::ok).any(|line| line.contains(words))
}

/// For tests of the server's flags: starts it on ports that the system chooses, and waits until it is ready. Returns the
/// process, the server and its monitoring address.
pub(crate) fn start_with_flags(directory: &Path, flags: &[&str]) -> (Process, Server, String) {
    let mut command = bound_to_this_thread(Path::new(PROGRAM));
    command.args(["server", "--listen-address", "127.0.0.1:0", "--monitoring-address", "127.0.0.1:0"]).args(flags);
    command.current_dir(directory).env("TMPDIR", directory).env("D_ENGINE_LOG", "info");
    let log = directory.join("log");
    std::fs::write(&log, "").unwrap();
    let mut process = Process::start(command, &log);
    let (server, monitoring_address) = until("the server to be ready", || {
        assert_eq!(process.ended(), None, "{}", process.output());
        let log = process.output();
        let after = |words: &str| Some(log.split_once(words)?.1.split_once([',', '\n'])?.0);
        let (server, monitoring_address) = (Server::at(after("listening on ")?), after("health on ")?.to_owned());
        server.run(&["status"]).status.success().then_some((server, monitoring_address))
    });
    (process, server, monitoring_address)
}

#[test]
fn a_server_that_is_told_to_stop_stops_well() {
    let root = TempDir::new().unwrap();
    let (mut process, ..) = start_with_flags(root.path(), &["--dev"]);
    let status = block_on(process.stop(TIMEOUT));
    assert!(status.success(), "{status}");
}

/// As a log driver without its backend, or a terminal that was stopped by Ctrl-S.
#[test]
fn a_server_whose_log_is_not_read_serves_and_stops() {
    let root = TempDir::new().unwrap();
    let (_reader, mut pipe) = std::io::pipe().unwrap();
    let flags = rustix::fs::fcntl_getfl(&pipe).unwrap();
    rustix::fs::fcntl_setfl(&pipe, flags | OFlags::NONBLOCK).unwrap();
    while pipe.write_all(&[b'\n'; 1024]).is_ok() {}
    rustix::fs::fcntl_setfl(&pipe, flags).unwrap();

    let mut command = server(PROGRAM, &[], root.path());
    let mut server = command.env("D_ENGINE__CLUSTER__LOG_DIR", "logs").stderr(pipe).spawn().unwrap();
    // The files of the log are still written.
    let address = until("its address in the log", || {
        assert_eq!(server.try_wait().unwrap(), None, "it ended");
        let file = root.path().join("logs").read_dir().ok()?.next()?.unwrap().path();
        let log = std::fs::read_to_string(file).unwrap();
        let (_, rest) = log.split_once("listening on ")?;
        Some(rest.split_once(',')?.0.to_owned())
    });
    until("a write", || run(&address, &["kv", "put", "k", "v"], b"").status.success().then_some(()));
    send("-TERM", &server.id().to_string());
    assert!(ended(&mut server).success());
}

#[test]
fn a_server_ends_with_its_terminal() {
    let root = TempDir::new().unwrap();
    let log = root.path().join("log");
    let run = format!("exec env --default-signal=HUP {PROGRAM} server --dev --listen-address 127.0.0.1:0 2>log");
    let temporary = TempDir::new().unwrap();
    let mut terminal = Command::new("script");
    terminal.args(["-qc", &run, "/dev/null"]).current_dir(root.path()).env("D_ENGINE_LOG", "info");
    terminal.env("TMPDIR", temporary.path());
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let logged = |words: &str| std::fs::read_to_string(&log).is_ok_and(|log| log.contains(words)).then_some(());
    until("its start", || logged("node started"));
    terminal.kill().unwrap();
    terminal.wait().unwrap();
    until("its stop", || logged("stopped"));
    // Its own directory goes with it.
    until("its directory to be deleted", || temporary.path().read_dir().unwrap().next().is_none().then_some(()));
}

/// `nohup` has programs ignore SIGHUP.
#[test]
fn a_server_that_is_to_outlive_its_terminal_ignores_that_signal() {
    let root = TempDir::new().unwrap();
    let (mut server, _log) = start(&mut server("env", &["--ignore-signal=HUP", PROGRAM], root.path()));
    let state = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
    let ignored = state.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    assert_eq!(u64::from_str_radix(ignored.trim(), 16).unwrap() & 1, 1, "{state}");
    send("-TERM", &server.id().to_string());
    assert!(ended(&mut server).success());
}

/// As operators and service managers expect.
#[test]
fn without_a_terminal_a_hangup_has_certificates_read_again() {
    let root = TempDir::new().unwrap();
    let make = |arguments: &[&str]| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls/make-certificates");
        let made = Command::new(script).args(arguments).current_dir(root.path()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    };
    make(&["all"]);
    let mut command = server("setsid", &["env", "--default-signal=HUP", PROGRAM], root.path());
    let tls = [("CERT_FILE", "certificates/n1.pem"), ("KEY_FILE", "certificates/n1.key")];
    command.envs(tls.map(|(key, value)| (format!("D_ENGINE__TLS__{key}"), value)));
    let (mut server, mut log) = start(command.env("D_ENGINE__TLS__RELOAD_INTERVAL_MS", "86400000"));
    make(&["node", "n1"]);
    send("-HUP", &server.id().to_string());
    assert!(said(&mut log, "reloaded the TLS certificates"));
    // The problem is logged at every reload.
    std::fs::write(root.path().join("certificates/n1.pem"), "nonsense").unwrap();
    for _ in 0..2 {
        send("-HUP", &server.id().to_string());
        assert!(said(&mut log, "cannot reload"));
    }
    send("-TERM", &server.id().to_string());
    assert!(ended(&mut server).success());
}

/// Data, backups and logs are not encrypted. The group may read only the logs.
#[test]
fn other_users_can_read_nothing_that_is_written() {
    let root = TempDir::new().unwrap();
    let mut usual = server("sh", &["-c", "umask 022; exec \"$0\" \"$@\"", PROGRAM], root.path());
    let (mut server, _log) = start(usual.env("D_ENGINE__CLUSTER__LOG_DIR", "logs"));
    send("-TERM", &server.id().to_string());
    assert!(ended(&mut server).success());
    let saving = Server::start();
    let backup = root.path().join("backup");
    saving.text(&["snapshot", "save", backup.to_str().unwrap()]);
    let restored = root.path().join("restored");
    let restore = ["snapshot", "restore", backup.to_str().unwrap(), "--node-id", "1", "--data-dir"];
    saving.text(&[&restore[..], &[restored.to_str().unwrap()]].concat());

    let (mut directories, data) = (vec![root.path().to_owned()], root.path().join("data"));
    let mut seen = 0;
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir().unwrap() {
            let (path, found) = entry.map(|entry| (entry.path(), entry.metadata().unwrap())).unwrap();
            let mode = found.permissions().mode();
            assert_eq!(mode & 0o007, 0, "{path:?} {mode:o}");
            let is_private = directory == root.path() || (directory == data && found.is_dir());
            if path.starts_with(root.path().join("logs")) {
                assert_ne!(mode & 0o040, 0, "{path:?} {mode:o}");
            } else if is_private && [&data, &backup, &restored].iter().any(|written| path.starts_with(written)) {
                assert_eq!(mode & 0o777, if found.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
            }
            seen += 1;
            if found.is_dir() {
                directories.push(path);
            }
        }
    }
    assert!(seen > 10, "{seen}");
}
