//! `d-engine bench`.

use crate::shell::Server;

#[test]
fn bench_reports_every_test_and_deletes_only_its_own_keys() {
    let server = Server::with("d-engine-bench/mine = 1");
    let report = server.json(&["bench", "--duration", "500ms", "--clients", "4", "--leader-lease", "1h"]);
    let tests = report["tests"].as_array().unwrap();
    assert!(tests.len() == 5 && tests.iter().all(|test| test["requests"].as_u64() > Some(0)), "{report}");
    assert!(report["timeouts"]["disk"]["fit"] == "fits" && report["timeouts"]["network"].is_null(), "{report}");
    assert_eq!(server.content(), "d-engine-bench/mine = 1\n");
}

#[test]
fn bench_cleans_up_after_ctrl_c() {
    let server = Server::start();
    let mut bench = server.spawn(&["bench", "--duration", "10m"]);
    server.prints(&["kv", "range", "--count-only"], "128\n");
    bench.signal("INT");
    assert_eq!((bench.code(), server.content().as_str()), (130, ""));
}
