//! Registrations at the shell.

use crate::shell::{Server, until};

fn exists(server: &Server) -> bool {
    server.text(&["kv", "range", "instance"]).contains("address")
}

#[test]
fn the_key_is_present_only_while_the_check_passes() {
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let (healthy, checked) = (directory.path().join("healthy"), directory.path().join("checked"));
    let check = format!("echo >>{}; test -e {}", checked.display(), healthy.display());
    let flags = ["--ttl", "1h", "--check-command", &check, "--check-interval", "1s"];
    let mut register = server.spawn(&[&["register", "instance", "address"], &flags[..]].concat());
    // The fourth check starts after three failures, which make an application unhealthy.
    until("four checks", || std::fs::read_to_string(&checked).ok().filter(|checks| checks.lines().count() >= 4));
    assert_eq!(server.json(&["kv", "range"])["header"]["revision"], 0, "the key was written before a check passed");
    std::fs::write(&healthy, "").unwrap();
    until("the key", || exists(&server).then_some(()));
    assert_eq!(register.line(), "registered");
    std::fs::remove_file(&healthy).unwrap();
    assert_eq!(register.line(), "closed");
    until("the deletion", || (!exists(&server)).then_some(()));
    std::fs::write(&healthy, "").unwrap();
    assert_eq!(register.line(), "registered");
    register.signal("TERM");
    assert_eq!((register.code(), exists(&server)), (0, false));
}

#[test]
fn the_key_is_deleted_while_the_command_shuts_down() {
    let server = Server::start();
    let script = "trap '' TERM; trap 'exit 9' USR1; echo $$; while :; do sleep 0.05; done";
    let mut register =
        server.spawn(&["register", "instance", "address", "--ttl", "1h", "--grace", "1h", "--", "sh", "-c", script]);
    let command = register.line();
    until("the key", || exists(&server).then_some(()));
    register.signal("TERM");
    until("the deletion", || (!exists(&server)).then_some(()));
    assert!(std::process::Command::new("kill").args(["-USR1", &command]).status().unwrap().success());
    assert_eq!(register.code(), 9);
}

#[test]
fn a_paused_instance_comes_back() {
    let server = Server::start();
    let register = server.spawn(&["register", "instance", "address", "--ttl", "2s"]);
    register.line();
    register.signal("STOP");
    until("the expiry", || (!exists(&server)).then_some(()));
    register.signal("CONT");
    until("the key", || exists(&server).then_some(()));
}

#[test]
fn a_rejected_registration_terminates_the_command() {
    let server = Server::start();
    let (_, message) =
        server.failure(&["register", "instance", "address", "--ttl", "1ms", "--", "tail", "-f", "/dev/null"]);
    assert!(message.contains("cannot register the key \"instance\""), "{message}");
    assert_eq!(server.failure(&["register", "instance", "address", "--check-interval", "1s"]).0, 2);
}
