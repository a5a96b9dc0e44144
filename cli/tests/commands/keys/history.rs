//! `history`, `kv get --history` and `kv rollback`.

use std::path::Path;

use d_engine_tests::cluster::{Cluster, Shape};
use jiff::Timestamp;
use serde_json::Value;

use super::{numbered, on_terminal};
use crate::process::start_with_flags;
use crate::shell::{PROGRAM, Server, block_on, code_and_message, until};

impl Server {
    /// Starts a server that keeps the history of `app/`, and imports these lines.
    pub(super) fn keeping(lines: &str) -> Self {
        let server = Self::start();
        server.text(&["history", "keep", "app/", "--for", "90d"]);
        server.imported(&[], lines);
        server
    }

    pub(super) fn revision(&self) -> String {
        self.json(&["kv", "range", "--count-only"])["header"]["revision"].to_string()
    }

    pub(super) fn compact(&self) {
        self.text(&["compact", &self.revision()]);
    }

    fn history(&self, keys: &[&str]) -> Vec<Value> {
        self.json(&[&["kv", "get", "--history"], keys].concat())["history"].as_array().unwrap().clone()
    }

    fn roll_back(&self, options: &[&str]) -> (i32, String) {
        self.failure(&[&["kv", "rollback", "app/", "--prefix"], options].concat())
    }
}

#[test]
fn kept_history_outlasts_compaction_and_names_the_author() {
    let server = Server::keeping("app/a = one");
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "secret").unwrap();
    let password = password.path().to_str().unwrap();
    server.text(&["user", "add", "root", "--role", "root", "--new-password-file", password]);
    server.text(&["auth", "enable"]);
    let as_root =
        |arguments: &[&str]| server.text(&[&["--user=root", "--password-file", password], arguments].concat());
    as_root(&["kv", "put", "app/a", "two\u{1b}[2J"]);
    as_root(&["kv", "del", "app/a"]);
    as_root(&["auth", "disable"]);
    server.compact();

    let history = server.history(&["app/a"]);
    let field = |name: &str| history.iter().map(|change| change[name].as_str()).collect::<Vec<_>>();
    assert_eq!(field("kind"), [Some("put"), Some("put"), Some("delete")]);
    assert_eq!(field("author"), [None, Some("root"), Some("root")]);
    let table = server.run(&["kv", "get", "app/", "--prefix", "--history"]);
    let rows = String::from_utf8(table.stdout).unwrap();
    let row: Vec<_> = rows.lines().nth(2).unwrap().split_whitespace().skip(1).collect();
    assert_eq!(row, [field("time")[1].unwrap(), "root", "PUT", "app/a", r"two\x1b[2J"]);
    assert!(String::from_utf8(table.stderr).unwrap().contains("with times from"));
}

#[test]
fn a_history_of_many_pages_is_printed_oldest_first() {
    // More than the command holds in memory.
    let server = Server::keeping(&numbered("app/", 2500, &"v".repeat(2000)));
    let keys: Vec<_> = server.history(&["app/", "--prefix"]).iter().map(|change| change["key"].clone()).collect();
    assert!(keys == (0..2500).map(|number| format!("app/{number:05}")).collect::<Vec<_>>());
    assert_eq!(server.text(&["kv", "get", "app/", "--prefix", "--history"]).lines().count(), 2501);
}

#[test]
fn rules_are_listed_limited_and_dropped() {
    let server = Server::keeping("app/a = 1");
    server.text(&["history", "limit", "1GiB"]);
    assert!(on_terminal(&server, "history keep app/ --for 90m", "\n").contains("from 90d to 1h30m"));
    assert!(on_terminal(&server, "history drop app/", "\n").contains("[y/N]"));
    let listed = server.json(&["history", "list"]);
    assert_eq!(
        (&listed["rules"][0]["retention_ms"], &listed["limit_bytes"]),
        (&7_776_000_000_u64.into(), &(1 << 30).into())
    );
    assert_eq!(server.failure(&["history", "drop", "app"]).0, 1);
    server.text(&["history", "drop", "app/"]);
    assert_eq!(server.json(&["history", "list"])["rules"], serde_json::json!([]));
}

#[test]
fn an_empty_key_selects_nothing() {
    let server = Server::start();
    for line in [
        "history keep  --for 1d",
        "history drop ",
        "history erase  --prefix",
        "kv get  --prefix --history",
        "kv rollback  --prefix --to 1",
    ] {
        let (code, message) = server.failure(&line.split(' ').collect::<Vec<_>>());
        assert!(code == 2 && message.contains("is empty"), "{line}: {message}");
    }
}

#[test]
fn an_erased_secret_is_neither_shown_nor_restored() {
    let server = Server::keeping("app/password = leaked\napp/other = 1");
    let leaked = server.revision();
    server.imported(&[], "app/password = new\napp/other = 2");
    assert_eq!(server.failure(&["history", "erase", "app/"]).0, 1, "--prefix is missing");
    let (code, message) = server.failure(&["history", "erase", "app/password"]);
    assert!(code == 5 && message.contains("--keep-current"), "{message}");
    server.text(&["history", "erase", "app/password", "--keep-current"]);
    assert!(!server.text(&["kv", "get", "app/", "--prefix", "--history", "-o", "json"]).contains("leaked"));
    let (code, message) = server.roll_back(&["--to", &leaked]);
    assert!(code == 5 && message.contains("was erased"), "{message}");
    assert_eq!(server.content(), "app/other = 2\napp/password = new\n");
    server.text(&["kv", "rollback", "app/other", "--to", &leaked]);
    assert_eq!(server.value("app/other"), "1");
}

#[test]
fn a_rollback_is_one_change_and_skips_keys_with_a_ttl() {
    let server = Server::keeping("app/changed = 1\napp/deleted = 1\napp/same = 1\nother = 1");
    server.text(&["kv", "put", "app/had-ttl", "1", "--ttl", "1h"]);
    let good = server.revision();
    server.imported(&[], "app/changed = 2\napp/created = 2\nother = 2");
    server.imported(&[], "app/changed = 3");
    server.text(&["kv", "del", "app/deleted"]);
    server.text(&["kv", "del", "app/had-ttl"]);
    server.text(&["kv", "put", "app/has-ttl", "1", "--ttl", "1h"]);
    server.compact();
    let (bad, content) = (server.revision(), server.content());

    let output = server.run(&["kv", "rollback", "app/", "--prefix", "--to", &good]);
    let diff = "- app/changed = 3\n+ app/changed = 1\n- app/created = 2\n+ app/deleted = 1\nrolled back";
    assert!(output.stdout.starts_with(diff.as_bytes()), "{output:?}");
    let (code, message) = code_and_message(output);
    assert!(code == 0 && message.contains("key app/had-ttl") && message.contains("key app/has-ttl"), "{message}");
    assert_eq!(server.content(), "app/changed = 1\napp/deleted = 1\napp/has-ttl = 1\napp/same = 1\nother = 2\n");
    assert_eq!(server.revision().parse::<u64>().unwrap(), bad.parse::<u64>().unwrap() + 1);

    assert_eq!(server.roll_back(&["--to", &bad]).0, 0);
    assert_eq!(server.content(), content);
}

#[test]
fn a_rollback_to_a_shown_time_keeps_that_change() {
    let server = Server::keeping("app/a = 1");
    server.imported(&[], "app/a = 2");
    let time = server.history(&["app/a"])[1]["time"].as_str().unwrap().to_owned();
    until("a later millisecond", || {
        (Timestamp::now().as_millisecond() > time.parse::<Timestamp>().unwrap().as_millisecond()).then_some(())
    });
    server.imported(&[], "app/a = 3");
    server.text(&["kv", "rollback", "app/a", "--to", &time]);
    assert_eq!(server.value("app/a"), "2");
    assert_eq!(server.failure(&["kv", "rollback", "app/", "--to", &time]).0, 1, "--prefix is missing");
}

#[test]
fn a_rollback_beyond_the_history_writes_nothing() {
    let server = Server::with("app/a = 1");
    let first = server.revision();
    server.imported(&[], "app/a = 2");
    server.imported(&[], "app/a = 3");
    assert!(server.roll_back(&["--to", "1s ago"]).1.contains("no history rule"));
    server.compact();
    server.text(&["history", "keep", "app/", "--for", "1d"]);
    server.imported(&[], "app/a = 4");
    for (to, expected) in [(&*first, 5), ("1h ago", 5), ("999", 2)] {
        let (code, message) = server.roll_back(&["--to", to]);
        assert!(code == expected && message.contains("not applied"), "{to}: {message}");
    }
    assert_eq!(server.content(), "app/a = 4\n");
}

#[test]
fn what_a_restore_has_lost_is_neither_a_target_nor_a_review() {
    let (old, root) = (Server::keeping("app/a = 1"), tempfile::tempdir().unwrap());
    let [file, data] = ["backup", "data"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    let first = old.revision();
    old.imported(&[], "app/a = 2");
    let saved = old.revision();
    old.text(&["snapshot", "save", &file]);
    old.imported(&[], "app/a = 3");
    let (lost, lost_time) = (old.revision(), old.history(&["app/a"])[2]["time"].as_str().unwrap().to_owned());
    old.text(&["snapshot", "restore", &file, "--data-dir", &data, "--node-id", "1"]);
    let flags = ["--data-dir", &data, "--node-id", "1", "--initial-cluster", "1=127.0.0.1:0"];
    let (_process, server, _) = start_with_flags(root.path(), &flags);
    let restored = server.revision();

    let (code, message) = code_and_message(server.import(&["--if-unchanged-since", &lost], "app/a = 4"));
    assert!(code == 5 && message.contains("was lost"), "{message}");
    server.imported(&[], "app/a = 5");
    for to in [&lost, &lost_time] {
        let (code, message) = server.roll_back(&["--to", to]);
        assert!(code == 5 && message.contains(&format!("pass --to {saved}")), "{to}: {message}");
    }
    assert_eq!(server.value("app/a"), "5");
    let (_, message) = code_and_message(server.run(&["kv", "get", "app/a", "--history"]));
    assert!(message.contains(&format!("from a backup of revision {saved}")), "{message}");
    for (to, value) in [(&saved, "2"), (&first, "1"), (&restored, "2")] {
        server.text(&["kv", "rollback", "app/a", "--to", to]);
        assert_eq!(server.value("app/a"), value);
    }
}

#[test]
fn a_rollback_to_a_time_is_rejected_after_the_clock_was_ahead() {
    let cluster = block_on(async {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, wall_clocks: true, ..Shape::stable() }).await;
        cluster.node_mut(1).runs_from_now_on(Path::new(PROGRAM));
        cluster.start_all().await;
        cluster
    });
    let server = Server::at(&cluster.node(1).address.to_string());
    server.text(&["history", "keep", "app/", "--for", "90d"]);
    for (offset, line) in [(0, "app/a = 1"), (86_400, "app/a = 2"), (0, "app/a = 3")] {
        cluster.wall_clock(1).unwrap().step(offset);
        server.imported(&[], line);
    }
    let (code, message) = server.roll_back(&["--to", &Timestamp::now().to_string()]);
    assert!(code == 5 && message.contains("clock is or was ahead"), "{message}");
    assert_eq!(server.value("app/a"), "3");
    server.text(&["kv", "rollback", "app/a", "--to", "2"]);
    assert_eq!(server.value("app/a"), "2");
}

#[test]
fn a_reviewed_rollback_spares_every_later_change() {
    let server = Server::keeping("app/a = 1\napp/b = 1");
    let good = server.revision();
    server.imported(&[], "app/a = 2");
    for hotfix in [&["put", "app/a", "3"][..], &["put", "app/new", "1"], &["del", "app/b"]] {
        let reviewed =
            server.json(&["kv", "rollback", "app/", "--prefix", "--to", &good, "--dry-run"])["revision"].to_string();
        server.text(&[&["kv"], hotfix].concat());
        let content = server.content();
        let (code, message) = server.roll_back(&["--to", &good, "--if-unchanged-since", &reviewed]);
        assert!(code == 3 && message.contains(hotfix[1]), "{message}");
        assert_eq!(server.content(), content);
    }
    assert!(
        on_terminal(&server, &format!("kv rollback app/ --prefix --to {good}"), "n\n").contains("Roll back 3 keys")
    );
    assert_eq!(server.roll_back(&["--to", &good, "--if-unchanged-since", &server.revision()]).0, 0);
    assert_eq!(server.content(), "app/a = 1\napp/b = 1\n");
}

#[test]
fn a_large_rollback_is_split_only_if_allowed() {
    let server = Server::keeping(&numbered("app/", 65, "1"));
    let good = server.revision();
    server.imported(&[], numbered("app/", 64, "2"));
    assert_eq!(server.roll_back(&["--to", &good]).0, 0);
    server.imported(&[], numbered("app/", 65, "2"));
    let (code, message) = server.roll_back(&["--to", &good]);
    assert!(code == 2 && message.contains("--allow-split"), "{message}");
    assert_eq!(server.content(), numbered("app/", 65, "2"));
    assert_eq!(server.roll_back(&["--to", &good, "--allow-split"]).0, 0);
    assert_eq!(server.content(), numbered("app/", 65, "1"));
}
