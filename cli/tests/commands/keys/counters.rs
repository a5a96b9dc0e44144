//! `kv incr`, and increments in `kv txn`.

use crate::shell::{Server, code_and_message};

#[test]
fn incr_prints_the_new_value_and_its_exit_code_tells_why_it_failed() {
    let server = Server::start();
    assert_eq!(server.text(&["kv", "incr", "n", "--ttl", "1h"]), "1\n");
    assert!(server.lease_of("n").is_some());
    assert_eq!(server.text(&["kv", "incr", "n", "-6", "--min", "-5"]), "-5\n");
    assert_eq!(server.json(&["kv", "incr", "n", " +7\r"])["value"], 2);
    assert!(server.run_with_input(&["kv", "put", "echoed", "-"], b"41\n").status.success());
    assert_eq!(server.text(&["kv", "incr", "echoed"]), "42\n");

    server.text(&["kv", "put", "word", "many"]);
    for (arguments, code, cause) in [
        (&["incr", "n", "--max", "2"][..], 3, "greater than the maximum of 2"),
        (&["incr", "n", "9223372036854775807"], 5, "overflow"),
        (&["incr", "word"], 5, "\"word\" is not a counter"),
        (&["incr", "n", "1.5"], 2, "1.5"),
        (&["incr", "n", "--min", "9", "--max", "1"], 2, "min must not be greater than max"),
    ] {
        let (found, message) = server.failure(&[&["kv"], arguments].concat());
        assert!(found == code && message.contains(cause), "{arguments:?}: {found}, {message}");
    }
    assert_eq!(server.value("n"), "2");
}

#[test]
fn a_transaction_increments_all_counters_or_none() {
    let server = Server::start();
    let transfer = br#"{ "then": [
        { "increment": { "key": "to", "delta": 4, "ttl_ms": 3600000 } },
        { "increment": { "key": "from", "delta": -4, "min": -5, "max": 0 } }
    ] }"#;
    let first = server.run_with_input(&["kv", "txn"], transfer);
    assert!(String::from_utf8_lossy(&first.stdout).ends_with("1. increment: 4\n2. increment: -4\n"), "{first:?}");
    assert_eq!(code_and_message(server.run_with_input(&["kv", "txn"], transfer)).0, 3);
    assert_eq!([server.value("to"), server.value("from")], ["4", "-4"]);
    assert!(server.lease_of("to").is_some());
}
