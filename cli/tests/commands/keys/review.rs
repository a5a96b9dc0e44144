//! An import applies only what was reviewed, and an export reads a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_cli_common::review::{Difference, Plan, ReviewError, Scope};
use d_engine_cli_common::transactions::commit;
use d_engine_client::Client;
use d_engine_proto::v1;
use serde_json::Value;

use super::numbered;
use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, block_on, code_and_message};

const FILE: &str = "# d-engine export of prefix: app/\napp/a = 2\napp/b = 1\n# end of export\n";

fn dry_run(server: &Server, options: &[&str], file: &str) -> String {
    let printed = server.imported(&[&["--dry-run", "-o", "json"], options].concat(), file);
    serde_json::from_str::<Value>(&printed).unwrap()["revision"].to_string()
}

#[test]
fn a_reviewed_import_spares_every_later_change() {
    for options in [&["--prune"][..], &[]] {
        let server = Server::keeping("app/a = 1\napp/b = 1");
        for hotfix in [&["put", "app/hotfix", "1"][..], &["put", "app/a", "3"], &["del", "app/b"]] {
            let reviewed = dry_run(&server, options, FILE);
            server.text(&[&["kv"], hotfix].concat());
            server.compact();
            let content = server.content();
            let (code, message) =
                code_and_message(server.import(&[options, &["--if-unchanged-since", &reviewed]].concat(), FILE));
            assert!(code == 3 && message.contains(hotfix[1]), "{message}");
            assert_eq!(server.content(), content);
        }
        let reviewed = dry_run(&server, options, FILE);
        server.text(&["kv", "put", "other", "1"]);
        server.text(&["kv", "put", "app/heartbeat", "1", "--ttl", "1h"]);
        server.imported(&[options, &["--if-unchanged-since", &reviewed]].concat(), FILE);
        assert_eq!([server.value("app/a"), server.value("app/b")], ["2", "1"]);
    }
}

#[test]
fn a_review_that_cannot_be_checked_writes_nothing() {
    let (server, file) = (Server::with("a = 1"), "a = 2\n");
    let reviewed = dry_run(&server, &[], file);
    server.text(&["kv", "del", "a"]);
    assert_eq!(code_and_message(server.import(&["--if-unchanged-since", &reviewed], file)).0, 3);
    server.text(&["kv", "put", "b", "1"]);
    server.text(&["kv", "del", "b"]);
    server.compact();
    for (revision, expected) in [(&*reviewed, 5), ("999", 2), ("", 2)] {
        let (code, message) = code_and_message(server.import(&["--if-unchanged-since", revision], file));
        assert_eq!((code, server.content()), (expected, String::new()), "{message}");
    }
}

/// A plan for `app/` that sets `app/a` to 2.
async fn plan(client: &Client) -> Plan {
    let read = client.get("app/a").await.unwrap();
    let difference = Difference { before: read.kv, after: Some("2".into()), ttl: None };
    let differences = BTreeMap::from([(Bytes::from("app/a"), difference)]);
    Plan { revision: read.header.revision, scopes: vec![Scope::Prefix("app/".into())], differences }
}

#[test]
fn a_change_between_the_check_and_the_write_fails_the_transaction() {
    let server = Server::with("app/a = 1\napp/b = 1");
    block_on(async {
        let client = Client::builder().endpoints([server.address.as_str()]);
        let client = client.call_timeout(d_engine_tests::wait::TIMEOUT).build().unwrap();
        for hotfix in [["kv", "put", "app/a", "3"], ["kv", "del", "app/b", "--yes"]] {
            let plan = plan(&client).await;
            let changes = plan.reviewed_changes(&client, plan.revision).await.unwrap();
            server.text(&hotfix);
            assert_eq!(commit(&client, &changes).await.unwrap(), None, "{hotfix:?}");
        }
    });
}

#[test]
fn a_key_created_between_the_check_and_the_write_is_reported() {
    let server = Server::with("app/a = 1");
    block_on(async {
        let client = Client::builder().endpoints([server.address.as_str()]);
        let client = client.call_timeout(d_engine_tests::wait::TIMEOUT).build().unwrap();
        for (hotfix, counts) in [(&["app/new", "1"][..], true), (&["app/beat", "1", "--ttl", "1h"], false)] {
            let plan = plan(&client).await;
            let changes = plan.reviewed_changes(&client, plan.revision).await.unwrap();
            server.text(&[&["kv", "put"], hotfix].concat());
            let written = commit(&client, &changes).await.unwrap().unwrap();
            server.text(&["kv", "put", "app/afterwards", "1"]);
            match plan.confirm(&client, written).await {
                Err(ReviewError::Overlapped { change, .. }) if counts => assert_eq!(change.key, hotfix[0]),
                other => assert!(other.is_ok() && !counts, "{hotfix:?}: {other:?}"),
            }
        }
    });
}

#[test]
fn an_import_that_overlaps_another_change_exits_with_4() {
    let nodes = d_engine_fake_nodes::cluster(1);
    let kv = Some(v1::KeyValue::default());
    let changes = vec![v1::KeyChange { key: "app/hotfix".into(), revision: 1, kv, ..Default::default() }];
    let [before, after] = [Vec::new(), changes].map(|changes| v1::HistoryResponse { changes, ..Default::default() });
    nodes[0].set(|script| script.history_pages = [before, after].into());
    let file = format!("# d-engine export of prefix: app/\n{}# end of export\n", numbered("app/", 65, "1"));
    let (code, message) = code_and_message(Server::at(&nodes[0].address).import(&["--if-unchanged-since", "0"], file));
    assert!(code == 4 && message.contains("app/hotfix was created") && message.contains(": applied"), "{message}");
}

#[test]
fn a_confirmation_covers_only_the_shown_difference() {
    let server = Server::with("app/a = 1\napp/b = 1\napp/stale = 1");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, FILE).unwrap();
    let import = format!("exec '{PROGRAM}' {LONG_TIMEOUT} kv import --prune '{}'", file.path().display());
    let mut terminal = server.spawn_program("script", &["--quiet", "--return", "--command", &import, "/dev/null"]);
    while !terminal.line().contains("- app/stale = 1") {}
    server.text(&["kv", "put", "app/hotfix", "1"]);
    terminal.write("y\n");
    assert_eq!(terminal.code(), 3);
    assert_eq!(server.content(), "app/a = 1\napp/b = 1\napp/hotfix = 1\napp/stale = 1\n");
}

#[test]
fn drift_has_its_own_exit_code() {
    let file = FILE.replace("# end", "app/licence = 1\n  ttl 1h\n# end");
    let server = Server::with(&file);
    let check = |options: &[&str]| code_and_message(server.import(&[&["--check"], options].concat(), &file)).0;
    assert_eq!(check(&["--prune"]), 0);
    server.text(&["kv", "put", "app/hotfix", "1"]);
    assert_eq!((check(&["--prune"]), check(&[])), (8, 0));
    server.text(&["kv", "put", "app/a", "3"]);
    assert_eq!((check(&[]), server.value("app/a").as_str()), (8, "3"));
}

#[test]
fn an_export_reads_a_backup_without_a_server() {
    let server = Server::with("app/a = 1\nother = 1");
    server.text(&["kv", "put", "app/ttl", "1", "--ttl", "1h"]);
    server.text(&["lease", "grant", "1h", "--id", "77"]);
    server.text(&["kv", "put", "app/lock", "1", "--lease", "77"]);
    let (directory, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let backup = directory.path().join("backup");
    server.text(&["snapshot", "save", backup.to_str().unwrap()]);
    let stopped = Server::at(&server.address);
    drop(server);
    let export = || {
        let mut command = stopped.command();
        let output =
            command.args(["kv", "export", "app/", "--from-backup"]).arg(&backup).env("TMPDIR", temporary.path());
        let output = output.output().unwrap();
        assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let expected = "# d-engine export of prefix: app/\napp/a = 1\n# skipped, attached to a lease: app/lock\n\
                    app/ttl = 1\n  ttl 1h\n# end of export\n";
    assert_eq!(export(), (0, expected.to_owned()));
    let bytes = std::fs::read(&backup).unwrap();
    std::fs::write(&backup, &bytes[..bytes.len() - 30]).unwrap();
    assert_eq!(export(), (5, String::new()));
}
