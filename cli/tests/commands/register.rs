//! Registrations at the shell.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use crate::locks::runs;
use crate::shell::{LONG_TIMEOUT, PROGRAM, Running, Server, send, until};

/// A server with a worker. It prints the worker's process ID and that of `register`, and then each signal with the number
/// of keys at that moment. It exits on SIGALRM, or once `register` is gone.
const SERVICE: &str = r#"
    trap "" INT
    tail --pid=$PPID -s 0.05 -f /dev/null &
    for name in HUP INT QUIT TERM USR1 USR2 WINCH TTIN; do
        trap "echo $name \$($0 --timeout=60s kv range --count-only)" $name
    done
    trap "exit 9" ALRM
    echo $! $PPID
    while kill -0 $!; do sleep 0.05; done"#;

/// Registers the [`SERVICE`] without a terminal, and returns it with its worker. `signals` is an option of `env`.
fn start_service(server: &Server, signals: &str, flags: &[&str]) -> (Running, String) {
    let register = ["env", signals, PROGRAM, LONG_TIMEOUT, "register", "instance", "address", "--ttl", "1h"];
    // A shell cannot trap a signal that it has inherited as ignored.
    let command = ["--", "env", "--default-signal", "sh", "-c", SERVICE, PROGRAM];
    let register = server.spawn_program("setsid", &[&register[..], flags, &command[..]].concat());
    let worker = register.line().split_once(' ').unwrap().0.to_owned();
    until("the key", || exists(server).then_some(()));
    (register, worker)
}

/// Sends each signal, and checks how many keys the [`SERVICE`] finds when it gets that signal.
fn assert_passed_on(register: &Running, signals: &[&str], keys: usize) {
    for signal in signals {
        register.signal(signal);
        assert_eq!(register.line(), format!("{signal} {keys}"));
    }
}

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
fn signals_reach_only_the_command_and_stop_signals_deregister_first() {
    let server = Server::start();
    for stop in ["TERM", "INT", "QUIT"] {
        let (mut register, worker) = start_service(&server, "--default-signal", &[]);
        assert_passed_on(&register, &["HUP", "USR1", "USR2", "WINCH", "TTIN"], 1);
        assert_passed_on(&register, &[stop, "HUP", stop], 0);
        assert!(runs(&worker));
        register.signal("ALRM");
        assert_eq!(register.code(), 9);
    }
}

#[test]
fn only_chosen_stop_signals_that_are_not_ignored_deregister() {
    let server = Server::start();
    let (mut register, _) = start_service(&server, "--ignore-signal=HUP", &["--stop-signals", "HUP,USR1"]);
    assert_passed_on(&register, &["QUIT", "HUP"], 1);
    assert_passed_on(&register, &["USR1"], 0);
    register.signal("ALRM");
    assert_eq!(register.code(), 9);
}

#[test]
fn grace_kills_the_command_with_its_workers() {
    let server = Server::start();
    let script = "trap '' TERM; sleep 600 & echo $!; wait";
    let arguments = ["env", PROGRAM, "register", "instance", "address", "--grace", "100ms", "--", "sh", "-c", script];
    for signal in ["TERM", "KILL"] {
        server.text(&["kv", "del", "instance"]);
        let register = server.spawn_program("setsid", &arguments);
        let worker = register.line();
        until("the key", || exists(&server).then_some(()));
        register.signal(signal);
        until("the worker to be killed", || (!runs(&worker)).then_some(()));
    }
}

#[test]
fn the_command_gets_sigterm_if_register_is_killed() {
    let server = Server::start();
    let script = "trap 'echo TERM; exit' TERM; echo started; while :; do sleep 0.05; done";
    let register = server.spawn(&["register", "instance", "address", "--", "sh", "-c", script]);
    assert_eq!(register.line(), "started");
    until("the key", || exists(&server).then_some(()));
    register.signal("KILL");
    assert_eq!(register.line(), "TERM");
}

#[test]
fn at_a_terminal_ctrl_c_and_kill_each_arrive_once() {
    let server = Server::start();
    let register = format!("{PROGRAM} {LONG_TIMEOUT} register instance address --ttl 1h");
    let command = format!("stty -echo; exec env --default-signal {register} -- sh -c 'read _; {SERVICE}' {PROGRAM}");
    let mut terminal = server.spawn_program("script", &["-qec", &command, "/dev/null"]);
    until("the key", || exists(&server).then_some(()));
    terminal.write("the command can read this\n");
    let register = terminal.line().split_once(' ').unwrap().1.to_owned();
    terminal.write("\x03");
    assert!(terminal.line().starts_with("INT"));
    until("the deletion", || (!exists(&server)).then_some(()));
    for signal in ["USR1", "INT"] {
        send(&format!("-{signal}"), &register);
        assert_eq!(terminal.line(), format!("{signal} 0"));
    }
    send("-ALRM", &register);
    assert_eq!(terminal.code(), 9);
}

#[test]
fn a_command_that_exits_is_deregistered() {
    let server = Server::start();
    let (mut register, _) = start_service(&server, "--default-signal", &[]);
    register.signal("ALRM");
    assert_eq!((register.code(), exists(&server)), (9, false));
    assert_eq!(server.failure(&["register", "instance", "address", "--", "/no/such/command"]).0, 127);
}

#[test]
fn a_check_may_take_longer_than_its_interval() {
    let server = Server::start();
    let register =
        server.spawn(&["register", "instance", "address", "--check-command", "sleep 0.2", "--check-interval", "10ms"]);
    assert_eq!(register.line(), "registered");
}

#[test]
fn a_check_that_hangs_deregisters() {
    let (server, listener) = (Server::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let check = format!("--check-http=http://{}/", listener.local_addr().unwrap());
    // With the default timeout, this many failures would outlast the test's deadline.
    let flags = ["--check-timeout=100ms", "--check-interval=10ms", "--check-failures=20"];
    let register = server.spawn(&[&["register", "instance", "address", &check], &flags[..]].concat());
    let registered = std::thread::spawn(move || (register.line(), register));
    listener.set_nonblocking(true).unwrap();
    until("a check to pass", || {
        while let Ok((mut request, _)) = listener.accept() {
            BufReader::new(&request).lines().map_while(Result::ok).find(String::is_empty);
            let _ = request.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
        }
        registered.is_finished().then_some(())
    });
    let (state, register) = registered.join().unwrap();
    assert_eq!([state, register.line()], ["registered", "closed"]);
}

#[test]
fn an_instance_that_recovers_leaves_the_key_to_its_successor() {
    let (server, directory) = (Server::start(), tempfile::tempdir().unwrap());
    let broken = directory.path().join("broken");
    let check = format!("--check-command=test ! -e {}", broken.display());
    let old = server.spawn(&["register", "instance", "old", "--ttl=1h", &check, "--check-interval=100ms"]);
    assert_eq!(old.line(), "registered");
    let new = server.spawn(&["register", "instance", "new", "--ttl=1h"]);
    assert_eq!(old.line(), "superseded");
    std::fs::write(&broken, "").unwrap();
    assert_eq!(old.line(), "closed");
    std::fs::remove_file(&broken).unwrap();
    assert_eq!(old.line(), "superseded");
    assert_eq!(server.text(&["kv", "get", "instance", "--raw"]), "new");
    new.signal("TERM");
    server.prints(&["kv", "get", "instance", "--raw"], "old");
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
