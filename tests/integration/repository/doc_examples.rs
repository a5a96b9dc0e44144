//! The examples in the documentation of the crates run, against a real cluster.

use d_engine_tests::cluster::Cluster;
use d_engine_tests::source::cargo;
use d_engine_tests::source::pages::{blocks, read};

use super::root;

/// The functions of the Rust guide, for the doctest `GuideFunctions` of the client: a module for each, and their list.
fn guide_functions() -> String {
    let guide = read("docs/guides/rust.md");
    let (mut modules, mut examples) = (Vec::new(), Vec::new());
    for block in blocks(&guide, "rust") {
        assert!(!block.lines().any(|line| line.starts_with("# ")), "plain Markdown shows hidden lines:\n{block}");
        let (_, signature) = block.split_once("async fn ").expect("each example has an async function");
        let (name, parameters) = signature.split_once('(').expect("a function has parameters");
        let run = if parameters.starts_with("client: &Client)") {
            format!("pub fn run() {{ super::check({name}) }}")
        } else if block.contains("#[tokio::test]") {
            format!("pub fn run() {{ {name}().unwrap() }}")
        } else {
            // The doctest of the page runs `main`. `connect` would need certificates.
            assert!(["main", "connect"].contains(&name), "no test runs the example {name}");
            continue;
        };
        // A doctest is compiled without `--test`, which would discard a test function.
        let block = block.replace("#[tokio::test]", "#[tokio::main]");
        modules.push(format!("mod {name} {{\n{block}{run}\n}}\n"));
        examples.push(format!("({name:?}, {name}::run as fn())"));
    }
    assert!(examples.len() > 10, "the Rust guide has only {} functions to run", examples.len());
    format!("{}const EXAMPLES: &[(&str, fn())] = &[{}];\n", modules.concat(), examples.join(", "))
}

/// Runs what `cargo test --doc` runs, which needs a server: `scripts/xtask test rustdoc`.
#[tokio::test(flavor = "multi_thread")]
async fn every_example_of_the_documentation_runs() {
    let cluster = Cluster::start_stable(3).await;
    // For the example that starts a node without saying where its data goes.
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("node.toml");
    std::fs::write(&config, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db"))).unwrap();
    let functions = directory.path().join("guide_functions.rs");
    std::fs::write(&functions, guide_functions()).unwrap();
    let mut cargo = cargo();
    cargo
        // One at a time: an example that compacts would take the history from others.
        .args(["test", "--doc", "--workspace", "--locked", "--", "--test-threads=1"])
        .env("D_ENGINE_ENDPOINTS", cluster.addresses().join(","))
        .env("CONFIG_PATH", &config)
        .env("RUST_GUIDE_FUNCTIONS", &functions)
        .current_dir(root());
    let output = tokio::task::spawn_blocking(move || cargo.output()).await.unwrap().expect("cargo runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    let examples =
        text.lines().filter(|line| line.starts_with("test client-rust/") && line.ends_with("... ok")).count();
    assert!(examples > 25, "only {examples} examples of the client ran:\n{text}");
    assert!(text.contains(" - GuideFunctions "), "the functions of the Rust guide did not run:\n{text}");
    // That example would need certificates; tests/integration/calls/tls.rs has them.
    let unrun = |line: &&str| line.contains("- compile") && !line.contains("tls::TlsOptions");
    assert_eq!(text.lines().find(unrun), None, "an example does not run:\n{text}");
    assert!(!text.contains("... ignored"), "an example is not even compiled:\n{text}");
}
