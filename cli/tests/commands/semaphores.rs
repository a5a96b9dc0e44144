//! Semaphores at the shell, and who holds a lock.

use serde_json::json;

use crate::shell::Server;

#[test]
fn permits_admit_that_many_holders_and_holders_lists_them() {
    let server = Server::start();
    let claim = |label| server.spawn(&["lock", "pool", "--permits", "2", "--ttl", "1h", "--label", label]);
    assert_eq!(server.json(&["lock", "pool", "--holders"]), json!([]));
    let first = claim("one\x1b[2J");
    let token = first.line();
    let mut second = claim("two");
    second.line();
    let third = claim("three");
    server.prints(&["kv", "range", "--prefix", "pool/", "--count-only"], "3\n");

    let listed = server.json(&["lock", "pool", "--holders"]);
    let states: Vec<_> =
        listed.as_array().unwrap().iter().map(|claimant| claimant["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["holding", "holding", "waiting"]);
    assert_eq!((&listed[0]["token"], &listed[0]["permits"]), (&json!(token), &json!(2)));
    let holder = format!(", process {} (one\\u{{1b}}[2J)", first.id());
    let table = server.text(&["lock", "pool", "--holders"]);
    assert!(table.contains(&holder) && !table.contains('\x1b'), "{table:?}");

    for (options, expected) in [
        (&["--permits", "2", "--try"][..], 3),
        (&["--permits", "2", "--wait", "1ms"], 3),
        (&["--permits", "3"], 5),
        (&[], 5),
    ] {
        let (code, message) = server.failure(&[&["lock", "pool"], options, &["--", "true"]].concat());
        assert!(code == expected && message.contains("\"pool\""), "{options:?}: {code}: {message}");
        // After --wait, the holders are left out if they cannot be read quickly.
        assert!(message.contains(&holder) || options.contains(&"--wait"), "{options:?}: {message}");
    }
    for permits in ["0", "1001", "many"] {
        assert_eq!(server.failure(&["lock", "pool", "--permits", permits, "--", "true"]).0, 2);
    }
    second.signal("TERM");
    assert_eq!(second.code(), 0);
    assert_eq!(third.line(), listed[2]["token"].as_str().unwrap());
}
