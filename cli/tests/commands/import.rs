//! Importing users and roles. A second server stands in for etcd; `tests/integration/etcd/import.rs` uses a real one.

use std::process::Output;

use serde_json::json;

use crate::access::{ROOT, add_user, secured};
use crate::shell::{Server, code_and_message};

const PASSWORDS: &str = "root:root-secret\nalice:alice:secret\nteam:bob:bob-secret\n";

fn import(source: &Server, target: &Server, passwords: &str, options: &[&str]) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, passwords).unwrap();
    let usual = ["import", "--once", "--from-etcd", &source.address, "--etcd-user", "root:root-secret"];
    target.run(&[&usual[..], &["--passwords-file", file.path().to_str().unwrap()], options].concat())
}

#[test]
fn a_bad_passwords_file_is_rejected_before_anything_is_written() {
    let (source, target) = (secured(), Server::start());
    source.text(&["kv", "put", "a/k", "v", ROOT]);
    for (passwords, cause) in [
        (format!("root:root-secret\nalice:{}\n", "secret".repeat(16)), "the password of user alice has 96 bytes"),
        ("\nroot: root-secret\n".to_owned(), "the password of user root begins or ends with a space"),
    ] {
        let (code, message) = code_and_message(import(&source, &target, &passwords, &[]));
        assert!(code == 2 && message.contains("line 2 of") && message.contains(cause), "{code}: {message}");
        assert!(!message.contains("secret"), "{message}");
        assert_eq!(target.json(&["kv", "range"])["header"]["revision"], 0);
        assert_eq!(target.json(&["role", "list"])["roles"], json!([]));
    }
    assert!(add_user(&source, &["spaced", ROOT], b" as in etcd").status.success());
    let output = import(&source, &target, "root:root-secret\nspaced: as in etcd\n", &[]);
    assert!(output.status.success(), "{output:?}");
    target.text(&["user", "get", "spaced", "--user", "spaced: as in etcd"]);
}

#[test]
fn a_second_import_finishes_the_users_of_an_interrupted_one() {
    let (source, target) = (secured(), Server::start());
    target.text(&["role", "add", "team-a"]);
    assert!(add_user(&target, &["alice"], b"mistyped").status.success());
    for options in [&["--replace"][..], &["--replace", ROOT]] {
        let output = import(&source, &target, PASSWORDS, options);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(target.json(&["auth", "status", ROOT])["mode"], "on");
        for (list, field) in [("user", "users"), ("role", "roles")] {
            assert_eq!(target.json(&[list, "list", ROOT])[field], source.json(&[list, "list", ROOT])[field]);
        }
    }
    target.text(&["kv", "put", "a/k", "v", "--user=alice:alice:secret"]);
}

#[test]
fn an_import_does_not_merge_with_other_users() {
    let (source, target) = (secured(), Server::start());
    source.text(&["kv", "put", "a/k", "v", ROOT]);
    target.text(&["user", "add", "carol", "--no-password"]);
    let (code, message) = code_and_message(import(&source, &target, PASSWORDS, &[]));
    assert!(code == 2 && message.contains("user carol") && message.contains("--without-users"), "{code}: {message}");
    let keys_only =
        ["import", "--once", "--from-etcd", &source.address, "--etcd-user=root:root-secret", "--without-users"];
    let summary = target.json(&keys_only);
    assert_eq!((&summary["keys"], &summary["access"]), (&json!(1), &json!(null)));
}

#[test]
fn an_import_from_a_protected_etcd_enables_authentication_or_fails() {
    let (source, target) = (secured(), Server::start());
    source.text(&["kv", "put", "a/k", "v", ROOT]);
    source.text(&["role", "grant-permission", "team-a", "read", "--all", ROOT]);
    assert!(add_user(&source, &["admin", "--role", "root", ROOT], b"admin-secret").status.success());
    let import_as = |user| target.run(&["import", "--once", "--from-etcd", &source.address, "--etcd-user", user]);
    // One cannot list the users, and the other lacks root's password.
    for user in ["alice:alice:secret", "admin:admin-secret"] {
        let (code, message) = code_and_message(import_as(user));
        assert!(code == 2 && message.contains("pass --without-users"), "{code}: {message}");
        assert_eq!(target.json(&["kv", "range"])["header"]["revision"], 0);
    }
    let output = import_as("root:root-secret");
    assert!(output.status.success(), "{output:?}");
    assert!(code_and_message(target.run(&["kv", "get", "a/k"])).1.contains("Unauthenticated"));
    assert!(target.text(&["kv", "get", "a/k", "--raw", ROOT]).starts_with('v'));
}
