//! The dependencies of applications: the client alone needs no server code, and only approved crates.

use std::collections::BTreeSet;

use d_engine_tests::source::cargo;

use super::root;

/// The crates that a program with the client alone compiles. Add one only if it is worth its time.
const CLIENT_NEEDS: &str = "
anyhow arc-swap archery async-trait atomic-waker base64 bitflags bytemuck bytes cfg-if core_detect d-engine
d-engine-client d-engine-common d-engine-proto data-encoding either encoding_rs equivalent fastrand fnv futures-channel
futures-core futures-macro futures-sink futures-task futures-util getrandom h2 hashbrown hostname http http-body
http-body-util httparse hyper hyper-timeout hyper-util imbl imbl-sized-chunks indexmap itertools itoa libc linux-raw-sys
lock_api mio multiversion_no_op parking_lot parking_lot_core percent-encoding pin-project pin-project-internal
pin-project-lite proc-macro2 prost prost-derive quote rand_core rand_xoshiro resolv-conf rustix rustversion safe_arch
scopeguard simdutf8 slab smallvec socket2 syn sync_wrapper tokio tokio-macros tokio-stream tokio-util tonic tonic-prost
tower tower-layer tower-service tracing tracing-attributes tracing-core try-lock unicode-ident want wide
";

/// The lines that `cargo tree` prints with these arguments.
pub(super) fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let output = cargo()
        .args(["tree", "--prefix", "none", "--locked"])
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // A star marks a crate that was shown before.
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Names of the crates that the facade needs with one feature, itself included.
fn dependencies(feature: &str) -> BTreeSet<String> {
    let facade = ["-p", "d-engine", "--no-default-features", "--features", feature, "--edges", "normal"];
    tree(&facade).iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn the_client_alone_brings_what_is_listed_and_no_server_code() {
    let found = dependencies("client");
    for server in ["d-engine-server", "openraft", "rocksdb", "librocksdb-sys", "axum"] {
        assert!(!found.contains(server), "the client alone pulls in {server}");
    }
    assert!(dependencies("server").contains("openraft"), "cargo's tree is read wrongly");

    let listed: BTreeSet<String> = CLIENT_NEEDS.split_whitespace().map(str::to_owned).collect();
    let is = found.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
    assert_eq!(found, listed, "cargo needs something else than what is listed here:\n{is}");
}

/// With Tokio's `signal` feature, every runtime of a process uses one pipe. A daemon that has closed its parent's
/// descriptors could then create no client. A build of the whole workspace has the feature, so no other test shows this.
#[test]
fn client_libraries_have_no_signal_driver() {
    let libraries = ["c", "node", "python", "uniffi"].map(|name| format!("--package=d-engine-{name}"));
    let found = tree(&[&libraries.each_ref().map(String::as_str)[..], &["--edges", "normal"]].concat());
    let has = |name: &str| found.iter().any(|line| line.split(' ').next() == Some(name));
    assert!(has("tokio") && !has("signal-hook-registry"), "{found:?}");
}
