//! `kv ls`, `kv get --prefix`, `kv cp`, `kv mv`, and the confirmation of deletes.

use super::{numbered, on_terminal, shell_on_terminal};
use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, until};

#[test]
fn ls_shows_one_level() {
    let server = Server::with(&(numbered("app/big/", 600, "v") + "app/big0 = 1\napp/z/z = 1\napple = 1"));
    assert_eq!(server.text(&["kv", "ls"]), "app/\napple\n");
    for directory in ["app", "app/"] {
        assert_eq!(server.text(&["kv", "ls", directory]), "app/big/\napp/big0\napp/z/\n");
    }
    assert_eq!(server.text(&["kv", "ls", "app/big"]).lines().count(), 600);
    assert_eq!(server.text(&["kv", "ls", "appl"]), "apple\n");
    assert_eq!(server.json(&["kv", "ls"])["directories"][0]["key"], "app/");
    assert_eq!(server.failure(&["kv", "ls", "none"]).0, 1);
}

#[test]
fn get_reads_a_prefix() {
    let server = Server::with("a/1 = x\na/2 = y\nb = z");
    assert_eq!(server.json(&["kv", "get", "--prefix", "a/"])["count"], 2);
    assert_eq!(server.failure(&["kv", "get", "c", "--prefix"]).0, 1);
}

#[test]
fn cp_and_mv_overwrite_only_with_force() {
    let before = numbered("a/", 200, "new") + "b/00199 = old\n";
    let server = Server::with(&before);
    for command in ["cp", "mv"] {
        let (code, message) = server.failure(&["kv", command, "--prefix", "a/", "b/"]);
        assert!(code == 3 && message.contains("b/00199 already exists"), "{message}");
        assert_eq!(server.failure(&["kv", command, "a/00000", "b/00199"]).0, 3);
        assert_eq!(server.failure(&["kv", command, "none", "c"]).0, 1);
    }
    assert_eq!(server.content(), before);
    server.text(&["kv", "cp", "--prefix", "a/", "c/"]);
    assert_eq!(server.json(&["kv", "mv", "--prefix", "a/", "b/", "--force"])["moved"], 200);
    assert_eq!(server.content(), numbered("b/", 200, "new") + &numbered("c/", 200, "new"));
}

#[test]
fn mv_rejects_names_that_would_lose_or_garble_keys() {
    let before = "a/b/b/x = 1\na/b/x = 2\n";
    let server = Server::with(before);
    for (from, to) in [("a/", "a/"), ("a/", "a/b/"), ("a/b/", "a/"), ("", "c"), ("a/", ""), ("a/", "c")] {
        assert_eq!(server.failure(&["kv", "mv", "--prefix", "--force", from, to]).0, 2, "{from} to {to}");
    }
    assert_eq!(server.content(), before);
}

#[test]
fn a_moved_key_keeps_its_lease_or_its_ttl() {
    let server = Server::with("a/plain = 1");
    server.text(&["kv", "put", "a/ttl", "1", "--ttl", "1h"]);
    server.text(&["lease", "grant", "1h", "--id", "77"]);
    server.text(&["kv", "put", "a/leased", "1", "--lease", "77"]);
    server.text(&["kv", "mv", "--prefix", "a/", "b/"]);
    assert_eq!(server.content(), "b/leased = 1\nb/plain = 1\nb/ttl = 1\n");
    assert_eq!((server.lease_of("b/leased"), server.lease_of("b/plain")), (Some(77), None));
    assert!(server.lease_of("b/ttl").is_some());
}

#[test]
fn only_a_terminal_is_asked_before_a_large_delete() {
    let before = ["a/", "b/", "c/", "cc/"].map(|prefix| numbered(prefix, 11, "v")).concat() + &numbered("d/", 10, "v");
    let server = Server::with(&before);
    assert!(on_terminal(&server, "kv del a/ --prefix", "\n").contains("Delete 11 keys? [y/N]"));
    assert_eq!(server.content(), before);
    on_terminal(&server, "kv del a/ --prefix", "Y\n");
    on_terminal(&server, "kv del b/ --prefix --yes", "");
    server.text(&["kv", "del", "c/", "--prefix"]);
    shell_on_terminal(&server, &format!("'{PROGRAM}' {LONG_TIMEOUT} kv del cc/ --prefix; echo a script"), "\n");
    on_terminal(&server, "kv del d/ --prefix", "");
    assert_eq!(server.content(), "");
}

#[test]
fn keys_that_are_added_during_the_question_are_not_deleted_unasked() {
    let server = Server::with(&numbered("a/", 11, "v"));
    let screen = tempfile::NamedTempFile::new().unwrap();
    let command = format!("exec '{PROGRAM}' {LONG_TIMEOUT} kv del a/ --prefix");
    let mut terminal = server.spawn_program("script", &["-qefc", &command, screen.path().to_str().unwrap()]);
    let shows = |text: &str| until(text, || std::fs::read_to_string(&screen).unwrap().contains(text).then_some(()));
    shows("Delete 11 keys?");
    server.text(&["kv", "put", "a/added", "v"]);
    terminal.write("y\n");
    shows("Delete 12 keys?");
    terminal.write("n\n");
    assert_eq!(terminal.code(), 3);
    assert_eq!(server.content(), numbered("a/", 11, "v") + "a/added = v\n");
}
