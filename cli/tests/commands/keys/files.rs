//! `kv export` and `kv import`.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use super::{assert_rejected, numbered};
use crate::shell::{Server, code_and_message};

/// Recorded from etcdctl 3.4: `app/a` is `1`, `app/empty` is empty, and `app/l` has a lease.
const ETCD: &str = r#"{"header":{"cluster_id":7222109305586615858,"member_id":17767816877210000001,"revision":4,"raft_term":2},"kvs":[{"key":"YXBwL2E=","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="},{"key":"YXBwL2VtcHR5","create_revision":3,"mod_revision":3,"version":1},{"key":"YXBwL2w=","create_revision":4,"mod_revision":4,"version":1,"value":"eA==","lease":6521672620834493703}],"count":3}"#;

#[test]
fn a_prefix_goes_through_an_editor_into_another_cluster_in_two_commands() {
    let (source, target) = (Server::with("app/host = old\nother = 1"), Server::with("app/stale = 1\nkept = 1"));
    let bytes: String = (0..=255).map(|byte| format!("\\x{byte:02x}")).collect();
    let key = format!("app/{bytes}");
    source.text(&["kv", "put", &key, &bytes, "--encoding=text"]);
    source.text(&["kv", "put", "app/yaml", "a:\n  b: 1 \n"]);

    let file = source.text(&["kv", "export", "app/"]);
    let edited = format!("\u{feff}{}app/new=added\n", file.replace("= old", "= new")).replace('\n', "\r\n\r\n");
    assert_eq!(target.imported(&["--prune"], &edited), "4 created, 0 updated, 1 deleted, 0 unchanged\n");

    assert_eq!(target.run(&["kv", "get", &key, "--raw", "--encoding=text"]).stdout, (0..=255).collect::<Vec<u8>>());
    let values = ["app/host", "app/new", "app/yaml", "kept"].map(|key| target.value(key));
    assert_eq!(values, ["new", "added", "a:\n  b: 1 \n", "1"]);
    let pasted = edited.replace("end of", "end\u{a0}of");
    let utf16: Vec<u8> = pasted.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(target.imported(&["--prune"], utf16), "0 created, 0 updated, 0 deleted, 4 unchanged\n");
}

#[test]
fn a_dry_run_prints_a_diff_and_writes_nothing() {
    let before = "a/gone = 1\na/same = 1\na/text =\n  | 1\n  | 2\n  | 3\n  | 4\n";
    let server = Server::with(before);
    let file = server.text(&["kv", "export", "a/"]).replace("gone", "new").replace("| 4", "| four");
    assert_eq!(
        server.imported(&["--dry-run", "--prune"], file),
        "- a/gone = 1\n+ a/new = 1\n  a/text = (from line 2)\n    | 2\n    | 3\n-   | 4\n+   | four\n\
         dry run: 1 to create, 1 to update, 1 to delete, 1 unchanged\n"
    );
    assert_eq!(server.content(), before);
}

#[test]
fn a_bad_line_is_named_before_anything_is_written() {
    let server = Server::start();
    for (line, cause) in [
        ("no separator".to_owned(), "line 301 has no `=`"),
        ("| stray".to_owned(), "line 301 begins with `|`"),
        ("= value".to_owned(), "line 301: the key is empty"),
        ("k00001 = other".to_owned(), "line 301: key k00001 already has a different value in line 2"),
        (format!("{} = v", "k".repeat(65_537)), "line 301: the key has 65537 bytes"),
        (format!("big = {}", "v".repeat(1_572_864)), "line 301: the value has 1572864 bytes"),
    ] {
        assert_rejected(&server, &[], &(numbered("k", 300, "v") + &line), cause);
    }
}

#[test]
fn prune_rejects_files_that_may_lack_keys() {
    let server = Server::with("app/a = 1\napp/b = 2\n");
    let file = server.text(&["kv", "export", "app/"]);
    assert_rejected(&server, &["--prune"], &file[..file.find("app/b").unwrap()], "is truncated");
    assert_rejected(&server, &["--prune"], &file.replace("app/a", "new/a"), "line 2: key new/a is outside");
    assert_rejected(&server, &["--prune", "--prefix", ""], &file, "--prefix is empty");
    assert_rejected(&server, &["--prune"], ETCD, "Pass --prefix");
    for (file, cause) in [
        ("", "it is empty"),
        ("app/a = 1\n", "needs a complete file"),
        ("[]", "it has no keys"),
        (&ETCD[..200], "truncated"),
        (&ETCD.replace(r#""count":3"#, r#""more":true,"count":4"#), "needs a complete file"),
    ] {
        assert_rejected(&server, &["--prune", "--prefix", "app/"], file, cause);
    }
}

#[test]
fn the_json_of_etcd_consul_and_kv_range_is_imported() {
    let server = Server::start();
    let (code, message) = code_and_message(server.import(&[], ETCD));
    assert!(code == 0 && message.contains("skipped 1 key with a lease"), "{message}");
    server.imported(&[], "[\n\t{\n\t\t\"key\": \"abcd\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"dGVzdA==\"\n\t}\n]\n");
    assert_eq!(server.content(), "abcd = test\napp/a = 1\napp/empty =\n");
    server.imported(&["--include-leased"], ETCD);
    assert_eq!((server.value("app/l").as_str(), server.lease_of("app/l")), ("x", None));
    let own = server.text(&["kv", "range", "-o", "json"]);
    assert_eq!(server.imported(&[], own), "0 created, 0 updated, 0 deleted, 4 unchanged\n");
    assert_rejected(&server, &[], &format!("# a comment\n{ETCD}"), "JSON begins on line 2");
    assert_rejected(&server, &[], r#"{"header":{},"kvs":[{"key":"YXBwL2E="}],"count":1}"#, "--keys-only");
    let invalid = r#"[{"key":"a","flags":0,"value":"MQ=="},{"key":"b","flags":0,"value":"?"}]"#;
    assert_rejected(&server, &[], invalid, "entry 2: the value");
}

#[test]
fn an_edit_of_json_is_never_ignored() {
    // The key and the value are valid base64, before and after the edits.
    let server = Server::with("prod/release = blue");
    let mut saved = server.json(&["kv", "range"]);
    for (field, edited) in [("key", "test/release"), ("value", "pink")] {
        saved["kvs"][0][field] = edited.into();
        let cause = format!("entry 1: key test/release: `{field}` and `{field}_base64` disagree");
        assert_rejected(&server, &[], &saved.to_string(), &cause);
        saved["kvs"][0].as_object_mut().unwrap().remove(&format!("{field}_base64"));
    }
    assert_rejected(&server, &[], &saved["kvs"].to_string(), "--json-format");
    server.imported(&[], saved.to_string());
    assert_eq!(server.content(), "prod/release = blue\ntest/release = pink\n");
}

#[test]
fn an_ambiguous_list_needs_its_format_stated() {
    let server = Server::start();
    for list in [
        r#"[{"key":"app/basic-auth","value":"YWRhOnMzY3JldA=="}]"#,
        r#"[{"Key":"a","Value":"MQ=="}]"#,
        r#"[{"key":"a","value":"1"}]"#,
        r#"[{"key":"a","lease":3,"value":"MQ=="}]"#,
        r#"{"header":{},"kvs":[{"key":"YXBw","value":"MQ=="}]}"#,
        r#"[{"key":"a","value":"MQ=="},{"key":"b","value_base64":"MQ=="}]"#,
        r#"{"kvs":[{"key":"a","value":"MQ=="}]}"#,
    ] {
        assert_rejected(&server, &[], list, "entry 1: its fields do not show");
    }
    let list = r#"[{"key":"YXBw","create_revision":3,"mod_revision":3,"version":1,"value":"MQ=="}]"#;
    assert_rejected(&server, &[], list, "entry 1: its fields do not show");
    assert_rejected(&server, &["--json-format=etcd", "--prune", "--prefix=a"], list, "needs a complete file");
    for (format, key, value) in [("etcd", "app", "1"), ("consul", "YXBw", "1"), ("plain", "YXBw", "MQ==")] {
        server.imported(&["--json-format", format], list);
        assert_eq!(server.value(key), value);
    }
}

#[test]
fn a_stated_format_is_never_ignored() {
    let server = Server::start();
    let etcd = r#"{"header":{"member_id":1},"kvs":[{"key":"prod/release","value":"blue"}],"count":1}"#;
    for decoded in [etcd, r#"[{"key":"debug","flags":0,"value":"true"}]"#] {
        server.imported(&["--json-format=plain"], decoded);
    }
    assert_eq!(server.content(), "debug = true\nprod/release = blue\n");
    let own = server.json(&["kv", "range"]).to_string();
    assert_rejected(&server, &["--json-format=consul"], &own, "Omit --json-format");
}

#[test]
fn the_json_of_other_commands_is_imported_or_rejected() {
    let server = Server::with("a = \\xff");
    let (one, list) = (server.json(&["kv", "get", "a"]), server.json(&["kv", "range"])["kvs"].take());
    server.imported(&["--add-prefix=one/"], one.to_string());
    server.imported(&["--add-prefix=list/"], list.to_string());
    assert_eq!(server.content(), "a = \\xff\nlist/a = \\xff\none/a = \\xff\n");
    assert_rejected(&server, &["--prune", "--prefix=a"], &one.to_string(), "needs a complete file");
    for (file, cause) in [
        (server.json(&["kv", "range", "--keys-only"]).to_string(), "--keys-only"),
        (server.json(&["kv", "range", "--count-only"]).to_string(), "--count-only"),
        (server.json(&["kv", "del", "a", "--prev"]).to_string(), "has no keys"),
        (r#"{"header":{"member_id":1},"kvs":[{"key":"bmV3"}],"count":1}"#.to_owned(), "--keys-only"),
        (ETCD.replacen("version", "ttl", 1), "entry 1: it has the unknown field `ttl`"),
        (r#"["YQ==","Yg=="]"#.to_owned(), "expected an object with a key and a value"),
    ] {
        assert_rejected(&server, &[], &file, cause);
    }
}

#[test]
fn keys_are_imported_and_pruned_under_another_prefix() {
    let server = Server::with("prod/a = 1\ntest/stale = 1");
    let file = server.text(&["kv", "export", "prod/"]);
    server.imported(&[], "prod/later = 1");
    server.imported(&["--add-prefix=copy/", "--prune"], &file);
    server.imported(&["--strip-prefix=prod/", "--add-prefix=test/", "--prune"], &file);
    assert_eq!(server.content(), "copy/prod/a = 1\nprod/a = 1\nprod/later = 1\ntest/a = 1\n");
    assert_rejected(&server, &["--strip-prefix=prod/", "--prune"], &file, "Pass --prefix");
    assert_rejected(&server, &["--strip-prefix=test/"], &file, "line 2: key prod/a does not begin with");
    assert_rejected(&server, &["--strip-prefix=prod/a"], &file, "line 2: the key is empty");
    assert_rejected(&server, &["--add-prefix="], &file, "--add-prefix is empty");
    assert_rejected(&server, &["--prefix=test/"], &file, "pass --add-prefix");
}

#[test]
fn pruning_the_whole_store_needs_all() {
    let server = Server::with("app/a = 1");
    for arguments in [&[""][..], &["--prefix", ""], &[" ", "--encoding=hex"]] {
        let (code, message) = server.failure(&[&["kv", "export"], arguments].concat());
        assert!(code == 2 && message.contains("--all"), "{message}");
    }
    // As from `kv export $PREFIX` with an unset variable.
    let (whole, part) = (server.text(&["kv", "export"]), server.text(&["kv", "export", "app/"]));
    assert_eq!(server.text(&["kv", "export", "--all"]), whole);
    server.imported(&[], "other = 1");
    assert_rejected(&server, &["--prune"], &whole, "pass --all");
    assert_rejected(&server, &["--prune", "--all"], &part, "Omit --all");
    assert_eq!(server.imported(&["--prune", "--all"], &whole), "0 created, 0 updated, 1 deleted, 1 unchanged\n");
}

#[test]
fn many_keys_and_large_values_stay_within_the_request_limits() {
    let largest = "v".repeat(1_572_864 - 80 - "big/00000".len());
    let file = numbered("big/", 3, &largest) + &numbered("small/", 3000, "v");
    let server = Server::with(&file);
    assert!(server.content() == file);
    assert_eq!(server.imported(&[], &file), "0 created, 0 updated, 0 deleted, 3003 unchanged\n");
}

#[test]
fn an_export_shows_one_revision_or_reports_its_compaction() {
    let server = Server::with(&numbered("k", 4, &"v".repeat(600_000)));
    // The export has read one page, and waits for this test to read its output.
    let export_around = |meanwhile: &dyn Fn()| {
        let mut command = server.command();
        command.args(["kv", "export", "--endpoints", &server.address]);
        let mut export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut output, mut file) = (BufReader::new(export.stdout.take().unwrap()), String::new());
        output.read_line(&mut file).unwrap();
        meanwhile();
        output.read_to_string(&mut file).unwrap();
        (code_and_message(export.wait_with_output().unwrap()), file)
    };
    let ((code, _), file) = export_around(&|| drop(server.text(&["kv", "put", "late", "1"])));
    assert!(code == 0 && file.contains("k00003") && !file.contains("late"));
    let ((code, message), file) = export_around(&|| {
        let revision = server.json(&["kv", "put", "late", "2"])["header"]["revision"].to_string();
        server.text(&["compact", &revision]);
    });
    assert!(code == 5 && message.contains("was compacted"), "{message}");
    assert_rejected(&server, &["--prune"], &file, "is truncated");
}
