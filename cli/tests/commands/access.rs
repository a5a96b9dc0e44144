//! Users, roles and credentials.

use std::process::Output;

use serde_json::json;

use crate::shell::{Server, code_and_message};

pub(crate) const ROOT: &str = "--user=root:root-secret";
const ALICE: &str = "--user=alice:alice:secret";

/// Runs `user add` with these arguments, and with the password on standard input.
pub(crate) fn add_user(server: &Server, arguments: &[&str], password: &[u8]) -> Output {
    server.run_with_input(&[&["user", "add", "--new-password-file", "-"], arguments].concat(), password)
}

/// A server with authentication enabled, and with the users root, alice (who may use `a/`) and `team:bob`.
pub(crate) fn secured() -> Server {
    let server = Server::start();
    server.text(&["role", "add", "team-a"]);
    server.text(&["role", "add", "team-b"]);
    server.text(&["role", "grant-permission", "team-a", "readwrite", "a/", "--prefix"]);
    for (user, role, password) in
        [("root", "root", "root-secret"), ("alice", "team-a", "alice:secret"), ("team:bob", "team-b", "bob-secret")]
    {
        assert!(add_user(&server, &[user, "--role", role], password.as_bytes()).status.success());
    }
    server.text(&["auth", "enable"]);
    server
}

fn with_variables(server: &Server, variables: &[(&str, &str)], arguments: &[&str]) -> Output {
    server.command().args(arguments).envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn a_password_follows_a_colon_unless_it_is_given_separately() {
    let server = secured();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "bob-secret\r\n").unwrap();
    let file = file.path().to_str().unwrap();
    let name = |variables: &[(&str, &str)], options: &[&str]| {
        let output = with_variables(&server, variables, &[&["user", "list", "-o", "json"], options].concat());
        assert!(output.status.success(), "{variables:?} {options:?}: {output:?}");
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()["users"][0]["name"].clone()
    };
    assert_eq!(name(&[], &[ALICE]), "alice");
    assert_eq!(name(&[("D_ENGINE_USER", "alice:alice:secret\r")], &[]), "alice");
    assert_eq!(name(&[("D_ENGINE_USER", "root"), ("D_ENGINE_PASSWORD", "root-secret")], &[ALICE]), "alice");
    assert_eq!(name(&[], &["--user", "team:bob", "--password-file", file]), "team:bob");
    assert_eq!(name(&[("D_ENGINE_USER", "team:bob"), ("D_ENGINE_PASSWORD", "bob-secret")], &[]), "team:bob");
    assert_eq!(name(&[("D_ENGINE_PASSWORD_FILE", file)], &["--user", "team:bob"]), "team:bob");
}

#[test]
fn a_password_after_a_colon_is_never_printed() {
    let server = secured();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "other").unwrap();
    let variables = [("D_ENGINE_USER", "alice:opensesame"), ("D_ENGINE_LOG", "debug")];
    for arguments in [
        &["kv", "get", "a/k"][..],
        &["kv", "get", "a/k", "--password-file", file.path().to_str().unwrap()],
        &["status", "-o", "json"],
        &["--help"],
        &["kv", "get", "--user", "alice:opensesame"],
        &["user", "add", "carol:opensesame"],
    ] {
        let output = format!("{:?}", with_variables(&server, &variables, arguments));
        assert!(!output.contains("opensesame"), "{arguments:?}: {output}");
    }
}

#[test]
fn a_new_password_file_is_read_as_editors_save_it() {
    let server = secured();
    let utf16: Vec<u8> = "\u{feff}pässword\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (user, content) in [("bom", "\u{feff}pässword\r\n\r\n".as_bytes()), ("utf16", &utf16[..])] {
        assert!(add_user(&server, &[user, ROOT], content).status.success());
        server.text(&["user", "get", user, "--user", &format!("{user}:pässword")]);
    }
    for content in ["opensesame\nlogin: carol\n", "opensesame\rnote", "\nopensesame"] {
        let (code, message) = code_and_message(add_user(&server, &["carol", ROOT], content.as_bytes()));
        assert!(code == 2 && message.contains("more than one line") && !message.contains("opensesame"), "{message}");
    }
    assert_eq!(server.failure(&["user", "get", "carol", ROOT]).0, 1);
}

#[test]
fn user_add_with_an_unknown_role_adds_no_user() {
    let server = Server::start();
    let (code, message) = server.failure(&["user", "add", "carol", "--no-password", "--role=root", "--role=typo"]);
    assert!(code == 5 && message.contains("role typo does not exist"), "{code}: {message}");
    assert_eq!(server.json(&["user", "list"])["users"], json!([]));
}

#[test]
fn name_of_a_denied_user_does_not_pass_for_the_reason() {
    let (server, user) = (secured(), "role name not found");
    assert!(add_user(&server, &[user, ROOT], b"secret").status.success());
    let (code, message) = server.failure(&["role", "add", "new", &format!("--user={user}:secret")]);
    assert!(code == 5 && message.contains("requires the role root"), "{code}: {message}");
}

#[test]
fn what_a_user_may_not_see_is_denied_not_missing() {
    let server = secured();
    for command in [
        &["user", "get", "root"][..],
        &["role", "get", "team-b"],
        &["auth", "can", "root", "read", "k"],
        &["auth", "who", "k"],
    ] {
        let (code, message) = server.failure(&[command, &[ALICE]].concat());
        assert!(code == 5 && message.contains("permission denied"), "{command:?}: {code}: {message}");
        server.text(&[command, &[ROOT]].concat());
    }
    for list in ["user", "role"] {
        let (code, message) = code_and_message(server.run(&[list, "list", ALICE]));
        assert!(code == 0 && message.contains("the list is incomplete"), "{message}");
        assert_eq!(server.json(&[list, "list", ALICE])["complete"], false);
        assert_eq!(server.json(&[list, "list", ROOT])["complete"], true);
    }
    server.text(&["auth", "can", "alice", "write", "a/k", ALICE]);
    assert_eq!(server.failure(&["auth", "can", "alice", "write", "b/k", ALICE]).0, 3);
    assert_eq!(server.failure(&["user", "get", "carol", ROOT]).0, 1);
}

#[test]
fn a_rejected_change_names_the_object_and_the_rule() {
    let server = secured();
    for (command, expected, cause) in [
        (&["user", "delete", "root"][..], 2, "while authentication is enabled"),
        (&["user", "revoke-role", "root", "root"], 2, "while authentication is enabled"),
        (&["user", "delete", "carol"], 5, "user carol does not exist"),
        (&["user", "grant-role", "alice", "typo"], 5, "role typo does not exist"),
        (&["role", "add", "team-a"], 5, "role team-a already exists"),
        (&["role", "grant-permission", "team-a", "read", "b", "a"], 2, "END must sort after KEY"),
    ] {
        let (code, message) = server.failure(&[command, &[ROOT]].concat());
        assert!(code == expected && message.contains(cause), "{command:?}: {code}: {message}");
    }
}

#[test]
fn status_blames_missing_or_wrong_credentials_not_the_members() {
    let server = secured();
    for command in [&["status"][..], &["status", "--user=root:wrong"]] {
        let output = server.run(command);
        assert!(String::from_utf8_lossy(&output.stdout).contains("unauthenticated"), "{output:?}");
        let (code, message) = code_and_message(output);
        assert!(code == 5 && message.contains("credentials are missing or wrong"), "{message}");
        assert!(!message.contains("members that are down"), "{message}");
    }
}

#[test]
fn dry_run_is_a_mode_of_its_own() {
    let server = Server::start();
    server.text(&["user", "add", "root", "--no-password", "--role", "root"]);
    assert!(server.text(&["auth", "enable", "--dry-run"]).contains("dry-run mode"));
    assert_eq!(server.json(&["auth", "status"])["mode"], "rehearsal");
}
