//! `kv edit`, with shell commands as editors.

use tempfile::TempDir;

use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, code_and_message};

/// Edits the key `k` with a script whose `$1` is the file. Returns the exit code, the messages and the temporary files.
fn edit(server: &Server, script: &str) -> (i32, String, TempDir) {
    let temporary = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
    let mut command = server.command();
    command.args(["kv", "edit", "k"]).env("TMPDIR", temporary.path());
    command.env("TERM", "xterm").env("EDITOR", "false").env("VISUAL", format!("edit() {{ {script}; }}; edit"));
    let (code, message) = code_and_message(command.output().unwrap());
    (code, message, temporary)
}

#[test]
fn an_edit_is_private_and_keeps_the_ttl() {
    let server = Server::start();
    server.text(&["kv", "put", "k", "old", "--ttl", "1h"]);
    let (code, message, temporary) = edit(&server, r#"stat -c %a "$1" "${1%/*}" >&2; printf er >> "$1""#);
    assert_eq!((code, message.as_str(), server.value("k").as_str()), (0, "600\n700\n", "older"));
    assert!(server.lease_of("k").is_some());
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_trailing_newline_never_changes_unnoticed() {
    let server = Server::start();
    for (saved, value, note) in [
        (r"new\n", "new", "removed one trailing newline"),
        (r"new\n", "new", ""),
        (r"new\n\n", "new\n", "removed one trailing newline"),
        (r"next\n", "next\n", ""),
        ("next", "next", "no longer ends with a newline"),
    ] {
        let (code, message, _) = edit(&server, &format!(r#"printf '{saved}' > "$1""#));
        assert_eq!((code, server.value("k").as_str()), (0, value), "{message}");
        assert!(message.contains(note) && message.is_empty() == note.is_empty(), "{saved}: {message}");
    }
    assert_eq!(server.json(&["kv", "get", "k"])["kv"]["version"], 4);
}

#[test]
fn an_edit_that_is_not_written_is_kept() {
    let server = Server::with("k = old");
    for (then, expected) in [(format!("'{PROGRAM}' {LONG_TIMEOUT} kv put k theirs"), 3), ("false".to_owned(), 5)] {
        let (code, message, _temporary) = edit(&server, &format!(r#"printf mine > "$1"; {then}"#));
        assert_eq!((code, server.value("k").as_str()), (expected, "theirs"), "{message}");
        let file = message.lines().find_map(|line| line.strip_prefix("d-engine: your edit is kept in ")).unwrap();
        assert_eq!(std::fs::read_to_string(file).unwrap(), "mine");
    }
}

#[test]
fn a_binary_value_is_not_opened() {
    let server = Server::with(r"k = \xff");
    let (code, message, _) = edit(&server, "true");
    assert!(code == 2 && message.contains("is not text"), "{message}");
}
