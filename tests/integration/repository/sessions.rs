//! The sessions in the documents are run, command by command, and must print what is shown.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use d_engine_tests::source::transcript::{Exchange, run, session};

use super::root;

#[track_caller]
fn is_true(document: &str, directory: &Path) {
    is_true_after(":", document, directory);
}

/// Runs the session in a shell that has run `preparation`, which prints nothing.
#[track_caller]
fn is_true_after(preparation: &str, document: &str, directory: &Path) {
    let path = root().join(document);
    let mut exchanges = session(&std::fs::read_to_string(&path).unwrap());
    assert!(!exchanges.is_empty(), "{document} shows no session");
    exchanges.insert(0, Exchange { command: preparation.to_owned(), expected: Vec::new() });
    let differences = run(&exchanges, directory);
    assert!(differences.is_empty(), "{document} shows what is not so:\n{}", differences.join("\n"));
}

#[test]
fn the_session_of_the_readme_is_true() {
    let directory = tempfile::tempdir().unwrap();
    is_true("README.md", directory.path());
}

#[test]
fn the_session_of_the_quick_start_is_true() {
    let directory = tempfile::tempdir().unwrap();
    is_true("docs/getting-started/quick-start.md", directory.path());
}

#[test]
fn the_sessions_of_the_guides_are_true() {
    for guide in [
        "operating/authentication",
        "guides/command-line",
        "guides/configuration",
        "guides/counters",
        "guides/run-once",
        "concepts/data-model",
        "concepts/watches",
        "concepts/leases-and-locks",
        "guides/etcd",
    ] {
        let directory = tempfile::tempdir().unwrap();
        is_true(&format!("docs/{guide}.md"), directory.path());
    }
}

#[test]
fn a_secure_cluster_is_deployed_as_documented_without_root() {
    let directory = tempfile::tempdir().unwrap();
    // The session's user may be root, but none of its commands gets root's capabilities.
    let unprivileged = "setpriv --bounding-set=-all true 2>/dev/null && \
                        alias d-engine='setpriv --bounding-set=-all d-engine --timeout 30s'";
    is_true_after(unprivileged, "docs/operating/deploying.md", directory.path());
}

/// The guide's own commands, with the configurations of the example.
#[test]
fn the_session_of_growing_from_one_node_to_three_is_true() {
    let directory = tempfile::tempdir().unwrap();
    let example = directory.path().join("single-node-expansion");
    copy("single-node-expansion", &example);
    is_true("docs/operating/membership.md", &example);
}

/// Copies an example without the leftovers of a run, so that the tree stays as it is.
fn copy(example: &str, to: &Path) {
    let source = root().join("examples").join(example).join(".");
    let copied = Command::new("cp").arg("-r").args([&source, to]).status().unwrap();
    assert!(copied.success());
    // The Makefiles of all examples include this file.
    std::fs::copy(root().join("examples/common.mk"), to.with_file_name("common.mk")).unwrap();
    for leftover in ["data", "logs", "run"] {
        let _ = std::fs::remove_dir_all(to.join(leftover));
    }
}

#[test]
fn the_example_of_service_discovery_does_what_its_readme_shows() {
    let directory = tempfile::tempdir().unwrap();
    copy("three-nodes-standalone", &directory.path().join("three-nodes-standalone"));
    let example = directory.path().join("service-discovery");
    copy("service-discovery", &example);
    is_true("examples/service-discovery/README.md", &example);
}

#[test]
fn the_example_of_three_nodes_does_what_its_readme_shows() {
    let directory = tempfile::tempdir().unwrap();
    // By its other name, so that this one is tested, too.
    let example = directory.path().join("three-nodes-cluster");
    copy("three-nodes-cluster", &example);
    is_true("examples/three-nodes-standalone/README.md", &example);
    assert!(!example.join("data").exists() && !example.join("logs").exists(), "`make clean` left something");
}

/// Runs only if this user may become the one that PostgreSQL runs as.
#[test]
fn the_example_of_patroni_does_what_its_readme_shows() {
    let status = Command::new("setpriv").args(["--reuid", "postgres", "true"]).status();
    if !status.is_ok_and(|status| status.success()) {
        // Bypasses the output capture of the test runner, since a test that was not run must be seen.
        drop(writeln!(std::io::stderr(), "the example of Patroni: not run: this user may not become postgres"));
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let example = directory.path().join("patroni");
    copy("patroni", &example);
    is_true("examples/patroni/README.md", &example);
}

#[test]
fn the_example_of_tls_does_what_its_readme_shows() {
    let directory = tempfile::tempdir().unwrap();
    let example = directory.path().join("tls");
    copy("tls", &example);
    is_true("examples/tls/README.md", &example);
}

#[test]
fn the_example_of_an_active_replica_behind_haproxy_does_what_its_readme_shows() {
    let directory = tempfile::tempdir().unwrap();
    let example = directory.path().join("lead-haproxy");
    copy("lead-haproxy", &example);
    // Debian has haproxy in /usr/sbin, where the shells of ordinary users do not look.
    let ordinary = r#"unset XTASK_CHECKOUT; PATH=$(echo "$PATH" | tr : '\n' | grep -v '/sbin$' | paste -sd :)"#;
    is_true_after(ordinary, "examples/lead-haproxy/README.md", &example);
    assert!(!example.join("data").exists() && !example.join("logs").exists(), "`make clean` left something");
}

#[test]
fn the_example_of_a_rendered_haproxy_configuration_does_what_its_readme_shows() {
    let directory = tempfile::tempdir().unwrap();
    let example = directory.path().join("render-haproxy");
    copy("render-haproxy", &example);
    is_true("examples/render-haproxy/README.md", &example);
    assert!(!example.join("run").exists() && !example.join("logs").exists(), "`make clean` left something");
}

#[test]
fn a_session_that_lies_is_seen() {
    let directory = tempfile::tempdir().unwrap();
    let exchange = |command: &str, expected: &str| Exchange {
        command: command.to_owned(),
        expected: expected.lines().map(str::to_owned).collect(),
    };
    let correct = [exchange("x=1", ""), exchange("echo $x; echo 2", "1\n2")];
    assert_eq!(run(&correct, directory.path()), Vec::<String>::new());
    let lie = [exchange("echo 1", "2"), exchange("exit 3", ""), exchange("echo 3", "3")];
    assert_eq!(run(&lie, directory.path()).len(), 2);
}

#[test]
fn a_command_in_another_terminal_that_fails_is_seen_and_not_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let page = "<!-- terminal other -->\n```console\n$ false\nready\n```\n";
    assert_eq!(run(&session(page), directory.path()).len(), 1);
}
