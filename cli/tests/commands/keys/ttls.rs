//! Keys with a TTL or a lease in `kv export` and `kv import`.

use super::assert_rejected;
use crate::access::secured;
use crate::shell::Server;

impl Server {
    fn grant(&self) -> String {
        self.json(&["lease", "grant", "1h"])["lease"].to_string()
    }

    /// The TTL with which a key was written, in seconds.
    fn ttl_of(&self, key: &str) -> u64 {
        let lease = self.lease_of(key).unwrap().to_string();
        self.json(&["lease", "ttl", &lease])["ttl_ms"].as_u64().unwrap() / 1000
    }
}

#[test]
fn a_ttl_is_exported_and_a_leased_key_is_listed() {
    let (source, target) = (Server::with("app/a = 1"), Server::with("app/licence = two"));
    source.text(&["kv", "put", "app/licence", "two\nlines", "--ttl", "300d"]);
    source.text(&["kv", "put", "app/lock", "me", "--lease", &source.grant()]);
    let file = source.text(&["kv", "export", "app/", "--consistency=eventual"]);
    assert!(file.contains("\n# skipped, attached to a lease: app/lock\n"), "{file}");
    target.imported(&[], &file);
    assert_eq!(target.content(), "app/a = 1\napp/licence =\n  | two\n  | lines\n");
    assert!((299 * 86_400..=300 * 86_400).contains(&target.ttl_of("app/licence")));
    assert_eq!(target.lease_of("app/a"), None);

    target.imported(&[], source.text(&["kv", "export", "app/", "--include-leased"]));
    assert!(target.lease_of("app/lock").is_none() && target.lease_of("app/licence").is_some());
}

#[test]
fn a_ttl_in_a_file_is_written_and_any_other_is_kept() {
    let server = Server::with("app/a = 1");
    let without = server.text(&["kv", "export", "app/"]);
    for (ttl, seconds) in [("1h", 3600), ("2h", 7200)] {
        server.imported(&["--text-format=export"], format!("app/session = 1\n  ttl {ttl}"));
        assert_eq!(server.ttl_of("app/session"), seconds);
    }
    assert_eq!(server.imported(&["--prune"], without), "0 created, 0 updated, 0 deleted, 1 unchanged\n");
    server.imported(&[], "app/session = 2");
    assert!(server.value("app/session") == "2" && server.lease_of("app/session").is_some());
    for (file, cause) in [
        ("ttl 1h", "does not follow the value"),
        ("k = 1\nttl 1h\nttl 2h", "does not follow the value"),
        ("k = 1\nttl 999d", "line 2 has an invalid TTL"),
    ] {
        assert_rejected(&server, &["--text-format=export"], file, cause);
    }
}

#[test]
fn a_key_that_was_rewritten_after_the_revision_keeps_a_ttl() {
    let server = Server::start();
    server.text(&["kv", "put", "gone", "1", "--ttl", "1h"]);
    let revision = server.json(&["kv", "put", "k", "old", "--ttl", "1h"])["header"]["revision"].to_string();
    server.text(&["kv", "put", "k", "new", "--ttl", "1h"]);
    server.text(&["kv", "del", "gone"]);
    let file = server.text(&["kv", "export", "--revision", &revision]);
    assert!(file.contains("has since ended: gone\nk = old\n  ttl "), "{file}");
}

#[test]
fn ttls_are_exported_beside_leases_that_the_user_may_not_read() {
    let server = secured();
    let root = |arguments: &[&str]| server.json(&[&["--user=root:root-secret"], arguments].concat());
    root(&["kv", "put", "a/ttl", "1", "--ttl", "1h"]);
    for keys in [&["b/other"][..], &["a/shared", "b/shared"], &["a/own"]] {
        let lease = root(&["lease", "grant", "1h"])["lease"].to_string();
        for key in keys {
            root(&["kv", "put", key, "1", "--lease", &lease]);
        }
    }
    let file = server.text(&["kv", "export", "a/", "--user=alice:alice:secret"]);
    assert!(file.contains("lease: a/own\n# skipped, attached to a lease: a/shared\na/ttl = 1\n  ttl "), "{file}");
}
