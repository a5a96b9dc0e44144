//! Locks and elections at the shell, and the commands that run under them.

use std::io::{BufRead, BufReader, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;

use d_engine_tests::wait::TIMEOUT;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use crate::shell::{self, LONG_TIMEOUT, Server, send, until};

/// For tests that wait for a TTL to pass. With less, a stall would cost the holder its lock before the test begins.
const SHORT_TTL: &str = "10s";

/// A command that says when it has begun, and when it gets SIGTERM.
const POLITE: &str = "trap 'echo told; exit 0' TERM; echo begun; while :; do sleep 0.05; done";
/// One that ignores SIGTERM.
const STUBBORN: &str = "trap '' TERM; echo begun; while :; do sleep 0.05; done";
/// One that starts another one, which ignores SIGTERM and prints its process id.
const PARENT: &str = "sh -c 'trap \"\" HUP TERM; echo $$; while :; do sleep 0.05; done' & wait";
/// The same, but the other one leaves the session and becomes an orphan.
const PARENT_OF_A_DAEMON: &str =
    "(setsid sh -c 'trap \"\" TERM; echo $$; while :; do sleep 0.05; done' &); while :; do sleep 0.05; done";

/// Revokes the lock's lease without telling the holder.
fn take_away(server: &Server) {
    let leases = server.json(&["lease", "list"]);
    let lease = leases[0]["lease"].as_u64().unwrap().to_string();
    server.text(&["lease", "revoke", &lease]);
}

/// Whether the process runs: it exists and is no zombie.
pub(crate) fn runs(process: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

/// Waits until the process is in this state.
fn becomes(process: &str, state: char) {
    until(&format!("{process} to be in state {state}"), || {
        std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap().contains(&format!(") {state} ")).then_some(())
    });
}

/// Waits until the process has ended.
fn ends(process: &str) {
    until(&format!("{process} to end without the lock"), || (!runs(process)).then_some(()));
}

fn parent(process: &str) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn a_command_learns_its_token_and_gives_its_exit_code() {
    let server = Server::start();
    let show = "echo $D_ENGINE_LOCK_NAME $D_ENGINE_FENCING_TOKEN; exit 9";
    let first = server.run(&["lock", "jobs/nightly", "--", "sh", "-c", show]);
    assert_eq!(first.status.code(), Some(9), "{first:?}");
    let second = server.run(&["lock", "jobs/nightly", "--", "sh", "-c", show]);
    let token = |output: std::process::Output| -> i64 {
        let text = String::from_utf8(output.stdout).unwrap();
        let token = text.trim_end().strip_prefix("jobs/nightly ").unwrap();
        token.parse().unwrap()
    };
    assert!(token(first) < token(second), "a later holder has a greater token");
    assert_eq!(server.run(&["lock", "l", "--", "sh", "-c", "kill -9 $$"]).status.code(), Some(137));
    assert_eq!(server.run(&["lock", "l", "--", "/nowhere/program"]).status.code(), Some(127));
    assert_eq!(server.run(&["lock", "l", "--", "/etc/passwd"]).status.code(), Some(126));
    assert_eq!(server.text(&["kv", "range"]), "KEY  VALUE  REVISION  CREATED  VERSION\n", "all of them were released");
}

#[test]
fn a_command_reads_and_writes_as_without_a_lock() {
    let server = Server::start();
    let output = server.run_with_input(&["lock", "l", "--", "tr", "a-z", "A-Z"], b"through");
    assert_eq!(output.stdout, b"THROUGH");
}

#[test]
fn a_lock_has_one_holder_until_that_is_told_to_end() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h"]);
    let token = holder.line();
    let (code, message) = server.failure(&["lock", "l", "--try", "--", "true"]);
    assert_eq!(code, 3, "{message}");

    // A waiting process that is told to end leaves the queue: its entry would hold up the next waiter for an hour.
    let mut waiting = server.spawn(&["lock", "l", "--ttl", "1h"]);
    let count_entries = ["kv", "range", "--prefix", "l/", "--count-only"];
    server.prints(&count_entries, "2\n");
    waiting.signal("TERM");
    assert_eq!(waiting.code(), 128 + 15);
    let mut next = server.spawn(&["lock", "l"]);

    holder.signal("INT");
    assert_eq!(holder.code(), 0);
    assert_ne!(next.line(), token);
    next.signal("TERM");
    assert_eq!(next.code(), 0);
    server.prints(&count_entries, "0\n");
}

#[test]
fn a_command_ends_when_its_lock_is_lost() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--", "sh", "-c", POLITE]);
    assert_eq!(holder.line(), "begun");
    take_away(&server);
    assert_eq!(holder.line(), "told");
    assert_eq!(holder.code(), 7);

    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", STUBBORN]);
    assert_eq!(holder.line(), "begun");
    take_away(&server);
    assert_eq!(holder.code(), 7);

    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h"]);
    holder.line();
    take_away(&server);
    assert_eq!(holder.code(), 7, "without a command, too");
}

#[test]
fn losing_the_lock_ends_the_command_and_its_children() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", PARENT]);
    let child = holder.line();
    assert!(runs(&child));
    take_away(&server);
    assert_eq!(holder.code(), 7);
    assert!(!runs(&child), "{child} goes on without the lock");
}

#[test]
fn a_signal_that_ends_the_holder_ends_its_command_and_all_descendants() {
    let server = Server::start();
    for signal in ["KILL", "QUIT", "USR1"] {
        for (kind, command) in [("child", PARENT), ("daemon", PARENT_OF_A_DAEMON)] {
            let name = format!("{signal}/{kind}");
            let holder = server.spawn(&["lock", &name, "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", command]);
            let child = holder.line();
            holder.signal(signal);
            ends(&child);
        }
    }
}

#[test]
fn a_command_is_dead_before_its_lease_ends() {
    let server = Server::start();
    let claims: [&[&str]; 3] =
        [&["lock", "lock"], &["elect", "election", "me"], &["once", "job", "--at=2020-01-01T00:00:00Z", "--takeover"]];
    // A stopped holder renews nothing, as after a partition. Neither does a killed one.
    let cases = [(claims[0], "STOP"), (claims[1], "STOP"), (claims[2], "STOP"), (&["lock", "killed"], "KILL")];
    let started = cases.map(|(claim, signal)| {
        let holder = server.spawn(&[claim, &["--", "sh", "-c", PARENT]].concat());
        let child = holder.line();
        holder.signal(signal);
        let report = "grep -qs '^State:.[^ZX]' /proc/$0/status && echo beside || echo alone";
        (holder, server.spawn(&[claim, &["--", "sh", "-c", report, &child]].concat()), claim)
    });
    for (_holder, next, claim) in &started {
        assert_eq!(next.line(), "alone", "{claim:?}");
    }
}

#[test]
fn the_grace_period_lengthens_the_lease_but_not_the_renewal_interval() {
    let server = Server::start();
    let command = ["--", "sh", "-c", "echo begun; sleep 11; echo done"];
    let mut holder = server.spawn(&[&["lock", "l", "--ttl", SHORT_TTL, "--grace", "1h"], &command[..]].concat());
    assert_eq!(holder.line(), "begun");
    assert_eq!(server.json(&["lease", "list"])[0]["ttl_ms"], 3_610_000);
    assert_eq!((holder.line().as_str(), holder.code()), ("done", 0));

    let holder = server.spawn(&["lock", "l", "--ttl", "1h"]);
    holder.line();
    assert_eq!(server.json(&["lease", "list"])[0]["ttl_ms"], 3_600_000, "without a command, there is no grace period");
    assert_eq!(server.failure(&["lock", "other", "--ttl", "1ms", "--", "true"]).0, 2);
}

#[test]
fn a_finished_command_leaves_no_process_behind() {
    let server = Server::start();
    let command = "(setsid sh -c 'trap \"\" TERM; echo $$; exec sleep 1000' &); read _; exit 9";
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", command]);
    let daemon = holder.line();
    holder.write("\n");
    assert_eq!(holder.code(), 9);
    assert!(!runs(&daemon), "{daemon} goes on without the lock");
    assert_eq!(server.text(&["lock", "l", "--", "bash", "-c", "echo flushed > >(tac)"]), "flushed\n");
}

#[test]
fn a_separator_without_a_command_is_rejected() {
    let server = Server::start();
    for claim in [&["lock", "l", "--"][..], &["elect", "e", "me", "--"], &["register", "key", "value", "--"]] {
        assert_eq!(server.spawn(claim).code(), 2, "{claim:?}");
    }
}

#[test]
fn a_command_stops_with_its_holder_and_goes_on_with_it() {
    let server = Server::start();
    let holder = server.spawn(&["lock", "l", "--ttl", "1h", "--", "sh", "-c", "echo $$; exec sleep 1000"]);
    let command = holder.line();
    holder.signal("TSTP");
    becomes(&command, 'T');
    becomes(&holder.id().to_string(), 'T');
    holder.signal("CONT");
    becomes(&command, 'S');
}

#[test]
fn a_command_whose_supervisor_is_killed_ends_too() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--", "sh", "-c", PARENT]);
    let child = holder.line();
    send("-KILL", &parent(&parent(&child)));
    assert_eq!(holder.code(), 128 + 9);
    assert!(!runs(&child), "{child} goes on without the lock");
    assert!(server.run(&["lock", "l", "--try", "--", "true"]).status.success(), "it was released");
}

#[test]
fn a_command_at_a_terminal_ends_with_its_holder() {
    let server = Server::start();
    let command = format!(
        "{} {LONG_TIMEOUT} lock l --ttl 1h --grace 100ms -- sh -c '{}'",
        shell::PROGRAM,
        PARENT.replace('\'', "'\\''")
    );
    let terminal = server.spawn_program("script", &["-qec", &command, "/dev/null"]);
    let child = terminal.line().trim().to_owned();
    let holder = parent(&parent(&parent(&child)));
    send("-KILL", &holder);
    ends(&child);
}

#[test]
fn a_holder_that_is_told_to_end_ends_its_command_first() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--", "sh", "-c", POLITE]);
    assert_eq!(holder.line(), "begun");
    holder.signal("INT");
    assert_eq!(holder.line(), "told");
    assert_eq!(holder.code(), 0, "the command's");

    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "1h", "--", "sh", "-c", STUBBORN]);
    assert_eq!(holder.line(), "begun");
    holder.signal("TERM");
    // A second signal ends the command before the grace period is over.
    let begun = std::time::Instant::now();
    while server.failure(&["lock", "l", "--try", "--", "true"]).0 != 0 {
        holder.signal("TERM");
        assert!(begun.elapsed() < TIMEOUT, "the command goes on");
    }
    assert_eq!(holder.code(), 128 + 9);
}

/// systemd sends them to every process of a service, and each of ours also sends one to the next.
#[test]
fn signals_that_come_together_leave_a_command_its_grace() {
    // After two signals, it still has something to do.
    const SLOW: &str = "trap 'told=+$told; echo told' TERM; echo begun; \
        until [ \"$told\" = ++ ]; do sleep 0.05; done; sleep 0.3; echo tidied";
    let server = Server::start();
    let begun = std::time::Instant::now();
    loop {
        let holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "1h", "--", "sh", "-c", SLOW]);
        assert_eq!(holder.line(), "begun");
        holder.signal("TERM");
        assert_eq!(holder.line(), "told");
        holder.signal("TERM");
        if holder.rest().last().is_some_and(|line| line == "tidied") {
            break;
        }
        // On a busy machine, the signals may have arrived too far apart.
        assert!(begun.elapsed() < TIMEOUT, "it is killed each time");
    }
}

#[test]
fn a_signal_that_is_ignored_stays_ignored() {
    let server = Server::start();
    let mut holder = server.spawn_with("--ignore-signal=HUP", &["lock", "l", "--", "sh", "-c", POLITE]);
    assert_eq!(holder.line(), "begun");
    let status = std::fs::read_to_string(format!("/proc/{}/status", holder.id())).unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    assert_eq!(u64::from_str_radix(ignored.trim(), 16).unwrap() & 1, 1, "{status}");
    holder.signal("TERM");
    assert_eq!(holder.line(), "told");
    assert_eq!(holder.code(), 0);
}

#[test]
fn a_holder_that_was_stopped_too_long_knows_it() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", SHORT_TTL, "--", "sh", "-c", POLITE]);
    assert_eq!(holder.line(), "begun");
    holder.signal("STOP");
    // Waits until the lock of the stopped holder has expired.
    assert!(server.run(&["lock", "l", "--", "true"]).status.success());
    holder.signal("CONT");
    assert_eq!(holder.line(), "told");
    assert_eq!(holder.code(), 7);
}

#[test]
fn a_command_ends_at_the_deadline_while_its_holder_is_stopped() {
    let server = Server::start();
    // Ctrl-Z does not reach a daemon.
    let cases: [(&[&str], _, _); 4] = [
        (&["lock", "lock"], PARENT, "STOP"),
        (&["lock", "semaphore", "--permits", "2"], PARENT, "STOP"),
        (&["elect", "election", "me"], PARENT, "STOP"),
        (&["lock", "job control"], PARENT_OF_A_DAEMON, "TSTP"),
    ];
    let stopped = cases.map(|(claim, command, signal)| {
        let holder =
            server.spawn(&[claim, &["--ttl", SHORT_TTL, "--grace", "100ms", "--", "sh", "-c", command]].concat());
        let child = holder.line();
        holder.signal(signal);
        (holder, child)
    });
    for (mut holder, child) in stopped {
        ends(&child);
        holder.signal("CONT");
        assert_eq!(holder.code(), 7);
    }
}

/// This test is the holder, because a real one needs minutes of renewals to fill the socket.
#[test]
fn a_supervisor_accepts_renewals_throughout_a_long_grace_period() {
    let (socket, other_end) = UnixDatagram::pair().unwrap();
    let (never, input) = (u128::MAX.to_le_bytes(), std::io::stdin());
    let descriptors = [input.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(&socket, &[IoSlice::new(&never)], &mut control, SendFlags::empty()).unwrap();
    let command = "trap 'echo $$' TERM; echo begun; while kill -0 $0; do sleep 0.05; done";
    let holder = std::process::id().to_string();
    let mut supervisor = std::process::Command::new(shell::PROGRAM)
        .args(["supervise", "--holder", &holder, "--grace", "1h", "--", "sh", "-c", command, &holder])
        .stdin(OwnedFd::from(other_end))
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(supervisor.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "begun");
    send("-TERM", &supervisor.id().to_string());
    let command = lines.next().unwrap();

    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    // The first time, it may still be handling the signal.
    for _ in 0..2 {
        socket.set_nonblocking(true).unwrap();
        while socket.send(&never).is_ok() {}
        socket.set_nonblocking(false).unwrap();
        socket.send(&never).unwrap();
    }
    send("-KILL", &command);
    shell::ended(&mut supervisor);
}

#[test]
fn a_stopped_supervisor_does_not_keep_a_command_running_without_its_lock() {
    let server = Server::start();
    let mut holder = server.spawn(&["lock", "l", "--ttl", "1h", "--grace", "100ms", "--", "sh", "-c", PARENT]);
    let child = holder.line();
    send("-STOP", &parent(&parent(&child)));
    take_away(&server);
    assert_eq!(holder.code(), 7);
    assert!(!runs(&child), "{child} goes on without the lock");
}

#[test]
fn candidates_lead_one_after_the_other_and_observers_hear_it() {
    let server = Server::start();
    let mut observer = server.spawn(&["elect", "e", "--observe", "--count", "3"]);
    assert_eq!(observer.line(), "no leader");
    let mut first = server.spawn(&["elect", "e", "first"]);
    let token = first.line();
    assert_eq!(observer.line(), format!("first is the leader, token {token}"));
    let show = "echo $D_ENGINE_ELECTION_NAME $D_ENGINE_FENCING_TOKEN; exit 4";
    let mut second = server.spawn(&["elect", "e", "second", "--", "sh", "-c", show]);
    server.prints(&["kv", "range", "--prefix", "e/", "--count-only"], "2\n");
    first.signal("TERM");
    assert_eq!(first.code(), 0);
    let line = second.line();
    let token = line.strip_prefix("e ").unwrap();
    assert_eq!(observer.line(), format!("second is the leader, token {token}"));
    assert_eq!(observer.code(), 0);
    assert_eq!(second.code(), 4);
    let no_leader = server.text(&["-o", "json", "elect", "e", "--observe", "--count", "1"]);
    assert_eq!(no_leader, "{\"leader\":null,\"leader_base64\":null,\"token\":null}\n");
}

#[test]
fn wait_limits_the_time_in_the_queue() {
    let server = Server::start();
    for claim in [&["lock", "job"][..], &["elect", "job", "me"]] {
        let with = |options: &[&'static str]| [claim, options].concat();
        assert_eq!(server.text(&with(&["--wait", "1ms", "--", "echo", "free"])), "free\n");
        let mut holder = server.spawn(&with(&["--ttl", "1h"]));
        holder.line();
        let (code, message) = server.failure(&with(&["--wait", "200ms", "--", "echo", "held"]));
        assert!(code == 3 && message.contains("within 200ms"), "{code}: {message}");
        server.prints(&["kv", "range", "--count-only"], "1\n");
        let mut waiter = server.spawn(&with(&["--wait", "1h", "--", "echo", "my turn"]));
        holder.signal("TERM");
        assert_eq!((waiter.line().as_str(), waiter.code(), holder.code()), ("my turn", 0, 0));
    }
    // Bound but not listening: no other process gets the port, and connections are refused.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    for command in [&["lock", "job", "--wait", "1ms"][..], &["lock", "job"], &["elect", "job", "me"]] {
        let unreachable = shell::run(&address, &[command, &["--timeout", "200ms"]].concat(), b"");
        assert_eq!(unreachable.status.code(), Some(5), "{unreachable:?}");
    }
}
