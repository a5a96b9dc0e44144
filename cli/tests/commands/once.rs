//! Scheduled jobs at the shell.

use std::net::TcpListener;

use serde_json::json;

use crate::shell::{Server, code_and_message, run};

const NOON: &str = "2020-01-01T12:00:00Z";

#[test]
fn a_command_runs_once_in_each_period() {
    let server = Server::start();
    // One period lasts from 2024 to 2079.
    let once = ["once", "report", "--every", "20000d", "--", "sh", "-c", "echo $D_ENGINE_SCHEDULED_TIME"];
    assert_eq!(server.text(&once), "2024-10-04T00:00:00Z\n");
    let skipped = server.text(&[&["--output", "json"], &once[..]].concat());
    let skipped: serde_json::Value = serde_json::from_str(&skipped).unwrap();
    assert_eq!((&skipped["skipped"], &skipped["last_run"]["status"]), (&json!("taken"), &json!("succeeded")));
    assert_eq!(server.json(&["jobs"]), json!([skipped["last_run"]]));
    assert_eq!(server.json(&["jobs", "--namespace", "other/"]), json!([]));
    for wrong in [&["--every", "1h"][..], &["--", "true"], &["--every", "0s", "--", "true"]] {
        assert_eq!(server.failure(&[&["once", "report"], wrong].concat()).0, 2, "{wrong:?}");
    }
}

#[test]
fn a_terminated_run_is_taken_over_and_a_failed_one_is_not() {
    let server = Server::start();
    let once = |script| server.spawn(&["once", "report", "--at", NOON, "--takeover", "--", "sh", "-c", script]);
    let mut first = once("echo started; exec tail -f /dev/null");
    first.line();
    let mut second = once("exit 9");
    first.signal("TERM");
    assert_eq!((first.code(), second.code(), once("exit 8").code()), (143, 9, 3));
    let last = &server.json(&["jobs"])[0];
    assert_eq!((&last["attempt"], &last["error"]), (&json!(2), &json!("exit code 9")));
}

#[test]
fn a_claim_warns_while_it_is_retried() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let once = ["--timeout=200ms", "once", "report", "--at", NOON, "--takeover", "--retry-for=5s", "--", "true"];
    let (code, message) = code_and_message(run(&silent.local_addr().unwrap().to_string(), &once, b""));
    assert!(code != 0 && message.contains("report is delayed"), "{code}: {message}");
}

#[test]
fn a_failed_run_fails_its_retry_and_the_check() {
    let server = Server::start();
    let once = |at, command| ["once", "backup", "--at", at, "--quiet", "--", command];
    let check = |limit| ["jobs", "backup", "--succeeded-within", limit];
    assert_eq!(server.spawn(&check("1h")).code(), 1);
    assert_eq!(server.spawn(&once(NOON, "false")).code(), 1);
    let (code, message) = server.failure(&once(NOON, "true"));
    assert!(code == 3 && message.contains("already failed (exit code 1)"), "{code}: {message}");
    assert_eq!(server.spawn(&check("1h")).code(), 5);
    for command in ["true", "false"] {
        assert_eq!(server.text(&once("2020-01-02T12:00:00Z", command)), "");
    }
    assert_eq!(server.spawn(&once("2020-01-03T12:00:00Z", "false")).code(), 1);
    assert_eq!(["1h", "1ms"].map(|limit| server.spawn(&check(limit)).code()), [0, 5]);
}

#[test]
fn a_terminated_command_that_exits_with_zero_has_not_succeeded() {
    let server = Server::start();
    let script = "trap 'exit 0' TERM; echo started; while :; do sleep 0.1; done";
    let mut once = server.spawn(&["once", "report", "--at", NOON, "--", "sh", "-c", script]);
    once.line();
    once.signal("TERM");
    assert_eq!(once.code(), 143);
    assert_eq!(server.json(&["jobs"])[0]["last_success"], json!(null));
}
