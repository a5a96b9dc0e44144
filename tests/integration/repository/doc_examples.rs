//! The examples in the documentation of the crates run, against a real cluster.

use d_engine_tests::cluster::Cluster;
use d_engine_tests::source::cargo;

use super::root;

/// Runs what `cargo test --doc` runs, which needs a server: `scripts/xtask test rustdoc`.
#[tokio::test(flavor = "multi_thread")]
async fn every_example_of_the_documentation_runs() {
    let cluster = Cluster::start_stable(3).await;
    // For the example that starts a node without saying where its data goes.
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("node.toml");
    std::fs::write(&config, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db"))).unwrap();
    let mut cargo = cargo();
    cargo
        // One at a time: an example that compacts would take the history from others.
        .args(["test", "--doc", "--workspace", "--locked", "--", "--test-threads=1"])
        .env("D_ENGINE_ENDPOINTS", cluster.addresses().join(","))
        .env("CONFIG_PATH", &config)
        .current_dir(root());
    let output = tokio::task::spawn_blocking(move || cargo.output()).await.unwrap().expect("cargo runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    let examples =
        text.lines().filter(|line| line.starts_with("test client-rust/") && line.ends_with("... ok")).count();
    assert!(examples > 25, "only {examples} examples of the client ran:\n{text}");
    // That example would need certificates; tests/integration/calls/tls.rs has them.
    let unrun = |line: &&str| line.contains("- compile") && !line.contains("tls::TlsOptions");
    assert_eq!(text.lines().find(unrun), None, "an example does not run:\n{text}");
    assert!(!text.contains("... ignored"), "an example is not even compiled:\n{text}");
}
