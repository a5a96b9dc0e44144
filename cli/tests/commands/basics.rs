//! Reading and writing keys, and what all commands share: output, errors and exit codes.

use std::fs::File;
use std::process::{Command, Stdio};

use d_engine_fake_nodes::{Behaviour, cluster, unused_address};
use serde_json::{Value, json};

use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, code_and_message, run};

#[test]
fn a_key_can_be_written_read_changed_and_deleted() {
    let server = Server::start();
    assert_eq!(server.text(&["kv", "put", "k", "one"]), "written at revision 1\n");
    assert_eq!(server.json(&["kv", "put", "k", "two", "--prev"])["previous"]["value"], "one");
    assert_eq!(server.text(&["kv", "get", "k", "--raw"]), "two");
    assert_eq!(server.text(&["kv", "get", "k", "--raw", "--revision", "1"]), "one");
    // As the configuration spells them.
    for policy in ["LinearizableRead", "LeaseRead", "EventualConsistency"] {
        assert_eq!(server.text(&["kv", "get", "k", "--consistency", policy]), server.text(&["kv", "get", "k"]));
    }
    let table = server.text(&["kv", "get", "k", "--consistency", "eventual", "--min-revision", "2"]);
    assert_eq!(table, "KEY  VALUE  REVISION  CREATED  VERSION\nk    two    2         1        2\n");
    assert_eq!(server.json(&["kv", "del", "k", "--prev"])["previous"][0]["value"], "two");
    assert_eq!(server.failure(&["kv", "get", "k"]), (1, "d-engine: key k does not exist\n".to_owned()));
    assert_eq!(server.json(&["kv", "del", "k"])["deleted"], 0);
}

#[test]
fn every_byte_survives_the_way_in_and_out() {
    let server = Server::start();
    let bytes: Vec<u8> = (0..=255).collect();
    let written = server.run_with_input(&["kv", "put", "\\x00\\xffkey", "-"], &bytes);
    assert!(written.status.success(), "{written:?}");
    assert_eq!(server.run(&["kv", "get", "\\x00\\xffkey", "--raw"]).stdout, bytes);
    for encoding in ["text", "hex", "base64"] {
        // The printed key can be given back as an argument.
        let key = server.text(&["--encoding", encoding, "kv", "range", "--keys-only"]);
        let answer = server.json(&["--encoding", encoding, "kv", "get", key.trim_end()]);
        assert_eq!(answer["kv"]["key_base64"], "AP9rZXk=", "{encoding}: {key}");
        assert_eq!(answer["kv"]["key"], Value::Null, "it is not UTF-8");
    }
}

#[test]
fn text_is_stored_as_it_is_typed() {
    let server = Server::start();
    let json = r#"{"path":"C:\\temp","text":"say \"a\"\n"}"#;
    server.text(&["kv", "put", "config", json]);
    assert_eq!(server.text(&["kv", "get", "config", "--raw"]), json);
    assert_eq!(server.json(&["kv", "get", "config"])["kv"]["value"], json);
    assert!(server.text(&["kv", "get", "config"]).contains(json));
    server.text(&["kv", "cas", "config", "new", "--expected", json]);
}

#[test]
fn a_transaction_is_read_from_a_file_in_any_usual_encoding() {
    let server = Server::start();
    let text = r#"{ "then": [{ "put": { "key": "k", "value": "Zoë" } }] }"#;
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [[b"\xEF\xBB\xBF", text.as_bytes()].concat(), [b"\xFF\xFE", &utf16[..]].concat()] {
        let output = server.run_with_input(&["kv", "txn"], &file);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(server.text(&["kv", "get", "k", "--raw"]), "Zoë");
    }
    let (code, message) = code_and_message(server.run_with_input(&["kv", "txn"], b"{\n\"when\": \"Zo\xEB\"}"));
    assert_eq!(code, 2);
    assert!(message.contains("line 2") && message.contains("UTF-8"), "{message}");
}

#[test]
fn a_table_fits_the_terminal_and_is_whole_elsewhere() {
    let server = Server::start();
    let long = "v".repeat(100_000);
    server.run_with_input(&["kv", "put", "long", "-"], long.as_bytes());
    server.text(&["kv", "put", "short", "v"]);
    let whole = server.text(&["kv", "range"]);
    assert!(whole.contains(&long), "it is whole");
    assert!(whole.lines().any(|line| line == "short  v      2         2        1"), "and widens no other row");

    let command = format!("stty cols 60 rows 24 && {PROGRAM} {LONG_TIMEOUT} kv range");
    let lines = server.spawn_program("script", &["-qec", &command, "/dev/null"]).rest();
    assert!(lines[..3].iter().all(|line| line.trim_end().chars().count() <= 60), "a row takes one line");
    assert!(lines[1].trim_end().ends_with("vvv…  1         1        1"), "{lines:?}");
    assert!(lines[3].contains("cut at …: 1)") && lines[3].contains("-o json"), "{lines:?}");

    let command = format!("stty cols 60 rows 24 && {PROGRAM} {LONG_TIMEOUT} watch --all --from 1 --count 2");
    let lines = server.spawn_program("script", &["-qec", &command, "/dev/null"]).rest();
    assert!(lines[0].trim_end().ends_with("vvv…") && lines[0].trim_end().chars().count() == 60, "{lines:?}");
    assert!(lines.iter().any(|line| line.contains("-o json")), "{lines:?}");
    assert_eq!(lines.iter().filter(|line| line.contains("short = v")).count(), 1, "{lines:?}");
    let whole = server.text(&["watch", "--all", "--from", "1", "--count", "1"]);
    assert!(whole.contains(&long), "it is whole elsewhere");
}

#[test]
fn ranges_have_bounds_order_limits_and_counts() {
    let server = Server::start();
    for key in ["a", "p/1", "p/2", "p/3", "q"] {
        server.text(&["kv", "put", key, key]);
    }
    let keys = |arguments: &[&str]| -> Vec<String> {
        let arguments = [&["kv", "range", "--keys-only"], arguments].concat();
        server.text(&arguments).lines().map(str::to_owned).collect()
    };
    assert_eq!(keys(&[]), ["a", "p/1", "p/2", "p/3", "q"]);
    assert_eq!(keys(&["--prefix", "p/", "--descending", "--limit", "2"]), ["p/3", "p/2"]);
    assert_eq!(keys(&["p/2", "--end", "q"]), ["p/2", "p/3"]);
    assert_eq!(server.text(&["kv", "range", "--prefix", "p/", "--count-only"]), "3\n");
    let whole = server.json(&["kv", "range"]);
    assert_eq!((&whole["count"], &whole["more"]), (&json!(5), &json!(false)));
    let part = server.json(&["kv", "range", "--limit", "1"]);
    assert_eq!((&part["count"], &part["more"]), (&Value::Null, &json!(true)), "what is left out is not counted");
    assert_eq!(server.json(&["kv", "del", "p/", "--prefix"])["deleted"], 3);
    assert_eq!(server.json(&["kv", "del", "a", "--range-end", "b"])["deleted"], 1);
    assert_eq!(keys(&[]), ["q"]);
}

/// As with `--range-end "$END"` where END is not set.
#[test]
fn an_interval_without_an_end_is_not_deleted() {
    let server = Server::start();
    server.text(&["kv", "put", "k", "v"]);
    for encoding in ["text", "hex"] {
        let (code, message) = server.failure(&["--encoding", encoding, "kv", "del", "00", "--range-end", ""]);
        assert_eq!(code, 2);
        assert!(message.contains("--range-end is empty"), "{message}");
    }
    assert_eq!(server.text(&["kv", "get", "k", "--raw"]), "v");
}

#[test]
fn deleting_every_key_has_its_own_spelling() {
    let server = Server::start();
    for key in ["a", "b", "c"] {
        server.text(&["kv", "put", key, "v"]);
    }
    for flags in [&["--prefix"][..], &["--from-key"], &["--range-end", "c"]] {
        let (code, message) = server.failure(&[&["kv", "del", ""], flags].concat());
        assert!(code == 2 && message.contains("--all"), "{message}");
    }
    let delete = |range: &str| {
        let txn = format!(r#"{{ "then": [{{ "delete_range": {range} }}] }}"#);
        server.run_with_input(&["kv", "txn"], txn.as_bytes()).status.code()
    };
    for range in [r#"{ "prefix": "" }"#, r#"{ "start": "" }"#, r#"{ "start": "a", "end": "" }"#, "{}"] {
        assert_eq!(delete(range), Some(2), "{range}");
    }
    assert_eq!(server.json(&["kv", "del", "c", "--from-key"])["deleted"], 1);
    assert_eq!(delete(r#"{ "end": "b" }"#), Some(0));
    assert_eq!(server.json(&["kv", "del", "--all"])["deleted"], 1);
    server.text(&["kv", "put", "a", "v"]);
    assert_eq!(delete(r#"{ "all": true }"#), Some(0));
    assert_eq!(server.json(&["kv", "range"])["count"], 0);
}

#[test]
fn a_transaction_fails_to_print_a_part_of_a_range() {
    let server = Server::start();
    for key in ["a", "b"] {
        assert!(server.run_with_input(&["kv", "put", key, "-"], &vec![b'v'; 600 << 10]).status.success());
    }
    let output = server.run_with_input(&["kv", "txn"], br#"{ "then": [{ "range": { "all": true } }] }"#);
    let (code, message) = code_and_message(output);
    assert!(code != 0 && message.contains("does not fit"), "{message}");
}

#[test]
fn the_largest_request_is_served_and_a_larger_one_names_the_limit() {
    let server = Server::start();
    const LIMIT: usize = 3 << 19;
    let put = |value: &[u8]| server.run_with_input(&["kv", "put", "k", "-"], value);
    // The key, the session and the headers of the fields take some bytes; each error says by how many the request was
    // too large.
    let mut largest = vec![b'v'; LIMIT];
    for _ in 0..4 {
        let output = put(&largest);
        if output.status.success() {
            break;
        }
        let (code, message) = code_and_message(output);
        assert_eq!(code, 5, "{message}");
        let bytes = message.split("the request has ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
        largest.truncate(largest.len() + LIMIT - bytes.parse::<usize>().unwrap());
    }
    assert!(largest.len() > LIMIT - 64, "{} bytes", largest.len());
    assert!(server.run(&["kv", "get", "k", "--raw"]).stdout == largest);
    let (code, message) = code_and_message(put(&[&largest[..], b"v"].concat()));
    assert_eq!(code, 5, "{message}");
    assert!(message.contains("1572865 bytes, the limit is 1572864 (request_bytes_max)"), "{message}");
    assert!(server.run(&["kv", "get", "k", "--raw"]).stdout == largest);
}

#[test]
fn conditions_that_do_not_hold_have_their_exit_code() {
    let server = Server::start();
    assert!(server.run(&["kv", "cas", "k", "1", "--missing"]).status.success());
    let (code, message) = server.failure(&["kv", "cas", "k", "2", "--expected", "other"]);
    assert_eq!(code, 3);
    assert!(message.contains("not applied"), "{message}");
    assert_eq!(server.json(&["kv", "cas", "k", "2", "--expected", "1"])["succeeded"], true);

    let txn = br#"{ "when": [{ "key": "k", "value": "2" }], "then": [{ "put": { "key": "k", "value": "3" } }],
        "otherwise": [{ "get": { "key": "k" } }] }"#;
    let held = server.run_with_input(&["kv", "txn"], txn);
    assert!(held.status.success(), "{held:?}");
    let failed = server.run_with_input(&["-o", "json", "kv", "txn"], txn);
    assert_eq!(failed.status.code(), Some(3));
    let answer: Value = serde_json::from_slice(&failed.stdout).unwrap();
    assert_eq!(answer["results"][0]["get"]["kv"]["value"], "3");
    assert_eq!(server.run_with_input(&["kv", "txn"], b"{ \"if\": [] }").status.code(), Some(2));
}

#[test]
fn the_cluster_is_shown_with_its_leader() {
    let server = Server::start();
    let table = server.text(&["status"]);
    assert!(table.lines().nth(1).unwrap().starts_with("*  1 "), "{table}");
    assert_eq!(server.json(&["status"])[0]["role"], "leader");
    assert_eq!(server.json(&["member", "list"])["leader"]["client_address"], *server.address);
    assert!(server.text(&["member", "list"]).contains("voter"));
}

/// As behind a published port or a tunnel.
#[test]
fn a_member_that_advertises_a_foreign_address_is_queried_at_the_endpoint() {
    let elsewhere = stranger();
    let nodes = cluster(1);
    nodes[0].script.lock().members[0].client_address.clone_from(&elsewhere);
    let output = run(&nodes[0].address, &["-o", "json", "status"], b"");
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(shown.as_array().unwrap().len(), 1, "{shown}");
    let [id, address, reachable] = ["id", "address", "reachable"].map(|name| &shown[0][name]);
    assert_eq!((id, address, reachable), (&json!(1), &json!(elsewhere), &json!(true)), "{shown}");
}

#[test]
fn failures_say_what_became_of_the_call() {
    let dead_address = unused_address();
    let (code, message) = code_and_message(run(&dead_address, &["kv", "put", "k", "v", "--timeout", "4s"], b""));
    assert_eq!(code, 5);
    for part in [&dead_address, "refused", "Outcome: not applied", "quorum"] {
        assert!(message.contains(part), "{part}: {message}");
    }
    let (code, message) = code_and_message(run(&dead_address, &["status"], b""));
    assert_eq!(code, 5);
    assert!(message.contains("no member reported its status"), "{message}");
    assert_eq!(code_and_message(run(&dead_address, &["--encoding", "hex", "kv", "put", "q", "v"], b"")).0, 2);
    let (code, message) = code_and_message(run(&format!("1={dead_address}"), &["kv", "get", "k"], b""));
    assert_eq!(code, 2, "{message}");
    assert!(message.contains(&format!("write {dead_address}")), "{message}");
    let (code, message) = code_and_message(run(&dead_address, &["kv", "range", "--limit", "5\r5"], b""));
    assert_eq!(code, 2);
    assert!(message.contains("'5\\r5'"), "{message}");
    assert_eq!(code_and_message(run("nowhere", &["kv", "get", "k"], b"")).0, 2);
    assert_eq!(code_and_message(run(&dead_address, &["kv", "get"], b"")).0, 2);
}

/// A file on which every write fails, as on a full disk.
fn full() -> File {
    File::options().write(true).open("/dev/full").unwrap()
}

#[test]
fn an_unwritable_message_changes_no_exit_code() {
    let server = Server::start();
    for (arguments, code) in [(&["kv", "get", "k"][..], 1), (&["kv", "range", "--limit", "5\r5"][..], 2)] {
        let mut command = server.command();
        command.args(arguments).env("D_ENGINE_LOG", "no-level");
        assert_eq!(command.stderr(full()).status().unwrap().code(), Some(code), "{arguments:?}");
    }
}

#[test]
fn a_write_whose_output_is_not_read_is_not_called_undone() {
    let server = Server::start();
    let code = |arguments: &[&str], output: Stdio| {
        let mut command = server.command();
        command.args(arguments).stdout(output);
        command.status().unwrap().code()
    };
    assert_eq!(code(&["kv", "put", "k", "v"], full().into()), Some(4));
    assert_eq!(server.text(&["kv", "get", "k", "--raw"]), "v");
    assert_eq!(code(&["kv", "get", "k"], full().into()), Some(5), "of a read there is nothing to look for");
    // As `head` does it.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(code(&["kv", "del", "k", "--prev"], writer.into()), Some(4));
    assert_eq!(server.failure(&["kv", "get", "k"]).0, 1);
}

/// The address of a listener that is no server: it closes every connection.
fn stranger() -> String {
    let stranger = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = stranger.local_addr().unwrap().to_string();
    std::thread::spawn(move || stranger.incoming().for_each(drop));
    address
}

/// People send the output of `--help` to others, and some set a variable to a key instead of the path of its file.
#[test]
fn help_names_variables_without_what_they_hold() {
    let mut command = Command::new(PROGRAM);
    let help = command.arg("--help").env("D_ENGINE_TLS_KEY", "hunter2\r").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    assert!(help.contains("D_ENGINE_TLS_KEY") && !help.contains("hunter2"), "{help}");
}

#[test]
fn a_variable_that_a_bad_value_came_from_is_named() {
    let address = stranger();
    let (numbered, secret) = (format!("1={address}"), format!("ops:hunter2@{address}"));
    for (variable, value) in [
        ("D_ENGINE_ENDPOINTS", numbered.as_str()),
        ("D_ENGINE_ENDPOINTS", &secret),
        ("D_ENGINE_ENDPOINTS", &address),
        ("D_ENGINE_TLS_CA", "/nowhere/ca.pem"),
        ("D_ENGINE_TLS_CERT", "/nowhere/n1.pem"),
        ("D_ENGINE_TLS_SERVER_NAME", "n1"),
    ] {
        let mut command = Command::new(PROGRAM);
        command.env("D_ENGINE_ENDPOINTS", &address).env(variable, value);
        let (_, message) = code_and_message(command.args(["kv", "get", "k", "--timeout", "2s"]).output().unwrap());
        assert!(message.contains(&format!("environment variable {variable}")), "{value}: {message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
    let put = |variable: &str, value: &str| {
        let mut command = Command::new(PROGRAM);
        command.env("D_ENGINE_ENDPOINTS", &address).env(variable, value);
        code_and_message(command.args(["kv", "put", "k", "v", "--timeout", "2s"]).output().unwrap()).1
    };
    assert!(put("LANG", "C").contains("environment variable D_ENGINE_ENDPOINTS"));
    let refused = put("D_ENGINE_TLS_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2");
    assert!(refused.contains("D_ENGINE_TLS_KEY") && !refused.contains("hunter2"), "{refused}");
}

#[test]
fn status_quotes_every_endpoint_of_the_variable() {
    let (first, second) = (stranger(), stranger());
    let mut command = Command::new(PROGRAM);
    command.env("D_ENGINE_ENDPOINTS", format!("{first},{second}"));
    let (_, message) = code_and_message(command.args(["status", "--timeout", "2s"]).output().unwrap());
    assert!(message.contains(&format!("D_ENGINE_ENDPOINTS is set to {first}, {second}.")), "{message}");
}

#[test]
fn a_backup_tells_how_many_keys_it_has() {
    let server = Server::start();
    server.text(&["kv", "put", "k", "v"]);
    let root = tempfile::tempdir().unwrap();
    let [file, data] = ["backup", "data"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    let saved = server.text(&["snapshot", "save", &file]);
    assert!(saved.starts_with("saved revision 1 with 1 key ("), "{saved}");
    let restored = server.text(&["snapshot", "restore", &file, "--data-dir", &data, "--node-id", "1"]);
    assert!(restored.contains("with 1 key of revision 1;"), "{restored}");
}

#[test]
fn an_unknown_outcome_has_its_exit_code() {
    let nodes = cluster(1);
    nodes[0].behave(Behaviour::Silent);
    let (code, message) = code_and_message(run(&nodes[0].address, &["kv", "put", "k", "v", "--timeout", "5s"], b""));
    assert_eq!(code, 4, "{message}");
    assert!(message.contains("Outcome: unknown") && message.contains("read the key"), "{message}");
}

#[test]
fn a_server_that_cannot_start_says_why() {
    let server = Server::start();
    let (code, message) = server.failure(&["server", "--dev", "--listen-address", &server.address]);
    assert_eq!(code, 6);
    assert!(message.contains(&server.address), "{message}");
    let (code, message) = server.failure(&["server", "--config", "/nowhere/n1.toml"]);
    assert_eq!(code, 2);
    assert!(message.contains("/nowhere/n1.toml"), "{message}");
}

#[test]
fn completion_scripts_exist_for_the_usual_shells() {
    for shell in ["bash", "zsh", "fish"] {
        let output = run("127.0.0.1:1", &["completion", shell], b"");
        assert!(output.status.success());
        assert!(String::from_utf8(output.stdout).unwrap().contains("member"), "{shell}");
    }
}
