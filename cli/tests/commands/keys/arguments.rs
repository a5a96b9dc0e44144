//! Arguments and inputs that are ambiguous, empty or too large.

use std::io::Read;
use std::process::Stdio;

use super::numbered;
use crate::shell::{Server, code_and_message, output_of};

const PATH: &str = r"D:\tools\x64";

#[test]
fn an_escape_in_a_value_needs_an_encoding() {
    let server = Server::start();
    for arguments in [
        &["kv", "put", "k", PATH][..],
        &["kv", "put", "k", r"[\x00-\x1f]"],
        &["kv", "put", PATH, "v"],
        &["kv", "cas", "k", PATH, "--missing"],
        &["kv", "cas", "k", "v", "--expected", PATH],
        &["elect", "e", PATH, "--", "true"],
        &["register", "k", PATH, "--", "true"],
    ] {
        let (code, message) = server.failure(arguments);
        assert!(code == 2 && message.contains("--encoding literal"), "{arguments:?}: {message}");
    }
    assert_eq!(server.content(), "");
    for (encoding, stored) in [("literal", PATH), ("text", r"D:\toolsd")] {
        server.text(&["kv", "put", "k", PATH, "--encoding", encoding]);
        assert_eq!(server.value("k"), stored);
    }
    server.text(&["--encoding=literal", "kv", "put", PATH, "v"]);
    assert_eq!(server.text(&["--encoding=literal", "kv", "ls", "D"]), format!("{PATH}\n"));
    assert_eq!(server.value(server.text(&["kv", "ls", "D"]).trim_end()), "v", "a printed key can be pasted");
}

#[test]
fn a_permission_for_every_key_needs_all() {
    let server = Server::start();
    server.text(&["role", "add", "r"]);
    let (code, message) = server.failure(&["role", "grant-permission", "r", "readwrite", "", "--prefix"]);
    assert!(code == 2 && message.contains("--all"), "{message}");
    assert!(server.text(&["role", "get", "r"]).contains("none"));
    assert_eq!(server.text(&["role", "grant-permission", "r", "read", "--all"]), "role r may read all keys\n");
    server.text(&["role", "revoke-permission", "r", "--all"]);
    assert!(server.text(&["role", "get", "r"]).contains("none"));
}

#[test]
fn an_input_is_not_read_beyond_the_request_limit() {
    let server = Server::start();
    for arguments in [&["put", "k", "-"][..], &["put", "k", "--file=/dev/stdin"], &["txn"]] {
        let mut command = server.command();
        command.arg("kv").args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let written = std::io::copy(&mut std::io::repeat(b' ').take(64 << 20), &mut child.stdin.take().unwrap());
        let (code, message) = code_and_message(child.wait_with_output().unwrap());
        assert!(written.is_err() && code == 5 && message.contains("(request_bytes_max)"), "{arguments:?}: {message}");
    }
}

#[test]
fn a_watch_of_a_key_that_cannot_exist_is_rejected() {
    let server = Server::start();
    let long = "k".repeat(65_537);
    for (arguments, cause) in
        [(&[&long[..]][..], "key_bytes_max"), (&["--prefix", &long], "key_bytes_max"), (&[""], "the key is empty")]
    {
        let (code, message) = code_and_message(output_of(server.command().arg("watch").args(arguments), b""));
        assert!(code == 2 && message.contains(cause), "{message}");
    }
}

#[test]
fn a_range_is_printed_page_by_page() {
    let server = Server::with(&numbered("k", 4, &"v".repeat(600_000)));
    let whole = server.json(&["kv", "range"]);
    assert_eq!((whole["kvs"].as_array().unwrap().len(), whole["count"].as_u64()), (4, Some(4)));
    assert_eq!(server.json(&["kv", "range", "--prefix=none"])["kvs"].as_array().unwrap().len(), 0);
    assert_eq!(server.text(&["kv", "range"]).lines().count(), 5);
    for format in ["json", "table"] {
        // The command waits for this test to read its first page, so a compaction comes before its last.
        let mut command = server.command();
        command.args(["kv", "range", "-o", format]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let revision = server.json(&["kv", "put", "late", "1"])["header"]["revision"].to_string();
        server.text(&["compact", &revision]);
        let (code, message) = code_and_message(child.wait_with_output().unwrap());
        assert!(code == 5 && message.contains("the output is incomplete"), "{message}");
    }
}
