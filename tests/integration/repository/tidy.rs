//! The tidy rules, applied to this repository, and to planted trees that break them.

use d_engine_tests::source::cargo;
use d_engine_tests::source::tidy::{SourceFile, check, read_tree};

use super::root;

#[test]
fn the_tree_is_tidy() {
    let files = read_tree(root());
    assert!(files.len() > 20, "the tree is not where it should be: {} files", files.len());
    let violations: Vec<String> = check(&files).iter().map(ToString::to_string).collect();
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// The names of all crates that a crate depends on, also indirectly, as `cargo` prints them.
fn dependencies(package: &str) -> Vec<String> {
    let output = cargo()
        .args(["tree", "--offline", "--prefix", "none", "--format", "{p}", "-e", "normal", "-p", package])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("cargo prints UTF-8");
    text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn dependencies_run_one_way() {
    let forbidden = [
        ("d-engine-common", &["d-engine-proto", "d-engine-client", "d-engine-server", "prost", "tonic"][..]),
        ("d-engine-proto", &["d-engine-client", "d-engine-server", "openraft", "rocksdb"][..]),
        ("d-engine-client", &["d-engine-server", "openraft", "rocksdb", "librocksdb-sys"][..]),
        ("d-engine-server", &["d-engine-client", "d-engine-cli", "clap"][..]),
    ];
    for (package, absent) in forbidden {
        let present = dependencies(package);
        assert!(present.contains(&package.to_owned()), "{package} is not in its own tree");
        for name in absent {
            assert!(!present.iter().any(|found| found == name), "{package} depends on {name}");
        }
    }
    assert!(dependencies("d-engine-server").contains(&"openraft".to_owned()), "the check sees no dependency at all");
}

#[track_caller]
fn planted(path: &str, text: &str) -> Vec<String> {
    let file = SourceFile { path: path.to_owned(), text: text.to_owned() };
    check(&[file]).into_iter().map(|violation| violation.rule).collect()
}

#[track_caller]
fn is_refused(path: &str, text: &str, because: &str) {
    let rules = planted(path, text);
    assert!(rules.iter().any(|rule| rule.contains(because)), "{path} passed with {text:?}: {rules:?}");
}

#[track_caller]
fn is_accepted(path: &str, text: &str) {
    assert_eq!(planted(path, text), Vec::<String>::new(), "{path} with {text:?}");
}

#[test]
fn a_forbidden_edge_is_seen() {
    is_refused("server/src/lib.rs", "use openraft::Raft;", "belongs to server/src/consensus only");
    is_refused("cli/src/main.rs", "let db = rocksdb::DB::open();", "belongs to server/src/storage only");
    is_refused("server/src/lib.rs", "fn f() -> tonic::Status {}", "belongs to server/src/services");
    is_refused("client-rust/src/lib.rs", "#[pyclass]", "belongs to bindings/ only");
}

#[test]
fn only_foreign_messages_may_be_searched() {
    let rule = "a decision by the words of a message";
    is_refused("cli/src/args.rs", "error.message().contains(\"quota\")", rule);
    is_refused("cli/src/args.rs", "error\n    .to_string()\n    .starts_with(FULL)", rule);
    is_refused("server/src/lib.rs", "if reason == \"full\" {", rule);
    is_accepted("server/src/lib.rs", "path.starts_with(PREFIX) && reason == Reason::Begun");
    let of_etcd = planted("cli/src/import/source.rs", "message.contains(\"compacted\")");
    assert!(!of_etcd.iter().any(|found| found.contains(rule)), "{of_etcd:?}");
    is_accepted("server/src/lib.rs", "#[cfg(test)]\nmod tests {\n    assert!(message.contains(\"quota\"));");
}

#[test]
fn unsafe_code_is_allowed_in_bindings_with_a_reason() {
    let reasoned = "#![expect(unsafe_code, reason = \"functions are exported\")]";
    is_refused("client-rust/src/lib.rs", reasoned, "belongs to bindings/ and tests/simulation/src/clock only");
    is_refused("bindings/c/src/lib.rs", "#![allow(unsafe_code)]\nmod a;", "is allowed with a reason");
    is_accepted("bindings/c/src/lib.rs", reasoned);
    is_accepted("bindings/c/src/lib.rs", "#![expect(\n    unsafe_code,\n    reason = \"functions are exported\"\n)]");
}

#[test]
fn the_parts_of_a_crate_know_only_what_they_stand_on() {
    let upwards = "use crate::calls::Shared;";
    is_refused("client-rust/src/connection/pipeline.rs", upwards, "`connection` must not know `calls`");
    is_refused("client-rust/src/calls/call.rs", "fn f() -> crate::recipes::Lock {}", "must not know `recipes`");
    is_refused("client-rust/src/misc.rs", "", "has no place among the parts of client-rust/src/");
    is_refused("client-rust/src/misc/mod.rs", "", "has no place among the parts of client-rust/src/");
    is_refused("server/src/misc/mod.rs", "", "has no place among the parts of server/src/");
    is_refused("server/src/watch/registry.rs", "use crate::engine::Engine;", "`watch` must not know `engine`");
    is_refused("server/src/limits.rs", "use crate::config;", "`limits` must not know `config`");
    is_refused("server/src/config/mod.rs", "pub(crate) use crate::consensus::Timings;", "must not know `consensus`");
    let peers = "server/src/consensus/peers/network.rs";
    is_refused(peers, "use crate::consensus::membership::Bootstrap;", "`peers` must not know `membership`");
    is_refused(peers, "use super::super::{log, membership};", "`peers` must not know `membership`");
    is_refused(peers, "use crate::consensus::Consensus;", "`peers` must say which part has `Consensus`");
    is_refused("server/src/consensus/handle.rs", "use super::start::start;", "`handle` must not know `start`");
    is_refused("server/src/consensus/misc.rs", "", "has no place among the parts of server/src/consensus/");
    for (path, downwards) in [
        (peers, "use super::wire;\nuse crate::consensus::log::Raft;\nuse crate::storage::Vote;"),
        ("client-rust/src/calls/call.rs", "use crate::connection::Address;"),
        ("server/src/engine/mod.rs", "use crate::watch::WatchRegistry;\ncrate::faults::reached();"),
        ("server/src/engine/tests.rs", "use crate::services::serve;"),
    ] {
        let rules = planted(path, downwards);
        assert!(!rules.iter().any(|rule| rule.contains("must not know")), "{rules:?}");
    }
}

#[test]
fn prose_and_the_rightful_owner_may_name_it() {
    is_accepted("server/src/lib.rs", "//! only `consensus` names openraft::Raft");
    is_accepted("server/src/lib.rs", "let my_rocksdb::x = 1;");
    is_accepted("server/src/lib.rs", "let filter = \"info,openraft=warn\";");
    let files = [("server/src/lib.rs", "mod consensus;"), ("server/src/consensus/mod.rs", "use openraft::Raft;")];
    let files = files.map(|(path, text)| SourceFile { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(check(&files), []);
}

#[test]
fn a_module_from_another_directory_is_seen() {
    is_refused("cli/tests/a.rs", "#[path = \"../../lead/tests/b.rs\"]\nmod b;", "leaves its directory");
    is_refused("cli/tests/a.rs", "#[cfg_attr(unix, path = \"a/../../b.rs\")]\nmod b;", "leaves its directory");
    is_accepted("cli/tests/a.rs", "#[path = \"a/b.rs\"]\nmod b;");
    is_accepted("cli/tests/a.rs", "let path = \"../b.rs\";");
}

#[test]
fn a_left_over_marker_is_seen() {
    is_refused("server/src/lib.rs", concat!("to", "do!()"), "left-over");
    is_refused("server/src/lib.rs", concat!("// FIX", "ME later"), "left-over");
    is_refused("docs/a.md", concat!("FIX", "ME"), "left-over");
}

#[test]
fn a_sleeping_test_is_seen() {
    let nap = concat!("tokio::time::sle", "ep(second).await;");
    is_refused("tests/integration/a.rs", nap, "a test that sleeps");
    is_refused("server/src/lib.rs", &format!("#[cfg(test)]\nmod tests {{\n{nap}\n}}"), "a test that sleeps");
    is_refused("go/a_test.go", concat!("time.Sle", "ep(1)"), "a test that sleeps");
    is_accepted("server/src/lib.rs", nap);
    is_accepted("tests/integration/a.rs", &format!("while !done() {{\n{nap}\n}}"));
}

#[test]
fn a_protocol_file_without_a_document_is_seen() {
    is_refused("proto/d_engine/v1/kv.proto", "", "no document in docs/ mentions kv.proto");
}

#[test]
fn a_file_that_is_never_compiled_is_seen() {
    is_refused("server/src/forgotten.rs", "", "no `mod` declares this file");
    is_refused("server/src/storage/forgotten.rs", "", "no `mod` declares this file");
    is_accepted("server/src/bin/tool.rs", "");
}

#[test]
fn a_crate_without_the_lints_is_seen() {
    is_refused("server/Cargo.toml", "[package]\nname = \"x\"\n", "must take the workspace's lints");
    is_accepted("Cargo.toml", "[workspace]\n");
}

#[test]
fn a_test_that_cargo_would_skip_is_seen() {
    let skipped = |targets: &str, path: &str, text: &str| {
        let manifest = format!("[package]\nname = \"a\"\n{targets}");
        let files = [
            ("a/Cargo.toml", manifest.as_str()),
            ("a/src/lib.rs", "pub mod of_lib;"),
            ("a/src/main.rs", "mod of_main;"),
            (path, text),
        ];
        let files = files.map(|(path, text)| SourceFile { path: path.to_owned(), text: text.to_owned() });
        check(&files).iter().any(|violation| violation.path == path && violation.rule.contains("never runs"))
    };
    for test in ["#[test]", "    #[tokio::test(start_paused = true)]", "#[cfg(all(unix, test))]"] {
        assert!(skipped("[lib]\ntest = false", "a/src/of_lib.rs", test));
        assert!(skipped("[[bin]]\nname = \"a\"\ntest = false", "a/src/of_main.rs", test));
        assert!(skipped("[[bin]]\nname = \"b\"\npath = \"src/main.rs\"\ntest = false", "a/src/of_main.rs", test));
        assert!(skipped("[[bin]]\nname = \"b\"\ntest = false", "a/src/bin/b/main.rs", test));
        assert!(skipped("", "a/examples/b.rs", test));
        assert!(!skipped("[lib]\ntest = false", "a/src/of_main.rs", test));
        assert!(!skipped("[lib]\ndoctest = false", "a/src/of_lib.rs", test));
    }
}

/// The lines of a planted file that break the rule whose message contains `rule`.
fn lines_breaking(rule: &str, path: &str, text: &str) -> Vec<usize> {
    let violations = check(&[SourceFile { path: path.to_owned(), text: text.to_owned() }]);
    violations.iter().filter(|violation| violation.rule.contains(rule)).map(|violation| violation.line).collect()
}

#[test]
fn an_fsync_outside_the_storage_layer_is_seen() {
    let fsyncs = |path: &str, text| lines_breaking("storage/durable_file.rs", &format!("server/src/{path}"), text);
    for path in ["consensus/peers/levels.rs", "node.rs", "node/auto_id.rs", "tls/self_signed.rs"] {
        assert_eq!(fsyncs(path, "file.sync_all()?;\n// No sync_all.\nopen.and_then(File::sync_all)"), [1, 3], "{path}");
    }
    for path in ["consensus/snapshots/incoming.rs", "storage/durable_file.rs", "backup/restore.rs"] {
        assert_eq!(fsyncs(path, "file.sync_all()?;"), [0; 0], "{path}");
    }
}
