//! Leases at the shell.

use crate::shell::Server;

#[test]
fn a_lease_takes_its_keys_along_when_it_is_revoked() {
    let server = Server::start();
    assert_eq!(server.text(&["lease", "grant", "1h", "--id", "7"]), "lease 7 granted for 1h\n");
    server.text(&["kv", "put", "b", "2", "--lease", "7"]);
    assert_eq!(server.json(&["kv", "put", "a", "1", "--lease", "7"])["lease"], 7);
    server.text(&["kv", "put", "c", "3"]);

    let ttl = server.json(&["lease", "ttl", "7", "--keys"]);
    assert_eq!((&ttl["ttl_ms"], &ttl["key_count"]), (&3_600_000.into(), &2.into()));
    assert_eq!((&ttl["keys"][0]["key"], &ttl["keys"][1]["key"]), (&"a".into(), &"b".into()));
    let table = server.text(&["lease", "ttl", "7", "--keys"]);
    assert!(table.starts_with("LEASE  TTL  LEFT") && table.ends_with("\na\nb\n"), "{table}");

    let other = server.json(&["lease", "grant", "10m"])["lease"].as_u64().unwrap().to_string();
    let list = server.json(&["lease", "list"]);
    assert_eq!(list.as_array().unwrap().len(), 2);
    assert!(server.text(&["lease", "list"]).lines().any(|line| line.starts_with("7      1h   59m")));

    assert_eq!(server.text(&["lease", "revoke", "7"]), "lease 7 revoked, 2 keys deleted, revision 4\n");
    assert_eq!(server.text(&["kv", "range", "--keys-only"]), "c\n");
    assert_eq!(
        server.text(&["lease", "revoke", &other]),
        format!("lease {other} revoked, 0 keys deleted, revision 4\n")
    );
    assert_eq!(server.text(&["lease", "list"]), "LEASE  TTL  LEFT  KEYS\n");
}

#[test]
fn a_hexadecimal_id_revokes_no_other_lease() {
    let server = Server::start();
    server.text(&["lease", "grant", "1h", "--id", "10"]);
    for (hexadecimal, decimal) in [("0000000000000010", 16), ("00000000000000b4", 180), ("0x10", 16)] {
        let (code, message) = server.failure(&["lease", "revoke", hexadecimal]);
        assert!(code == 2 && message.contains(&format!("pass {decimal}\n")), "{code}: {message}");
    }
    assert_eq!(server.failure(&["kv", "put", "k", "v", "--lease", "0000000000000010"]).0, 2);
    server.text(&["lease", "ttl", "10"]);
}

/// etcd's clients choose such ids, which many readers of JSON would round.
#[test]
fn json_has_the_number_of_a_lease_as_text_too() {
    const ID: &str = "7587883212297104392";
    let server = Server::start();
    let granted = server.json(&["lease", "grant", "1h", "--id", ID]);
    let put = server.json(&["kv", "put", "k", "v", "--lease", ID]);
    let kv = &server.json(&["kv", "get", "k"])["kv"];
    let ttl = server.json(&["lease", "ttl", ID]);
    let kept = server.json(&["lease", "keep-alive", ID, "--once"]);
    let listed = &server.json(&["lease", "list"])[0];
    for answer in [&granted, &put, kv, &ttl, &kept, listed] {
        assert_eq!(answer["lease_id"], ID, "{answer}");
        assert_eq!(answer["lease"], ID.parse::<u64>().unwrap(), "{answer}");
    }
}

#[test]
fn a_lease_that_does_not_exist_has_the_exit_code_of_what_does_not_exist() {
    let server = Server::start();
    for command in [
        &["lease", "ttl", "5"][..],
        &["lease", "revoke", "5"],
        &["lease", "keep-alive", "5"],
        &["lease", "keep-alive", "5", "--once"],
        &["kv", "put", "k", "v", "--lease", "5"],
    ] {
        let (code, message) = server.failure(command);
        assert_eq!(code, 1, "{command:?}: {message}");
    }
    server.text(&["lease", "grant", "1h", "--id", "5"]);
    assert_eq!(server.failure(&["lease", "grant", "1h", "--id", "5"]).0, 5, "the id is taken");
    assert_eq!(server.failure(&["lease", "grant", "1ms"]).0, 2, "shorter than a lease can live");
}

#[test]
fn a_key_with_a_time_to_live_goes_by_itself() {
    let server = Server::start();
    server.text(&["kv", "put", "k", "v", "--ttl", "200ms"]);
    assert_eq!(server.text(&["watch", "k", "--from", "1", "--count", "2"]), "1 [PUT] k = v\n2 [DELETE] k\n");
    assert_eq!(server.failure(&["kv", "get", "k"]).0, 1);
    // Written again, it is an ordinary key without a time to live.
    server.text(&["kv", "put", "k", "v", "--ttl", "1h"]);
    server.text(&["kv", "put", "k", "v"]);
    assert_eq!(server.json(&["kv", "get", "k"])["kv"]["lease"], serde_json::Value::Null);
}

#[test]
fn a_lease_lives_while_it_is_kept_alive() {
    let server = Server::start();
    server.text(&["lease", "grant", "9s", "--id", "3"]);
    server.text(&["kv", "put", "k", "v", "--lease", "3"]);
    assert_eq!(server.text(&["lease", "keep-alive", "3", "--once"]), "lease 3 renewed, TTL 9s\n");
    let keep_alive = server.spawn(&["lease", "keep-alive", "3"]);
    // It is renewed three times per TTL, so five renewals span more than one TTL.
    for _ in 0..5 {
        assert_eq!(keep_alive.line(), "lease 3 renewed, TTL 9s");
    }
    assert_eq!(server.text(&["kv", "get", "k", "--raw"]), "v");
    drop(keep_alive);
    assert_eq!(server.text(&["watch", "k", "--from", "2", "--count", "1"]), "2 [DELETE] k\n");
    assert_eq!(server.failure(&["lease", "ttl", "3"]).0, 1);
}
